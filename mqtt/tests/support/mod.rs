//! A broker on one node with the real replicated state, applied without Raft, and a raw client.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used, clippy::panic)]

pub mod client;
pub mod forward;
mod rules;

pub use rules::Rules;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_mqtt::config::{BrokerConfig, ListenerConfig, StoreConfig, Transport};
use spanmq_mqtt::ports::{
    Authenticate, Authenticated, BoxFuture, ControlPublish, Credentials, Directory, Done, Forward,
    HandoverPeers, Identity, KnownSession, LinkClient, LinkForward, LinkIn, LinkOut, OrphanedWill,
    Outcome, Outcomes, Peers, Ports, Propose, ProposeError, Retained, RetainedPage, RetainedSource,
    Routes, RoutesReader, Targets, Verdict,
};
use spanmq_mqtt::{Broker, BrokerHandle, StartError};
use spanmq_session::Message;
use spanmq_session::codec::encode_message;
use spanmq_state::command::{
    Handover, Holder, RouteChange, RouteCommand, SessionCommand, SessionReply, Subscription,
    SubscriptionChange, Will,
};
use spanmq_state::view::{ViewReader, ViewReaderFactory, ViewWriter};
use spanmq_state::{Batch, Changes, Command, NodeId, Opaque, Reply, State};
use spanmq_topic::{TopicFilter, TopicName};

/// The state machine of a cluster of one.
pub struct OneNode {
    inner: Mutex<(State, ViewWriter, u64)>,
    readers: ViewReaderFactory,
    /// Without quorum nothing is committed.
    pub quorum: std::sync::atomic::AtomicBool,
    pub lease: Arc<std::sync::atomic::AtomicBool>,
    /// A dead node, whose lease has not ended: nothing becomes visible there. 0 = none.
    pub dead: std::sync::atomic::AtomicU64,
    /// The broker takes this node for the whole cluster.
    pub alone: std::sync::atomic::AtomicBool,
    /// Whoever looks for retained messages next meets a state that is being changed.
    pub changing: std::sync::atomic::AtomicBool,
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
        Arc::new(Self { inner, readers, quorum, lease, dead: 0.into(), alone, changing })
    }

    pub fn has_session(&self, client_id: &str) -> bool {
        self.inner.lock().0.sessions().get(client_id).is_some()
    }

    fn wills_of(
        &self,
        client_id: &str,
        before: spanmq_state::Epoch,
    ) -> Vec<(NodeId, OrphanedWill)> {
        let state = &self.inner.lock().0;
        let wills = state.sessions().wills_of(client_id).filter(|(epoch, _)| *epoch < before);
        let left = |(epoch, will): (u64, &spanmq_state::PendingWill)| {
            (will.node, OrphanedWill { epoch, message: will.will.message.clone() })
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
        Ok(replies)
    }

    /// Another node has a member of a shared group.
    pub fn add_member(&self, node: NodeId, group: &str, filter: &str) {
        let (group, filter) = (group.into(), filter.into());
        let routes = vec![RouteChange::Shared { group, filter, members: 1 }];
        let all = RouteCommand::ReplaceNode { node, incarnation: 1, part: 0, last: true, routes };
        self.apply(vec![Command::Route(all)]).unwrap();
    }

    /// The cluster takes a node for dead.
    pub fn collect_routes(&self, node: NodeId) {
        let incarnation = self.inner.lock().0.routes().node(node).unwrap().incarnation;
        let gone = RouteCommand::NodeGone { node, incarnation };
        self.apply(vec![Command::Route(gone)]).unwrap();
    }

    /// Another node takes a session over, without a word from this one.
    pub fn take_session(&self, client_id: &str, node: NodeId) {
        let claim = SessionCommand::Claim {
            client_id: client_id.into(),
            node,
            clean_start: false,
            principal: "user:anonymous".into(),
            expiry_s: 600,
            persistent: true,
            will: None,
            at_ms: 0,
        };
        let replies = self.apply(vec![Command::Session(claim)]).unwrap();
        let [Reply::Session(SessionReply::Claimed { epoch, session_present: true, .. })] =
            replies[..]
        else {
            panic!("{replies:?}");
        };
        let (client_id, handover) = (client_id.into(), Handover::WithoutOwner);
        let installed = SessionCommand::Installed { client_id, epoch, handover };
        self.apply(vec![Command::Session(installed)]).unwrap();
    }

    /// Another node has a persistent session with one subscription.
    pub fn add_session(&self, node: NodeId, client_id: &str, filter: &str) {
        let claim = SessionCommand::Claim {
            client_id: client_id.into(),
            node,
            clean_start: false,
            principal: "user:anonymous".into(),
            expiry_s: 600,
            persistent: true,
            will: None,
            at_ms: 0,
        };
        let replies = self.apply(vec![Command::Session(claim)]).unwrap();
        let [Reply::Session(SessionReply::Claimed { epoch, .. })] = replies[..] else {
            panic!("{replies:?}");
        };
        let subscription = Subscription { filter: filter.into(), options: 1, id: None };
        let changes = vec![SubscriptionChange::Put(subscription)];
        let subscribed =
            SessionCommand::Subscriptions { client_id: client_id.into(), epoch, changes };
        self.apply(vec![Command::Session(subscribed)]).unwrap();
    }

    /// A client of another node has gone with its node, and left a will.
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
            will: Some(Will { topic: topic.into(), delay_s: 0, message: Opaque::new(bytes) }),
            at_ms: 0,
        };
        self.apply(vec![Command::Session(claim)]).unwrap();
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

