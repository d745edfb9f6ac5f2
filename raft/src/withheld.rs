//! A cluster of one may keep routes out of the state, until somebody needs them there (decision 22).

use tokio::sync::watch;

use crate::node::RaftNode;

/// While this lives, no other node becomes a member.
#[derive(Debug)]
pub struct Withholding(watch::Receiver<bool>);

impl Withholding {
    /// Waits until the routes are needed. Drop this once the state has them.
    pub async fn needed(&mut self) {
        // An error means that the node has stopped.
        let _ = self.0.wait_for(|is_needed| *is_needed).await;
    }
}

impl RaftNode {
    /// Permission to withhold routes, if this is the only member and nobody has needed them in this run.
    pub fn withhold_routes(&self) -> Option<Withholding> {
        let core = self.core();
        // Subscribed first: whoever joins from now on waits for it.
        let needed = core.routes_needed.subscribe();
        let is_only_member = core.members().into_keys().eq([core.me]);
        let is_needed = *needed.borrow();
        (is_only_member && !is_needed).then_some(Withholding(needed))
    }

    /// From now on, all routes are to be in the state.
    pub fn need_routes(&self) {
        self.core().routes_needed.send_replace(true);
    }
}
