//! The single owner of the mapping from filters to this node's subscribing workers.
//!
//! Each worker reports its first and last subscriber of a filter, and the node's worker view is
//! updated at once. When the node as a whole gains or loses a filter, `announce` proposes that to
//! Raft.
//!
//! A single-node cluster withholds the plain routes of transient sessions, which end with their
//! connection: no other node could use them, and they do not outlive the process (decision 22).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use left_right::ReadHandleFactory;
use parking_lot::Mutex;
use spanmq_hash::{HashMap, HashSet};
use spanmq_state::MemberCount;
use spanmq_state::command::RouteChange;
use spanmq_topic::{SharedFilter, Subscription, TopicFilter};
use tokio::sync::Notify;

use super::interest::{InterestHub, Subscribed};
use super::view::count;
use super::view::{Members, View, ViewOp, ViewReader, ViewWriter, Workers, view};
use crate::mailbox::Mailbox;

/// The kinds of sessions that subscribe to a filter on one worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WantedBy {
    /// Whether any subscriber's session ends with its connection.
    pub(crate) transient: bool,
    pub(crate) persistent: bool,
}

/// A change to the subscriptions of one worker.
#[derive(Debug, Clone)]
pub(crate) enum RouteOp {
    Plain {
        filter: TopicFilter,
        by: WantedBy,
    },
    /// Changes no route, but makes the batch's SUBACKs wait for all earlier proposals.
    Barrier,
    /// The worker's new member counts for a shared group.
    Shared {
        filter: Arc<SharedFilter>,
        members: u32,
        /// Number of members whose client is connected.
        online: u32,
        /// Whether any member's session ends with its connection.
        has_transient: bool,
        /// The group's subgroups, each with its number of members.
        subgroups: Vec<(Arc<SharedFilter>, u32)>,
    },
}

/// The route changes that one worker made in one tick.
#[derive(Debug)]
pub(crate) struct RouteBatch {
    pub(crate) worker: u16,
    /// The worker's increasing sequence number for this batch.
    pub(crate) batch: u64,
    pub(crate) ops: Vec<RouteOp>,
}

/// Route batches already applied to the node's own view, with the changes still to be proposed.
#[derive(Default)]
pub(crate) struct Applied {
    pub(super) changes: Vec<RouteChange>,
    /// Whether to send a Raft proposal even if no route changed, so that the SUBACKs of the new
    /// subscriptions wait until earlier proposals, such as retained messages, are applied.
    pub(super) keeps_order: bool,
    pub(super) waiting: Vec<(u16, u64)>,
}

impl Applied {
    /// Merges batches, keeping only the last change of each route. A resuming session removes its
    /// routes and adds them again, and no other node may see that gap, however the result is split
    /// into log entries.
    pub(super) fn sum(effects: &mut Vec<Self>) -> Self {
        let mut all = Self::default();
        for Self { changes, keeps_order, waiting } in effects.drain(..) {
            all.keeps_order |= keeps_order;
            all.changes.extend(changes);
            all.waiting.extend(waiting);
        }
        let mut seen = HashSet::with_capacity_and_hasher(all.changes.len(), <_>::default());
        all.changes.reverse();
        all.changes.retain(|change| seen.insert(route_of(change)));
        all.changes.reverse();
        all
    }
}

/// The key of a route: its shared group, if any, and its filter.
fn route_of(change: &RouteChange) -> (Option<Arc<str>>, Arc<str>) {
    match change {
        RouteChange::Add(filter) | RouteChange::Remove(filter) => (None, filter.clone()),
        RouteChange::Shared { group, filter, .. } => (Some(group.clone()), filter.clone()),
    }
}

/// The subscriptions of all workers of this node, and the view that the workers route by.
///
/// Workers report on their own threads, under one lock. A subscription is therefore in the node's
/// view by the end of the tick that read it, however long Raft takes. Publishing the view waits for
/// at most one topic match on another worker.
pub(crate) struct NodeRoutes {
    sums: Mutex<Sums>,
    readers: ReadHandleFactory<View>,
    interest: Arc<InterestHub>,
    /// Changes applied to the node's view but not yet proposed, in the order of application.
    pub(super) applied: Mailbox<Applied>,
    /// Notified when the cluster may have dropped this node's routes.
    pub(super) forgotten: Notify,
}

