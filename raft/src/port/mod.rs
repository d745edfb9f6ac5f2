//! The cluster port: where this node listens, what it presents in handshakes, and how it and
//! openraft reach the other members. `server` answers the requests that arrive.

mod certificates;
mod known;
mod messages;
mod network;
mod pace;
mod registry;
mod snapshots;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_membership::MemberSet;
use spanmq_port::{
    Acceptor, ClusterId, DialError, InstanceId, ListenError, Membership, NodeId as PortNodeId,
    Peer, PeerId, PeerPool, Port, PortContext, Purpose, RequestError, Security,
};
use tokio::sync::Notify;

use crate::consensus::Silence;
use crate::identity::{Identity, NodeIdentity};
use crate::options::{PortSecurity, RaftOptions};
use crate::types::{NodeId, NodeInfo};
use crate::voting::Voting;
use network::Networks;
use registry::Handlers;

pub(crate) use certificates::{CERTIFICATES, RotationError};
pub(crate) use known::KnownMembers;
pub(crate) use messages::{AppendAnswer, Candidacy};
pub(crate) use snapshots::SnapshotReceiver;

/// This node's end of the cluster port: its listener, its address, and its connections to peers.
pub(crate) struct ClusterPort {
    options: Arc<RaftOptions>,
    identity: Arc<Identity>,
    context: PortContext,
    pool: PeerPool,
    known: Arc<KnownMembers>,
    listener: Mutex<Option<Port>>,
    /// The cluster address advertised to peers, known once the port listens.
    advertised: Mutex<String>,
    handlers: Handlers,
    slow_voter: Arc<Notify>,
    without_room: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl ClusterPort {
    /// Creates a port that does not listen yet. `membership` is consulted at every handshake.
    pub(crate) fn new(
        options: Arc<RaftOptions>,
        identity: Arc<Identity>,
        known: Arc<KnownMembers>,
        membership: impl Membership,
    ) -> Self {
        let context = identity.read(|identity| context(&options, identity, membership));
        Self {
            pool: PeerPool::new(context.clone()),
            advertised: Mutex::new(options.advertise.clone().unwrap_or_default()),
            listener: Mutex::new(None),
            handlers: Handlers::default(),
            slow_voter: Arc::default(),
            without_room: Arc::default(),
            options,
            identity,
            context,
            known,
        }
    }

    /// Opens the port unless it is open already. Its certificate must be loaded first.
    pub(crate) async fn listen(&self, acceptor: Acceptor) -> Result<(), ListenError> {
        if self.listener.lock().is_some() {
            return Ok(());
        }
        let listener = Port::listen(self.options.listen, self.context.clone(), acceptor).await?;
        let in_use = listener.local_addr().to_string();
        let address = self.options.advertise.clone().unwrap_or(in_use);
        self.context.update_identity(|identity| identity.address.clone_from(&address));
        *self.advertised.lock() = address;
        *self.listener.lock() = Some(listener);
        Ok(())
    }

    /// Closes the listener and all connections.
    pub(crate) async fn close(&self) {
        let listener = self.listener.lock().take();
        if let Some(listener) = listener {
            listener.shutdown().await;
        }
        self.pool.set([]);
    }

    /// The `host:port` at which peers reach this node; may be empty until the port listens.
    pub(crate) fn advertised(&self) -> String {
        self.advertised.lock().clone()
    }

    /// This node's entry for the Raft membership.
    pub(crate) fn info(&self) -> NodeInfo {
        self.identity.read(|identity| NodeInfo {
            name: identity.node_name.clone(),
            addr: self.advertised(),
            instance: identity.instance,
        })
    }

    /// The ID of the cluster that this node belongs to.
    pub(crate) fn cluster_id(&self) -> Option<[u8; 16]> {
        self.identity.cluster_id()
    }

    /// Sets the cluster ID that this node sends in the handshake of new peer connections.
    pub(crate) fn present_cluster(&self, id: Option<[u8; 16]>) {
        self.context.update_identity(|identity| identity.cluster_id = id.map(ClusterId));
    }

    /// Sets the incarnation that this node sends in the handshake of new peer connections.
    pub(crate) fn present_incarnation(&self, incarnation: u64) {
        self.context.update_identity(|identity| identity.incarnation = incarnation);
    }

    /// Sets the members that the cluster port dials and accepts connections from.
    pub(crate) fn set_members(&self, members: &MemberSet) {
        self.known.set(members);
        let others = members.nodes.iter().filter(|(id, _)| **id != self.identity.id());
        self.pool.set(others.map(|(id, info)| (PortNodeId(*id), &*info.name, &*info.addr)));
    }

    pub(crate) fn known(&self) -> &KnownMembers {
        &self.known
    }

    pub(crate) fn handlers(&self) -> &Handlers {
        &self.handlers
    }

    /// Notified when another voter turns out to be slow in an election.
    pub(crate) fn slow_voter(&self) -> &Notify {
        &self.slow_voter
    }

    /// The connected members that have refused this leader's snapshot for lack of disk space.
    pub(crate) fn without_room(&self) -> BTreeSet<NodeId> {
        let refusing = self.without_room.lock().clone();
        refusing.into_iter().filter(|it| self.is_reachable(*it)).collect()
    }

    /// The factory of openraft's clients for the other members.
    pub(crate) fn networks(&self, voting: &Arc<Voting>, silence: &Silence) -> Networks {
        Networks {
            pool: self.pool.clone(),
            voting: voting.clone(),
            silence: silence.clone(),
            slow_voter: self.slow_voter.clone(),
            without_room: self.without_room.clone(),
            heartbeat: self.options.heartbeat,
        }
    }

    pub(crate) fn peer(&self, node: NodeId) -> Option<Peer> {
        self.pool.get(PortNodeId(node))
    }

    pub(crate) fn peers(&self) -> Vec<Peer> {
        self.pool.all()
    }

    /// Whether `node` is this node or a connected peer.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        node == self.identity.id()
            || self.peer(node).is_some_and(|peer| peer.state().borrow().is_up())
    }

