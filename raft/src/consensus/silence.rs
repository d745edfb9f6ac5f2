//! Whether this node has stopped hearing its leader. openraft goes on naming that leader until a
//! pre-vote succeeds, which on a node that is cut off is never.

use openraft::ServerState;
use tokio::sync::watch;

use crate::types::{Metrics, NodeId};

/// The term whose leader this node has not heard since its election timeout, if any.
#[derive(Clone, Default)]
pub(crate) struct Silence(watch::Sender<Option<u64>>);

impl Silence {
    /// Notes that the election timeout has passed in `term`.
    pub(crate) fn begin(&self, term: u64) {
        self.0.send_if_modified(|silent| silent.replace(term) != Some(term));
    }

    /// Notes that a leader was heard.
    pub(crate) fn end(&self) {
        self.0.send_if_modified(|silent| silent.take().is_some());
    }

    /// Whether this node asks for pre-votes.
    pub(crate) fn is_seeking(&self, metrics: &Metrics) -> bool {
        metrics.state == ServerState::Follower && *self.0.borrow() == Some(metrics.current_term)
    }

    /// The leader, unless it is silent.
    pub(crate) fn leader(&self, metrics: &Metrics) -> Option<NodeId> {
        metrics.current_leader.filter(|_| !self.is_seeking(metrics))
    }

    pub(super) fn watch(&self) -> watch::Receiver<Option<u64>> {
        self.0.subscribe()
    }
}
