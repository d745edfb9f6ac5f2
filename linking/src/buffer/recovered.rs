//! Takes messages from the copies of a failed node's buffer, and skips those that another node has taken
//! from this one (decision 73).

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_clock::expiry_clock_ms;

use super::log::Log;
use super::log_name::{LogName, Origin, class_of};
use super::record::Buffered;
use super::{CopiedBatch, LinkBuffer, copied};

/// A log takes no further recovered messages while it holds this much, or as much as the buffer's limit.
/// The rest stays in the copies.
const WINDOW_BYTES: u64 = 32 << 20;

/// Consecutive batches from the copies of a log.
#[derive(Debug, Default)]
pub struct Portion {
    /// Each batch with the record number at which it ends.
    pub batches: Vec<(u64, Bytes)>,
    /// The records that are no longer needed, sorted.
    pub settled: Arc<[Range<u64>]>,
    /// For the lost end of a log, the least logical time of its messages, so that they wait for a mark.
    pub least_ms: u64,
    /// The last [`BufferProgress::floor_ms`](super::BufferProgress::floor_ms) of their log.
    pub floor_ms: u64,
}

/// Consecutive records of a log that another node has stored or knows to be settled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Records {
    pub(crate) numbers: Range<u64>,
    /// The dates of their messages. A log that has lost its end uses its numbers again, for later dates.
    pub(crate) dates_ms: RangeInclusive<u64>,
    /// The time of a mark that covers all of them.
    pub(crate) order_ms: u64,
}

impl Portion {
    /// The logical time and the date of its first message. They sort the portions of one node.
    #[must_use]
    pub fn place(&self) -> Option<(u64, u64)> {
        let (end, bytes) = self.batches.first()?.clone();
        let head = copied::decode(end, bytes).1.first()?.head;
        Some((head.order_ms(), head.at_ms))
    }

    /// Returns the records that the batches cover, and the messages among them that are not settled.
    fn decode(self) -> (Vec<Records>, Vec<Buffered>) {
        let (mut covered, mut entries) = (Vec::<Records>::new(), Vec::new());
        let least_ms = self.least_ms.max(self.floor_ms);
        let is_settled = |number: u64| {
            let before = self.settled.partition_point(|run| run.start <= number);
            before > 0 && self.settled[before - 1].contains(&number)
        };
        for (end, bytes) in self.batches {
            let (mut numbers, messages) = copied::decode(end, bytes);
            let mut dates = Vec::from_iter(messages.iter().map(|it| it.head.at_ms));
            let mut order_ms =
                messages.iter().map(|it| it.head.order_ms()).fold(least_ms, u64::max);
            if let Some(before) = covered.pop_if(|it| it.numbers.end == numbers.start) {
                (numbers.start, order_ms) = (before.numbers.start, before.order_ms.max(order_ms));
                dates.extend([*before.dates_ms.start(), *before.dates_ms.end()]);
            }
            let dates = dates.iter().min().zip(dates.iter().max());
            covered.extend(dates.map(|(min, max)| Records {
                numbers,
                dates_ms: *min..=*max,
                order_ms,
            }));
            let numbered = (end.saturating_sub(messages.len() as u64)..).zip(messages);
            let waiting = numbered.filter(|(number, _)| !is_settled(*number));
            entries.extend(waiting.map(|(_, it)| Buffered::not_before(least_ms, it)));
        }
        (covered, entries)
    }
}

impl LinkBuffer {
    /// Whether the log for the messages of `origin` takes another portion.
    pub(crate) fn has_room_for(&self, origin: &Origin) -> bool {
        let config = &self.config;
        let limit =
            if self.is_on_disk() { &config.disk_max_bytes } else { &config.memory_max_bytes };
        let limit = limit.as_bytes().min(WINDOW_BYTES);
        let name = class_of(origin.1.as_deref());
        let Some(class) = self.classes.iter().find(|it| it.name == name) else { return true };
        let known = class.logs.iter().filter(|log| log.origin.as_ref() == Some(origin));
        let known = known.filter(|log| !log.has_lost_end);
        // A log from before a restart has forgotten its origin, and may be this one's. If it is held, it may
        // instead wait for the rest of this one.
        let unknown = self.unheld_logs(class).filter(|it| it.is_recovered() && it.origin.is_none());
        let bytes: usize = known.chain(unknown).map(|log| log.total().bytes).sum();
        bytes == 0 || (bytes as u64) < limit
    }

    /// Whether recovered messages of a class wait here.
    pub(crate) fn has_recovered(&self, class: &str) -> bool {
        let mut logs = self.classes.iter().filter(|it| *it.name == *class).flat_map(|it| &it.logs);
        logs.any(|log| log.is_recovered() && !log.is_empty())
    }

    /// Appends a portion to the log for the messages of `origin`, without regard to the buffer's limits.
    /// Returns the records that it covers and the number of its messages, or `None` if the write fails.
    pub(crate) fn recover(
        &mut self,
        origin: &Origin,
        portion: Portion,
        copies: &mut Vec<CopiedBatch>,
    ) -> Option<(Vec<Records>, usize)> {
        let place = self.log_from(origin, portion.least_ms > 0);
        let ((covered, mut entries), is_on_disk) = (portion.decode(), self.is_on_disk());
        let count = entries.len();
        let class = &mut self.classes[place.0];
        if class.logs[place.1].is_latest() {
            entries.retain_mut(|it| {
                it.head = it.bytes.as_ref().map_or(it.head, |all| it.head.with_retain_flag(all));
                !class.logs.iter().any(|log| log.supersedes(it.head))
            });
        }
        if is_on_disk && class.logs[place.1].write(&mut entries, Some(copies)).is_err() {
            return None;
        }
        class.counted.dropped_replaced += (count - entries.len()) as u64;
        self.adopted_ms = entries.iter().map(|it| it.head.at_ms).fold(self.adopted_ms, u64::max);
        self.recovered_ms = expiry_clock_ms();
        self.insert(place, entries, &mut Vec::new());
        Some((covered, count))
    }

    /// Finds or creates the log for the messages of `origin`, or for the end that it has lost.
    fn log_from(&mut self, origin: &Origin, is_lost_end: bool) -> (usize, usize) {
        let class = self.class_named(&class_of(origin.1.as_deref()));
        let is_it =
            |log: &Log| log.origin.as_ref() == Some(origin) && log.has_lost_end == is_lost_end;
        let log = self.classes[class].logs.iter().position(is_it).unwrap_or_else(|| {
            let name = origin.1.as_deref().and_then(LogName::parse);
            self.add_log(class, self.new_name(class, name.is_some_and(|it| it.is_latest), true))
        });
        let found = &mut self.classes[class].logs[log];
        (found.origin, found.has_lost_end) = (Some(origin.clone()), is_lost_end);
        (class, log)
    }

    /// Removes the messages of a log that another node has recovered, and returns their number. The rest
    /// of the log then waits for that node's mark.
    pub(crate) fn skip(&mut self, log: Option<&str>, records: &Records) -> usize {
        let (name, Records { numbers, dates_ms, order_ms }) =
            (log.and_then(LogName::parse), records);
        let Some(log) = self.logs_mut().find(|log| log.name == name) else { return 0 };
        log.wait_for_marks(*order_ms);
        log.skip(numbers, |at_ms| dates_ms.contains(&at_ms))
    }
}
