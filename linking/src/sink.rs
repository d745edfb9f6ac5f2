//! One connection of a link to HTTP or Kafka: takes a batch from the buffer, sends it, and settles it as
//! [`Delivery`] decides.

mod http;
mod kafka;
mod sender;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use actix::{Actor, ActorContext, AsyncContext, Context, Handler, WrapFuture as _};
use spanmq_link_protocol::config::{LinkConfig, Sink};
use spanmq_link_protocol::forward::{ConnectionState, ForwardCounters, Item};
use spanmq_link_protocol::message::{LastTexts, MessageRecord, Qos, Sender as Publisher};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::{Phase, ReplicationCounters};
use spanmq_link_protocol::sink::{Decision, Delivery, DeliveryResult, Event, Refusal};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_queue::Outcome;
use tokio::sync::Notify;

use crate::buffer::FetchLimits;
use crate::client::Login;
use crate::forwarder::{ForwarderParts, SetPaused, StopForwarding};
use crate::probe::{LIMIT, ProbeReport};
use crate::registry::Wake;
use sender::Sender;

/// The pause while the cap or the replay rate holds messages back.
const PACED_PAUSE: Duration = Duration::from_millis(10);
/// Minimum interval from the start of a small batch to the next batch. It lets messages accumulate,
/// since a batch costs both sides far more than one more message.
const GATHER: Duration = Duration::from_millis(10);
const SMALL_BATCH_BYTES: usize = 128 * 1024;
/// Minimum interval between health checks of a working receiver.
const CHECK_PERIOD_MIN: Duration = Duration::from_secs(1);

/// Tests a sink's configuration without sending a message.
pub(crate) async fn probe(link: Arc<LinkConfig>, sink: Arc<Sink>) -> ProbeReport {
    let login = Login::ordinary(&link, Arc::default(), 0).within(LIMIT);
    Sender::new(login, &sink).probe().await
}

pub(crate) struct SinkActor {
    parts: ForwarderParts,
    sink: Arc<Sink>,
    /// Notified when the buffer has new messages or the link is resumed.
    wakeup: Rc<Notify>,
}

impl SinkActor {
    pub(crate) fn new(parts: ForwarderParts, sink: Arc<Sink>) -> Self {
        Self { parts, sink, wakeup: Rc::default() }
    }

    /// Reports route replication as online, because a sink has none that could fail.
    fn show_no_replication(&self) {
        let (context, mut none) = (&self.parts.context, ReplicationCounters::default());
        context.state.status.replication(
            &context.common.node,
            Phase::Online,
            None,
            none,
            &mut none,
        );
    }
}

impl Actor for SinkActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.show_no_replication();
        // Report the replication status again after a delay, because after a change of the link's
        // `protocol` the old protocol's actors may still overwrite it.
        ctx.run_later(CHECK_PERIOD_MIN, |actor, _| actor.show_no_replication());
        let sender = Sender::new(self.parts.context.login(), &self.sink);
        let connection = Connection {
            parts: self.parts.clone(),
            sink: self.sink.clone(),
            delivery: Delivery::new(sender.batch_max()),
            sender,
            state: (ConnectionState::Connecting, Some(ReasonWord::Starting.into())),
            check_at: Instant::now(),
        };
        ctx.spawn(connection.run(self.wakeup.clone()).into_actor(self));
    }
}

impl Handler<Wake> for SinkActor {
    type Result = ();

    fn handle(&mut self, _: Wake, _: &mut Context<Self>) {
        self.parts.woken.store(false, Ordering::Release);
        self.wakeup.notify_one();
    }
}

impl Handler<SetPaused> for SinkActor {
    type Result = ();

    fn handle(&mut self, SetPaused(paused): SetPaused, _: &mut Context<Self>) {
        if !paused {
            self.parts.buffer.lock().resumed();
            self.wakeup.notify_one();
        }
    }
}

impl Handler<StopForwarding> for SinkActor {
    type Result = ();

    fn handle(&mut self, _: StopForwarding, ctx: &mut Context<Self>) {
        ctx.stop();
    }
}

struct Connection {
    parts: ForwarderParts,
    sink: Arc<Sink>,
    sender: Sender,
    delivery: Delivery,
    state: (ConnectionState, Option<Reason>),
    /// When the next health check of the receiver is due. A successful send postpones it.
    check_at: Instant,
}

