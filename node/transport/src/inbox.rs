//! Receives messages from peers, and sends the outcome of each message back to its peer.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_forward::{
    ANSWER_DELAY, Delayed, Frame, Item, RangeOutcome, Receiver, Urgency, Version, push_answer,
};
use spanmq_mqtt::BrokerHandle;
use spanmq_mqtt::ports::{BUSY, Done, NO_SPACE, Outcome, Outcomes, PeerMessage};
use spanmq_port::{WireAcker, WireInbound};
use spanmq_raft::RaftNode;
use spanmq_reason_code::ReasonCode;
use spanmq_state::NodeId;
use spanmq_state::command::NO_SPACE_LEVEL;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc};

use super::fail_points::duration_at;

/// Maximum number of outcome frames queued for a peer's socket. Each received frame of messages
/// causes one, and a second if it contains duplicates.
const ANSWERS_WAITING_MAX: usize = 16_384;

/// An encoded frame with the outcomes of received messages.
struct Reply {
    sequence: u64,
    body: Bytes,
    urgency: Urgency,
}

/// The queue of outcome frames that wait to be sent back to a peer on one wire.
struct Answers {
    sender: mpsc::Sender<Reply>,
    wire: Arc<AnswerWire>,
    overflow: Notify,
    /// The frame version that the peer sends, and therefore also understands.
    version: Mutex<Version>,
}

/// What [`Answers`] shares with the task that sends the queued frames.
struct AnswerWire {
    acker: WireAcker,
    /// The number of queued frames that the task has not passed to `acker` yet.
    queued: AtomicUsize,
    /// Notified to flush the outcome frames that are being held back for batching.
    hurry: Notify,
}

impl Answers {
    /// Sends a frame of outcomes to the peer. If the queue is full, the frame is dropped and the
    /// wire is closed. The peer then resends the messages on a new wire, and gets the outcomes that
    /// this node has remembered for them.
    fn give(&self, sequence: u64, frame: &Frame, urgency: Urgency) {
        let body = Bytes::from(frame.encode(*self.version.lock()));
        if urgency == Urgency::Now
            && self.wire.queued.load(Ordering::Acquire) == 0
            && self.wire.acker.try_ack_now(sequence, body.clone()).is_ok()
        {
            return;
        }
        self.wire.queued.fetch_add(1, Ordering::AcqRel);
        let reply = Reply { sequence, body, urgency };
        if let Err(TrySendError::Full(_)) = self.sender.try_send(reply) {
            self.overflow.notify_one();
        }
        if urgency == Urgency::Now {
            self.wire.hurry.notify_one();
        }
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        self.wire.hurry.notify_one();
    }
}

/// Writes queued answers to the wire, so that the workers that produce them never wait for a
/// socket.
async fn send_answers(mut outgoing: mpsc::Receiver<Reply>, wire: Arc<AnswerWire>, delay: Duration) {
    while let Some(first) = outgoing.recv().await {
        if first.urgency == Urgency::Soon && !outgoing.is_closed() {
            let _ = tokio::time::timeout(delay, wire.hurry.notified()).await;
        }
        let mut next = Some(first);
        while let Some(Reply { sequence, body, .. }) = next {
            if wire.acker.ack(sequence, body).await.is_err() {
                return;
            }
            wire.queued.fetch_sub(1, Ordering::AcqRel);
            next = outgoing.try_recv().ok();
        }
    }
}

/// The receive state for the messages from one peer to one home, shared by all its wires.
#[derive(Default)]
pub(crate) struct Inbox {
    receiver: Receiver,
    wires: Vec<Weak<Answers>>,
    delayed: Delayed,
}

