//! A broker on one node with the real replicated state, applied without Raft.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used, clippy::panic)]

pub mod client;
pub mod forward;
pub mod node;
mod rules;

pub use node::OneNode;
use node::{ProposeHere, RetainedHere, RoutesHere};
pub use rules::Rules;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_mqtt::config::{BrokerConfig, ListenerConfig, StoreConfig, Transport};
use spanmq_mqtt::ports::{
    Authenticate, Authenticated, BoxFuture, ControlPublish, Credentials, Done, FormerConnections,
    Forward, HomePorts, Identity, LinkClient, LinkForward, LinkIn, LinkOut, OrphanedWill, Outcome,
    Outcomes, Peers, Placement, Ports, Verdict,
};
use spanmq_mqtt::{Broker, BrokerHandle, HomeHandle, HomeJournal, StartError};
use spanmq_state::NodeId;

/// The ID of the node, and so of its first home.
pub const HOME: NodeId = 1;
/// Timeout for expected events. It is generous, because tests are much slower on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A test double that records everything the broker sends to other nodes and links.
#[derive(Default)]
pub struct Outside {
    /// Scripted outcomes for the next forwarded messages. Once empty, every outcome is `Held`.
    pub outcomes: Mutex<VecDeque<Outcome>>,
    pub forwards: Mutex<Vec<(NodeId, Forward)>>,
    /// The number of messages in each forwarded burst.
    pub bursts: Mutex<Vec<u32>>,
    /// If set, the queues are not empty, and the questions about them are collected here.
    pub draining: Mutex<Option<Vec<Done<()>>>>,
    pub linked: Mutex<Vec<LinkForward>>,
    pub control: Mutex<Vec<ControlPublish>>,
    pub closed: Mutex<Vec<u64>>,
    pub verdict: Mutex<Option<Verdict>>,
}

pub struct OutsidePort(pub Arc<Outside>, pub Arc<OneNode>);

impl Peers for OutsidePort {
    /// A client ID such as `2:name` belongs to home 2.
    fn place(&self, client_id: &str, _: bool, _: bool) -> Placement {
        Placement::Local(
            client_id.split_once(':').and_then(|(home, _)| home.parse().ok()).unwrap_or(HOME),
        )
    }

    fn when_drained(&self, _: NodeId, done: Done<()>) {
        match &mut *self.0.draining.lock() {
            Some(waiting) => waiting.push(done),
            None => done.answer(()),
        }
    }

    fn forward(
        &self,
        node: NodeId,
        batch: Vec<Forward>,
        _: spanmq_clock::Instant,
        done: Done<Outcomes>,
    ) {
        self.0.bursts.lock().extend(batch.iter().map(|forward| 1 + forward.rest.count()));
        let batch: Vec<_> = batch.into_iter().flat_map(forward::singles).collect();
        let mut next = self.0.outcomes.lock();
        let outcomes = batch.iter().map(|_| next.pop_front().unwrap_or(Outcome::Held)).collect();
        self.0.forwards.lock().extend(batch.into_iter().map(|forward| (node, forward)));
        done.answer(Outcomes::Each(outcomes));
    }
}

