//! The one owner of "which workers of this node want which filter".
//!
//! Workers report the first and last subscriber of a filter; they are summed up per node, in the
//! node's worker view at once. A task proposes the node's first and last to
//! Raft in batches, and answers each worker in the order of its batches, when the change is
//! visible.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use left_right::ReadHandleFactory;
use parking_lot::Mutex;
use spanmq_state::command::{RouteChange, RouteCommand, RouteReply};
use spanmq_state::{Command, Reply};
use spanmq_supervisor::Critical;
use spanmq_topic::{SharedFilter, TopicFilter};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::config::Visibility;
use crate::mail::Mail;
use crate::mailbox::Mailbox;
use crate::ports::{BoxFuture, Identity, Propose, ProposeError};
use crate::route_answers::{Answering, InFlight, Proposed, Replies};
use crate::shared::Shared;
use crate::view::{Members, View, ViewOp, ViewReader, ViewWriter, WorkerSet, view};

/// Changes in one log entry at most.
const CHANGES_PER_COMMAND: usize = 4_096;
/// Routes in one part of the full set: about a millisecond of work for each member.
const ROUTES_PER_PART: usize = 1_024;
/// A long announcement waits so long for the clients that reconnect. The routes of the last run count meanwhile.
const CLIENTS_FIRST: Duration = Duration::from_millis(200);
/// Pause before the full set is announced again after a failure.
const ANNOUNCE_RETRY: Duration = Duration::from_secs(1);

/// What became of a batch of route changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteOutcome {
    Visible,
    /// No quorum: subscriptions made with it are refused (SUBACK 0x80).
    Failed,
}

/// One change of what one worker wants.
#[derive(Debug, Clone)]
pub(crate) enum RouteOp {
    Plain {
        filter: TopicFilter,
        wanted: bool,
    },
    /// The worker has so many members now.
    Shared {
        filter: Arc<SharedFilter>,
        members: u32,
        /// Of these, with a client that is connected.
        online: u32,
    },
}

/// The changes of one worker's turn.
#[derive(Debug)]
pub(crate) struct RouteBatch {
    pub(crate) worker: u16,
    /// Number of this batch on that worker; grows.
    pub(crate) batch: u64,
    pub(crate) ops: Vec<RouteOp>,
}

/// Batches that the node's own view shows already, and what the cluster does not know of them yet.
struct Applied {
    changes: Vec<RouteChange>,
    waiting: Vec<(u16, u64)>,
}

impl Applied {
    /// Several as one proposal, in their order.
    fn sum(news: &mut Vec<Self>) -> Self {
        let mut all = Self { changes: Vec::new(), waiting: Vec::with_capacity(news.len()) };
        for Self { changes, waiting } in news.drain(..) {
            all.changes.extend(changes);
            all.waiting.extend(waiting);
        }
        all
    }
}

/// What the announcement of this run has come to.
enum Announcing {
    /// The full set is under way, or the pause after a failure.
    Waiting(BoxFuture<Announced>),
    Done,
}

enum Announced {
    Yes,
    No,
    TryAgain,
}

/// What an announcement that is under way will answer.
struct Waiting {
    late: Vec<Applied>,
    /// Of batches that were refused because the cluster had forgotten this node.
    asking: Vec<oneshot::Sender<()>>,
}

/// What the node wants: sums over its workers, and the view that its workers route by.
///
/// Workers report on their own threads, under one lock: a subscription is in the node's view when
/// the turn that read it ends, however long the rest takes. Publishing the view waits as long as
/// one match of another worker.
pub(crate) struct NodeRoutes {
    sums: Mutex<Sums>,
    readers: ReadHandleFactory<View>,
    /// What is applied and not proposed yet, in the order of the sums.
    applied: Mailbox<Applied>,
    /// The cluster may have forgotten this node's routes.
    forgotten: Notify,
    /// What of it the cluster knows.
    pub(crate) proposed: Proposed,
}

struct Sums {
    /// Also the sums of plain subscribers: a million filters need no second table.
    view: ViewWriter,
    shared: HashMap<Arc<SharedFilter>, Vec<Members>>,
}

impl NodeRoutes {
    pub(crate) fn new() -> Self {
        let (view, readers) = view();
        let sums = Sums { view, shared: HashMap::new() };
        Self {
            sums: Mutex::new(sums),
            readers,
            applied: Mailbox::new(),
            forgotten: Notify::new(),
            proposed: Proposed::default(),
        }
    }

    /// The full set is to be told again.
    pub(crate) fn forgotten(&self) {
        self.forgotten.notify_one();
    }

