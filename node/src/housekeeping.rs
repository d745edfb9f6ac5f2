//! Periodic tasks of the Raft leader: it removes expired sessions and retained messages, and
//! publishes the wills left by dead nodes. The replicated state has no clock of its own.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use siphasher::sip::SipHasher13;
use spanmq_auth::{Access, AccessPort};
use spanmq_config::Config;
use spanmq_mqtt::ports::{Done, Outcome, Outcomes};
use spanmq_mqtt::{BrokerHandle, Countdown, expiry_clock_ms};
use spanmq_raft::RaftNode;
use spanmq_session::codec::decode_message;
use spanmq_session::{Message, MessageId};
use spanmq_state::command::{DATES_LEVEL, RetainedCommand, SessionCommand, WillAction};
use spanmq_state::{Command, Epoch, Millis, NodeId, portions};
use spanmq_supervisor::Supervisor;
use tokio::sync::oneshot;

use crate::sessions::countdown::{self, Key};
use crate::sessions::{lost_clients, will_dates};

/// Interval between housekeeping rounds for sessions and wills.
const PAUSE: Duration = Duration::from_secs(5);
/// Extra time before the leader acts, so that a session's own node can expire it and publish its
/// will first.
const GRACE_MS: u64 = 5_000;
/// If a live node leaves a due will unpublished for this long, it is assumed to have lost the will
/// in a restart.
const FORGOTTEN: Duration = Duration::from_secs(5);
/// Maximum number of expired sessions or retained messages that are removed in one batch.
const PORTION: usize = 1_000;
/// Maximum number of wills published per round.
const WILLS: usize = 256;
/// How long a housekeeping round waits for the wills that it published to be accepted. The limit
/// keeps a will for a home without a primary from blocking the other wills.
const WILLS_LIMIT: Duration = Duration::from_secs(1);

/// Starts the housekeeping tasks, which run until the node stops.
pub(crate) fn start(
    raft: &RaftNode,
    broker: &BrokerHandle,
    access: &Arc<Access>,
    config: &Config,
    supervisor: &Supervisor,
) {
    crate::isolation::watch(raft, broker, config, supervisor);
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
    let lost_after = config.cluster.lost_after;
    supervisor.spawn("housekeeping", move || {
        Housekeeping {
            raft: raft.clone(),
            broker: broker.clone(),
            access: access.clone(),
            absent: WithoutLease::new(lost_after),
            swept: None,
            waiting: HashMap::new(),
            running: 0,
            in_flight: HashMap::new(),
        }
        .run()
    });
}

