//! What a buffer gives to those who keep copies of it, and takes back from them.

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};
use spanmq_link_protocol::config::BufferMode;
use spanmq_queue::{Admission, Outcome, REJECTED};

use super::record::Head;
use super::{Append, LinkBuffer};

/// A batch ends with the record that brings it to this size.
const BATCH_BYTES: usize = 256 << 10;

/// Records of a buffer's log, each behind its length.
#[derive(Debug, Clone)]
pub struct CopiedBatch {
    /// Random, and new each time the buffer is opened.
    pub run: u64,
    /// Number behind the last record.
    pub end: u64,
    /// The records.
    pub bytes: Bytes,
}

/// How far a buffer has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BufferProgress {
    run: u64,
    /// Records before this one have crossed, or were dropped by the buffer's limits.
    done: u64,
    /// Where the log ended when it was opened. `None`: what it had before was dropped on purpose.
    inherited: Option<u64>,
}

impl BufferProgress {
    /// Of a link that is disabled or deleted.
    pub const DROPPED: Self = Self { run: 0, done: u64::MAX, inherited: None };
    /// Of a node that is lost.
    pub const LOST: Self = Self { run: 0, done: 0, inherited: Some(0) };

    /// Of the batches of `run`, those that end at or before the first number are done. Those that end
    /// behind the second one are missing from the buffer.
    #[must_use]
    pub fn of(self, run: u64) -> (u64, Option<u64>) {
        match self.inherited {
            _ if run == self.run => (self.done, None),
            Some(inherited) => (self.done.min(inherited), Some(inherited)),
            None => (u64::MAX, None),
        }
    }
}

/// Cuts records that were written from number `first` on into batches.
pub(super) fn batches(run: u64, first: u64, records: &[&[u8]]) -> Vec<CopiedBatch> {
    let (mut batches, mut bytes) = (Vec::new(), Vec::new());
    for (end, record) in (first + 1..).zip(records) {
        bytes.extend((record.len() as u32).to_be_bytes());
        bytes.extend_from_slice(record);
        if bytes.len() >= BATCH_BYTES || end == first + records.len() as u64 {
            batches.push(CopiedBatch { run, end, bytes: std::mem::take(&mut bytes).into() });
        }
    }
    batches
}

fn records(mut bytes: Bytes) -> impl Iterator<Item = Append> {
    std::iter::from_fn(move || {
        let len = bytes.try_get_u32().ok()? as usize;
        let record = (len <= bytes.len()).then(|| bytes.split_to(len))?;
        let (kind, rest) = record.split_first()?;
        Some(Append { head: Head::read(*kind, rest)?, record })
    })
}

impl LinkBuffer {
    /// `was_dropped`: an earlier buffer of this link was dropped while this process ran.
    pub(crate) fn progress(&mut self, was_dropped: bool) -> BufferProgress {
        let done = self.oldest_record();
        BufferProgress { run: self.run, done, inherited: (!was_dropped).then_some(self.inherited) }
    }

    /// Appends what another buffer has lost; yields how many messages that are. `None`: there is no room
    /// for them yet, and nothing gives way for them.
    pub(crate) fn adopt(
        &mut self,
        batches: Vec<Bytes>,
        copies: &mut Vec<CopiedBatch>,
    ) -> Option<usize> {
        let bytes = batches.iter().map(Bytes::len).sum();
        let admission = self.admission(bytes, self.config.mode == BufferMode::Disk);
        if self.queue.first().is_some() && admission != Admission::Fits {
            return None;
        }
        let (outcomes, _) =
            self.append(batches.into_iter().flat_map(records).collect(), Some(copies));
        (!outcomes.contains(&Outcome::Refused(REJECTED))).then_some(outcomes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_that_a_restored_buffer_uses_again_do_not_settle_what_it_has_lost() {
        let restored = BufferProgress { run: 2, done: 50, inherited: Some(10) };
        assert_eq!((restored.of(2), restored.of(1)), ((50, None), (10, Some(10))));
        assert_eq!(BufferProgress { inherited: None, ..restored }.of(1), (u64::MAX, None));
    }
}
