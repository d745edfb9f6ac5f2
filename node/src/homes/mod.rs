//! Session homes: sets of sessions whose journal has copies on up to three nodes, and that move as
//! a whole (`docs/session-homes.md`). `spanmq-replica` makes the decisions, and this module does the
//! I/O.
//!
//! Each node runs one task per home (`role`). The task either acts as the home's primary
//! (`serving`, `feed`), or keeps a copy (`copy`, `mirror`) and prepares for failover (`standby`).
//! `opening` adds homes, `balance` moves them, `probation` keeps them away from a failing node,
//! `health` makes a slow node give them up, and `left_behind` delivers what an adoption left here.

mod balance;
mod copy;
mod feed;
mod health;
mod launcher;
mod left_behind;
mod link_recovery;
mod links;
mod mirror;
mod mirror_disks;
mod opening;
mod preparation;
mod probation;
mod report;
mod role;
mod serving;
mod standby;
mod view;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_config::{Config, Durability, SessionConfig};
use spanmq_host::blocking;
use spanmq_mqtt::{BrokerHandle, DiskThread};
use spanmq_port::{PeerId, WireHandler, WireInbound};
use spanmq_raft::RaftNode;
use spanmq_segment::{DiskSpace, Room};
use spanmq_state::command::{ClusterCommand, ClusterReply};
use spanmq_state::{Command, Home, NodeId, Reply};
use spanmq_supervisor::{Critical, ticker};
use spanmq_transport::{Channel, HomeRouter};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::copy::JournalCopy;
use self::health::HealthWatch;
pub(crate) use self::launcher::Launcher;
use self::role::HomeRole;
use self::view::SessionCounts;

/// Interval between checks of a home while one of its timers runs.
const TICK: Duration = Duration::from_millis(100);
/// Interval between checks of a home otherwise.
const SLOW_TICK: Duration = Duration::from_secs(1);
/// How long a starting node waits for its first home before it reports that it is ready.
const RETURN_LIMIT: Duration = Duration::from_secs(5);
/// How long a stopping node waits for other nodes to take over its homes.
const LEAVE_LIMIT: Duration = Duration::from_secs(3);

/// This node's part in serving and mirroring the homes of the cluster.
pub(crate) struct Homes {
    raft: RaftNode,
    router: Arc<HomeRouter>,
    launcher: Launcher,
    /// The broker of this node.
    pub(crate) broker: BrokerHandle,
    /// Reads the journals of other nodes, and writes this node's copies of them.
    mirrors: DiskThread,
    data_dir: PathBuf,
    cluster_name: Arc<str>,
    config: SessionConfig,
    durability: Durability,
    copies: Mutex<BTreeMap<NodeId, Arc<JournalCopy>>>,
    counts: Mutex<SessionCounts>,
    health: HealthWatch,
    /// The time until which the copies that this node is filling have used up `session.copy_rate`.
    paced_until: Mutex<Instant>,
    /// Notified when a copy has been set aside.
    left_behind: Notify,
    /// Why a home whose only copy is on this node could not be served. It prevents the start.
    failure: Mutex<Option<anyhow::Error>>,
    stopping: AtomicBool,
}

