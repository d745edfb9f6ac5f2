//! Tracks the retained messages that a link has queued in the last few seconds.
//!
//! A message of a higher-priority class can overtake an older retained message of the same topic.
//! The older one must then not be retained at the remote. The cluster's retained store cannot be
//! used to detect this, because a message is routed before it is stored there.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A message is remembered for at least this long, or until this many other topics have followed.
const REMEMBERED: (Duration, usize) = (Duration::from_secs(10), 100_000);

#[derive(Debug, Default)]
pub struct RecentRetained {
    /// The latest message ID per topic, in two generations: the current one and the previous one.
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

    /// Whether `topic` has a newer retained message than the one with this ID.
    pub fn has_later(&self, topic: &str, id: &[u8; 16]) -> bool {
        self.ids.iter().find_map(|ids| ids.get(topic)).is_some_and(|last| last != id)
    }
}
