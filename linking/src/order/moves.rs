//! Keeps each publisher's order through a planned move.
//!
//! A publisher's earlier messages stay in the buffer of the node that its home has left. Before the
//! move, that node stores a *mark* in Raft for each class with unacknowledged messages. The other
//! nodes hold back what they receive after the mark's date, until the node has sent those messages and
//! removes the mark. Each node waits only for older messages, so two never wait for each other.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use spanmq_state::{Command, Millis, NodeId, State, portions};

use super::receipts::{Receipt, obsolete_receipts, receipts};
use super::{Front, PERIOD};
use crate::Linking;
use crate::buffer::LinkBuffer;
use crate::context::Common;
use crate::marks::{Cause, Mark};

/// Added to a mark's date, because two clocks are read for it, each in whole milliseconds.
const ROUNDING_MS: Millis = 2;
/// The interval at which a node checks whether it can remove its marks.
const OWN_PERIOD: Duration = Duration::from_millis(20);
/// How long a node that is stopping tries to send its marked messages.
const STOP_LIMIT: Duration = Duration::from_secs(1);

impl Linking {
    /// Call this when the cluster's settings may have changed.
    pub fn settings_changed(&self) {
        read(&self.common);
        self.follow_traces();
    }

    /// Makes the other nodes wait for the messages that are in this node's buffers now. Call it in a
    /// planned move, after the home's clients were disconnected and before another node serves them.
    pub async fn mark_backlogs(&self) {
        let Common { ports, registry, store, node_id, .. } = &self.common;
        if registry.all().is_empty() {
            return;
        }
        // An empty batch is answered after all earlier ones were appended.
        let (sender, appended) = tokio::sync::oneshot::channel();
        store.append(0, Box::new(|_| ()), Box::new(|outcomes| drop(sender.send(outcomes))));
        let _ = tokio::time::timeout(STOP_LIMIT, appended).await;
        // Messages without a logical time are dated by the expiry clock.
        let now_ms = ports.cluster.date_ms().max(spanmq_clock::expiry_clock_ms()) + ROUNDING_MS;
        let (until_ms, mut marks) = (ports.cluster.get(|it| Mark::next_ms(it, now_ms)), Vec::new());
        for state in registry.all() {
            let link: Arc<str> = state.entry.read().config.name.as_str().into();
            let Some(buffer) = state.buffer.read().clone() else { continue };
            let (node, cause) = (*node_id, Cause::Move);
            let mark = |class| Mark { link: link.clone(), class, node, until_ms, cause };
            marks.extend(buffer.lock().waiting_classes().map(mark));
        }
        propose(&self.common, ports.cluster.get(|it| Mark::set_new(it, &marks))).await;
    }

    /// Waits briefly until this node has sent its marked messages, so that the other nodes need not
    /// wait for its restart.
    pub(crate) async fn send_marked(&self) {
        let (common, until) = (&self.common, Instant::now() + STOP_LIMIT);
        let is_moving = |mark: &Mark| can_send(common, &mark.link);
        while common.registry.marks.list(false).iter().any(is_moving) && Instant::now() < until {
            tokio::time::sleep(OWN_PERIOD).await;
        }
    }
}

pub(super) fn read(common: &Common) {
    common.ports.cluster.get(|state| {
        common.registry.marks.read(common.node_id, state);
        if receipts(state, common.node_id).next().is_some() {
            common.registry.marks.changed.notify_one();
        }
    });
}

/// Changes marks, and returns whether that was committed. Without a quorum a move fails too, and all
/// other changes are tried again.
pub(super) async fn propose(common: &Common, commands: Vec<Command>) -> bool {
    for commands in portions(commands) {
        let is_committed = common.ports.learnt.propose(commands).await.is_ok();
        read(common);
        if !is_committed {
            return false;
        }
    }
    true
}

pub(super) fn can_send(common: &Common, link: &str) -> bool {
    common.registry.get(link).is_some_and(|state| {
        state.status.can_send() && !state.entry.read().paused && state.used_up_volume().is_none()
    })
}

/// Keeps this node's marks in force until the primary of its first home has compared the buffers with
/// their copies. Runs once, when the node starts.
pub(crate) async fn mark_restart(common: Common) {
    let cluster = &common.ports.cluster;
    let marks = || cluster.get(|state| Mark::of_restart(state, common.node_id));
    // Without a lease, the state can lack the last marks of the previous run.
    while !(cluster.has_lease() && propose(&common, marks().iter().map(Mark::set).collect()).await)
    {
        tokio::time::sleep(PERIOD).await;
    }
    common.registry.marks.restart_marked();
    read(&common);
}

/// Removes this node's marks once their messages are sent, until the node stops.
pub(crate) async fn remove_own(common: Common) {
    let marks = &common.registry.marks;
    loop {
        let (own, mut sent) = (marks.removable(), Vec::new());
        if skip_recovered(&common).await && own.is_empty() {
            marks.changed.notified().await;
        }
        let pause =
            if own.iter().any(|it| can_send(&common, &it.link)) { OWN_PERIOD } else { PERIOD };
        for mark in own {
            let buffer = common.registry.get(&mark.link).and_then(|it| it.buffer.read().clone());
            let is_sent = buffer.is_some_and(|it| !it.lock().has_until(&mark.class, mark.until_ms));
            sent.extend(is_sent.then(|| mark.remove()));
        }
        propose(&common, sent).await;
        tokio::time::sleep(pause).await;
    }
}

