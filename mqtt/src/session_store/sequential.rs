//! A hash function for keys that mostly count upwards, as message IDs do.
//!
//! The journal adds and removes such keys in runs. A random hash would miss the CPU cache for each
//! key, so neighbouring keys get neighbouring slots here.

use std::hash::{BuildHasher, Hash, Hasher};

use spanmq_hash::DefaultHashBuilder;
use spanmq_session::MessageId;

/// The number of consecutive keys that share their place. Longer runs make probing slower.
const RUN: u128 = 8;

/// A key that [`Runs`] hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Number([u64; 2]);

impl From<MessageId> for Number {
    fn from(id: MessageId) -> Self {
        let number = u128::from_be_bytes(id.0);
        Self([(number >> 64) as u64, number as u64])
    }
}

impl Hash for Number {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u128(u128::from(self.0[0]) << 64 | u128::from(self.0[1]));
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Runs {
    random: DefaultHashBuilder,
    key: u128,
}

impl BuildHasher for Runs {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        self.clone()
    }
}

impl Hasher for Runs {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a `Number` is hashed as one `u128`");
    }

    fn write_u128(&mut self, key: u128) {
        self.key = key;
    }

    /// The table takes the slot from the low bits, and tells neighbours apart by the top seven.
    fn finish(&self) -> u64 {
        let place = (self.key % RUN) as u64;
        self.random.hash_one(self.key / RUN).wrapping_add(place << 57 | place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_a_run_get_adjacent_slots_and_distinct_tags() {
        let runs = Runs::default();
        let hashes = Vec::from_iter((16..24).map(|key: u64| runs.hash_one(Number([0, key]))));
        for pair in hashes.windows(2) {
            assert_eq!(pair[1] as u16, (pair[0] as u16).wrapping_add(1));
            assert_ne!(pair[1] >> 57, pair[0] >> 57);
        }
    }

    #[test]
    fn keys_that_differ_only_in_their_high_bits_are_spread_over_the_table() {
        let runs = Runs::default();
        let slot = |high| runs.hash_one(Number([high, 1])) as u16;
        assert!(spanmq_hash::HashSet::from_iter((0..1_000).map(slot)).len() > 100);
    }
}
