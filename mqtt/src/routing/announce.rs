//! Proposes this node's route changes to Raft in batches, and its full set after a start or a failure.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::Fuse;
use spanmq_state::command::{RouteChange, RouteCommand};
use spanmq_state::{Command, portions};
use spanmq_supervisor::Critical;
use tokio::sync::{mpsc, oneshot};

use super::gather::Gatherer;
use super::node_routes::{Applied, NodeRoutes, Telling};
use super::visibility::{Answering, InFlight, Replies, RouteOutcome, is_done};
use crate::config::Visibility;
use crate::mailbox::Recipient;
use crate::ports::{BoxFuture, Identity, Ports, Propose, ProposeError, Waiter};

/// An announcement of more routes than this is a long one.
const LONG_ANNOUNCEMENT: usize = 8_192;

/// A long announcement waits so long for the clients that reconnect. The routes of the last run count meanwhile.
const CLIENTS_FIRST: Duration = Duration::from_millis(200);

/// Pause before the full set is announced again after a failure.
const ANNOUNCE_RETRY: Duration = Duration::from_secs(1);

/// What the announcement of this run has come to.
enum Announcing {
    /// The full set is under way, or the pause after a failure.
    InProgress(BoxFuture<Announced>),
    Done,
}

enum Announced {
    Yes,
    No,
    TryAgain,
}

/// What an announcement that is under way will answer.
struct Deferred {
    late: Vec<Applied>,
    /// Of batches that were refused because the cluster had forgotten this node.
    asking: Vec<oneshot::Sender<()>>,
    /// Who needs the routes that were withheld.
    waiter: Option<Waiter>,
}

/// Tells the cluster what the node wants, and the workers when it knows.
pub(crate) struct Announcer {
    routes: Arc<NodeRoutes>,
    gatherer: Gatherer,
    identity: Identity,
    propose: Arc<dyn Propose>,
    visibility: Visibility,
    workers: Vec<Recipient<(u64, RouteOutcome)>>,
    /// Batches that the first announcement answers.
    recovered: Vec<(u16, u64)>,
    /// How many changes they have.
    recovered_changes: usize,
    /// Announcements that have succeeded.
    announced: u64,
}

impl Announcer {
    pub(crate) fn new(
        routes: Arc<NodeRoutes>,
        ports: &Ports,
        visibility: Visibility,
        workers: Vec<Recipient<(u64, RouteOutcome)>>,
    ) -> Self {
        Self {
            gatherer: Gatherer::new(routes.applied.clone()),
            routes,
            identity: ports.identity.clone(),
            propose: ports.propose.clone(),
            visibility,
            workers,
            recovered: Vec::new(),
            recovered_changes: 0,
            announced: 0,
        }
    }

    /// The workers have reported what they recovered from the store, so it is in the node's view.
    /// The announcement carries these changes; who subscribes to one of these filters waits for it.
    pub(crate) fn recover(&mut self) {
        let mut recovered = Vec::new();
        self.routes.applied.take(&mut recovered);
        self.recovered_changes +=
            recovered.iter().map(|applied| applied.changes.len()).sum::<usize>();
        self.recovered.extend(recovered.into_iter().flat_map(|applied| applied.waiting));
    }

    /// Runs until the runtime stops.
    ///
    /// The first thing that the cluster hears of this run is all its routes, those of recovered
    /// sessions among them. Without a quorum that takes time; meanwhile the node's own view goes
    /// on, and subscriptions are answered when an attempt has succeeded or failed.
    pub(crate) async fn run(mut self) {
        let (answer, answers) = mpsc::unbounded_channel();
        let (failed, mut failures) = mpsc::channel(1);
        let (forgotten, mut askers) = mpsc::unbounded_channel();
        let answering = Answering {
            proposed: self.routes.proposed.clone(),
            propose: self.propose.clone(),
            visibility: self.visibility,
            workers: self.workers.clone(),
            failed,
            forgotten,
        };
        let answering = answering.run(answers);
        tokio::task::spawn_local(Critical::of("the task that answers subscribers", answering));
        let mut needed = self.withhold();
        let is_long = self.recovered_changes > LONG_ANNOUNCEMENT;
        let mut announcing = if is_long { announce_after(CLIENTS_FIRST) } else { self.announce() };
        let recovered =
            Applied { waiting: std::mem::take(&mut self.recovered), ..Applied::default() };
        let mut waiting = Deferred { late: vec![recovered], asking: Vec::new(), waiter: None };
        loop {
            tokio::select! {
                applied = self.gatherer.next() => match announcing {
                    Announcing::InProgress(_) => waiting.late.push(applied),
                    Announcing::Done => self.propose_applied(applied, &answer),
                },
                waiter = &mut needed => {
                    self.routes.set_telling(Telling::Announcing);
                    (waiting.waiter, announcing) = (Some(waiter), self.announce());
                }
                // One that is under way may have been made before the routes were forgotten.
                () = self.routes.forgotten.notified() => announcing = self.announce(),
                Some(()) = failures.recv() => {
                    if matches!(announcing, Announcing::Done) {
                        announcing = self.announce();
                    }
                }
                // What was proposed came after the announcement before, so one that is under way is newer.
                Some(asker) = askers.recv() => {
                    waiting.asking.push(asker);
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

    /// Withholds routes if nobody needs them. Ready once, when somebody does.
    fn withhold(&self) -> Fuse<BoxFuture<Waiter>> {
        let Some(needed) = self.propose.routes_needed() else { return Fuse::terminated() };
        self.routes.set_telling(Telling::Withheld);
        needed.fuse()
    }

    /// Tells those who wait what came of an announcement; yields what is next.
    fn settle(
        &mut self,
        announced: Announced,
        Deferred { late, asking, waiter }: &mut Deferred,
        answer: &mpsc::UnboundedSender<InFlight>,
    ) -> Announcing {
        match announced {
            Announced::Yes => {
                self.announced += 1;
                if waiter.take().is_some() {
                    self.routes.set_telling(Telling::Told);
                }
                for asker in asking.drain(..) {
                    let _ = asker.send(());
                }
                for applied in late.drain(..) {
                    self.propose_applied(applied, answer);
                }
                Announcing::Done
            }
            Announced::No => {
                asking.clear();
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

    /// Subscribers wait for the last portion, which fails if an earlier one does.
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
        let Identity { node, incarnation, .. } = self.identity;
        let batch = RouteCommand::RouteBatch { node, incarnation, changes };
        self.propose.propose(vec![Command::Route(batch)])
    }

    /// Announces this run of the node with all its routes of now. The parts go one at a time, so that claims
    /// and heartbeats need not wait for all of them.
    fn announce(&self) -> Announcing {
        let (propose, parts) = (self.propose.clone(), self.replacement());
        Announcing::InProgress(Box::pin(async move {
            for part in parts {
                match propose.propose(vec![part]).await {
                    Ok(replies) if replies.iter().all(is_done) => continue,
                    Ok(replies) => tracing::warn!(?replies, "the routes of this node were refused"),
                    Err(error) => {
                        tracing::debug!(%error, "the routes of this node wait for a quorum")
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
                node: self.identity.node,
                incarnation: self.identity.incarnation,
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
