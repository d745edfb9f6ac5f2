//! One of the connections over which a link forwards messages. Executes the commands of its state
//! machine (docs/dev/link-protocol.md#forwarding).

mod check;

use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use actix::{Actor, ActorContext, AsyncContext, Context, Handler, Message};
use smallvec::SmallVec;
use spanmq_hash::HashMap;
use spanmq_link_protocol::forward::{
    ClassTag, Command, ConnectionState, Event, ForwardCounters, ForwardSettings,
    Forwarder as Machine, Item, RemoteKind, payload_max,
};
use spanmq_link_protocol::ids::{NodeHash, forwarder};
use spanmq_link_protocol::line::Progress;
use spanmq_link_protocol::message::{Bundle, Qos, in_terms, read_codes};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::send::Answer;
use spanmq_link_protocol::topics;

use crate::buffer::{FetchLimits, Fetched, decode};
use crate::client::{self, Connected, Login, OpenInfo, Packet, Wire};
use crate::context::LinkContext;
use crate::outlet::Outlet;
use crate::registry::Wake;
use crate::status::Status;
use crate::timer::{self, Timed, Timers};

/// Minimum and maximum delay before sending again on a full connection. It doubles while the connection
/// stays full.
const PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(160));
/// Number of messages to fetch at once even while the in-flight window is smaller, so that several QoS 0
/// messages can share a packet.
const FETCHED_MIN: usize = 256;

/// The sequence numbers of the messages in a PUBLISH.
type Sent = SmallVec<u64, 2>;

pub(crate) struct ForwardActor {
    outlet: Outlet,
    /// Set while a wake-up message is pending, so that at most one is queued.
    woken: Arc<AtomicBool>,
    status: Arc<Status>,
    machine: Machine,
    topic: String,
    wire: Wire,
    waiting: HashMap<NonZeroU16, Sent>,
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
    /// Whether the buffer may have messages for this connection, and when to look there in any case.
    has_more: bool,
    fetch_at: Option<Instant>,
    pause: Duration,
    /// QoS 0 messages that were written to the socket, but that TCP has not acknowledged yet.
    departing: usize,
    check: Option<check::Running>,
    /// The number of the replication actor's last result that the state machine knows.
    replication_results: u64,
    #[cfg(feature = "mutants")]
    ever_sent: Vec<Item>,
}

impl ForwardActor {
    pub(crate) fn new(outlet: Outlet, woken: Arc<AtomicBool>) -> Self {
        let LinkContext { common, link, state, .. } = &*outlet.context;
        let settings = ForwardSettings {
            max_inflight: link.inflight(),
            retry_interval: link.retry_interval.as_duration(),
        };
        Self {
            status: state.status.clone(),
            machine: Machine::new(settings, Box::new(rand::random::<u64>), Instant::now()),
            topic: topics::message(&common.local_cluster),
            wire: Wire::default(),
            waiting: HashMap::default(),
            next_id: 0,
            timers: Timers::default(),
            shown: ForwardCounters::default(),
            reads_compact: false,
            reads_bundles: false,
            bundle: Bundle::default(),
            bundled: Sent::new(),
            bundle_of: (Qos::AtMostOnce, ClassTag::default()),
            payload_max: 0,
            has_more: true,
            fetch_at: None,
            pause: PAUSES.0,
            departing: 0,
            check: None,
            replication_results: 0,
            #[cfg(feature = "mutants")]
            ever_sent: Vec::new(),
            outlet,
            woken,
        }
    }

    fn step(&mut self, event: Event, ctx: &mut Context<Self>) {
        let (now, was_held) = (Instant::now(), self.machine.room().is_none());
        for command in self.machine.handle(now, event) {
            self.perform(command, now, ctx);
        }
        if !self.machine.is_connected() {
            self.check = None;
            self.lose_departing();
        } else if was_held && self.machine.room().is_some() {
            #[cfg(feature = "mutants")]
            self.send_acknowledged_again();
            self.outlet.buffer.lock().resumed();
            self.has_more = true;
        }
        self.status.counted(self.outlet.number, &self.machine.counters(), &mut self.shown);
        let wanted = self.machine.connections_wanted();
        self.status.connections_wanted.fetch_max(wanted, Ordering::Relaxed);
        self.pump(now, ctx);
    }

