//! Periodic tasks of the Raft leader: it removes expired sessions and retained messages, and
//! publishes the wills left by dead nodes. The replicated state has no clock of its own.

mod wills;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_auth::{Access, AccessPort};
use spanmq_clock::{expiry_clock_ms, shift_ms};
use spanmq_config::Config;
use spanmq_mqtt::{BrokerHandle, Countdown};
use spanmq_raft::RaftNode;
use spanmq_state::command::{RetainedCommand, SessionCommand, WillAction};
use spanmq_state::{Command, NodeId, portions};
use spanmq_supervisor::Supervisor;

use self::wills::Wills;
use crate::sessions::countdown::{self, Key};
use crate::sessions::{lost_clients, will_dates};

/// Interval between housekeeping rounds for sessions.
const PAUSE: Duration = Duration::from_secs(5);
/// Extra time before the leader acts, so that a session's own node can expire it and publish its
/// will first.
const GRACE_MS: u64 = 5_000;
/// Maximum number of expired sessions or retained messages that are removed in one batch.
const PORTION: usize = 1_000;

/// Starts the housekeeping tasks, which run until the node stops.
pub(crate) fn start(
    raft: &RaftNode,
    broker: &BrokerHandle,
    access: &Arc<Access>,
    config: &Config,
    supervisor: &Supervisor,
) {
    let clear_interval = config.retainer.msg_clear_interval;
    let retained = raft.clone();
    supervisor.spawn("expiry of retained messages", move || {
        let retained = retained.clone();
        async move {
            loop {
                tokio::time::sleep(clear_interval).await;
                clear_retained(&retained).await;
            }
        }
    });
    let access = AccessPort::new(access.clone(), raft.clone());
    let (raft, broker) = (raft.clone(), broker.clone());
    let of_wills = (raft.clone(), broker.clone(), access);
    supervisor.spawn("wills left behind", move || {
        let (raft, broker, access) = of_wills.clone();
        Wills::new(raft, broker, access).run()
    });
    let of_absent = broker.clone();
    supervisor.spawn("absent clients", move || crate::sessions::absent::tend(of_absent.clone()));
    let lost_after = config.cluster.lost_after;
    supervisor.spawn("housekeeping", move || {
        Housekeeping {
            raft: raft.clone(),
            broker: broker.clone(),
            absent: WithoutLease::new(lost_after),
            swept: None,
        }
        .run()
    });
}

async fn clear_retained(raft: &RaftNode) {
    while raft.is_leader() {
        let messages = raft.state().retained().due(expiry_clock_ms(), PORTION, shift_ms);
        let count = messages.len();
        for messages in portions(messages) {
            let command = Command::Retained(RetainedCommand::Expire { messages });
            // Give up if the proposal fails, such as without a quorum. The expired messages then
            // remain until the next round, but readers do not see them.
            if raft.propose(vec![command]).await.is_err() {
                return;
            }
        }
        if count < PORTION {
            return;
        }
    }
}

struct Housekeeping {
    raft: RaftNode,
    broker: BrokerHandle,
    absent: WithoutLease,
    /// The live members and their homes when the directory was last scanned for connections of lost
    /// nodes. A change triggers a new scan.
    swept: Option<BTreeSet<NodeId>>,
}

/// Members without a lease, and since when.
struct WithoutLease {
    after: Duration,
    since: HashMap<NodeId, Instant>,
}

impl WithoutLease {
    fn new(after: Duration) -> Self {
        Self { after, since: HashMap::new() }
    }

    /// Records which members have no lease, and returns those that have had none for at least
    /// `after`.
    fn update(&mut self, now: Instant, without_lease: Vec<NodeId>) -> Vec<NodeId> {
        self.since.retain(|node, _| without_lease.contains(node));
        let is_lost = |node: &NodeId| {
            let since = *self.since.entry(*node).or_insert(now);
            now.saturating_duration_since(since) >= self.after
        };
        without_lease.into_iter().filter(is_lost).collect()
    }
}

impl Housekeeping {
    async fn run(mut self) {
        loop {
            tokio::time::sleep(PAUSE).await;
            #[cfg(feature = "testing")]
            fail::fail_point!("housekeeping::look");
            if self.raft.is_leader() {
                self.detach_of_lost().await;
                self.end_sessions().await;
            } else {
                (self.swept, self.absent.since) = (None, HashMap::new());
            }
        }
    }

