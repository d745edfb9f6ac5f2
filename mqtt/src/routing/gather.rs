//! Route changes gather while the last proposal is on its way to all nodes, so that more of them share
//! a log entry and the question whether it is visible (decision 24).

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::node_routes::Applied;
use super::visibility::Turn;
use crate::mailbox::Mailbox;

/// The longest wait for the last proposal. That one can take seconds when a node has died.
const GATHER_MAX: Duration = Duration::from_millis(30);

/// Reads what the workers have changed.
pub(super) struct Gatherer {
    changes: Mailbox<Applied>,
    news: Vec<Applied>,
    /// When the present turn ends at the latest, and who ends it sooner.
    turn: Option<(Instant, oneshot::Receiver<()>)>,
}

impl Gatherer {
    pub(super) fn new(changes: Mailbox<Applied>) -> Self {
        Self { changes, news: Vec::new(), turn: None }
    }

    /// Holds further changes back while the result lives, for [`GATHER_MAX`] at most.
    pub(super) fn begin_turn(&mut self) -> Turn {
        let (turn, ended) = oneshot::channel();
        self.turn = Some((Instant::now() + GATHER_MAX, ended));
        turn
    }

    /// All changes since the last call, once it is their turn. Safe to cancel.
    pub(super) async fn next(&mut self) -> Applied {
        if let Some((deadline, ended)) = &mut self.turn {
            let _ = timeout_at(*deadline, ended).await;
            self.turn = None;
        }
        self.changes.arrived().await;
        self.changes.take(&mut self.news);
        Applied::sum(&mut self.news)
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

    // It never yields, so no timer fires however slow the machine is.
    #[tokio::test]
    async fn a_lone_change_goes_at_once_and_those_behind_it_go_together() {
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
    async fn a_proposal_that_is_never_answered_loses_its_turn() {
        let mut gatherer = Gatherer::new(Mailbox::new());
        let _turn = gatherer.begin_turn();
        report(&gatherer, 1);
        let next = tokio::time::timeout(Duration::from_secs(10), gatherer.next()).await;
        assert_eq!(next.unwrap().waiting, [(0, 1)]);
    }
}
