//! Collects route changes while the previous proposal is still propagating to all nodes, so that
//! more changes share one log entry and one visibility check (decision 24).

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::node_routes::Applied;
use super::visibility::Turn;
use crate::mailbox::Mailbox;

/// How long new route changes wait at most for the previous Raft proposal to finish, which can take
/// seconds when a node has died.
const GATHER_MAX: Duration = Duration::from_millis(30);

/// Reads the workers' route changes and merges them into batches.
pub(super) struct Gatherer {
    changes: Mailbox<Applied>,
    pending: Vec<Applied>,
    /// Set while a proposal of route changes is outstanding: the time until which later changes
    /// wait for it, and a channel that signals its end.
    turn: Option<(Instant, oneshot::Receiver<()>)>,
}

impl Gatherer {
    pub(super) fn new(changes: Mailbox<Applied>) -> Self {
        Self { changes, pending: Vec::new(), turn: None }
    }

    /// Holds back further changes until the returned guard is dropped, for [`GATHER_MAX`] at most.
    pub(super) fn begin_turn(&mut self) -> Turn {
        let (turn, ended) = oneshot::channel();
        self.turn = Some((Instant::now() + GATHER_MAX, ended));
        turn
    }

    /// Waits for the previous proposal, then returns all changes since the last call. Cancel-safe.
    pub(super) async fn next(&mut self) -> Applied {
        if let Some((deadline, ended)) = &mut self.turn {
            let _ = timeout_at(*deadline, ended).await;
            self.turn = None;
        }
        self.changes.arrived().await;
        self.changes.take(&mut self.pending);
        Applied::sum(&mut self.pending)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn report(gatherer: &Gatherer, batch: u64) {
        gatherer.changes.send(Applied { waiting: vec![(0, batch)], ..Applied::default() });
    }

    fn ready(gatherer: &mut Gatherer) -> Option<Vec<(u16, u64)>> {
        gatherer.next().now_or_never().map(|applied| applied.waiting)
    }

    // The test never yields, so the batching timeout cannot fire, however slow the machine is.
    #[tokio::test]
    async fn first_route_change_is_immediate_and_later_ones_are_batched() {
        let mut gatherer = Gatherer::new(Mailbox::new());
        report(&gatherer, 1);
        assert_eq!(ready(&mut gatherer), Some(vec![(0, 1)]));
        let turn = gatherer.begin_turn();
        for batch in [2, 3] {
            report(&gatherer, batch);
            assert_eq!(ready(&mut gatherer), None);
        }
        drop(turn);
        assert_eq!(ready(&mut gatherer), Some(vec![(0, 2), (0, 3)]));
        assert_eq!(ready(&mut gatherer), None);
    }

    #[tokio::test]
    async fn unanswered_proposal_stops_blocking_changes_after_a_timeout() {
        let mut gatherer = Gatherer::new(Mailbox::new());
        let _turn = gatherer.begin_turn();
        report(&gatherer, 1);
        let next = tokio::time::timeout(Duration::from_secs(10), gatherer.next()).await;
        assert_eq!(next.unwrap().waiting, [(0, 1)]);
    }
}