    /// The view, for one thread.
    pub(crate) fn reader(&self) -> ViewReader {
        ViewReader::new(&self.readers)
    }

    /// Applies what a worker's turn has changed.
    pub(crate) fn report(&self, RouteBatch { worker, batch, ops }: RouteBatch) {
        let (mut changes, mut unpublished) = (Vec::new(), HashMap::new());
        let mut sums = self.sums.lock();
        for op in ops {
            match op {
                RouteOp::Plain { filter, wanted } => {
                    let before = unpublished.get(&filter).copied();
                    let before = before.unwrap_or_else(|| sums.view.workers_of(&filter));
                    let bit = 1 << worker;
                    let after = if wanted { before | bit } else { before & !bit };
                    if after != before {
                        unpublished.insert(filter.clone(), after);
                        sums.plain(filter, before, after, &mut changes);
                    }
                }
                RouteOp::Shared { filter, members, online } => {
                    let members = Members { worker, members, online };
                    sums.shared(filter, members, &mut changes);
                }
            }
        }
        sums.view.publish();
        // Within the lock: all see the changes in the same order.
        self.applied.send(Applied { changes, waiting: vec![(worker, batch)] });
    }

    /// All routes of this node.
    fn all(&self) -> Vec<RouteChange> {
        let sums = self.sums.lock();
        let mut all = Vec::new();
        sums.view.for_each_plain(|filter| all.push(RouteChange::Add(filter.as_str().into())));
        all.extend(sums.shared.iter().map(|(filter, counts)| {
            shared_change(filter, counts.iter().map(|of| of.members).sum())
        }));
        all
    }
}

impl Sums {
    fn plain(
        &mut self,
        filter: TopicFilter,
        before: WorkerSet,
        after: WorkerSet,
        changes: &mut Vec<RouteChange>,
    ) {
        if after == 0 {
            changes.push(RouteChange::Remove(filter.as_str().into()));
        } else if before == 0 {
            changes.push(RouteChange::Add(filter.as_str().into()));
        }
        self.view.append(ViewOp::Plain { filter, workers: after });
    }

    fn shared(&mut self, filter: Arc<SharedFilter>, now: Members, changes: &mut Vec<RouteChange>) {
        let counts = self.shared.entry(filter.clone()).or_default();
        let before: u32 = counts.iter().map(|of| of.members).sum();
        counts.retain(|of| of.worker != now.worker);
        if now.members > 0 {
            // By number: the row of members is the same for all.
            counts.insert(counts.partition_point(|of| of.worker < now.worker), now);
        }
        let counts = counts.clone();
        let after: u32 = counts.iter().map(|of| of.members).sum();
        if after == 0 {
            self.shared.remove(&filter);
        }
        if after != before {
            changes.push(shared_change(&filter, after));
        }
        self.view.append(ViewOp::Shared { filter, workers: counts });
    }
}

/// Tells the cluster what the node wants, and the workers when it knows.
pub(crate) struct LocalRoutes {
    routes: Arc<NodeRoutes>,
    identity: Identity,
    propose: Arc<dyn Propose>,
    visibility: Visibility,
    workers: Vec<Mailbox<Mail>>,
    /// Batches that the first announcement answers.
    recovered: Vec<(u16, u64)>,
    /// How many changes they have.
    recovered_changes: usize,
}

