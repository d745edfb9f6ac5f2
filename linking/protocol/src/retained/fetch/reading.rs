//! The asker's side of one filter: what it asks for, and which of the remote's values it takes.

use spanmq_hash::HashSet;

use super::{Ask, BUCKETS_MAX, Have, Part, Value, bucket, sums};

/// The number of values that share a bucket, until there are [`BUCKETS_MAX`] buckets.
const BUCKET_VALUES: usize = 4;
const SUM_BYTES: usize = 9;

/// The progress of reading one filter.
#[derive(Debug)]
pub struct Reading {
    ask: Ask,
    differing: Vec<bool>,
    /// The keys of the remote's topics in those buckets.
    seen: HashSet<u64>,
    is_partial: bool,
    is_complete: bool,
}

impl Reading {
    /// `shared` are the values that the remote should have too: the key of each, and its payload's CRC-32
    /// if that identifies it. Their checksums take at most `bytes_max`. See [`Ask`] for the other arguments.
    pub fn new(
        shared: Vec<(u64, Option<u32>)>,
        bytes_max: usize,
        own_since_ms: Option<u64>,
        revision: Option<u64>,
    ) -> Self {
        let count =
            shared.len().div_ceil(BUCKET_VALUES).min(bytes_max / SUM_BYTES).clamp(1, BUCKETS_MAX);
        Self {
            ask: Ask { have: Have::Sums(sums(count, shared)), own_since_ms, revision },
            differing: Vec::new(),
            seen: HashSet::default(),
            is_partial: false,
            is_complete: false,
        }
    }

    pub fn ask(&self) -> &Ask {
        &self.ask
    }

    /// Takes the answer to [`Self::ask`], and returns its values. Call [`Self::saw`] for each.
    pub fn answered(&mut self, part: Part) -> Vec<Value> {
        self.seen.extend(part.left_out);
        self.is_partial |= part.is_partial;
        match part.next {
            Some(at) => self.ask.have = Have::Rest(part.differing, at),
            None => (self.differing, self.is_complete) = (part.differing, true),
        }
        part.values
    }

    pub fn saw(&mut self, key: u64) {
        self.seen.insert(key);
    }

    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Whether the remote has held back a value, so that the filter must be read again.
    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Whether [`Self::is_gone`] can be true for any topic.
    pub fn has_differences(&self) -> bool {
        self.differing.contains(&true)
    }

    /// Whether the complete reading shows that the remote has nothing for a topic that was `shared`.
    pub fn is_gone(&self, key: u64) -> bool {
        self.differing.get(bucket(key, self.differing.len())) == Some(&true)
            && !self.seen.contains(&key)
    }
}

/// The last write of a topic on one side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Write {
    pub date_ms: u64,
    /// The CRC-32 of the payload. It breaks a tie, as it does for live messages.
    pub crc: u32,
    /// Whether it has come from the other side.
    pub is_copy: bool,
    /// Whether it comes from a backup.
    pub is_restored: bool,
}

/// Whether the remote's write replaces ours, which has another payload. A copy mirrors the remote whatever
/// the dates say, unless that has gone back to a backup. Otherwise the later write wins, but the remote's copy of an earlier one never does.
pub fn takes(ours: Option<Write>, theirs: Write) -> bool {
    ours.is_none_or(|ours| {
        ours.is_copy && !theirs.is_restored
            || !theirs.is_copy && (theirs.date_ms, theirs.crc) > (ours.date_ms, ours.crc)
    })
}
