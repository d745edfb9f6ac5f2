//! Takes messages from a link buffer for sending: by priority and within the volume cap. Messages
//! that have waited long are limited to the link's `replay_rate`.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use spanmq_clock::wall_ms;
use spanmq_link_protocol::config::PRIORITIES;
use spanmq_link_protocol::forward::Item;

use super::class::Class;
use super::record::Buffered;
use super::{Dropped, LinkBuffer};

/// Maximum number of bytes that a connection takes from the buffer at once. It is small because
/// these messages stay in memory for as long as the remote takes to read them.
const FETCHED_BYTES_MAX: usize = 256 * 1024;

/// Limits on how much a connection takes from the link's buffer in one call. The last message may
/// exceed the byte limits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FetchLimits {
    pub(crate) count: usize,
    /// Byte limit for each priority.
    pub(crate) bytes: [usize; PRIORITIES],
    /// Bytes that may still be sent under the link's volume cap. Classes with the `exempt` option
    /// ignore this limit.
    pub(crate) volume: usize,
}

impl FetchLimits {
    /// Limits that are equal for all priorities, without a volume cap.
    pub(crate) fn of(count: usize, bytes: usize) -> Self {
        Self { count, bytes: [bytes; PRIORITIES], volume: usize::MAX }
    }
}

/// The state of one fetch while it iterates over the logs.
struct Fetch {
    connection: usize,
    limits: FetchLimits,
    now: Instant,
    now_ms: u64,
    items: Vec<Item>,
    bytes: usize,
    /// Whether a queued message was left in the buffer because of the count limit, the byte limit,
    /// the link's `replay_rate` setting or another node's backlog.
    is_waiting: bool,
}

impl LinkBuffer {
    /// Holds back the messages of each listed class that were appended after its time.
    pub(crate) fn holding(&mut self, holds: Vec<(Arc<str>, u64)>) -> &mut Self {
        self.holds = holds;
        self
    }

    /// The classes that keep their order and have unacknowledged messages.
    pub(crate) fn waiting_classes(&self) -> impl Iterator<Item = Arc<str>> {
        let waits = |it: &&Class| !it.is_live_first() && it.stats().messages > 0;
        self.classes.iter().filter(waits).map(|class| class.name.clone())
    }

    /// When the first unacknowledged message of a class was appended, and a number that changes when
    /// its backlog moves, or that of a class that is sent before it.
    pub(crate) fn front(&self, name: &str) -> (Option<u64>, u64) {
        let Some(class) = self.classes.iter().find(|it| *it.name == *name) else {
            return (None, 0);
        };
        let now_ms = wall_ms();
        let is_ahead =
            |it: &&Class| it.tag().priority > class.tag().priority && it.has_late_messages(now_ms);
        let logs = self.classes.iter().filter(is_ahead).chain([class]).flat_map(|it| &it.logs);
        let progress = logs.filter_map(|log| log.queue.first_sequence()).fold(0, u64::wrapping_add);
        (class.stats().oldest_at_ms, progress)
    }

    /// Returns the next messages for `connection` to send, or an empty list if the caller's
    /// `generation` is not the buffer's current one. `None` means that messages are queued but
    /// throttled, so the caller should retry soon. If only the volume cap blocks them, the result
    /// is an empty list.
    pub(crate) fn fetch(
        &mut self,
        generation: u64,
        connection: usize,
        limits: FetchLimits,
        now: Instant,
    ) -> Option<Vec<Item>> {
        if generation != self.generation {
            return Some(Vec::new());
        }
        let (now_ms, items) = (wall_ms(), Vec::new());
        let mut fetch =
            Fetch { connection, limits, now, now_ms, items, bytes: 0, is_waiting: false };
        let mut order: SmallVec<[usize; 8]> = (0..self.classes.len()).collect();
        order.sort_by_key(|at| (Reverse(self.classes[*at].tag().priority), self.classes[*at].turn));
        for class in order {
            let (before, logs) = (fetch.items.len(), self.classes[class].logs.len());
            let is_newest_first = self.classes[class].is_live_first();
            for log in (0..logs).map(|log| if is_newest_first { logs - 1 - log } else { log }) {
                if !self.fetch_from(class, log, &mut fetch) {
                    break;
                }
            }
            if fetch.items.len() > before {
                self.turn += 1;
                self.classes[class].turn = self.turn;
            }
        }
        Some(fetch.items).filter(|items| !(items.is_empty() && fetch.is_waiting))
    }