async fn clear_retained(raft: &RaftNode) {
    while raft.is_leader() {
        let messages = raft.state().retained().due(expiry_clock_ms(), PORTION);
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
    access: AccessPort,
    absent: WithoutLease,
    /// The live members and their homes when the directory was last scanned for connections of lost
    /// nodes. A change triggers a new scan.
    swept: Option<BTreeSet<NodeId>>,
    /// Wills that were due in the last round, and when each was first seen to be due.
    waiting: HashMap<Key, Instant>,
    /// Number of sessions in the last round that had expired by the leader's clock, but not by
    /// their own node's.
    running: usize,
    /// Published wills whose outcome is pending. Bounded by the number of wills per round.
    in_flight: HashMap<Key, oneshot::Receiver<bool>>,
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

/// A due will that the leader must publish, because its own node will not.
struct DueWill {
    principal: Arc<str>,
    client_id: Arc<str>,
    epoch: Epoch,
    message: Option<Message>,
    ended_ms: Option<Millis>,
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
                self.publish_wills().await;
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
        let members = self.with_guests(members.filter(|node| !absent.contains(node)).collect());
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
            let will = session.will.as_deref().filter(|_| cluster.features() >= DATES_LEVEL);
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
    async fn end_sessions(&mut self) {
        let at_ms = expiry_clock_ms();
        let due: Vec<_> = {
            let state = self.raft.state();
            let sessions = state.sessions();
            // Fetch extra entries, so that sessions whose expiry timer still runs on their own node
            // do not crowd out those that can be removed.
            let due = sessions.due(at_ms.saturating_sub(GRACE_MS), PORTION + self.running);
            let node = |key: Key| Some((sessions.get(&key.0)?.owner.node, key));
            due.into_iter().filter_map(node).collect()
        };
        let of = |countdown: Countdown| countdown.session;
        let running = countdown::running(&self.raft, &self.broker, due.clone(), of).await;
        self.running = running.len();
        let over = due.into_iter().map(|(_, key)| key).filter(|key| !running.contains(key));
        let expire = over.map(|(client_id, epoch)| {
            Command::Session(SessionCommand::Expire { client_id, epoch, at_ms })
        });
        self.propose(expire.collect()).await;
    }

    /// Publishes due wills, then removes them from the directory. A crash between the two steps
    /// publishes a will again, with the same message ID. A will that is temporarily refused or
    /// unanswered is retried in the next round.
    async fn publish_wills(&mut self) {
        let (mut done, mut in_flight) = (Vec::new(), Vec::new());
        let mut earlier = std::mem::take(&mut self.in_flight);
        let running = self.running_wills().await;
        for will in self.abandoned_wills(&running) {
            let DueWill { client_id, epoch, message, principal, ended_ms } = will;
            let (key, publish) = ((client_id, epoch), |it| self.publish(it, (epoch, ended_ms)));
            match message.filter(|message| self.access.allows_will(message, &principal)) {
                Some(message) => {
                    in_flight.push((earlier.remove(&key).unwrap_or_else(|| publish(message)), key))
                }
                None => done.push(key),
            }
        }
        let deadline = tokio::time::Instant::now() + WILLS_LIMIT;
        for (mut taken, key) in in_flight {
            match tokio::time::timeout_at(deadline, &mut taken).await {
                Ok(taken) => done.extend((taken == Ok(true)).then_some(key)),
                Err(_) => drop(self.in_flight.insert(key, taken)),
            }
        }
        let will_done =
            |(client_id, epoch)| Command::Session(SessionCommand::WillDone { client_id, epoch });
        self.propose(done.into_iter().map(will_done).collect()).await;
    }

    /// Publishes a will. The receiver yields true if the outcome is final, and false if the will
    /// must be retried.
    fn publish(
        &self,
        message: Message,
        connection: (Epoch, Option<Millis>),
    ) -> oneshot::Receiver<bool> {
        tracing::info!(client = ?message.from, topic = %message.topic, "handling a will that its node has left behind");
        let (sender, receiver) = oneshot::channel();
        let answered = Done::new(move |outcomes: Option<Outcomes>| {
            let outcome = outcomes.map(|outcomes| outcomes.get(0));
            // Do not retry if one subscriber's queue is full, because all other subscribers would
            // get the will again.
            let taken = outcome.is_some_and(Outcome::is_final);
            // Ignore a send error: if nobody waits for this result any more, a later round or
            // another leader handles the will.
            let _ = sender.send(taken);
        });
        self.broker.publish_will(message, connection, answered);
        receiver
    }

    /// Returns the overdue wills whose delay is still running on their own node. They are due only
    /// by the leader's clock.
    async fn running_wills(&self) -> HashSet<Key> {
        let now = Instant::now();
        let due: Vec<_> = {
            let state = self.raft.state();
            let due = state.sessions().due_wills(expiry_clock_ms().saturating_sub(GRACE_MS), WILLS);
            let due = due.into_iter().map(|(id, epoch, pending)| (pending.node, (id, epoch)));
            let is_late = |key: &Key| {
                let since = self.waiting.get(key);
                since.is_some_and(|since| now.saturating_duration_since(*since) >= FORGOTTEN)
            };
            due.filter(|(_, key)| is_late(key)).collect()
        };
        countdown::running(&self.raft, &self.broker, due, |countdown| countdown.will).await
    }

    fn abandoned_wills(&mut self, running: &HashSet<Key>) -> Vec<DueWill> {
        let alive = self.alive();
        let state = self.raft.state();
        let due = state.sessions().due_wills(expiry_clock_ms().saturating_sub(GRACE_MS), WILLS);
        let (now, seen) = (Instant::now(), std::mem::take(&mut self.waiting));
        let mut left = Vec::new();
        for (client_id, epoch, pending) in due {
            let key = (client_id.clone(), epoch);
            let since = seen.get(&key).copied().filter(|_| !running.contains(&key));
            let since = since.unwrap_or(now);
            let is_forgotten = now.saturating_duration_since(since) >= FORGOTTEN;
            self.waiting.insert(key, since);
            let session = state.sessions().get(&client_id);
            let is_back = session.is_some_and(|session| session.detached_at_ms.is_none());
            // Skip the will if its node is alive or its client has reconnected, because that node
            // or the client's new node publishes it, unless it has been overdue for too long.
            if (alive.contains(&pending.node) || is_back) && !is_forgotten {
                continue;
            }
            // Drop the will of a reconnected client, because it must not arrive after the client's
            // new messages.
            let message = match is_back {
                true => None,
                false => decoded(&client_id, epoch, &pending.will.message.0),
            };
            let (principal, ended_ms) = (pending.principal.clone(), pending.will.ended_ms);
            left.push(DueWill { client_id, epoch, message, principal, ended_ms });
        }
        left
    }

    fn alive(&self) -> BTreeSet<NodeId> {
        let members = self.raft.status().members.into_iter();
        self.with_guests(
            members.filter(|member| member.reachable).map(|member| member.id).collect(),
        )
    }

    /// Returns `nodes` plus the IDs of the homes whose primary is one of them.
    fn with_guests(&self, nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let state = self.raft.state();
        let served = state.cluster().homes().filter(|home| nodes.contains(&home.server));
        served.map(|home| home.id).chain(nodes.iter().copied()).collect()
    }

    async fn propose(&self, commands: Vec<Command>) {
        for commands in portions(commands) {
            if let Err(error) = self.raft.propose(commands).await {
                tracing::debug!(%error, "expiry was not committed; retrying in the next round");
                return;
            }
        }
    }
}

fn decoded(client_id: &Arc<str>, epoch: Epoch, bytes: &[u8]) -> Option<Message> {
    let found = decode_message(bytes, spanmq_clock::Instant::now(), Duration::ZERO)
        .inspect_err(|error| tracing::error!(%error, %client_id, "a will cannot be read"));
    let mut message = found.ok()?;
    message.id = id_of(client_id, epoch);
    Some(message)
}

/// Derives a deterministic message ID, so that a republished will has the same ID.
fn id_of(client_id: &str, epoch: Epoch) -> MessageId {
    let half = |salt: u8| {
        // Avoid std's default hasher: it may change between Rust versions, and all nodes must
        // agree.
        let mut hasher = SipHasher13::new();
        (salt, client_id, epoch).hash(&mut hasher);
        hasher.finish().to_be_bytes()
    };
    let mut id = [0; 16];
    let (high, low) = id.split_at_mut(8);
    high.copy_from_slice(&half(1));
    low.copy_from_slice(&half(2));
    MessageId(id)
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
