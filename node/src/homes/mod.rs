//! Session homes: each node's session journal has copies on other nodes, and one of those nodes
//! serves its sessions if it fails (`docs/session-homes.md`). `spanmq-replica` makes the decisions,
//! and this module does the I/O.
//!
//! Each node runs one task per home (`role`). The task either acts as the home's primary
//! (`serving`, `feed`), or keeps a copy (`copy`, `mirror`) and prepares for failover (`standby`).

mod copy;
mod feed;
mod launcher;
mod links;
mod mirror;
pub(crate) mod preparation;
mod report;
mod role;
mod serving;
mod standby;
mod wire;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_config::{Config, Durability};
use spanmq_mqtt::BrokerHandle;
use spanmq_port::{PeerId, WireHandler, WireInbound};
use spanmq_raft::RaftNode;
use spanmq_state::command::{ClusterCommand, ClusterReply};
use spanmq_state::{Command, Home, NodeId, Reply};
use spanmq_supervisor::Critical;
use spanmq_transport::{Channel, HomeRouter};

use self::copy::JournalCopy;
pub(crate) use self::launcher::Launcher;
use role::HomeRole;

/// Interval between checks of a home when no event occurs.
const TICK: Duration = Duration::from_millis(100);
/// Default for `session.copies`. Clusters with fewer nodes do not replicate homes.
const COPIES: usize = 3;
/// How long a starting node waits for its home to move back before it relays clients as a gateway.
const RETURN_LIMIT: Duration = Duration::from_secs(5);
/// How long a stopping node waits for other nodes to take over its homes.
const LEAVE_LIMIT: Duration = Duration::from_secs(3);

/// This node's part in serving and mirroring the homes of the cluster.
pub(crate) struct Homes {
    raft: RaftNode,
    router: Arc<HomeRouter>,
    launcher: Launcher,
    /// Handle to all broker instances on this node.
    pub(crate) broker: BrokerHandle,
    data_dir: PathBuf,
    /// `session.copies`, if it is set.
    asked: Option<usize>,
    durability: Durability,
    /// Rate limit for filling one new copy, in bytes per second.
    copy_rate: u64,
    copies: Mutex<BTreeMap<NodeId, Arc<JournalCopy>>>,
    stopping: AtomicBool,
}

impl Homes {
    /// Starts the broker. If this node's home has never been replicated, the broker serves it
    /// immediately. Otherwise it acts as a gateway until the home moves back to this node.
    ///
    /// # Errors
    /// A listener, or this node's own journal, cannot be opened.
    pub(crate) async fn start(config: &Config, launcher: Launcher) -> anyhow::Result<Arc<Self>> {
        let (raft, router) = (launcher.raft.clone(), launcher.router.clone());
        let (me, data_dir) = (raft.id(), config.node.data_dir.clone());
        let own = Arc::new(JournalCopy::new(me, data_dir.join("sessions")));
        let is_registered = router.register(me).is_some();
        if is_registered {
            own.open()?;
        } else {
            own.lend_unopened();
        }
        let (broker, first) = launcher.start(config, is_registered).await?;
        let homes = Arc::new(Self {
            raft,
            router,
            launcher,
            broker,
            data_dir,
            asked: config.session.copies.map(|copies| copies as usize),
            durability: config.durability,
            copy_rate: config.session.copy_rate.0,
            copies: Mutex::new([(me, own.clone())].into()),
            stopping: AtomicBool::new(false),
        });
        homes.raft.peers().on_wire(Wires(homes.clone()));
        report::serve(&homes);
        standby::serve(&homes);
        homes.spawn(homes.router.clone().follow());
        homes.spawn(homes.clone().announce_zone(config.node.zone.clone()));
        homes.spawn(HomeRole::new(homes.clone(), me, own).run(first));
        homes.spawn(homes.clone().follow());
        let mut served = homes.router.watch_served();
        let back = served.wait_for(|served| served.contains_key(&me));
        if tokio::time::timeout(RETURN_LIMIT, back).await.is_err() {
            tracing::warn!(
                "this node's home is not back yet; clients are relayed to its current primary"
            );
        }
        Ok(homes)
    }

