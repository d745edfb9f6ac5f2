//! `RaftNode`: the handle through which the rest of the broker uses the Raft group.

use std::{
    sync::{Arc, mpsc as std_mpsc},
    time::Duration,
};

use parking_lot::Mutex;
use spanmq_port::{CaError, JoinToken, Security};
use spanmq_state::Applied;
use spanmq_state::{
    Command, Event, Reply,
    view::{ViewReader, ViewReaderFactory},
};
use tokio::{
    runtime::{Handle, Runtime},
    sync::{mpsc, oneshot, watch},
};

use crate::core::{Core, Phase};
use crate::identity::DataDir;
use crate::leader::{self, LeaderError, LeaderRequest};
use crate::lease::{HeldLease, LeaseTime};
use crate::machine::{Events, StateRef};
use crate::options::Announcement;
use crate::peers::Peers;
use crate::propose::{self, PROPOSAL_CHANNEL_SIZE, Proposal, ProposeError};
use crate::stage::JoinError;
use crate::start::{self, StartError};
use crate::status::{self, Status};
use crate::types::NodeId;
use crate::{RaftOptions, address, bootstrap, join, lease_tasks, members, tasks};

/// Maximum number of threads for Raft and the cluster port. Small machines get only one, because
/// the threads wake each other constantly.
const THREADS_MAX: usize = 2;
/// How long a shutdown waits for Raft to stop before it continues anyway.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a membership change failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("{0}")]
    Refused(String),
    #[error("no leader with a quorum of voters could be reached; nothing was changed")]
    NoQuorum,
    #[error("the leader was lost before it answered; check the status and retry if needed")]
    Unknown,
    #[error("this node is stopping")]
    Stopping,
}

impl From<LeaderError> for MembershipError {
    fn from(error: LeaderError) -> Self {
        match error {
            LeaderError::NoLeader => Self::NoQuorum,
            LeaderError::Unknown => Self::Unknown,
            LeaderError::Refused(sentence) => Self::Refused(sentence),
            full @ LeaderError::DiskFull => Self::Refused(full.to_string()),
        }
    }
}

/// A handle to the node; cheap to clone. Dropping the last handle stops the node abruptly, like a
/// crash; [`RaftNode::shutdown`] stops it gracefully.
#[derive(Clone)]
pub struct RaftNode(Arc<Inner>);

struct Inner {
    core: Arc<Core>,
    views: ViewReaderFactory,
    proposals: mpsc::Sender<Proposal>,
    handle: Handle,
    runtime: Mutex<Option<Runtime>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}

impl RaftNode {
    /// Opens the data directory and starts Raft. Returns once the local state is loaded; joining
    /// the cluster continues in the background, see [`RaftNode::ready`]. Blocks briefly, and may be
    /// called inside or outside a runtime.
    ///
    /// # Errors
    /// [`StartError`] when the data directory cannot or must not be used.
    pub fn start(options: RaftOptions) -> Result<Self, StartError> {
        let dir = DataDir::lock(&options.data_dir)?;
        let identity = dir.identify(&options.node_name, &options.cluster_name)?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads((cores / 2).clamp(1, THREADS_MAX))
            .thread_name("raft")
            .enable_all()
            .build()
            .map_err(StartError::Runtime)?;
        let handle = runtime.handle().clone();
        // Not `block_on`: the caller may be inside of another runtime.
        let (sender, receiver) = std_mpsc::sync_channel(1);
        handle.spawn(async move {
            // The send cannot fail, because the caller is waiting on the receiver.
            let _ = sender.send(start::open(options, dir, identity).await);
        });
        let opened = receiver.recv();
        let (core, views) =
            match opened.unwrap_or_else(|_| Err(StartError::Raft("the start panicked".into()))) {
                Ok(opened) => opened,
                Err(error) => {
                    // Dropping the runtime would block, which is not allowed inside another
                    // runtime.
                    runtime.shutdown_background();
                    return Err(error);
                }
            };
        let (proposals, queue) = mpsc::channel(PROPOSAL_CHANNEL_SIZE);
        let queue = Arc::new(tokio::sync::Mutex::new(queue));
        tasks::spawn(&handle, &core, "proposals", move |core| propose::gather(core, queue.clone()));
        tasks::spawn_all(&handle, &core);
        handle.spawn(start::enter_cluster(core.clone()));
        let runtime = Mutex::new(Some(runtime));
        Ok(Self(Arc::new(Inner { core, views, proposals, handle, runtime })))
    }

