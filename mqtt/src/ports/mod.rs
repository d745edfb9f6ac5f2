//! The traits that the MQTT broker needs from other components, implemented in `node/src/wiring`.
//!
//! Calls never block and are batched, one per tick of a worker's loop. Results return through
//! [`Done`] from any thread. Nothing here depends on Raft, peer connections or link actors.

mod access;
mod directory;
mod done;
mod fence;
mod home;
mod links;
mod queries;
mod regions;
mod retained;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use spanmq_session::Message;
use spanmq_session::codec::{BurstRest, BurstWriter, encode_message};
use spanmq_state::view::ViewReader;
use spanmq_state::{Command, Epoch, Millis, NodeId, Reply};
use spanmq_topic::TopicName;
use tokio::io::ReadBuf;

use crate::passes::PassId;

pub use spanmq_state::StoredWrite;
pub use spanmq_state::view::Targets;

pub use self::access::{
    Action, Authenticate, Authenticated, Authorize, Client, Credentials, Refused, Ruling, Standing,
    UserLogin,
};
pub use self::directory::{Directory, KnownSession, OrphanedWill, UNCLAIMED};
pub(crate) use self::directory::{from_stored, stored_form};
pub use self::done::Done;
pub use self::fence::Fence;
pub use self::home::{FormerConnections, HomeId, HomePorts};
pub use self::links::{
    ControlKind, ControlPublish, Fetch, Keeping, LinkClient, LinkForward, LinkIn, LinkMeter,
    LinkOffer, LinkOut, LinkPacer, UserProperty, Verdict,
};
pub use self::queries::{DigestQuery, FetchQuery, VisibleName};
pub use self::regions::{Regions, WillCheck, WillFate};
pub use self::retained::{ClockReading, Retained, RetainedPage, RetainedSource};
pub use spanmq_queue::{
    BUSY, NO_MAJORITY, NO_SPACE, NOT_RETAINED, Outcome, Outcomes, REJECTED, UNREACHABLE,
};

/// A boxed future that may be awaited on any thread.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Why a Raft proposal returned no replies.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader or no majority within the time allowed (CONNACK 0x88, SUBACK 0x80).
    #[error("no quorum has committed it in time")]
    NoQuorum,
    /// The leader was lost before it replied, so the change may or may not be committed. The client
    /// gets reason code 0x80.
    #[error("the leader was lost before it answered; it is unknown whether the change was made")]
    Open,
    /// Committed, but not applied in time by all nodes that must see it.
    #[error("the change was made, but is not yet visible on all nodes")]
    NotVisible,
    /// The leader's disk is full (0x97).
    #[error("the disk is full")]
    DiskFull,
    /// The change does not fit into a log entry, so a retry does not help.
    #[error("the change is too large for an entry of the Raft log")]
    TooLarge,
    /// The queue of pending proposals is full.
    #[error("too many proposals are pending")]
    Busy,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Stopping,
}

/// A guard that keeps another task waiting for as long as it exists. Dropping it lets that task
/// continue.
pub type Waiter = Box<dyn Send>;

/// Proposes changes to the replicated state.
pub trait Propose: Send + Sync + 'static {
    /// Commits the commands in order, and returns their replies once this node has applied them.
    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Vec<Reply>, ProposeError>>;

    /// Like [`Self::propose`], for commands that nobody waits for. The node may hold them back
    /// until its next other proposal, so that they share a disk sync.
    fn propose_deferred(
        &self,
        commands: Vec<Command>,
    ) -> BoxFuture<Result<Vec<Reply>, ProposeError>> {
        self.propose(commands)
    }

    /// Waits until the commands that [`Self::propose_deferred`] holds back are applied or refused.
    fn flush_deferred(&self) -> BoxFuture<()> {
        Box::pin(async {})
    }

    /// Has the end of the client's last connection proposed, if any node holds that back. Returns
    /// whether the client ID may be free afterwards.
    fn flush_end_of(&self, _client_id: &str) -> BoxFuture<bool> {
        Box::pin(async { false })
    }

    /// Waits until every member with a lease has applied the routes that this node currently has
    /// (docs/guarantees.md, subscribe visibility).
    fn routes_visible(&self) -> BoxFuture<Result<(), ProposeError>>;

    /// Whether this node is certainly the only member, and has applied all committed entries.
    fn is_alone(&self) -> bool;

    /// Returns `None` if all routes of the home must be in the replicated state. Otherwise the
    /// broker need not propose the routes of non-persistent sessions until the returned future
    /// completes.
    fn routes_needed(&self, _home: HomeId) -> Option<BoxFuture<Waiter>> {
        None
    }

    /// Whether this node's applied state of the session directory contains the client.
    fn has_session(&self, client_id: &str) -> bool;

    /// The identity that owns the client ID in that state, and its session's epoch.
    fn owner_of(&self, client_id: &str) -> Option<(Arc<str>, Epoch)>;

    /// When the client's open connection has set its will in that state, by the expiry clock.
    fn will_set_ms(&self, _client_id: &str) -> Option<Millis> {
        None
    }
}