impl Connection {
    async fn run(mut self, wakeup: Rc<Notify>) {
        self.check().await;
        loop {
            match self.fetch() {
                None => tokio::time::sleep(PACED_PAUSE).await,
                Some(items) if !items.is_empty() => {
                    let (began, is_small) = (tokio::time::Instant::now(), self.is_small(&items));
                    self.send(items).await;
                    match is_small {
                        true => tokio::time::sleep_until(began + GATHER).await,
                        false => tokio::task::yield_now().await,
                    }
                }
                Some(_) if self.check_at <= Instant::now() => self.check().await,
                Some(_) => {
                    drop(tokio::time::timeout_at(self.check_at.into(), wakeup.notified()).await)
                }
            }
        }
    }

    /// Whether the batch is below both the count limit and the size threshold for small batches.
    fn is_small(&self, items: &[Item]) -> bool {
        let bytes: usize = items.iter().map(|item| item.payload.len()).sum();
        items.len() < self.delivery.batch()
            && bytes < SMALL_BATCH_BYTES.min(self.sender.bytes_max() / 8)
    }

    async fn check(&mut self) {
        match self.sender.check().await {
            Ok(()) => self.is_up(),
            Err(reason) => {
                self.check_at = Instant::now() + self.delivery.failed(None, rand::random());
                self.is_down(reason);
            }
        }
    }

    fn is_up(&mut self) {
        let period = self.parts.context.link.resource_opts.health_check_interval.as_duration();
        self.check_at = Instant::now() + period.max(CHECK_PERIOD_MIN);
        if self.state.0 != ConnectionState::Connected {
            self.parts.buffer.lock().resumed();
        }
        self.state = (ConnectionState::Connected, None);
        self.show(0);
    }

    fn is_down(&mut self, reason: Reason) {
        self.parts.context.log(&reason);
        self.state = (ConnectionState::Disconnected, Some(reason));
        self.show(0);
    }

    fn show(&self, inflight: usize) {
        let (state, reason) = self.state.clone();
        let ForwarderParts { context, number, .. } = &self.parts;
        let status = &context.state.status;
        context.unless_retired(|| status.connection(*number, state, reason, inflight));
    }

    /// Fetches the next batch. `None` means that messages are queued but throttled.
    fn fetch(&self) -> Option<Vec<Item>> {
        let (ForwarderParts { context, buffer, generation, number, .. }, now) =
            (&self.parts, Instant::now());
        if context.state.entry.read().paused {
            return Some(Vec::new());
        }
        let bytes = context.state.status.server().meter.rate_left(now).min(self.sender.bytes_max());
        let fetch_limits = FetchLimits::of(self.delivery.batch(), bytes);
        context.fetch(buffer, (*generation, *number as usize - 1), fetch_limits, now)
    }

    /// Decodes the items. Removes expired and undecodable ones from the buffer, and returns the
    /// rest with their records.
    fn unpack(&self, items: Vec<Item>, now: Instant) -> (Vec<Item>, Vec<MessageRecord>) {
        let limits = DecodeLimits { inflated_bytes: usize::MAX, ..DecodeLimits::default() };
        let (mut last, mut gone) = (LastTexts::default(), Vec::new());
        let unpacked = items.into_iter().filter_map(|item| {
            let record = MessageRecord::decode_after(&mut last, item.payload.clone(), limits).ok();
            let record = record.filter(|_| item.expires_at.is_none_or(|at| now < at));
            gone.extend(record.is_none().then_some((item.seq, true)));
            Some((item, record?.message))
        });
        let unpacked = unpacked.unzip();
        if !gone.is_empty() {
            self.parts.buffer.lock().settle(&gone);
        }
        unpacked
    }

