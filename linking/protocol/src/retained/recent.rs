//! The retained messages that a link has taken in the last seconds.
//!
//! With classes, a message can overtake an older one of its topic. The older one must then not be
//! retained at the remote. The cluster's retained messages show that, but only once the new one is
//! stored, and it is routed before.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A message is remembered for at least this long, or until so many other topics have followed.
const REMEMBERED: (Duration, usize) = (Duration::from_secs(10), 100_000);

#[derive(Debug, Default)]
pub struct RecentRetained {
    /// Message IDs by topic: the present generation, and the one before.
    ids: [HashMap<Arc<str>, [u8; 16]>; 2],
    since: Option<Instant>,
}

impl RecentRetained {
    pub fn note(&mut self, now: Instant, topic: Arc<str>, id: [u8; 16]) {
        if now >= *self.since.get_or_insert(now) + REMEMBERED.0 || self.ids[0].len() >= REMEMBERED.1
        {
            (self.ids[1], self.since) = (std::mem::take(&mut self.ids[0]), Some(now));
        }
        self.ids[0].insert(topic, id);
    }

    /// Whether a later message than the one with this ID is known.
    pub fn has_later(&self, topic: &str, id: &[u8; 16]) -> bool {
        self.ids.iter().find_map(|ids| ids.get(topic)).is_some_and(|last| last != id)
    }
}
