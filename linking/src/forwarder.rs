//! One of the connections over which a link forwards messages. Executes the commands of its state
//! machine (docs/dev/link-protocol.md#forwarding).

use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use actix::{Actor, ActorContext, AsyncContext, Context, Handler, Message};
use hashbrown::HashMap;
use parking_lot::Mutex;
use smallvec::SmallVec;
use spanmq_link_protocol::forward::{
    ClassTag, Command, ConnectionState, EXPIRED, Event, ForwardCounters, ForwardSettings,
    Forwarder as Machine, Item, Outcome, UNACKNOWLEDGED, payload_max,
};
use spanmq_link_protocol::ids::{NodeHash, forwarder};
use spanmq_link_protocol::line::Progress;
use spanmq_link_protocol::message::{Bundle, MessageRecord, Qos, in_terms, read_codes};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_link_protocol::topics;

use crate::buffer::{FetchLimits, LinkBuffer};
use crate::client::{self, Connected, Login, OpenInfo, Packet, Wire};
use crate::context::LinkContext;
use crate::registry::Wake;
use crate::status::Status;
use crate::timer::{self, Timed, Timers};

/// Minimum and maximum delay before retrying a fetch that a full connection or the replay rate has
/// blocked. The delay doubles while the connection stays full.
const PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(160));

/// The inputs from which a forwarder builds all its state, at start and after a panic.
#[derive(Clone)]
pub(crate) struct ForwarderParts {
    pub(crate) context: Arc<LinkContext>,
    /// This connection's number among the link's forwarding connections, starting at 1.
    pub(crate) number: u32,
    pub(crate) buffer: Arc<Mutex<LinkBuffer>>,
    /// Which version of the buffer's assignment of lanes to connections this one was created for.
    pub(crate) generation: u64,
    /// Set while a wake-up message is pending, so that at most one is queued.
    pub(crate) woken: Arc<AtomicBool>,
    pub(crate) paused: bool,
}

/// The messages in an unacknowledged PUBLISH: sequence number and time of the first send.
type Sent = SmallVec<[(u64, Instant); 1]>;

pub(crate) struct ForwardActor {
    parts: ForwarderParts,
    status: Arc<Status>,
    machine: Machine,
    topic: String,
    wire: Wire,
    waiting: HashMap<NonZeroU16, Sent>,
    /// First send times of messages unacknowledged on earlier connections, for latency metrics.
    sent_before: HashMap<u64, Instant>,
    next_id: u16,
    timers: Timers,
    /// The counter values last reported to the link's status.
    shown: ForwardCounters,
    /// Whether the remote node accepts the compact format. If not, messages become Erlang terms.
    reads_compact: bool,
    /// Whether the remote node accepts several messages in one PUBLISH.
    reads_bundles: bool,
    /// The messages collected for the next PUBLISH.
    bundle: Bundle,
    bundled: Sent,
    bundle_of: (Qos, ClassTag),
    /// The largest payload that the remote accepts, in bytes.
    payload_max: usize,
    /// Number of messages to fetch from the link's buffer once the connection accepts more bytes.
    postponed: usize,
    is_pausing: bool,
    pause: Duration,
    /// QoS 0 messages written since the connection was last told to track their TCP
    /// acknowledgement.
    untracked: usize,
    /// The number of QoS 0 messages that await TCP's acknowledgement, as last put in the status.
    departing: usize,
}

impl ForwardActor {
    pub(crate) fn new(parts: ForwarderParts) -> Self {
        let topic = topics::message(&parts.context.common.local_cluster);
        let settings = ForwardSettings {
            max_inflight: parts.context.link.inflight(),
            retry_interval: parts.context.link.retry_interval.as_duration(),
            topic: topic.clone(),
            has_classes: parts.context.link.has_budget(),
        };
        Self {
            status: parts.context.state.status.clone(),
            machine: Machine::new(settings, Box::new(rand::random::<u64>), Instant::now()),
            topic,
            wire: Wire::default(),
            waiting: HashMap::new(),
            sent_before: HashMap::new(),
            next_id: 0,
            timers: Timers::default(),
            shown: ForwardCounters::default(),
            reads_compact: false,
            reads_bundles: false,
            bundle: Bundle::default(),
            bundled: Sent::new(),
            bundle_of: (Qos::AtMostOnce, ClassTag::default()),
            payload_max: 0,
            postponed: 0,
            is_pausing: false,
            pause: PAUSES.0,
            untracked: 0,
            departing: 0,
            parts,
        }
    }

    fn queue(&self) -> usize {
        self.parts.number.saturating_sub(1) as usize
    }