    async fn send(&mut self, items: Vec<Item>) {
        let (context, began) = (self.parts.context.clone(), Instant::now());
        let (items, records) = self.unpack(items, began);
        if items.is_empty() {
            return;
        }
        self.show(items.len());
        let events: Vec<_> =
            records.iter().map(|record| Event { record, node: &context.common.node }).collect();
        let (verdicts, bytes) = self.sender.send(&events).await;
        let Decision { mut results, mut failure } =
            self.delivery.answered(verdicts, rand::random());
        if !self.publish_dead_letters(&events, &results).await {
            results
                .iter_mut()
                .filter(|result| **result != DeliveryResult::Delivered)
                .for_each(|result| *result = DeliveryResult::Again);
            let reason =
                Reason::with_detail(ReasonWord::NoQuorum, "a dead letter cannot be published");
            failure =
                failure.or_else(|| Some((reason, self.delivery.failed(None, rand::random()))));
        }
        self.count_for_classes(&items[..results.len()], bytes);
        self.settle(&items, &events, &results, began.elapsed());
        match failure {
            // No request was sent, so update the status without marking the receiver as healthy.
            None if bytes == 0 => self.show(0),
            None => self.is_up(),
            Some((reason, pause)) => {
                self.check_at = Instant::now();
                self.is_down(reason);
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Publishes dead letters for abandoned messages. Returns false if the cluster cannot accept
    /// them now.
    async fn publish_dead_letters(&self, events: &[Event<'_>], results: &[DeliveryResult]) -> bool {
        let (context, Some(topic)) = (&self.parts.context, &self.sink.dead_letter_topic) else {
            return true;
        };
        let letter = |(event, result): (&Event<'_>, &DeliveryResult)| {
            let DeliveryResult::GivenUp(refusal) = result else { return None };
            Some(MessageRecord {
                id: rand::random(),
                qos: Qos::AtLeastOnce,
                from: Publisher::Client(Login::publisher_id(&context.link)),
                retain: false,
                dup: false,
                topic: topic.as_str().into(),
                payload: event.dead_letter(&context.link.name, refusal),
                timestamp_ms: i64::try_from(spanmq_clock::wall_ms()).unwrap_or(i64::MAX),
                publisher: Default::default(),
                properties: Default::default(),
            })
        };
        let letters: Vec<_> = events.iter().zip(results).filter_map(letter).collect();
        let mut outcomes =
            if letters.is_empty() { Vec::new() } else { context.publish(letters).await };
        outcomes.retain(|outcome| matches!(outcome, Outcome::Refused(_)));
        if outcomes.iter().any(|outcome| outcome.is_final()) {
            context.warn(ReasonWord::DeadLetterRefused.into());
        }
        outcomes.iter().all(|outcome| outcome.is_final())
    }

    /// Attributes a batch's sent bytes to its traffic classes, in proportion to their message
    /// sizes.
    fn count_for_classes(&self, items: &[Item], bytes: usize) {
        let (context, size) = (&self.parts.context, |all: &[Item]| {
            all.iter().map(|it| it.payload.len() as u64).sum::<u64>()
        });
        let classes = &context.link.buffer.classes;
        for run in items.chunk_by(|a, b| a.class == b.class).filter(|_| !classes.is_empty()) {
            let class =
                run[0].class.position.and_then(|position| classes.iter().nth(position.into()));
            let name =
                class.map_or(spanmq_link_protocol::config::DEFAULT_CLASS, |class| &class.name);
            let share = bytes as u64 * size(run) / size(items);
            context.state.status.server().meter.count_for(name.into(), share, share);
        }
    }

    /// Removes finished messages from the buffer and requeues the rest. Trailing items that have no
    /// result were not attempted.
    fn settle(
        &self,
        items: &[Item],
        events: &[Event<'_>],
        results: &[DeliveryResult],
        took: Duration,
    ) {
        let ForwarderParts { context, buffer, generation, number, .. } = &self.parts;
        let (status, mut counted) = (&context.state.status, ForwardCounters::default());
        let (mut done, mut again) = (Vec::with_capacity(items.len()), Vec::new());
        for ((item, event), result) in items.iter().zip(events).zip(results) {
            match result {
                DeliveryResult::Again => {
                    again.push(item.seq);
                    continue;
                }
                DeliveryResult::Delivered => {
                    counted.success += 1;
                    counted.bytes += item.payload.len() as u64;
                }
                DeliveryResult::GivenUp(Refusal { reason, .. }) => {
                    counted.failed += 1;
                    status.failed(reason.word.as_str(), 1);
                    let (id, detail) = (event.id(), reason.detail.as_deref().unwrap_or_default());
                    let detail = format!("{detail}; message {id} of topic {}", event.record.topic);
                    context.warn(Reason::with_detail(reason.word, &detail));
                }
            }
            done.push((item.seq, false));
        }
        counted.retried = again.len() as u64;
        again.extend(items[results.len()..].iter().map(|item| item.seq));
        let mut buffer = buffer.lock();
        buffer.settle(&done);
        buffer.give_back(*generation, &again);
        drop(buffer);
        status.latencies(&vec![took; counted.success as usize]);
        status.counted(*number, &counted, &mut ForwardCounters::default());
    }
}