impl Homes {
    /// Starts the broker, and waits until it serves the homes that it should.
    ///
    /// # Errors
    /// A listener cannot be opened, or a journal that has no other copy cannot be read.
    pub(crate) async fn start(config: &Config, launcher: Launcher) -> anyhow::Result<Arc<Self>> {
        let homes = Arc::new(Self {
            raft: launcher.raft.clone(),
            router: launcher.router.clone(),
            broker: launcher.start(config)?,
            mirrors: DiskThread::start("mirror", true)?,
            health: HealthWatch::new(launcher.raft.id()),
            launcher,
            data_dir: config.node.data_dir.clone(),
            cluster_name: config.cluster.name.as_str().into(),
            config: config.session.clone(),
            durability: config.durability,
            copies: Mutex::default(),
            counts: Mutex::default(),
            paced_until: Mutex::new(Instant::now()),
            left_behind: Notify::new(),
            failure: Mutex::default(),
            stopping: AtomicBool::new(false),
        });
        homes.router.set_broker(homes.broker.clone());
        let mut irreplaceable = BTreeSet::from_iter(homes.only_here());
        irreplaceable.insert(homes.raft.id());
        for id in irreplaceable {
            let copy = homes.watch(id, false);
            match blocking(move || copy.open()).await {
                // The home is served once there is space.
                Err(error) if error.is_no_space() => {}
                opened => opened?,
            }
        }
        homes.raft.peers().on_wire(Wires(homes.clone()));
        report::serve(&homes);
        standby::serve(&homes);
        balance::serve(&homes);
        health::serve(&homes);
        homes.spawn(homes.router.clone().follow());
        homes.spawn(homes.clone().announce_zone(config.node.zone.clone()));
        homes.spawn(homes.clone().follow());
        homes.spawn(homes.clone().open_homes());
        homes.spawn(homes.clone().pass_on_demands());
        homes.spawn(homes.clone().deliver_left_behind());
        homes.spawn(homes.clone().balance());
        homes.spawn(homes.clone().follow_probation());
        homes.spawn(homes.clone().follow_health());
        homes.until_served().await?;
        Ok(homes)
    }

    /// The homes whose only copy is on this node.
    fn only_here(&self) -> Vec<NodeId> {
        let is_only_here = |home: &&Home| home.server == self.raft.id() && !home.has_mirrors();
        self.router.registers().values().filter(is_only_here).map(|home| home.id).collect()
    }

    /// Waits for this node's first home and for those that no other node can serve: up to
    /// [`RETURN_LIMIT`], and beyond it while their journals are being read.
    async fn until_served(&self) -> anyhow::Result<()> {
        let (limit, mut served) = (Instant::now() + RETURN_LIMIT, self.router.watch_served());
        loop {
            if let Some(error) = self.failure.lock().take() {
                return Err(error);
            }
            let mut awaited = [self.only_here(), vec![self.raft.id()]].concat();
            awaited.retain(|id| !served.borrow_and_update().contains_key(id));
            let is_loading = |id: &NodeId| {
                let is_active = self.copy(*id).is_some_and(|it| it.status().active_in > 0);
                is_active && self.router.register(*id).is_some_and(|it| it.server == self.raft.id())
            };
            if awaited.is_empty() {
                return Ok(());
            }
            if Instant::now() >= limit && !awaited.iter().any(is_loading) {
                tracing::warn!("this node does not serve its homes yet");
                return Ok(());
            }
            let _ = tokio::time::timeout(TICK, served.changed()).await;
        }
    }

