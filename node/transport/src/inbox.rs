//! Receives messages from peers, and sends the outcome of each message back to its peer.

use std::ops::Range;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use spanmq_forward::{
    ANSWER_DELAY, BadFrame, Delayed, Frame, Item, Pass, RangeOutcome, Receiver, Urgency,
    push_answer,
};
use spanmq_mqtt::ports::{Done, Outcome, Outcomes, PeerMessage};
use spanmq_mqtt::{HomeHandle, PeerLanes, PeerPass};
use spanmq_port::{WireFrame, WireInbound, WireTx};
use spanmq_reason_code::ReasonCode;
use spanmq_state::NodeId;

use super::answers::Answers;
use super::fail_points::duration_at;

/// Maximum number of frames whose messages go to the workers as one batch.
const FRAMES_AT_ONCE: usize = 64;

/// The receive state for the messages from one peer to one home, shared by all its wires.
#[derive(Default)]
pub(crate) struct Inbox {
    state: Mutex<State>,
    /// Held from a frame's arrival until the workers have its messages, which keeps them in order. It
    /// is separate from `state`, because a full worker answers at once.
    lanes: Mutex<PeerLanes>,
}

#[derive(Default)]
struct State {
    receiver: Receiver,
    wires: Vec<Weak<Answers>>,
    delayed: Delayed,
}

/// The current pass of the sender on one wire, as the receiver and the sessions know it.
#[derive(Default)]
struct Position {
    pass: Pass,
    sessions: Arc<PeerPass>,
}

/// The new messages of consecutive frames from one pass.
struct Arrivals {
    stream: u64,
    pass: Arc<PeerPass>,
    messages: Vec<PeerMessage>,
    sequences: Vec<Range<u64>>,
    urgency: Urgency,
}

impl Inbox {
    /// Registers a wire, until its [`Answers`] are dropped.
    fn open(&self, wire: WireTx) -> Arc<Answers> {
        let (answers, wires) = (Answers::new(wire), &mut self.state.lock().wires);
        wires.retain(|wire| wire.strong_count() > 0);
        wires.push(Arc::downgrade(&answers));
        answers
    }

    /// Answers the duplicates in `frames`, and returns the new messages.
    fn take(
        &self,
        frames: impl Iterator<Item = WireFrame>,
        answers: &Answers,
        position: &mut Position,
        all: &mut Vec<Arrivals>,
    ) -> Result<(), BadFrame> {
        for frame in frames {
            let Frame::Items { stream, items } = Frame::decode(&frame.body)? else {
                continue;
            };
            answers.expect(stream);
            let state = &mut *self.state.lock();
            let previous = position.pass.number();
            let received = state.receiver.items(&mut position.pass, stream, items);
            let is_new_pass = position.pass.number() != previous;
            if is_new_pass {
                position.sessions = Arc::new(position.sessions.successor());
            }
            if !received.answers.is_empty() {
                answers.give(stream, &received.answers, Urgency::Now);
            }
            if is_new_pass || all.is_empty() {
                let pass = position.sessions.clone();
                let (messages, sequences) = Default::default();
                all.push(Arrivals { stream, pass, messages, sequences, urgency: Urgency::Soon });
            }
            let Some(arrivals) = all.last_mut() else { continue };
            if state.delayed.add(&received.deliver) == Urgency::Now {
                arrivals.urgency = Urgency::Now;
            }
            arrivals.sequences.extend(received.deliver.iter().map(Item::sequences));
            let pass = Some(arrivals.pass.id());
            let arrived = |Item { sequence, lane, plain, groups, message, rest, .. }| {
                // Flag resent items, so that sessions do not accept a QoS 2 message twice.
                let is_repeated = received.again.binary_search(&sequence).is_ok();
                PeerMessage { record: message, rest, is_repeated, plain, groups, lane, pass }
            };
            arrivals.messages.extend(received.deliver.into_iter().map(arrived));
        }
        Ok(())
    }

    /// Records the outcomes of a peer's messages, and sends them on every wire from that peer. All
    /// wires are needed because the peer may have abandoned the original one, and a message resent
    /// while still being processed gets no outcome of its own.
    fn done(&self, stream: u64, outcomes: &[RangeOutcome], urgency: Urgency) {
        let state = &mut *self.state.lock();
        for answer in outcomes {
            state.receiver.done(stream, answer.clone());
        }
        for wire in state.wires.iter().filter_map(Weak::upgrade) {
            wire.give(stream, outcomes, urgency.given(outcomes));
        }
    }
}

