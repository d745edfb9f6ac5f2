//! Reconciles the connections that the session directory lists for this node with those that are
//! actually open.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_host::spawn_blocking;
use spanmq_mqtt::{HomeHandle, UNCLAIMED, expiry_clock_ms};
use spanmq_raft::RaftNode;
use spanmq_state::command::{Holder, SessionCommand, WillAction};
use spanmq_state::{Command, Epoch, Incarnation, Millis, NodeId};
use spanmq_supervisor::ticker;
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;

/// Interval between checks for a lapse of this node's lease.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between comparisons of the open connections with the session directory. They repair stale
/// entries left by unanswered proposals.
const SYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum time from one comparison to the next, if the broker expects a stale will.
const STALE_WILLS_PAUSE: Duration = Duration::from_secs(2);
/// Maximum number of connected clients that are registered again in the directory concurrently.
const AT_ONCE: usize = 256;

/// The node that served a home before this one, and may have left connections behind.
#[derive(Clone)]
pub(crate) struct FormerPrimary {
    /// The connections that the directory listed before this node began to serve the home.
    pub(crate) connections: Arc<HashMap<Arc<str>, Epoch>>,
    /// Its ID and incarnation. `None` if there is no reason to wait for its clients.
    pub(crate) run: Option<(NodeId, Incarnation)>,
    /// When its clients lost it. They count as disconnected `lost_after` later, unless it restarts or
    /// is removed before.
    pub(crate) left_at: Instant,
    pub(crate) lost_after: Duration,
}

impl FormerPrimary {
    /// Whether its clients still have time to reconnect here, before they are marked as disconnected
    /// and their wills are published.
    fn has_clients(&self, raft: &RaftNode) -> bool {
        let is_same = |(node, run)| {
            raft.state().cluster().member(node).is_some_and(|it| it.incarnation == run)
        };
        self.left_at.elapsed() < self.lost_after && self.run.is_some_and(is_same)
    }

    /// Counts the wait from the end of the oldest connection that is left, so that it does not start
    /// again each time the home moves.
    fn since(mut self, raft: &RaftNode, ended_ms: Millis) -> Self {
        let since_ms = ended_ms + spanmq_clock::shift_ms(ended_ms);
        let ago = Duration::from_millis(raft.date_ms().saturating_sub(since_ms));
        // After a restart of the whole cluster, this node may know only the former primary's new run.
        let is_up = |node| raft.peers().state(node).is_some_and(|it| it.borrow().is_up());
        let has_restarted = raft.predates_start(ended_ms) && self.run.is_some_and(|it| is_up(it.0));
        self.lost_after = self.lost_after.saturating_sub(ago);
        Self { run: self.run.filter(|_| !has_restarted), left_at: Instant::now(), ..self }
    }
}

/// Reconciles the directory with the open connections, periodically and after each lapse of the
/// lease, until the node stops. The cluster may consider a node without a lease dead: it then
/// removes the node's routes, and later marks its clients as disconnected.
pub(crate) async fn follow(
    raft: RaftNode,
    home: NodeId,
    handle: HomeHandle,
    former: FormerPrimary,
) {
    let (lease, mut checks) = (raft.lease(), ticker(CHECK_INTERVAL));
    let (mut lapses, mut was_alone) = (lease.lapses(), raft.is_alone());
    let mut synced_at = None::<Instant>;
    let former_node = former.run.map_or(raft.id(), |(node, _)| node);
    let ended_ms = super::will_dates::date_left_behind(&raft, (home, &handle), former_node).await;
    let former = match ended_ms {
        Some(ended_ms) => former.since(&raft, ended_ms),
        None => former,
    };
    loop {
        checks.tick().await;
        let has_lapsed = std::mem::replace(&mut lapses, lease.lapses()) != lapses;
        if has_lapsed {
            tracing::info!("the lease is back: announcing this node's routes and clients again");
            handle.announce_routes();
        }
        // Sync as soon as a second member joins, because a single node does not register clean
        // sessions in the directory.
        let has_company = std::mem::replace(&mut was_alone, raft.is_alone()) && !was_alone;
        let is_due = match synced_at {
            None => !former.has_clients(&raft),
            Some(at) => {
                // A stale will must not wait for the next interval: if this node died meanwhile, it
                // would get the date of that death.
                let may_check = at.elapsed() >= STALE_WILLS_PAUSE && raft.lease_held();
                let has_stale_wills = may_check && handle.take_stale_wills();
                has_lapsed || has_company || has_stale_wills || at.elapsed() >= SYNC_INTERVAL
            }
        };
        if is_due {
            let former = synced_at.is_none().then_some(&former);
            // The first sync is repeated until it succeeds, because only it announces lost clients.
            let is_done = sync_presence(&raft, home, &handle, former).await;
            synced_at = (is_done || former.is_none()).then(Instant::now);
        }
    }
}

