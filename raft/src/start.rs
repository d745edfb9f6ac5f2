//! Node startup: loads and validates the data directory, then starts Raft.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, AtomicU64},
};

use parking_lot::Mutex;
use spanmq_membership::{ClusterIdentity, Resume, UnusableData, check_start};
use spanmq_port::{
    ClusterId, Credentials, InstanceId, NodeId as PortNodeId, PeerPool, PortContext, Security,
};
use spanmq_state::view::ViewReaderFactory;
use tokio::sync::watch;

use crate::bootstrap::{bootstrap, initialize};
use crate::core::{Core, KnownMembers, Phase, PortMembership};
use crate::fatal::FatalHook;
use crate::identity::{DataDir, NodeIdentity};
use crate::join::{ask_seeds, become_member, join, listen};
use crate::lease::HeldLease;
use crate::log::{LogOpenError, LogOptions, LogStore};
use crate::machine::{self, Loaded, PayloadStore, SnapshotError, StateMachine};
use crate::network::Networks;
use crate::options::{PortSecurity, StartMode};
use crate::registry::Handlers;
use crate::sequencer::Sequencer;
use crate::stage::{CERTIFICATES, JoinError, fail};
use crate::topology::Topology;
use crate::transfer::Receiver;
use crate::types::{NodeId, Raft};
use crate::write_queue::WriteQueue;
use crate::{IdentityError, RaftOptions};

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("the Raft log cannot be used")]
    Log(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the snapshots cannot be read")]
    Snapshots(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error(
        "the log is purged up to entry {purged}, and no intact snapshot covers it; remove this \
         node from the cluster, empty its data directory and join again"
    )]
    SnapshotLost { purged: u64 },
    #[error("the threads for Raft cannot be started")]
    Runtime(#[source] std::io::Error),
    #[error("Raft cannot start: {0}")]
    Raft(String),
}

impl From<LogOpenError> for StartError {
    fn from(error: LogOpenError) -> Self {
        Self::Log(Box::new(error))
    }
}

impl From<SnapshotError> for StartError {
    fn from(error: SnapshotError) -> Self {
        Self::Snapshots(Box::new(error))
    }
}

/// Opens log and snapshots, and starts Raft on them.
pub(crate) async fn open(
    options: RaftOptions,
    dir: DataDir,
    identity: NodeIdentity,
) -> Result<(Arc<Core>, ViewReaderFactory), StartError> {
    let (log, loaded) = open_files(&dir, options.retained_cache_bytes, &options.on_fatal)?;
    check_raft_data(&dir, &identity, &log)?;
    let (snapshots, payloads) = (loaded.dir.clone(), loaded.payloads.clone());
    let (state_machine, replica, views) = StateMachine::new(loaded, options.on_fatal.clone());
    let log = log.limit_purges_to(state_machine.snapshot());
    let known = Arc::new(KnownMembers::new());
    let lease = Arc::new(HeldLease::default());
    let me = identity.node_id;
    log.resign(me);
    let port_membership =
        PortMembership { known: known.clone(), lease: lease.clone(), replica: replica.clone(), me };
    let context = port_context(&options, &identity, port_membership);
    let pool = PeerPool::new(context.clone());
    let config = options.raft_config().validate();
    let config = config.map_err(|error| StartError::Raft(error.to_string()))?;
    let network = Networks { pool: pool.clone(), heartbeat: options.heartbeat };
    let raft = Raft::new(me, Arc::new(config), network, log.clone(), state_machine)
        .await
        .map_err(|error| StartError::Raft(error.to_string()))?;
    let metrics = raft.metrics();
    known.follow(metrics.clone());
    elect_at_once_if_alone(&raft, me).await;
    let core = Core {
        dir,
        identity: Mutex::new(identity),
        writing_identity: Mutex::default(),
        me,
        log,
        replica,
        payloads,
        topology: Topology::follow(metrics.clone()),
        metrics,
        raft,
        context,
        pool,
        known,
        port: Mutex::new(None),
        advertised: Mutex::new(options.advertise.clone().unwrap_or_default()),
        announcement: Mutex::new(options.announcement.clone()),
        lease,
        leader_state: Mutex::new(None),
        leader_state_changed: tokio::sync::Notify::new(),
        handlers: Handlers::default(),
        receiver: Receiver::new(snapshots),
        proposed: AtomicU64::new(0),
        awaited: AtomicU64::new(0),
        run: tokio::sync::OnceCell::new(),
        sequencer: Sequencer::default(),
        write_queue: WriteQueue::new(),
        level: AtomicU32::new(0),
        transferring: AtomicBool::new(false),
        phase: watch::Sender::new(Phase::Joining),
        routes_needed: watch::Sender::new(false),
        changing: tokio::sync::Mutex::new(()),
        join_lock: tokio::sync::Mutex::new(()),
        options,
    };
    Ok((Arc::new(core), views))
}

/// Opens the log and the newest intact snapshot, and checks that there is no gap between them.
pub(crate) fn open_files(
    dir: &DataDir,
    retained_cache_bytes: usize,
    fatal: &FatalHook,
) -> Result<(LogStore, Loaded), StartError> {
    let log_options = LogOptions { fatal: fatal.clone(), ..LogOptions::default() };
    let log = LogStore::open(&dir.join("raft"), &log_options)?;
    let payloads =
        PayloadStore::start(dir.join("retained.redb"), retained_cache_bytes, fatal.clone());
    let loaded =
        machine::load_newest(&dir.join("snapshots"), payloads.map_err(StartError::Runtime)?)?;
    let reached = loaded.last().map(|id| id.index);
    match log.purged().map(|id| id.index) {
        Some(purged) if Some(purged) > reached => Err(StartError::SnapshotLost { purged }),
        _ => Ok((log, loaded)),
    }
}

/// Refuses to start a member that has lost its Raft data (and so its vote), has left its cluster,
/// or has bootstrapped a duplicate cluster.
pub(crate) fn check_raft_data(
    dir: &DataDir,
    identity: &NodeIdentity,
    log: &LogStore,
) -> Result<(), IdentityError> {
    let (node, dir) = (identity.node_name.clone(), dir.path().to_owned());
    check_start(identity.cluster.as_ref(), log.is_pristine()).map_err(|unfit| match unfit {
        UnusableData::RaftDataGone => IdentityError::RaftDataGone { node, dir },
        UnusableData::HasLeft => IdentityError::HasLeft { node, dir },
        UnusableData::IsSecond => IdentityError::IsSecond { node, dir },
    })
}

fn port_context(
    options: &RaftOptions,
    identity: &NodeIdentity,
    port_membership: PortMembership,
) -> PortContext {
    let port_identity = spanmq_port::Identity {
        cluster_id: identity.cluster.as_ref().map(|cluster| spanmq_port::ClusterId(cluster.id)),
        cluster_name: options.cluster_name.clone(),
        node_id: PortNodeId(identity.node_id),
        node_name: identity.node_name.clone(),
        instance: InstanceId(identity.instance),
        incarnation: identity.incarnation,
        address: String::new(),
    };
    let security = match &options.security {
        PortSecurity::Given(credentials) => Security::Tls(credentials.clone()),
        // For `ClusterCa` this is a placeholder, replaced before the port listens or dials.
        PortSecurity::ClusterCa | PortSecurity::Dev => Security::Dev,
    };
    let (dial_map, tuning) = (options.dial_map.clone(), options.port.clone());
    PortContext::new(port_identity, security, port_membership, dial_map, tuning)
}

/// Starts an election immediately if this node is the only voter, instead of waiting for the
/// election timeout.
async fn elect_at_once_if_alone(raft: &Raft, me: NodeId) {
    let alone = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow();
        let voters: Vec<NodeId> = metrics.membership_config.voter_ids().collect();
        voters == [me] && metrics.current_leader != Some(me)
    };
    if alone && let Err(error) = raft.trigger().elect().await {
        tracing::error!(%error, "raft stopped during startup");
    }
}

