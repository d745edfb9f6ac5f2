//! The replicated state, applied without Raft.

use std::sync::Arc;

use parking_lot::Mutex;
use spanmq_mqtt::ports::{
    BoxFuture, ClockReading, Directory, KnownSession, OrphanedWill, Propose, ProposeError,
    Retained, RetainedPage, RetainedSource, Routes, RoutesReader, Targets,
};
use spanmq_session::Message;
use spanmq_session::codec::encode_message;
use spanmq_state::command::{RouteChange, RouteCommand, SessionCommand, Will};
use spanmq_state::view::{ViewReader, ViewReaderFactory, ViewWriter};
use spanmq_state::{Batch, Changes, Command, NodeId, Opaque, Reply, State};
use spanmq_topic::{TopicFilter, TopicName};
use tokio::sync::oneshot;

use super::{eventually, forward};

/// The state machine of a cluster of one.
pub struct OneNode {
    inner: Mutex<(State, ViewWriter, u64)>,
    readers: ViewReaderFactory,
    /// Whether the cluster has a quorum. If false, all proposals fail.
    pub quorum: std::sync::atomic::AtomicBool,
    pub lease: Arc<std::sync::atomic::AtomicBool>,
    /// If set, the clock reports a lost lease, which the workers treat like a hang.
    pub lapse: std::sync::atomic::AtomicBool,
    /// Whether the broker sees this node as the only member of the cluster.
    pub alone: std::sync::atomic::AtomicBool,
    /// If set, the next retained lookup fails once, as if the state were being updated.
    pub changing: std::sync::atomic::AtomicBool,
    /// If set, large retained payloads count as being on disk, and each read of one is sent to this
    /// channel as a closure for the test to run.
    pub disk: std::sync::OnceLock<std::sync::mpsc::Sender<Box<dyn FnOnce() + Send>>>,
    /// An injected failure: the next route update that reaches this step blocks until the channel's
    /// sender is dropped, and then fails.
    stalling: Mutex<Option<(Step, oneshot::Receiver<()>)>>,
}

/// A step of adding a route, at which a test can inject a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Propose,
    Visible,
}

impl OneNode {
    pub fn new() -> Arc<Self> {
        let writer = ViewWriter::new();
        let readers = writer.factory();
        let quorum = true.into();
        let lease = Arc::new(true.into());
        let inner = Mutex::new((State::default(), writer, 0));
        let alone = false.into();
        let changing = false.into();
        let stalling = Mutex::new(None);
        Arc::new(Self {
            inner,
            readers,
            quorum,
            lease,
            lapse: false.into(),
            alone,
            changing,
            disk: Default::default(),
            stalling,
        })
    }

    /// Runs `cause` and waits until it triggers `step`. That call blocks until the returned sender
    /// is dropped, and then fails.
    pub fn stall(&self, step: Step, cause: impl FnOnce()) -> oneshot::Sender<()> {
        let (until, dropped) = oneshot::channel();
        *self.stalling.lock() = Some((step, dropped));
        cause();
        eventually("the step is called", || self.stalling.lock().is_none());
        until
    }

    fn stalled<T>(&self, step: Step) -> Option<BoxFuture<Result<T, ProposeError>>> {
        let (_, dropped) = self.stalling.lock().take_if(|(which, _)| *which == step)?;
        Some(Box::pin(async move {
            let _ = dropped.await;
            Err(ProposeError::NoQuorum)
        }))
    }

    pub fn has_session(&self, client_id: &str) -> bool {
        self.inner.lock().0.sessions().get(client_id).is_some()
    }

    pub fn node_of(&self, client_id: &str) -> Option<NodeId> {
        Some(self.inner.lock().0.sessions().get(client_id)?.owner.node)
    }

