//! The `Hello` message that starts every connection, and the pure check that accepts or refuses a
//! peer.

use serde::{Deserialize, Serialize};

use crate::{
    codec,
    identity::{ClusterId, Identity, InstanceId, Known, NodeId},
};

/// The version of everything that members send each other. Nodes with different versions refuse each
/// other, so a release that raises it is installed with a full stop (decision 82).
pub const PROTOCOL_VERSION: u16 = 4;
/// Maximum length of a peer's node name or cluster name.
const NAME_BYTES_MAX: usize = 255;

/// What a connection is for. Each purpose has its own socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Purpose {
    /// Raft's consensus requests, which are small.
    Raft,
    /// A trunk, which carries wires. The value is the channel of its first wire.
    Wire(u16),
    /// Requests between members: status, metrics, old queues and forwarded requests.
    Query,
    /// A node that is not a member yet asks to become one.
    Join,
    /// Carries a connection to this other member, which the dialler cannot reach directly.
    Tunnel(NodeId),
}

/// The member that a dialler expects to find.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sought {
    pub node: NodeId,
    pub name: String,
}

/// The second part of a [`Hello`]. A peer with another protocol version may lack it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Details {
    /// The address at which members reach the sender; empty before it listens.
    pub address: String,
    /// The member that the dialling node expects to reach. Set only if that node's knowledge of the
    /// membership is up to date.
    pub seeks: Option<Sought>,
    /// The highest feature level that the sender supports; 0 if it has another protocol version.
    pub feature_level: u32,
}

/// The first message of each side. All but the feature level has the same layout in every protocol
/// version, so that any two releases can name each other, and notice a duplicate cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub protocol_version: u16,
    /// Always sent equal to `protocol_version`. Releases up to 0.5.0 read the two as a range.
    pub(crate) protocol_oldest: u16,
    pub purpose: Purpose,
    /// Whether the sender runs with `--dev`: plain text, loopback only.
    pub dev: bool,
    pub cluster_id: Option<ClusterId>,
    pub cluster_name: String,
    pub node_id: NodeId,
    pub node_name: String,
    pub instance: InstanceId,
    pub incarnation: u64,
    #[serde(skip)]
    pub details: Details,
}

impl Hello {
    /// The `Hello` that `identity` sends when it opens or accepts a connection for `purpose`.
    pub fn new(identity: &Identity, purpose: Purpose, dev: bool) -> Self {
        Self {
            protocol_version: PROTOCOL_VERSION,
            protocol_oldest: PROTOCOL_VERSION,
            purpose,
            dev,
            cluster_id: identity.cluster_id,
            cluster_name: identity.cluster_name.clone(),
            node_id: identity.node_id,
            node_name: identity.node_name.clone(),
            instance: identity.instance,
            incarnation: identity.incarnation,
            details: Details {
                address: identity.address.clone(),
                seeks: None,
                feature_level: identity.feature_level,
            },
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let Details { address, seeks, feature_level } = &self.details;
        codec::encode(&(self, Some(address), seeks, feature_level))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (hello, rest): (Self, _) = codec::decode_first(bytes)?;
        let ((address, seeks), rest): ((Option<String>, _), _) =
            codec::decode_first(rest).unwrap_or_default();
        let feature_level = match hello.protocol_version {
            PROTOCOL_VERSION => codec::decode(rest)?,
            _ => 0,
        };
        Some(Self {
            details: Details { address: address.unwrap_or_default(), seeks, feature_level },
            ..hello
        })
    }
}

/// Why a connection is refused. The text is one sentence that includes the remedy. It is shown on
/// both sides, and "this node" in it means the refusing node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "node {node:?} speaks cluster protocol {theirs} and this node {PROTOCOL_VERSION}, so their releases cannot share a cluster; install the same release on both"
    )]
    ProtocolVersion { node: String, theirs: u16 },
    #[error(
        "a node or cluster name of the other side is empty, longer than 255 bytes or holds control characters; give it a plain name"
    )]
    BadName,
    #[error(
        "one side runs with --dev (plain text) and the other does not; start both with --dev on loopback or both without"
    )]
    DevMismatch,
    #[error(
        "node {node:?} belongs to cluster {theirs:?} and this node to cluster {ours:?}; correct the cluster name or the address"
    )]
    OtherClusterName { node: String, theirs: String, ours: String },
    #[error(
        "node {node:?} belongs to another cluster with the same name (id {theirs}, not {ours}); point it at its own cluster, or wipe its data directory and join again"
    )]
    OtherCluster { node: String, theirs: ClusterId, ours: ClusterId },
    #[error(
        "node {node:?} is not a member of a cluster and may only ask to join; start it with --join"
    )]
    NotAMember { node: String },
    #[error(
        "this node does not belong to a cluster yet; wait until it has joined, or name another member"
    )]
    NotReady,
    #[error("this node was told to dial itself; remove its own address from the list of members")]
    Itself,
    #[error(
        "node {node:?} uses node id {id}, which is this node's own; give one of them another id"
    )]
    SameNodeId { node: String, id: NodeId },
    #[error(
        "node id {id} is known with another data directory (instance {known}, not {presented}); remove the old member first, then let node {node:?} join again"
    )]
    ReusedNodeId { node: String, id: NodeId, known: InstanceId, presented: InstanceId },
    #[error(
        "node {node:?} (id {id}) was removed from this cluster; wipe its data directory and join again"
    )]
    Removed { node: String, id: NodeId },
    #[error("node id {expected} was dialled and node id {found} answered; correct the address")]
    WrongNode { expected: NodeId, found: NodeId },
    #[error(
        "node {node:?} speaks as run {found} and run {latest} of it was here already; end its older process"
    )]
    OldIncarnation { node: String, found: u64, latest: u64 },
    #[error(
        "node {node:?} speaks from {address} already, and this one has a copy of its data directory; end one of the two, and start a new node with an empty directory"
    )]
    SpeaksElsewhere { node: String, address: String },
    #[error(
        "this node does not serve {purpose:?} connections yet; see its log, or dial another member"
    )]
    NotServed { purpose: Purpose },
    #[error(
        "this node has {limit} cluster connections, its limit; raise established_max or look for a peer that opens too many"
    )]
    TooManyConnections { limit: u32 },
}