/// Whether this node announces to the cluster the non-shared filters whose only subscribers are
/// sessions that end with their connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RouteSharing {
    Withheld,
    /// Route changes are proposed to Raft, but the announcement of the full route set has not
    /// finished.
    Announcing,
    Complete,
}

struct Sums {
    /// The view that maps each filter to its subscribing workers. It is also the only record of
    /// non-shared subscriptions, to avoid a second table with up to a million filters.
    view: ViewWriter,
    shared: HashMap<Arc<SharedFilter>, Vec<Members>>,
    sharing: RouteSharing,
    /// Number of non-shared filters whose only subscribers are sessions that end with their
    /// connection.
    only_transient: usize,
    /// Whether this home has registered its filters with the `InterestHub`, which tells links what
    /// local clients subscribe to. If so, it must also report each change.
    is_counted: bool,
}

/// The results of one worker's batch of subscription changes: route changes to propose to Raft, and
/// filter changes to report to links.
#[derive(Default)]
struct BatchEffects {
    changes: Vec<RouteChange>,
    interest: Vec<Subscribed>,
}

impl NodeRoutes {
    pub(crate) fn new(interest: Arc<InterestHub>) -> Self {
        let (view, readers) = view();
        let (shared, sharing) = (HashMap::default(), RouteSharing::Complete);
        let sums = Sums { view, shared, sharing, only_transient: 0, is_counted: false };
        Self {
            sums: Mutex::new(sums),
            readers,
            interest,
            applied: Mailbox::new(),
            forgotten: Notify::new(),
        }
    }

    /// Requests a new announcement of the full route set, because the cluster may have dropped it.
    pub(crate) fn forgotten(&self) {
        self.forgotten.notify_one();
    }

    /// Creates one thread's reader of the view that maps filters to subscribing workers.
    pub(crate) fn reader(&self) -> ViewReader {
        ViewReader::new(&self.readers)
    }

    /// Applies the route changes of a worker's tick. `retained` is the number of retained messages
    /// that are not yet applied to the replicated state.
    pub(crate) fn report(
        &self,
        RouteBatch { worker, batch, ops }: RouteBatch,
        retained: &AtomicU64,
    ) {
        let (mut effects, mut unpublished) =
            (BatchEffects::default(), HashMap::with_capacity_and_hasher(ops.len(), <_>::default()));
        let mut sums = self.sums.lock();
        if !sums.is_counted && self.interest.is_counting() {
            // This home started after links began to track filters, so register its filters now.
            self.interest.count_earlier(sums.begin_counting());
        }
        let mut has_barrier = false;
        for op in ops {
            match op {
                RouteOp::Barrier => has_barrier = true,
                RouteOp::Plain { filter, by } => {
                    let entry = unpublished.entry(filter.clone());
                    let workers = entry.or_insert_with(|| sums.view.workers_of(&filter));
                    let before = std::mem::replace(workers, with(*workers, worker, by));
                    sums.plain(filter, before, *workers, &mut effects);
                }
                RouteOp::Shared { filter, members, online, has_transient, subgroups } => {
                    let members = Members { worker, members, online, has_transient };
                    sums.shared(filter, members, &mut effects);
                    for (filter, online) in subgroups {
                        // Without `has_transient`, links do not learn of the subgroup.
                        let members =
                            Members { worker, members: online, online, has_transient: false };
                        sums.shared(filter, members, &mut effects);
                    }
                }
            }
        }
        sums.view.publish();
        // Report the filter changes to links while holding the lock, so that all links see them in
        // the same order.
        if !effects.interest.is_empty() {
            self.interest.apply(effects.interest);
        }
        // Make the SUBACK wait for uncommitted retained messages. They were routed before this
        // subscription existed, so the subscriber can only get them from the retained store.
        let keeps_order = has_barrier
            || sums.sharing == RouteSharing::Withheld && retained.load(Ordering::SeqCst) > 0;
        let waiting = vec![(worker, batch)];
        self.applied.send(Applied { changes: effects.changes, keeps_order, waiting });
    }

    /// All routes of this node that the cluster should know.
    pub(super) fn all(&self) -> Vec<RouteChange> {
        let sums = self.sums.lock();
        let mut all = Vec::new();
        sums.view.for_each_plain(|filter, workers| {
            if sums.is_announced(workers) {
                all.push(RouteChange::Add(filter.clone().into()));
            }
        });
        all.extend(sums.shared.iter().map(|(filter, counts)| shared_change(filter, count(counts))));
        all
    }