    pub(super) fn wills_of(
        &self,
        client_id: &str,
        before: spanmq_state::Epoch,
    ) -> Vec<(NodeId, OrphanedWill)> {
        let state = &self.inner.lock().0;
        let wills = state.sessions().wills_of(client_id).filter(|(epoch, _)| *epoch < before);
        let left = |(epoch, will): (u64, &spanmq_state::PendingWill)| {
            (will.node, OrphanedWill::new(epoch, &will.will))
        };
        wills.map(left).collect()
    }

    fn apply(&self, commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
        if !self.quorum.load(std::sync::atomic::Ordering::SeqCst) {
            return Err(ProposeError::NoQuorum);
        }
        let (state, writer, index) = &mut *self.inner.lock();
        *index += 1;
        let mut changes = Changes::default();
        let replies = state.apply(*index, &Batch::new(commands), &mut changes);
        writer.absorb(changes.view, *index);
        for payload in changes.payloads.iter().filter(|_| self.disk.get().is_some()) {
            let bytes = payload.in_memory().unwrap();
            payload.move_to(Arc::new(move || bytes.clone()));
        }
        Ok(replies)
    }

    /// Records that another node has a member of a shared group.
    pub fn add_member(&self, node: NodeId, group: &str, filter: &str) {
        let (group, filter) = (group.into(), filter.into());
        self.announce(node, vec![RouteChange::Shared { group, filter, members: 1 }]);
    }

    /// Records that another node has a non-shared subscriber.
    pub fn add_route(&self, node: NodeId, filter: &str) {
        self.announce(node, vec![RouteChange::Add(filter.into())]);
    }

    fn announce(&self, node: NodeId, routes: Vec<RouteChange>) {
        let all = RouteCommand::ReplaceNode { node, incarnation: 1, part: 0, last: true, routes };
        self.apply(vec![Command::Route(all)]).unwrap();
    }

    /// Removes a node's routes, as the cluster does when it declares the node dead.
    pub fn collect_routes(&self, node: NodeId) {
        let incarnation = self.inner.lock().0.routes().node(node).unwrap().incarnation;
        let gone = RouteCommand::NodeGone { node, incarnation };
        self.apply(vec![Command::Route(gone)]).unwrap();
    }

    /// Records a will left in the directory by a client whose node has died.
    pub fn leave_will(&self, node: NodeId, client_id: &str, topic: &str, payload: &[u8]) {
        let message = Message {
            topic: topic.parse().unwrap(),
            payload: payload.to_vec().into(),
            from: client_id.into(),
            ..forward::numbered(0)
        };
        let mut bytes = Vec::new();
        encode_message(&message, message.received, &mut bytes).unwrap();
        let claim = SessionCommand::Claim {
            client_id: client_id.into(),
            node,
            clean_start: true,
            principal: "user:anonymous".into(),
            expiry_s: 0,
            persistent: false,
            will: Some(Will {
                topic: topic.into(),
                delay_s: 0,
                message: Opaque::new(bytes),
                ended_ms: None,
            }),
            at_ms: 0,
        };
        self.apply(vec![Command::Session(claim)]).unwrap();
    }

    /// Records that the pending wills of a client have been published.
    pub fn finish_wills(&self, client_id: &str) {
        for (_, will) in self.wills_of(client_id, u64::MAX) {
            let done = SessionCommand::WillDone { client_id: client_id.into(), epoch: will.epoch };
            self.apply(vec![Command::Session(done)]).unwrap();
        }
    }

    pub fn subscriptions_of(&self, client_id: &str) -> usize {
        self.inner.lock().0.sessions().get(client_id).map_or(0, |it| it.subscriptions().len())
    }

    pub fn keeps_will(&self, client_id: &str) -> bool {
        !self.wills_of(client_id, u64::MAX).is_empty()
    }

    pub fn route_nodes(&self, filter: &str) -> Vec<NodeId> {
        let state = &self.inner.lock().0;
        let found = state.routes().iter().find(|(of, _)| &***of == filter);
        found.map(|(_, entry)| entry.nodes().to_vec()).unwrap_or_default()
    }
}

pub(super) struct ProposeHere(pub(super) Arc<OneNode>);

