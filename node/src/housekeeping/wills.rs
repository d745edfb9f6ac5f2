//! Publishes the wills that their own nodes have left behind, after a death or a restart.

use std::collections::{BTreeSet, HashMap};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use siphasher::sip::SipHasher13;
use spanmq_auth::AccessPort;
use spanmq_clock::{expiry_clock_ms, shift_ms};
use spanmq_mqtt::BrokerHandle;
use spanmq_mqtt::ports::{Done, Outcome, Outcomes};
use spanmq_raft::RaftNode;
use spanmq_session::codec::decode_message;
use spanmq_session::{Message, MessageId};
use spanmq_state::command::SessionCommand;
use spanmq_state::{Command, Epoch, Millis, NodeId};
use tokio::sync::oneshot;

use super::{GRACE_MS, PORTION, propose, with_guests};
use crate::sessions::countdown::{self, Key};

/// Interval between two looks for due wills.
const PAUSE: Duration = Duration::from_secs(1);
/// If a live node leaves a due will unpublished for this long, it is assumed to have lost the will
/// in a restart.
const FORGOTTEN: Duration = Duration::from_secs(5);
/// The pause before a will is published again, if it was refused or is still in the directory.
const RETRY: Duration = Duration::from_secs(5);
/// How long a batch waits for its wills to be accepted. The limit keeps a will for a home without a
/// primary from blocking the other wills.
const BATCH_LIMIT: Duration = Duration::from_secs(1);
/// Maximum number of wills in one batch, and of those whose outcome is pending.
const BATCH_MAX: usize = PORTION / 2;
const IN_FLIGHT_MAX: usize = 10 * PORTION;

pub(super) struct Wills {
    raft: RaftNode,
    broker: BrokerHandle,
    access: AccessPort,
    /// The wills that were due at the last look, and since when their nodes have neglected them.
    waiting: HashMap<Key, Instant>,
    /// The wills that were published lately, and from when they may be published again.
    paused: HashMap<Key, Instant>,
    /// Published wills whose outcome is pending.
    in_flight: HashMap<Key, oneshot::Receiver<bool>>,
}

impl Wills {
    pub(super) fn new(raft: RaftNode, broker: BrokerHandle, access: AccessPort) -> Self {
        let (waiting, paused, in_flight) = Default::default();
        Self { raft, broker, access, waiting, paused, in_flight }
    }

    pub(super) async fn run(mut self) {
        loop {
            tokio::time::sleep(PAUSE).await;
            #[cfg(feature = "testing")]
            fail::fail_point!("housekeeping::wills");
            if !self.raft.is_leader() {
                (self.waiting, self.paused, self.in_flight) = Default::default();
                continue;
            }
            let earlier = self.in_flight.keys().cloned().collect();
            self.finish(earlier, Duration::ZERO, Vec::new()).await;
            for batch in self.abandoned().await.chunks(BATCH_MAX) {
                if self.in_flight.len() >= IN_FLIGHT_MAX || !self.publish_batch(batch).await {
                    break;
                }
            }
        }
    }

    /// The due wills that the leader must publish now, because their own nodes will not.
    async fn abandoned(&mut self) -> Vec<Key> {
        let (now, now_ms, alive) = (Instant::now(), expiry_clock_ms(), self.alive());
        let (seen, mut orphaned, mut neglected) =
            (std::mem::take(&mut self.waiting), vec![], vec![]);
        {
            let state = self.raft.state();
            for (client_id, epoch, pending) in state.sessions().due_wills(now_ms, usize::MAX) {
                let delay_ms = u64::from(pending.will.delay_s) * 1_000;
                let due_ms =
                    pending.due_at_ms + shift_ms(pending.due_at_ms.saturating_sub(delay_ms));
                let Some(overdue_ms) = now_ms.checked_sub(due_ms) else { continue };
                let session = state.sessions().get(&client_id);
                let is_back = session.is_some_and(|session| session.detached_at_ms.is_none());
                let key = (client_id, epoch);
                let since = seen.get(&key).copied().unwrap_or(now);
                self.waiting.insert(key.clone(), since);
                let is_paused = self.paused.get(&key).is_some_and(|until| now < *until);
                if overdue_ms < GRACE_MS || is_paused || self.in_flight.contains_key(&key) {
                    continue;
                }
                if self.broker.awaits_regions(&key.0) {
                    continue;
                }
                // A live node publishes its own wills, and so does a returning client's new node.
                if !alive.contains(&pending.node) && !is_back {
                    orphaned.push(key);
                } else if now - since >= FORGOTTEN {
                    neglected.push((pending.node, key));
                }
            }
        }
        self.paused.retain(|_, until| now < *until);
        // A will whose delay still runs on its node is due only by the leader's clock.
        let running =
            countdown::running(&self.raft, &self.broker, neglected.clone(), |it| it.will).await;
        self.waiting.extend(running.iter().map(|key| (key.clone(), now)));
        orphaned
            .extend(neglected.into_iter().map(|(_, key)| key).filter(|it| !running.contains(it)));
        orphaned
    }

