//! Lets an operator list, retry and discard the messages that wait for a retry.

use std::time::Instant;

use spanmq_link_protocol::send::Discard;

use crate::Linking;
use crate::buffer::{LinkBuffer, StuckMessages};

impl Linking {
    /// Returns at most `limit` groups of stuck messages of a link on this node, oldest first, and the
    /// number of all groups. May block on disk I/O.
    #[must_use]
    pub fn stuck(&self, link: &str, limit: usize) -> (Vec<StuckMessages>, usize) {
        let listed = self.with_buffer(link, |buffer| {
            let mut all: Vec<_> = buffer.engine.stuck().collect();
            all.sort_by_key(|it| it.since);
            let count = all.len();
            (all.into_iter().take(limit).filter_map(|it| buffer.describe(it)).collect(), count)
        });
        listed.unwrap_or_default()
    }

    /// Ends a link's pauses after failed logins and messages on this node. Returns false for an unknown
    /// link. May block on disk I/O.
    pub fn retry_now(&self, link: &str) -> bool {
        self.with_buffer(link, |buffer| buffer.engine.retry_now(Instant::now()));
        self.registry.get(link).map(|state| state.status.server().retry_now()).is_some()
    }

    /// Drops stuck messages of one group. Returns their number. May block on disk I/O.
    #[must_use]
    pub fn discard_stuck(&self, link: &str, id: u64, which: Discard) -> usize {
        self.with_buffer(link, |buffer| buffer.discard_stuck(id, which)).unwrap_or(0)
    }

    fn with_buffer<T>(&self, link: &str, work: impl FnOnce(&mut LinkBuffer) -> T) -> Option<T> {
        let state = self.registry.get(link)?;
        let buffer = state.buffer.read().clone()?;
        let result = work(&mut buffer.lock());
        state.wake();
        Some(result)
    }
}
