//! Keeps a peer's messages from overtaking one that a session has refused.
//!
//! A peer sends its queue in *passes*, each from its oldest unanswered message on
//! (`mqtt/forward/src/pass.rs`). A session that has refused a message refuses the rest of that pass as
//! busy, which makes the peer begin the next one. That pass either repeats the message before its
//! successors, or shows that it will not come. No timeout is involved, and other sessions are unaffected.
//!
//! The refusals are kept for the whole node, because a session can move to another worker.

use std::collections::HashSet;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use slab::Slab;

/// A pass is ended once more sessions than this have refused its messages.
const SESSIONS_MAX: usize = 1 << 20;

/// Identifies a [`PeerPass`] while it exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PassId(NonZeroU32);

impl PassId {
    fn index(self) -> usize {
        self.0.get() as usize - 1
    }
}

/// The passes of all peers.
#[derive(Debug, Default)]
pub(crate) struct Passes {
    /// By pass, the client IDs of the sessions that have refused one of its messages.
    refusals: RwLock<Slab<HashSet<Arc<str>>>>,
    /// The number of those sets that are not empty. While it is zero, messages take no lock.
    with_refusals: AtomicUsize,
}

impl Passes {
    pub(crate) fn begin(self: &Arc<Self>) -> PeerPass {
        let index = self.refusals.write().insert(HashSet::new());
        let index = u32::try_from(index).expect("fewer than 2^32 passes at a time");
        PeerPass { id: PassId(NonZeroU32::MIN.saturating_add(index)), all: self.clone() }
    }

    /// Whether any session has refused a message of a current pass.
    #[inline]
    pub(crate) fn has_refusals(&self) -> bool {
        self.with_refusals.load(Ordering::Acquire) > 0
    }

    pub(crate) fn has_refused(&self, pass: PassId, client_id: &str) -> bool {
        self.refusals.read().get(pass.index()).is_some_and(|it| it.contains(client_id))
    }

    pub(crate) fn note_refusal(&self, pass: PassId, client_id: &Arc<str>) {
        if !self.has_refused(pass, client_id)
            && let Some(sessions) = self.refusals.write().get_mut(pass.index())
        {
            self.with_refusals.fetch_add(usize::from(sessions.is_empty()), Ordering::Release);
            sessions.insert(client_id.clone());
        }
    }
}

/// One pass of a peer through its queue. Keep it until all its messages have their outcomes.
#[derive(Debug)]
pub struct PeerPass {
    id: PassId,
    all: Arc<Passes>,
}

impl PeerPass {
    /// The value for [`crate::ports::PeerMessage::pass`].
    #[must_use]
    pub fn id(&self) -> PassId {
        self.id
    }

    /// Begins another pass on the same node.
    #[must_use]
    pub fn successor(&self) -> Self {
        self.all.begin()
    }

    /// Whether the peer should begin the next pass, because sessions that can take messages again would
    /// refuse the rest of this one. `lacks_space` says whether their home still refuses messages.
    #[must_use]
    pub fn must_end(&self, lacks_space: impl FnOnce() -> bool) -> bool {
        if !self.all.has_refusals() {
            return false;
        }
        let sessions = self.all.refusals.read().get(self.id.index()).map_or(0, HashSet::len);
        sessions > SESSIONS_MAX || sessions > 0 && !lacks_space()
    }
}

/// A pass that belongs to no broker.
impl Default for PeerPass {
    fn default() -> Self {
        Arc::<Passes>::default().begin()
    }
}

impl Drop for PeerPass {
    fn drop(&mut self) {
        let sessions = self.all.refusals.write().remove(self.id.index());
        self.all.with_refusals.fetch_sub(usize::from(!sessions.is_empty()), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_applies_to_one_session_until_its_pass_is_dropped() {
        let passes = Arc::<Passes>::default();
        let (first, second) = (passes.begin(), passes.begin());
        (0..2).for_each(|_| passes.note_refusal(first.id(), &"a".into()));
        assert!(passes.has_refusals() && passes.has_refused(first.id(), "a"));
        assert!(!passes.has_refused(first.id(), "b") && !passes.has_refused(second.id(), "a"));
        drop(first);
        assert!(!passes.has_refusals() && !passes.has_refused(second.successor().id(), "a"));
    }

    #[test]
    fn pass_with_a_refusal_must_end_once_the_home_has_space() {
        let passes = Arc::<Passes>::default();
        let (refused, other) = (passes.begin(), passes.begin());
        passes.note_refusal(refused.id(), &"a".into());
        assert!(refused.must_end(|| false));
        assert!(!refused.must_end(|| true) && !other.must_end(|| false));
    }
}