impl FormerConnections for OutsidePort {
    /// Waits until the wills of the client's earlier connections to this node are published.
    /// Returns its unpublished wills on other nodes, which this test double treats as dead.
    fn wills(
        &self,
        client_id: Arc<str>,
        epoch: spanmq_state::Epoch,
    ) -> BoxFuture<Vec<OrphanedWill>> {
        let node = self.1.clone();
        Box::pin(async move {
            loop {
                let wills = node.wills_of(&client_id, epoch);
                if wills.iter().all(|(node, _)| *node != HOME) {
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
        let verdict = self.0.verdict.lock().clone().unwrap_or(Verdict::Ack(0x10.into()));
        let verdicts = vec![verdict; batch.len()];
        self.0.control.lock().extend(batch);
        done.answer(verdicts);
    }

    fn closed(&self, connection: u64) {
        self.0.closed.lock().push(connection);
    }
}

/// Admits every user except `nobody`. The login of user `patient` never completes.
struct Users;

impl Authenticate for Users {
    fn authenticate(&self, credentials: Credentials) -> BoxFuture<Authenticated> {
        Box::pin(async move {
            let username = credentials.username.as_deref().unwrap_or("anonymous");
            match username {
                "patient" => std::future::pending().await,
                "nobody" => Authenticated::Denied(0x86.into()),
                name => Authenticated::Allowed {
                    has_unverified_username: false,
                    principal: format!("user:{name}").into(),
                    is_superuser: false,
                    login: None,
                },
            }
        })
    }

    fn username(&self, principal: &str) -> Option<Arc<str>> {
        principal.strip_prefix("user:").filter(|name| *name != "anonymous").map(Into::into)
    }
}

/// A running broker with one home, started in the way that a node does it. Stops when dropped.
pub struct TestBroker {
    pub handle: BrokerHandle,
    pub home: HomeHandle,
    pub node: Arc<OneNode>,
    pub outside: Arc<Outside>,
    pub rules: Arc<Rules>,
    /// The folder of the journal, unless the test has its own.
    _dir: Option<tempfile::TempDir>,
}

impl TestBroker {
    pub fn start() -> Self {
        Self::with(|_| {})
    }

    pub fn with(change: impl FnOnce(&mut BrokerConfig)) -> Self {
        Self::on(OneNode::new(), change)
    }

    /// Starts a broker on existing replicated state, for example to simulate a restart.
    pub fn on(node: Arc<OneNode>, change: impl FnOnce(&mut BrokerConfig)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut broker = Self::in_dir(node, dir.path(), change).unwrap();
        broker._dir = Some(dir);
        broker
    }

    /// As [`Self::on`], with the home's journal in `dir`.
    pub fn in_dir(
        node: Arc<OneNode>,
        dir: &Path,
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
            identity: Identity { node: HOME, name: "n1".into() },
            propose: Arc::new(ProposeHere(node.clone())),
            routes: Arc::new(RoutesHere(node.clone())),
            peers: Arc::new(OutsidePort(outside.clone(), node.clone())),
            link_out: Arc::new(OutsidePort(outside.clone(), node.clone())),
            link_in: Arc::new(OutsidePort(outside.clone(), node.clone())),
            authenticate: Arc::new(Users),
            authorize: rules.clone(),
            retained: Arc::new(RetainedHere(node.clone())),
        };
        let handle = Broker::start(config, ports)?;
        let home = serve(&handle, HOME, open_journal(dir), (&node, &outside))?;
        Ok(Self { handle, home, node, outside, rules, _dir: None })
    }

    /// Serves another home.
    pub fn add_home(&self, id: NodeId, journal: Arc<HomeJournal>) -> HomeHandle {
        serve(&self.handle, id, journal, (&self.node, &self.outside)).unwrap()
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
        runtime.block_on(self.handle.end_threads(Duration::from_secs(5)));
    }
}

impl Drop for TestBroker {
    fn drop(&mut self) {
        self.stop();
    }
}

pub fn open_journal(dir: &Path) -> Arc<HomeJournal> {
    let log = HomeJournal::open_files(dir).unwrap();
    let journal = Arc::new(HomeJournal::of(log.reader()));
    journal.give_files(log);
    journal
}

fn serve(
    broker: &BrokerHandle,
    id: NodeId,
    journal: Arc<HomeJournal>,
    (node, outside): (&Arc<OneNode>, &Arc<Outside>),
) -> Result<HomeHandle, StartError> {
    let directory = Arc::new(node::DirectoryOf(node.clone(), id));
    let former = Arc::new(OutsidePort(outside.clone(), node.clone()));
    let ports = HomePorts { id, epoch: next_epoch(), directory, former };
    let home = block_on(broker.prepare(ports, journal).serve(false)?)?;
    block_on(home.open());
    Ok(home)
}

fn next_epoch() -> u64 {
    static NEXT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(1);
    NEXT.fetch_add(1, std::sync::atomic::Ordering::SeqCst)
}

pub fn listener(name: &str, transport: Transport) -> ListenerConfig {
    ListenerConfig::new(name, "127.0.0.1:0".parse().unwrap(), transport)
}

/// Polls until the condition is true, and panics on timeout.
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let until = spanmq_clock::Instant::now() + TIMEOUT;
    while !holds() {
        assert!(spanmq_clock::Instant::now() < until, "timed out waiting for: {what}");
        std::thread::yield_now();
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Runs a future to completion, for tests that have no async runtime.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}
