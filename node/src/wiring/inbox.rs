//! Messages from the other nodes, and the answers to them.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use spanmq_forward::{Frame, Item, Receiver};
use spanmq_mqtt::BrokerHandle;
use spanmq_mqtt::ports::{Done, Outcome, Outcomes, PeerMessage};
use spanmq_port::WireInbound;
use spanmq_state::NodeId;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc};

/// Answers that wait for the socket of a peer: one for each frame that it sent, and one for its
/// repeats.
const ANSWERS_WAITING_MAX: usize = 16_384;

/// Answers on their way back to one peer.
struct Answers {
    sender: mpsc::Sender<(u64, Vec<u8>)>,
    overflow: Notify,
}

impl Answers {
    /// One that finds no room is dropped with its wire: the peer sends the items again on the next,
    /// and the receiver knows the answers.
    fn give(&self, sequence: u64, frame: &Frame) {
        if let Err(TrySendError::Full(_)) = self.sender.try_send((sequence, frame.encode())) {
            self.overflow.notify_one();
        }
    }
}

/// What one peer has sent to one home, over all its wires.
#[derive(Default)]
pub(crate) struct Inbox {
    receiver: Receiver,
    wires: Vec<Weak<Answers>>,
}

impl Inbox {
    /// Adds a wire, for as long as its [`Answers`] are held.
    fn open(&mut self) -> (Arc<Answers>, mpsc::Receiver<(u64, Vec<u8>)>) {
        let (sender, outgoing) = mpsc::channel(ANSWERS_WAITING_MAX);
        let answers = Arc::new(Answers { sender, overflow: Notify::new() });
        self.wires.retain(|wire| wire.strong_count() > 0);
        self.wires.push(Arc::downgrade(&answers));
        (answers, outgoing)
    }

    /// Answers on every wire: the peer may have given up the one that brought the items, and the repeat of
    /// an item that is under way gets no answer of its own.
    fn done(&mut self, stream: u64, outcomes: Vec<(u64, Outcome)>) {
        for (sequence, outcome) in &outcomes {
            self.receiver.done(stream, *sequence, *outcome);
        }
        let last = outcomes.last().map_or(0, |(sequence, _)| *sequence);
        let frame = Frame::Answers { stream, outcomes };
        self.wires.iter().filter_map(Weak::upgrade).for_each(|wire| wire.give(last, &frame));
    }
}

/// Serves a wire with messages until it ends.
pub(super) async fn receive(
    broker: BrokerHandle,
    from: NodeId,
    inbox: Arc<Mutex<Inbox>>,
    mut wire: WireInbound,
) {
    let acker = wire.acker().clone();
    // Answers come from workers, which must not wait for a socket: a task passes them on.
    let (answers, mut outgoing) = inbox.lock().open();
    tokio::spawn(async move {
        while let Some((sequence, body)) = outgoing.recv().await {
            if acker.ack(sequence, body.into()).await.is_err() {
                return;
            }
        }
    });
    loop {
        let frame = tokio::select! {
            frame = wire.recv() => frame,
            () = answers.overflow.notified() => {
                broker.metrics().peer_answers_full.inc();
                tracing::warn!(node = from, "a peer does not take our answers; the wire is closed");
                return;
            }
        };
        let Some(frame) = frame else { return };
        match Frame::decode(&frame.body) {
            Ok(Frame::Items { stream, items }) => {
                let received = inbox.lock().receiver.items(stream, items);
                if !received.answers.is_empty() {
                    let frame = Frame::Answers { stream, outcomes: received.answers };
                    answers.give(0, &frame);
                }
                let items = (received.deliver, received.again);
                deliver((&broker, from), &inbox, stream, items, answers.clone());
            }
            Ok(Frame::Answers { .. }) => {}
            Err(error) => {
                tracing::warn!(%error, "a peer sent what we cannot read; the wire is closed");
                return;
            }
        }
    }
}

fn deliver(
    (broker, from): (&BrokerHandle, NodeId),
    inbox: &Arc<Mutex<Inbox>>,
    stream: u64,
    (items, again): (Vec<Item>, Vec<u64>),
    wire: Arc<Answers>,
) {
    let sequences: Vec<u64> = items.iter().map(|item| item.sequence).collect();
    let arrived = |Item { sequence, lane, plain, groups, message, .. }| {
        // Sessions that have it already take QoS 2 no second time.
        let is_repeated = again.contains(&sequence);
        PeerMessage { record: message, is_repeated, plain, groups, lane }
    };
    let messages = items.into_iter().map(arrived).collect();
    let (inbox, stopping) = (inbox.clone(), broker.clone());
    let done = Done::new(move |outcomes: Option<Outcomes>| {
        if outcomes.is_none() && stopping.is_stopping() {
            // Who sent it keeps it for the next run; a refusal would end what was acknowledged.
            return;
        }
        let outcome =
            |index| outcomes.as_ref().map_or(Outcome::Refused(0x80), |all| all.get(index));
        let known = sequences.iter().enumerate().map(|(index, seq)| (*seq, outcome(index)));
        inbox.lock().done(stream, known.collect());
        // Held until now, so that a home that is handed over still gives its last answers.
        drop(wire);
    });
    broker.receive_peer(from, messages, done);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_that_was_under_way_when_its_wire_broke_is_answered_on_the_next() {
        let item = || Item {
            sequence: 1,
            lane: 0,
            plain: true,
            groups: Vec::new(),
            acknowledged: true,
            message: "m".into(),
        };
        let mut inbox = Inbox::default();
        let _broken = inbox.open();
        assert_eq!(inbox.receiver.items(7, vec![item()]).deliver.len(), 1);
        let (_next, mut outgoing) = inbox.open();
        assert_eq!(inbox.receiver.items(7, vec![item()]), Default::default());
        let outcomes = vec![(1, Outcome::Held)];
        inbox.done(7, outcomes.clone());
        assert_eq!(outgoing.try_recv(), Ok((1, Frame::Answers { stream: 7, outcomes }.encode())));
    }
}
