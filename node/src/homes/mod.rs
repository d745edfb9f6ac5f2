//! Session homes: each node's session journal has copies on other nodes, and one of those serves its
//! sessions when the node fails (`docs/session-homes.md`). `spanmq-replica` decides; this performs.
//!
//! Each node runs one task for each home (`role`). It either serves the home (`serving`, `feed`), or keeps
//! a copy (`copy`, `mirror`) and gets ready to take over (`standby`).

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

use self::copy::JournalCopy;
pub(crate) use self::launcher::Launcher;
use crate::wiring::home_router::{HomeRouter, Lane};
use role::HomeRole;

/// How often a home is looked at when nothing happens.
const TICK: Duration = Duration::from_millis(100);
/// Copies of each home unless `session.copies` says otherwise; smaller clusters make none.
const COPIES: usize = 3;
/// How long a node that starts waits for its home before it serves clients as a gateway.
const RETURN_LIMIT: Duration = Duration::from_secs(5);
/// How long a node that stops waits until others have taken its homes.
const LEAVE_LIMIT: Duration = Duration::from_secs(3);

/// The homes of the cluster, as one node takes part in them.
pub(crate) struct Homes {
    raft: RaftNode,
    router: Arc<HomeRouter>,
    launcher: Launcher,
    /// All instances of the broker.
    pub(crate) broker: BrokerHandle,
    data_dir: PathBuf,
    /// `session.copies`, if it is set.
    asked: Option<usize>,
    durability: Durability,
    /// Bytes per second with which one new copy is filled.
    copy_rate: u64,
    copies: Mutex<BTreeMap<NodeId, Arc<JournalCopy>>>,
    stopping: AtomicBool,
}

impl Homes {
    /// Starts the broker: with this node's own home if that never had copies, else as a gateway until the
    /// cluster has given it back.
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
        homes.spawn(homes.clone().tell_zone(config.node.zone.clone()));
        homes.spawn(HomeRole::new(homes.clone(), me, own).run(first));
        homes.spawn(homes.clone().follow());
        let mut served = homes.router.served.subscribe();
        let back = served.wait_for(|served| served.contains_key(&me));
        if tokio::time::timeout(RETURN_LIMIT, back).await.is_err() {
            tracing::warn!("this node's home is not back yet; clients are carried to its server");
        }
        Ok(homes)
    }

    /// Publishers wait for these tasks, so a panic in one ends the node.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.launcher.runtime.spawn(Critical::of("a task of the session homes", task));
    }

    /// Starts a task for each home in the register, and for each copy on disk.
    async fn follow(self: Arc<Self>) {
        let dir = self.data_dir.join("homes");
        let on_disk = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        let mut ids: Vec<NodeId> =
            on_disk.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        let mut registers = self.router.registers.subscribe();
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

    async fn tell_zone(self: Arc<Self>, zone: Option<String>) {
        while self.zone_of(self.raft.id()) != zone {
            let key = zone_key(self.raft.id()).into();
            let value = zone.as_ref().map(|zone| serde_json::json!(zone).to_string().into());
            // Without a majority it is tried again.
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

    /// A home without persistent sessions has nothing that could go on elsewhere, and stays where it is.
    fn has_sessions(&self, home: NodeId) -> bool {
        self.raft.state().sessions().persistent_in(home) > 0
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Whether this node takes homes that others could serve as well.
    fn is_willing(&self) -> bool {
        !self.is_stopping() && !self.broker.is_draining() && !self.raft.is_disk_full()
    }

    /// Proposes the next version of a register. False: it was not taken, or nobody knows.
    async fn put(&self, home: Home) -> bool {
        let replies =
            self.raft.propose(vec![Command::Cluster(ClusterCommand::PutHome(home))]).await;
        matches!(replies.as_deref(), Ok([Reply::Cluster(ClusterReply::Done { .. })]))
    }

    /// Homes that this node serves and should give to others before it stops.
    fn to_hand_over(&self) -> Vec<Home> {
        let me = self.raft.id();
        let mut homes: Vec<_> = self.router.registers.borrow().values().cloned().collect();
        homes.retain(|home| {
            home.server == me && home.in_sync.len() > 1 && self.has_sessions(home.id)
        });
        homes
    }

    /// Hands homes over as far as others can take them, then stops the broker and closes all copies.
    pub(crate) async fn stop(&self, limit: Duration) {
        self.stopping.store(true, Ordering::Release);
        let has_heir = |home: &Home| {
            home.in_sync.iter().any(|it| it.node != home.server && self.is_up(it.node))
        };
        let leaving = async {
            while self.to_hand_over().iter().any(has_heir) {
                tokio::time::sleep(TICK / 10).await;
            }
        };
        if tokio::time::timeout(LEAVE_LIMIT, leaving).await.is_err() {
            tracing::warn!("no other node has taken the homes that this one serves");
        }
        self.broker.stop(limit).await;
        self.launcher.wait_for_retired().await;
        let copies: Vec<_> = self.copies.lock().values().cloned().collect();
        blocking(move || copies.iter().for_each(|copy| copy.close())).await;
    }
}

/// A setting of the replicated state.
fn zone_key(node: NodeId) -> String {
    format!("node.{node}.zone")
}

/// Does work on files away from the runtime's threads.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The node stops.
        Err(_) => std::future::pending().await,
    }
}

/// Takes the wires that other nodes open.
struct Wires(Arc<Homes>);

impl WireHandler for Wires {
    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        Some(self.0.launcher.runtime.clone())
    }

    fn open(&self, from: PeerId, lane: u16, wire: WireInbound) {
        let homes = &self.0;
        match Lane::parse(lane) {
            Some((Lane::Journal, _)) => homes.spawn(mirror::follow(homes.clone(), wire)),
            Some((lane, number)) => {
                let from = (from.node_id.0, from.node_name.as_str().into());
                homes.launcher.runtime.spawn(homes.router.clone().accept(from, lane, number, wire));
            }
            None => tracing::warn!(lane, node = %from.node_id, "a wire of an unknown kind"),
        }
    }
}
