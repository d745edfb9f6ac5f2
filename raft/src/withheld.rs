//! A single-node cluster may keep routes out of the replicated state until they are needed there,
//! as when a second node joins (decision 22).

use tokio::sync::watch;

use crate::node::RaftNode;

/// Permission to keep routes out of the replicated state. No node is admitted until it is dropped.
#[derive(Debug)]
pub struct Withholding(watch::Receiver<bool>);

impl Withholding {
    /// Waits until the withheld routes are needed. Drop `self` once they are in the replicated
    /// state.
    pub async fn needed(&mut self) {
        // An error means that the node has stopped.
        let _ = self.0.wait_for(|is_needed| *is_needed).await;
    }
}

impl RaftNode {
    /// Returns permission to withhold routes, if this node is the only member and the routes have
    /// not been needed since it started.
    pub fn withhold_routes(&self) -> Option<Withholding> {
        let core = self.core();
        // Subscribe before checking the members, so that any later join waits for this receiver.
        let needed = core.routes_needed.subscribe();
        let is_only_member = core.members().into_keys().eq([core.me]);
        let is_needed = *needed.borrow();
        (is_only_member && !is_needed).then_some(Withholding(needed))
    }

    /// Ends the withholding of routes: from now on, all routes must be in the replicated state.
    pub fn need_routes(&self) {
        self.core().routes_needed.send_replace(true);
    }
}