    fn perform(&mut self, command: Command, now: Instant, ctx: &mut Context<Self>) {
        let LinkContext { common, link, .. } = &*self.outlet.context;
        match command {
            Command::Connect { .. } => {
                self.waiting.clear();
                let client_id =
                    forwarder(&link.clientid, &NodeHash::of(&common.node), self.outlet.number);
                let login = Login::link_protocol(link, self.status.server(), client_id);
                client::connect(self, ctx, login, async {});
            }
            Command::Check(check) => self.start_check(check, ctx),
            Command::Unconfirmed(cause) => {
                let word = ReasonWord::LinkUnconfirmed;
                self.outlet.context.warn(Reason::of_this_node(word, &cause.to_string()));
            }
            Command::Settle(answers) => {
                self.outlet.settle(answers, now);
                self.has_more = true;
            }
            Command::Unacknowledged { seq } => {
                let message = self.outlet.buffer.lock().message(seq);
                let topic = message.and_then(decode).map(|it| it.topic);
                let word = ReasonWord::PublishUnacknowledged;
                self.outlet.context.warn(Reason::with_detail(word, &topic.unwrap_or_default()));
            }
            Command::Close => self.wire.close_and_move_on(),
            Command::Report { state, reason, loud } => self.report(state, reason, loud),
        }
    }

    /// Sends while the window and the socket have room. Fetched messages are no longer subject to the
    /// buffer's priorities and limits, so none is fetched ahead.
    fn pump(&mut self, now: Instant, ctx: &mut Context<Self>) {
        self.has_more |= self.fetch_at.take_if(|at| *at <= now).is_some();
        while self.has_more
            && let Some(window) = self.machine.room()
            && let Some(room) = self.wire.connection.as_ref().map(|it| it.room())
        {
            if room == 0 {
                if self.fetch_at.is_none_or(|at| at > now + PAUSES.1) {
                    self.fetch_at = Some(now + self.pause);
                    self.pause = PAUSES.1.min(self.pause * 2);
                }
                break;
            }
            let limits = FetchLimits { window, ..FetchLimits::of(window.max(FETCHED_MIN), room) };
            let Fetched { items, retry_at, is_draining, .. } = self.outlet.fetch(limits, now);
            if is_draining {
                for command in self.machine.handle(now, Event::Draining) {
                    self.perform(command, now, ctx);
                }
            }
            (self.pause, self.fetch_at, self.has_more) = (PAUSES.0, retry_at, !items.is_empty());
            self.send_all(items, now);
        }
        let fetch_at = self.fetch_at.filter(|_| self.machine.room().is_some());
        timer::arm(self, ctx, self.machine.next_deadline().into_iter().chain(fetch_at).min());
    }

    fn send_all(&mut self, items: Vec<Item>, now: Instant) {
        let (mut answers, mut written) = (Vec::new(), 0);
        for mut item in items {
            if !self.reads_compact {
                item.payload = in_terms(&item.payload).unwrap_or(item.payload);
            }
            if item.payload.len() > self.payload_max {
                let (bytes, most) = (item.payload.len(), self.payload_max);
                let detail = format!("{bytes} bytes, at most {most}");
                let reason = Reason::with_detail(ReasonWord::PacketTooLarge, &detail);
                answers.push((item.seq, Answer::Refused(reason)));
                continue;
            }
            self.publish(&item);
            if item.qos == Qos::AtMostOnce {
                answers.push((item.seq, Answer::Written));
                written += 1;
            } else {
                self.machine.sent(now, item.seq, item.payload.len());
                #[cfg(feature = "mutants")]
                self.ever_sent.push(item);
            }
        }
        self.send();
        if written > 0 {
            self.wire.connection.iter().for_each(|connection| connection.track(written));
            self.departing += written;
            self.status.departing(self.outlet.number, self.departing);
        }
        self.outlet.settle(answers, now);
    }

    /// Queues a message for sending. Consecutive ones share a PUBLISH if the remote supports that.
    fn publish(&mut self, item: &Item) {
        let kind = (item.qos.on_carrier(), item.class);
        let joins = self.reads_bundles && self.bundle_of == kind;
        if !(joins && self.bundle.add(&item.payload, self.payload_max)) {
            self.send();
            self.bundle_of = kind;
            self.bundle.add(&item.payload, self.payload_max);
        }
        self.bundled.extend((item.qos != Qos::AtMostOnce).then_some(item.seq));
    }

    /// Sends with DUP 0 even on a resend: the remote keeps no session between connections, so the
    /// packet is new to it (W-32).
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

    /// Counts the QoS 0 messages that TCP has acknowledged as successes.
    fn count_departed(&mut self) {
        let departed = self.wire.connection.as_ref().map_or(0, |it| it.departed());
        let success = departed.min(self.departing);
        self.count_qos0(success, ForwardCounters { success: success as u64, ..Default::default() });
    }

    /// Counts the QoS 0 messages that TCP has not acknowledged as failed, because they are never resent.
    fn lose_departing(&mut self) {
        let failed = self.departing as u64;
        self.status.failed(ReasonWord::ConnectionLost.as_str(), failed);
        self.count_qos0(self.departing, ForwardCounters { failed, ..Default::default() });
    }

    fn count_qos0(&mut self, count: usize, counters: ForwardCounters) {
        if count > 0 {
            self.departing -= count;
            self.status.counted(self.outlet.number, &counters, &mut ForwardCounters::default());
            self.status.departing(self.outlet.number, self.departing);
        }
    }

