//! One side's topics in the order of their salted hashes, and the digests of ranges of that order.
//! The hashes are part of the protocol.

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::{Content, Entry};

const PART_BITS: u32 = 4;
pub(super) const PARTS: usize = 1 << PART_BITS;

/// The topics whose hashes begin with certain hexadecimal digits. The number is a 1 followed by
/// those digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Range(pub(super) u64);

impl Range {
    pub(super) const ALL: Self = Self(1);

    pub(super) fn is_valid(self) -> bool {
        self.0.checked_ilog2().is_some_and(|bits| bits.is_multiple_of(PART_BITS))
    }

    /// `None` if the range is too narrow to divide.
    pub(super) fn parts(self) -> Option<[Self; PARTS]> {
        let first = self.0.checked_mul(PARTS as u64)?;
        Some(std::array::from_fn(|part| Self(first + part as u64)))
    }

    /// The lowest and the highest hash in the range.
    fn bounds(self) -> (u64, u64) {
        let bits = self.0.ilog2();
        let lowest = self.0.checked_shl(u64::BITS - bits).unwrap_or(0);
        (lowest, lowest | (u64::MAX >> bits))
    }
}

#[derive(Debug)]
pub(super) struct Index {
    /// The entries with the hashes of their topics, sorted by those.
    sorted: Vec<(u64, Entry)>,
    /// The digest of the first `n` entries, for each `n`.
    sums: Vec<u64>,
}

impl Index {
    pub(super) fn new(salt: u64, entries: Vec<Entry>) -> Self {
        let hasher = SipHasher13::new_with_keys(salt, 0);
        let mut sorted: Vec<_> =
            entries.into_iter().map(|entry| (hasher.hash(entry.0.as_bytes()), entry)).collect();
        sorted.sort_unstable_by_key(|(hash, _)| *hash);
        let sums = sorted.iter().scan(0_u64, |sum, (hash, (_, version))| {
            let (kind, number) = match version.content {
                Content::Deleted => (0, 0),
                Content::Checksum(checksum) => (1, checksum.into()),
                Content::Unread(number) => (2, number),
            };
            let hasher = SipHasher13::new_with_keys(*hash, kind);
            *sum = sum.wrapping_add(hasher.hash(&number.to_le_bytes()));
            Some(*sum)
        });
        Self { sums: std::iter::once(0).chain(sums).collect(), sorted }
    }

    fn positions(&self, range: Range) -> std::ops::Range<usize> {
        let (lowest, highest) = range.bounds();
        self.sorted.partition_point(|(hash, _)| *hash < lowest)
            ..self.sorted.partition_point(|(hash, _)| *hash <= highest)
    }

    pub(super) fn entries(&self, range: Range) -> impl ExactSizeIterator<Item = &Entry> {
        self.sorted[self.positions(range)].iter().map(|(_, entry)| entry)
    }

    /// The sum of the hashes of the range's entries, which is 0 for an empty range.
    pub(super) fn digest(&self, range: Range) -> u64 {
        let positions = self.positions(range);
        self.sums[positions.end].wrapping_sub(self.sums[positions.start])
    }
}