impl LocalRoutes {
    pub(crate) fn new(shared: &Shared) -> Self {
        Self {
            routes: shared.routes.clone(),
            identity: shared.ports.identity.clone(),
            propose: shared.ports.propose.clone(),
            visibility: shared.config.subscribe_visibility,
            workers: shared.workers.clone(),
            recovered: Vec::new(),
            recovered_changes: 0,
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
            routes: self.routes.clone(),
            propose: self.propose.clone(),
            visibility: self.visibility,
            workers: self.workers.clone(),
            failed,
            forgotten,
        };
        let answering = answering.run(answers);
        tokio::task::spawn_local(Critical::of("the task that answers subscribers", answering));
        let is_long = self.recovered_changes > 8 * ROUTES_PER_PART;
        let mut announcing = if is_long { announce_after(CLIENTS_FIRST) } else { self.announce() };
        let recovered =
            Applied { changes: Vec::new(), waiting: std::mem::take(&mut self.recovered) };
        let mut waiting = Waiting { late: vec![recovered], asking: Vec::new() };
        let mut news = Vec::new();
        loop {
            tokio::select! {
                () = self.routes.applied.arrived() => {
                    self.routes.applied.take(&mut news);
                    let applied = Applied::sum(&mut news);
                    match announcing {
                        Announcing::Waiting(_) => waiting.late.push(applied),
                        Announcing::Done => _ = answer.send(self.propose_applied(applied)),
                    }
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

    /// Tells those who wait what came of an announcement; yields what is next.
    fn settle(
        &self,
        announced: Announced,
        Waiting { late, asking }: &mut Waiting,
        answer: &mpsc::UnboundedSender<InFlight>,
    ) -> Announcing {
        match announced {
            Announced::Yes => {
                for asker in asking.drain(..) {
                    let _ = asker.send(());
                }
                for applied in late.drain(..) {
                    let _ = answer.send(self.propose_applied(applied));
                }
                Announcing::Done
            }
            Announced::No => {
                asking.clear();
                for Applied { waiting, .. } in late.drain(..) {
                    let refused = Box::pin(async { Err(ProposeError::NoQuorum) });
                    let _ = answer.send(InFlight { replies: Some(refused), waiting });
                }
                announce_after(ANNOUNCE_RETRY)
            }
            Announced::TryAgain => self.announce(),
        }
    }

    fn propose_applied(&self, Applied { changes, waiting }: Applied) -> InFlight {
        let replies = (!changes.is_empty()).then(|| self.propose_changes(changes));
        InFlight { replies, waiting }
    }

    fn propose_changes(&self, changes: Vec<RouteChange>) -> Replies {
        let Identity { node, incarnation, .. } = self.identity;
        let commands = changes.chunks(CHANGES_PER_COMMAND).map(|changes| {
            let changes = changes.to_vec();
            Command::Route(RouteCommand::RouteBatch { node, incarnation, changes })
        });
        self.propose.propose(commands.collect())
    }

    /// Announces this run of the node with all its routes of now. The parts go one at a time, so that claims
    /// and heartbeats need not wait for all of them.
    fn announce(&self) -> Announcing {
        let (propose, parts) = (self.propose.clone(), self.replacement());
        Announcing::Waiting(Box::pin(async move {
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
        let all = self.routes.all();
        let parts = all.chunks(ROUTES_PER_PART).count().max(1);
        let mut chunks = all.chunks(ROUTES_PER_PART);
        let part = |part: usize| {
            let routes = chunks.next().unwrap_or_default().to_vec();
            Command::Route(RouteCommand::ReplaceNode {
                node: self.identity.node,
                incarnation: self.identity.incarnation,
                part: u32::try_from(part).unwrap_or(u32::MAX),
                last: part + 1 == parts,
                routes,
            })
        };
        (0..parts).map(part).collect()
    }
}

fn announce_after(pause: Duration) -> Announcing {
    Announcing::Waiting(Box::pin(async move {
        tokio::time::sleep(pause).await;
        Announced::TryAgain
    }))
}

fn shared_change(filter: &SharedFilter, members: u32) -> RouteChange {
    let (group, filter) = (filter.group.clone(), filter.filter.as_str().into());
    RouteChange::Shared { group, filter, members }
}

async fn outcome_of(announcing: &mut Announcing) -> Announced {
    match announcing {
        Announcing::Waiting(outcome) => outcome.await,
        Announcing::Done => std::future::pending().await,
    }
}

pub(crate) fn is_done(reply: &Reply) -> bool {
    matches!(reply, Reply::Route(RouteReply::Done { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_hears_of_the_first_and_the_last_worker_also_within_one_batch() {
        let routes = NodeRoutes::new();
        let op = |filter: &str, wanted| RouteOp::Plain { filter: filter.parse().unwrap(), wanted };
        let report = |worker, ops| {
            routes.report(RouteBatch { worker, batch: 1, ops });
            let mut news = Vec::new();
            routes.applied.take(&mut news);
            Applied::sum(&mut news).changes
        };
        let (add, remove) =
            (|f: &str| RouteChange::Add(f.into()), |f: &str| RouteChange::Remove(f.into()));
        let back_and_forth = vec![op("a", true), op("a", false), op("a", true), op("a", true)];
        assert_eq!(report(0, back_and_forth), [add("a"), remove("a"), add("a")]);
        assert_eq!(report(1, vec![op("a", true)]), []);
        assert_eq!(report(0, vec![op("a", false)]), []);
        assert_eq!(routes.all(), [add("a")]);
        assert_eq!(report(1, vec![op("a", false), op("b/+", true)]), [remove("a"), add("b/+")]);
        assert_eq!(routes.all(), [add("b/+")]);
    }
}
