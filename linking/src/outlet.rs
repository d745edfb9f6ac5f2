//! Connects a protocol to the send engine: takes messages from a link's buffer, and reports their
//! answers. Every kind of link sends through it.

mod outdated;
pub(crate) mod retime;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_link_protocol::config::{LinkConfig, Receiver};
use spanmq_link_protocol::crossing::may_still_leave;
use spanmq_link_protocol::forward::{ForwardCounters, Item};
use spanmq_link_protocol::message::{MessageRecord, compact_topic};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::send::{Answer, Hashes, Protocol};
use spanmq_link_protocol::sink::{Event, KafkaRecord};
use spanmq_link_protocol::skew::RemoteTime;
use tokio::sync::Notify;

use crate::buffer::{FetchLimits, Fetched, LinkBuffer, Settled, Target, decode};
use crate::context::LinkContext;

/// Maximum records per Kafka batch. A fetch from the buffer is also limited to 256 KiB.
const KAFKA_BATCH_MAX: usize = 4_096;

/// One connection's access to its link's buffer.
#[derive(Clone)]
pub(crate) struct Outlet {
    pub(crate) context: Arc<LinkContext>,
    pub(crate) buffer: Arc<Mutex<LinkBuffer>>,
    /// Which set of the link's connections this one belongs to.
    pub(crate) generation: u64,
    /// The connection's number in the link's status, starting at 1.
    pub(crate) number: u32,
    /// The time in the CONNACK of a cluster link's connection.
    pub(crate) remote_time: Option<RemoteTime>,
}

impl Outlet {
    pub(crate) fn connection(&self) -> usize {
        self.number.saturating_sub(1) as usize
    }

    /// Takes the next messages to send, each of which needs an answer. They have not expired, fit into
    /// the volume cap, and are in order with the other nodes' messages and with newer retained values.
    pub(crate) fn fetch(&self, mut limits: FetchLimits, now: Instant) -> Fetched {
        let LinkContext { common, link, state, .. } = &*self.context;
        if state.entry.read().paused {
            return Fetched::default();
        }
        if link.has_budget() {
            limits.volume = limits.volume.min(state.status.server().meter.volume_left());
        }
        let holds = common.registry.marks.holds(&link.name);
        let place = (self.generation, self.connection());
        let mut fetched = self.buffer.lock().holding(holds).fetch(place, limits, now);
        if fetched.wakes {
            state.wake();
        }
        self.prepare_values(&mut fetched.items, now);
        let expired = fetched.items.extract_if(.., |it| it.expires_at.is_some_and(|at| at <= now));
        if self.settle(expired.map(|it| (it.seq, Answer::Expired)).collect(), now) {
            fetched.retry_at = Some(now);
        }
        if !fetched.items.is_empty() && self.settle(self.take_withdrawn(&mut fetched.items), now) {
            fetched.retry_at = Some(now);
        }
        if !fetched.items.is_empty() {
            retime::outgoing(&self.context, self.remote_time, &mut fetched.items);
            if spanmq_trace::top::is_on() {
                crate::top::sending(link, &fetched.items);
            }
        }
        fetched
    }

    /// Takes out the messages of a cluster link that its present `send` excludes, and returns their answers.
    fn take_withdrawn(&self, items: &mut Vec<Item>) -> Vec<(u64, Answer)> {
        // A change of `send` restarts no connection, so the context has the former one.
        let link = self.context.state.entry.read().config.clone();
        if link.send_limit.is_none() {
            return Vec::new();
        }
        let may_leave = |item: &Item| match compact_topic(&item.payload) {
            Some(topic) => may_still_leave(&link, topic),
            None => {
                decode(item.payload.clone()).is_some_and(|it| may_still_leave(&link, &it.topic))
            }
        };
        let withdrawn = items.extract_if(.., |it| !may_leave(it));
        withdrawn.map(|it| (it.seq, Answer::Dropped(ReasonWord::SendNarrowed.into()))).collect()
    }