struct ProposeHere(Arc<OneNode>);

impl Directory for ProposeHere {
    fn sessions_here(&self) -> Vec<Arc<str>> {
        self.0.inner.lock().0.sessions().persistent_of(1)
    }

    fn session_here(&self, client_id: &Arc<str>) -> Option<KnownSession> {
        let state = &self.0.inner.lock().0;
        KnownSession::of(
            client_id,
            state.sessions().get(client_id).filter(|it| it.owner.node == 1)?,
        )
    }
}

impl Propose for ProposeHere {
    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Vec<Reply>, ProposeError>> {
        let replies = self.0.apply(commands);
        Box::pin(async move { replies })
    }

    fn visible(&self, without: Option<NodeId>) -> BoxFuture<Result<(), ProposeError>> {
        let dead = self.0.dead.load(std::sync::atomic::Ordering::SeqCst);
        match dead == 0 || without == Some(dead) {
            true => Box::pin(async { Ok(()) }),
            false => Box::pin(std::future::pending()),
        }
    }

    fn is_alone(&self) -> bool {
        self.0.alone.load(std::sync::atomic::Ordering::SeqCst)
    }

    fn has_session(&self, client_id: &str) -> bool {
        self.0.has_session(client_id)
    }
}

struct RoutesHere(Arc<OneNode>);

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

struct RetainedHere(Arc<OneNode>);

impl RetainedSource for RetainedHere {
    fn page(&self, filter: &TopicFilter, cursor: usize, limit: usize) -> Option<RetainedPage> {
        if self.0.changing.swap(false, std::sync::atomic::Ordering::SeqCst) {
            return None;
        }
        let (page, next) = self.0.inner.lock().0.retained().page(filter, cursor, limit);
        let page = page.into_iter().map(|(topic, retained)| Retained {
            topic: topic.as_str().into(),
            message: retained.message.clone(),
            expiry_at_ms: retained.expiry_at_ms,
        });
        Some((page.collect(), next))
    }
}

/// Records what would go to other nodes and links.
#[derive(Default)]
pub struct Outside {
    /// What other nodes answer next; then they hold everything.
    pub outcomes: Mutex<VecDeque<Outcome>>,
    pub forwards: Mutex<Vec<(NodeId, Forward)>>,
    pub linked: Mutex<Vec<LinkForward>>,
    pub control: Mutex<Vec<ControlPublish>>,
    pub closed: Mutex<Vec<u64>>,
    pub verdict: Mutex<Option<Verdict>>,
    /// How often a session of another node was asked for. While a test holds the door, nobody
    /// answers.
    pub asked: AtomicU64,
    pub door: tokio::sync::RwLock<()>,
}

pub struct OutsidePort(pub Arc<Outside>, pub Arc<OneNode>);

impl HandoverPeers for OutsidePort {
    fn freeze(
        &self,
        _: Holder,
        _: Arc<str>,
        _: spanmq_state::Epoch,
    ) -> BoxFuture<Option<bytes::Bytes>> {
        let outside = self.0.clone();
        Box::pin(async move {
            outside.asked.fetch_add(1, Ordering::SeqCst);
            let _open = outside.door.read().await;
            None
        })
    }

    fn fence(&self, _: NodeId) -> BoxFuture<Vec<NodeId>> {
        Box::pin(async { Vec::new() })
    }

    fn take_over(
        &self,
        _: Holder,
        _: Arc<str>,
        _: spanmq_state::Epoch,
        _: Vec<NodeId>,
    ) -> BoxFuture<Option<bytes::Bytes>> {
        Box::pin(async { None })
    }

    fn others(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn owes(&self, _: &str) -> bool {
        false
    }

    fn is_member(&self, _: NodeId) -> bool {
        true
    }
}

impl Peers for OutsidePort {
    fn forward(&self, node: NodeId, batch: Vec<Forward>, done: Done<Outcomes>) {
        let mut next = self.0.outcomes.lock();
        let outcomes = batch.iter().map(|_| next.pop_front().unwrap_or(Outcome::Held)).collect();
        self.0.forwards.lock().extend(batch.into_iter().map(|forward| (node, forward)));
        done.answer(Outcomes::Each(outcomes));
    }

