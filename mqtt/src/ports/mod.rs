//! What the MQTT shell needs from others. `node/src/wiring` connects these traits.
//!
//! Calls never block and are made in batches, one per tick of a worker's loop; answers come back
//! through [`Done`] from any thread. Nothing here knows Raft, wires or links.

mod access;
mod directory;
mod done;
mod handover;

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use smallvec::SmallVec;
use spanmq_session::codec::{BurstRest, BurstWriter, encode_message};
use spanmq_session::{Message, QoS};
use spanmq_state::view::ViewReader;
use spanmq_state::{Command, Epoch, Incarnation, Millis, NodeId, Opaque, Reply};
use spanmq_topic::{Subscription, TopicFilter, TopicName};
use tokio::io::ReadBuf;

pub use spanmq_state::view::Targets;

pub use self::access::{
    Action, Authenticate, Authenticated, Authorize, Client, Credentials, Refused, Ruling,
};
pub use self::directory::{Directory, KnownSession, OrphanedWill, UNCLAIMED};
pub(crate) use self::directory::{from_stored, stored_form};
pub use self::done::Done;
pub use self::handover::HandoverPeers;
pub use spanmq_queue::{BUSY, NOT_RETAINED, Outcome, Outcomes, REJECTED, UNREACHABLE};

/// A boxed future that may be awaited on any thread.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Why a proposal did not lead to replies.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader or no majority within the time allowed (CONNACK 0x88, SUBACK 0x80).
    #[error("the cluster has no quorum now")]
    NoQuorum,
    /// The leader was lost in between: it may be made or not (0x80).
    #[error("the leader was lost before it answered; whether the change was made is open")]
    Open,
    /// Made, but not seen in time by all that should.
    #[error("the change was made, but is not yet seen everywhere it should be")]
    NotVisible,
    /// The leader's disk has no room (0x97).
    #[error("the disk is full")]
    DiskFull,
    /// It does not fit a log entry, so trying again does not help.
    #[error("the change is too large for an entry of the Raft log")]
    TooLarge,
    /// More proposals wait than are allowed.
    #[error("too many proposals wait")]
    Busy,
    /// The node stops.
    #[error("the node is shutting down")]
    Stopping,
}

/// Somebody who goes on when this is dropped.
pub type Waiter = Box<dyn Send>;

/// Changes of the replicated state.
pub trait Propose: Directory + Send + Sync + 'static {
    /// Commits the commands, in order, and gives their replies once this node has applied them.
    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Vec<Reply>, ProposeError>>;

    /// Waits until every member with a lease has the routes that this node has now
    /// (docs/guarantees.md, subscribe visibility).
    fn routes_visible(&self) -> BoxFuture<Result<(), ProposeError>>;

    /// Waits until every member with a lease has applied what this node has applied now; but for
    /// `node`, which may be dead.
    fn visible_without(&self, node: NodeId) -> BoxFuture<Result<(), ProposeError>>;

    /// Whether this node is the whole cluster for certain, and has applied all that was decided.
    fn is_alone(&self) -> bool;

    /// `None`: the cluster needs all routes of this node. Otherwise ready when it begins to need those
    /// of sessions that end with their connection.
    fn routes_needed(&self) -> Option<BoxFuture<Waiter>> {
        None
    }

    /// Whether the session directory has this client, as far as this node has applied it.
    fn has_session(&self, client_id: &str) -> bool;
}

/// The node's view of routes (docs/ARCHITECTURE.md).
pub trait Routes: Send + Sync + 'static {
    /// A reader for one thread.
    fn reader(&self) -> Box<dyn RoutesReader>;
}

/// Looks routes up without locks. [`ViewReader`] is one; wiring adds the lease.
pub trait RoutesReader: Send {
    /// Fills `into` with all that wants `topic`; this node may be among the nodes and is skipped.
    /// False: nothing is known any more, and nothing may be acknowledged.
    fn targets(&mut self, topic: &TopicName, into: &mut Targets) -> bool;

    /// Whether this node holds a lease, so that the view is known to be complete (docs/guarantees.md).
    fn has_lease(&self) -> bool {
        true
    }

