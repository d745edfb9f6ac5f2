//! Changing, reading and watching the replicated state.

use spanmq_state::command::RetainedCommand;
use spanmq_state::{Applied, Command, DirectoryPart, Event, Reply, view::ViewReader};
use tokio::sync::watch;

use super::{MembershipError, RaftNode};
use crate::machine::{Events, PayloadStore, StateRef};
use crate::membership::Withholding;
use crate::proposals::ProposeError;
use crate::requests::LeaderRequest;
use crate::types::NodeId;

impl RaftNode {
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
        // This deletion leaves no tombstone, so an earlier write that is gathered would undo it.
        let clears =
            matches!(commands.first(), Some(Command::Retained(RetainedCommand::Clear { .. })));
        if clears && self.members_gather() {
            self.flush_members().await;
        }
        self.0.proposer.propose(commands, false).await
    }

    /// [`RaftNode::propose`], for commands that nobody waits for. This node holds them back until
    /// its next other proposal or read barrier, or for a second, so that they share a disk sync. In a
    /// cluster, retained writes wait for a quarter of a second at most.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn propose_deferred(
        &self,
        commands: Vec<Command>,
    ) -> Result<Vec<Reply>, ProposeError> {
        self.0.proposer.propose(commands, true).await.map(|proposed| proposed.replies)
    }

    /// Waits until every lease holder has the routes that this node has now, so that a publish
    /// through any member matches them (docs/guarantees.md).
    ///
    /// # Errors
    /// [`ProposeError::NotVisible`], [`ProposeError::Stopping`].
    pub async fn routes_visible(&self) -> Result<(), ProposeError> {
        let index = self.0.core.consensus.replica().routed().borrow().saturating_sub(1);
        self.await_visible(index, None).await
    }

    /// Waits until every lease holder has the configuration that this node has now. Skips `member`
    /// if it is silent, instead of waiting for its lease to expire.
    ///
    /// # Errors
    /// [`ProposeError::NotVisible`], [`ProposeError::Stopping`].
    pub async fn visible_without(&self, member: NodeId) -> Result<(), ProposeError> {
        let index = self.configured().borrow().saturating_sub(1);
        self.await_visible(index, Some(member)).await
    }

    /// Collects what `find` returns for each part of the session directory, and lets the state
    /// change between the parts. This takes tens of milliseconds per million sessions.
    pub fn scan_sessions<T>(&self, find: impl Fn(DirectoryPart<'_>) -> Vec<T>) -> Vec<T> {
        (0..)
            .map_while(|number| self.state().sessions().part(number).map(&find))
            .flatten()
            .collect()
    }

    async fn await_visible(&self, index: u64, without: Option<NodeId>) -> Result<(), ProposeError> {
        let core = self.0.core.clone();
        let request = LeaderRequest::AwaitVisible { index, without };
        // Set the timeout long enough for a lagging member's lease to expire, plus one more lease
        // period in case the leader changes.
        let limit = core.options.lease * 2 + core.options.lag_max + core.options.propose_timeout;
        let waited = self.0.handle.spawn(async move { core.client.ask(request, limit).await });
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
        self.flush_deferred().await;
        let core = self.0.core.clone();
        let waited = self.0.handle.spawn(async move { core.announcer.read_barrier().await });
        waited.await.unwrap_or(Err(ProposeError::Stopping))
    }

    /// Read-locks the local replicated state. The guard blocks applying entries, so drop it
    /// quickly, or clone the state for longer use.
    pub fn state(&self) -> StateRef<'_> {
        self.0.core.consensus.state()
    }

    /// Non-blocking [`Self::state`]: returns `None` while an entry is being applied.
    pub fn try_state(&self) -> Option<StateRef<'_>> {
        self.0.core.consensus.replica().try_read()
    }

    /// The store that holds retained payloads on disk.
    pub fn payloads(&self) -> &PayloadStore {
        self.0.core.consensus.payloads()
    }

    /// Creates a reader of the route view that publishers match against, for use by one thread.
    pub fn reader(&self) -> ViewReader {
        self.0.views.reader()
    }

    /// Watches the index of the next entry to be applied; all entries below it are applied.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.0.core.consensus.replica().applied()
    }

    /// Like [`Self::applied`], but advances only for members, settings, links and access records.
    pub fn configured(&self) -> watch::Receiver<u64> {
        self.0.core.consensus.replica().configured()
    }

    /// Subscribes to future events that match the filter `wants`. The filter runs on the thread
    /// that applies the log, so it must be fast.
    pub fn events(&self, wants: impl Fn(&Event) -> bool + Send + Sync + 'static) -> Events {
        self.0.core.consensus.replica().events(wants)
    }

    /// The index of the last entry that this node has applied, read without the state's lock.
    pub fn last_applied_index(&self) -> u64 {
        self.0.core.consensus.replica().next_index().saturating_sub(1)
    }

    /// Whether the log has committed entries that this node has not applied yet.
    pub fn is_behind(&self) -> bool {
        self.0.core.consensus.is_behind()
    }

    /// Returns permission to keep routes out of the replicated state, if this node is the only
    /// member and nothing has needed them there since it started.
    pub fn withhold_routes(&self) -> Option<Withholding> {
        self.0.core.reconfigurer.withhold_routes()
    }

    /// Revokes the permission that lets a single-node cluster keep its routes out of the replicated
    /// state. From now on, all routes must be stored there.
    pub fn need_routes(&self) {
        self.0.core.reconfigurer.need_routes();
    }

    /// Like [`Self::need_routes`], and waits until all routes are in the replicated state.
    pub async fn await_routes(&self) {
        self.0.core.reconfigurer.await_routes().await;
    }

    /// Triggers a snapshot, after which the entries that it covers can be purged.
    ///
    /// # Errors
    /// [`MembershipError::Stopping`].
    pub async fn snapshot(&self) -> Result<(), MembershipError> {
        let raft = self.0.core.consensus.raft().clone();
        let triggered = self.0.handle.spawn(async move { raft.trigger().snapshot().await });
        triggered.await.ok().and_then(Result::ok).ok_or(MembershipError::Stopping)
    }
}
