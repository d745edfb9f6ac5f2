//! Detects flapping: clients that connect too often.

use std::collections::HashMap;
use std::hash::BuildHasher as _;

/// Maximum number of client IDs tracked at once. Further IDs are not counted until older windows
/// expire.
const IDS_MAX: usize = 1_000_000;

/// The client's flapping state after a connect is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flap {
    /// The client has connected fewer times in the current window than the flapping limit.
    BelowLimit,
    /// With this connect, the client has reached the limit of connects per window, and must be
    /// banned.
    Detected,
    /// The client had already reached the limit of connects per window, but its ban is not stored
    /// yet.
    AboveLimit,
}

/// Counts the connects of each client ID within a window that starts at its first connect.
#[derive(Debug)]
pub struct Flapping {
    window_ms: u64,
    count_max: u32,
    /// The end of the window and the connect count, by keyed hash of the client ID.
    counts: HashMap<u64, (u64, u32)>,
    sweep_at_ms: u64,
}

impl Flapping {
    /// Creates a detector that reports a client after `count_max` connects within `window_ms`.
    #[must_use]
    pub fn new(window_ms: u64, count_max: u32) -> Self {
        Self { window_ms, count_max, counts: HashMap::new(), sweep_at_ms: 0 }
    }

    /// Counts a client's connect, and returns whether the client is now flapping.
    pub fn connected(&mut self, now_ms: u64, client_id: &str) -> Flap {
        if now_ms >= self.sweep_at_ms {
            self.counts.retain(|_, (end_ms, _)| now_ms < *end_ms);
            self.sweep_at_ms = now_ms + self.window_ms;
        }
        let key = self.counts.hasher().hash_one(client_id);
        let known = self.counts.get(&key).copied().filter(|(end_ms, _)| now_ms < *end_ms);
        let (end_ms, count) = known.unwrap_or((now_ms + self.window_ms, 0));
        if known.is_some() || self.counts.len() < IDS_MAX {
            self.counts.insert(key, (end_ms, count.saturating_add(1)));
        }
        match count.saturating_add(1).cmp(&self.count_max) {
            std::cmp::Ordering::Less => Flap::BelowLimit,
            std::cmp::Ordering::Equal => Flap::Detected,
            std::cmp::Ordering::Greater => Flap::AboveLimit,
        }
    }

    /// Resets a client's count. Call this once its ban is stored, so that lifting the ban admits it
    /// again.
    pub fn forget(&mut self, client_id: &str) {
        self.counts.remove(&self.counts.hasher().hash_one(client_id));
    }
}

#[cfg(test)]
mod tests {
    use super::Flap::{AboveLimit, BelowLimit, Detected};
    use super::*;

    #[test]
    fn connects_are_counted_per_client_and_window() {
        let mut flapping = Flapping::new(1_000, 3);
        assert_eq!([0, 999, 1_000, 1_500].map(|at| flapping.connected(at, "a")), [BelowLimit; 4]);
        assert_eq!(flapping.connected(1_600, "b"), BelowLimit);
        assert_eq!([1_700, 1_800].map(|at| flapping.connected(at, "a")), [Detected, AboveLimit]);
        flapping.forget("a");
        assert_eq!(flapping.connected(1_900, "a"), BelowLimit);
    }
}