    /// Whether there are changes that the view does not show yet.
    fn is_behind(&self) -> bool {
        false
    }
}

impl RoutesReader for ViewReader {
    fn targets(&mut self, topic: &TopicName, into: &mut Targets) -> bool {
        ViewReader::targets(self, topic, into)
    }
}

/// A message for another node.
#[derive(Debug, Clone)]
pub struct Forward {
    /// The message.
    pub message: Arc<Message>,
    /// The messages that follow it in a burst. Each has an outcome of its own.
    pub rest: BurstWriter,
    /// Whether the plain subscribers are meant too, or only the picked groups.
    pub plain: bool,
    /// Shared groups whose member is to be picked on that node: (group, filter).
    pub groups: Vec<(Arc<str>, Arc<str>)>,
    /// Lane: the same for all that a client publishes. Order is kept within a lane.
    pub lane: u64,
    /// Another node has members too: if this one is unreachable and has not been sent the message, it is
    /// refused with [`UNREACHABLE`] instead of being kept.
    pub elsewhere: bool,
}

impl Forward {
    /// A message for members of these groups only.
    #[must_use]
    pub fn to_groups(
        message: Arc<Message>,
        groups: Vec<(Arc<str>, Arc<str>)>,
        lane: u64,
        elsewhere: bool,
    ) -> Self {
        Self { message, rest: BurstWriter::default(), plain: false, groups, lane, elsewhere }
    }

    /// A message for plain subscribers only.
    pub(crate) fn plain(message: Arc<Message>, lane: u64) -> Self {
        Self { plain: true, ..Self::to_groups(message, Vec::new(), lane, false) }
    }
}

/// A [`Forward`] as it arrives. The worker that delivers it also decodes it, so that its memory never
/// changes threads.
#[derive(Debug, Clone)]
pub struct PeerMessage {
    /// The encoded message.
    pub record: Bytes,
    /// The other messages, if it is a burst. Each has an outcome of its own.
    pub rest: Option<Box<BurstRest>>,
    /// It was refused before, so some sessions may have it: see [`Message::repeated`].
    pub is_repeated: bool,
    /// As in [`Forward`].
    pub plain: bool,
    /// As in [`Forward`].
    pub groups: Vec<(String, String)>,
    /// As in [`Forward`].
    pub lane: u64,
}

impl PeerMessage {
    /// The messages and bytes of a batch.
    pub(crate) fn measure(batch: &[Self]) -> (usize, usize) {
        let bytes = |it: &Self| it.record.len() + it.rest.as_ref().map_or(0, |it| it.bytes.len());
        (batch.iter().map(Self::messages).sum(), batch.iter().map(bytes).sum())
    }

    pub(crate) fn messages(&self) -> usize {
        1 + self.rest.as_ref().map_or(0, |rest| rest.count as usize)
    }

    /// For plain subscribers; `None` if it is too large for a record.
    #[must_use]
    pub fn plain(message: &Message, lane: u64) -> Option<Self> {
        let mut record = Vec::new();
        encode_message(message, spanmq_clock::Instant::now(), &mut record).ok()?;
        Some(Self {
            record: record.into(),
            rest: None,
            is_repeated: false,
            plain: true,
            groups: Vec::new(),
            lane,
        })
    }
}

/// The bytes of a client's connection on their way between two nodes. Dropping it ends the connection;
/// what was written before is still read at the other end.
pub trait Pipe: Send {
    /// Reads what has come; nothing at the end.
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<()>;

    /// Waits until something can be written.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<()>>;

    /// Writes what there is room for; yields how much that is.
    fn try_write(&mut self, bytes: &[u8]) -> std::io::Result<usize>;

    /// Tells the other end that the client's line is moving, which it cannot see in the stream.
    fn report_progress(&self) {}

    /// The bytes that have arrived so far, read or not, and the number of progress reports.
    fn arrivals(&self) -> (u64, u64) {
        (0, 0)
    }
}

