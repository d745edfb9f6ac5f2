//! Node startup: loads and validates the data directory, then starts Raft.

use std::sync::Arc;

use spanmq_membership::{UnusableData, check_start};
use spanmq_state::view::ViewReaderFactory;

use crate::consensus::{Consensus, MetricsWatch, Silence};
use crate::core::Core;
use crate::fatal::FatalHook;
use crate::identity::{DataDir, Identity, IdentityError, NodeIdentity};
use crate::lease::HeldLease;
use crate::log::{LogOpenError, LogOptions, LogStore};
use crate::machine::{self, Loaded, PayloadStore, Raft, SnapshotError, StateMachine};
use crate::options::RaftOptions;
use crate::port::{ClusterPort, KnownMembers};
use crate::server::PortMembership;
use crate::voting::Voting;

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
        "the log is purged up to entry {purged}, and no intact snapshot covers it; run `spanmq \
         repair --data-dir DIR` with this node's data folder to see what can be saved, and how"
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
    options: Arc<RaftOptions>,
    identity: Arc<Identity>,
) -> Result<(Arc<Core>, ViewReaderFactory), StartError> {
    let (me, dir) = (identity.id(), identity.dir());
    let (cache_bytes, fatal) = (options.retained_cache_bytes, &options.on_fatal);
    let payloads = PayloadStore::start(dir.join("retained.redb"), cache_bytes, fatal.clone());
    let payloads = payloads.map_err(StartError::Runtime)?;
    let (log, loaded) = open_files(dir, |new| payloads.add_and_wait(new), fatal)?;
    identity.read(|identity| check_raft_data(dir, identity, &log))?;
    let snapshots = loaded.dir.clone();
    let (state_machine, replica, views) =
        StateMachine::new(loaded, log.reader(), payloads.clone(), fatal.clone());
    let log = log.limit_purges_to(state_machine.snapshot());
    let known = Arc::new(KnownMembers::new());
    let lease = Arc::new(HeldLease::default());
    let membership =
        PortMembership { known: known.clone(), lease: lease.clone(), replica: replica.clone(), me };
    let port = Arc::new(ClusterPort::new(options.clone(), identity.clone(), known, membership));
    let voting = Arc::new(Voting::open(&identity, &log, &replica));
    let enable_elect = !voting.is_restored();
    let config = openraft::Config { enable_elect, ..options.raft_config() }.validate();
    let config = config.map_err(|error| StartError::Raft(error.to_string()))?;
    let silence = Silence::default();
    let networks = port.networks(&voting, &silence);
    let raft = Raft::new(me, Arc::new(config), networks, log.clone(), state_machine)
        .await
        .map_err(|error| StartError::Raft(error.to_string()))?;
    port.known().follow(MetricsWatch::of(&raft));
    voting.follow(MetricsWatch::of(&raft));
    let consensus = Arc::new(Consensus::start(me, raft, log, replica, payloads, silence));
    Ok((Arc::new(Core::new(options, identity, consensus, voting, port, lease, snapshots)), views))
}

/// Opens the log and the newest intact snapshot, and checks that there is no gap between them.
pub(crate) fn open_files(
    dir: &DataDir,
    store_payloads: impl Fn(Vec<spanmq_state::MovablePayload>),
    fatal: &FatalHook,
) -> Result<(LogStore, Loaded), StartError> {
    let log_options = LogOptions { fatal: fatal.clone(), ..LogOptions::default() };
    let log = LogStore::open(&dir.join("raft"), &log_options)?;
    let loaded = machine::load_newest(&dir.join("snapshots"), store_payloads)?;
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