impl Fence {
    /// Proposes commands for the home, unless the fence is raised.
    pub(crate) fn propose(
        &self,
        port: &dyn Propose,
        commands: Vec<Command>,
    ) -> BoxFuture<Result<Vec<Reply>, ProposeError>> {
        if self.is_raised() {
            return Box::pin(std::future::ready(Err(ProposeError::Stopping)));
        }
        port.propose(commands)
    }
}

/// The node's view of routes (docs/ARCHITECTURE.md).
pub trait Routes: Send + Sync + 'static {
    /// Creates a reader for use by one thread.
    fn reader(&self) -> Box<dyn RoutesReader>;
}

/// Looks up routes without locks. [`ViewReader`] implements it; the node's implementation also
/// checks the lease.
pub trait RoutesReader: Send {
    /// Fills `into` with all destinations of `topic`; the caller skips this node if it is listed.
    /// Returns false if the view of routes is no longer available, in which case the caller must
    /// not acknowledge the publish.
    fn targets(&mut self, topic: &TopicName, into: &mut Targets) -> bool;

    /// Whether this node holds a lease, so that its view of routes is known to be complete
    /// (docs/guarantees.md).
    fn has_lease(&self) -> bool {
        true
    }

    /// Whether the view is known to lag behind the replicated state.
    fn is_behind(&self) -> bool {
        false
    }

    /// For a node without a lease, whether a majority may be running without it.
    fn is_cut_off(&self) -> bool {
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
    pub message: Arc<Message>,
    /// The other messages of the burst that `message` starts, if any. Each has its own outcome.
    pub rest: BurstWriter,
    /// Whether to deliver to plain subscribers in addition to the shared groups in `groups`.
    pub plain: bool,
    /// The shared groups, as (group, filter), for which the receiving node picks a member.
    pub groups: Vec<(Arc<str>, Arc<str>)>,
    /// The hash of the publisher's client ID. Order is kept within a lane.
    pub lane: u64,
    /// Whether nodes other than the target also have members of the shared groups. If so, and the
    /// target node is unreachable before the message is sent, the message is refused with
    /// [`UNREACHABLE`] instead of being queued.
    pub elsewhere: bool,
    /// Whether the message goes to other homes too.
    pub is_fanned_out: bool,
}

impl Forward {
    /// Creates a message that is delivered only to members of the given shared groups.
    #[must_use]
    pub fn to_groups(
        message: Arc<Message>,
        groups: Vec<(Arc<str>, Arc<str>)>,
        lane: u64,
        elsewhere: bool,
    ) -> Self {
        Self {
            message,
            rest: BurstWriter::default(),
            plain: false,
            groups,
            lane,
            elsewhere,
            is_fanned_out: false,
        }
    }

    /// Creates a message that is delivered only to non-shared subscriptions.
    pub(crate) fn plain(message: Arc<Message>, lane: u64) -> Self {
        Self { plain: true, ..Self::to_groups(message, Vec::new(), lane, false) }
    }
}

/// A [`Forward`] as received from a peer. The worker that delivers it also decodes it, so that it
/// is allocated and freed on the same thread.
#[derive(Debug, Clone)]
pub struct PeerMessage {
    /// The encoded message.
    pub record: Bytes,
    /// The other messages of the burst that `record` starts, if any. Each has its own outcome.
    pub rest: Option<Box<BurstRest>>,
    /// Whether the peer is sending the message again after this node refused it, so that some
    /// sessions may already have it: see [`Message::repeated`].
    pub is_repeated: bool,
    /// Whether to deliver to plain subscribers, as in [`Forward`].
    pub plain: bool,
    /// The shared groups for which this node picks a member, as in [`Forward`].
    pub groups: Vec<(String, String)>,
    /// The hash of the publisher's client ID, as in [`Forward`].
    pub lane: u64,
    /// The peer's pass through its queue. Without one, the message may overtake a refused one.
    pub pass: Option<PassId>,
}

impl PeerMessage {
    /// Returns the number of messages and bytes in a batch.
    pub(crate) fn measure(batch: &[Self]) -> (usize, usize) {
        let bytes = |it: &Self| it.record.len() + it.rest.as_ref().map_or(0, |it| it.bytes.len());
        (batch.iter().map(Self::messages).sum(), batch.iter().map(bytes).sum())
    }