    fn step(&mut self, event: Event, ctx: &mut Context<Self>) {
        let now = Instant::now();
        let mut events = std::collections::VecDeque::from([event]);
        // Loop instead of recursing, because fetching from the buffer produces a further event.
        while let Some(event) = events.pop_front() {
            let departing = self.machine.departing() as u64;
            let commands = self.machine.handle(now, event);
            if self.machine.state().0 != ConnectionState::Connected {
                self.status.failed(ReasonWord::ConnectionLost.as_str(), departing);
            }
            self.settle(&commands);
            for command in commands {
                // Send what was fetched so far, so that this fetch sees how full the socket is.
                if matches!(command, Command::Fetch { .. }) {
                    self.flush();
                }
                events.extend(self.perform(command, now, ctx));
            }
        }
        self.flush();
        if std::mem::replace(&mut self.departing, self.machine.departing()) != self.departing {
            self.status.departing(self.parts.number, self.departing);
        }
        let counters = self.machine.counters();
        self.status.counted(self.parts.number, &counters, &mut self.shown);
        let wanted = self.machine.connections_wanted();
        self.status.connections_wanted.fetch_max(wanted, Ordering::Relaxed);
        let deadline = self.machine.next_deadline();
        timer::arm(self, ctx, deadline);
    }

    fn perform(
        &mut self,
        command: Command,
        now: Instant,
        ctx: &mut Context<Self>,
    ) -> Option<Event> {
        match command {
            Command::Connect { .. } => {
                self.forget_answers();
                let LinkContext { common, link, .. } = &*self.parts.context;
                let client_id =
                    forwarder(&link.clientid, &NodeHash::of(&common.node), self.parts.number);
                let login = Login::link_protocol(link, self.status.server(), client_id);
                client::connect(self, ctx, login, async {});
            }
            Command::Fetch { count } => return self.fetch(count, now, ctx),
            // Send with DUP 0 even on a resend: the remote keeps no session between connections, so
            // the packet is new to it (W-32).
            Command::Publish { item, carrier_qos, .. } => self.publish(&item, carrier_qos, now),
            Command::TooLarge { item, payload_max } => self.log_too_large(&item, payload_max),
            Command::Unacknowledged { item } => {
                let reason =
                    Reason::with_detail(ReasonWord::PublishUnacknowledged, &topic_of(&item));
                self.parts.context.warn(reason);
            }
            Command::GiveBack(sequences) => {
                self.sent_before.clear();
                self.parts.buffer.lock().give_back(self.parts.generation, &sequences);
            }
            // Nothing to do: `settle` has already removed these messages from the link's buffer.
            Command::Settle { .. } => {}
            Command::Close => self.wire.close(),
            Command::Report { state, reason, loud } => self.report(state, reason, loud),
        }
        None
    }

    /// Fetches messages only while the connection has capacity, since the buffer's limits and
    /// expiry no longer apply to fetched ones. `now` must be the state machine's time, for correct
    /// expiry.
    fn fetch(&mut self, count: usize, now: Instant, ctx: &mut Context<Self>) -> Option<Event> {
        let ForwarderParts { context, buffer, generation, .. } = &self.parts;
        let room = match &self.wire.connection {
            Some(connection) => connection.room(),
            None if context.link.has_budget() => return Some(Event::Fetched(Vec::new())),
            None => usize::MAX,
        };
        let fetch = || {
            context.fetch(buffer, (*generation, self.queue()), FetchLimits::of(count, room), now)
        };
        let fetched = (room > 0).then(fetch).flatten();
        let pause = if room > 0 { PAUSES.0 } else { self.pause };
        self.pause = if room > 0 { PAUSES.0 } else { PAUSES.1.min(pause * 2) };
        let Some(mut items) = fetched else {
            self.postponed = count.max(1);
            if !std::mem::replace(&mut self.is_pausing, true) {
                ctx.run_later(pause, |actor, ctx| {
                    actor.is_pausing = false;
                    actor.fetch_postponed(ctx);
                });
            }
            return None;
        };
        if !self.reads_compact {
            for item in &mut items {
                item.payload = in_terms(&item.payload).unwrap_or_else(|| item.payload.clone());
            }
        }
        Some(Event::Fetched(items))
    }

    fn fetch_postponed(&mut self, ctx: &mut Context<Self>) {
        let count = std::mem::take(&mut self.postponed);
        if count > 0
            && let Some(event) = self.fetch(count, Instant::now(), ctx)
        {
            self.step(event, ctx);
        }
    }