/// Which end of the connection performs the check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Dialler,
    Acceptor,
}

/// Decides whether to accept a peer, given both `Hello` messages. Both sides run this check.
/// `known` is the membership status of the peer's node ID.
///
/// # Errors
/// The first [`Refusal`] that applies.
pub fn check(side: Side, ours: &Hello, theirs: &Hello, known: Known) -> Result<(), Refusal> {
    let node = || theirs.node_name.clone();
    // Names appear in logs and error messages, so reject any that could forge a log line.
    if !is_plain(&theirs.node_name) || !is_plain(&theirs.cluster_name) {
        return Err(Refusal::BadName);
    }
    if ours.dev != theirs.dev {
        return Err(Refusal::DevMismatch);
    }
    if ours.cluster_name != theirs.cluster_name {
        return Err(Refusal::OtherClusterName {
            node: node(),
            theirs: theirs.cluster_name.clone(),
            ours: ours.cluster_name.clone(),
        });
    }
    if ours.instance == theirs.instance {
        return Err(Refusal::Itself);
    }
    // Another cluster is reported as such whatever its release, because it may be this node's own.
    let cluster = check_cluster(side, ours, theirs);
    let is_other = matches!(cluster, Err(Refusal::OtherCluster { .. }));
    if !is_other && ours.protocol_version != theirs.protocol_version {
        return Err(Refusal::ProtocolVersion { node: node(), theirs: theirs.protocol_version });
    }
    cluster?;
    check_node(side, ours, theirs, known)
}

fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.len() <= NAME_BYTES_MAX && !name.chars().any(char::is_control)
}

/// A node without a cluster ID may only dial to join, and accepts no connections. If it answered
/// Raft requests, it could cast a vote that it had already cast before its disk was wiped (J4).
fn check_cluster(side: Side, ours: &Hello, theirs: &Hello) -> Result<(), Refusal> {
    let joining = theirs.purpose == Purpose::Join;
    match (ours.cluster_id, theirs.cluster_id) {
        (Some(ours), Some(their_id)) if ours != their_id => {
            Err(Refusal::OtherCluster { node: theirs.node_name.clone(), theirs: their_id, ours })
        }
        (Some(_), Some(_)) => Ok(()),
        (Some(_), None) if joining && side == Side::Acceptor => Ok(()),
        (Some(_), None) => Err(Refusal::NotAMember { node: theirs.node_name.clone() }),
        (None, Some(_)) if joining && side == Side::Dialler => Ok(()),
        (None, _) => Err(Refusal::NotReady),
    }
}