    /// Resolves when the node belongs to its cluster, knows a leader and has applied all entries
    /// committed before.
    ///
    /// # Errors
    /// A message with the reason if the node will never become ready.
    pub async fn ready(&self) -> Result<(), String> {
        let mut phase = self.0.core.phase.subscribe();
        loop {
            match &*phase.borrow_and_update() {
                Phase::Member => break,
                Phase::Failed(reason) => return Err(reason.clone()),
                Phase::Removed => return Err("this node was removed from its cluster".into()),
                Phase::Waiting | Phase::Joining => {}
            }
            if phase.changed().await.is_err() {
                return Err("this node is stopping".into());
            }
        }
        while self.read_barrier().await.is_err() {
            if let Phase::Failed(reason) = &*phase.borrow() {
                return Err(reason.clone());
            }
            if self.0.handle.spawn(async {}).await.is_err() {
                return Err("this node is stopping".into());
            }
        }
        Ok(())
    }

    /// Watches the node's lifecycle phase.
    pub fn phase(&self) -> watch::Receiver<Phase> {
        self.0.core.phase.subscribe()
    }

    /// `cluster init`: bootstraps a new cluster on this node, which must be waiting with an empty
    /// data directory. With `alone`, it proceeds even if a seed (`--join`) does not respond.
    ///
    /// # Errors
    /// [`JoinError`] if this node or one of its seeds already belongs to a cluster.
    pub async fn init_cluster(&self, alone: bool) -> Result<(), JoinError> {
        let core = self.0.core.clone();
        self.enter_cluster(async move { bootstrap::init(&core, alone).await }).await
    }

    /// `cluster join`: joins the cluster of `seeds`, on a node that waits without `--join`.
    ///
    /// # Errors
    /// [`JoinError`]; the node then returns to waiting.
    pub async fn join_cluster(
        &self,
        seeds: Vec<String>,
        token: Option<JoinToken>,
        timeout: Duration,
    ) -> Result<(), JoinError> {
        let core = self.0.core.clone();
        self.enter_cluster(async move {
            if *core.phase.borrow() != Phase::Waiting {
                return Err(JoinError::NotWaiting);
            }
            let joined = join::join(&core, &seeds, token.as_ref(), Some(timeout)).await;
            if joined.is_err() {
                core.phase.send_replace(Phase::Waiting);
            }
            joined
        })
        .await
    }

    /// Runs a bootstrap or join, one at a time. It completes even if the caller gives up.
    async fn enter_cluster(
        &self,
        step: impl Future<Output = Result<(), JoinError>> + Send + 'static,
    ) -> Result<(), JoinError> {
        let core = self.0.core.clone();
        let done = self.0.handle.spawn(async move {
            let Ok(_one) = core.changing.try_lock() else { return Err(JoinError::Busy) };
            step.await
        });
        done.await.unwrap_or_else(|_| Err(JoinError::Raft("this node is stopping".into())))
    }