    fn alive(&self) -> BTreeSet<NodeId> {
        let members = self.raft.status().members.into_iter();
        with_guests(&self.raft, members.filter(|it| it.reachable).map(|it| it.id).collect())
    }

    /// Publishes wills, then removes them from the directory. A crash between the two steps publishes
    /// a will again, with the same message ID. Returns whether the directory could be updated.
    async fn publish_batch(&mut self, batch: &[Key]) -> bool {
        let (mut dropped, mut published) = (Vec::new(), Vec::new());
        for key @ (client_id, epoch) in batch {
            let (pending, is_back) = {
                let state = self.raft.state();
                let mut wills = state.sessions().wills_of(client_id);
                let Some((_, pending)) = wills.find(|(of, _)| of == epoch) else { continue };
                let session = state.sessions().get(client_id);
                (pending.clone(), session.is_some_and(|it| it.detached_at_ms.is_none()))
            };
            // Drop the will of a reconnected client, because it must not arrive after the client's
            // new messages.
            let message = (!is_back).then(|| decoded(client_id, *epoch, &pending.will.message.0));
            match message.flatten().filter(|it| self.access.allows_will(it, &pending.principal)) {
                Some(message) => {
                    let outcome = self.publish(message, (*epoch, pending.will.ended_ms));
                    self.in_flight.insert(key.clone(), outcome);
                    published.push(key.clone());
                }
                None => dropped.push(key.clone()),
            }
        }
        if let count @ 1.. = published.len() {
            tracing::info!(count, "publishing wills that their node has left behind");
        }
        self.finish(published, BATCH_LIMIT, dropped).await
    }

    /// Waits up to `limit` for the outcomes of wills in flight. Removes the accepted ones from the
    /// directory, together with `done`, and returns whether that succeeded.
    async fn finish(&mut self, keys: Vec<Key>, limit: Duration, mut done: Vec<Key>) -> bool {
        let deadline = tokio::time::Instant::now() + limit;
        for key in keys {
            let Some(outcome) = self.in_flight.get_mut(&key) else { continue };
            let is_taken = match outcome.try_recv() {
                Err(oneshot::error::TryRecvError::Empty)
                    if tokio::time::Instant::now() >= deadline =>
                {
                    continue;
                }
                Err(oneshot::error::TryRecvError::Empty) => {
                    let Ok(outcome) = tokio::time::timeout_at(deadline, outcome).await else {
                        continue;
                    };
                    outcome == Ok(true)
                }
                outcome => outcome == Ok(true),
            };
            self.in_flight.remove(&key);
            self.paused.insert(key.clone(), Instant::now() + RETRY);
            done.extend(is_taken.then_some(key));
        }
        let will_done =
            |(client_id, epoch)| Command::Session(SessionCommand::WillDone { client_id, epoch });
        propose(&self.raft, done.into_iter().map(will_done).collect()).await
    }

    /// Publishes a will. The receiver yields true if the outcome is final, and false if the will
    /// must be retried.
    fn publish(
        &self,
        message: Message,
        connection: (Epoch, Option<Millis>),
    ) -> oneshot::Receiver<bool> {
        tracing::debug!(client = ?message.from, topic = %message.topic, "handling a will that its node has left behind");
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
