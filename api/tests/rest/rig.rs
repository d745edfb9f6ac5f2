//! The test rig: one or two nodes that share one state, each with its own broker, linking and API.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_access::{Acl, Action, ApiKey, ApiSecretHash, ClientInfo, Decision, Role};
use spanmq_api::ports::{
    BoxFuture, ClusterChangeError, ClusterView, CommitError, JoinTokenView, LocalAlarm, MemberView,
    NoQuorum, Node,
};
use spanmq_api::{Api, ApiConfig, AuditLog};
use spanmq_link_protocol::config::{ParseContext, parse_stored};
use spanmq_linking::{LinkEntry, Linking, LinkingConfig};
use spanmq_mqtt::config::{BrokerConfig, Durability, ListenerConfig, StoreConfig, Transport};
use spanmq_mqtt::ports::{HomePorts, Identity, Ports};
use spanmq_mqtt::{Broker, BrokerHandle, HomeJournal};
use spanmq_state::command::{AccessCommand, ClusterCommand, Member};
use spanmq_state::{AccessKind, Applied, Command, NodeId, SecretText, State};

use crate::client::Http;
use crate::rig_ports::{BrokerPort, LinkingPort, Replicated};

pub const CLUSTER: &str = "cluster-a";

/// A node of the rig.
pub struct TestNode {
    id: NodeId,
    replicated: Arc<Replicated>,
    broker: BrokerHandle,
    linking: Arc<Linking>,
    audit: Arc<AuditLog>,
    history: Arc<spanmq_api::History>,
    health_checks: spanmq_api::HealthChecks,
    local_logins: spanmq_api::LocalLogins,
    peers: Arc<OnceLock<Vec<Weak<TestNode>>>>,
    pub running: AtomicBool,
    pub local_alarms: Mutex<Vec<LocalAlarm>>,
    /// How much longer than usual a hash takes once it has started.
    pub hash_delay: Mutex<Duration>,
    /// How many more questions of other nodes this one answers.
    pub answers_left: Mutex<u32>,
    /// Commands of other writers. One is applied just before each proposal of this node.
    pub rivals: Mutex<Vec<Command>>,
    _data: tempfile::TempDir,
}

fn name(id: NodeId) -> Arc<str> {
    format!("n{id}@127.0.0.1").into()
}

impl TestNode {
    fn others(&self) -> impl Iterator<Item = Arc<TestNode>> + '_ {
        self.peers.get().into_iter().flatten().filter_map(Weak::upgrade)
    }

    /// Passes the stored link configurations to the linking subsystem, as a real node does after
    /// each link change.
    fn follow_links(&self) {
        let context = ParseContext { local_cluster: CLUSTER };
        let entries = self.replicated.look(|state| {
            let entry = |link: &Arc<spanmq_state::Link>| {
                let value = serde_json::from_str(link.config.reveal()).unwrap();
                let config = Arc::new(parse_stored(&value, context).unwrap());
                LinkEntry { config, paused: link.paused, revision: link.revision }
            };
            state.links().list().map(entry).collect()
        });
        self.linking.configure(entries);
    }
}

impl Node for TestNode {
    fn id(&self) -> NodeId {
        self.id
    }

    fn name(&self) -> Arc<str> {
        name(self.id)
    }

    fn history(&self) -> Arc<spanmq_api::History> {
        self.history.clone()
    }

    fn link_file_warning(&self, _: &str) -> Option<spanmq_link_protocol::status::ReasonReport> {
        None
    }

    fn certificates(&self) -> BoxFuture<Vec<spanmq_api::ports::CertificateView>> {
        Box::pin(async { Vec::new() })
    }

    fn recent_certificates(&self) -> Vec<spanmq_api::ports::CertificateView> {
        Vec::new()
    }

    fn cluster_name(&self) -> Arc<str> {
        CLUSTER.into()
    }

    fn commit(&self) -> &str {
        "0123abc"
    }

    fn ready(&self) -> Result<(), String> {
        match self.replicated.has_quorum() {
            true => Ok(()),
            false => Err("no lease".to_owned()),
        }
    }

    fn local_alarms(&self) -> Vec<LocalAlarm> {
        self.local_alarms.lock().clone()
    }

    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Applied, CommitError>> {
        let links = commands.iter().any(|command| matches!(command, Command::Link(_)));
        _ = self.rivals.lock().pop().map(|rival| self.replicated.apply(vec![rival]));
        let applied = self.replicated.apply(commands);
        if links {
            self.others().for_each(|node| node.follow_links());
        }
        let applied = applied.map(|(index, replies)| Applied { index, replies });
        Box::pin(async move { applied.ok_or(CommitError::NoQuorum) })
    }