    /// Changes the replicated state. Resolves when the change is applied on *this* node, even if
    /// another node leads. Commands of many callers share one log entry; those of one call stay
    /// together and in order.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
        self.propose_at(commands).await.map(|proposed| proposed.replies)
    }

    /// [`RaftNode::propose`], with the index of the entry.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn propose_at(&self, commands: Vec<Command>) -> Result<Applied, ProposeError> {
        if self.0.core.identity.lock().cluster.is_none() {
            return Err(ProposeError::NotAMember);
        }
        let needed = commands.iter().map(Command::level).max().unwrap_or(0);
        let level = if needed > 0 { self.state().cluster().features() } else { 0 };
        if needed > level {
            return Err(ProposeError::TooNew { needed, level });
        }
        let (reply, answer) = oneshot::channel();
        let proposal = Proposal { commands, reply };
        // The first poll fixes the order, so it must not yield when the task's budget is used up.
        let sending = tokio::task::unconstrained(self.0.proposals.send(proposal));
        sending.await.map_err(|_| ProposeError::Stopping)?;
        answer.await.unwrap_or(Err(ProposeError::Stopping))
    }

    /// Waits until every lease holder has the routes that this node has now, so that a publish
    /// through any member matches them (docs/guarantees.md).
    ///
    /// # Errors
    /// [`ProposeError::NotVisible`], [`ProposeError::Stopping`].
    pub async fn routes_visible(&self) -> Result<(), ProposeError> {
        let index = self.0.core.replica.routed().borrow().saturating_sub(1);
        self.await_visible(index, None).await
    }

    /// Waits until every lease holder has applied what this node has applied so far. Skips `member`
    /// if it is silent, instead of waiting for its lease to expire.
    ///
    /// # Errors
    /// [`ProposeError::NotVisible`], [`ProposeError::Stopping`].
    pub async fn visible_without(&self, member: NodeId) -> Result<(), ProposeError> {
        let index = self.applied().borrow().saturating_sub(1);
        self.await_visible(index, Some(member)).await
    }

    async fn await_visible(&self, index: u64, without: Option<NodeId>) -> Result<(), ProposeError> {
        let core = self.0.core.clone();
        let request = LeaderRequest::visible(&core, index, without);
        // Allow for a lagging member's lease to expire, plus one more lease after a leader change.
        let limit = core.options.lease * 2 + core.options.lag_max + core.options.propose_timeout;
        let waited = self.0.handle.spawn(async move { leader::ask(&core, request, limit).await });
        match waited.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ProposeError::NotVisible),
            Err(_) => Err(ProposeError::Stopping),
        }
    }

    /// Waits until [`RaftNode::state`] reflects everything committed before the call.
    ///
    /// # Errors
    /// [`ProposeError::NoQuorum`]: the local state may be stale; [`ProposeError::Stopping`].
    pub async fn read_barrier(&self) -> Result<u64, ProposeError> {
        let core = self.0.core.clone();
        let waited = self.0.handle.spawn(async move { address::read_barrier(&core).await });
        waited.await.unwrap_or(Err(ProposeError::Stopping))
    }

    /// The feature level of the cluster.
    pub fn level(&self) -> u32 {
        self.0.core.level()
    }

    /// Updates and republishes this node's announcement, such as newly bound addresses.
    pub fn announce(&self, change: impl FnOnce(&mut Announcement)) {
        let core = self.0.core.clone();
        change(&mut core.announcement.lock());
        self.0.handle.spawn(async move { join::announce_member(&core).await });
    }

    /// Read-locks the local replicated state. The guard blocks applying entries, so drop it
    /// quickly, or clone the state for longer use.
    pub fn state(&self) -> StateRef<'_> {
        self.0.core.replica.read()
    }

    /// The store that holds retained payloads on disk.
    pub fn payloads(&self) -> &crate::PayloadStore {
        &self.0.core.payloads
    }

    /// Non-blocking [`Self::state`]: returns `None` while an entry is being applied.
    pub fn try_state(&self) -> Option<StateRef<'_>> {
        self.0.core.replica.try_read()
    }

    /// Creates a reader of the route view that publishers match against, for use by one thread.
    pub fn reader(&self) -> ViewReader {
        self.0.views.reader()
    }

    /// Whether this node holds its lease, and so may acknowledge publishes (docs/guarantees.md).
    pub fn lease_held(&self) -> bool {
        self.0.core.lease.is_held(LeaseTime::now())
    }

    /// Whether something is committed that this node has not applied yet.
    pub fn is_behind(&self) -> bool {
        let core = &self.0.core;
        core.log.committed().is_some_and(|last| last.index >= *core.replica.applied().borrow())
    }

    /// A shared handle to the lease, for frequent checks against [`LeaseTime::now`].
    pub fn lease(&self) -> Arc<HeldLease> {
        self.0.core.lease.clone()
    }

    /// Members that have had no lease for [`RaftOptions::gone_after`], so that other nodes may
    /// handle their wills and sessions. Empty except on the leader.
    pub fn members_without_lease(&self) -> Vec<NodeId> {
        lease_tasks::without_lease(&self.0.core)
    }

    /// Watches the index of the next entry to be applied; all entries below it are applied.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.0.core.replica.applied()
    }

    /// Subscribes to future events that match the filter `wants`. The filter runs on the thread
    /// that applies the log, so it must be fast.
    pub fn events(&self, wants: impl Fn(&Event) -> bool + Send + Sync + 'static) -> Events {
        self.0.core.replica.events(wants)
    }

    /// Watches the ID of the current leader.
    pub fn leader(&self) -> watch::Receiver<Option<NodeId>> {
        let mut topology = self.0.core.topology.clone();
        let (sender, receiver) = watch::channel(topology.borrow_and_update().leader);
        self.0.handle.spawn(async move {
            while !sender.is_closed() && topology.changed().await.is_ok() {
                let leader = topology.borrow_and_update().leader;
                sender.send_if_modified(|known| std::mem::replace(known, leader) != leader);
            }
        });
        receiver
    }

    /// Whether this node leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.0.core.is_leader()
    }

    /// Whether this node is the only member and has applied all committed entries. False while that
    /// is uncertain.
    pub fn is_alone(&self) -> bool {
        self.0.core.is_alone()
    }

    /// Whether log writes are blocked because the disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.0.core.log.disk_full()
    }

    /// This node's ID.
    pub fn id(&self) -> NodeId {
        self.0.core.me
    }

    /// This node's incarnation, which increases with every start.
    pub fn incarnation(&self) -> u64 {
        self.0.core.identity.lock().incarnation
    }

    /// Whether this run started from a data directory that is older than the node's previous run.
    pub fn was_restored(&self) -> bool {
        self.0.core.run.get() == Some(&true)
    }

    /// The advertised `host:port` of the cluster port; may be empty until the port listens.
    pub fn cluster_addr(&self) -> String {
        self.0.core.advertised.lock().clone()
    }

    /// This node's current view of itself and its cluster.
    pub fn status(&self) -> Status {
        status::status(&self.0.core)
    }

    /// A handle for sending queries and opening wires to the other members.
    pub fn peers(&self) -> Peers {
        Peers { core: self.0.core.clone(), handle: self.0.handle.clone() }
    }

    /// Creates a join token that is valid for `valid_for`, or indefinitely if that is `None`.
    ///
    /// # Errors
    /// [`CaError::NoCaKey`] when the operator's own certificates, or none, are in use.
    pub fn join_token(&self, valid_for: Option<Duration>) -> Result<JoinToken, CaError> {
        match self.0.core.context.security() {
            Security::Tls(credentials) => credentials.token(valid_for),
            Security::Dev => Err(CaError::NoCaKey),
        }
    }

    /// Removes a member, dead or alive. Idempotent.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn remove(&self, node: NodeId) -> Result<(), MembershipError> {
        self.change(LeaderRequest::Remove { node }).await
    }

    /// Leaves the cluster. The node can then only be stopped, and its directory emptied.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn leave(&self) -> Result<(), MembershipError> {
        if self.is_leader() && self.status().members.iter().filter(|m| m.voter).count() > 1 {
            // Not needed for safety, but saves the other members an election timeout.
            if let Err(error) = self.transfer_leader(None).await {
                tracing::info!(%error, "leaving without a leadership transfer");
            }
        }
        self.remove(self.id()).await?;
        members::removed(&self.0.core);
        Ok(())
    }

    /// Transfers leadership to voter `to`; `None` picks the voter with the most complete log. Takes
    /// about one election timeout, during which nothing is committed.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn transfer_leader(&self, to: Option<NodeId>) -> Result<(), MembershipError> {
        self.change(LeaderRequest::Transfer { to }).await
    }

    /// Triggers a snapshot, after which the entries that it covers can be purged.
    ///
    /// # Errors
    /// [`MembershipError::Stopping`].
    pub async fn snapshot(&self) -> Result<(), MembershipError> {
        let raft = self.0.core.raft.clone();
        let triggered = self.0.handle.spawn(async move { raft.trigger().snapshot().await });
        triggered.await.ok().and_then(Result::ok).ok_or(MembershipError::Stopping)
    }

    /// Stops proposals and Raft, and closes files and connections. Peers notice immediately.
    pub async fn shutdown(&self) {
        let core = self.0.core.clone();
        let stopped = self.0.handle.spawn(async move {
            let log = core.log.clone();
            // Unblock Raft if a write is waiting on a full disk.
            let _ = tokio::task::spawn_blocking(move || log.stop_waiting()).await;
            if tokio::time::timeout(STOP_TIMEOUT, core.raft.shutdown()).await.is_err() {
                tracing::warn!("raft did not stop in time");
            }
            let port = core.port.lock().take();
            if let Some(port) = port {
                port.shutdown().await;
            }
            core.pool.set([]);
            let log = core.log.clone();
            let _ = tokio::task::spawn_blocking(move || log.stop()).await;
        });
        // The runtime may be gone already: then there is nothing to stop.
        let _ = stopped.await;
        if let Some(runtime) = self.0.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.0.core
    }

    async fn change(&self, request: LeaderRequest) -> Result<(), MembershipError> {
        let core = self.0.core.clone();
        let limit = core.options.propose_timeout * 2;
        let asked = self.0.handle.spawn(async move { leader::ask(&core, request, limit).await });
        asked.await.map_err(|_| MembershipError::Stopping)??;
        Ok(())
    }
}
