//! What a link's connections on this node know about the remote's half (W-37).

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use spanmq_link_protocol::forward::{ActorState, Verdict};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::Phase;

/// The state that a link's actors share about the remote's half.
#[derive(Debug, Default)]
pub(crate) struct RemoteHalf {
    /// Counts the incarnations of the replication actor, and the results of its handshakes.
    results: AtomicU64,
    is_refused: AtomicBool,
    is_incarnation_new: AtomicBool,
    /// Whether the last check of a forwarding connection was refused. The replication actor may not know that.
    has_refused_check: AtomicBool,
    /// When a check was sent to which the remote replied that it lacks this node's routes.
    pub(crate) forgotten_at: Mutex<Option<Instant>>,
    /// The start and result of the last check of each address. The lock is held during a check,
    /// because all use the same client ID.
    pub(crate) checks: tokio::sync::Mutex<HashMap<SocketAddr, (Instant, Verdict)>>,
}

impl RemoteHalf {
    /// Takes a new phase of the replication actor. Returns whether the forwarding connections must
    /// look at [`Self::replication`].
    pub(crate) fn note(&self, phase: Phase, reason: Option<&Reason>) -> bool {
        let is_refused = match phase {
            Phase::Connecting | Phase::Handshaking | Phase::Disabled => return false,
            Phase::Bootstrapping | Phase::Online => false,
            Phase::Rejected | Phase::Disconnected => reason.is_some_and(is_about_half),
        };
        // An actor that is rejected for another reason will not present its incarnation soon.
        if !is_refused && phase != Phase::Disconnected {
            self.is_incarnation_new.store(false, Ordering::Relaxed);
        }
        self.has_refused_check.store(false, Ordering::Relaxed);
        self.is_refused.store(is_refused, Ordering::Relaxed);
        self.results.fetch_add(1, Ordering::Release);
        true
    }

    /// Notes that the replication actor has taken a new incarnation.
    pub(crate) fn note_incarnation(&self) {
        self.is_incarnation_new.store(true, Ordering::Relaxed);
        self.results.fetch_add(1, Ordering::Release);
    }

    /// A number that changes with each result or incarnation of the replication actor, and its state.
    pub(crate) fn replication(&self) -> (u64, ActorState) {
        let results = self.results.load(Ordering::Acquire);
        let is_refused = self.is_refused.load(Ordering::Relaxed);
        let is_incarnation_new = self.is_incarnation_new.load(Ordering::Relaxed);
        (results, ActorState { is_refused, is_incarnation_new })
    }

    pub(crate) fn note_check(&self, verdict: &Verdict) {
        if !matches!(verdict, Verdict::Unanswered(_)) {
            self.has_refused_check.store(*verdict == Verdict::Refused, Ordering::Relaxed);
        }
    }

    pub(crate) fn has_refused_check(&self) -> bool {
        self.has_refused_check.load(Ordering::Relaxed)
    }

    pub(crate) fn take_forgotten(&self) -> Option<Instant> {
        self.forgotten_at.lock().take()
    }
}

pub(crate) fn is_about_half(reason: &Reason) -> bool {
    matches!(reason.word, ReasonWord::UnknownCluster | ReasonWord::LinkDisabledAtRemote)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_ends_with_the_next_successful_check_although_replication_stays_online() {
        let half = RemoteHalf::default();
        half.note(Phase::Online, None);
        let unanswered = Verdict::Unanswered(ReasonWord::HandshakeTimeout.into());
        let is_refused = [Verdict::Refused, unanswered, Verdict::Works].map(|verdict| {
            half.note_check(&verdict);
            half.has_refused_check()
        });
        assert_eq!(is_refused, [true, true, false]);
    }
}
