//! How messages leave a buffer: by priority, at the replay rate, and within the volume.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use spanmq_clock::wall_ms;
use spanmq_link_protocol::config::PRIORITIES;
use spanmq_link_protocol::forward::Item;

use super::class::Class;
use super::record::Buffered;
use super::{Dropped, LinkBuffer};

/// Bytes after which a fetch ends: what a connection has fetched is in memory, whatever the remote reads.
const FETCHED_BYTES_MAX: usize = 256 * 1024;

/// How much a connection takes. The last message may exceed the bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    pub(crate) count: usize,
    /// By priority.
    pub(crate) bytes: [usize; PRIORITIES],
    /// Bytes for the classes that are not exempt from the volume.
    pub(crate) volume: usize,
}

impl Room {
    /// The same for all classes.
    pub(crate) fn of(count: usize, bytes: usize) -> Self {
        Self { count, bytes: [bytes; PRIORITIES], volume: usize::MAX }
    }
}

/// One fetch, as it goes through the logs.
struct Fetch {
    connection: usize,
    room: Room,
    now: Instant,
    now_ms: u64,
    items: Vec<Item>,
    bytes: usize,
    /// Some message has to wait for room or for the replay rate.
    is_waiting: bool,
}

impl LinkBuffer {
    /// The next messages that `connection` of `generation` has not fetched yet. None: there are some,
    /// and they can go a little later. Those that wait for the volume do not count.
    pub(crate) fn fetch(
        &mut self,
        generation: u64,
        connection: usize,
        room: Room,
        now: Instant,
    ) -> Option<Vec<Item>> {
        if generation != self.generation {
            return Some(Vec::new());
        }
        let (now_ms, items) = (wall_ms(), Vec::new());
        let mut fetch = Fetch { connection, room, now, now_ms, items, bytes: 0, is_waiting: false };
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

    /// Returns whether the connection has all messages of the log.
    fn fetch_from(&mut self, class: usize, log: usize, fetch: &mut Fetch) -> bool {
        let (has_classes, now_ms) = (self.classes.len() > 1, fetch.now_ms);
        let class = &mut self.classes[class];
        let (tag, max_age) = (class.tag(), class.max_age(&self.config.max_age));
        let bytes_max = fetch.room.bytes[usize::from(tag.priority)].min(FETCHED_BYTES_MAX);
        let volume = if class.is_exempt() { usize::MAX } else { fetch.room.volume };
        let log = &mut class.logs[log];
        // What has expired does not cross, and must not hold up what follows.
        let is_paced = |it: &Buffered| it.head.is_late(now_ms) && !it.head.is_over(max_age, now_ms);
        while let Some(seq) = log.queue.next_unsent(fetch.connection) {
            let Some(entry) = log.queue.get(seq).filter(|_| fetch.bytes < volume) else {
                return false;
            };
            if fetch.items.len() >= fetch.room.count
                || fetch.bytes >= bytes_max
                || (is_paced(entry) && !self.pace.lets_out(fetch.now, self.config.replay_rate))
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
            fetch.bytes += payload.len();
            fetch.items.push(Item {
                expires_at: head.ends_ms(max_age).map(|ends| fetch.now + left(ends)),
                class: tag,
                may_be_overtaken: has_classes
                    && (head.is_late(now_ms) || head.at_ms <= self.reordered_ms),
                ..Item::new(seq, head.qos, payload)
            });
        }
        true
    }

    /// A connection will not send these messages, which are all that it has, in the order of their fetch.
    pub(crate) fn give_back(&mut self, generation: u64, sequences: &[u64]) {
        for &sequence in sequences.iter().rev().filter(|_| generation == self.generation) {
            self.dropped_on_the_way.remove(&sequence);
            if let Some((class, log)) = find(&mut self.classes, sequence) {
                class.logs[log].queue.mark_unsent(sequence);
            }
        }
    }

    /// These messages are done: sent and acknowledged, refused, or (true) expired.
    pub(crate) fn settle(&mut self, done: &[(u64, bool)]) {
        for &(sequence, has_expired) in done {
            let is_any_dropped = !self.dropped_on_the_way.is_empty();
            let dropped =
                is_any_dropped.then(|| self.dropped_on_the_way.remove(&sequence)).flatten();
            let Some((class, log)) = find(&mut self.classes, sequence) else { continue };
            if let Some(dropped) = dropped {
                let counter = match dropped {
                    Dropped::ForRoom => &mut class.counted.dropped_queue_full,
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

/// The class of a sequence number, and the position of its log there.
fn find(classes: &mut [Class], sequence: u64) -> Option<(&mut Class, usize)> {
    classes.iter_mut().find_map(|class| {
        let log = class.logs.iter().position(|log| log.has_numbered(sequence))?;
        Some((class, log))
    })
}
