//! A single-node cluster may keep routes out of the replicated state until they are needed there,
//! as when a second node joins (decision 22).

use tokio::sync::watch;

/// Permission for a single-node cluster to keep routes out of the replicated state. No other node
/// can join until this value is dropped.
#[derive(Debug)]
pub struct Withholding(watch::Receiver<bool>);

impl Withholding {
    /// Waits until the routes are needed in the replicated state. Drop `self` once they are there.
    pub async fn needed(&mut self) {
        // Ignore an error: it means that the node has stopped, so there is nothing to wait for.
        let _ = self.0.wait_for(|is_needed| *is_needed).await;
    }
}

/// Tracks the permissions that were given to keep routes out of the replicated state.
#[derive(Default)]
pub(super) struct WithheldRoutes {
    /// True once all routes must be in the replicated state. Each `Withholding` has a receiver.
    needed: watch::Sender<bool>,
}

impl WithheldRoutes {
    /// Permits keeping routes out of the replicated state, if this node is the only member and the
    /// routes were never requested.
    pub(super) fn permit(&self, is_only_member: impl FnOnce() -> bool) -> Option<Withholding> {
        // Subscribe before checking the members, so that a node that joins after the check has to
        // wait until the returned `Withholding` is dropped.
        let needed = self.needed.subscribe();
        let is_only_member = is_only_member();
        let is_needed = *needed.borrow();
        (is_only_member && !is_needed).then_some(Withholding(needed))
    }

    /// Asks every owner of a `Withholding` to put its routes into the replicated state.
    pub(super) fn request(&self) {
        self.needed.send_replace(true);
    }

    /// Asks for all routes that were kept out of the replicated state to be added to it, and waits
    /// until they are there.
    pub(super) async fn await_release(&self) {
        self.request();
        self.needed.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn only_a_sole_member_may_keep_routes_out_of_raft_and_only_until_they_are_requested() {
        let routes = WithheldRoutes::default();
        assert!(routes.permit(|| false).is_none());
        assert!(routes.permit(|| true).is_some());
        routes.request();
        assert!(routes.permit(|| true).is_none());
    }

    #[test]
    fn waiting_for_withheld_routes_ends_when_the_withholding_guard_is_dropped() {
        let routes = WithheldRoutes::default();
        let mut holder = routes.permit(|| true).unwrap();
        assert!(holder.needed().now_or_never().is_none());
        assert!(routes.await_release().now_or_never().is_none());
        assert!(holder.needed().now_or_never().is_some());
        drop(holder);
        assert!(routes.await_release().now_or_never().is_some());
    }
}
