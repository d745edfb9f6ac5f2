//! What the leader does for all: ends what has expired, and publishes the wills of nodes that are
//! gone. The replicated state has no clock of its own.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use siphasher::sip::SipHasher13;
use spanmq_access::{Action, ClientInfo, Permission};
use spanmq_api::ports::Node as _;
use spanmq_config::Config;
use spanmq_mqtt::ports::{Done, Outcome, Outcomes};
use spanmq_mqtt::{BrokerHandle, Countdown, expiry_clock_ms};
use spanmq_raft::RaftNode;
use spanmq_session::codec::decode_message;
use spanmq_session::{Message, MessageId};
use spanmq_state::command::{RetainedCommand, SessionCommand, WillFate};
use spanmq_state::{Command, Epoch, NodeId, portions};
use spanmq_supervisor::Supervisor;
use tokio::sync::oneshot;

use crate::api_port::ApiPort;
use crate::wiring::access::AccessPort;
use crate::wiring::sessions::countdown::{self, Key};
use crate::wiring::sessions::lost_clients;

/// Pause between two looks at sessions and wills.
const PAUSE: Duration = Duration::from_secs(5);
/// The node of a session ends it and publishes its will itself, if it lives: it gets this longer.
const GRACE_MS: u64 = 5_000;
/// A node that is alive and has not published a will for so long has forgotten it, with its last run.
const FORGOTTEN: Duration = Duration::from_secs(5);
/// Expired things in one command.
const PORTION: usize = 1_000;
/// Wills published at one look.
const WILLS: usize = 256;
/// How long one look waits for them. One that waits for a home without a server must not stop the rest.
const WILLS_LIMIT: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) fn start(
    raft: &RaftNode,
    broker: &BrokerHandle,
    port: &Arc<ApiPort>,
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
    let (raft, broker, port) = (raft.clone(), broker.clone(), port.clone());
    let lost_after = config.cluster.lost_after;
    supervisor.spawn("housekeeping", move || {
        Housekeeping {
            raft: raft.clone(),
            broker: broker.clone(),
            port: port.clone(),
            absent: WithoutLease::new(lost_after),
            swept: None,
            waiting: HashMap::new(),
            running: 0,
            under_way: HashMap::new(),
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
            // Without a quorum they stay, hidden from readers, until the next look.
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
    port: Arc<ApiPort>,
    absent: WithoutLease,
    /// The members in reach when connections of others were looked for last.
    swept: Option<BTreeSet<NodeId>>,
    /// Wills that were due at the last look, and since when they were seen.
    waiting: HashMap<Key, Instant>,
    /// Sessions that were due by our clock only, at the last look.
    running: usize,
    /// Wills that were published and are not answered yet; no more than are due at one look.
    under_way: HashMap<Key, oneshot::Receiver<bool>>,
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

    /// Those that have been away for long enough.
    fn look(&mut self, now: Instant, without_lease: Vec<NodeId>) -> Vec<NodeId> {
        self.since.retain(|node, _| without_lease.contains(node));
        let is_lost = |node: &NodeId| {
            let since = *self.since.entry(*node).or_insert(now);
            now.saturating_duration_since(since) >= self.after
        };
        without_lease.into_iter().filter(is_lost).collect()
    }
}

/// A will whose node does not publish it any more.
struct DueWill {
    principal: Arc<str>,
    client_id: Arc<str>,
    epoch: Epoch,
    message: Option<Message>,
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

    /// Ends the connections of nodes that are no members any more, or have been out of reach for too
    /// long: nobody else says that they have ended. A node that lives says later which are still
    /// there. One pass over the directory for each change of the members, and for each new leader.
    async fn detach_of_lost(&mut self) {
        let absent = self.absent.look(Instant::now(), self.raft.members_without_lease());
        let members = self.raft.status().members.into_iter().map(|member| member.id);
        let members = self.with_guests(members.filter(|node| !absent.contains(node)).collect());
        if self.swept.as_ref() == Some(&members) {
            return;
        }
        let mut after: Option<Arc<str>> = None;
        loop {
            let (last, commands) = self.detachments(&members, &absent, after.as_deref());
            for commands in portions(commands) {
                if !lost_clients::detach(&self.raft, &self.broker, commands).await {
                    // Again at the next look.
                    return;
                }
            }
            let Some(last) = last else { break };
            after = Some(last);
        }
        self.swept = Some(members);
    }

    /// One page of the directory: its last client id, and what it leads to.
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
            let node = session.owner.node;
            let is_known = !absent.contains(&node) && state.cluster().member(node).is_some();
            let is_member = members.contains(&node) || is_known;
            session.detached_at_ms.is_none() && !is_member
        });
        let detach = gone.map(|(client_id, session)| {
            Command::Session(SessionCommand::Detached {
                client_id: client_id.clone(),
                epoch: session.owner.epoch,
                at_ms,
                expiry_s: session.expiry_s,
                will: WillFate::Publish,
            })
        });
        (last, detach.collect())
    }

    /// Ends sessions whose time is over and whose node has not done it.
    async fn end_sessions(&mut self) {
        let at_ms = expiry_clock_ms();
        let due: Vec<_> = {
            let state = self.raft.state();
            let sessions = state.sessions();
            // Those that are not over yet must not hide others.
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

    /// A crash between the two steps publishes a will again, under the same id. What is refused for the
    /// moment, or not answered, is tried again at the next look.
    async fn publish_wills(&mut self) {
        let (mut done, mut under_way) = (Vec::new(), Vec::new());
        let mut earlier = std::mem::take(&mut self.under_way);
        let running = self.running_wills().await;
        for DueWill { client_id, epoch, message, principal } in self.left_wills(&running) {
            let key = (client_id, epoch);
            match message.filter(|message| self.is_allowed(message, &principal)) {
                Some(message) => under_way
                    .push((earlier.remove(&key).unwrap_or_else(|| self.publish(message)), key)),
                None => done.push(key),
            }
        }
        let deadline = tokio::time::Instant::now() + WILLS_LIMIT;
        for (mut taken, key) in under_way {
            match tokio::time::timeout_at(deadline, &mut taken).await {
                Ok(taken) => done.extend((taken == Ok(true)).then_some(key)),
                Err(_) => drop(self.under_way.insert(key, taken)),
            }
        }
        let will_done =
            |(client_id, epoch)| Command::Session(SessionCommand::WillDone { client_id, epoch });
        self.propose(done.into_iter().map(will_done).collect()).await;
    }

    /// Whether it was taken, once that is known.
    fn publish(&self, message: Message) -> oneshot::Receiver<bool> {
        tracing::info!(client = ?message.from, topic = %message.topic, "the will of a lost node");
        let (tell, told) = oneshot::channel();
        let answered = Done::new(move |outcomes: Option<Outcomes>| {
            let outcome = outcomes.map(|outcomes| outcomes.get(0));
            // One queue that is full must not bring the will to all others again and again.
            let taken = outcome.is_some_and(Outcome::is_final);
            // Nobody waits any more: another leader goes on.
            let _ = tell.send(taken);
        });
        self.broker.publish(vec![Arc::new(message)], answered);
        told
    }

    /// Of the wills that a living node seems to have forgotten, those that it has not: their time is
    /// over by our clock only.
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

    fn left_wills(&mut self, running: &HashSet<Key>) -> Vec<DueWill> {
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
            // The new node of a client that is back says it before the client says anything.
            if (alive.contains(&pending.node) || is_back) && !is_forgotten {
                continue;
            }
            // "Gone" must not follow what a client says that is here again.
            let message = match is_back {
                true => None,
                false => decoded(&client_id, epoch, &pending.will.message.0),
            };
            left.push(DueWill { client_id, epoch, message, principal: pending.principal.clone() });
        }
        left
    }

    fn alive(&self) -> BTreeSet<NodeId> {
        let members = self.raft.status().members.into_iter();
        self.with_guests(
            members.filter(|member| member.reachable).map(|member| member.id).collect(),
        )
    }

    /// These nodes, and the homes that they serve.
    fn with_guests(&self, nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let state = self.raft.state();
        let served = state.cluster().homes().filter(|home| nodes.contains(&home.server));
        served.map(|home| home.id).chain(nodes.iter().copied()).collect()
    }

    /// Rights are asked for again when a will is published (A6), as far as its node told
    /// who the client was.
    fn is_allowed(&self, message: &Message, principal: &str) -> bool {
        let access = AccessPort { access: self.port.access.clone(), raft: self.raft.clone() };
        if access.access.has_external_sources()
            || access.access.rules.in_force.load().acl.needs_connection()
        {
            // Its token, listener and certificate were known to that node only: the check at CONNECT stands.
            return true;
        }
        let publisher = &message.publisher;
        let nowhere = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let client = ClientInfo {
            client_id: message.from.clone(),
            username: publisher.username.clone(),
            peer_ip: publisher.peer.map_or(nowhere, |peer| peer.ip()),
            cert_common_name: None,
            client_attrs: Default::default(),
            listener: "".into(),
            zone: "default".into(),
            is_superuser: access.is_superuser(principal),
        };
        let action = Action::Publish { qos: message.qos.as_u8(), retain: message.retain };
        let topic = access.access.rules.in_force.load().seen(principal, &message.topic);
        self.port.check_access(&client, action, topic).permission == Permission::Allow
    }

    async fn propose(&self, commands: Vec<Command>) {
        for commands in portions(commands) {
            if let Err(error) = self.raft.propose(commands).await {
                tracing::debug!(%error, "what has expired stays until the next look");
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
    message.timestamp_ms = expiry_clock_ms();
    Some(message)
}

/// The same each time that the same will is published.
fn id_of(client_id: &str, epoch: Epoch) -> MessageId {
    let half = |salt: u8| {
        // Not std's default hasher: it may change between compilers, and nodes must agree.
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
    fn a_member_is_lost_when_it_was_away_all_the_time() {
        let (now, after) = (Instant::now(), Duration::from_secs(60));
        let mut absent = WithoutLease::new(after);
        assert!(absent.look(now, vec![2]).is_empty());
        assert!(absent.look(now + after / 2, vec![]).is_empty());
        assert!(absent.look(now + after, vec![2, 3]).is_empty(), "it was back in between");
        assert_eq!(absent.look(now + after * 2, vec![3]), vec![3_u64]);
    }
}