    fn barrier(&self) -> BoxFuture<Result<(), NoQuorum>> {
        let quorum = self.replicated.has_quorum();
        Box::pin(async move { quorum.then_some(()).ok_or(NoQuorum) })
    }

    fn read(&self, look: &mut dyn FnMut(&State)) {
        self.replicated.look(|state| look(state));
    }

    fn resident_memory(&self) -> Option<u64> {
        Some(1 << 20)
    }

    fn access_rules(&self) -> spanmq_api::ports::RulesView {
        let text = "{allow, all}.".into();
        let files = vec![spanmq_api::ports::RuleFileView { file: "acl.conf".into(), text }];
        let rules = self.replicated.look(spanmq_api::ClusterRules::find);
        let cluster_revision = rules.map(|rules| rules.revision);
        spanmq_api::ports::RulesView {
            no_match: "deny",
            cluster_revision,
            files,
            database: Some(spanmq_api::RuleDatabase { position: 0, rule_sets: 0, max_rules: 100 }),
            warnings: Vec::new(),
        }
    }

    fn enforce_rule_sets(&self) -> BoxFuture<()> {
        Box::pin(async {})
    }

    fn import_scheme(&self) -> spanmq_access::HashScheme {
        spanmq_access::HashScheme::Plain
    }

    fn hash(&self, work: spanmq_api::ports::HashWork) -> BoxFuture<()> {
        let delay = *self.hash_delay.lock();
        let working = tokio::task::spawn_blocking(move || {
            std::thread::sleep(delay);
            work(&mut Default::default());
        });
        Box::pin(async move { working.await.unwrap() })
    }

    fn passwords(&self) -> spanmq_api::ports::PasswordsView {
        spanmq_api::ports::PasswordsView::default()
    }

    fn process(&self) -> spanmq_api::ports::ProcessView {
        spanmq_api::ports::ProcessView::default()
    }

    fn usage(&self) -> BoxFuture<spanmq_api::NodeUsage> {
        Box::pin(async { spanmq_api::NodeUsage::default() })
    }

    fn cluster(&self) -> ClusterView {
        let view = |node: Arc<TestNode>| MemberView {
            id: node.id,
            name: name(node.id),
            running: node.running.load(Ordering::SeqCst),
            role: if node.id == 1 { "leader" } else { "follower" },
            cluster_addr: "127.0.0.1:1".into(),
            api_addr: "127.0.0.1:2".into(),
            version: "0.1.0".into(),
        };
        let quorum = self.replicated.has_quorum();
        ClusterView {
            members: self.others().map(view).collect(),
            leader: quorum.then_some(1),
            term: 1,
            applied: self.replicated.look(State::applied),
            failures_tolerated: 0,
            settled: true,
            election_advice: None,
            quorum,
        }
    }

    fn ask(&self, node: NodeId, question: Vec<u8>) -> BoxFuture<Option<Vec<u8>>> {
        let asked = self.others().find(|other| other.id == node).filter(|other| {
            let mut left = other.answers_left.lock();
            left.checked_sub(1).map(|fewer| *left = fewer).is_some()
        });
        Box::pin(async move { spanmq_api::answer(&*asked?, &question).await })
    }

    fn homes(&self) -> BoxFuture<spanmq_api::HomesInfo> {
        Box::pin(async { spanmq_api::HomesInfo { copies: 1, balance: true, ..Default::default() } })
    }

    fn plan_rebalance(&self) -> BoxFuture<(spanmq_api::BalancingInfo, Option<Command>)> {
        Box::pin(async { Default::default() })
    }

    fn has_link_copies(&self) -> bool {
        false
    }

    fn dependent_homes(&self) -> usize {
        0
    }

    fn join_token(&self, valid_s: Option<u64>) -> Result<JoinTokenView, String> {
        Ok(JoinTokenView { token: "spanmq-join-x".to_owned(), serial: 7, expires_unix_s: valid_s })
    }

    fn cluster_secret(&self, given: Option<&str>) -> Result<String, String> {
        Ok(given.unwrap_or("spanmq-secret-x").to_owned())
    }

    fn update_bans(&self, _: Option<String>) -> BoxFuture<()> {
        Box::pin(async {})
    }

