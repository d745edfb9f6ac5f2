//! Buffer replication: reports which copies on other nodes can be released, and recovers messages
//! from the copies of a lost buffer.

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};
use spanmq_queue::{ClassAdmission, Outcome, REJECTED};

use super::LinkBuffer;
use super::append::Place;
use super::log::CopiedBatch;
use super::log_name::LogName;
use super::record::{Append, Head};

/// The send progress of one buffer log, which determines the copies that are still needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BufferProgress {
    run: u64,
    /// Records before this number were sent to the remote, or dropped by the buffer's limits.
    done: u64,
    /// The log's end position at the time it was opened. `None` if its earlier contents were
    /// dropped on purpose.
    inherited: Option<u64>,
}

impl BufferProgress {
    /// Progress of a disabled or deleted link: no copy is needed any more.
    pub const DROPPED: Self = Self { run: 0, done: u64::MAX, inherited: None };
    /// Progress of a log on a lost node: all copied batches have to be recovered.
    pub const LOST: Self = Self { run: 0, done: 0, inherited: Some(0) };

    /// Returns two thresholds for the replicated batches written during `run` (one opening of the
    /// log). A batch that ends at or before the first record number is no longer needed. A batch
    /// that ends after the second is missing from the buffer and must be recovered.
    #[must_use]
    pub fn of(self, run: u64) -> (u64, Option<u64>) {
        match self.inherited {
            _ if run == self.run => (self.done, None),
            Some(inherited) => (self.done.min(inherited), Some(inherited)),
            None => (u64::MAX, None),
        }
    }
}

fn records(mut bytes: Bytes) -> impl Iterator<Item = Append> {
    std::iter::from_fn(move || {
        let len = bytes.try_get_u32().ok()? as usize;
        let record = (len <= bytes.len()).then(|| bytes.split_to(len))?;
        let (kind, rest) = record.split_first()?;
        Some(Append { head: Head::read(*kind, rest)?, record, class: None })
    })
}

impl LinkBuffer {
    /// Returns the progress of the named log, or of the default class's log for `None`.
    /// `was_dropped` means that an earlier buffer of this link was dropped since the process
    /// started.
    pub(crate) fn progress(&mut self, log: Option<&str>, was_dropped: bool) -> BufferProgress {
        let name = log.and_then(LogName::parse);
        let is_finished = name.as_ref().is_some_and(|name| self.finished.contains(name));
        match self.logs_mut().find(|log| log.name == name) {
            Some(log) => BufferProgress {
                run: log.run,
                done: log.oldest_needed_copy(),
                inherited: (!was_dropped).then_some(log.inherited),
            },
            None if was_dropped || is_finished => BufferProgress::DROPPED,
            None => BufferProgress::LOST,
        }
    }

    /// Appends batches recovered from a log of a lost buffer, and returns the number of messages.
    /// Returns `None` if they do not fit yet; no queued message is evicted for them.
    pub(crate) fn adopt(
        &mut self,
        log: Option<&str>,
        batches: Vec<Bytes>,
        copies: &mut Vec<CopiedBatch>,
    ) -> Option<usize> {
        let place = log.and_then(LogName::parse).map_or((0, 0), |name| self.backlog_for(&name));
        let (class, bytes) = (&self.classes[place.0], batches.iter().map(Bytes::len).sum());
        let fits = self.admission(place.0, bytes, self.tier(true)) == ClassAdmission::Fits;
        if !fits && class.stats().messages > 0 {
            return None;
        }
        let is_newest = |it: &Append| {
            let waiting = class.logs[place.1].replaced_by(it.head.lane);
            waiting.is_none_or(|waiting| waiting.head.at_ms <= it.head.at_ms)
        };
        let appends = batches.into_iter().flat_map(records).filter(is_newest).collect();
        let (outcomes, _) = self.append_to(appends, |_, _| place, Some(copies));
        let class = &mut self.classes[place.0];
        if place.1 + 1 == class.logs.len() {
            class.seal();
        }
        (!outcomes.contains(&Outcome::Refused(REJECTED))).then_some(outcomes.len())
    }

    /// Returns the log for recovered messages. With `live_first` this is the oldest log, so that
    /// they do not delay new messages.
    fn backlog_for(&mut self, name: &LogName) -> Place {
        let at = self.class_named(&name.class);
        let class = &self.classes[at];
        let is_alike = class.logs.first().is_some_and(|log| log.is_latest() == name.is_latest);
        if class.is_live_first() && is_alike {
            (at, 0)
        } else {
            self.log_for(&name.class, name.is_latest)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_record_numbers_do_not_release_copies_of_lost_records() {
        let restored = BufferProgress { run: 2, done: 50, inherited: Some(10) };
        assert_eq!((restored.of(2), restored.of(1)), ((50, None), (10, Some(10))));
        assert_eq!(BufferProgress { inherited: None, ..restored }.of(1), (u64::MAX, None));
    }
}