/// Runs one presence sync: registers open connections that the directory lacks, and detaches those
/// that it lists but that have closed. `former` is set for the first sync of a primary. Returns
/// whether the clients that the former primary has lost are detached.
async fn sync_presence(
    raft: &RaftNode,
    me: NodeId,
    handle: &HomeHandle,
    former: Option<&FormerPrimary>,
) -> bool {
    let here: HashMap<Arc<str>, Epoch> = handle.connected().await.into_iter().collect();
    let alone = raft.is_alone();
    let is_forgotten = |client_id: &str, epoch: Epoch| {
        if epoch == UNCLAIMED && alone {
            return false;
        }
        raft.state().sessions().get(client_id).is_none_or(|session| {
            let mine = session.owner == Holder { node: me, epoch };
            mine && session.claim.is_none() && session.detached_at_ms.is_some()
        })
    };
    let mut confirming = JoinSet::new();
    for (client_id, epoch) in &here {
        consume_budget().await;
        if confirming.len() >= AT_ONCE {
            confirming.join_next().await;
        }
        if is_forgotten(client_id, *epoch) {
            let (handle, client_id, epoch) = (handle.clone(), client_id.clone(), *epoch);
            confirming.spawn(async move { handle.confirm_presence(client_id, epoch).await });
        }
    }
    confirming.join_all().await;
    // Clients that have just left are not stale.
    raft.flush_deferred().await;
    let (state, mut lost, mut stale) = (raft.clone(), Vec::new(), Vec::new());
    let attached = spawn_blocking(move || state.scan_sessions(|part| part.attached_to(me)));
    for (client_id, epoch, expiry_s) in attached.await.unwrap_or_default() {
        let is_here = here.get(&client_id) == Some(&epoch);
        if !is_here && !handle.is_connected(&client_id, epoch).await {
            // A client of this primary may have just left, before the directory knows.
            let is_lost = former.is_some_and(|it| it.connections.get(&client_id) == Some(&epoch));
            let ended = if is_lost { &mut lost } else { &mut stale };
            ended.extend(super::will_dates::of_stale(raft, &client_id, epoch));
            let (at_ms, will) = (expiry_clock_ms(), WillAction::Publish);
            let detached = SessionCommand::Detached { client_id, epoch, at_ms, expiry_s, will };
            ended.push(Command::Session(detached));
        }
    }
    if let count @ 1.. = lost.len() + stale.len() {
        tracing::info!(count, "marking stale connections of this node as ended");
    }
    // If a proposal fails for lack of a quorum, the next sync tries again.
    let former_node = former.and_then(|it| it.run).map(|(node, _)| node);
    for portion in spanmq_state::portions(lost) {
        let announce = |clients: &[_]| handle.announce_lost(clients);
        if !super::lost_clients::detach(raft, announce, portion, former_node).await {
            return false;
        }
    }
    // The workers have already published the `disconnected` events of these clients.
    for portion in spanmq_state::portions(stale) {
        let _ = raft.propose(portion).await;
    }
    true
}
