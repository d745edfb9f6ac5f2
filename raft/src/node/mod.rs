//! `RaftNode`: the handle through which the rest of the broker uses the Raft group. This module
//! starts and stops it; `state`, `flush`, `membership`, `status` and `health` have the other methods.

mod flush;
mod health;
mod membership;
mod state;
mod status;

use std::sync::{Arc, mpsc as std_mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_state::command::FEATURES_MIN;
use spanmq_state::view::ViewReaderFactory;
use tokio::runtime::{Handle, Runtime};

use crate::core::Core;
use crate::identity::Identity;
use crate::member::Phase;
use crate::options::RaftOptions;
use crate::peers::Peers;
use crate::proposals::Proposer;
use crate::start::{self, StartError};
use crate::tasks;

pub use health::Delays;
pub use membership::MembershipError;
pub use status::{MemberStatus, Role, Status, is_cut_off};

/// The pause between two checks whether a starting node is ready.
const READY_PAUSE: Duration = Duration::from_millis(5);
const REMOVED: &str = "this node was removed from its cluster";

/// Maximum number of threads for Raft and the cluster port. Small machines get only one, because
/// the threads wake each other constantly.
const THREADS_MAX: usize = 2;

/// A handle to the node; cheap to clone. Dropping the last handle stops the node abruptly, like a
/// crash; [`RaftNode::shutdown`] stops it gracefully.
#[derive(Clone)]
pub struct RaftNode(Arc<Inner>);

struct Inner {
    core: Arc<Core>,
    views: ViewReaderFactory,
    was_repaired: bool,
    proposer: Arc<Proposer>,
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

fn repair_marker(core: &Core) -> std::path::PathBuf {
    core.identity.dir().join("raft").join(crate::repair::MARKER)
}

impl RaftNode {
    /// Opens the data directory and starts Raft. Returns once the local state is loaded; joining
    /// the cluster continues in the background, see [`RaftNode::ready`]. Blocks briefly, and may be
    /// called inside or outside a runtime.
    ///
    /// # Errors
    /// [`StartError`] when the data directory cannot or must not be used.
    pub fn start(options: RaftOptions) -> Result<Self, StartError> {
        let identity =
            Identity::open(&options.data_dir, &options.node_name, &options.cluster_name)?;
        let runtime =
            spanmq_host::runtime("raft", (spanmq_host::cores() / 2).clamp(1, THREADS_MAX))
                .enable_all()
                .build()
                .map_err(StartError::Runtime)?;
        // Wait on a channel, because `block_on` panics if the caller is inside another runtime.
        let (sender, receiver) = std_mpsc::sync_channel(1);
        runtime.spawn(async move {
            // The send cannot fail, because the caller is waiting on the receiver.
            let _ = sender.send(Self::open(options, identity).await);
        });
        let opened = receiver.recv();
        let opened = opened.unwrap_or_else(|_| Err(StartError::Raft("the start panicked".into())));
        match &opened {
            Ok(node) => *node.0.runtime.lock() = Some(runtime),
            // Dropping the runtime would block, which is not allowed inside another runtime.
            Err(_) => runtime.shutdown_background(),
        }
        opened
    }

    /// [`Self::start`] on the caller's runtime, for a simulation.
    ///
    /// # Errors
    /// As [`Self::start`].
    #[cfg(feature = "testing")]
    pub async fn start_here(options: RaftOptions) -> Result<Self, StartError> {
        let identity =
            Identity::open(&options.data_dir, &options.node_name, &options.cluster_name)?;
        Self::open(options, identity).await
    }

    async fn open(options: RaftOptions, identity: Identity) -> Result<Self, StartError> {
        let (core, views) = start::open(Arc::new(options), Arc::new(identity)).await?;
        let (handle, runtime) = (Handle::current(), Mutex::new(None));
        let proposer = Arc::new(tasks::spawn_all(&handle, &core));
        let joiner = core.joiner.clone();
        handle.spawn(async move { joiner.enter_cluster().await });
        let was_repaired = repair_marker(&core).exists();
        let node = Self(Arc::new(Inner { core, views, was_repaired, proposer, handle, runtime }));
        node.answer_flushes();
        Ok(node)
    }

    /// Whether this run began with a repaired log, so that the state may lack committed changes.
    pub fn was_repaired(&self) -> bool {
        self.0.was_repaired
    }

    /// Records that later runs need not make up for the repair again.
    pub fn finish_repair(&self) {
        if self.0.was_repaired {
            // Ignore a failure: the next start repeats the comparison.
            let _ = std::fs::remove_file(repair_marker(&self.0.core));
        }
    }

    /// The barrier behind which everything else starts. Resolves when the node belongs to its cluster,
    /// knows a leader, has applied all entries committed before, and has the cluster's time. The other
    /// members could not correct a time that it stored earlier, such as the start of a session's expiry.
    /// The state is then at [`FEATURES_MIN`] or above, so no rule of an earlier release applies to it.
    ///
    /// # Errors
    /// A message with the reason if the node will never become ready.
    pub async fn ready(&self) -> Result<(), String> {
        let mut phase = self.0.core.lifecycle.watch();
        loop {
            match &*phase.borrow_and_update() {
                Phase::Member => break,
                Phase::Failed(reason) => return Err(reason.clone()),
                Phase::Removed => return Err(REMOVED.into()),
                Phase::Waiting | Phase::Joining => {}
            }
            if phase.changed().await.is_err() {
                return Err("this node is stopping".into());
            }
        }
        let mut is_current = false;
        loop {
            is_current = is_current || self.read_barrier().await.is_ok();
            let Core { consensus, leases, .. } = &*self.0.core;
            if is_current && consensus.level() >= FEATURES_MIN && !leases.awaits_clock() {
                return Ok(());
            }
            match &*phase.borrow() {
                Phase::Failed(reason) => return Err(reason.clone()),
                Phase::Removed => return Err(REMOVED.into()),
                Phase::Waiting | Phase::Joining | Phase::Member => {}
            }
            let pause = async { tokio::time::sleep(READY_PAUSE).await };
            if self.0.handle.spawn(pause).await.is_err() {
                return Err("this node is stopping".into());
            }
        }
    }

    /// A handle for sending queries and opening wires to the other members.
    pub fn peers(&self) -> Peers {
        Peers { port: self.0.core.port.clone(), handle: self.0.handle.clone() }
    }

    /// Stops proposals and Raft, and closes files and connections. Peers notice immediately.
    pub async fn shutdown(&self) {
        self.flush_deferred().await;
        let core = self.0.core.clone();
        let stopped = self.0.handle.spawn(async move {
            core.consensus.stop().await;
            core.port.close().await;
            core.consensus.close_log().await;
        });
        // Ignore an error: it means that the runtime is gone already, so there is nothing to stop.
        let _ = stopped.await;
        if let Some(runtime) = self.0.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }

    #[cfg(test)]
    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.0.core
    }
}
