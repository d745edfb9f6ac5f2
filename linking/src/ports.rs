//! The traits through which linking uses the rest of the node. `node/src/wiring` implements them.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::expiry::StoredActor;
use spanmq_link_protocol::message::MessageRecord;
pub use spanmq_queue::Outcome;
use spanmq_state::{Command, NodeId, Reply, RetainedMessage, Stamp, State};
use spanmq_topic::Subscription;

/// A boxed future that may be awaited on any thread.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A change in the set of subscriptions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InterestEvent<T = Subscription> {
    /// The complete current set of subscriptions. Always the first event.
    Snapshot(Vec<T>),
    /// Subscriptions that gained their first subscriber (true) or lost their last one (false).
    Changes(Vec<(T, bool)>),
}

/// A stream of changes to the local subscriptions.
pub trait InterestStream<T = Subscription>: Send {
    /// Waits for the next event.
    fn next(&mut self) -> Pin<Box<dyn Future<Output = InterestEvent<T>> + Send + '_>>;
}

/// A subscription of a persistent session on any node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DurableSubscription {
    /// The session's client ID.
    pub session: Arc<str>,
    /// The subscribed filter.
    pub filter: Subscription,
}

/// An [`InterestEvent`] for the cluster's persistent sessions. A snapshot comes first, and again
/// whenever changes were missed. Changes may be reported more than once.
pub type DurableEvent = InterestEvent<DurableSubscription>;

/// The source of this cluster's subscriptions, which links announce to their remotes.
pub trait LocalInterest: Send + Sync + 'static {
    /// Returns a stream of this node's subscriptions, excluding those of persistent sessions. It
    /// starts with a snapshot.
    fn follow(&self) -> Box<dyn InterestStream>;

    /// Returns a stream of the subscriptions of all persistent sessions in the cluster (W-12). It
    /// starts with a snapshot.
    fn follow_durable(&self) -> Box<dyn InterestStream<DurableSubscription>>;
}

/// A callback that receives one outcome for each message of a batch.
pub type OnOutcomes = Box<dyn FnOnce(Vec<Outcome>) + Send>;

/// Publishes messages to the subscribers of this cluster.
pub trait LocalPublish: Send + Sync + 'static {
    /// Delivers records received over `link` to the subscribers of the whole cluster, in order per
    /// lane. They are marked with their origin and cross no other link (W-42) unless both have
    /// `transit`. `done` is called
    /// on any thread with one outcome per record, once all are known.
    fn deliver(&self, link: Arc<str>, lane: u64, records: Vec<MessageRecord>, done: OnOutcomes);

    /// Stores retained messages that were fetched over `link`, without delivering them. Each replaces the
    /// write with the stamp beside it, unless its topic has had another since. Yields how many were refused.
    fn keep(
        &self,
        link: Arc<str>,
        values: Vec<(MessageRecord, Option<Stamp>)>,
    ) -> BoxFuture<Result<usize, NoQuorum>>;

    /// Whether `source`, a link's name or a bridge's client ID, should wait for a subscriber on this
    /// node. Subscribers that read too slowly or have already lost messages are ignored.
    fn is_behind(&self, source: Arc<str>) -> BoxFuture<bool>;

    /// Publishes a link protocol response to a remote's client on `topic`, at QoS 1 (W-2). The
    /// future completes once the client's session has it, and may be dropped.
    fn answer(
        &self,
        topic: String,
        correlation_data: bytes::Bytes,
        payload: bytes::Bytes,
    ) -> BoxFuture<()>;
}

/// The error for a Raft proposal that could not be committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoQuorum;

/// Updates the stored actors and routes of remotes through the Raft log (W-28).
pub trait Learnt: Send + Sync + 'static {
    /// Proposes the commands. Returns their replies in order, once this node has applied them.
    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Vec<Reply>, NoQuorum>>;

    /// Waits, up to a timeout, until this node's current routes are visible to publishers on all
    /// nodes.
    fn routes_visible(&self) -> BoxFuture<()>;
}

/// Queries about Raft leadership, and about remotes and alarms in the replicated state.
pub trait Leader: Send + Sync + 'static {
    /// Whether this node is the Raft leader.
    fn leading(&self) -> bool;

    /// The remote actors in this node's copy of the replicated state.
    fn stored_actors(&self) -> Vec<StoredActor>;

    /// Whether this incarnation of a remote actor is still in the replicated state.
    fn is_stored(&self, actor: &spanmq_link_protocol::upstream::ActorKey, incarnation: u64)
    -> bool;

    /// The active link alarms that this node has raised, as a map from alarm name to cause.
    fn active_alarms(&self) -> BTreeMap<String, String>;

    /// The authenticated identity that may connect under a remote's name, in the form of
    /// [`Principal::to_text`].
    ///
    /// [`Principal::to_text`]: spanmq_link_protocol::binding::Principal::to_text
    fn holder(&self, remote: &str) -> Option<Arc<str>>;

    /// Whether the replicated list has a link with this name. This node may not have started it
    /// yet.
    fn has_link(&self, name: &str) -> bool;

    /// A non-blocking [`Self::holder`]. Returns `None` while the replicated state is being written.
    fn holder_now(&self, remote: &str) -> Option<Option<Arc<str>>>;

    /// Whether at least one node of the remote has a live remote actor in this cluster.
    fn is_heard(&self, remote: &str) -> bool;

    /// How many nodes of a remote have an actor in this cluster.
    fn remote_nodes(&self, remote: &str) -> usize;

    /// The remotes whose actors are all silent, and whose routes are kept but marked as stale.
    fn held_remotes(&self) -> Vec<String>;
}