fn check_node(side: Side, ours: &Hello, theirs: &Hello, known: Known) -> Result<(), Refusal> {
    let (node, id) = (theirs.node_name.clone(), theirs.node_id);
    // Let a node without a cluster ID ask to join even with the ID of a removed member, because the
    // join handler decides whether to admit it.
    let blank =
        side == Side::Acceptor && theirs.purpose == Purpose::Join && theirs.cluster_id.is_none();
    if id == NodeId::UNASSIGNED {
        return if blank { Ok(()) } else { Err(Refusal::NotAMember { node }) };
    }
    if id == ours.node_id {
        return Err(Refusal::SameNodeId { node, id });
    }
    match known {
        Known::Member(instance) if instance != theirs.instance => {
            Err(Refusal::ReusedNodeId { node, id, known: instance, presented: theirs.instance })
        }
        Known::Removed if !blank => Err(Refusal::Removed { node, id }),
        Known::Removed | Known::Member(_) | Known::Unknown => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(node: u64, cluster: Option<u8>, purpose: Purpose) -> Hello {
        let identity = Identity {
            cluster_id: cluster.map(|byte| ClusterId([byte; 16])),
            cluster_name: "east".into(),
            node_id: NodeId(node),
            node_name: format!("n{node}"),
            instance: InstanceId([node as u8; 16]),
            incarnation: 1,
            address: format!("10.0.0.{node}:5370"),
            feature_level: 10,
        };
        Hello::new(&identity, purpose, false)
    }

    #[test]
    fn hello_survives_its_encoding() {
        let mut ours = hello(1, Some(7), Purpose::Raft);
        ours.details.seeks = Some(Sought { node: NodeId(2), name: "n2".into() });
        assert_eq!(Hello::decode(&ours.encode()), Some(ours));
    }

    fn both(a: &Hello, b: &Hello) -> (Result<(), Refusal>, Result<(), Refusal>) {
        (check(Side::Dialler, a, b, Known::Unknown), check(Side::Acceptor, b, a, Known::Unknown))
    }

    #[test]
    fn members_of_the_same_cluster_accept_each_other() {
        let (a, b) = (hello(1, Some(7), Purpose::Raft), hello(2, Some(7), Purpose::Raft));
        assert_eq!(both(&a, &b), (Ok(()), Ok(())));
    }

    #[test]
    fn same_cluster_name_with_different_id_is_refused_by_both_sides() {
        let (a, b) = (hello(1, Some(7), Purpose::Raft), hello(2, Some(8), Purpose::Raft));
        let (at_dialler, at_acceptor) = both(&a, &b);
        assert!(matches!(at_dialler, Err(Refusal::OtherCluster { .. })));
        assert!(matches!(at_acceptor, Err(Refusal::OtherCluster { .. })));
    }

    #[test]
    fn peer_with_another_cluster_name_is_refused() {
        let a = hello(1, Some(7), Purpose::Raft);
        let b = Hello { cluster_name: "west".into(), ..hello(2, Some(7), Purpose::Raft) };
        assert!(matches!(both(&a, &b).0, Err(Refusal::OtherClusterName { .. })));
    }

    #[test]
    fn node_without_a_cluster_may_only_dial_to_join() {
        let member = |purpose| hello(2, Some(7), purpose);
        assert_eq!(
            both(&hello(0, None, Purpose::Join), &member(Purpose::Join)),
            (Ok(()), Ok(())),
            "no node ID is needed to join"
        );
        let blank = hello(1, None, Purpose::Raft);
        let (at_dialler, at_acceptor) = both(&blank, &member(Purpose::Raft));
        assert_eq!(at_dialler, Err(Refusal::NotReady));
        assert!(matches!(at_acceptor, Err(Refusal::NotAMember { .. })));
    }

    #[test]
    fn node_without_a_cluster_refuses_every_connection_purpose() {
        for purpose in [Purpose::Raft, Purpose::Query, Purpose::Wire(0), Purpose::Join] {
            let (at_dialler, at_acceptor) =
                both(&hello(1, Some(7), purpose), &hello(2, None, purpose));
            assert!(matches!(at_dialler, Err(Refusal::NotAMember { .. })));
            assert_eq!(at_acceptor, Err(Refusal::NotReady));
        }
        let (a, b) = (hello(0, None, Purpose::Join), hello(2, None, Purpose::Join));
        assert_eq!(both(&a, &b), (Err(Refusal::NotReady), Err(Refusal::NotReady)));
    }

    #[test]
    fn wiped_node_cannot_reuse_its_id_until_the_member_is_removed() {
        let (ours, theirs) = (hello(1, Some(7), Purpose::Join), hello(2, None, Purpose::Join));
        let old = Known::Member(InstanceId([99; 16]));
        let refused = check(Side::Acceptor, &ours, &theirs, old);
        assert!(matches!(refused, Err(Refusal::ReusedNodeId { .. })));
        assert_eq!(check(Side::Acceptor, &ours, &theirs, Known::Removed), Ok(()));
        let same = Known::Member(theirs.instance);
        assert_eq!(check(Side::Acceptor, &ours, &theirs, same), Ok(()));
    }

    #[test]
    fn removed_member_is_refused_and_told_that_it_was_removed() {
        let (ours, theirs) = (hello(1, Some(7), Purpose::Raft), hello(2, Some(7), Purpose::Raft));
        let refused = check(Side::Acceptor, &ours, &theirs, Known::Removed);
        assert!(matches!(refused, Err(Refusal::Removed { .. })));
    }

    #[test]
    fn dialling_self_or_a_duplicate_node_id_is_refused() {
        let a = hello(1, Some(7), Purpose::Raft);
        assert_eq!(both(&a, &a).0, Err(Refusal::Itself));
        let twin = Hello { instance: InstanceId([9; 16]), ..a.clone() };
        assert!(matches!(both(&a, &twin).1, Err(Refusal::SameNodeId { .. })));
    }

    #[test]
    fn dev_and_non_dev_nodes_refuse_each_other() {
        let a = hello(1, Some(7), Purpose::Raft);
        let b = Hello { dev: true, ..hello(2, Some(7), Purpose::Raft) };
        assert_eq!(both(&a, &b), (Err(Refusal::DevMismatch), Err(Refusal::DevMismatch)));
    }

    #[test]
    fn names_that_could_forge_log_lines_are_refused() {
        let ours = hello(1, Some(7), Purpose::Raft);
        for name in ["", "n2\nERROR", "\u{1b}[31m", &"n".repeat(256)] {
            let theirs = Hello { node_name: name.to_owned(), ..hello(2, Some(7), Purpose::Raft) };
            assert_eq!(both(&ours, &theirs).0, Err(Refusal::BadName));
        }
    }

    #[test]
    fn earlier_release_of_another_cluster_says_which_member_it_seeks() {
        let sent = Hello { protocol_version: 3, ..hello(2, Some(8), Purpose::Raft) };
        let seeks = Some(Sought { node: NodeId(5), name: "n1".into() });
        let bytes = codec::encode(&(&sent, Some("10.0.0.2:5370"), &seeks, Some(11_u32)));
        let theirs = Hello::decode(&bytes).unwrap();
        assert_eq!(
            (theirs.details.address.as_str(), &theirs.details.seeks),
            ("10.0.0.2:5370", &seeks)
        );
        let refusal = both(&hello(1, Some(7), Purpose::Raft), &theirs).0;
        assert!(matches!(refusal, Err(Refusal::OtherCluster { .. })), "{refusal:?}");
    }

    #[test]
    fn peer_with_another_protocol_is_refused_by_name_whatever_its_details() {
        let ours = hello(1, Some(7), Purpose::Raft);
        for protocol_version in [1, PROTOCOL_VERSION - 1, PROTOCOL_VERSION + 1] {
            let sent =
                Hello { protocol_version, protocol_oldest: 1, ..hello(2, Some(7), Purpose::Raft) };
            let theirs = Hello::decode(&[codec::encode(&sent), vec![255; 3]].concat()).unwrap();
            let refusal = Refusal::ProtocolVersion { node: "n2".into(), theirs: protocol_version };
            for side in [Side::Dialler, Side::Acceptor] {
                assert_eq!(check(side, &ours, &theirs, Known::Unknown), Err(refusal.clone()));
            }
        }
    }
}
