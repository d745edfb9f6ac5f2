//! The thread that appends to the links' buffers, so that no worker waits for a disk.

mod time;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use smallvec::SmallVec;
use spanmq_clock::expiry_clock_ms;
use spanmq_host::Simulator;
use spanmq_link_protocol::config::{DispatchStrategy, LinkConfig};
use spanmq_link_protocol::crossing;
use spanmq_link_protocol::forward::ForwardCounters;
use spanmq_link_protocol::hub::SiteDemand;
use spanmq_link_protocol::inbound::DropCause;
use spanmq_link_protocol::message::{MessageRecord, Qos};
use spanmq_link_protocol::reason::ReasonWord;
use spanmq_queue::IdFlag;
use spanmq_queue::loss::{LossCounts, LossReason};
use spanmq_queue::{NO_SPACE, Outcome, REJECTED, lane_of};
use spanmq_segment::{Room, Writer};
use spanmq_supervisor::Critical;
use spanmq_trace::{Cause, Kind, Step, tracer};

use crate::buffer::{Append, Appends, CopiedBatch, Head};
use crate::ports::OnOutcomes;
use crate::registry::{LinkState, Registry, Wake, Waker};
use crate::trace_steps;

/// Maximum batches queued for the store thread. A batch is the output of one worker tick.
const BATCHES_WAITING_MAX: usize = 1_024;
/// Maximum delay before a link's connections are woken to send newly buffered messages. Under heavy
/// load, the delay lets many messages share one socket write, which the remote reads in one tick.
const GATHER_MAX: Duration = Duration::from_millis(1);
/// After a link's connections are woken to send, the next wake-up is delayed by this much for each
/// message appended since the previous one. So the delay is short in light traffic.
const GATHER_EACH: Duration = Duration::from_micros(100);

/// A message to append to the buffers of one or more links.
#[derive(Debug)]
pub struct Outbound {
    /// The names of the links that must forward the message.
    pub links: SmallVec<Arc<str>, 1>,
    /// The publisher's lane. It selects which of the link's connections sends the message, so that
    /// one publisher's messages stay in order. Ignored with `dispatch_strategy = random` (W-31).
    pub lane: u64,
    /// The message.
    pub record: MessageRecord,
    /// The link over which the message arrived, if that link allows forwarding it over other links
    /// (transit).
    pub came_over: Option<Arc<str>>,
    /// The date in the store, if the message was made from a retained value there. Its own date is
    /// already corrected for the steps of the clock.
    pub stored_ms: Option<u64>,
    /// Whether it repeats the newest retained value behind an older one. A restart would forget the need
    /// for it, so it does not wait for space on the disk.
    pub is_repeat: bool,
}

impl Outbound {
    /// The approximate space that the message takes in the buffers of its links.
    fn bytes_on_disk(&self) -> u64 {
        let bytes = self.record.payload.len() + self.record.topic.len() + 64;
        if self.record.qos == Qos::AtMostOnce { 0 } else { (bytes * self.links.len()) as u64 }
    }
}

/// A closure that builds a batch's outbound messages and appends them to the given vector. It runs
/// on the store thread, which keeps that work off the publishers' threads.
pub type Batch = Box<dyn FnOnce(&mut Vec<Outbound>) + Send>;

struct Job {
    batch: Batch,
    done: OnOutcomes,
}

/// The store thread's job queue. The thread takes all jobs at once, and is woken only when the
/// queue was empty. A channel would cost a disk write and several system calls per worker tick.
#[derive(Default)]
struct Jobs {
    waiting: Mutex<JobList>,
    arrived: Condvar,
    /// Takes the place of `arrived` in a simulation, where the store is a task.
    notified: tokio::sync::Notify,
}

#[derive(Default)]
struct JobList {
    jobs: Vec<Job>,
    is_closed: bool,
}

