//! A simulated node: its disk, its process state and its side of the handshake.

use std::collections::{BTreeMap, BTreeSet};

use spanmq_membership::{
    ClusterIdentity, HandshakeResult, JoinAttempt, NodeId, NodeInfo, SeedStatus,
};
use spanmq_port::{
    Hello, Identity, InstanceId, Known, Meaning, NodeId as PortNodeId, Purpose, Refusal,
};

use super::group::{ClusterId, Group};

/// The persistent state of a node, which survives its process.
#[derive(Debug, Clone)]
pub(super) struct Disk {
    pub(super) node_id: NodeId,
    pub(super) instance: [u8; 16],
    pub(super) cluster: Option<ClusterIdentity>,
    /// Whether the disk holds any Raft data.
    pub(super) has_raft: bool,
}

/// A task that contacts other nodes to join or bootstrap a cluster. A node runs one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Task {
    Join,
    Found,
}

/// The in-memory state of a running node.
#[derive(Debug, Default)]
pub(super) struct Process {
    pub(super) speaks_for: Option<ClusterId>,
    pub(super) asking: Option<JoinAttempt>,
    /// While bootstrapping: the new cluster's ID, and the number of nodes asked so far.
    pub(super) founding: Option<(ClusterId, usize)>,
    /// Whether the bootstrap was started with `--alone`.
    pub(super) alone: bool,
    pub(super) busy: Option<Task>,
    pub(super) is_member: bool,
    /// The members according to this node's Raft log. `removed` holds the former members.
    pub(super) members: BTreeMap<NodeId, NodeInfo>,
    pub(super) removed: BTreeSet<NodeId>,
    pub(super) voters: BTreeSet<NodeId>,
    /// Whether the leader reaches this node and the node is fully caught up.
    pub(super) has_lease: bool,
}

impl Process {
    /// Copies the committed members and voters of the simulated Raft group, and renews the node's
    /// lease.
    pub(super) fn follow(&mut self, group: &Group) {
        let fresh = &group.members;
        self.removed.extend(self.members.keys().filter(|id| !fresh.contains_key(id)));
        self.removed.retain(|id| !fresh.contains_key(id));
        self.members.clone_from(fresh);
        self.voters.clone_from(&group.voters);
        self.has_lease = true;
    }

    pub(super) fn knows(&self, id: NodeId) -> Known {
        match self.members.get(&id) {
            Some(info) => Known::Member(InstanceId(info.instance)),
            None if self.removed.contains(&id) => Known::Removed,
            None => Known::Unknown,
        }
    }
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) place: usize,
    pub(super) disk: Disk,
    pub(super) run: u64,
    pub(super) process: Option<Process>,
    /// The indexes of the nodes in this node's `--join` list, including its own.
    pub(super) named: Vec<usize>,
}

impl Node {
    pub(super) fn info(&self) -> NodeInfo {
        let (place, instance) = (self.place, self.disk.instance);
        NodeInfo { name: format!("n{place}@h"), addr: address(place), instance }
    }

    /// The indexes of the other nodes in this node's `--join` list.
    pub(super) fn others(&self) -> impl Iterator<Item = usize> {
        self.named.iter().copied().filter(|place| *place != self.place)
    }

    pub(super) fn speaks_for(&self) -> Option<ClusterId> {
        self.process.as_ref().and_then(|process| process.speaks_for)
    }

    /// Whether the node is running with Raft data for `cluster`, so that its vote can count.
    pub(super) fn takes_part(&self, cluster: ClusterId) -> bool {
        self.disk.has_raft && self.speaks_for() == Some(cluster)
    }

    pub(super) fn hello(&self, purpose: Purpose) -> Hello {
        let identity = Identity {
            cluster_id: self.speaks_for().map(spanmq_port::ClusterId),
            cluster_name: "east".into(),
            node_id: PortNodeId(self.disk.node_id),
            node_name: self.info().name,
            instance: InstanceId(self.disk.instance),
            incarnation: self.run,
            address: self.info().addr,
            feature_level: spanmq_state::command::FEATURES,
        };
        Hello::new(&identity, purpose, false)
    }
}

pub(super) fn address(place: usize) -> String {
    place.to_string()
}

/// The outcome of a handshake, from the dialler's point of view.
#[derive(Debug, Clone)]
pub(super) enum HandshakeOutcome {
    Welcome,
    /// The dialler refused the acceptor.
    Refused(Refusal),
    /// The acceptor refused the dialler.
    RefusedByPeer(Refusal),
    Silence,
}

/// Simulates the handshake of `spanmq-port`, in which the dialler checks the other side first.
pub(super) fn handshake(dialler: &Node, acceptor: &Node) -> HandshakeOutcome {
    let (Some(from), Some(to)) = (&dialler.process, &acceptor.process) else {
        return HandshakeOutcome::Silence;
    };
    let (ours, theirs) = (dialler.hello(Purpose::Join), acceptor.hello(Purpose::Join));
    let side = spanmq_port::Side::Dialler;
    if let Err(no) = spanmq_port::check(side, &ours, &theirs, from.knows(theirs.node_id.0)) {
        return HandshakeOutcome::Refused(no);
    }
    let side = spanmq_port::Side::Acceptor;
    match spanmq_port::check(side, &theirs, &ours, to.knows(ours.node_id.0)) {
        Ok(_) => HandshakeOutcome::Welcome,
        Err(no) => HandshakeOutcome::RefusedByPeer(no),
    }
}

impl HandshakeOutcome {
    /// Converts the handshake's outcome into the result that a joining node acts on, as
    /// `raft/src/joining/join.rs` does.
    pub(super) fn to_joiner(&self) -> HandshakeResult {
        match self {
            Self::Welcome => HandshakeResult::Welcome,
            Self::Refused(Refusal::NotReady) => HandshakeResult::NoCluster,
            Self::Refused(no @ Refusal::Itself) => HandshakeResult::NotNow(no.to_string()),
            Self::Refused(no) | Self::RefusedByPeer(no) if no.meaning() == Meaning::Later => {
                HandshakeResult::NotNow(no.to_string())
            }
            Self::Refused(no) | Self::RefusedByPeer(no) => HandshakeResult::Refused(no.to_string()),
            Self::Silence => HandshakeResult::NotNow("silence".into()),
        }
    }

    /// Converts the handshake's outcome into what a bootstrapping node learns about the node it
    /// contacted, as `raft/src/joining/bootstrap.rs` does.
    pub(super) fn to_founder(&self) -> SeedStatus {
        match self {
            Self::Refused(Refusal::NotAMember { .. } | Refusal::Itself) => SeedStatus::NoCluster,
            Self::Refused(Refusal::OtherCluster { .. }) | Self::Welcome => SeedStatus::Cluster,
            Self::Refused(_) | Self::RefusedByPeer(_) => SeedStatus::Incompatible,
            Self::Silence => SeedStatus::Silence,
        }
    }
}
