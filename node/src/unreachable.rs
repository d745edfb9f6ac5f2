//! The alarms about members and copies that are missing. The leader raises and ends them:
//! who is away cannot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_raft::RaftNode;
use spanmq_state::command::AlarmCommand;
use spanmq_state::{Command, NodeId};
use spanmq_supervisor::Supervisor;

use crate::homes::Homes;

const PERIOD: Duration = Duration::from_secs(1);
/// A restart is no alarm.
const GRACE: Duration = Duration::from_secs(10);

/// One kind of alarm.
#[derive(Clone, Copy)]
struct Kind {
    name: &'static str,
    reason: &'static str,
    message: &'static str,
}

const UNREACHABLE: Kind = Kind {
    name: "member_unreachable",
    reason: "unreachable",
    message: "the member does not answer on its cluster port: start it again, mend its network, or \
              remove it from the cluster",
};
const COPIES_MISSING: Kind = Kind {
    name: "session_copies_missing",
    reason: "too_few_copies",
    message: "sessions on this node have fewer copies than `session.copies` asks for; `spanmq cluster \
              status` says which are missing, and why",
};

/// Since when members are silent, as this leader has seen it.
#[derive(Debug, Default)]
struct Unreachable {
    since: BTreeMap<NodeId, Instant>,
}

impl Unreachable {
    /// For whom the alarm is to be raised, and for whom it is to end.
    fn look(
        &mut self,
        now: Instant,
        silent: &BTreeSet<NodeId>,
        standing: &BTreeSet<NodeId>,
    ) -> (Vec<NodeId>, Vec<NodeId>) {
        self.since.retain(|node, _| silent.contains(node));
        for node in silent {
            self.since.entry(*node).or_insert(now);
        }
        let lasts = |since: Instant| now.saturating_duration_since(since) >= GRACE;
        let long = self.since.iter().filter(|(_, since)| lasts(**since)).map(|(node, _)| *node);
        let raise = long.filter(|node| !standing.contains(node)).collect();
        (raise, standing.difference(silent).copied().collect())
    }
}

/// Watches until the node stops.
pub(crate) fn watch(raft: &RaftNode, homes: &Arc<Homes>, supervisor: &Supervisor) {
    let node = raft.clone();
    supervisor.spawn("members away", move || monitor(node.clone(), UNREACHABLE, silent));
    let (node, homes) = (raft.clone(), homes.clone());
    supervisor.spawn("copies away", move || {
        let homes = homes.clone();
        monitor(node.clone(), COPIES_MISSING, move |_| homes.short_of_copies())
    });
}

async fn monitor(raft: RaftNode, kind: Kind, affected: impl Fn(&RaftNode) -> BTreeSet<NodeId>) {
    let mut unreachable = Unreachable::default();
    loop {
        tokio::time::sleep(PERIOD).await;
        if !raft.is_leader() {
            unreachable = Unreachable::default();
            continue;
        }
        let (raise, end) =
            unreachable.look(Instant::now(), &affected(&raft), &standing(&raft, kind));
        raise.iter().for_each(|node| tracing::warn!(node, alarm = kind.name, "{}", kind.message));
        let commands: Vec<Command> = raise
            .into_iter()
            .map(|node| activate(node, kind))
            .chain(end.into_iter().map(|node| deactivate(node, kind)))
            .collect();
        if !commands.is_empty() {
            // Without a quorum nothing is stored; the next look tries again.
            let _ = raft.propose(commands).await;
        }
    }
}

fn silent(raft: &RaftNode) -> BTreeSet<NodeId> {
    let members = raft.status().members;
    members.iter().filter(|member| !member.reachable).map(|member| member.id).collect()
}

/// For whom the alarm stands.
fn standing(raft: &RaftNode, kind: Kind) -> BTreeSet<NodeId> {
    let state = raft.state();
    let mine = state.alarms().standing().filter(|alarm| &*alarm.name == kind.name);
    mine.map(|alarm| alarm.node).collect()
}

fn activate(node: NodeId, kind: Kind) -> Command {
    let details = serde_json::json!({ "resource_id": kind.name, "reason": kind.reason });
    let (message, details) = (kind.message.into(), details.to_string().into());
    Command::Alarm(AlarmCommand::Activate {
        name: kind.name.into(),
        node,
        message,
        details,
        at_ms: spanmq_clock::wall_ms(),
    })
}

fn deactivate(node: NodeId, kind: Kind) -> Command {
    Command::Alarm(AlarmCommand::Deactivate {
        name: kind.name.into(),
        node,
        at_ms: spanmq_clock::wall_ms(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_stands_from_ten_seconds_of_silence_until_the_member_answers_or_is_removed() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let (nobody, two) = (BTreeSet::new(), BTreeSet::from([2]));
        let mut unreachable = Unreachable::default();
        assert_eq!(unreachable.look(at(0), &two, &nobody), (vec![], vec![]));
        // It was back for a moment.
        assert_eq!(unreachable.look(at(9), &nobody, &nobody), (vec![], vec![]));
        assert_eq!(unreachable.look(at(10), &two, &nobody), (vec![], vec![]));
        assert_eq!(unreachable.look(at(20), &two, &nobody), (vec![2], vec![]));
        assert_eq!(unreachable.look(at(21), &two, &two), (vec![], vec![]));
        assert_eq!(unreachable.look(at(22), &nobody, &two), (vec![], vec![2]));
    }
}
