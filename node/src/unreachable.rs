//! Alarms about members that are unreachable or cannot catch up, and about missing session copies.
//! The leader raises and clears them, because such a member cannot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_raft::RaftNode;
use spanmq_state::command::AlarmCommand;
use spanmq_state::{Alarm, AlarmKind, Command, NodeId, State};
use spanmq_supervisor::{Supervisor, next_tick};

use crate::homes::Homes;

const PERIOD: Duration = Duration::from_secs(1);
/// Delay before an alarm is raised, so that a normal restart raises none.
const GRACE: Duration = Duration::from_secs(10);

/// A condition that raises an alarm about a member.
#[derive(Clone, Copy)]
struct Cause {
    kind: AlarmKind,
    reason: &'static str,
    message: &'static str,
}

impl Cause {
    /// This cause, in the words that fit `node`.
    fn of(self, state: &State, node: NodeId) -> Self {
        let needs_upgrade = state.cluster().member(node).is_some_and(|it| it.needs_upgrade());
        if needs_upgrade && self.kind == UNREACHABLE.kind { NOT_UPGRADED } else { self }
    }
}

const UNREACHABLE: Cause = Cause {
    kind: AlarmKind::MemberUnreachable,
    reason: "unreachable",
    message: "the member does not answer on its cluster port: start it again, fix its network, or \
              remove it from the cluster",
};
/// Replaces [`UNREACHABLE`] for a member that needs an upgrade. It may be running, and have the only
/// copy of some queues.
const NOT_UPGRADED: Cause = Cause {
    message: "the member has not been upgraded, and its release cannot share this cluster: install \
              the release of the other members there, and keep its data folder",
    ..UNREACHABLE
};
const NO_ROOM: Cause = Cause {
    kind: AlarmKind::DiskFull,
    reason: "no_room_for_snapshot",
    message: "the member's disk has no room for the snapshot that it needs to catch up: free some \
              space there; its log says how much",
};
const COPIES_MISSING: Cause = Cause {
    kind: AlarmKind::SessionCopiesMissing,
    reason: "too_few_copies",
    message: "sessions on this node have fewer copies than `session.copies` asks for; `spanmq cluster \
              status` says which are missing, and why",
};

/// Tracks since when an alarm's condition, such as being unreachable, has applied to each member,
/// as seen by this leader.
#[derive(Debug, Default)]
struct Unreachable {
    since: BTreeMap<NodeId, Instant>,
}

impl Unreachable {
    /// Returns the nodes whose alarm must be raised, and the nodes whose alarm must be cleared.
    fn check(
        &mut self,
        now: Instant,
        silent: &BTreeSet<NodeId>,
        alarmed: &BTreeSet<NodeId>,
    ) -> (Vec<NodeId>, Vec<NodeId>) {
        self.since.retain(|node, _| silent.contains(node));
        for node in silent {
            self.since.entry(*node).or_insert(now);
        }
        let lasts = |since: Instant| now.saturating_duration_since(since) >= GRACE;
        let long = self.since.iter().filter(|(_, since)| lasts(**since)).map(|(node, _)| *node);
        let raise = long.filter(|node| !alarmed.contains(node)).collect();
        (raise, alarmed.difference(silent).copied().collect())
    }
}

/// Starts the tasks that raise and clear these alarms, until the node stops.
pub(crate) fn watch(raft: &RaftNode, homes: &Arc<Homes>, supervisor: &Supervisor) {
    let node = raft.clone();
    supervisor.spawn("members away", move || monitor(node.clone(), UNREACHABLE, silent));
    let node = raft.clone();
    supervisor.spawn("members without room", move || {
        monitor(node.clone(), NO_ROOM, RaftNode::members_without_room)
    });
    let node = raft.clone();
    supervisor.spawn("alarms of former members", move || clear_former(node.clone()));
    let (node, homes) = (raft.clone(), homes.clone());
    supervisor.spawn("copies away", move || {
        let homes = homes.clone();
        monitor(node.clone(), COPIES_MISSING, move |_| homes.short_of_copies())
    });
}

async fn monitor(raft: RaftNode, cause: Cause, affected: impl Fn(&RaftNode) -> BTreeSet<NodeId>) {
    let mut unreachable = Unreachable::default();
    loop {
        next_tick(PERIOD).await;
        if !raft.is_leader() {
            unreachable = Unreachable::default();
            continue;
        }
        let (raise, end) =
            unreachable.check(Instant::now(), &affected(&raft), &alarmed_nodes(&raft, cause));
        let raise = Vec::from_iter(raise.into_iter().map(|it| (it, cause.of(&raft.state(), it))));
        for (node, cause) in &raise {
            tracing::warn!(node, alarm = cause.kind.name(), "{}", cause.message);
        }
        let commands: Vec<Command> = raise
            .into_iter()
            .map(|(node, cause)| activate(node, cause))
            .chain(end.into_iter().map(|node| deactivate(node, cause)))
            .collect();
        if !commands.is_empty() {
            // Ignore a failure, such as a missing quorum: the next check proposes the alarm changes
            // again.
            let _ = raft.propose(commands).await;
        }
    }
}