    /// Keeps messages from replacing newer retained values at the remote (`order`).
    fn prepare_values(&self, items: &mut [Item], now: Instant) {
        let context = &*self.context;
        if context.link.sink.is_some() || !items.iter().any(|it| it.is_retained || it.has_waited) {
            return;
        }
        let has_values = context.common.ports.cluster.get(|it| !it.retained().is_unused());
        let values = items.iter_mut().filter(|it| it.is_retained || it.has_waited && has_values);
        let prepare = |it: &mut Item| (it.seq, outdated::prepare(context, &self.buffer, it, now));
        let sent = Vec::from_iter(values.map(prepare));
        let values = &mut self.buffer.lock().sent_values;
        for (seq, value) in sent {
            match value {
                Some(value) => values.sent(now, seq, self.connection(), value),
                None => values.needs_no_check(seq),
            }
        }
    }

    /// Passes answers to the send engine, and counts the results. Returns whether there were any, in
    /// which case the connection should fetch again.
    pub(crate) fn settle(&self, answers: Vec<(u64, Answer)>, now: Instant) -> bool {
        if answers.is_empty() {
            return false;
        }
        let Settled { counters, latencies, given_up, wakes } =
            self.buffer.lock().settle((self.generation, self.connection()), answers, now);
        let state = &self.context.state;
        state.status.counted(self.number, &counters, &mut ForwardCounters::default());
        if !latencies.is_empty() {
            state.status.latencies(&latencies);
        }
        for (reason, message) in given_up {
            state.status.failed(reason.word.as_str(), 1);
            if reason.word != ReasonWord::ConnectionLost {
                self.warn_of_loss(reason, message.and_then(decode));
            }
        }
        if wakes {
            state.wake();
        }
        true
    }

    fn warn_of_loss(&self, reason: Reason, message: Option<MessageRecord>) {
        let mut parts = Vec::from_iter(reason.detail);
        parts.extend(message.as_ref().map(|record| {
            let id = Event { record, node: "" }.id();
            format!("dropped message {id} of topic {}", record.topic)
        }));
        self.context.warn(Reason::with_detail(reason.word, &parts.join("; ")));
    }
}

/// Waits until `wakeup` is notified, or until `retry_at`.
pub(crate) async fn wait(wakeup: &Notify, retry_at: Option<Instant>) {
    match retry_at {
        Some(at) if at <= Instant::now() => tokio::task::yield_now().await,
        Some(at) => drop(tokio::time::timeout_at(at.into(), wakeup.notified()).await),
        None => wakeup.notified().await,
    }
}

pub(crate) fn protocol(link: &LinkConfig) -> Protocol {
    match link.sink.as_ref().map(|sink| &sink.receiver) {
        None => Protocol::Mqtt,
        Some(Receiver::Http(http)) => Protocol::Http { batch_max: http.batch_size as usize },
        Some(Receiver::Kafka(_)) => Protocol::Kafka { batch_max: KAFKA_BATCH_MAX },
    }
}

/// What the send engine must know about a link.
pub(crate) fn sending(context: &LinkContext) -> (Protocol, Option<Target>) {
    let (sink, node) = (context.link.sink.clone(), context.common.node.clone());
    let hashes = move |message: Bytes| {
        let Some(record) = &decode(message) else { return Hashes::default() };
        let (event, topic) = (Event { record, node: &node }, spanmq_queue::lane_of(&record.topic));
        let target = match sink.as_ref().map(|sink| &sink.receiver) {
            None => topic,
            Some(Receiver::Http(http)) if http.batch_size > 1 => 0,
            Some(Receiver::Http(http)) => event.resource(http),
            Some(Receiver::Kafka(kafka)) => KafkaRecord::destination(kafka, event),
        };
        Hashes { target, topic }
    };
    (protocol(&context.link), Some(Arc::new(hashes)))
}