    pub(crate) fn messages(&self) -> usize {
        1 + self.rest.as_ref().map_or(0, |rest| rest.count as usize)
    }

    /// Encodes a message for non-shared subscriptions. `None` if it is too large to be encoded.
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
            pass: None,
        })
    }
}

/// The byte stream of a client connection that is relayed between two nodes. Dropping it ends the
/// connection, but the other end can still read the bytes that were already written.
pub trait Pipe: Send {
    /// Reads the available bytes. Reading zero bytes means end of stream.
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<()>;

    /// Waits until the pipe is writable.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<()>>;

    /// Writes as many bytes as fit, and returns their number.
    fn try_write(&mut self, bytes: &[u8]) -> std::io::Result<usize>;

    /// Tells the node at the other end of the pipe that data is still moving on the client's TCP
    /// connection, which that node cannot observe itself.
    fn report_progress(&self) {}

    /// Ends the connection, and tells the other end that the client was asked to connect elsewhere.
    fn redirect(&self) {}

    /// Whether the other end has called `redirect`.
    fn is_redirected(&self) -> bool {
        false
    }

    /// Returns the total bytes that have arrived on the pipe, read or not, and how often the other
    /// end has called `report_progress`.
    fn arrivals(&self) -> (u64, u64) {
        (0, 0)
    }
}

/// Where a connecting client is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// By this home, which this node serves.
    Local(HomeId),
    /// By this home, to whose primary the connection is relayed.
    Remote(HomeId),
    /// The client's home is moving or starting, or none is chosen yet, so ask again soon.
    Wait(Option<HomeId>),
    /// The client's home is unavailable, and waiting would not help.
    Refuse,
}

/// The connections to the other homes of the cluster.
pub trait Peers: Send + Sync + 'static {
    /// Sends a batch of messages to one home, through its queue. `done` is called once the messages
    /// are held by that home's sessions or by a spool. `now` is the same throughout a tick, so that a
    /// message is encoded alike for all homes.
    fn forward(
        &self,
        home: HomeId,
        batch: Vec<Forward>,
        now: spanmq_clock::Instant,
        done: Done<Outcomes>,
    );

    /// Calls `done` once the queue of a home is empty, including the batches that were forwarded
    /// before this call. It may also be dropped unanswered.
    fn when_drained(&self, _home: HomeId, done: Done<()>) {
        done.answer(());
    }

    /// Whether messages for `home` leave this node.
    fn is_on_peer(&self, _home: HomeId) -> bool {
        true
    }

    /// Chooses the home for a connecting client: that of its session, if it has one and `resumes`
    /// it, and otherwise one for a new session.
    fn place(&self, client_id: &str, resumes: bool, is_persistent: bool) -> Placement;

    /// Opens a pipe that relays a client to a home. Its primary passes the greeting bytes to
    /// `HomeHandle::accept_relayed`.
    fn relay(&self, _to: HomeId, _greeting: Bytes) -> BoxFuture<Option<Box<dyn Pipe>>> {
        Box::pin(async { None })
    }
}

/// The nodes that have members of a shared group, with their member counts.
pub(crate) fn members_of<'a>(
    targets: &'a Targets,
    filter: &spanmq_topic::SharedFilter,
) -> &'a [(NodeId, u32)] {
    let is_it = |group: &&Arc<spanmq_state::SharedGroup>| {
        group.group == filter.group && *group.filter == *filter.filter.as_str()
    };
    targets.groups.iter().find(is_it).map_or(&[], |group| &group.members)
}

/// The node on which the broker runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub node: NodeId,
    /// For `$SYS` and REST.
    pub name: Arc<str>,
}

/// The interfaces that the broker depends on. Each home adds its [`HomePorts`].
#[derive(Clone)]
pub struct Ports {
    /// The identity of this node.
    pub identity: Identity,
    /// Proposes changes to the replicated state.
    pub propose: Arc<dyn Propose>,
    /// The view of routes.
    pub routes: Arc<dyn Routes>,
    /// Sends messages and relays clients to other nodes.
    pub peers: Arc<dyn Peers>,
    /// Sends messages over links.
    pub link_out: Arc<dyn LinkOut>,
    /// Handles control publishes received over links.
    pub link_in: Arc<dyn LinkIn>,
    /// Authenticates connecting clients.
    pub authenticate: Arc<dyn Authenticate>,
    /// Authorizes publishes and subscriptions.
    pub authorize: Arc<dyn Authorize>,
    /// Looks up the stored retained messages.
    pub retained: Arc<dyn RetainedSource>,
}

impl std::fmt::Debug for Ports {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ports").field("identity", &self.identity).finish_non_exhaustive()
    }
}