    /// How long a connection can appear alive after the peer's machine has died.
    pub(crate) fn dead_peer_timeout(&self) -> Duration {
        self.options.port.dead_after + self.options.port.ping_every
    }

    /// Performs only a handshake with the node at `address`.
    pub(crate) async fn try_handshake(&self, address: &str) -> Result<PeerId, DialError> {
        self.pool.try_handshake(address).await
    }

    /// Sends one request to the node at `address` over a one-off connection, of the kind that a
    /// node may open before it is a member.
    pub(crate) async fn ask_joining(
        &self,
        address: &str,
        kind: u16,
        body: Bytes,
        timeout: Duration,
    ) -> Result<(PeerId, Bytes), RequestError> {
        self.pool.ask(address, Purpose::Join, kind, body, timeout).await
    }
}

/// What the port presents in handshakes. With the cluster CA, the caller must add the certificate.
pub(crate) fn context(
    options: &RaftOptions,
    identity: &NodeIdentity,
    membership: impl Membership,
) -> PortContext {
    let port_identity = spanmq_port::Identity {
        cluster_id: identity.cluster.as_ref().map(|cluster| ClusterId(cluster.id)),
        cluster_name: options.cluster_name.clone(),
        node_id: PortNodeId(identity.node_id),
        node_name: identity.node_name.clone(),
        instance: InstanceId(identity.instance),
        incarnation: identity.incarnation,
        address: String::new(),
        feature_level: options.announcement.features,
    };
    let security = match &options.security {
        PortSecurity::Given(credentials) => Security::Tls(credentials.clone()),
        // Use `Dev` security as a placeholder for `ClusterCa`. The real certificate is installed
        // before the port listens or dials.
        PortSecurity::ClusterCa | PortSecurity::Dev => Security::Dev,
    };
    let (dial_map, tuning) = (options.dial_map.clone(), options.port.clone());
    PortContext::new(port_identity, security, membership, dial_map, tuning)
}
