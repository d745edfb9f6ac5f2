//! Delays SUBACKs and session moves until the route changes they need are visible to publishers.

use std::collections::BTreeMap;

use tokio::sync::oneshot;

use crate::routing::visibility::RouteOutcome;

/// The SUBACKs (type `S`) and tasks that wait until one worker's route changes are visible to
/// publishers.
pub(super) struct RouteWaits<S> {
    /// All batches of route changes up to this number are visible to publishers, or were reported
    /// as failed.
    visible: u64,
    subacks: BTreeMap<u64, Vec<S>>,
    waiters: Vec<(u64, oneshot::Sender<bool>)>,
}

impl<S> RouteWaits<S> {
    pub(super) fn new() -> Self {
        Self { visible: 0, subacks: BTreeMap::new(), waiters: Vec::new() }
    }

    pub(super) fn is_visible(&self, batch: u64) -> bool {
        batch <= self.visible
    }

    pub(super) fn hold_suback(&mut self, batch: u64, suback: S) {
        self.subacks.entry(batch).or_default().push(suback);
    }

    /// Returns a receiver that yields true when this batch of route changes is visible to
    /// publishers, or false if the batch has failed.
    pub(super) fn when_visible(&mut self, batch: u64) -> oneshot::Receiver<bool> {
        let (sender, visible) = oneshot::channel();
        if self.is_visible(batch) {
            let _ = sender.send(true);
        } else {
            self.waiters.push((batch, sender));
        }
        visible
    }

    /// Records whether the route changes of `batch` became visible to publishers or failed. All
    /// earlier batches count as visible. The caller must then call [`Self::next_subacks`] until it
    /// returns `None`.
    pub(super) fn advance(&mut self, batch: u64, outcome: RouteOutcome) {
        self.visible = self.visible.max(batch);
        for (of, reply) in self.waiters.extract_if(.., |(of, _)| *of <= batch) {
            // Ignore a send error: the task that waited for the routes may have ended.
            let _ = reply.send(of < batch || outcome == RouteOutcome::Visible);
        }
    }

    /// Removes the waiting SUBACKs of the oldest batch of route changes, if its number is at most
    /// `batch`. Returns them with `outcome` if it is `batch` itself; an earlier batch counts as
    /// visible.
    pub(super) fn next_subacks(
        &mut self,
        batch: u64,
        outcome: RouteOutcome,
    ) -> Option<(Vec<S>, RouteOutcome)> {
        let (of, subacks) =
            self.subacks.first_entry().filter(|it| *it.key() <= batch)?.remove_entry();
        Some((subacks, if of == batch { outcome } else { RouteOutcome::Visible }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_route_batch_does_not_fail_waiters_of_other_batches() {
        let (mut waits, failed) = (RouteWaits::new(), RouteOutcome::Failed);
        (1..=3).for_each(|batch| waits.hold_suback(batch, batch));
        let mut waiters = [1, 2, 3].map(|batch| waits.when_visible(batch));
        waits.advance(2, failed);
        assert_eq!(
            waiters.each_mut().map(|it| it.try_recv().ok()),
            [Some(true), Some(false), None]
        );
        assert_eq!(waits.next_subacks(2, failed), Some((vec![1], RouteOutcome::Visible)));
        assert_eq!(waits.next_subacks(2, failed), Some((vec![2], failed)));
        assert_eq!(waits.next_subacks(2, failed), None);
    }
}