/// The part of the directory that belongs to one home.
pub(super) struct DirectoryOf(pub(super) Arc<OneNode>, pub(super) NodeId);

impl Directory for DirectoryOf {
    fn sessions_here(&self) -> Vec<Arc<str>> {
        let inner = self.0.inner.lock();
        let parts = (0..).map_while(|number| inner.0.sessions().part(number));
        parts.flat_map(|part| part.persistent_of(self.1)).collect()
    }

    fn session_here(&self, client_id: &Arc<str>) -> Option<KnownSession> {
        let state = &self.0.inner.lock().0;
        KnownSession::of(
            client_id,
            state.sessions().get(client_id).filter(|it| it.owner.node == self.1)?,
        )
    }
}

impl Propose for ProposeHere {
    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Vec<Reply>, ProposeError>> {
        if let Some(stalled) = self.0.stalled(Step::Propose) {
            return stalled;
        }
        let replies = self.0.apply(commands);
        Box::pin(async move { replies })
    }

    fn routes_visible(&self) -> BoxFuture<Result<(), ProposeError>> {
        self.0.stalled(Step::Visible).unwrap_or_else(|| Box::pin(async { Ok(()) }))
    }

    fn is_alone(&self) -> bool {
        self.0.alone.load(std::sync::atomic::Ordering::SeqCst)
    }

    fn has_session(&self, client_id: &str) -> bool {
        self.0.has_session(client_id)
    }

    fn owner_of(&self, client_id: &str) -> Option<(Arc<str>, spanmq_state::Epoch)> {
        let state = &self.0.inner.lock().0;
        state.sessions().get(client_id).map(|it| (it.principal.clone(), it.owner.epoch))
    }
}

pub(super) struct RoutesHere(pub(super) Arc<OneNode>);

impl Routes for RoutesHere {
    fn reader(&self) -> Box<dyn RoutesReader> {
        Box::new(Leased(self.0.readers.reader(), self.0.lease.clone()))
    }
}

struct Leased(ViewReader, Arc<std::sync::atomic::AtomicBool>);

impl RoutesReader for Leased {
    fn targets(&mut self, topic: &TopicName, into: &mut Targets) -> bool {
        self.0.targets(topic, into)
    }

    fn has_lease(&self) -> bool {
        self.1.load(std::sync::atomic::Ordering::SeqCst)
    }
}

pub(super) struct RetainedHere(pub(super) Arc<OneNode>);

impl RetainedSource for RetainedHere {
    fn clock(&self) -> ClockReading {
        let now_ms = spanmq_mqtt::expiry_clock_ms();
        let has_lapse = self.0.lapse.load(std::sync::atomic::Ordering::SeqCst);
        ClockReading { now_ms, lost_lease_ms: has_lapse.then_some(now_ms) }
    }

    fn read_in_background(&self, job: Box<dyn FnOnce() + Send>) {
        self.0.disk.get().unwrap().send(job).unwrap();
    }

    fn stamp(&self, topic: &str) -> Option<spanmq_state::Stamp> {
        self.0.inner.lock().0.retained().stamp(topic)
    }

    fn long_topic_bytes_without(&self, topic: &str) -> Option<u64> {
        let inner = self.0.inner.lock();
        inner.0.retained().get(topic).is_none().then(|| inner.0.retained().long_topic_bytes())
    }

    fn page(&self, filter: &TopicFilter, cursor: usize, limit: usize) -> Option<RetainedPage> {
        if self.0.changing.swap(false, std::sync::atomic::Ordering::SeqCst) {
            return None;
        }
        let (page, next) = self.0.inner.lock().0.retained().page(filter, cursor, limit);
        let page = page.into_iter().map(|(topic, retained)| Retained {
            fetched_at: retained.fetched_at(),
            topic: topic.as_str().into(),
            message: retained.message.clone(),
            expiry_at_ms: retained.expiry_at_ms,
        });
        Some((page.collect(), next))
    }
}