    fn active_bans(&self, now_s: u64) -> usize {
        self.replicated
            .look(|it| spanmq_api::bans::all(it, "").filter(|it| it.holds(now_s)).count())
    }

    fn local_logins(&self) -> &spanmq_api::LocalLogins {
        &self.local_logins
    }

    fn health_checks(&self) -> &spanmq_api::HealthChecks {
        &self.health_checks
    }

    fn remove_member(&self, node: NodeId) -> BoxFuture<Result<(), ClusterChangeError>> {
        let refused = ClusterChangeError::Refused(format!("node {node} is a fixture"));
        Box::pin(async move { Err(refused) })
    }

    fn transfer_leader(&self, _: Option<NodeId>) -> BoxFuture<Result<(), ClusterChangeError>> {
        Box::pin(async move { Err(ClusterChangeError::CommitError(CommitError::NoQuorum)) })
    }

    fn linking(&self) -> Arc<Linking> {
        self.linking.clone()
    }

    fn broker(&self) -> BrokerHandle {
        self.broker.clone()
    }

    fn check_access(&self, client: &ClientInfo, action: Action, topic: &str) -> Decision {
        let rules = "{allow, {user, \"ann\"}, publish, [\"a/#\"]}.\n{deny, all, all, [\"b/#\"]}.";
        Acl::parse("acl.conf", rules).unwrap().check(client, action, topic)
    }

    fn audit(&self) -> Arc<AuditLog> {
        self.audit.clone()
    }
}

/// A running test cluster. Dropping it stops all nodes.
pub struct Rig {
    pub replicated: Arc<Replicated>,
    pub nodes: Vec<Arc<TestNode>>,
    pub apis: Vec<Api>,
    runtime: tokio::runtime::Runtime,
    system: actix_rt::System,
}

impl Rig {
    pub fn start() -> Self {
        Self::with(1, |_| {})
    }

    pub fn with(nodes: u64, change: impl Fn(&mut ApiConfig) + Send + 'static) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let replicated = Replicated::new();
        let peers = Arc::new(OnceLock::new());
        let make = |id| make_node(id, &replicated, &peers, runtime.handle());
        let nodes: Vec<Arc<TestNode>> = (1..=nodes).map(make).collect();
        peers.set(nodes.iter().map(Arc::downgrade).collect()).ok().unwrap();
        for (key, role) in
            [("admin", Role::Administrator), ("viewer", Role::Viewer), ("pub", Role::Publisher)]
        {
            put_key(&replicated, key, role);
        }
        let (system, apis) = serve(nodes.clone(), change);
        Self { replicated, nodes, apis, runtime, system }
    }

    /// A client without credentials.
    pub fn anonymous(&self) -> Http {
        Http::new(self.apis[0].address.unwrap())
    }

    pub fn admin(&self) -> Http {
        self.anonymous().basic("admin", "admin-secret")
    }

    pub fn admin_of(&self, node: usize) -> Http {
        Http::new(self.apis[node].address.unwrap()).basic("admin", "admin-secret")
    }

    pub fn viewer(&self) -> Http {
        self.anonymous().basic("viewer", "viewer-secret")
    }

    pub fn publisher(&self) -> Http {
        self.anonymous().basic("pub", "pub-secret")
    }

    pub fn mqtt(&self, node: usize) -> SocketAddr {
        self.nodes[node].broker.bound()[0].address
    }

    /// The first node's HTTPS address.
    pub fn https(&self) -> SocketAddr {
        self.apis[0].https_address.unwrap()
    }

    pub fn lose_quorum(&self) {
        self.replicated.quorum.store(false, Ordering::SeqCst);
    }

    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        for node in &self.nodes {
            self.runtime.block_on(node.broker.stop(Duration::from_secs(5)));
        }
        self.system.stop();
    }
}

