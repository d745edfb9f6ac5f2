//! Counts the password hashes that are slow to verify, to estimate the time of a cold start.

use std::collections::BTreeMap;

use crate::users::PasswordHash;

/// The number of slow hashes of each algorithm, and the first of them as a sample of their cost.
#[derive(Debug, Clone, Default)]
pub struct SlowHashes(BTreeMap<&'static str, (u64, PasswordHash)>);

impl SlowHashes {
    /// Counts `hash`, unless it is quick.
    pub fn add(&mut self, hash: &PasswordHash) {
        if !hash.is_quick() {
            self.0.entry(hash.algorithm()).or_insert_with(|| (0, hash.clone())).0 += 1;
        }
    }

    /// The count and the sample of each algorithm.
    pub fn into_samples(self) -> impl Iterator<Item = (u64, PasswordHash)> {
        self.0.into_values()
    }
}
