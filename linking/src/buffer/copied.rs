//! Buffer replication: reports which copies on other nodes can be released, and recovers messages
//! from the copies of a lost buffer.

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};
use spanmq_clock::expiry_clock_ms;
use spanmq_queue::{ClassAdmission, Outcome, REJECTED};

use super::LinkBuffer;
use super::append::Place;
use super::log::CopiedBatch;
use super::log_name::LogName;
use super::record::{Append, Head};

/// How far one log of a link's buffer has been sent. It determines which replicas of the log's
/// batches other nodes must still keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BufferProgress {
    run: u64,
    /// Records before this number were sent to the remote, or dropped by the buffer's limits.
    done: u64,
    /// The record number at which the log ended when it was opened. `None` if the link's earlier
    /// buffer was deleted on purpose, so that none of its messages must be recovered.
    inherited: Option<u64>,
}

impl BufferProgress {
    /// The progress reported for a disabled or deleted link: other nodes may delete all replicas of
    /// its buffered messages.
    pub const DROPPED: Self = Self { run: 0, done: u64::MAX, inherited: None };
    /// The progress assumed for a log whose node was lost: all its batches must be recovered from
    /// their replicas on other nodes.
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
        let (log, recovered) = (&class.logs[place.1], batches.into_iter().flat_map(records));
        let appends: Vec<_> =
            recovered.flat_map(|append| log.merge_recovered(append)).flatten().collect();
        self.adopted_ms = appends.iter().map(|it| it.head.at_ms).fold(self.adopted_ms, u64::max);
        self.recovered_ms = expiry_clock_ms();
        let (outcomes, _) = self.append_to(appends, |_, _| place, Some(copies));
        let class = &mut self.classes[place.0];
        if place.1 + 1 == class.logs.len() {
            class.put_backlog_last();
        }
        (!outcomes.contains(&Outcome::Refused(REJECTED))).then_some(outcomes.len())
    }

    /// Chooses the log to which messages recovered from a lost node's buffer are appended. If the
    /// class sends new messages first (`live_first`), this is its oldest log, so that the recovered
    /// messages do not delay new ones.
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
    fn replicas_of_lost_buffer_records_are_kept_when_their_record_numbers_are_reused() {
        let restored = BufferProgress { run: 2, done: 50, inherited: Some(10) };
        assert_eq!((restored.of(2), restored.of(1)), ((50, None), (10, Some(10))));
        assert_eq!(BufferProgress { inherited: None, ..restored }.of(1), (u64::MAX, None));
    }
}
