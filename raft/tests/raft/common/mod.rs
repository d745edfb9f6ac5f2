//! Nodes in this process, on loopback, in temporary directories.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use spanmq_raft::{
    FatalHook, PortSecurity, ProposeError, RaftNode, RaftOptions, StartError, StartMode,
};
use spanmq_state::{
    Command, Reply,
    command::{ClusterCommand, RouteChange, RouteCommand},
};
use tempfile::TempDir;
use tracing_subscriber::{
    filter::Targets, layer::SubscriberExt as _, util::SubscriberInitExt as _,
};

/// Timeout for every wait in these tests; generous, because the machine is shared.
pub const TIMEOUT: Duration = Duration::from_secs(40);

/// The data directory and options of one test node, which outlive its restarts.
pub struct Site {
    pub dir: TempDir,
    pub name: String,
    pub tune: fn(&mut RaftOptions),
    pub port: u16,
}

/// Enables log output if `RUST_LOG` is set.
fn log_if_asked() {
    let Ok(levels) = std::env::var("RUST_LOG") else { return };
    let lines = tracing_subscriber::fmt::layer().with_test_writer();
    let levels: Targets = levels.parse().expect("RUST_LOG is a list of target=level");
    // This fails harmlessly if another test has already installed the subscriber.
    let _ = tracing_subscriber::registry().with(levels).with(lines).try_init();
}

/// A port for a node that keeps its address over restarts. On Linux it stays reserved until this
/// process ends: no other test gets a port that is bound, but a node with `SO_REUSEADDR` can listen.
pub fn free_port() -> u16 {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    if cfg!(target_os = "linux") {
        std::mem::forget(socket);
    }
    port
}

impl Site {
    pub fn new(name: &str) -> Self {
        let (dir, name) = (tempfile::tempdir().unwrap(), format!("{name}@test"));
        Self { dir, name, tune: |_| {}, port: free_port() }
    }

    pub fn tuned(name: &str, tune: fn(&mut RaftOptions)) -> Self {
        Self { tune, ..Self::new(name) }
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub fn options(&self, start_mode: StartMode) -> RaftOptions {
        let listen = ([127, 0, 0, 1], self.port).into();
        let mut options = RaftOptions::new(self.data_dir(), &self.name, "east", listen);
        options.security = PortSecurity::Dev;
        options.start_mode = start_mode;
        // Use long timeouts, so that load on a slow, shared machine does not trigger elections.
        options.heartbeat = Duration::from_millis(200);
        options.election = Duration::from_millis(2_000);
        // A finished test deletes its directory while a node may still be writing, so ignore that
        // error.
        options.on_fatal = FatalHook::new(|cause| {
            if !cause.to_string().ends_with("the file was deleted") {
                std::process::exit(70);
            }
        });
        (self.tune)(&mut options);
        options
    }

    pub fn start(&self, start_mode: StartMode) -> RaftNode {
        log_if_asked();
        RaftNode::start(self.options(start_mode)).unwrap()
    }

    pub fn init(&self) -> RaftNode {
        self.start(StartMode::Init)
    }

    pub fn join(&self, seeds: &[&RaftNode]) -> RaftNode {
        self.start(join(seeds))
    }

    /// Starts the node again, once its previous run has released the directory lock.
    pub async fn restart(&self, start_mode: StartMode) -> RaftNode {
        let options = self.options(start_mode);
        eventually("the directory is free", async || match RaftNode::start(options.clone()) {
            Ok(node) => Some(node),
            Err(StartError::Identity(error)) if error.to_string().contains("another process") => {
                None
            }
            Err(error) => panic!("{error:?}"),
        })
        .await
    }
}

pub fn join(seeds: &[&RaftNode]) -> StartMode {
    let seeds = seeds.iter().map(|node| node.cluster_addr()).collect();
    StartMode::Join { seeds, token: None, timeout: Some(TIMEOUT) }
}

/// Makes a key of a kind that `spanmq_state::backup` lists, because others cannot be proposed.
fn listed(key: &str) -> String {
    format!("links.owner/{key}")
}

pub fn setting(key: &str, value: &str) -> Command {
    let (key, value) = (listed(key).into(), Some(value.into()));
    Command::Cluster(ClusterCommand::PutSetting { key, value })
}

pub fn value(node: &RaftNode, key: &str) -> Option<String> {
    node.state().cluster().setting(&listed(key)).map(|setting| setting.value.to_string())
}

/// Commands that register the node's route set and add a route for `filter`.
pub fn route(node: &RaftNode, filter: &str) -> Vec<Command> {
    let (id, incarnation) = (node.id(), node.incarnation());
    vec![
        Command::Route(RouteCommand::ReplaceNode {
            node: id,
            incarnation,
            part: 0,
            last: true,
            routes: vec![],
        }),
        Command::Route(RouteCommand::RouteBatch {
            node: id,
            incarnation,
            changes: vec![RouteChange::Add(filter.into())],
        }),
    ]
}

/// Proposes a setting until the proposal succeeds. Writing a setting twice is harmless.
pub async fn put(node: &RaftNode, key: &str, what: &str) -> Vec<Reply> {
    eventually("a proposal succeeds", async || node.propose(vec![setting(key, what)]).await.ok())
        .await
}

pub async fn put_once(node: &RaftNode, key: &str, what: &str) -> Result<Vec<Reply>, ProposeError> {
    node.propose(vec![setting(key, what)]).await
}

pub async fn holds(what: &str, mut check: impl FnMut() -> bool) {
    eventually(what, async || check().then_some(())).await;
}

/// Polls `check` until it returns a value, and panics after [`TIMEOUT`].
pub async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let until = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(Instant::now() < until, "not in {TIMEOUT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub async fn ready(nodes: &[&RaftNode]) {
    for node in nodes {
        tokio::time::timeout(TIMEOUT, node.ready()).await.expect("in time").unwrap();
    }
}

/// Waits until all nodes have the same applied index, and asserts that their state digests match
/// (P9).
pub async fn agree(nodes: &[&RaftNode]) {
    eventually("the nodes agree", async || {
        let seen: Vec<_> = nodes.iter().map(|node| node.status()).collect();
        let first = &seen[0];
        let same = |other: &spanmq_raft::Status| {
            other.applied != first.applied || other.digest == first.digest
        };
        assert!(seen.iter().all(same), "same index but different state");
        seen.iter().all(|other| other.applied == first.applied).then_some(())
    })
    .await;
}

pub async fn voters(node: &RaftNode, count: usize) {
    eventually(&format!("{count} voters"), async || {
        let status = node.status();
        let voters = status.members.iter().filter(|member| member.voter).count();
        (voters == count && !status.changing).then_some(())
    })
    .await;
}

/// Starts a cluster of three voters.
pub async fn three(sites: &[Site; 3]) -> [RaftNode; 3] {
    let first = sites[0].init();
    ready(&[&first]).await;
    let second = sites[1].join(&[&first]);
    ready(&[&second]).await;
    let third = sites[2].join(&[&second]);
    ready(&[&third]).await;
    voters(&first, 3).await;
    [first, second, third]
}