    /// Queues a message for sending. Consecutive ones share a PUBLISH if the remote supports that.
    fn publish(&mut self, item: &Item, qos: Qos, now: Instant) {
        let joins = self.reads_bundles && self.bundle_of == (qos, item.class);
        if !(joins && self.bundle.add(&item.payload, self.payload_max)) {
            self.send();
            self.bundle_of = (qos, item.class);
            self.bundle.add(&item.payload, self.payload_max);
        }
        self.untracked += usize::from(qos == Qos::AtMostOnce);
        if qos != Qos::AtMostOnce {
            // `sent_before` is empty except after a reconnect, so usually skip the hash lookup.
            let before = match self.sent_before.is_empty() {
                true => None,
                false => self.sent_before.remove(&item.seq),
            };
            self.bundled.push((item.seq, before.unwrap_or(now)));
        }
    }

    fn flush(&mut self) {
        self.send();
        let count = std::mem::take(&mut self.untracked);
        self.wire.connection.iter().for_each(|connection| connection.track(count));
    }

    /// Reports the QoS 0 messages that TCP has acknowledged to the state machine.
    fn count_departed(&mut self, ctx: &mut Context<Self>) {
        let count = self.wire.connection.as_ref().map_or(0, |it| it.departed());
        if count > 0 {
            self.step(Event::Departed(count), ctx);
        }
    }

    fn send(&mut self) {
        if self.bundle.count() == 0 {
            return;
        }
        let id = (!self.bundled.is_empty())
            .then(|| client::free_id(&mut self.next_id, |id| self.waiting.contains_key(id)));
        self.waiting.extend(id.map(|id| (id, std::mem::take(&mut self.bundled))));
        if let Some(connection) = &self.wire.connection {
            connection.count_for(Some(self.bundle_of.1));
            connection.forward(&self.topic, id, self.bundle.payload());
        }
        self.bundle.clear();
    }

    /// Forgets the lost connection's unacknowledged packets, but keeps their first send times.
    fn forget_answers(&mut self) {
        let unanswered = self.waiting.drain().flat_map(|(_, sent)| sent);
        self.sent_before.extend(unanswered);
    }

    /// Removes the messages that `commands` mark as finished from the link's buffer, in one call.
    fn settle(&mut self, commands: &[Command]) {
        let mut done = Vec::new();
        for command in commands {
            let Command::Settle { seq, outcome } = command else { continue };
            if let Outcome::Refused(code) = outcome
                && code.is_failure()
            {
                let word = match *code {
                    UNACKNOWLEDGED => ReasonWord::PublishUnacknowledged,
                    code => ReasonWord::from_ack(code),
                };
                self.status.failed(word.as_str(), 1);
            }
            if !self.sent_before.is_empty() {
                self.sent_before.remove(seq);
            }
            done.push((*seq, *outcome == Outcome::Refused(EXPIRED)));
        }
        if !done.is_empty() {
            self.parts.buffer.lock().settle(&done);
        }
    }

    fn log_too_large(&self, item: &Item, payload_max: usize) {
        let (event, link) =
            ("cluster_link_message_too_large", self.parts.context.link.name.as_str());
        let Some(omitted) = self.parts.context.common.log_limit.admit(event, link, "") else {
            return;
        };
        let (topic, bytes) = (topic_of(item), item.payload.len());
        tracing::warn!(
            link,
            ?topic,
            bytes,
            payload_max,
            omitted,
            "dropped a message that is larger than the remote accepts: raise the packet limit of the remote's listener"
        );
    }

    fn report(&self, state: ConnectionState, reason: Option<Reason>, loud: bool) {
        // Do not report `Stopped`: this connection's status entry may be gone or have a new owner.
        if state == ConnectionState::Stopped {
            return;
        }
        let (link, connection) = (self.parts.context.link.name.as_str(), self.parts.number);
        let why = reason.as_ref().map(ToString::to_string);
        let event = "cluster_link_forwarding_client_disconnected";
        let word = reason.as_ref().map_or("", |reason| reason.word.as_str());
        if state == ConnectionState::Disconnected
            && loud
            && self.parts.context.common.log_limit.admit(event, link, word).is_some()
        {
            tracing::info!(
                link,
                connection,
                reason = why,
                "cluster_link_forwarding_client_disconnected"
            );
        } else {
            let state: &str = state.into();
            tracing::debug!(link, connection, state, reason = why, "forwarding connection");
        }
        self.show(state, reason);
    }

    fn show(&self, state: ConnectionState, reason: Option<Reason>) {
        let inflight = self.machine.inflight();
        let ForwarderParts { context, number, .. } = &self.parts;
        context.unless_retired(|| self.status.connection(*number, state, reason, inflight));
    }
}

