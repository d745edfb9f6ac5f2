//! Proposes this node's route changes to Raft in batches. After a start or a failure it proposes
//! the full route set, which is called an *announcement*.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::Fuse;
use spanmq_state::command::{RouteChange, RouteCommand};
use spanmq_state::{Command, portions};
use spanmq_supervisor::Critical;
use tokio::sync::{mpsc, oneshot};

use super::gather::Gatherer;
use super::node_routes::{Applied, NodeRoutes, RouteSharing};
use super::visibility::{InFlight, OutcomeNotifier, Replies, RouteOutcome, is_done};
use crate::config::Visibility;
use crate::mailbox::Recipient;
use crate::ports::{BoxFuture, Fence, HomePorts, Propose, ProposeError, Waiter};

/// After a start, proposing the full route set is delayed if more routes than this were recovered
/// from the journal.
const LONG_ANNOUNCEMENT: usize = 8_192;

/// How long a starting node with many recovered routes waits before it proposes them, so that
/// reconnecting clients are served first. The routes of the previous run stay in effect meanwhile.
const LONG_ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(200);

/// Pause before the full route set is announced again after a failure.
const ANNOUNCE_RETRY: Duration = Duration::from_secs(1);

/// The state of the announcement of this node's full route set.
enum Announcing {
    /// The full route set is being proposed, or a delay before the next attempt is running.
    InProgress(BoxFuture<Announced>),
    Done,
}

enum Announced {
    Yes,
    No,
    TryAgain,
}

/// Work that waits until the running proposal of this node's full route set has completed.
struct Deferred {
    late: Vec<Applied>,
    /// Waiters for batches that were rejected because the cluster had dropped this node's routes.
    rejected: Vec<oneshot::Sender<()>>,
    /// Blocks the task that needs this node's routes in the replicated state, after the node had
    /// left them out while it was the only member. Dropped once the full route set is committed.
    waiter: Option<Waiter>,
}

/// Proposes this node's routes to the cluster, and notifies the workers when they are visible.
pub(crate) struct Announcer {
    routes: Arc<NodeRoutes>,
    gatherer: Gatherer,
    home: HomePorts,
    fence: Fence,
    propose: Arc<dyn Propose>,
    visibility: Visibility,
    workers: Vec<Recipient<(u64, RouteOutcome)>>,
    /// The batches of route changes that the workers reported for sessions recovered from the
    /// journal, as (worker, batch number). They are acknowledged to the workers after the first
    /// proposal of the full route set.
    recovered: Vec<(u16, u64)>,
    /// Number of route changes that the workers reported for sessions recovered from the journal.
    recovered_changes: usize,
    /// How many times the proposal of this node's full route set has succeeded.
    announced: u64,
}

impl Announcer {
    pub(crate) fn new(
        routes: Arc<NodeRoutes>,
        propose: Arc<dyn Propose>,
        (home, fence): (HomePorts, Fence),
        visibility: Visibility,
        workers: Vec<Recipient<(u64, RouteOutcome)>>,
    ) -> Self {
        Self {
            gatherer: Gatherer::new(routes.applied.clone()),
            routes,
            home,
            fence,
            propose,
            visibility,
            workers,
            recovered: Vec::new(),
            recovered_changes: 0,
            announced: 0,
        }
    }

    /// Collects the routes of recovered sessions, which the workers have already reported to the
    /// node's view. The first announcement includes them, and a SUBSCRIBE to one of these filters
    /// waits for it.
    pub(crate) fn recover(&mut self) {
        let mut recovered = Vec::new();
        self.routes.applied.take(&mut recovered);
        self.recovered_changes +=
            recovered.iter().map(|applied| applied.changes.len()).sum::<usize>();
        self.recovered.extend(recovered.into_iter().flat_map(|applied| applied.waiting));
    }

    /// Runs until the runtime stops.
    ///
    /// The first proposal after a start is the full route set, including the routes of recovered
    /// sessions. Without a quorum that takes time. Meanwhile the node's own view is still updated,
    /// and SUBACKs are sent when an attempt has succeeded or failed.
    pub(crate) async fn run(mut self) {
        let (answer, answers) = mpsc::unbounded_channel();
        let (failed, mut failures) = mpsc::channel(1);
        let (forgotten, mut rejections) = mpsc::unbounded_channel();
        let notifier = OutcomeNotifier {
            propose: self.propose.clone(),
            visibility: self.visibility,
            workers: self.workers.clone(),
            failed,
            forgotten,
        };
        let notifier = notifier.run(answers);
        tokio::task::spawn_local(Critical::of("the task that answers subscribers", notifier));
        let mut needed = self.withhold();
        let is_long = self.recovered_changes > LONG_ANNOUNCEMENT;
        let mut announcing =
            if is_long { announce_after(LONG_ANNOUNCEMENT_DELAY) } else { self.announce() };
        let recovered =
            Applied { waiting: std::mem::take(&mut self.recovered), ..Applied::default() };
        let mut waiting = Deferred { late: vec![recovered], rejected: Vec::new(), waiter: None };
        loop {
            tokio::select! {
                applied = self.gatherer.next() => match announcing {
                    Announcing::InProgress(_) => waiting.late.push(applied),
                    Announcing::Done => self.propose_applied(applied, &answer),
                },
                waiter = &mut needed => {
                    self.routes.set_sharing(RouteSharing::Announcing);
                    (waiting.waiter, announcing) = (Some(waiter), self.announce());
                }
                // The cluster has dropped this node's routes. Propose them all again, even if such
                // a proposal is running, because that one may have started before the loss.
                () = self.routes.forgotten.notified() => announcing = self.announce(),
                Some(()) = failures.recv() => {
                    if matches!(announcing, Announcing::Done) {
                        announcing = self.announce();
                    }
                }
                // The cluster rejected a batch of route changes because it had dropped this node's
                // routes. Propose the full route set, unless that is already running: the running
                // proposal is newer than the batch and includes its changes.
                Some(reply_tx) = rejections.recv() => {
                    waiting.rejected.push(reply_tx);
                    if matches!(announcing, Announcing::Done) {
                        announcing = self.announce();
                    }
                }
                announced = outcome_of(&mut announcing) => {
                    announcing = self.settle(announced, &mut waiting, &answer);
                }
            }
        }
    }