/// A wire with messages. Dropping it sends the outcomes that wait, and closes it.
struct Wire {
    inbound: WireInbound,
    answers: Arc<Answers>,
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.answers.flush();
    }
}

/// Receives a peer's messages from a wire until it closes. Runs on a worker's thread. `is_peer` is
/// false for a wire from this node.
pub(super) async fn receive(
    home: HomeHandle,
    from: NodeId,
    is_peer: bool,
    inbox: Arc<Inbox>,
    inbound: WireInbound,
) {
    let (answers, metrics) = (inbox.open(inbound.acker().clone()), home.broker().metrics());
    let mut wire = Wire { inbound, answers: answers.clone() };
    let (mut frames, mut all) = (Vec::new(), Vec::new());
    let mut position = Position { pass: Pass::default(), sessions: Arc::new(home.begin_pass()) };
    let receiving = Arc::new(Receiving { home, inbox });
    let reading = async {
        while wire.inbound.recv_many(&mut frames, FRAMES_AT_ONCE).await > 0 {
            let lanes = &mut *receiving.inbox.lanes.lock();
            position.pass.is_suspended = receiving.home.is_recovering();
            if position.sessions.must_end(|| receiving.home.lacks_space()) {
                position.pass.close();
            }
            let taken = receiving.inbox.take(frames.drain(..), &answers, &mut position, &mut all);
            for arrivals in all.drain(..).filter(|it| !it.messages.is_empty()) {
                if is_peer {
                    let counts = arrivals.sequences.iter().map(|it| it.end - it.start);
                    metrics.messages_from_peers.add(counts.sum());
                }
                deliver(&receiving, (from, lanes), arrivals);
            }
            if let Err(error) = taken {
                return tracing::warn!(%error, "a peer sent an unreadable frame; closing the wire");
            }
        }
    };
    tokio::select! {
        biased;
        () = answers.send_waiting(duration_at("peers::answer-delay", ANSWER_DELAY)) => {
            metrics.peer_answers_full.inc();
            tracing::warn!(node = from, "a peer does not read our answers; closing the wire");
        }
        () = reading => {}
    }
}

/// What the outcomes of a wire's messages need.
struct Receiving {
    home: HomeHandle,
    inbox: Arc<Inbox>,
}