    /// Spawns a replication task. A panic in it stops the node, because publishers would otherwise
    /// wait forever for their acknowledgements.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.launcher.runtime.spawn(Critical::of("a task of the session homes", task));
    }

    /// Starts a task for each home that has a register in Raft or a copy on disk.
    async fn follow(self: Arc<Self>) {
        let dir = self.data_dir.join("homes");
        let on_disk = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        let mut ids: Vec<NodeId> =
            on_disk.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        let mut registers = self.router.watch_registers();
        loop {
            ids.extend(registers.borrow_and_update().keys());
            for id in ids.drain(..) {
                self.copies.lock().entry(id).or_insert_with(|| {
                    let copy = Arc::new(JournalCopy::new(self.raft.id(), dir.join(id.to_string())));
                    self.spawn(HomeRole::new(self.clone(), id, copy.clone()).run(None));
                    copy
                });
            }
            if registers.changed().await.is_err() {
                return;
            }
        }
    }

    async fn announce_zone(self: Arc<Self>, zone: Option<String>) {
        while self.zone_of(self.raft.id()) != zone {
            let key = zone_key(self.raft.id()).into();
            let value = zone.as_ref().map(|zone| serde_json::json!(zone).to_string().into());
            // Ignore a failed proposal (no quorum): the loop repeats until the zone is stored.
            let _ = self
                .raft
                .propose(vec![Command::Cluster(ClusterCommand::PutSetting { key, value })])
                .await;
            tokio::time::sleep(TICK).await;
        }
    }

    fn zone_of(&self, node: NodeId) -> Option<String> {
        serde_json::from_str(&self.raft.state().cluster().setting(&zone_key(node))?.value).ok()
    }

    /// How many copies a home should have where there are enough nodes.
    fn copies_asked(&self) -> usize {
        if self.durability == Durability::Memory { 1 } else { self.asked.unwrap_or(COPIES) }
    }

    fn members(&self) -> Vec<NodeId> {
        self.raft.state().cluster().members().map(|member| member.id).collect()
    }

    fn is_up(&self, node: NodeId) -> bool {
        node == self.raft.id()
            || self.raft.peers().state(node).is_some_and(|it| it.borrow().is_up())
    }

    /// Whether a home has persistent sessions. A home without any gains nothing from moving to
    /// another node.
    fn has_sessions(&self, home: NodeId) -> bool {
        self.raft.state().sessions().persistent_in(home) > 0
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Whether this node volunteers as primary for homes that other nodes could also serve.
    fn is_willing(&self) -> bool {
        !self.is_stopping() && !self.broker.is_draining() && !self.raft.is_disk_full()
    }

    /// Proposes the next version of a home's register. Returns false if it was rejected or the
    /// outcome is unknown.
    async fn put(&self, home: Home) -> bool {
        let replies =
            self.raft.propose(vec![Command::Cluster(ClusterCommand::PutHome(home))]).await;
        matches!(replies.as_deref(), Ok([Reply::Cluster(ClusterReply::Done { .. })]))
    }

    /// Returns the homes that this node serves and should move to other nodes before it stops.
    fn to_move(&self) -> Vec<Home> {
        let me = self.raft.id();
        let mut homes: Vec<_> = self.router.registers().values().cloned().collect();
        homes.retain(|home| {
            home.server == me && home.in_sync.len() > 1 && self.has_sessions(home.id)
        });
        homes
    }

    /// Moves homes to other nodes where possible, then stops the broker and closes all journal
    /// copies.
    pub(crate) async fn stop(&self, limit: Duration) {
        self.stopping.store(true, Ordering::Release);
        let has_successor = |home: &Home| {
            home.in_sync.iter().any(|it| it.node != home.server && self.is_up(it.node))
        };
        let leaving = async {
            while self.to_move().iter().any(has_successor) {
                tokio::time::sleep(TICK / 10).await;
            }
        };
        if tokio::time::timeout(LEAVE_LIMIT, leaving).await.is_err() {
            tracing::warn!("stopping before other nodes have taken over this node's homes");
        }
        self.broker.stop(limit).await;
        self.launcher.wait_for_retired().await;
        let copies: Vec<_> = self.copies.lock().values().cloned().collect();
        blocking(move || copies.iter().for_each(|copy| copy.close())).await;
    }
}

/// Returns the key under which a node's zone is stored in the replicated settings.
fn zone_key(node: NodeId) -> String {
    format!("node.{node}.zone")
}

/// Runs blocking file I/O on the blocking thread pool.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The blocking task was cancelled because the node is shutting down, so never return.
        Err(_) => std::future::pending().await,
    }
}

/// Accepts the wires that other nodes open.
struct Wires(Arc<Homes>);

impl WireHandler for Wires {
    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        Some(self.0.launcher.runtime.clone())
    }

    fn open(&self, from: PeerId, channel: u16, wire: WireInbound) {
        let homes = &self.0;
        match Channel::parse(channel) {
            Some((Channel::Journal, _)) => homes.spawn(mirror::follow(homes.clone(), wire)),
            Some((channel, number)) => {
                let from = (from.node_id.0, from.node_name.as_str().into());
                homes
                    .launcher
                    .runtime
                    .spawn(homes.router.clone().accept(from, channel, number, wire));
            }
            None => {
                tracing::warn!(channel, node = %from.node_id, "a peer opened a wire on an unknown channel")
            }
        }
    }
}