impl Jobs {
    /// Waits for jobs, at most until `due`, and takes them all. `None` means the store was dropped.
    fn take(&self, due: Option<Instant>) -> Option<Vec<Job>> {
        let mut waiting = self.waiting.lock();
        while waiting.jobs.is_empty() {
            if waiting.is_closed {
                return None;
            }
            match due {
                None => self.arrived.wait(&mut waiting),
                Some(due) if self.arrived.wait_until(&mut waiting, due).timed_out() => break,
                Some(_) => {}
            }
        }
        Some(std::mem::take(&mut waiting.jobs))
    }
}

/// Pending wake-ups for the connections that have new messages to fetch.
#[derive(Default)]
struct Wakes {
    waiting: Vec<Waker>,
    /// The number of messages appended to link buffers since the links' connections were last
    /// woken.
    messages: u32,
    /// The earliest time at which the links' connections may be woken again to send buffered
    /// messages.
    due: Option<Instant>,
}

impl Wakes {
    /// Schedules a `Wake` message for the actor that sends a link's buffered messages, unless one
    /// is already pending, so that the actor's mailbox cannot fill up.
    fn add(&mut self, waker: &Waker) {
        if !waker.woken.swap(true, Ordering::AcqRel) {
            self.waiting.push(waker.clone());
        }
    }

    /// Wakes the actors that have new messages to send, if the delay has passed. Otherwise returns
    /// the time at which it will have.
    fn send(&mut self) -> Option<Instant> {
        if self.waiting.is_empty() {
            return None;
        }
        let now = Instant::now();
        if self.due.is_some_and(|due| now < due) {
            return self.due;
        }
        self.due = Some(now + pause_after(std::mem::take(&mut self.messages)));
        self.waiting.drain(..).for_each(|waker| waker.actor.do_send(Wake));
        None
    }
}

fn pause_after(messages: u32) -> Duration {
    GATHER_EACH.saturating_mul(messages).min(GATHER_MAX)
}

/// The handle for submitting batches to the store thread.
pub(crate) struct Store(Arc<Jobs>);

impl Store {
    /// Starts the thread; it ends when the store is dropped.
    ///
    /// # Errors
    /// The operating system cannot create the thread.
    pub(crate) fn start(registry: Arc<Registry>) -> std::io::Result<Self> {
        let jobs = Arc::<Jobs>::default();
        let taken = jobs.clone();
        if let Some(simulator) = spanmq_host::simulator() {
            tokio::spawn(run_simulated(registry, taken, simulator));
            return Ok(Self(jobs));
        }
        std::thread::Builder::new().name("link-store".into()).spawn(move || {
            let _critical = Critical("the writer of the link buffers");
            run(&registry, &taken);
        })?;
        Ok(Self(jobs))
    }