impl Inbox {
    /// Registers a wire. It stays registered until its [`Answers`] is dropped. Outcomes that
    /// are not urgent wait up to `delay` for others.
    fn open(&mut self, acker: WireAcker, delay: Duration) -> Arc<Answers> {
        let (sender, outgoing) = mpsc::channel(ANSWERS_WAITING_MAX);
        let (queued, hurry, overflow, version) = Default::default();
        let wire = Arc::new(AnswerWire { acker, queued, hurry });
        tokio::spawn(send_answers(outgoing, wire.clone(), delay));
        let answers = Arc::new(Answers { sender, wire, overflow, version });
        self.wires.retain(|wire| wire.strong_count() > 0);
        self.wires.push(Arc::downgrade(&answers));
        answers
    }

    /// Records the outcomes of a peer's messages, and sends them on every wire from that peer. All
    /// wires are needed because the peer may have abandoned the original one, and a message resent
    /// while still being processed gets no outcome of its own.
    fn done(&mut self, stream: u64, outcomes: Vec<RangeOutcome>, urgency: Urgency) {
        for answer in &outcomes {
            self.receiver.done(stream, answer.clone());
        }
        let urgency = urgency.given(&outcomes);
        let last = outcomes.last().map_or(0, |(sequences, _)| sequences.end - 1);
        let frame = Frame::Answers { stream, outcomes };
        for wire in self.wires.iter().filter_map(Weak::upgrade) {
            wire.give(last, &frame, urgency);
        }
    }
}

/// Receives a peer's messages from a wire until it closes.
pub(super) async fn receive(
    broker: BrokerHandle,
    from: NodeId,
    raft: RaftNode,
    inbox: Arc<Mutex<Inbox>>,
    mut wire: WireInbound,
) {
    let delay = duration_at("peers::answer-delay", ANSWER_DELAY);
    let answers = inbox.lock().open(wire.acker().clone(), delay);
    loop {
        let frame = tokio::select! {
            frame = wire.recv() => frame,
            () = answers.overflow.notified() => {
                broker.metrics().peer_answers_full.inc();
                tracing::warn!(node = from, "a peer does not read our answers; closing the wire");
                return;
            }
        };
        let Some(frame) = frame else { return };
        match Frame::decode(&frame.body) {
            Ok((Frame::Items { stream, items }, version)) => {
                *answers.version.lock() = version;
                let received = inbox.lock().receiver.items(stream, items);
                if !received.answers.is_empty() {
                    let frame = Frame::Answers { stream, outcomes: received.answers };
                    answers.give(0, &frame, Urgency::Now);
                }
                if from != raft.id() {
                    let counts =
                        received.deliver.iter().map(Item::sequences).map(|it| it.end - it.start);
                    broker.metrics().messages_from_peers.add(counts.sum());
                }
                let items = (received.deliver, received.again);
                deliver(&broker, raft.clone(), &inbox, stream, items, answers.clone());
            }
            Ok((Frame::Answers { .. }, _)) => {}
            Err(error) => {
                tracing::warn!(%error, "a peer sent an unreadable frame; closing the wire");
                return;
            }
        }
    }
}

fn deliver(
    broker: &BrokerHandle,
    raft: RaftNode,
    inbox: &Arc<Mutex<Inbox>>,
    stream: u64,
    (items, again): (Vec<Item>, Vec<u64>),
    wire: Arc<Answers>,
) {
    let sequences: Vec<_> = items.iter().map(Item::sequences).collect();
    let urgency = inbox.lock().delayed.add(&items);
    let arrived = |Item { sequence, lane, plain, groups, message, rest, .. }| {
        // Flag resent items, so that sessions do not accept a QoS 2 message twice.
        let is_repeated = again.binary_search(&sequence).is_ok();
        PeerMessage { record: message, rest, is_repeated, plain, groups, lane }
    };
    let messages = items.into_iter().map(arrived).collect();
    let (inbox, stopping) = (inbox.clone(), broker.clone());
    let done = Done::new(move |outcomes: Option<Outcomes>| {
        if outcomes.is_none() && stopping.is_stopping() {
            // The broker is stopping, so send no outcome and let the peer retry. A refusal would
            // lose acknowledged messages.
            return;
        }
        let unanswered = Outcome::Refused(ReasonCode::UNSPECIFIED_ERROR);
        let outcome = |index| match outcomes.as_ref().map_or(unanswered, |all| all.get(index)) {
            Outcome::Refused(NO_SPACE) if raft.state().cluster().features() < NO_SPACE_LEVEL => {
                Outcome::Refused(BUSY)
            }
            outcome => outcome,
        };
        let mut known = Vec::new();
        for (index, sequence) in sequences.into_iter().flatten().enumerate() {
            push_answer(&mut known, (sequence..sequence + 1, outcome(index)));
        }
        inbox.lock().done(stream, known, urgency);
        // Close the wire only now, so that these outcomes are still sent if the home is moving to
        // another node.
        drop(wire);
    });
    broker.receive_peer(messages, done);
}