/// Removes the marks whose backlog has not moved for `lost_after`, although this node could send. Also
/// removes those of links that were deleted, and of backlogs that are gone. Runs until the node stops.
pub(crate) async fn remove_stalled(common: Common, lost_after: Duration) {
    let mut moved = HashMap::<Mark, (Option<u64>, Instant)>::new();
    loop {
        tokio::time::sleep(PERIOD * 4).await;
        let (mut earlier, mut over) = (std::mem::take(&mut moved), Vec::new());
        let (own, others) = (common.registry.marks.list(false), common.registry.marks.list(true));
        let (all, mut silent) = ([own, others].concat(), Vec::new());
        let failures = all.iter().filter(|it| it.cause != Cause::Move);
        let failed = HashSet::<_>::from_iter(failures.map(|it| (&it.link, it.node)));
        for mark in &all {
            let has_failed = failed.contains(&(&mark.link, mark.node));
            let senders = common.ports.cluster.get(|state| senders(state, mark, has_failed));
            let Some(senders) = senders else {
                over.push(mark.remove());
                continue;
            };
            if can_send(&common, &mark.link) {
                let progress = progress(&common, mark, senders, &mut silent).await;
                let same = earlier.remove(mark).filter(|it| it.0 == progress || progress.is_none());
                let (progress, since) = same.unwrap_or((progress, Instant::now()));
                if since.elapsed() >= lost_after {
                    let (link, node) = (&*mark.link, mark.node);
                    tracing::warn!(
                        link,
                        node,
                        "a node's backlog does not move, so later messages no longer wait for it"
                    );
                    over.push(mark.remove());
                } else {
                    moved.insert(mark.clone(), (progress, since));
                }
            }
        }
        over.extend(common.ports.cluster.get(obsolete_receipts));
        propose(&common, over).await;
    }
}

/// The nodes that may send the backlog of a mark: its own, and after a failure or its removal the one with
/// its copies. `None` if the backlog is gone.
fn senders(state: &State, mark: &Mark, has_failed: bool) -> Option<Vec<NodeId>> {
    let cluster = state.cluster();
    state.links().get(&mark.link)?;
    let (is_member, home) = (cluster.member(mark.node).is_some(), cluster.home(mark.node));
    let recoverer = home.filter(|_| has_failed || !is_member).map(|home| home.server);
    let nodes = [mark.node].into_iter().chain(recoverer.filter(|it| *it != mark.node));
    // The first home of a removed node may have yet to fail over.
    let has_copies =
        home.is_some_and(|it| if it.server == mark.node { it.has_mirrors() } else { has_failed });
    let senders = nodes.filter(|it| cluster.member(*it).is_some());
    (is_member || has_copies).then(|| senders.collect())
}

/// A number that changes while one of `senders` sends the class of `mark`; `None` if none answers. Nodes
/// that are `silent` are not asked again.
async fn progress(
    common: &Common,
    mark: &Mark,
    senders: Vec<NodeId>,
    silent: &mut Vec<NodeId>,
) -> Option<u64> {
    let mut sum = None::<u64>;
    for node in senders {
        if !silent.contains(&node) {
            match Front::of(common, node, &mark.link, &mark.class).await {
                Some(front) => sum = Some(front.progress.wrapping_add(sum.unwrap_or(0))),
                None => silent.push(node),
            }
        }
    }
    sum
}

/// Skips what others have recovered from a buffer that has just been opened, before it sends anything.
pub(crate) fn skip_at_start(common: &Common, link: &str, buffer: &mut LinkBuffer) {
    let all = common.ports.cluster.get(|it| Vec::from_iter(receipts(it, common.node_id)));
    // The rest of the buffer must wait for the marks that were set together with these.
    read(common);
    all.iter().filter(|it| *it.source.link == *link).for_each(|it| _ = it.skip(buffer));
}

/// Skips what others have recovered from this node's buffers, and removes those records. Returns whether none
/// is left.
async fn skip_recovered(common: &Common) -> bool {
    let all = common.ports.cluster.get(|it| Vec::from_iter(receipts(it, common.node_id)));
    if all.is_empty() {
        return true;
    }
    read(common);
    let (registry, count) = (common.registry.clone(), all.len());
    let skip = move |it: Receipt| {
        let state = registry.get(&it.source.link)?;
        let skipped = it.skip(&mut state.buffer.read().clone()?.lock());
        // They count as matched on the node that sends them.
        let less = |matched: u64| Some(matched.saturating_sub(skipped));
        let _ = state.status.matched.try_update(Ordering::Relaxed, Ordering::Relaxed, less);
        Some(it.remove())
    };
    let done = spanmq_host::blocking(|| Vec::from_iter(all.into_iter().filter_map(skip))).await;
    let is_all = done.len() == count;
    propose(common, done).await && is_all
}
