//! The one owner of "which workers of this node want which filter".
//!
//! Workers report the first and last subscriber of a filter; they are summed up per node, in the
//! node's worker view at once. `announce` proposes the node's first and last to Raft.
//!
//! A cluster of one withholds the plain routes of sessions that end with their connection: nobody
//! else could use them, and they do not outlive the process (decision 22).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hashbrown::{HashMap, HashSet};
use left_right::ReadHandleFactory;
use parking_lot::Mutex;
use spanmq_state::MemberCount;
use spanmq_state::command::RouteChange;
use spanmq_topic::{SharedFilter, Subscription, TopicFilter};
use tokio::sync::Notify;

use super::interest::{InterestHub, Subscribed};
use super::view::{Members, View, ViewOp, ViewReader, ViewWriter, Workers, view};
use super::visibility::Proposed;
use crate::mailbox::Mailbox;

/// The kinds of sessions that subscribe to a filter on one worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WantedBy {
    /// Such as end with their connection.
    pub(crate) transient: bool,
    pub(crate) persistent: bool,
}

/// One change of what one worker wants.
#[derive(Debug, Clone)]
pub(crate) enum RouteOp {
    Plain {
        filter: TopicFilter,
        by: WantedBy,
    },
    /// The worker has so many members now.
    Shared {
        filter: Arc<SharedFilter>,
        members: u32,
        /// Of these, with a client that is connected.
        online: u32,
        /// One of them ends with its connection.
        has_transient: bool,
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
#[derive(Default)]
pub(crate) struct Applied {
    pub(super) changes: Vec<RouteChange>,
    /// They are proposed even without changes, so that they are answered after what was proposed before.
    pub(super) keeps_order: bool,
    pub(super) waiting: Vec<(u16, u64)>,
}

impl Applied {
    /// Several as one, with only the last change of each route. A session that resumes removes its
    /// routes and adds them again, and no other node may see the gap, however the sum is cut into entries.
    pub(super) fn sum(news: &mut Vec<Self>) -> Self {
        let mut all = Self::default();
        for Self { changes, keeps_order, waiting } in news.drain(..) {
            all.keeps_order |= keeps_order;
            all.changes.extend(changes);
            all.waiting.extend(waiting);
        }
        let mut seen = HashSet::with_capacity(all.changes.len());
        all.changes.reverse();
        all.changes.retain(|change| seen.insert(route_of(change)));
        all.changes.reverse();
        all
    }
}

/// The group, if any, and the filter.
fn route_of(change: &RouteChange) -> (Option<Arc<str>>, Arc<str>) {
    match change {
        RouteChange::Add(filter) | RouteChange::Remove(filter) => (None, filter.clone()),
        RouteChange::Shared { group, filter, .. } => (Some(group.clone()), filter.clone()),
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
    interest: Arc<InterestHub>,
    /// What is applied and not proposed yet, in the order of the sums.
    pub(super) applied: Mailbox<Applied>,
    /// The cluster may have forgotten this node's routes.
    pub(super) forgotten: Notify,
    /// What of it the cluster knows.
    pub(crate) proposed: Arc<Proposed>,
}

/// Whether the cluster is told the plain routes that only transient sessions have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Telling {
    Withheld,
    /// Changes are told, and the full set is on its way.
    Announcing,
    Told,
}

struct Sums {
    /// Also the sums of plain subscribers: a million filters need no second table.
    view: ViewWriter,
    shared: HashMap<Arc<SharedFilter>, Vec<Members>>,
    telling: Telling,
    /// Plain filters that only transient sessions want.
    only_transient: usize,
    /// The node's interest has these filters, and is told of changes.
    is_counted: bool,
}

/// What a batch means to others.
#[derive(Default)]
struct News {
    changes: Vec<RouteChange>,
    interest: Vec<Subscribed>,
}

impl NodeRoutes {
    pub(crate) fn new(interest: Arc<InterestHub>) -> Self {
        let (view, readers) = view();
        let (shared, telling) = (HashMap::new(), Telling::Told);
        let sums = Sums { view, shared, telling, only_transient: 0, is_counted: false };
        Self {
            sums: Mutex::new(sums),
            readers,
            interest,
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

    /// Applies what a worker's tick has changed. `retained`: messages on their way into the state.
    pub(crate) fn report(
        &self,
        RouteBatch { worker, batch, ops }: RouteBatch,
        retained: &AtomicU64,
    ) {
        let (mut news, mut unpublished) = (News::default(), HashMap::with_capacity(ops.len()));
        let mut sums = self.sums.lock();
        if !sums.is_counted && self.interest.is_counting() {
            // Of a home that has come here since the first count.
            self.interest.count_earlier(sums.begin_counting());
        }
        for op in ops {
            match op {
                RouteOp::Plain { filter, by } => {
                    let entry = unpublished.entry(filter.clone());
                    let workers = entry.or_insert_with(|| sums.view.workers_of(&filter));
                    let before = std::mem::replace(workers, with(*workers, worker, by));
                    sums.plain(filter, before, *workers, &mut news);
                }
                RouteOp::Shared { filter, members, online, has_transient } => {
                    let members = Members { worker, members, online, has_transient };
                    sums.shared(filter, members, &mut news);
                }
            }
        }
        sums.view.publish();
        // Within the lock: all see the changes in the same order.
        if !news.interest.is_empty() {
            self.interest.apply(news.interest);
        }
        // Those that were routed by the view before this one are to be found in the state.
        let keeps_order = sums.telling == Telling::Withheld && retained.load(Ordering::SeqCst) > 0;
        let waiting = vec![(worker, batch)];
        self.applied.send(Applied { changes: news.changes, keeps_order, waiting });
    }

    /// All routes that the cluster is to know of this node.
    pub(super) fn all(&self) -> Vec<RouteChange> {
        let sums = self.sums.lock();
        let mut all = Vec::new();
        sums.view.for_each_plain(|filter, workers| {
            if sums.is_told(workers) {
                all.push(RouteChange::Add(filter.clone().into()));
            }
        });
        all.extend(sums.shared.iter().map(|(filter, counts)| shared_change(filter, count(counts))));
        all
    }

    pub(super) fn set_telling(&self, telling: Telling) {
        self.sums.lock().telling = telling;
    }

    /// The plain routes that the cluster may not know.
    pub(crate) fn withheld(&self) -> Vec<TopicFilter> {
        let (sums, mut filters) = (self.sums.lock(), Vec::new());
        if sums.telling != Telling::Told {
            sums.view.for_each_plain(|filter, workers| {
                filters.extend(is_only_transient(workers).then(|| filter.clone()));
            });
        }
        filters
    }

    /// How many filters of this node the cluster does not know, neither for a shared group.
    pub(crate) fn withheld_count(&self) -> usize {
        let sums = self.sums.lock();
        if sums.telling != Telling::Withheld {
            return 0;
        }
        let of_groups = sums.shared.keys().map(|shared| &shared.filter);
        let known = of_groups.filter(|filter| is_only_transient(sums.view.workers_of(filter)));
        sums.only_transient - known.collect::<HashSet<_>>().len()
    }

    /// Adds what is wanted here to the node's interest, and from now on each change.
    pub(crate) fn count_interest(&self) {
        let filters = self.sums.lock().begin_counting();
        self.interest.count_earlier(filters);
    }
}

impl Sums {
    /// What transient sessions want, unless it is counted already.
    fn begin_counting(&mut self) -> Vec<Subscription> {
        let mut filters = Vec::new();
        if std::mem::replace(&mut self.is_counted, true) {
            return filters;
        }
        self.view.for_each_plain(|filter, workers| {
            filters.extend((workers.transient != 0).then(|| Subscription::Plain(filter.clone())));
        });
        let groups = self.shared.iter().filter(|(_, counts)| has_transient(counts));
        filters.extend(groups.map(|(filter, _)| Subscription::Shared(SharedFilter::clone(filter))));
        filters
    }

    fn is_told(&self, workers: Workers) -> bool {
        workers.persistent != 0 || (workers.transient != 0 && self.telling != Telling::Withheld)
    }

    fn plain(&mut self, filter: TopicFilter, before: Workers, after: Workers, news: &mut News) {
        if after == before {
            return;
        }
        match (self.is_told(before), self.is_told(after)) {
            (true, false) => news.changes.push(RouteChange::Remove(filter.clone().into())),
            (false, true) => news.changes.push(RouteChange::Add(filter.clone().into())),
            _ => {}
        }
        if self.is_counted && (before.transient == 0) != (after.transient == 0) {
            news.interest.push((Subscription::Plain(filter.clone()), after.transient != 0));
        }
        self.only_transient += usize::from(is_only_transient(after));
        self.only_transient -= usize::from(is_only_transient(before));
        self.view.append(ViewOp::Plain { filter, workers: after });
    }

    fn shared(&mut self, filter: Arc<SharedFilter>, now: Members, news: &mut News) {
        let counts = self.shared.entry(filter.clone()).or_default();
        let before = count(counts);
        let had_transient = has_transient(counts);
        counts.retain(|of| of.worker != now.worker);
        if now.members > 0 {
            // By number: the row of members is the same for all.
            counts.insert(counts.partition_point(|of| of.worker < now.worker), now);
        }
        let counts = counts.clone();
        let after = count(&counts);
        if after.all == 0 {
            self.shared.remove(&filter);
        }
        if after != before {
            news.changes.push(shared_change(&filter, after));
        }
        if self.is_counted && has_transient(&counts) != had_transient {
            news.interest
                .push((Subscription::Shared(SharedFilter::clone(&filter)), !had_transient));
        }
        self.view.append(ViewOp::Shared { filter, workers: counts });
    }
}

fn with(workers: Workers, worker: u16, by: WantedBy) -> Workers {
    let set = |set: u64, is_in: bool| set & !(1 << worker) | u64::from(is_in) << worker;
    Workers {
        transient: set(workers.transient, by.transient),
        persistent: set(workers.persistent, by.persistent),
    }
}

fn is_only_transient(workers: Workers) -> bool {
    workers.transient != 0 && workers.persistent == 0
}

fn has_transient(counts: &[Members]) -> bool {
    counts.iter().any(|of| of.has_transient)
}

fn count(workers: &[Members]) -> MemberCount {
    let (all, online) = (workers.iter().map(|of| of.members), workers.iter().map(|of| of.online));
    MemberCount { all: all.sum(), online: online.sum() }
}

fn shared_change(filter: &SharedFilter, members: MemberCount) -> RouteChange {
    let (group, filter) = (filter.group.clone(), filter.filter.as_str().into());
    RouteChange::Shared { group, filter, members: members.into() }
}

#[cfg(test)]
mod tests;