#[cfg(test)]
mod tests {
    use spanmq_forward::BUSY;
    use spanmq_port::{WireAck, WireSession};

    use super::*;

    fn item() -> Item {
        Item { sequence: 1, acknowledged: true, ..Item::default() }
    }

    #[tokio::test]
    async fn in_flight_message_is_answered_on_the_new_wire_after_a_reconnect() {
        let mut inbox = Inbox::default();
        let _broken = wire(&mut inbox, ANSWER_DELAY);
        assert_eq!(inbox.receiver.items(7, vec![item()]).deliver.len(), 1);
        let (mut session, _answers) = wire(&mut inbox, ANSWER_DELAY);
        assert_eq!(inbox.receiver.items(7, vec![item()]), Default::default());
        let outcomes = vec![(1..2, Outcome::Held)];
        inbox.done(7, outcomes.clone(), Urgency::Now);
        let body = Frame::Answers { stream: 7, outcomes }.encode(Version::Singles);
        assert_eq!(session.ack().await.ok(), Some(WireAck { seq: 1, body: body.into() }));
    }

    /// Opens a local wire. Returns the peer's end, and the handle that keeps our end open.
    fn wire(inbox: &mut Inbox, delay: Duration) -> (WireSession, Arc<Answers>) {
        let (session, wire) = WireSession::local();
        (session, inbox.open(wire.acker().clone(), delay))
    }

    async fn next(session: &mut WireSession, millis: u64) -> Option<u64> {
        let ack = tokio::time::timeout(Duration::from_millis(millis), session.ack()).await;
        Some(ack.ok()?.ok()?.seq)
    }

    #[tokio::test]
    async fn outcome_held_for_batching_is_flushed_by_an_urgent_one_or_when_the_wire_closes() {
        let mut inbox = Inbox::default();
        let (mut session, answers) = wire(&mut inbox, Duration::from_secs(3_600));
        let urgent = [(Outcome::Held, Urgency::Now), (Outcome::Refused(BUSY), Urgency::Soon)];
        for (outcome, urgency) in urgent {
            inbox.done(7, vec![(1..2, Outcome::Held)], Urgency::Soon);
            assert_eq!(next(&mut session, 20).await, None);
            inbox.done(7, vec![(2..3, outcome)], urgency);
            assert_eq!(next(&mut session, 10_000).await, Some(1));
            assert_eq!(next(&mut session, 10_000).await, Some(2));
        }
        inbox.done(7, vec![(3..4, Outcome::Held)], Urgency::Soon);
        assert_eq!(next(&mut session, 20).await, None);
        drop(answers);
        assert_eq!(next(&mut session, 10_000).await, Some(3));
    }

    #[tokio::test]
    async fn single_delayed_outcome_is_sent_when_the_batching_delay_expires() {
        let mut inbox = Inbox::default();
        let (mut session, _answers) = wire(&mut inbox, ANSWER_DELAY);
        inbox.done(7, vec![(1..2, Outcome::Held)], Urgency::Soon);
        assert_eq!(next(&mut session, 10_000).await, Some(1));
    }
}
