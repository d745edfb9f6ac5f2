//! Reports the outcome of route changes to the workers, in order.
//!
//! A change is first applied on this node, and then becomes visible on the other nodes. One
//! visibility check covers all changes applied since the last check; otherwise a subscribe storm
//! would need a check for each subscriber.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use spanmq_state::Reply;
use spanmq_state::command::RouteReply;
use tokio::sync::{mpsc, oneshot};

use crate::config::Visibility;
use crate::mailbox::Recipient;
use crate::ports::{BoxFuture, Propose, ProposeError};

/// Maximum number of concurrent checks that the other nodes have applied this node's route changes.
/// With two, a change need not wait for a check that started just before the change was applied.
const CHECKS_MAX: usize = 2;

pub(crate) type Replies = BoxFuture<Result<Vec<Reply>, ProposeError>>;

/// A guard that delays proposing the next batch of route changes to Raft. It is dropped once the
/// workers have been told the outcome of the current proposal.
pub(crate) type Turn = oneshot::Sender<()>;

/// Identifies a route batch as (worker, batch number).
type Batch = (u16, u64);

/// A pending Raft proposal of route changes, and the workers' batches of changes that wait for its
/// outcome.
pub(crate) struct InFlight {
    /// The Raft replies; `None` if the cluster already knows the routes and nothing was proposed.
    pub(crate) replies: Option<Replies>,
    pub(crate) waiting: Vec<Batch>,
    /// How often this node had successfully announced its full set of routes to the cluster before
    /// this proposal.
    pub(crate) announced: u64,
    pub(crate) turn: Option<Turn>,
}

/// A completed route proposal.
struct Ended {
    outcome: RouteOutcome,
    /// Whether this proposal must wait until the other nodes have applied it. False if it failed,
    /// or if the cluster already knew its routes.
    changes: bool,
    waiting: Vec<Batch>,
    announced: u64,
    turn: Option<Turn>,
}

/// Makes later route proposals fail after one has failed, until this node has announced its full
/// set of routes again. Only a filter's first subscriber proposes its route, so later subscribers
/// would otherwise rely on a route that was never added.
#[derive(Default)]
struct Failure {
    /// How often the full set of routes had been announced ([`InFlight::announced`]) before the
    /// proposal that failed last.
    announced: Option<u64>,
}

impl Failure {
    /// Marks a route proposal as failed if an earlier one failed and the full set of routes has not
    /// been announced since. Call in proposal order.
    fn propagate(&mut self, ended: &mut Ended) {
        if ended.outcome == RouteOutcome::Failed || self.announced == Some(ended.announced) {
            (self.announced, ended.outcome) = (Some(ended.announced), RouteOutcome::Failed);
        } else if self.announced.take().is_some() {
            // Make this proposal wait for the other nodes, because it relies on the full set of
            // routes that was announced after a failure, and they may not have applied that yet.
            ended.changes = true;
        }
    }
}

pub(crate) struct OutcomeNotifier {
    pub(crate) propose: Arc<dyn Propose>,
    pub(crate) visibility: Visibility,
    pub(crate) workers: Vec<Recipient<(u64, RouteOutcome)>>,
    /// Requests a new announcement of the full route set after a failed proposal.
    pub(crate) failed: mpsc::Sender<()>,
    /// Requests that this node announce its full set of routes again, after the cluster has dropped
    /// them. The enclosed sender is notified on success and dropped on failure.
    pub(crate) forgotten: mpsc::UnboundedSender<oneshot::Sender<()>>,
}