    /// Spawns a replication task. A panic in it stops the node, because publishers would otherwise
    /// wait forever for their acknowledgements.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.launcher.runtime.spawn(Critical::of("a task of the session homes", task));
    }

    fn copy(&self, home: NodeId) -> Option<Arc<JournalCopy>> {
        self.copies.lock().get(&home).cloned()
    }

    fn new_copy(&self, home: NodeId) -> JournalCopy {
        let me = self.raft.id();
        let dir = if home == me { "sessions".into() } else { format!("homes/{home}") };
        JournalCopy::new(me, self.data_dir.join(dir))
    }

    /// Starts the task of a home unless it is running. Returns this node's copy. While the home
    /// `is_opening`, the task waits for its register.
    fn watch(self: &Arc<Self>, home: NodeId, is_opening: bool) -> Arc<JournalCopy> {
        let start = || {
            let copy = Arc::new(self.new_copy(home));
            copy.wishes.lock().is_opening = is_opening;
            let (homes, own) = (self.clone(), copy.clone());
            self.spawn(async move { HomeRole::new(homes, home, own).run().await });
            copy
        };
        self.copies.lock().entry(home).or_insert_with(start).clone()
    }

    /// Keeps a task running for each home that has a register in Raft or a copy on disk.
    async fn follow(self: Arc<Self>) {
        let on_disk =
            std::fs::read_dir(self.data_dir.join("homes")).into_iter().flatten().flatten();
        let on_disk = on_disk.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let mut ids: Vec<NodeId> = on_disk.collect();
        let (mut registers, mut ticks) = (self.router.watch_registers(), ticker(SLOW_TICK));
        loop {
            ids.extend(registers.borrow_and_update().keys());
            ids.drain(..).for_each(|id| drop(self.watch(id, false)));
            self.launcher.space.set_journals(self.copies.lock().len());
            tokio::select! {
                _ = registers.changed() => {}
                _ = ticks.tick() => {}
            }
        }
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Whether this node volunteers as primary for homes that other nodes could also serve.
    fn is_willing(&self) -> bool {
        !self.is_stopping()
            && !self.broker.is_draining()
            && !self.raft.is_disk_full()
            && !self.is_aside(self.raft.id())
    }

    /// The account of this node's disk.
    pub(crate) fn space(&self) -> &DiskSpace {
        &self.launcher.space
    }

    /// Whether this node's disk is down to its reserve, so that others should serve its homes.
    fn is_low(&self) -> bool {
        self.space().room() >= Room::Low
    }

    /// Charges bytes of a new copy to `session.copy_rate`. Returns when the next may be sent.
    fn pace(&self, bytes: usize) -> Instant {
        let mut until = self.paced_until.lock();
        let time = Duration::from_secs_f64(bytes as f64 / self.config.copy_rate.0 as f64);
        *until = Instant::now().max(*until) + time;
        *until
    }

    /// Proposes a change of the cluster. Returns false if it was rejected or the outcome is unknown.
    async fn propose(&self, command: ClusterCommand) -> bool {
        self.propose_after(Vec::new(), command).await
    }

    /// Like [`Self::propose`], but commits other commands first, in the same entry if they fit.
    async fn propose_after(&self, mut commands: Vec<Command>, command: ClusterCommand) -> bool {
        if let ClusterCommand::PutHome(home) | ClusterCommand::AdoptHome(home) = &command {
            let nodes = || BTreeSet::from_iter(home.in_sync.iter().map(|copy| copy.node));
            debug_assert!(home.is_on(home.server), "a primary's copy is in sync: {home:?}");
            debug_assert_eq!(nodes().len(), home.in_sync.len(), "a node has one copy: {home:?}");
        }
        commands.push(Command::Cluster(command));
        let mut last = None;
        for commands in spanmq_state::portions(commands) {
            let Ok(mut replies) = self.raft.propose(commands).await else { return false };
            last = replies.pop();
        }
        matches!(last, Some(Reply::Cluster(ClusterReply::Done { .. })))
    }

    /// Closes the listeners, and moves homes to other nodes where possible.
    pub(crate) async fn leave(&self, limit: Duration) {
        // Close the listeners first, so that the clients of a moving home do not return to this node.
        let _ = tokio::time::timeout(limit, self.broker.stop_accepting()).await;
        self.stopping.store(true, Ordering::Release);
        let must_move = |home: &Home| {
            let has_successor =
                home.in_sync.iter().any(|it| it.node != home.server && self.is_up(it.node));
            home.server == self.raft.id() && has_successor && self.has_content(home.id)
        };
        let leaving = async {
            while self.registers().iter().any(must_move) {
                tokio::time::sleep(TICK / 10).await;
            }
        };
        if tokio::time::timeout(LEAVE_LIMIT, leaving).await.is_err() {
            tracing::warn!("stopping before other nodes have taken over this node's homes");
        }
    }

    /// Stops the broker and closes all journal copies. Call [`Self::leave`] first.
    pub(crate) async fn stop(&self, limit: Duration) {
        self.broker.stop(limit).await;
        self.launcher.wait_for_retired().await;
        let copies: Vec<_> = self.copies.lock().values().cloned().collect();
        blocking(move || copies.iter().for_each(|copy| copy.close())).await;
    }
}

/// Accepts the wires that other nodes open.
struct Wires(Arc<Homes>);

impl WireHandler for Wires {
    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        Some(self.0.launcher.runtime.clone())
    }

    fn reader(&self, from: &PeerId, channel: u16) -> Option<tokio::runtime::Handle> {
        match Channel::parse(channel)?.0 {
            Channel::Messages => Some(self.0.broker.reader_for(from.node_id.0)),
            Channel::Journal => Some(self.0.mirrors.runtime().clone()),
            Channel::Clients => None,
        }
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
