//! One connection of a link to HTTP or Kafka: takes a batch from the buffer, sends it, and reports the
//! answers. The first connection also checks the receiver while there is nothing to send.

mod http;
mod kafka;
mod sender;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use actix::{Actor, ActorContext, AsyncContext, Context, Handler, WrapFuture as _};
use spanmq_link_protocol::config::{LinkConfig, Sink};
use spanmq_link_protocol::forward::{ConnectionState, Item};
use spanmq_link_protocol::message::{LastTexts, MessageRecord, Qos, Sender as Publisher};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::{Phase, ReplicationCounters};
use spanmq_link_protocol::send::{Answer, Backoff};
use spanmq_link_protocol::sink::{BatchBytes, Event, Verdict, classify};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_queue::Outcome;
use tokio::sync::Notify;

use crate::buffer::{FetchLimits, Fetched};
use crate::client::Login;
use crate::forwarder::StopForwarding;
use crate::outlet::{self, Outlet};
use crate::probe::{LIMIT, ProbeReport};
use crate::registry::Wake;
use sender::Sender;

/// An unused connection is closed after this time. Azure's load balancers drop one silently after four
/// minutes, and the next request on it would wait for its timeout.
const IDLE_MAX: Duration = Duration::from_secs(180);

/// Minimum interval from the start of a small batch to the next batch. It lets messages accumulate,
/// since a batch costs both sides far more than one more message.
const GATHER: Duration = Duration::from_millis(10);
const SMALL_BATCH_BYTES: usize = 128 * 1024;
/// Minimum interval between health checks of a working receiver.
const CHECK_PERIOD_MIN: Duration = Duration::from_secs(1);
/// The interval between health checks doubles up to this while the link has nothing to send.
const CHECK_PERIOD_MAX: Duration = Duration::from_secs(3_600);

/// Tests a sink's configuration without sending a message.
pub(crate) async fn probe(link: Arc<LinkConfig>, sink: Arc<Sink>) -> ProbeReport {
    let login = Login::ordinary(&link, Arc::default(), 0).within(LIMIT);
    Sender::new(login, &sink).probe().await
}

pub(crate) struct SinkActor {
    outlet: Outlet,
    /// Set while a wake-up message is pending, so that at most one is queued.
    woken: Arc<AtomicBool>,
    sink: Arc<Sink>,
    /// Notified when the buffer has new messages or the link is resumed.
    wakeup: Rc<Notify>,
}

impl SinkActor {
    pub(crate) fn new(outlet: Outlet, woken: Arc<AtomicBool>, sink: Arc<Sink>) -> Self {
        Self { outlet, woken, sink, wakeup: Rc::default() }
    }

    /// Reports route replication as online, because a sink has none that could fail.
    fn show_no_replication(&self) {
        let (context, mut none) = (&self.outlet.context, ReplicationCounters::default());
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
        let connection = Connection {
            sender: Sender::new(self.outlet.context.login(), &self.sink),
            outlet: self.outlet.clone(),
            sink: self.sink.clone(),
            check: Check { at: Instant::now(), period: Duration::ZERO, done: None, failures: None },
        };
        ctx.spawn(connection.run(self.wakeup.clone()).into_actor(self));
    }
}

impl Handler<Wake> for SinkActor {
    type Result = ();

    fn handle(&mut self, _: Wake, _: &mut Context<Self>) {
        self.woken.store(false, Ordering::Release);
        self.wakeup.notify_one();
    }
}

impl Handler<StopForwarding> for SinkActor {
    type Result = ();

    fn handle(&mut self, _: StopForwarding, ctx: &mut Context<Self>) {
        ctx.stop();
    }
}

struct Connection {
    outlet: Outlet,
    sink: Arc<Sink>,
    sender: Sender,
    check: Check,
}

/// The schedule of the receiver's health checks.
struct Check {
    at: Instant,
    period: Duration,
    /// The number of messages that the link had finished at the last check.
    done: Option<u64>,
    failures: Option<Backoff>,
}