    /// Adds the next messages of one log to `fetch`. Returns true if the log has no more for this
    /// connection, or false if a limit was reached first.
    fn fetch_from(&mut self, class: usize, log: usize, fetch: &mut Fetch) -> bool {
        let (has_classes, now_ms) = (self.classes.len() > 1, fetch.now_ms);
        let class = &mut self.classes[class];
        let (tag, max_age) = (class.tag(), class.max_age(&self.config.max_age));
        let bytes_max = fetch.limits.bytes[usize::from(tag.priority)].min(FETCHED_BYTES_MAX);
        let volume = if class.is_exempt() { usize::MAX } else { fetch.limits.volume };
        let holds = self.holds.iter().filter(|(name, _)| *name == class.name);
        let held_after_ms = holds.map(|(_, after_ms)| *after_ms).min().unwrap_or(u64::MAX);
        let log = &mut class.logs[log];
        // Apply `replay_rate` only to old messages that have not expired. Expired ones are never
        // sent, so they must not delay the others.
        let is_paced =
            |it: &Buffered| it.head.is_late(now_ms) && !it.head.is_expired(max_age, now_ms);
        while let Some(seq) = log.queue.next_unsent(fetch.connection) {
            let Some(entry) = log.queue.get(seq).filter(|_| fetch.bytes < volume) else {
                return false;
            };
            if fetch.items.len() >= fetch.limits.count
                || fetch.bytes >= bytes_max
                || entry.head.at_ms > held_after_ms
                || (is_paced(entry)
                    && !self.pace.try_take_token(fetch.now, self.config.replay_rate))
            {
                fetch.is_waiting = true;
                return false;
            }
            let (head, record) = (entry.head, log.read(entry));
            log.queue.mark_sent(fetch.connection);
            let payload = match record {
                Ok(Some(record)) => head.payload(record),
                Ok(None) => continue,
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::error!(error, "link buffer cannot be read");
                    class.counted.dropped_other += 1;
                    log.remove(seq);
                    continue;
                }
            };
            let left = |ends: u64| Duration::from_millis(ends.saturating_sub(now_ms));
            let has_waited =
                head.is_late(now_ms) || head.at_ms <= self.reordered_ms.max(self.adopted_ms);
            fetch.bytes += payload.len();
            fetch.items.push(Item {
                expires_at: head.ends_ms(max_age).map(|ends| fetch.now + left(ends)),
                class: tag,
                may_be_overtaken: has_classes && has_waited || head.at_ms <= self.adopted_ms,
                is_retained: head.is_retained,
                has_waited,
                ..Item::new(seq, head.qos, payload)
            });
        }
        true
    }

    /// Requeues messages that a connection took from the buffer but will not send. `sequences` must
    /// list all messages that it took and has not yet reported as finished, in the order it took
    /// them.
    pub(crate) fn give_back(&mut self, generation: u64, sequences: &[u64]) {
        for &sequence in sequences.iter().rev().filter(|_| generation == self.generation) {
            self.dropped_in_flight.remove(&sequence);
            self.sent_values.unsent(sequence);
            if let Some((class, log)) = find(&mut self.classes, sequence) {
                class.logs[log].queue.mark_unsent(sequence);
            }
        }
    }

    /// Removes finished messages, given as (sequence number, has expired). Those that have not
    /// expired were acknowledged or refused by the remote.
    pub(crate) fn settle(&mut self, done: &[(u64, bool)]) {
        for &(sequence, has_expired) in done {
            match has_expired {
                true => self.sent_values.unsent(sequence),
                false => self.sent_values.acknowledged(sequence, Instant::now),
            }
            let is_any_dropped = !self.dropped_in_flight.is_empty();
            let dropped =
                is_any_dropped.then(|| self.dropped_in_flight.remove(&sequence)).flatten();
            let Some((class, log)) = find(&mut self.classes, sequence) else { continue };
            if let Some(dropped) = dropped {
                let counter = match dropped {
                    Dropped::Evicted => &mut class.counted.dropped_queue_full,
                    Dropped::Replaced => &mut class.counted.dropped_replaced,
                };
                *counter = counter.saturating_sub(1);
            }
            let size = class.logs[log].remove(sequence).unwrap_or(0);
            if has_expired {
                class.counted.dropped_expired += 1;
            } else {
                class.sent += 1;
                self.drain.sent(size);
            }
        }
        self.logs_mut().for_each(|log| log.mark());
    }
}

/// Finds the class that a sequence number belongs to, and the index of its log in that class.
fn find(classes: &mut [Class], sequence: u64) -> Option<(&mut Class, usize)> {
    classes.iter_mut().find_map(|class| {
        let log = class.logs.iter().position(|log| log.has_numbered(sequence))?;
        Some((class, log))
    })
}