    /// Queues a batch without blocking. If a slow disk has filled the queue, the batch is refused.
    pub(crate) fn append(&self, messages: usize, batch: Batch, done: OnOutcomes) {
        let mut waiting = self.0.waiting.lock();
        if waiting.jobs.len() >= BATCHES_WAITING_MAX {
            drop(waiting);
            if spanmq_trace::is_on() {
                let mut refused = Vec::new();
                batch(&mut refused);
                links_of(&refused).iter().for_each(|it| trace_refusal(it, &refused, Cause::Busy));
            }
            return done(vec![Outcome::Refused(REJECTED); messages]);
        }
        waiting.jobs.push(Job { batch, done });
        let is_first = waiting.jobs.len() == 1;
        drop(waiting);
        if spanmq_host::is_simulated() {
            self.0.notified.notify_one();
        } else if is_first {
            self.0.arrived.notify_one();
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.0.waiting.lock().is_closed = true;
        self.0.arrived.notify_one();
    }
}

fn run(registry: &Registry, jobs: &Jobs) {
    let mut wakes = Wakes::default();
    while let Some(jobs) = jobs.take(wakes.send()) {
        store(registry, jobs, &mut wakes);
    }
}

async fn run_simulated(registry: Arc<Registry>, jobs: Arc<Jobs>, simulator: &dyn Simulator) {
    let mut wakes = Wakes::default();
    loop {
        match wakes.send() {
            Some(at) => drop(tokio::time::timeout_at(at.into(), jobs.notified.notified()).await),
            None => jobs.notified.notified().await,
        }
        tokio::time::sleep(simulator.blocking_time()).await;
        let taken = std::mem::take(&mut jobs.waiting.lock().jobs);
        store(&registry, taken, &mut wakes);
    }
}

/// Appends the messages of `jobs`, and answers them once their copies are stored.
fn store(registry: &Registry, jobs: Vec<Job>, wakes: &mut Wakes) {
    #[cfg(feature = "testing")]
    fail::fail_point!("link-store::round");
    let (mut batch, mut waiting) = (Vec::new(), Vec::with_capacity(jobs.len()));
    for job in jobs {
        let before = batch.len();
        (job.batch)(&mut batch);
        waiting.push((batch.len() - before, job.done));
    }
    wakes.messages = wakes.messages.saturating_add(u32::try_from(batch.len()).unwrap_or(u32::MAX));
    let mut kept = vec![Outcome::NoSubscribers; batch.len()];
    let (copies, mut copied) = (registry.copies.get().filter(|it| it.are_wanted()), Vec::new());
    if registry.space.left_for(Writer::LinkBuffer) == 0
        || copies.is_some_and(|it| it.room() == Room::Critical)
    {
        refuse_for_space(registry, &mut batch, &mut kept);
    }
    for link in links_of(&batch) {
        if let Some(state) = registry.get(&link) {
            let mut written = copies.map(|_| Vec::new());
            append(&state, &link, registry, &batch, &mut kept, wakes, written.as_mut());
            copied.extend(written.into_iter().flatten().map(|batch| (link.clone(), batch)));
        }
    }
    registry.space.wrote(batch.iter().map(Outbound::bytes_on_disk).sum());
    let answer = move |is_safe: bool| {
        let mut kept =
            kept.into_iter().map(|kept| if is_safe { kept } else { Outcome::Refused(REJECTED) });
        waiting.into_iter().for_each(|(count, done)| done(kept.by_ref().take(count).collect()));
    };
    match copies {
        Some(copies) if !copied.is_empty() => copies.keep(copied, Box::new(answer)),
        _ => answer(true),
    }
}

/// Refuses the messages that a link would write to disk, and removes them from all their links.
fn refuse_for_space(registry: &Registry, batch: &mut [Outbound], kept: &mut [Outcome]) {
    let mut on_disk = links_of(batch);
    on_disk.retain(|link| {
        let buffer = registry.get(link).and_then(|state| state.buffer.read().clone());
        buffer.is_some_and(|buffer| buffer.lock().is_on_disk())
    });
    for (outbound, kept) in batch.iter_mut().zip(kept) {
        let is_stored = outbound.links.iter().any(|link| on_disk.contains(link));
        // A client cannot connect again until its will is published.
        let uses_reserve = IdFlag::Will.is_set(&outbound.record.id) || outbound.is_repeat;
        if is_stored && outbound.record.qos != Qos::AtMostOnce && !uses_reserve {
            registry.space.count_refusals(1);
            outbound.links.clear();
            *kept = Outcome::Refused(NO_SPACE);
        }
    }
}

fn links_of(batch: &[Outbound]) -> Vec<Arc<str>> {
    let mut links: Vec<Arc<str>> = Vec::new();
    for link in batch.iter().flat_map(|outbound| &outbound.links) {
        if !links.contains(link) {
            links.push(link.clone());
        }
    }
    links
}

/// Refuses the link's QoS 1 and 2 messages, so that their publishers are notified. QoS 0 is
/// dropped.
fn refuse(link: &Arc<str>, batch: &[Outbound], kept: &mut [Outcome]) {
    for (outbound, kept) in batch.iter().zip(kept) {
        if outbound.record.qos != Qos::AtMostOnce && outbound.links.contains(link) {
            *kept = Outcome::Refused(REJECTED);
        }
    }
}

#[cold]
fn trace_refusal(link: &Arc<str>, batch: &[Outbound], cause: Cause) {
    let refused = batch.iter().filter(|it| it.links.contains(link));
    refused.for_each(|it| trace_steps::not_appended(link, &it.record, cause));
}

/// Counts the messages for a link without a buffer that no publisher sends again.
fn count_lost(state: &LinkState, registry: &Registry, link: &Arc<str>, batch: &[Outbound]) {
    let records = batch.iter().filter(|it| it.links.contains(link)).map(|it| &it.record);
    let lost = records.filter(|it| it.qos == Qos::AtMostOnce || IdFlag::Will.is_set(&it.id));
    let wills = lost.clone().filter(|it| it.qos != Qos::AtMostOnce).count();
    registry.report_loss(link, &LossCounts::of(LossReason::Damaged, wills as u64));
    if let count @ 1.. = lost.count() as u64 {
        state.status.matched.fetch_add(count, Ordering::Relaxed);
        let counters = ForwardCounters { failed: count, ..ForwardCounters::default() };
        state.status.counted(0, &counters, &mut ForwardCounters::default());
        state.status.failed(ReasonWord::BufferUnusable.as_str(), count);
    }
}

/// Encodes the batch's messages for one link, and appends them to its buffer in one call.
fn append(
    state: &LinkState,
    link: &Arc<str>,
    registry: &Registry,
    batch: &[Outbound],
    kept: &mut [Outcome],
    wakes: &mut Wakes,
    copies: Option<&mut Vec<CopiedBatch>>,
) {
    let is_enabled = state.entry.read().running();
    let Some(buffer) = state.buffer.read().clone().filter(|_| is_enabled) else {
        if spanmq_trace::is_on() {
            let cause = if is_enabled { Cause::BufferRefused } else { Cause::LinkDisabled };
            trace_refusal(link, batch, cause);
        }
        if is_enabled {
            // Refuse the messages, because the link is enabled but its buffer is not open to store
            // them.
            refuse(link, batch, kept);
            count_lost(state, registry, link, batch);
        }
        return;
    };
    let (indexes, appends) = encode(state, link, registry, batch);
    let traced = spanmq_trace::is_on()
        .then(|| (state.entry.read().config.clone(), trace_steps::Waiting::of(state)));
    let share = registry.share_of(state, registry.disk_room());
    let mut buffer = buffer.lock();
    buffer.set_share(share);
    for Outbound { record, stored_ms, .. } in indexes.iter().map(|at| &batch[*at]) {
        if let Some(stored_ms) = *stored_ms {
            let shared_ms = record.timestamp_ms.cast_unsigned();
            buffer.sent_values.note_dates(&record.topic, stored_ms, shared_ms);
        }
    }
    let (outcomes, wake) = buffer.append(appends, copies);
    // Report this under the lock, so that it precedes the sending.
    if let Some((config, waits)) = traced {
        let all = indexes.iter().zip(&outcomes);
        all.for_each(|(at, outcome)| {
            trace_steps::appended(&config, &batch[*at].record, *outcome, &waits)
        });
    }
    drop(buffer);
    // Leave refused messages out of the link's `matched` counter, because they remain their
    // publisher's responsibility.
    let taken = outcomes.iter().filter(|outcome| **outcome != Outcome::Refused(REJECTED)).count();
    state.status.matched.fetch_add(taken as u64, Ordering::Relaxed);
    for (index, outcome) in indexes.into_iter().zip(outcomes) {
        if let Some(kept) = kept.get_mut(index) {
            *kept = match (outcome, *kept) {
                (Outcome::Refused(REJECTED), _) | (_, Outcome::Refused(REJECTED)) => {
                    Outcome::Refused(REJECTED)
                }
                _ => Outcome::Held,
            };
        }
    }
    let wakers = state.wakers.read();
    wake.into_iter().filter_map(|queue| wakers.get(queue)).for_each(|waker| wakes.add(waker));
}

/// Encodes the batch's messages for this link, grouped by connection. Also returns their indexes in
/// the batch.
fn encode(
    state: &LinkState,
    link: &Arc<str>,
    registry: &Registry,
    batch: &[Outbound],
) -> (Vec<usize>, Vec<Append>) {
    let config = state.entry.read().config.clone();
    let (share_address, dispatch) =
        (config.share_client_address, config.resource_opts.dispatch_strategy);
    let connections = state.wakers.read().len().max(1) as u64;
    let mine = batch.iter().enumerate().filter(|(_, outbound)| outbound.links.contains(link));
    let classified = mine.map(|(index, outbound)| {
        let class = config.class_of(&outbound.record.topic);
        let lane = match dispatch {
            _ if class.is_some_and(|class| class.latest) => lane_of(&outbound.record.topic),
            DispatchStrategy::PerClientId => outbound.lane,
            DispatchStrategy::Random => rand::random(),
        };
        (lane % connections, lane, index, outbound, class)
    });
    let mut mine: Vec<_> = classified.collect();
    mine.sort_by_key(|(connection, ..)| *connection);
    let demand = config.sends_on_demand().then(|| state.hub_demand.read().clone()).flatten();
    let mut indexes = Vec::with_capacity(mine.len());
    let reads_compact =
        !config.is_cluster_link() || state.status.reads_compact.load(Ordering::Relaxed);
    let (own, logical_ms) = (&*registry.signature, registry.marks.logical_ms());
    let (at_ms, mut appends) = (expiry_clock_ms(), Appends::default());
    for of_connection in mine.chunk_by(|a, b| a.0 == b.0) {
        for &(_, lane, index, outbound, class) in of_connection {
            let Some(record) = leaving(state, &config, demand.as_deref(), outbound, own) else {
                if spanmq_trace::is_on() {
                    let step = Step::new(Kind::Dropped).link(&**link).cause(Cause::NotWanted);
                    tracer().followed(&outbound.record.id, step);
                }
                continue;
            };
            indexes.push(index);
            let head = Head {
                lane,
                qos: record.qos,
                at_ms: time::buffered_ms(outbound, at_ms),
                ends_ms: record.ends_ms(),
                logical_ms,
                is_retained: record.retain,
                is_traced: spanmq_trace::is_on() && tracer().follows(&record.id),
                is_will: IdFlag::Will.is_set(&record.id),
                is_repeat: outbound.is_repeat,
            };
            if reads_compact {
                appends.add(head, class.cloned(), record.compact_size_hint(), |out| {
                    record.encode_compact_into(share_address, out);
                });
            } else {
                let payload = record.encode_compressed(share_address);
                appends.add(head, class.cloned(), payload.len(), |out| {
                    out.extend_from_slice(&payload)
                });
            }
        }
        appends.share();
    }
    (indexes, appends.finish())
}

/// Returns the message in the form sent over the link, or `None` if it must not be forwarded.
fn leaving<'r>(
    state: &LinkState,
    config: &LinkConfig,
    demand: Option<&SiteDemand>,
    Outbound { record, came_over, .. }: &'r Outbound,
    own: &str,
) -> Option<Cow<'r, MessageRecord>> {
    let left = crossing::leave(config, record, came_over.as_deref(), own);
    if matches!(left, Err(DropCause::Looped)) {
        state.status.inbound.looped.fetch_add(1, Ordering::Relaxed);
    }
    let is_retained = record.retain && config.mqtt.as_ref().is_none_or(|mqtt| mqtt.retain);
    left.ok().filter(|it| demand.is_none_or(|hub| hub.wants(&it.topic, is_retained)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_before_sending_buffered_messages_grows_with_their_count_up_to_a_maximum() {
        assert_eq!(pause_after(0), Duration::ZERO);
        assert_eq!(pause_after(2), GATHER_EACH * 2);
        assert_eq!(pause_after(1_000), GATHER_MAX);
        assert_eq!(pause_after(u32::MAX), GATHER_MAX);
    }
}