    /// Deliberate bug for mutation tests: a new connection resends messages that were acknowledged.
    #[cfg(feature = "mutants")]
    fn send_acknowledged_again(&mut self) {
        let items = std::mem::take(&mut self.ever_sent);
        fail::fail_point!("mutant::link-resends", |_| {
            items.into_iter().for_each(|item| self.publish(&Item { seq: 0, ..item }));
            self.send();
        });
    }

    fn report(&self, state: ConnectionState, reason: Option<Reason>, loud: bool) {
        // Do not report `Stopped`: this connection's status entry may be gone or have a new owner.
        if state == ConnectionState::Stopped {
            return;
        }
        let (link, connection) = (self.outlet.context.link.name.as_str(), self.outlet.number);
        let why = reason.as_ref().map(ToString::to_string);
        let event = "cluster_link_forwarding_client_disconnected";
        let word = reason.as_ref().map_or("", |reason| reason.word.as_str());
        if state == ConnectionState::Disconnected
            && loud
            && self.outlet.context.common.log_limit.admit(event, link, word).is_some()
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
        let Outlet { context, number, .. } = &self.outlet;
        context.unless_retired(|| {
            self.status.connection(*number, state, reason, inflight);
            self.status.unconfirmed(*number, self.machine.unconfirmed());
        });
    }
}

impl Actor for ForwardActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(Duration::from_secs(1), |actor, ctx| {
            client::check(actor, ctx);
            actor.count_departed();
            actor.follow_replication(ctx);
            let (state, reason) = actor.machine.state();
            actor.show(state, reason.cloned());
        });
        self.follow_replication(ctx);
        self.step(Event::Tick, ctx);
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

    fn on_open(&mut self, info: OpenInfo, ctx: &mut Context<Self>) {
        let OpenInfo { remote, offers, round_trip, time } = info;
        self.outlet.remote_time = time;
        (self.reads_compact, self.reads_bundles) = (offers.reads_compact, offers.reads_bundles);
        let packet_max = remote.maximum_packet_size.map_or(usize::MAX, |size| size as usize);
        self.payload_max = payload_max(packet_max, &self.topic);
        self.status.reads_compact.store(self.reads_compact, Ordering::Relaxed);
        self.outlet.context.state.control.set_supported(offers.takes_control);
        let kind = if offers.answers_pings { RemoteKind::Spanmq } else { RemoteKind::Other };
        let receive_maximum = remote.receive_maximum;
        self.follow_replication(ctx);
        self.step(Event::Connected { receive_maximum, kind, round_trip }, ctx);
    }

    fn on_lost(&mut self, reason: Reason, ctx: &mut Context<Self>) {
        self.count_departed();
        // All messages share one topic, so the remote would deny the next connection's too.
        if reason.word == ReasonWord::AclDenied {
            self.wire.refused(&reason);
        }
        self.step(Event::Lost(reason), ctx);
    }

    fn on_progress(&mut self, progress: Progress, ctx: &mut Context<Self>) {
        self.step(Event::Progress(progress), ctx);
    }

    fn on_packets(&mut self, packets: Vec<Packet>, ctx: &mut Context<Self>) {
        self.count_departed();
        let mut acks = Vec::new();
        for packet in packets {
            if let (Packet::Publish(_, Some(it)), Some(connection)) =
                (&packet, &self.wire.connection)
            {
                connection.acknowledge(*it);
            }
            if let Some(verdict) = self.verdict(&packet) {
                self.checked(verdict, ctx);
                continue;
            }
            let Packet::PubAck { id, code, codes } = packet else { continue };
            let Some(sent) = self.waiting.remove(&id) else { continue };
            let codes = codes.and_then(|codes| read_codes(&codes, sent.len())).unwrap_or_default();
            acks.extend(sent.into_iter().zip(codes.into_iter().chain(std::iter::repeat(code))));
        }
        if acks.is_empty() {
            // A PINGRESP shows that earlier bytes were read, which may make room.
            return self.pump(Instant::now(), ctx);
        }
        self.status.answered(acks.iter().map(|(_, code)| *code));
        if spanmq_trace::is_on() {
            self.outlet.buffer.lock().trace_acks(&acks);
        }
        self.step(Event::Acks(acks), ctx);
    }
}

impl Handler<Wake> for ForwardActor {
    type Result = ();

    fn handle(&mut self, _: Wake, ctx: &mut Context<Self>) {
        self.woken.store(false, Ordering::Release);
        self.has_more = true;
        self.follow_replication(ctx);
        self.pump(Instant::now(), ctx);
    }
}

/// Closes the connection and stops the actor. Unacknowledged messages stay in the buffer.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct StopForwarding;

impl Handler<StopForwarding> for ForwardActor {
    type Result = ();

    fn handle(&mut self, _: StopForwarding, ctx: &mut Context<Self>) {
        self.count_departed();
        self.step(Event::Stop, ctx);
        self.wire.close();
        ctx.stop();
    }
}
