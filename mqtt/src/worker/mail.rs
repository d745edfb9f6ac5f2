//! The messages that other threads send to a worker. They are batched, so that a thread hop costs
//! one wake-up per tick instead of one per message.

use std::sync::Arc;

use spanmq_session::codec::BurstRest;
use spanmq_session::{FlowId, Message};
use spanmq_topic::SharedFilter;

use super::{Worker, WorkerCell};
use crate::passes::PassId;
use crate::ports::{Done, Outcome, Outcomes, PeerMessage, Verdict};
use crate::routing::visibility::RouteOutcome;
use crate::session_store::Stored;

/// Identifies a home, for one epoch, on all workers. The generation detects a reused index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(test, derive(Default))]
pub(crate) struct HomeKey {
    pub(crate) index: u16,
    pub(crate) generation: u16,
}

/// Identifies a session's slot on a worker. The generation detects a reused slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(test, derive(Default))]
pub(crate) struct SlotKey {
    pub(crate) home: HomeKey,
    pub(crate) index: u32,
    pub(crate) generation: u32,
}

/// Identifies the ticket, on some worker, that waits for the outcome of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TicketAddress {
    pub(crate) worker: u16,
    pub(crate) ticket: u32,
    /// The pass in which a peer has sent the message.
    pub(crate) pass: Option<PassId>,
}

/// A message for one home's sessions on another worker.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) home: HomeKey,
    pub(crate) message: Arc<Message>,
    /// The shared group for which the worker was picked, or `None` for plain subscribers.
    pub(crate) group: Option<Arc<SharedFilter>>,
    /// Bit mask of the workers whose group members did not accept the message.
    pub(crate) passed: u64,
    /// The ticket that waits for the outcome. `None` for QoS 0.
    pub(crate) ticket: Option<TicketAddress>,
    /// The remaining messages, if this one starts a burst from a peer.
    pub(crate) rest: Option<Box<DeliveryRest>>,
}

/// The messages of a burst after its first, still encoded.
#[derive(Debug)]
pub(crate) struct DeliveryRest {
    pub(crate) messages: BurstRest,
    /// The ticket of each message in `messages`; empty for QoS 0.
    pub(crate) tickets: Vec<TicketAddress>,
}

impl Delivery {
    /// Returns the number of messages and bytes in a batch. A message for several homes counts once,
    /// because its deliveries share it.
    pub(super) fn measure(batch: &[Self]) -> (usize, usize) {
        let is_same = |a: &Self, b: &Self| Arc::ptr_eq(&a.message, &b.message) && b.rest.is_none();
        batch.chunk_by(is_same).filter_map(<[_]>::first).fold((0, 0), |(messages, bytes), it| {
            let rest = it.rest.as_ref().map(|rest| &rest.messages);
            let (count, more) = rest.map_or((0, 0), |it| (it.count as usize, it.bytes.len()));
            (messages + 1 + count, bytes + it.message.payload.len() + more)
        })
    }

    /// The tickets of this delivery's messages, in order.
    pub(super) fn tickets(&self) -> impl Iterator<Item = TicketAddress> {
        self.ticket.iter().chain(self.rest.iter().flat_map(|rest| &rest.tickets)).copied()
    }
}

/// Counts batches whose messages have not all reached their sessions or the mailboxes of those: each
/// such batch holds a clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Unrouted(Arc<()>);

impl Unrouted {
    pub(crate) fn is_empty(&mut self) -> bool {
        Arc::get_mut(&mut self.0).is_some()
    }
}

/// A closure to run on a worker's thread.
pub(crate) type Task = Box<dyn FnOnce(&mut Worker) + Send>;

pub(crate) enum Mail {
    /// Starts the task of a new connection. Runs while the worker is not borrowed.
    Spawn(Box<dyn FnOnce(WorkerCell) + Send>),
    /// Messages from another worker.
    Deliver(Vec<Delivery>),
    /// The outcomes of deliveries that this worker sent, by ticket.
    Answers(Vec<(u32, Outcome)>),
    /// Messages to publish for other components of this node: wills, links and the API.
    Publish {
        /// The home in whose name they are published, if any.
        home: Option<HomeKey>,
        messages: Vec<Arc<Message>>,
        done: Done<Outcomes>,
    },
    /// Messages from a peer's queue, for the sessions of one home.
    FromPeer {
        home: HomeKey,
        batch: Vec<PeerMessage>,
        done: Done<Outcomes>,
        unrouted: Unrouted,
    },
    /// A single message from a peer, which another worker has routed to this one only.
    DeliverAlone {
        home: HomeKey,
        message: Arc<Message>,
        pass: Option<PassId>,
        done: Done<Outcomes>,
    },
    /// The outcomes of messages that this worker forwarded to a peer or link, with the tickets that
    /// wait for them.
    External {
        tickets: Vec<u32>,
        outcomes: Option<Outcomes>,
    },
    /// The responses of the linking subsystem to one connection's link protocol publishes, such as
    /// handshakes and route updates.
    Verdicts {
        connection: u64,
        key: SlotKey,
        /// For each of the publishes, the ID under which its PUBACK or PUBREC is pending; `None`
        /// for QoS 0.
        flows: Vec<Option<FlowId>>,
        verdicts: Option<Vec<Verdict>>,
    },
    /// This worker's route changes up to this batch number now apply to all publishers in the
    /// cluster, or have failed.
    Routes {
        home: HomeKey,
        batch: u64,
        outcome: RouteOutcome,
    },
    Stored(HomeKey, Stored),
    Task(Task),
}

impl std::fmt::Debug for Mail {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Mail")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::MessageIds;

    #[test]
    fn message_for_several_homes_takes_its_room_in_a_mailbox_once() {
        let mut ids = MessageIds::new();
        let [broadcast, single] = ["12345", "12"].map(|payload| {
            let topic = "t".parse().unwrap();
            Arc::new(crate::worker::sys_topics::message(topic, payload.to_owned(), &mut ids))
        });
        let batch =
            [broadcast.clone(), broadcast.clone(), broadcast, single].map(|message| Delivery {
                home: HomeKey::default(),
                message,
                group: None,
                passed: 0,
                ticket: None,
                rest: None,
            });
        assert_eq!(Delivery::measure(&batch), (2, 7));
    }
}
