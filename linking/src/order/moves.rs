//! Keeps each publisher's order through a planned move.
//!
//! A publisher's earlier messages stay in the buffer of the node that its home has left. Before the
//! move, that node stores a *mark* in Raft for each class with unacknowledged messages. The other
//! nodes hold back what they receive after the mark's date, until the node has sent those messages and
//! removes the mark. Each node waits only for older messages, so two never wait for each other.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_state::command::{ClusterCommand, DATES_LEVEL};
use spanmq_state::{Command, Millis, State, portions};

use super::{Front, PERIOD};
use crate::Linking;
use crate::context::Common;
use crate::marks::Mark;

/// Added to a mark's date, because two clocks are read to convert it, each in whole milliseconds.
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
        if registry.all().is_empty()
            || ports.cluster.get(|it| it.cluster().features()) < DATES_LEVEL
        {
            return;
        }
        // An empty batch is answered after all earlier ones were appended.
        let (sender, appended) = tokio::sync::oneshot::channel();
        store.append(0, Box::new(|_| ()), Box::new(|outcomes| drop(sender.send(outcomes))));
        let _ = tokio::time::timeout(STOP_LIMIT, appended).await;
        let (until_ms, mut marks) = (ports.cluster.date_ms() + ROUNDING_MS, Vec::new());
        for state in registry.all() {
            let link: Arc<str> = state.entry.read().config.name.as_str().into();
            let Some(buffer) = state.buffer.read().clone() else { continue };
            let mark = |class| Mark { link: link.clone(), class, node: *node_id, until_ms };
            marks.extend(buffer.lock().waiting_classes().map(mark));
        }
        put(&self.common, marks, true).await;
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
    common.ports.cluster.get(|state| common.registry.marks.read(common.node_id, state));
}

async fn put(common: &Common, marks: Vec<Mark>, is_set: bool) {
    let put = |mark: &Mark| {
        let value = is_set.then(|| "true".into());
        Command::Cluster(ClusterCommand::PutSetting { key: mark.key().into(), value })
    };
    for commands in portions(Vec::from_iter(marks.iter().map(put))) {
        // Without a quorum the move fails too, and a removal is tried again.
        let _ = common.ports.learnt.propose(commands).await;
        read(common);
    }
}

fn can_send(common: &Common, link: &str) -> bool {
    common.registry.get(link).is_some_and(|state| {
        state.status.can_send() && !state.entry.read().paused && state.used_up_volume().is_none()
    })
}

/// Removes this node's marks once their messages are sent, until the node stops.
pub(crate) async fn remove_own(common: Common) {
    let marks = &common.registry.marks;
    loop {
        let (own, mut sent) = (marks.list(false), Vec::new());
        if own.is_empty() {
            marks.changed.notified().await;
        }
        let pause =
            if own.iter().any(|it| can_send(&common, &it.link)) { OWN_PERIOD } else { PERIOD };
        for mark in own {
            let front = Front::of(&common, mark.node, &mark.link, &mark.class).await;
            sent.extend(front.is_some_and(|it| it.has_passed(mark.until_ms)).then_some(mark));
        }
        put(&common, sent, false).await;
        tokio::time::sleep(pause).await;
    }
}

/// Removes the marks of other nodes whose backlog has not moved for `lost_after`, although this node
/// could send. Also removes those of links that are no longer enabled. Runs until the node stops.
pub(crate) async fn remove_stalled(common: Common, lost_after: Duration) {
    let mut moved = HashMap::<Mark, (Option<u64>, Instant)>::new();
    loop {
        tokio::time::sleep(PERIOD * 4).await;
        let (mut earlier, mut over) = (std::mem::take(&mut moved), Vec::new());
        let (own, others) = (common.registry.marks.list(false), common.registry.marks.list(true));
        let mut silent = Vec::new();
        for mark in own.into_iter().chain(others) {
            let is_alive = |state: &State| {
                let is_enabled = state.links().get(&mark.link).is_some_and(|link| link.enable);
                is_enabled && state.cluster().member(mark.node).is_some()
            };
            if !common.ports.cluster.get(is_alive) {
                over.push(mark);
            } else if mark.node != common.node_id && can_send(&common, &mark.link) {
                let front = match silent.contains(&mark.node) {
                    true => None,
                    false => Front::of(&common, mark.node, &mark.link, &mark.class).await,
                };
                silent.extend(front.is_none().then_some(mark.node));
                let progress = front.map(|it| it.progress);
                let same =
                    earlier.remove(&mark).filter(|it| it.0 == progress || progress.is_none());
                let (progress, since) = same.unwrap_or((progress, Instant::now()));
                if since.elapsed() >= lost_after {
                    let (link, node) = (&*mark.link, mark.node);
                    tracing::warn!(
                        link,
                        node,
                        "another node's backlog does not move, so later messages no longer wait for it"
                    );
                    over.push(mark);
                } else {
                    moved.insert(mark, (progress, since));
                }
            }
        }
        put(&common, over, false).await;
    }
}