/// Resumes, bootstraps or joins a cluster, depending on the data directory and the start mode.
pub(crate) async fn enter_cluster(core: Arc<Core>) {
    let cluster = core.identity.lock().cluster.clone();
    let result = match (cluster, core.options.start_mode.clone()) {
        (Some(cluster), start_mode) => resume(&core, &cluster, &start_mode).await,
        (None, StartMode::Init) => bootstrap(&core).await,
        (None, StartMode::Join { seeds, token, timeout }) => {
            join(&core, &seeds, token.as_ref(), timeout).await
        }
        (None, StartMode::Wait) => {
            core.phase.send_replace(Phase::Waiting);
            return;
        }
    };
    if let Err(error) = result {
        fail(&core, &error);
    }
}

async fn resume(
    core: &Arc<Core>,
    cluster: &ClusterIdentity,
    start_mode: &StartMode,
) -> Result<(), JoinError> {
    if !matches!(start_mode, StartMode::Wait) {
        tracing::info!(cluster = %cluster.name, "this node belongs to its cluster already; --init and --join are ignored");
    }
    if let PortSecurity::ClusterCa = core.options.security {
        let loaded = Credentials::load(&core.dir.join(CERTIFICATES))?;
        let credentials = loaded.ok_or(JoinError::CertificatesMissing)?;
        core.context.replace_security(Security::Tls(credentials));
    }
    core.context.update_identity(|identity| identity.cluster_id = Some(ClusterId(cluster.id)));
    listen(core, core.options.listen).await?;
    let mut asked = Vec::new();
    match cluster.stage.on_restart(core.log.has_begun()) {
        Resume::Initialize => initialize(core, cluster).await?,
        Resume::AskAgain => {
            if let StartMode::Join { seeds, timeout, .. } = start_mode {
                ask_seeds(core, seeds, *timeout).await?;
                asked.clone_from(seeds);
            }
        }
        Resume::Serve => {}
    }
    become_member(core, asked);
    Ok(())
}
