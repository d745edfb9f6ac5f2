//! One node: what its disk says, what its process does, and what it says of itself.

use std::collections::{BTreeMap, BTreeSet};

use spanmq_membership::{ClusterIdentity, Greeting, JoinAttempt, NodeId, NodeInfo, SeedStatus};
use spanmq_port::{
    Hello, Identity, InstanceId, Known, Meaning, NodeId as PortNodeId, Purpose, Refusal,
};

use super::group::{ClusterId, Group};

/// What is left when the process ends.
#[derive(Debug, Clone)]
pub(super) struct Disk {
    pub(super) node_id: NodeId,
    pub(super) instance: [u8; 16],
    pub(super) cluster: Option<ClusterIdentity>,
    /// Raft has stored something.
    pub(super) has_raft: bool,
}

/// What speaks to others for one cluster: only one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Task {
    Join,
    Found,
}

/// A run of the node.
#[derive(Debug, Default)]
pub(super) struct Process {
    pub(super) speaks_for: Option<ClusterId>,
    pub(super) asking: Option<JoinAttempt>,
    /// The cluster that it bootstraps, and how many it has asked.
    pub(super) founding: Option<(ClusterId, usize)>,
    /// `--alone`.
    pub(super) alone: bool,
    pub(super) busy: Option<Task>,
    pub(super) is_member: bool,
    /// Whom its Raft log names, and who was in it before.
    pub(super) members: BTreeMap<NodeId, NodeInfo>,
    pub(super) removed: BTreeSet<NodeId>,
    pub(super) voters: BTreeSet<NodeId>,
    /// Its leader reaches it, and it lags in nothing.
    pub(super) has_lease: bool,
}

impl Process {
    /// The log has come as far as the group is.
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
    /// `--join`: the addresses of these, its own among them.
    pub(super) named: Vec<usize>,
}

impl Node {
    pub(super) fn info(&self) -> NodeInfo {
        let (place, instance) = (self.place, self.disk.instance);
        NodeInfo { name: format!("n{place}@h"), addr: address(place), instance }
    }

    /// The places of the others that were named to it.
    pub(super) fn others(&self) -> impl Iterator<Item = usize> {
        self.named.iter().copied().filter(|place| *place != self.place)
    }

    pub(super) fn speaks_for(&self) -> Option<ClusterId> {
        self.process.as_ref().and_then(|process| process.speaks_for)
    }

    /// Whether its vote counts in `cluster`.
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
        };
        Hello::new(&identity, purpose, false)
    }
}

pub(super) fn address(place: usize) -> String {
    place.to_string()
}

/// How a greeting ended.
#[derive(Debug, Clone)]
pub(super) enum Greeted {
    Welcome,
    /// We do not want to speak to it.
    Refused(Refusal),
    /// It does not want to speak to us.
    RefusedByPeer(Refusal),
    Silence,
}

/// The handshake of `spanmq-port`: the dialler judges first.
pub(super) fn greet(dialler: &Node, acceptor: &Node) -> Greeted {
    let (Some(from), Some(to)) = (&dialler.process, &acceptor.process) else {
        return Greeted::Silence;
    };
    let (ours, theirs) = (dialler.hello(Purpose::Join), acceptor.hello(Purpose::Join));
    let side = spanmq_port::Side::Dialler;
    if let Err(no) = spanmq_port::check(side, &ours, &theirs, from.knows(theirs.node_id.0)) {
        return Greeted::Refused(no);
    }
    let side = spanmq_port::Side::Acceptor;
    match spanmq_port::check(side, &theirs, &ours, to.knows(ours.node_id.0)) {
        Ok(_) => Greeted::Welcome,
        Err(no) => Greeted::RefusedByPeer(no),
    }
}

impl Greeted {
    /// For who wants to join (`greeting`, `raft/src/join.rs`).
    pub(super) fn to_joiner(&self) -> Greeting {
        match self {
            Self::Welcome => Greeting::Welcome,
            Self::Refused(Refusal::NotReady) => Greeting::Waits,
            Self::Refused(no @ Refusal::Itself) => Greeting::NotNow(no.to_string()),
            Self::Refused(no) | Self::RefusedByPeer(no) if no.meaning() == Meaning::Later => {
                Greeting::NotNow(no.to_string())
            }
            Self::Refused(no) | Self::RefusedByPeer(no) => Greeting::Never(no.to_string()),
            Self::Silence => Greeting::NotNow("silence".into()),
        }
    }

    /// For who bootstraps a cluster (`seed_status`, `raft/src/bootstrap.rs`).
    pub(super) fn to_founder(&self) -> SeedStatus {
        match self {
            Self::Refused(Refusal::NotAMember { .. } | Refusal::Itself) => SeedStatus::NoCluster,
            Self::Refused(Refusal::OtherCluster { .. }) | Self::Welcome => SeedStatus::Cluster,
            Self::Refused(_) | Self::RefusedByPeer(_) => SeedStatus::Unlike,
            Self::Silence => SeedStatus::Silence,
        }
    }
}