fn make_node(
    id: NodeId,
    replicated: &Arc<Replicated>,
    peers: &Arc<OnceLock<Vec<Weak<TestNode>>>>,
    runtime: &tokio::runtime::Handle,
) -> Arc<TestNode> {
    let data = tempfile::tempdir().unwrap();
    let member = Member { id, name: name(id), ..member() };
    replicated.apply(vec![Command::Cluster(ClusterCommand::PutMember(member))]).unwrap();
    let config = LinkingConfig {
        memory_bytes: u64::MAX,
        space: Default::default(),
        lost_after: std::time::Duration::from_secs(60),
        cluster: CLUSTER.into(),
        node: name(id),
        data_dir: data.path().to_owned(),
        resync_interval: None,
        fsync: false,
        node_id: id,
        expiry: Default::default(),
        signature: CLUSTER.into(),
        packet_bytes_max: 1 << 20,
        site_absent_after: Default::default(),
    };
    let ports = LinkingPort(replicated.clone()).ports();
    let linking = Arc::new(Linking::start(&config, ports, runtime.clone()).unwrap());
    Arc::new(TestNode {
        answers_left: Mutex::new(u32::MAX),
        rivals: Mutex::default(),
        id,
        broker: start_broker(id, replicated, &data.path().join("sessions")),
        replicated: replicated.clone(),
        linking,
        audit: Arc::default(),
        history: Arc::default(),
        health_checks: Default::default(),
        local_logins: Default::default(),
        peers: peers.clone(),
        running: true.into(),
        local_alarms: Mutex::default(),
        hash_delay: Mutex::default(),
        _data: data,
    })
}

fn start_broker(id: NodeId, replicated: &Arc<Replicated>, journal_dir: &Path) -> BrokerHandle {
    let local = "127.0.0.1:0".parse().unwrap();
    let config = BrokerConfig {
        listeners: vec![ListenerConfig::new("tcp", local, Transport::Tcp)],
        workers: 2,
        sys_interval: Duration::ZERO,
        store: StoreConfig { durability: Durability::Memory, ..StoreConfig::default() },
        ..Default::default()
    };
    let port = Arc::new(BrokerPort(replicated.clone(), id));
    let ports = Ports {
        identity: Identity { node: id, name: name(id) },
        propose: port.clone(),
        routes: port.clone(),
        peers: port.clone(),
        link_out: port.clone(),
        link_in: port.clone(),
        authenticate: port.clone(),
        authorize: port.clone(),
        retained: port.clone(),
    };
    let broker = Broker::start(config, ports).unwrap();
    let log = HomeJournal::open_files(journal_dir).unwrap();
    let journal = Arc::new(HomeJournal::of(log.reader()));
    journal.give_files(log);
    let home = HomePorts { id, epoch: 1, directory: port.clone(), former: port };
    let loading = broker.prepare(home, journal).serve(false).unwrap();
    // Wait on another thread, because this one may be inside a runtime.
    let opening = async { loading.await.unwrap().open().await };
    std::thread::spawn(|| actix_rt::System::new().block_on(opening)).join().unwrap();
    broker
}

fn member() -> Member {
    Member {
        id: 0,
        name: "".into(),
        cluster_addr: "127.0.0.1:1".into(),
        api_addr: "127.0.0.1:2".into(),
        mqtt_addrs: Vec::new(),
        version: "0.1.0".into(),
        disk_id: 1,
        incarnation: 1,
        features: spanmq_state::command::FEATURES,
    }
}

fn put_key(replicated: &Replicated, key: &str, role: Role) {
    let secret = ApiSecretHash::new(&format!("{key}-secret").as_str().into(), [7; 16]);
    let record = ApiKey { key: key.to_owned(), secret, role, scopes: None }.to_record();
    let (kind, name, record) = (AccessKind::ApiKey, key.into(), SecretText::new(record));
    let put = AccessCommand::Put { kind, name, record, create_only: false, expected: None };
    replicated.apply(vec![Command::Access(put)]).unwrap();
}

/// Starts the nodes' API servers on an actix system in a new thread.
fn serve(
    nodes: Vec<Arc<TestNode>>,
    change: impl Fn(&mut ApiConfig) + Send + 'static,
) -> (actix_rt::System, Vec<Api>) {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let system = actix_rt::System::new();
        system.block_on(async {
            let api = |node: Arc<TestNode>| {
                let mut config = ApiConfig::new("127.0.0.1:0".parse().unwrap());
                config.workers = 2;
                change(&mut config);
                let sockets = spanmq_api::Sockets::bind(&config).unwrap();
                spanmq_api::serve(config, sockets, node).unwrap()
            };
            let apis = nodes.into_iter().map(api).collect();
            sender.send((actix_rt::System::current(), apis)).unwrap();
        });
        system.run().unwrap();
    });
    receiver.recv().unwrap()
}

/// Waits until `holds` returns true. The timeout is generous, because a busy machine can be many
/// times slower.
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let until = std::time::Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(std::time::Instant::now() < until, "{what} did not happen");
        std::thread::sleep(Duration::from_millis(5));
    }
}