fn topic_of(item: &Item) -> Arc<str> {
    let limits = DecodeLimits { inflated_bytes: usize::MAX, ..DecodeLimits::default() };
    let record = MessageRecord::decode(item.payload.clone(), limits);
    record.map(|record| record.message.topic).unwrap_or_default()
}

impl Actor for ForwardActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(Duration::from_secs(1), |actor, ctx| {
            client::check(actor, ctx);
            actor.count_departed(ctx);
            let (state, reason) = actor.machine.state();
            actor.show(state, reason.cloned());
        });
        if self.parts.paused {
            self.step(Event::Pause, ctx);
        }
        self.step(Event::Tick, ctx);
        self.step(Event::Available, ctx);
    }
}

impl Timed for ForwardActor {
    fn timers(&mut self) -> &mut Timers {
        &mut self.timers
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        self.step(Event::Tick, ctx);
    }
}

impl Connected for ForwardActor {
    fn wire(&mut self) -> &mut Wire {
        &mut self.wire
    }

    fn on_open(&mut self, OpenInfo { remote, offers, .. }: OpenInfo, ctx: &mut Context<Self>) {
        let (receive_maximum, maximum_packet_size) =
            (remote.receive_maximum, remote.maximum_packet_size);
        (self.reads_compact, self.reads_bundles) = (offers.reads_compact, offers.reads_bundles);
        let packet_max = maximum_packet_size.map_or(usize::MAX, |size| size as usize);
        self.payload_max = payload_max(packet_max, &self.topic);
        self.status.reads_compact.store(self.reads_compact, Ordering::Relaxed);
        if !self.reads_compact {
            self.machine.rewrite(in_terms);
        }
        self.parts.buffer.lock().resumed();
        self.step(Event::Connected { receive_maximum, maximum_packet_size }, ctx);
    }

    fn on_lost(&mut self, reason: Reason, ctx: &mut Context<Self>) {
        self.count_departed(ctx);
        self.forget_answers();
        self.step(Event::Lost(reason), ctx);
    }

    fn on_progress(&mut self, progress: Progress, ctx: &mut Context<Self>) {
        self.step(Event::Progress(progress), ctx);
    }

    fn on_packets(&mut self, packets: Vec<Packet>, ctx: &mut Context<Self>) {
        self.count_departed(ctx);
        let now = Instant::now();
        // On a link with classes or a cap, send more after a PINGRESP: earlier bytes were read.
        let has_room = self.parts.context.link.has_budget()
            && packets.iter().any(|it| matches!(it, Packet::Pong));
        let (mut acks, mut latencies) = (Vec::new(), Vec::new());
        for packet in packets {
            let Packet::PubAck { id, code, codes } = packet else { continue };
            let Some(sent) = self.waiting.remove(&id) else { continue };
            let codes = codes.and_then(|codes| read_codes(&codes, sent.len()));
            for (place, (seq, at)) in sent.into_iter().enumerate() {
                let code = codes.as_ref().and_then(|codes| codes.get(place)).unwrap_or(&code);
                acks.push((seq, *code));
                if !code.is_failure() {
                    latencies.push(now.saturating_duration_since(at));
                }
            }
        }
        if !acks.is_empty() {
            self.status.latencies(&latencies);
            self.status.answered(acks.iter().map(|(_, code)| *code));
            self.step(Event::Acks(acks), ctx);
        }
        if has_room {
            self.fetch_postponed(ctx);
        }
    }
}

impl Handler<Wake> for ForwardActor {
    type Result = ();

    fn handle(&mut self, _: Wake, ctx: &mut Context<Self>) {
        self.parts.woken.store(false, Ordering::Release);
        self.step(Event::Available, ctx);
    }
}

/// Pauses sending (true), so that messages are only buffered, or resumes it (false).
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct SetPaused(pub(crate) bool);

impl Handler<SetPaused> for ForwardActor {
    type Result = ();

    fn handle(&mut self, SetPaused(paused): SetPaused, ctx: &mut Context<Self>) {
        self.parts.paused = paused;
        if !paused {
            self.parts.buffer.lock().resumed();
        }
        self.step(if paused { Event::Pause } else { Event::Resume }, ctx);
    }
}

/// Closes the connection and stops the actor. Unacknowledged messages stay in the buffer.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct StopForwarding;

impl Handler<StopForwarding> for ForwardActor {
    type Result = ();

    fn handle(&mut self, _: StopForwarding, ctx: &mut Context<Self>) {
        self.count_departed(ctx);
        self.step(Event::Stop, ctx);
        self.wire.close();
        ctx.stop();
    }
}