impl Connection {
    async fn run(mut self, wakeup: Rc<Notify>) {
        let mut retries_asked = 0;
        let mut batch = BatchBytes::new(!self.outlet.context.link.buffer.classes.is_empty());
        loop {
            let asked = self.outlet.buffer.lock().engine.retries_asked();
            if std::mem::replace(&mut retries_asked, asked) != asked {
                self.sender.end_pauses();
                self.check.at = Instant::now();
            }
            self.sender.close_idle();
            if self.outlet.number == 1 && self.check.at <= Instant::now() {
                self.check().await;
            }
            let began = Instant::now();
            let meter = &self.outlet.context.state.status.server().meter;
            let bytes = meter.rate_left(began).min(self.sender.bytes_max()).min(batch.limit());
            let Fetched { items, retry_at, .. } =
                self.outlet.fetch(FetchLimits::of(usize::MAX, bytes), began);
            if items.is_empty() {
                let check_at = (self.outlet.number == 1).then_some(self.check.at);
                let deadlines = [retry_at, check_at, self.sender.close_idle()];
                outlet::wait(&wakeup, deadlines.into_iter().flatten().min()).await;
                continue;
            }
            let bytes = items.iter().map(|item| item.payload.len()).sum();
            let is_small = bytes < batch.limit() && self.is_small(items.len(), bytes);
            let is_delivered = self.send(items).await;
            batch.sent(bytes, began.elapsed());
            // After a failure, the send engine decides the pause.
            match is_small && is_delivered {
                true => tokio::time::sleep_until((began + GATHER).into()).await,
                false => tokio::task::yield_now().await,
            }
        }
    }

    /// Whether the batch is below both the count limit and the size threshold for small batches.
    fn is_small(&self, count: usize, bytes: usize) -> bool {
        bytes < SMALL_BATCH_BYTES.min(self.sender.bytes_max() / 8)
            && count < self.outlet.buffer.lock().engine.batch(self.outlet.connection())
    }

    /// Checks the receiver, unless the link's messages have shown its state since the last check.
    async fn check(&mut self) {
        let context = self.outlet.context.clone();
        let period = context.link.resource_opts.health_check_interval.as_duration();
        let (period, done) = (period.max(CHECK_PERIOD_MIN), context.state.status.sending().1);
        let has_sent = self.check.done.replace(done).is_some_and(|before| before != done);
        if has_sent || self.outlet.buffer.lock().engine.trouble().is_some() {
            (self.check.period, self.check.failures) = (Duration::ZERO, None);
            return self.check.at = Instant::now() + period;
        }
        let (result, now) = (self.sender.check().await, Instant::now());
        self.check.at = match &result {
            Ok(()) => {
                self.check.failures = None;
                self.check.period = (self.check.period * 2).min(CHECK_PERIOD_MAX).max(period);
                now + self.check.period
            }
            Err(reason) => {
                self.check.period = Duration::ZERO;
                let failures = self.check.failures.get_or_insert(Backoff::new(now));
                failures.next_attempt(now, reason.word, rand::random())
            }
        };
        self.show(result.err());
    }

    /// Shows whether the receiver works. A receiver that refuses messages one by one counts as
    /// connected, and the link's health check reports it as stalled.
    fn show(&self, failed_check: Option<Reason>) {
        use ReasonWord as W;
        let (context, mut buffer) = (&self.outlet.context, self.outlet.buffer.lock());
        let is_refusal = |it: &Reason| {
            matches!(it.word, W::MessageRefused | W::MessageUnsendable | W::KafkaRecordTooLarge)
        };
        let trouble = buffer.engine.trouble().map(|(_, it)| it).filter(|it| !is_refusal(it));
        let reason = trouble.cloned().or(failed_check);
        let state = if reason.is_some() {
            ConnectionState::Disconnected
        } else {
            ConnectionState::Connected
        };
        let show = || context.state.status.all_connections(state, reason.as_ref());
        match (context.unless_retired(show), &reason) {
            (Some(true), None) => buffer.resumed(),
            (Some(_), Some(reason)) => context.log(reason),
            _ => {}
        }
    }

