//! What linking needs from others. `node/src/wiring` connects these traits.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use spanmq_link_protocol::expiry::StoredActor;
use spanmq_link_protocol::message::MessageRecord;
pub use spanmq_queue::Outcome;
use spanmq_state::{Command, NodeId, Reply, RetainedMessage, State};
use spanmq_topic::Subscription;

/// A boxed future that may be awaited on any thread.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A change of what this node's clients want.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InterestEvent<T = Subscription> {
    /// Everything wanted now; always the first event.
    Snapshot(Vec<T>),
    /// First subscriber came (true) or last one went (false).
    Changes(Vec<(T, bool)>),
}

/// Follows the local subscriptions of this node.
pub trait InterestStream<T = Subscription>: Send {
    /// Waits for the next event.
    fn next(&mut self) -> Pin<Box<dyn Future<Output = InterestEvent<T>> + Send + '_>>;
}

/// A subscription of a persistent session of the cluster, wherever it lives.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DurableSubscription {
    /// Client id.
    pub session: Arc<str>,
    /// What it wants.
    pub filter: Subscription,
}

/// As [`InterestEvent`], of the persistent sessions of the cluster. A snapshot comes first, and again
/// when changes were missed. What was said before may be said again.
pub type DurableEvent = InterestEvent<DurableSubscription>;

/// What is wanted here.
pub trait LocalInterest: Send + Sync + 'static {
    /// A new follower of this node's subscriptions, but for those of persistent sessions; it gets a
    /// snapshot first.
    fn follow(&self) -> Box<dyn InterestStream>;

    /// A new follower of the cluster's persistent sessions (W-12); it gets a snapshot first.
    fn follow_durable(&self) -> Box<dyn InterestStream<DurableSubscription>>;
}

/// Takes the outcomes of a batch, one each.
pub type OnOutcomes = Box<dyn FnOnce(Vec<Outcome>) + Send>;

/// Delivers into this cluster.
pub trait LocalPublish: Send + Sync + 'static {
    /// Delivers records that came over link `link` to local subscribers of the whole cluster, in
    /// order per lane; they are marked with their origin and never forwarded again (W-42). `done` gets
    /// one outcome each, when all are known, on any thread.
    fn deliver(&self, link: Arc<str>, lane: u64, records: Vec<MessageRecord>, done: OnOutcomes);

    /// Whether a connected subscriber on this node has half a queue of messages, some of them of `link`.
    /// One that has lost messages already does not count.
    fn is_behind(&self, link: Arc<str>) -> BoxFuture<bool>;

    /// Publishes an answer of the upstream under its topic, QoS 1 (W-2).
    fn answer(&self, topic: String, correlation_data: bytes::Bytes, payload: bytes::Bytes);
}

/// A proposal that did not get through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoQuorum;

/// Changes of the learnt actors and routes, through the replicated log (W-28).
pub trait Learnt: Send + Sync + 'static {
    /// Replies in the order of the commands, once this node has applied them.
    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Vec<Reply>, NoQuorum>>;

    /// Ends when a publish on any node finds the routes that this node has now, or when that takes too long.
    fn routes_visible(&self) -> BoxFuture<()>;
}

/// What the leader knows and does for all nodes.
pub trait Leader: Send + Sync + 'static {
    /// Whether this node leads.
    fn leading(&self) -> bool;

    /// The learnt actors as this node's state has them.
    fn stored_actors(&self) -> Vec<StoredActor>;

    /// Whether this run of an actor is still among them.
    fn is_stored(&self, actor: &spanmq_link_protocol::upstream::ActorKey, incarnation: u64)
    -> bool;

    /// Alarms about links that this node has raised: name → the cause in its details.
    fn standing_alarms(&self) -> BTreeMap<String, String>;

    /// Who holds a remote's name in the cluster, as [`Principal::to_text`] says it.
    ///
    /// [`Principal::to_text`]: spanmq_link_protocol::binding::Principal::to_text
    fn holder(&self, remote: &str) -> Option<Arc<str>>;

    /// Whether the replicated list has a link of this name: this node's actors may not know it yet.
    fn has_link(&self, name: &str) -> bool;

    /// As [`Self::holder`], for threads that must not wait: none while the replicated state is being changed.
    fn holder_now(&self, remote: &str) -> Option<Option<Arc<str>>>;

    /// Whether any actor of a remote lives in this cluster.
    fn is_heard(&self, remote: &str) -> bool;

    /// How many nodes of a remote have an actor in this cluster.
    fn remote_nodes(&self, remote: &str) -> usize;

    /// Remotes whose routes are held as stale.
    fn held_remotes(&self) -> Vec<String>;
}

/// The cluster as a whole, for the work that one node does for all.
pub trait Cluster: Send + Sync + 'static {
    /// Looks at the replicated state, whose writer waits meanwhile.
    fn read(&self, look: &mut dyn FnMut(&State));

    /// Changes with each entry that this node applies.
    fn applied(&self) -> tokio::sync::watch::Receiver<u64>;

    /// The node that runs MQTT links and compares retained messages; none without a quorum.
    fn runner(&self) -> Option<NodeId>;

    /// Calls [`Linking::answer`](crate::Linking::answer) on another node; none if it does not answer in time.
    fn ask(
        &self,
        node: NodeId,
        request: bytes::Bytes,
        limit: std::time::Duration,
    ) -> BoxFuture<Option<bytes::Bytes>>;

    /// A retained message as a record, and the link that it came over.
    fn decode(&self, retained: &RetainedMessage) -> Option<(MessageRecord, Option<Arc<str>>)>;
}

impl dyn Cluster {
    pub(crate) fn get<T>(&self, look: impl Fn(&State) -> T) -> T {
        let mut found = None;
        self.read(&mut |state| found = Some(look(state)));
        found.expect("`read` calls back")
    }
}

/// Everything linking needs, in one place.
#[derive(Clone)]
pub struct Ports {
    /// Subscriptions of this node.
    pub interest: Arc<dyn LocalInterest>,
    /// Inbound messages and answers.
    pub publish: Arc<dyn LocalPublish>,
    /// Replicated log.
    pub learnt: Arc<dyn Learnt>,
    /// Leadership.
    pub leader: Arc<dyn Leader>,
    /// Replicated state and other nodes.
    pub cluster: Arc<dyn Cluster>,
}