    pub(super) fn set_sharing(&self, sharing: RouteSharing) {
        self.sums.lock().sharing = sharing;
    }

    /// The non-shared filters that the cluster may not know yet, because a single node does not
    /// announce those whose subscribers' sessions all end with their connection.
    ///
    /// Reads one [part](spanmq_topic::FilterTable::part) of them, and copies those that `keep`
    /// selects. `keep` runs under the lock that subscribing needs.
    pub(crate) fn withheld(
        &self,
        part: usize,
        mut keep: impl FnMut(&str) -> bool,
    ) -> Vec<TopicFilter> {
        let (sums, mut filters) = (self.sums.lock(), Vec::new());
        if sums.sharing != RouteSharing::Complete {
            sums.view.for_each_of_part(part, |filter, workers| {
                if is_only_transient(workers) && keep(filter.as_str()) {
                    filters.push(filter.clone());
                }
            });
        }
        filters
    }

    /// Whether `filter` is among the [withheld](Self::withheld) ones.
    pub(crate) fn withholds(&self, filter: &TopicFilter) -> bool {
        let sums = self.sums.lock();
        sums.sharing != RouteSharing::Complete && is_only_transient(sums.view.workers_of(filter))
    }

    /// Number of filters that this node has not announced because their subscribers' sessions all
    /// end with their connection. Excludes those that the cluster knows through a shared group.
    pub(crate) fn withheld_count(&self) -> usize {
        let sums = self.sums.lock();
        if sums.sharing != RouteSharing::Withheld {
            return 0;
        }
        let of_groups = sums.shared.keys().map(|shared| &shared.filter);
        let known = of_groups.filter(|filter| is_only_transient(sums.view.workers_of(filter)));
        sums.only_transient - known.collect::<HashSet<_>>().len()
    }

    /// Starts reporting this home's subscription filters to links, through the `InterestHub`: the
    /// current ones now, and every change from then on.
    pub(crate) fn count_interest(&self) {
        let filters = self.sums.lock().begin_counting();
        self.interest.count_earlier(filters);
    }
}

impl Sums {
    /// Marks this home as reporting its subscription filters to links. Returns the filters of its
    /// non-persistent sessions, or an empty list if it was already reporting.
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

    fn is_announced(&self, workers: Workers) -> bool {
        workers.persistent != 0
            || (workers.transient != 0 && self.sharing != RouteSharing::Withheld)
    }

    fn plain(
        &mut self,
        filter: TopicFilter,
        before: Workers,
        after: Workers,
        effects: &mut BatchEffects,
    ) {
        if after == before {
            return;
        }
        match (self.is_announced(before), self.is_announced(after)) {
            (true, false) => effects.changes.push(RouteChange::Remove(filter.clone().into())),
            (false, true) => effects.changes.push(RouteChange::Add(filter.clone().into())),
            _ => {}
        }
        if self.is_counted && (before.transient == 0) != (after.transient == 0) {
            effects.interest.push((Subscription::Plain(filter.clone()), after.transient != 0));
        }
        self.only_transient += usize::from(is_only_transient(after));
        self.only_transient -= usize::from(is_only_transient(before));
        self.view.append(ViewOp::Plain { filter, workers: after });
    }

    fn shared(&mut self, filter: Arc<SharedFilter>, now: Members, effects: &mut BatchEffects) {
        let counts = self.shared.entry(filter.clone()).or_default();
        let before = count(counts);
        let had_transient = has_transient(counts);
        counts.retain(|of| of.worker != now.worker);
        if now.members > 0 {
            // Sort by worker number, so that all workers see the members in the same order.
            counts.insert(counts.partition_point(|of| of.worker < now.worker), now);
        }
        let counts = counts.clone();
        let after = count(&counts);
        if after.all == 0 {
            self.shared.remove(&filter);
        }
        if after != before {
            effects.changes.push(shared_change(&filter, after));
        }
        if self.is_counted && has_transient(&counts) != had_transient {
            effects
                .interest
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

fn shared_change(filter: &SharedFilter, members: MemberCount) -> RouteChange {
    let (group, filter) = (filter.group.clone(), filter.filter.as_str().into());
    RouteChange::Shared { group, filter, members: members.into() }
}

#[cfg(test)]
mod tests;