/// Wires to the other nodes.
pub trait Peers: Send + Sync + 'static {
    /// Sends a batch to one node. The answer comes when its sessions hold the messages, or a spool
    /// does.
    fn forward(&self, node: NodeId, batch: Vec<Forward>, done: Done<Outcomes>);

    /// The home of a client's session, if that is another one and takes clients that connect elsewhere.
    fn node_of(&self, _client_id: &str) -> Option<NodeId> {
        None
    }

    /// Whether a home has copies. Its sessions then never leave it, and clients wait for its server.
    fn is_replicated(&self, _home: NodeId) -> bool {
        false
    }

    /// Relays a client's connection to a node; `greeting` is for `BrokerHandle::accept_relayed` there.
    fn relay(&self, _to: NodeId, _greeting: Bytes) -> BoxFuture<Option<Box<dyn Pipe>>> {
        Box::pin(async { None })
    }

    /// Waits until the wills of a client's connections before `epoch` are out. Yields those that their
    /// nodes cannot publish any more, oldest first: the caller is to, ahead of all that the client says.
    fn former_wills(&self, client_id: Arc<str>, epoch: Epoch) -> BoxFuture<Vec<OrphanedWill>>;
}

/// A message for links.
#[derive(Debug, Clone)]
pub struct LinkForward {
    /// The message.
    pub message: Arc<Message>,
    /// Names of the links that want it, one copy each; rarely more than one.
    pub links: SmallVec<[Arc<str>; 1]>,
    /// The same for all that a client publishes (W-31).
    pub lane: u64,
}

/// Buffers of the links. Only messages of this cluster (W-30) and of transit links get here.
pub trait LinkOut: Send + Sync + 'static {
    /// Appends; the answer comes when the buffers hold the messages and never waits for a remote.
    fn append(&self, batch: Vec<LinkForward>, done: Done<Outcomes>);

    /// Turns the links whose learnt routes match a topic into those that take it.
    fn choose(
        &self,
        _topic: &TopicName,
        _routes: &mut dyn RoutesReader,
        _links: &mut Vec<Arc<str>>,
    ) {
    }

    /// None if no link covers one of these subscriptions. Otherwise it ends when the remotes know them
    /// (true), or when that takes too long. `session` is the client id of a persistent session.
    fn announced(
        &self,
        _session: Option<&str>,
        _filters: &[Subscription],
    ) -> Option<BoxFuture<bool>> {
        None
    }

    /// The links that send the client events of this topic.
    fn of_event(&self, _topic: &str) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Whether what came over this link may go on over others.
    fn is_transit(&self, _link: &str) -> bool {
        false
    }

    /// Whether retained messages that came over this link are stored.
    fn syncs_retained(&self, _link: &str) -> bool {
        false
    }

    /// Whether a message has left this cluster over a link before.
    fn has_returned(&self, _message: &Message) -> bool {
        false
    }

    /// Adds to the command that retains `message` when that was written.
    fn stamped(&self, command: Command, _message: &Message) -> Command {
        command
    }
}

/// The client behind a control publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkClient {
    /// Number of the connection, unique in this run of the node; a handshake belongs to it.
    pub connection: u64,
    /// Client id.
    pub client_id: Arc<str>,
    /// User name, if it logged in with one.
    pub username: Option<Arc<str>>,
    /// Common name of its certificate.
    pub cert_cn: Option<Arc<str>>,
    /// Where it connects from.
    pub peer: Option<SocketAddr>,
    /// For [`BrokerHandle::publish_in`]: what it brings stays on the thread that serves it.
    ///
    /// [`BrokerHandle::publish_in`]: crate::BrokerHandle::publish_in
    pub lane: u64,
}

/// Which of the intercepted topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlKind {
    /// `$LINK/cluster/route/C`.
    Route,
    /// `$LINK/cluster/msg/C`.
    Msg,
    /// `$LINK/cluster/site/NAME`.
    Site,
}

/// A PUBLISH under `$LINK/cluster/route|msg|site/…`, authorised, not routed (W-1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlPublish {
    /// Which topic.
    pub kind: ControlKind,
    /// `C`: the name that the sender gives itself; unchecked.
    pub cluster: Arc<str>,
    /// Erlang term from an untrusted peer.
    pub payload: Bytes,
    /// QoS of the carrier.
    pub qos: QoS,
    /// Property Response-Topic.
    pub response_topic: Option<Box<str>>,
    /// Property Correlation-Data.
    pub correlation_data: Option<Bytes>,
}