    /// Decodes the items. Drops those that cannot be decoded, and returns the rest with their records.
    fn unpack(&self, items: Vec<Item>) -> (Vec<Item>, Vec<MessageRecord>) {
        let limits = DecodeLimits { inflated_bytes: usize::MAX, ..DecodeLimits::default() };
        let (mut last, mut dropped) = (LastTexts::default(), Vec::new());
        let unpacked = items.into_iter().filter_map(|item| {
            let record = MessageRecord::decode_after(&mut last, item.payload.clone(), limits).ok();
            let unreadable = || (item.seq, Answer::Dropped(ReasonWord::MessageUnsendable.into()));
            dropped.extend(record.is_none().then(unreadable));
            Some((item, record?.message))
        });
        let unpacked = unpacked.unzip();
        self.outlet.settle(dropped, Instant::now());
        unpacked
    }

    /// Returns whether the receiver has taken all that it was sent.
    async fn send(&mut self, items: Vec<Item>) -> bool {
        let (context, (items, records)) = (self.outlet.context.clone(), self.unpack(items));
        if items.is_empty() {
            return false;
        }
        context.state.status.inflight(self.outlet.number, items.len());
        let events: Vec<_> =
            records.iter().map(|record| Event { record, node: &context.common.node }).collect();
        let (verdicts, bytes) = self.sender.send(&events).await;
        let has_dead_letters = self.sink.dead_letter_topic.is_some();
        let mut answers = classify(&verdicts, outlet::protocol(&context.link), has_dead_letters);
        if !self.publish_dead_letters(&events, &verdicts, &answers).await {
            let reason = Reason::with_detail(
                context.common.why_not_stored(),
                "a dead letter cannot be published",
            );
            let dropped = answers.iter_mut().filter(|it| matches!(it, Answer::Dropped(_)));
            dropped.for_each(|answer| *answer = Answer::Unavailable(reason.clone(), None));
        }
        self.count_for_classes(&items[..answers.len()], bytes);
        let was_seen = bytes > 0 || answers.iter().any(|it| !matches!(it, Answer::Dropped(_)));
        let is_delivered = answers.iter().all(|it| *it == Answer::Delivered);
        let answers = answers.into_iter().chain(std::iter::repeat(Answer::Unsent));
        self.outlet.settle(items.iter().map(|it| it.seq).zip(answers).collect(), Instant::now());
        context.state.status.inflight(self.outlet.number, 0);
        if was_seen {
            self.show(None);
        }
        is_delivered
    }

    /// Publishes dead letters for abandoned messages. Returns false if the cluster cannot accept
    /// them now.
    async fn publish_dead_letters(
        &self,
        events: &[Event<'_>],
        verdicts: &[Verdict],
        answers: &[Answer],
    ) -> bool {
        let (context, Some(topic)) = (&self.outlet.context, &self.sink.dead_letter_topic) else {
            return true;
        };
        let letter = |((event, verdict), answer): ((&Event<'_>, &Verdict), &Answer)| {
            let refusal = verdict.refusal().filter(|_| matches!(answer, Answer::Dropped(_)))?;
            Some(MessageRecord {
                id: rand::random(),
                qos: Qos::AtLeastOnce,
                from: Publisher::Client(Login::publisher_id(&context.link)),
                retain: false,
                dup: false,
                topic: topic.as_str().into(),
                payload: event.dead_letter(&context.link.name, refusal),
                timestamp_ms: i64::try_from(spanmq_clock::expiry_clock_ms()).unwrap_or(i64::MAX),
                publisher: Default::default(),
                properties: Default::default(),
            })
        };
        let letters: Vec<_> = events.iter().zip(verdicts).zip(answers).filter_map(letter).collect();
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
        let (context, size) = (&self.outlet.context, |all: &[Item]| {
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
}