    /// Stops proposing the routes of non-persistent sessions if no other node needs them. The
    /// returned future completes once a node does.
    fn withhold(&self) -> Fuse<BoxFuture<Waiter>> {
        let Some(needed) = self.propose.routes_needed(self.home.id) else {
            return Fuse::terminated();
        };
        self.routes.set_sharing(RouteSharing::Withheld);
        needed.fuse()
    }

    /// Completes the work that waited for the proposal of the full route set, according to whether
    /// that proposal succeeded. Returns the next state, which may be another attempt.
    fn settle(
        &mut self,
        announced: Announced,
        Deferred { late, rejected, waiter }: &mut Deferred,
        answer: &mpsc::UnboundedSender<InFlight>,
    ) -> Announcing {
        match announced {
            Announced::Yes => {
                self.announced += 1;
                if waiter.take().is_some() {
                    self.routes.set_sharing(RouteSharing::Complete);
                }
                for reply_tx in rejected.drain(..) {
                    let _ = reply_tx.send(());
                }
                for applied in late.drain(..) {
                    self.propose_applied(applied, answer);
                }
                Announcing::Done
            }
            Announced::No => {
                rejected.clear();
                for Applied { waiting, .. } in late.drain(..) {
                    let refused: Replies = Box::pin(async { Err(ProposeError::NoQuorum) });
                    let (replies, announced) = (Some(refused), self.announced);
                    let _ = answer.send(InFlight { replies, waiting, announced, turn: None });
                }
                announce_after(ANNOUNCE_RETRY)
            }
            Announced::TryAgain => self.announce(),
        }
    }

    /// Proposes route changes in portions that fit into a log entry. The SUBACKs wait only for the
    /// last portion, which is enough because it fails if an earlier one does.
    fn propose_applied(
        &mut self,
        Applied { changes, keeps_order, waiting }: Applied,
        answer: &mpsc::UnboundedSender<InFlight>,
    ) {
        let mut earlier: Vec<_> = portions(changes).collect();
        let last = earlier.pop().or_else(|| keeps_order.then(Vec::new));
        let announced = self.announced;
        for changes in earlier {
            let replies = Some(self.propose_changes(changes));
            let _ = answer.send(InFlight { replies, waiting: Vec::new(), announced, turn: None });
        }
        let replies = last.map(|changes| self.propose_changes(changes));
        let turn = replies.is_some().then(|| self.gatherer.begin_turn());
        let _ = answer.send(InFlight { replies, waiting, announced, turn });
    }

    fn propose_changes(&self, changes: Vec<RouteChange>) -> Replies {
        let (node, incarnation) = (self.home.id, self.home.incarnation());
        let batch = RouteCommand::RouteBatch { node, incarnation, changes };
        self.fence.propose(&*self.propose, vec![Command::Route(batch)])
    }

    /// Announces this incarnation of the node with all its current routes. The parts are proposed
    /// one at a time, so that session claims and heartbeats need not wait for all of them.
    fn announce(&self) -> Announcing {
        let (propose, fence, parts) =
            (self.propose.clone(), self.fence.clone(), self.replacement());
        Announcing::InProgress(Box::pin(async move {
            for part in parts {
                match fence.propose(&*propose, vec![part]).await {
                    Ok(replies) if replies.iter().all(is_done) => continue,
                    Ok(replies) => tracing::warn!(?replies, "the routes of this node were refused"),
                    Err(error) => {
                        tracing::debug!(%error, "this node's routes are waiting for a quorum")
                    }
                }
                return Announced::No;
            }
            Announced::Yes
        }))
    }

    /// All routes of this node, in parts small enough for a log entry.
    fn replacement(&self) -> Vec<Command> {
        let mut parts: Vec<_> = portions(self.routes.all()).collect();
        if parts.is_empty() {
            parts.push(Vec::new());
        }
        let count = parts.len();
        let part = |(part, routes): (usize, _)| {
            Command::Route(RouteCommand::ReplaceNode {
                node: self.home.id,
                incarnation: self.home.incarnation(),
                part: u32::try_from(part).unwrap_or(u32::MAX),
                last: part + 1 == count,
                routes,
            })
        };
        parts.into_iter().enumerate().map(part).collect()
    }
}

fn announce_after(pause: Duration) -> Announcing {
    Announcing::InProgress(Box::pin(async move {
        tokio::time::sleep(pause).await;
        Announced::TryAgain
    }))
}

async fn outcome_of(announcing: &mut Announcing) -> Announced {
    match announcing {
        Announcing::InProgress(outcome) => outcome.await,
        Announcing::Done => std::future::pending().await,
    }
}