/// Name and value.
pub type UserProperty = (&'static str, String);

/// What a link may use, said in CONNACK.
#[derive(Debug, Clone)]
pub struct LinkOffer {
    /// User properties.
    pub properties: Vec<UserProperty>,
    /// Receive Maximum: a link that comes from far away has more under way than an application.
    pub receive_max: u16,
}

/// How the carrier of a control publish is answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// PUBACK or PUBREC with this code (W-24).
    Ack(u8),
    /// PUBACK 0 that says more.
    AckWith(UserProperty),
    /// DISCONNECT with this code, no PUBACK (W-25).
    Disconnect(u8),
}

/// Where intercepted control publishes go.
pub trait LinkIn: Send + Sync + 'static {
    /// Takes what one connection sent in one tick, in order; the answer has one verdict each.
    /// Called on the worker's thread, and may answer there at once.
    fn receive(
        &self,
        client: Arc<LinkClient>,
        batch: Vec<ControlPublish>,
        done: Done<Vec<Verdict>>,
    );

    /// The connection ended; its handshake is void.
    fn closed(&self, connection: u64);

    /// What the CONNACK offers to a client that is a link, beyond what all remotes know.
    fn offer(&self, _client_id: &str, _is_bridge: bool) -> Option<LinkOffer> {
        None
    }
}

/// One retained message as stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retained {
    /// Topic name.
    pub topic: Arc<str>,
    /// The message, encoded by this crate.
    pub message: Opaque,
    /// When it expires.
    pub expiry_at_ms: Option<Millis>,
}

/// Some retained messages, and where to go on; `None` at the end.
pub type RetainedPage = (Vec<Retained>, Option<usize>);

/// The retained messages of this node's state.
pub trait RetainedSource: Send + Sync + 'static {
    /// The messages that `filter` matches, a page at a time: from `cursor` (0 = the beginning)
    /// until there are about `limit`. Never waits: nothing while the state changes, to be asked again.
    fn page(&self, filter: &TopicFilter, cursor: usize, limit: usize) -> Option<RetainedPage>;

    /// The same for one client: the link of another cluster is told more than others.
    fn page_for(
        &self,
        _client_id: &str,
        filter: &TopicFilter,
        cursor: usize,
        limit: usize,
    ) -> Option<RetainedPage> {
        self.page(filter, cursor, limit)
    }
}

/// The members of a group in the cluster.
pub(crate) fn members_of<'a>(
    targets: &'a Targets,
    filter: &spanmq_topic::SharedFilter,
) -> &'a [(NodeId, u32)] {
    let is_it = |group: &&Arc<spanmq_state::SharedGroup>| {
        group.group == filter.group && *group.filter == *filter.filter.as_str()
    };
    targets.groups.iter().find(is_it).map_or(&[], |group| &group.members)
}

/// Who this node is in the replicated state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Its id.
    pub node: NodeId,
    /// Its name, for `$SYS` and REST.
    pub name: Arc<str>,
    /// This run; grows with each start.
    pub incarnation: Incarnation,
}

/// Everything the broker needs, in one place.
#[derive(Clone)]
pub struct Ports {
    /// Who we are.
    pub identity: Identity,
    /// Changes of the replicated state.
    pub propose: Arc<dyn Propose>,
    /// The view of routes.
    pub routes: Arc<dyn Routes>,
    /// The other nodes.
    pub peers: Arc<dyn Peers>,
    /// The same, for sessions without copies that move.
    pub handover: Arc<dyn HandoverPeers>,
    /// Out over links.
    pub link_out: Arc<dyn LinkOut>,
    /// In over links.
    pub link_in: Arc<dyn LinkIn>,
    /// Who may connect.
    pub authenticate: Arc<dyn Authenticate>,
    /// Who may do what.
    pub authorize: Arc<dyn Authorize>,
    /// Retained messages.
    pub retained: Arc<dyn RetainedSource>,
}

impl std::fmt::Debug for Ports {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ports").field("identity", &self.identity).finish_non_exhaustive()
    }
}