    /// Waits for those of this node; all others are dead.
    fn former_wills(
        &self,
        client_id: Arc<str>,
        epoch: spanmq_state::Epoch,
    ) -> BoxFuture<Vec<OrphanedWill>> {
        let node = self.1.clone();
        Box::pin(async move {
            loop {
                let wills = node.wills_of(&client_id, epoch);
                if wills.iter().all(|(node, _)| *node != 1) {
                    return wills.into_iter().map(|(_, will)| will).collect();
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
    }
}

impl LinkOut for OutsidePort {
    fn append(&self, batch: Vec<LinkForward>, done: Done<Outcomes>) {
        self.0.linked.lock().extend(batch);
        done.answer(Outcomes::All(Outcome::Held));
    }
}

impl LinkIn for OutsidePort {
    fn receive(&self, _: Arc<LinkClient>, batch: Vec<ControlPublish>, done: Done<Vec<Verdict>>) {
        let verdict = self.0.verdict.lock().clone().unwrap_or(Verdict::Ack(0x10));
        let verdicts = vec![verdict; batch.len()];
        self.0.control.lock().extend(batch);
        done.answer(verdicts);
    }

    fn closed(&self, connection: u64) {
        self.0.closed.lock().push(connection);
    }
}

/// Lets everybody in but user `nobody`; `patient` waits for ever.
struct Users;

impl Authenticate for Users {
    fn authenticate(&self, credentials: Credentials) -> BoxFuture<Authenticated> {
        Box::pin(async move {
            let username = credentials.username.as_deref().unwrap_or("anonymous");
            match username {
                "patient" => std::future::pending().await,
                "nobody" => Authenticated::Denied(0x86),
                name => Authenticated::Allowed {
                    principal: format!("user:{name}").into(),
                    is_superuser: false,
                },
            }
        })
    }

    fn username(&self, principal: &str) -> Option<Arc<str>> {
        principal.strip_prefix("user:").filter(|name| *name != "anonymous").map(Into::into)
    }
}

/// A running broker. Stops when dropped.
pub struct TestBroker {
    pub handle: BrokerHandle,
    pub node: Arc<OneNode>,
    pub outside: Arc<Outside>,
    pub rules: Arc<Rules>,
}

impl TestBroker {
    pub fn start() -> Self {
        Self::with(|_| {})
    }

    pub fn with(change: impl FnOnce(&mut BrokerConfig)) -> Self {
        Self::on(OneNode::new(), change)
    }

    /// On a given state: for a second run of the same node.
    pub fn on(node: Arc<OneNode>, change: impl FnOnce(&mut BrokerConfig)) -> Self {
        Self::try_on(node, change).unwrap()
    }

    pub fn try_on(
        node: Arc<OneNode>,
        change: impl FnOnce(&mut BrokerConfig),
    ) -> Result<Self, StartError> {
        let mut config = BrokerConfig {
            listeners: vec![listener("tcp", Transport::Tcp)],
            workers: 2,
            sys_interval: Duration::ZERO,
            store: StoreConfig {
                durability: spanmq_mqtt::config::Durability::Memory,
                ..StoreConfig::default()
            },
            ..Default::default()
        };
        change(&mut config);
        let (outside, rules) = (Arc::new(Outside::default()), Arc::new(Rules::default()));
        let ports = Ports {
            identity: Identity { node: 1, name: "n1".into(), incarnation: incarnation() },
            propose: Arc::new(ProposeHere(node.clone())),
            routes: Arc::new(RoutesHere(node.clone())),
            peers: Arc::new(OutsidePort(outside.clone(), node.clone())),
            handover: Arc::new(OutsidePort(outside.clone(), node.clone())),
            link_out: Arc::new(OutsidePort(outside.clone(), node.clone())),
            link_in: Arc::new(OutsidePort(outside.clone(), node.clone())),
            authenticate: Arc::new(Users),
            authorize: rules.clone(),
            retained: Arc::new(RetainedHere(node.clone())),
        };
        let handle = Broker::start(config, ports)?;
        Ok(Self { handle, node, outside, rules })
    }

    pub fn address(&self) -> SocketAddr {
        self.handle.bound()[0].address
    }

    pub fn address_of(&self, name: &str) -> SocketAddr {
        self.handle.bound().iter().find(|bound| &*bound.name == name).unwrap().address
    }

    pub fn stop(&self) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(self.handle.stop(Duration::from_secs(5)));
    }
}

impl Drop for TestBroker {
    fn drop(&mut self) {
        self.stop();
    }
}

fn incarnation() -> u64 {
    static NEXT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(1);
    NEXT.fetch_add(1, std::sync::atomic::Ordering::SeqCst)
}

pub fn listener(name: &str, transport: Transport) -> ListenerConfig {
    ListenerConfig::new(name, "127.0.0.1:0".parse().unwrap(), transport)
}

/// Waits until something holds.
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let until = spanmq_clock::Instant::now() + client::PATIENCE;
    while !holds() {
        assert!(spanmq_clock::Instant::now() < until, "{what} did not happen");
        std::thread::yield_now();
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Runs a question to the handle from a test without a runtime.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}
