//! What to do about a topic that differs, and the memory of differences that need no repair.

use std::collections::HashMap;
use std::sync::Arc;

use super::{Content, Version};
use crate::config::LinkConfig;
use crate::retained::conflict::{Provenance, Rank, Repair, resolve};

/// Maximum number of remembered differences for one filter. Further ones are searched for in each
/// comparison.
const REMEMBERED_MAX: usize = 1_000_000;

/// The two sides of a topic whose contents differ, or cannot be compared without reading them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Difference {
    pub(super) ours: Option<Version>,
    pub(super) theirs: Option<Version>,
    /// Whether the difference is remembered, and neither side has changed since.
    pub(super) is_unchanged: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The link does not repair this difference.
    Ignore,
    /// Read the remote's value by its name, and repair the topic as after a download.
    Read,
    /// Send our value, which the remote lacks.
    Send,
}

impl Difference {
    pub(super) fn new(ours: Option<Version>, theirs: Option<Version>) -> Self {
        Self { ours, theirs, is_unchanged: false }
    }

    pub(super) fn is_real(&self) -> bool {
        self.ours.map(|it| it.content) != self.theirs.map(|it| it.content)
    }

    pub fn remote_has_value(&self) -> bool {
        self.theirs.is_some_and(|it| it.is_value())
    }

    /// Whether only the payloads can show if the topic needs a repair.
    pub fn needs_payloads(&self) -> bool {
        let is_unread = |it: Version| matches!(it.content, Content::Unread(_));
        self.ours
            .zip(self.theirs)
            .is_some_and(|(ours, theirs)| is_unread(ours) || is_unread(theirs))
    }

    /// `topic` is the local name, and `provenance` that of our version, if there is one.
    pub fn step(
        &self,
        link: &LinkConfig,
        remote_retains: bool,
        topic: &str,
        provenance: Provenance,
    ) -> Step {
        if self.needs_payloads() {
            return if self.is_unchanged { Step::Ignore } else { Step::Read };
        }
        if !self.remote_has_value() && !self.ours.is_some_and(|it| it.is_value()) {
            return Step::Ignore;
        }
        let ours = self.ours.map(|ours| (rank(ours), provenance));
        match resolve(link, remote_retains, topic, ours, self.theirs.map(rank)) {
            None => Step::Ignore,
            Some(Repair::Give) if self.theirs.is_none() => Step::Send,
            Some(_) => Step::Read,
        }
    }
}

fn rank(version: Version) -> Rank {
    let checksum = match version.content {
        Content::Checksum(checksum) => checksum,
        Content::Deleted | Content::Unread(_) => 0,
    };
    (Some(version.written_ms), checksum)
}

/// The differences within one filter that needed no repair. The next search expects them, so they
/// cost nothing on the line while the remote's side of them stays the same.
#[derive(Debug, Default)]
pub struct Remembered(pub(super) HashMap<Arc<str>, Difference>);

impl Remembered {
    pub fn add(&mut self, topic: Arc<str>, difference: Difference) {
        if self.0.len() < REMEMBERED_MAX {
            self.0.insert(topic, difference);
        }
    }

    /// Forgets the differences that write times have decided. Digests do not cover those times, and
    /// during an outage the remote may have written the same payload again.
    pub fn forget_conflicts(&mut self) {
        self.0.retain(|_, it| it.ours.is_none() || it.theirs.is_none() || it.needs_payloads());
    }
}