fn deliver(receiving: &Arc<Receiving>, from: (NodeId, &mut PeerLanes), arrivals: Arrivals) {
    let Arrivals { stream, pass, messages, sequences, urgency } = arrivals;
    let held = receiving.clone();
    let done = Done::new(move |outcomes: Option<Outcomes>| {
        // The sessions had to remember their refusals until now.
        drop(pass);
        let Receiving { home, inbox } = &*held;
        if outcomes.is_none() && home.is_stopping() {
            // The home is stopping, so send no outcome and let the peer retry. A refusal would
            // lose acknowledged messages.
            return;
        }
        let unanswered = Outcome::Refused(ReasonCode::UNSPECIFIED_ERROR);
        let outcome = |index| outcomes.as_ref().map_or(unanswered, |all| all.get(index));
        let mut known = Vec::new();
        for (index, sequence) in sequences.into_iter().flatten().enumerate() {
            push_answer(&mut known, (sequence..sequence + 1, outcome(index)));
        }
        inbox.done(stream, &known, urgency);
    });
    receiving.home.receive_peer(from, messages, done);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use spanmq_forward::BUSY;
    use spanmq_port::WireSession;

    use super::*;

    const STREAM: u64 = 7;

    /// Opens a local wire on which message 1 arrives. Returns both ends, and whether it was new.
    fn wire(inbox: &Inbox) -> (WireSession, Wire, bool) {
        let (session, inbound) = WireSession::local();
        let (answers, mut all) = (inbox.open(inbound.acker().clone()), Vec::new());
        let items = vec![Item { sequence: 1, acknowledged: true, ..Item::default() }];
        let body = Frame::Items { stream: STREAM, items }.encode().into();
        let frames = [WireFrame { seq: 1, body }].into_iter();
        inbox.take(frames, &answers, &mut Position::default(), &mut all).unwrap();
        (session, Wire { inbound, answers }, !all[0].messages.is_empty())
    }

    async fn next(session: &mut WireSession, millis: u64) -> Option<Vec<RangeOutcome>> {
        let ack = tokio::time::timeout(Duration::from_millis(millis), session.ack()).await;
        match Frame::decode(&ack.ok()?.ok()?.body).unwrap() {
            Frame::Answers { stream: STREAM, outcomes } => Some(outcomes),
            other => panic!("{other:?}"),
        }
    }

    fn held(sequences: Range<u64>) -> Vec<RangeOutcome> {
        vec![(sequences, Outcome::Held)]
    }

    #[tokio::test]
    async fn resent_message_is_answered_on_the_new_wire_and_not_delivered_again() {
        let inbox = Inbox::default();
        let ((.., was_new), (mut session, _wire, is_new)) = (wire(&inbox), wire(&inbox));
        assert!(was_new && !is_new);
        inbox.done(STREAM, &held(1..2), Urgency::Now);
        assert_eq!(next(&mut session, 10_000).await, Some(held(1..2)));
        let (mut session, _wire, is_new) = wire(&inbox);
        assert_eq!((next(&mut session, 10_000).await, is_new), (Some(held(1..2)), false));
    }

    #[tokio::test]
    async fn outcome_held_for_batching_is_flushed_by_an_urgent_one_or_when_the_wire_closes() {
        let inbox = Inbox::default();
        let (mut session, wire, _) = wire(&inbox);
        let busy = (2..3, Outcome::Refused(BUSY));
        for (second, urgency, sent) in [
            (held(2..3), Urgency::Now, held(1..3)),
            (vec![busy.clone()], Urgency::Soon, [held(1..2), vec![busy]].concat()),
        ] {
            inbox.done(STREAM, &held(1..2), Urgency::Soon);
            assert_eq!(next(&mut session, 20).await, None);
            inbox.done(STREAM, &second, urgency);
            assert_eq!(next(&mut session, 10_000).await, Some(sent));
        }
        inbox.done(STREAM, &held(3..4), Urgency::Soon);
        assert_eq!(next(&mut session, 20).await, None);
        drop(wire);
        assert_eq!(next(&mut session, 10_000).await, Some(held(3..4)));
    }

    #[tokio::test]
    async fn resend_reaches_the_sessions_as_another_pass() {
        let (inbox, (_session, inbound)) = (Inbox::default(), WireSession::local());
        let (answers, mut all) = (inbox.open(inbound.acker().clone()), Vec::new());
        let frame = |sequences: Range<u64>| {
            let items = sequences.map(|sequence| Item { sequence, ..Item::default() }).collect();
            let body = Frame::Items { stream: STREAM, items }.encode().into();
            WireFrame { seq: 1, body }
        };
        let frames = [1..2, 2..3, 2..4].into_iter().map(frame);
        inbox.take(frames, &answers, &mut Position::default(), &mut all).unwrap();
        let passes = Vec::from_iter(all.iter().flat_map(|it| &it.messages).map(|it| it.pass));
        let (first, second) = (Some(all[0].pass.id()), Some(all[1].pass.id()));
        assert_eq!(passes, [first, first, second]);
        assert_ne!(first, second);
    }

    /// Runs the timer of a wire's answers, until they overflow.
    fn send_waiting(wire: &Wire) -> tokio::task::JoinHandle<()> {
        let answers = wire.answers.clone();
        tokio::spawn(async move { answers.send_waiting(ANSWER_DELAY).await })
    }

    #[tokio::test]
    async fn more_outcomes_than_the_wire_queues_all_arrive_after_the_delay() {
        let inbox = Inbox::default();
        let (mut session, wire, _) = wire(&inbox);
        (0..5_000).for_each(|at| inbox.done(STREAM, &held(at..at + 1), Urgency::Now));
        let (_sending, mut all) = (send_waiting(&wire), Vec::new());
        while all != held(0..5_000) {
            let outcomes = next(&mut session, 10_000).await.unwrap();
            outcomes.into_iter().for_each(|it| push_answer(&mut all, it));
        }
    }

    #[tokio::test]
    async fn wire_is_closed_when_too_many_outcomes_wait() {
        let inbox = Inbox::default();
        let (_session, wire, _) = wire(&inbox);
        (0..70_000).for_each(|at| inbox.done(STREAM, &held(2 * at..2 * at + 1), Urgency::Now));
        tokio::time::timeout(Duration::from_secs(10), send_waiting(&wire)).await.unwrap().unwrap();
    }
}
