//! One node of the control group: what the rest of the broker holds of it.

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
use crate::propose::{self, HANDED_OVER_MAX, Proposal, ProposeError};
use crate::stage::JoinError;
use crate::start::{self, StartError};
use crate::status::{self, Status};
use crate::types::NodeId;
use crate::{RaftOptions, address, bootstrap, join, lease_tasks, members, tasks};

/// Threads of the runtime that Raft and the cluster port live on, where there are cores for them: they
/// wake each other all the time.
const THREADS_MAX: usize = 2;
/// How long a stop waits for Raft before it goes on without.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a membership change did not come about.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("{0}")]
    Refused(String),
    #[error("no leader with a quorum of voters could be reached; nothing was changed")]
    NoQuorum,
    #[error("the leader was lost before it answered; look at the status and ask again if needed")]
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

/// A handle to the node; cheap to clone. Dropping the last one ends the node like a power cut;
/// [`RaftNode::shutdown`] ends it politely.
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
    /// Opens the data directory and starts. Returns as soon as the local state stands; the way to
    /// the cluster goes on in the background, see [`RaftNode::ready`]. Blocks briefly; may be
    /// called from anywhere.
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
            // The caller waits for it.
            let _ = sender.send(start::open(options, dir, identity).await);
        });
        let opened = receiver.recv();
        let (core, views) =
            match opened.unwrap_or_else(|_| Err(StartError::Raft("the start panicked".into()))) {
                Ok(opened) => opened,
                Err(error) => {
                    // Dropping it would block, which a caller inside of a runtime must not.
                    runtime.shutdown_background();
                    return Err(error);
                }
            };
        let (proposals, queue) = mpsc::channel(HANDED_OVER_MAX);
        let queue = Arc::new(tokio::sync::Mutex::new(queue));
        tasks::spawn(&handle, &core, "proposals", move |core| propose::gather(core, queue.clone()));
        tasks::spawn_all(&handle, &core);
        handle.spawn(start::enter_cluster(core.clone()));
        let runtime = Mutex::new(Some(runtime));
        Ok(Self(Arc::new(Inner { core, views, proposals, handle, runtime })))
    }

    /// Ends when the node belongs to its cluster, knows a leader and has applied what was
    /// committed before.
    ///
    /// # Errors
    /// A sentence when that will not come about.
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

    /// Where the node stands, now and with every change.
    pub fn phase(&self) -> watch::Receiver<Phase> {
        self.0.core.phase.subscribe()
    }

    /// `cluster init`: makes a new cluster of this node, which waits with an empty directory. With
    /// `alone` also when a node that was named to it (`--join`) does not answer.
    ///
    /// # Errors
    /// [`JoinError`] when it, or one that was named to it, belongs to a cluster already.
    pub async fn init_cluster(&self, alone: bool) -> Result<(), JoinError> {
        let core = self.0.core.clone();
        self.enter_cluster(async move { bootstrap::init(&core, alone).await }).await
    }

    /// `cluster join`: joins the cluster of `seeds`, on a node that waits without `--join`.
    ///
    /// # Errors
    /// [`JoinError`]; the node then waits on.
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

    /// One step at a time, which comes to its end also when the asker gives up.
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

    /// Changes the replicated state; resolves when the change is applied on *this* node, also
    /// when another leads. Many callers' commands share one log entry; those of one call stay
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
        let handing_over = tokio::task::unconstrained(self.0.proposals.send(proposal));
        handing_over.await.map_err(|_| ProposeError::Stopping)?;
        answer.await.unwrap_or(Err(ProposeError::Stopping))
    }

    /// Waits until every member that holds a lease has the routes that this node has now: a publish
    /// through any of them finds these (docs/guarantees.md).
    ///
    /// # Errors
    /// [`ProposeError::NotVisible`], [`ProposeError::Stopping`].
    pub async fn routes_visible(&self) -> Result<(), ProposeError> {
        let index = self.0.core.replica.routed().borrow().saturating_sub(1);
        self.await_visible(index, None).await
    }

    /// Waits until every member that holds a lease has applied what is applied here now. One is left
    /// out if it is silent: it would be waited for until its lease has ended.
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
        // A laggard's lease may have to end, and a new leader waits for one more.
        let limit = core.options.lease * 2 + core.options.lag_max + core.options.propose_timeout;
        let waited = self.0.handle.spawn(async move { leader::ask(&core, request, limit).await });
        match waited.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ProposeError::NotVisible),
            Err(_) => Err(ProposeError::Stopping),
        }
    }

    /// After this, [`RaftNode::state`] shows all that was committed anywhere before the call.
    ///
    /// # Errors
    /// [`ProposeError::NoQuorum`]: what this node has may be old; [`ProposeError::Stopping`].
    pub async fn read_barrier(&self) -> Result<u64, ProposeError> {
        let core = self.0.core.clone();
        let waited = self.0.handle.spawn(async move { address::read_barrier(&core).await });
        waited.await.unwrap_or(Err(ProposeError::Stopping))
    }

    /// The feature level of the cluster.
    pub fn level(&self) -> u32 {
        self.0.core.level()
    }

    /// Tells the other members more of this node, such as addresses that are known only now.
    pub fn announce(&self, change: impl FnOnce(&mut Announcement)) {
        let core = self.0.core.clone();
        change(&mut core.told.lock());
        self.0.handle.spawn(async move { join::tell(&core).await });
    }

    /// The replicated state as applied here, held still while the answer lives: be quick, apply
    /// waits. Clone it to look longer.
    pub fn state(&self) -> StateRef<'_> {
        self.0.core.replica.read()
    }

    /// [`Self::state`] for threads that must not wait: none while an entry is applied.
    pub fn try_state(&self) -> Option<StateRef<'_>> {
        self.0.core.replica.try_read()
    }

    /// A reader of the publishers' view, for one thread.
    pub fn reader(&self) -> ViewReader {
        self.0.views.reader()
    }

    /// Whether this node may acknowledge what it matched before this call (docs/guarantees.md).
    pub fn lease_held(&self) -> bool {
        self.0.core.lease.is_held(LeaseTime::now())
    }

    /// Whether something is committed that this node has not applied yet.
    pub fn is_behind(&self) -> bool {
        let core = &self.0.core;
        core.log.committed().is_some_and(|last| last.index >= *core.replica.applied().borrow())
    }

    /// The lease itself, for those who ask often. Look with [`LeaseTime::now`].
    pub fn lease(&self) -> Arc<HeldLease> {
        self.0.core.lease.clone()
    }

    /// Members that have been without a lease for [`RaftOptions::gone_after`]: their wills and
    /// sessions are for others to take over. Only the leader knows; elsewhere empty.
    pub fn members_without_lease(&self) -> Vec<NodeId> {
        lease_tasks::without_lease(&self.0.core)
    }

    /// Index of the next entry to be applied, now and with every change: entries below it are.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.0.core.replica.applied()
    }

    /// The events that a listener `wants`, from now on. That is asked on the thread that applies the
    /// log, so it must be quick.
    pub fn events(&self, wants: impl Fn(&Event) -> bool + Send + Sync + 'static) -> Events {
        self.0.core.replica.events(wants)
    }

    /// The leader, now and with every change.
    pub fn leader(&self) -> watch::Receiver<Option<NodeId>> {
        let mut standing = self.0.core.standing.clone();
        let (sender, receiver) = watch::channel(standing.borrow_and_update().leader);
        self.0.handle.spawn(async move {
            while !sender.is_closed() && standing.changed().await.is_ok() {
                let leader = standing.borrow_and_update().leader;
                sender.send_if_modified(|known| std::mem::replace(known, leader) != leader);
            }
        });
        receiver
    }

    /// Whether this node leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.0.core.is_leader()
    }

    /// Whether there is no other member, and what is committed is applied here. False while that is
    /// not certain.
    pub fn is_alone(&self) -> bool {
        self.0.core.is_alone()
    }

    /// Whether the log waits for room on the disk.
    pub fn is_disk_full(&self) -> bool {
        self.0.core.log.disk_full()
    }

    /// This node's number.
    pub fn id(&self) -> NodeId {
        self.0.core.me
    }

    /// Number of this run of the node.
    pub fn incarnation(&self) -> u64 {
        self.0.core.identity.lock().incarnation
    }

    /// Whether this run began with an older copy of the data folder than the last run had.
    pub fn was_restored(&self) -> bool {
        self.0.core.run.get() == Some(&true)
    }

    /// `host:port` of the cluster port as others are told; empty before it listens.
    pub fn cluster_addr(&self) -> String {
        self.0.core.advertised.lock().clone()
    }

    /// A node's view of its cluster.
    pub fn status(&self) -> Status {
        status::status(&self.0.core)
    }

    /// The other nodes.
    pub fn peers(&self) -> Peers {
        Peers { core: self.0.core.clone(), handle: self.0.handle.clone() }
    }

    /// A token that lets a node join, good for `valid_for` or without end.
    ///
    /// # Errors
    /// [`CaError::NoCaKey`] when the operator's own certificates, or none, are in use.
    pub fn join_token(&self, valid_for: Option<Duration>) -> Result<JoinToken, CaError> {
        match self.0.core.context.security() {
            Security::Tls(credentials) => credentials.token(valid_for),
            Security::Dev => Err(CaError::NoCaKey),
        }
    }

    /// Removes a member, dead or alive. Asking twice does no harm.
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
            // Not needed for safety, but spares the others an election time-out.
            if let Err(error) = self.transfer_leader(None).await {
                tracing::info!(%error, "leaving while leading");
            }
        }
        self.remove(self.id()).await?;
        members::removed(&self.0.core);
        Ok(())
    }

    /// Lets another voter lead; `None` picks the one whose log is furthest. Takes about one
    /// election time-out, during which nothing is decided.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn transfer_leader(&self, to: Option<NodeId>) -> Result<(), MembershipError> {
        self.change(LeaderRequest::Transfer { to }).await
    }

    /// Takes a snapshot now and purges the log behind it.
    ///
    /// # Errors
    /// [`MembershipError::Stopping`].
    pub async fn snapshot(&self) -> Result<(), MembershipError> {
        let raft = self.0.core.raft.clone();
        let triggered = self.0.handle.spawn(async move { raft.trigger().snapshot().await });
        triggered.await.ok().and_then(Result::ok).ok_or(MembershipError::Stopping)
    }

    /// Stops: no more proposals, Raft ended, files closed. The other members notice at once.
    pub async fn shutdown(&self) {
        let core = self.0.core.clone();
        let stopped = self.0.handle.spawn(async move {
            let log = core.log.clone();
            // Frees Raft from a write that waits for a full disk.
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