/// Clears the alarms that members have left behind when they were removed.
async fn clear_former(raft: RaftNode) {
    loop {
        next_tick(PERIOD).await;
        if !raft.is_leader() {
            continue;
        }
        let admitted: Vec<_> = raft.status().members.iter().map(|it| it.id).collect();
        let commands = ends_for_former(&raft.state(), &admitted);
        if !commands.is_empty() {
            // Ignore a failure: the next check proposes them again.
            let _ = raft.propose(commands).await;
        }
    }
}

/// A joining node is `admitted` to Raft before the replicated state has a record of it.
fn ends_for_former(state: &State, admitted: &[NodeId]) -> Vec<Command> {
    let is_former = |it: &&Alarm| {
        it.node != 0 && !admitted.contains(&it.node) && state.cluster().member(it.node).is_none()
    };
    let end = |it: &Alarm| {
        let (name, at_ms) = (it.name.clone(), spanmq_clock::wall_ms());
        Command::Alarm(AlarmCommand::Deactivate { name, node: it.node, at_ms })
    };
    state.alarms().standing().filter(is_former).map(end).collect()
}

/// Describes each path from this node that a detour replaces.
pub(crate) fn broken_paths(raft: &RaftNode) -> Vec<String> {
    let describe = |(to, via)| {
        let state = raft.state();
        let name = |node| Some(state.cluster().member(node)?.name.clone());
        Some(format!("from {} to {}, now through {}", name(raft.id())?, name(to)?, name(via)?))
    };
    raft.peers().detours().into_iter().filter_map(describe).collect()
}

fn silent(raft: &RaftNode) -> BTreeSet<NodeId> {
    let members = raft.status().members;
    members.iter().filter(|member| !member.reachable).map(|member| member.id).collect()
}

/// Returns the nodes for which the alarm is active.
fn alarmed_nodes(raft: &RaftNode, cause: Cause) -> BTreeSet<NodeId> {
    let state = raft.state();
    let mine = state.alarms().standing().filter(|alarm| &*alarm.name == cause.kind.name());
    mine.map(|alarm| alarm.node).collect()
}

fn activate(node: NodeId, cause: Cause) -> Command {
    let details = serde_json::json!({ "resource_id": cause.kind.name(), "reason": cause.reason });
    let (message, details) = (cause.message.into(), details.to_string().into());
    Command::Alarm(AlarmCommand::Activate {
        name: cause.kind.name().into(),
        node,
        message,
        details,
        at_ms: spanmq_clock::wall_ms(),
    })
}

fn deactivate(node: NodeId, cause: Cause) -> Command {
    Command::Alarm(AlarmCommand::Deactivate {
        name: cause.kind.name().into(),
        node,
        at_ms: spanmq_clock::wall_ms(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_of_a_joining_node_ends_only_when_that_is_removed() {
        let mut state = State::default();
        state.apply(
            1,
            &spanmq_state::Batch::new(vec![activate(4, UNREACHABLE)]),
            &mut spanmq_state::Changes::default(),
        );
        assert!(ends_for_former(&state, &[1, 4]).is_empty());
        assert_eq!(ends_for_former(&state, &[1]).len(), 1);
    }

    #[test]
    fn alarm_is_raised_after_ten_seconds_unreachable_and_cleared_on_return() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let (nobody, two) = (BTreeSet::new(), BTreeSet::from([2]));
        let mut unreachable = Unreachable::default();
        assert_eq!(unreachable.check(at(0), &two, &nobody), (vec![], vec![]));
        // The member is briefly reachable, which restarts the grace period.
        assert_eq!(unreachable.check(at(9), &nobody, &nobody), (vec![], vec![]));
        assert_eq!(unreachable.check(at(10), &two, &nobody), (vec![], vec![]));
        assert_eq!(unreachable.check(at(20), &two, &nobody), (vec![2], vec![]));
        assert_eq!(unreachable.check(at(21), &two, &two), (vec![], vec![]));
        assert_eq!(unreachable.check(at(22), &nobody, &two), (vec![], vec![2]));
    }
}