impl OutcomeNotifier {
    /// Submits each proposal as it arrives, without waiting for the reply to the previous one.
    pub(crate) async fn run(self, mut proposals: mpsc::UnboundedReceiver<InFlight>) {
        let (mut under_way, mut checks) = (FuturesOrdered::new(), FuturesOrdered::new());
        let mut applied = Vec::new();
        let (mut not_applied, mut not_visible) = (Failure::default(), Failure::default());
        loop {
            if checks.len() < CHECKS_MAX && !applied.is_empty() {
                checks.push_back(self.check_visibility(std::mem::take(&mut applied)));
            }
            tokio::select! {
                // Poll the branches in the order written, to keep the proposals in order: each one
                // is submitted to Raft when its future is first polled.
                biased;
                Some(proposal) = proposals.recv() => {
                    under_way.push_back(ended(proposal, self.forgotten.clone()));
                }
                Some(mut ended) = under_way.next() => {
                    not_applied.propagate(&mut ended);
                    applied.push(ended);
                }
                Some(mut answered) = checks.next() => {
                    answered.iter_mut().for_each(|ended| not_visible.propagate(ended));
                    self.answer(answered);
                }
                else => return,
            }
        }
    }

    /// Waits until the other nodes have applied the route changes that this node has applied.
    fn check_visibility(&self, mut all: Vec<Ended>) -> impl Future<Output = Vec<Ended>> + use<> {
        let changes = all.iter().any(|ended| ended.changes);
        let visible = (changes && self.visibility == Visibility::Cluster)
            .then(|| self.propose.routes_visible());
        async move {
            if let Some(visible) = visible
                && visible.await.is_err()
            {
                let changed = all.iter_mut().filter(|ended| ended.changes);
                changed.for_each(|ended| ended.outcome = RouteOutcome::Failed);
            }
            all
        }
    }

    fn answer(&self, all: Vec<Ended>) {
        for Ended { outcome, waiting, turn, .. } in all {
            if outcome == RouteOutcome::Failed {
                // Request a new announcement of all routes. If the channel is full, one is already
                // requested.
                let _ = self.failed.try_send(());
            }
            for (worker, batch) in waiting {
                if let Some(worker) = self.workers.get(usize::from(worker)) {
                    worker((batch, outcome));
                }
            }
            drop(turn);
        }
    }
}

async fn ended(
    InFlight { replies, waiting, announced, turn }: InFlight,
    forgotten: mpsc::UnboundedSender<oneshot::Sender<()>>,
) -> Ended {
    let Some(replies) = replies else {
        return Ended { outcome: RouteOutcome::Visible, changes: false, waiting, announced, turn };
    };
    let is_applied = match replies.await {
        Ok(replies) if replies.iter().all(is_done) => true,
        // The cluster considered this node dead and dropped its routes, so request a new
        // announcement of all of them and wait for it. It includes this proposal's changes.
        Ok(replies) if replies.contains(&Reply::Route(RouteReply::NeedReplace)) => {
            let (done_tx, done_rx) = oneshot::channel();
            forgotten.send(done_tx).is_ok() && done_rx.await.is_ok()
        }
        Ok(_) | Err(_) => false,
    };
    let outcome = if is_applied { RouteOutcome::Visible } else { RouteOutcome::Failed };
    Ended { outcome, changes: is_applied, waiting, announced, turn }
}

/// The outcome of a batch of route changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteOutcome {
    Visible,
    /// There is no quorum, so the subscriptions in the batch are refused (SUBACK 0x80).
    Failed,
}

pub(crate) fn is_done(reply: &Reply) -> bool {
    matches!(reply, Reply::Route(RouteReply::Done { .. }))
}

#[cfg(test)]
mod tests {
    use super::RouteOutcome::{Failed, Visible};
    use super::*;

    #[test]
    fn after_a_failed_route_change_later_ones_fail_until_all_routes_are_announced_again() {
        let mut failure = Failure::default();
        let mut propagate = |outcome, announced| {
            let mut ended =
                Ended { outcome, changes: false, waiting: Vec::new(), announced, turn: None };
            failure.propagate(&mut ended);
            (ended.outcome, ended.changes)
        };
        assert_eq!(propagate(Visible, 1), (Visible, false));
        assert_eq!(propagate(Failed, 1), (Failed, false));
        assert_eq!([propagate(Visible, 1), propagate(Visible, 1)], [(Failed, false); 2]);
        assert_eq!(propagate(Visible, 2), (Visible, true));
        assert_eq!(propagate(Visible, 2), (Visible, false));
    }
}
