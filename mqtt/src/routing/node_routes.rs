//! The one owner of "which workers of this node want which filter".
//!
//! Workers report the first and last subscriber of a filter; they are summed up per node, in the
//! node's worker view at once. `announce` proposes the node's first and last to Raft.

use std::sync::Arc;

use hashbrown::HashMap;
use left_right::ReadHandleFactory;
use parking_lot::Mutex;
use spanmq_state::command::RouteChange;
use spanmq_topic::{SharedFilter, TopicFilter};
use tokio::sync::Notify;

use super::view::{Members, View, ViewOp, ViewReader, ViewWriter, WorkerSet, view};
use super::visibility::Proposed;
use crate::mailbox::Mailbox;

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

/// The changes of one worker's tick.
#[derive(Debug)]
pub(crate) struct RouteBatch {
    pub(crate) worker: u16,
    /// Number of this batch on that worker; grows.
    pub(crate) batch: u64,
    pub(crate) ops: Vec<RouteOp>,
}

/// Batches that the node's own view shows already, and what the cluster does not know of them yet.
pub(crate) struct Applied {
    pub(super) changes: Vec<RouteChange>,
    pub(super) waiting: Vec<(u16, u64)>,
}

impl Applied {
    /// Several as one proposal, in their order.
    pub(super) fn sum(news: &mut Vec<Self>) -> Self {
        let mut all = Self { changes: Vec::new(), waiting: Vec::with_capacity(news.len()) };
        for Self { changes, waiting } in news.drain(..) {
            all.changes.extend(changes);
            all.waiting.extend(waiting);
        }
        all
    }
}

/// What the node wants: sums over its workers, and the view that its workers route by.
///
/// Workers report on their own threads, under one lock: a subscription is in the node's view when
/// the tick that read it ends, however long the rest takes. Publishing the view waits as long as
/// one match of another worker.
pub(crate) struct NodeRoutes {
    sums: Mutex<Sums>,
    readers: ReadHandleFactory<View>,
    /// What is applied and not proposed yet, in the order of the sums.
    pub(super) applied: Mailbox<Applied>,
    /// The cluster may have forgotten this node's routes.
    pub(super) forgotten: Notify,
    /// What of it the cluster knows.
    pub(crate) proposed: Arc<Proposed>,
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
            proposed: Arc::default(),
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

    /// Applies what a worker's tick has changed.
    pub(crate) fn report(&self, RouteBatch { worker, batch, ops }: RouteBatch) {
        let (mut changes, mut unpublished) =
            (Vec::with_capacity(ops.len()), HashMap::with_capacity(ops.len()));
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
    pub(super) fn all(&self) -> Vec<RouteChange> {
        let sums = self.sums.lock();
        let mut all = Vec::new();
        sums.view.for_each_plain(|filter| all.push(RouteChange::Add(filter.clone().into())));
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
            changes.push(RouteChange::Remove(filter.clone().into()));
        } else if before == 0 {
            changes.push(RouteChange::Add(filter.clone().into()));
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

fn shared_change(filter: &SharedFilter, members: u32) -> RouteChange {
    let (group, filter) = (filter.group.clone(), filter.filter.as_str().into());
    RouteChange::Shared { group, filter, members }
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