    /// Marks as ended the connections of nodes that were removed or have been unreachable for too
    /// long, because no other node would. If such a node is still alive, it later reports its open
    /// connections again. Scans the directory once per membership change and once per new leader.
    async fn detach_of_lost(&mut self) {
        let absent = self.absent.update(Instant::now(), self.raft.members_without_lease());
        let members = self.raft.status().members.into_iter().map(|member| member.id);
        let members =
            with_guests(&self.raft, members.filter(|node| !absent.contains(node)).collect());
        if self.swept.as_ref() == Some(&members) {
            return;
        }
        let mut after: Option<Arc<str>> = None;
        loop {
            let (last, commands) = self.detachments(&members, &absent, after.as_deref());
            for commands in portions(commands) {
                let announce = |lost: &[_]| self.broker.announce_lost(lost);
                if !lost_clients::detach(&self.raft, announce, commands, None).await {
                    // Retry in the next round.
                    return;
                }
            }
            let Some(last) = last else { break };
            after = Some(last);
        }
        self.swept = Some(members);
    }

    /// Scans one page of the session directory. Returns its last client ID, and `Detached` commands
    /// for the connections of lost nodes, each after the command that dates its will.
    fn detachments(
        &self,
        members: &BTreeSet<NodeId>,
        absent: &[NodeId],
        after: Option<&str>,
    ) -> (Option<Arc<str>>, Vec<Command>) {
        let (state, at_ms) = (self.raft.state(), expiry_clock_ms());
        let page = state.sessions().page(after, PORTION);
        let last = page.last().map(|(client_id, _)| (*client_id).clone());
        let gone = page.into_iter().filter(|(_, session)| {
            let primary = state.cluster().primary_of(session.owner.node);
            let is_known = !absent.contains(&primary) && state.cluster().member(primary).is_some();
            let is_member = members.contains(&session.owner.node) || is_known;
            session.detached_at_ms.is_none() && !is_member
        });
        let detach = gone.flat_map(|(client_id, session)| {
            let (cluster, epoch) = (state.cluster(), session.owner.epoch);
            let will = session.will.as_deref();
            let last_lease_ms = self.raft.last_lease_ms(cluster.primary_of(session.owner.node));
            let date =
                will.and_then(|it| will_dates::command((client_id, epoch, it), last_lease_ms));
            date.into_iter().chain([Command::Session(SessionCommand::Detached {
                client_id: client_id.clone(),
                epoch,
                at_ms,
                expiry_s: session.expiry_s,
                will: WillAction::Publish,
            })])
        });
        (last, detach.collect())
    }

    /// Removes expired sessions that their own nodes have not removed.
    async fn end_sessions(&self) {
        // The limit doubles, so that sessions whose expiry timer still runs on their own node do not
        // crowd out those that can be removed.
        let mut limit = PORTION;
        loop {
            let at_ms = expiry_clock_ms();
            let due: Vec<_> = {
                let state = self.raft.state();
                let sessions = state.sessions();
                let due = sessions.due(at_ms.saturating_sub(GRACE_MS), limit, shift_ms);
                let node = |key: Key| Some((sessions.get(&key.0)?.owner.node, key));
                due.into_iter().filter_map(node).collect()
            };
            let (count, of) = (due.len(), |countdown: Countdown| countdown.session);
            let running = countdown::running(&self.raft, &self.broker, due.clone(), of).await;
            let over = due.into_iter().map(|(_, key)| key).filter(|key| !running.contains(key));
            let expire = over.map(|(client_id, epoch)| {
                Command::Session(SessionCommand::Expire { client_id, epoch, at_ms })
            });
            if !propose(&self.raft, expire.collect()).await || count < limit {
                return;
            }
            limit *= 2;
        }
    }
}

/// Returns `nodes` plus the IDs of the homes whose primary is one of them.
fn with_guests(raft: &RaftNode, nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let state = raft.state();
    let served = state.cluster().homes().filter(|home| nodes.contains(&home.server));
    served.map(|home| home.id).chain(nodes.iter().copied()).collect()
}

/// Returns whether all commands were committed.
async fn propose(raft: &RaftNode, commands: Vec<Command>) -> bool {
    for commands in portions(commands) {
        if let Err(error) = raft.propose(commands).await {
            tracing::debug!(%error, "expiry was not committed; retrying in the next round");
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_lost_only_after_continuous_time_without_a_lease() {
        let (now, after) = (Instant::now(), Duration::from_secs(60));
        let mut absent = WithoutLease::new(after);
        assert!(absent.update(now, vec![2]).is_empty());
        assert!(absent.update(now + after / 2, vec![]).is_empty());
        assert!(absent.update(now + after, vec![2, 3]).is_empty(), "node 2 had a lease in between");
        assert_eq!(absent.update(now + after * 2, vec![3]), vec![3_u64]);
    }
}