/// Takes the events about routes and persistent subscriptions since its last call. It returns `None`
/// if some were missed.
pub type SubscriptionEvents = Box<dyn FnMut() -> Option<Vec<spanmq_state::Event>> + Send>;

/// A stream of the events of the replicated state, in batches. `None` stands for missed ones.
pub type StateEvents = futures_util::stream::BoxStream<'static, Option<Vec<spanmq_state::Event>>>;

/// Access to the replicated state and to the other nodes.
pub trait Cluster: Send + Sync + 'static {
    /// Calls `visit` with the replicated state. Writes to the state are blocked meanwhile.
    fn read(&self, visit: &mut dyn FnMut(&State));

    /// A watch channel that changes whenever this node applies a Raft log entry.
    fn applied(&self) -> tokio::sync::watch::Receiver<u64>;

    /// Like [`Self::applied`], but changes only for members, settings, links and access records.
    fn configured(&self) -> tokio::sync::watch::Receiver<u64>;

    /// Starts to collect the changes of the cluster's subscriptions.
    fn subscription_events(&self) -> SubscriptionEvents;

    /// Starts to collect the events that `wants` selects.
    fn events(&self, _wants: fn(&spanmq_state::Event) -> bool) -> StateEvents {
        Box::pin(futures_util::stream::pending())
    }

    /// The current date by the cluster clock, in Unix milliseconds.
    fn date_ms(&self) -> u64;

    /// Whether this node has its lease. It regains one only after it has applied what it has missed.
    fn has_lease(&self) -> bool {
        self.is_current()
    }

    /// Whether this node has its lease and has applied all that it knows to be committed.
    fn is_current(&self) -> bool;

    /// Whether this node knows a leader, and reaches a majority of the voters.
    fn has_quorum(&self) -> bool;

    /// The node that runs a link's retained sync and, for an MQTT link, holds its connection: the
    /// owner of an MQTT link, or else the Raft leader or its stand-in. `None` without a quorum or an
    /// owner. It is this node only while this node holds its lease.
    fn runner(&self, link: &LinkConfig) -> Option<NodeId>;

    /// Waits until every other node has lost its lease or knows the link owners that this node
    /// knows now. The future yields false if that could not be confirmed. `None` if there is
    /// nothing to wait for, because the leader owns all links or this node is alone.
    fn fence(&self) -> Option<BoxFuture<bool>>;

    /// Waits until the replicated state has the retained writes that this cluster's nodes have deferred.
    fn flush_retained(&self) -> BoxFuture<()> {
        Box::pin(std::future::ready(()))
    }

    /// Waits until this node has applied all that the cluster has committed by now. The future yields
    /// false if the leader has not confirmed that.
    fn read_barrier(&self) -> BoxFuture<bool> {
        Box::pin(std::future::ready(true))
    }

    /// Calls [`Linking::answer`](crate::Linking::answer) on another node. Returns `None` if that
    /// node does not respond within `limit`.
    fn ask(
        &self,
        node: NodeId,
        request: bytes::Bytes,
        limit: std::time::Duration,
    ) -> BoxFuture<Option<bytes::Bytes>>;

    /// Decodes a stored retained message. Also returns the link over which it was received, if any.
    fn decode(&self, retained: &RetainedMessage) -> Option<(MessageRecord, Option<Arc<str>>)>;
}

impl dyn Cluster {
    pub(crate) fn get<T>(&self, visit: impl Fn(&State) -> T) -> T {
        let mut found = None;
        self.read(&mut |state| found = Some(visit(state)));
        found.expect("`read` calls back")
    }
}

/// The interfaces through which linking uses the rest of the node.
#[derive(Clone)]
pub struct Ports {
    /// Provides the subscriptions that links announce to their remotes.
    pub interest: Arc<dyn LocalInterest>,
    /// Local delivery of inbound messages and protocol responses.
    pub publish: Arc<dyn LocalPublish>,
    /// Stores the actors and routes learnt from remotes, by proposing them to the Raft log.
    pub learnt: Arc<dyn Learnt>,
    /// Leadership, and queries about remotes.
    pub leader: Arc<dyn Leader>,
    /// Replicated state and other nodes.
    pub cluster: Arc<dyn Cluster>,
}
