//! What threads send to workers. Batches, so that a hop costs one wake-up per tick, not per message.

use std::sync::Arc;

use spanmq_session::codec::BurstRest;
use spanmq_session::{FlowId, Message, SessionExport};
use spanmq_state::NodeId;
use spanmq_topic::SharedFilter;
use tokio::sync::oneshot;

use super::{Worker, WorkerCell};
use crate::ports::{Done, Outcome, Outcomes, PeerMessage, Verdict};
use crate::routing::visibility::RouteOutcome;
use crate::session_store::Stored;

/// A session's place on a worker. The generation tells a reused place from the old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct SlotKey {
    pub(crate) index: u32,
    pub(crate) generation: u32,
}

/// Who waits for the answer to a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TicketAddress {
    pub(crate) worker: u16,
    pub(crate) ticket: u32,
}

/// A message for the sessions of another worker.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) message: Arc<Message>,
    /// The shared group for which that worker was picked; `None`: plain subscribers are meant.
    pub(crate) group: Option<Arc<SharedFilter>>,
    /// Workers whose members have not taken it, as bits.
    pub(crate) passed: u64,
    /// `None` for QoS 0: nobody waits.
    pub(crate) ticket: Option<TicketAddress>,
    /// What follows the message, if that begins a burst from a peer.
    pub(crate) rest: Option<Box<DeliveryRest>>,
}

/// The messages of a burst after its first, still encoded.
#[derive(Debug)]
pub(crate) struct DeliveryRest {
    pub(crate) messages: BurstRest,
    /// One for each; none for QoS 0.
    pub(crate) tickets: Vec<TicketAddress>,
}

impl Delivery {
    /// The messages and bytes of a batch.
    pub(super) fn measure(batch: &[Self]) -> (usize, usize) {
        batch.iter().fold((batch.len(), 0), |(messages, bytes), it| {
            let rest = it.rest.as_ref().map(|rest| &rest.messages);
            let (count, more) = rest.map_or((0, 0), |it| (it.count as usize, it.bytes.len()));
            (messages + count, bytes + it.message.payload.len() + more)
        })
    }

    /// Who waits for its messages, in their order.
    pub(super) fn tickets(&self) -> impl Iterator<Item = TicketAddress> {
        self.ticket.iter().chain(self.rest.iter().flat_map(|rest| &rest.tickets)).copied()
    }
}

/// Something to do on a worker's thread.
pub(crate) type Task = Box<dyn FnOnce(&mut Worker) + Send>;

pub(crate) enum Mail {
    /// Starts the task of a new connection; the worker is not borrowed meanwhile.
    Spawn(Box<dyn FnOnce(WorkerCell) + Send>),
    /// From another worker.
    Deliver(Vec<Delivery>),
    /// Answers to deliveries of this worker.
    Answers(Vec<(u32, Outcome)>),
    /// From this node's other parts: will, link, API.
    Publish {
        messages: Vec<Arc<Message>>,
        done: Done<Outcomes>,
    },
    /// From another node, for local sessions only.
    FromPeer {
        from: NodeId,
        batch: Vec<PeerMessage>,
        done: Done<Outcomes>,
    },
    /// A peer or link answered for these tickets.
    External {
        tickets: Vec<u32>,
        outcomes: Option<Outcomes>,
    },
    /// `linking` answered for control publishes of one connection.
    Verdicts {
        connection: u64,
        key: SlotKey,
        /// Of each publish of the batch; `None` for QoS 0.
        flows: Vec<Option<FlowId>>,
        verdicts: Option<Vec<Verdict>>,
    },
    /// Everything up to this batch of route changes is visible, or failed.
    Routes {
        batch: u64,
        outcome: RouteOutcome,
    },
    Stored(Stored),
    /// A session moves to another worker: give it up (answered with the session, if it is here).
    GiveUp {
        client_id: Arc<str>,
        keep: bool,
        reply: oneshot::Sender<Option<Box<SessionExport>>>,
    },
    Task(Task),
}

impl std::fmt::Debug for Mail {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Mail")
    }
}
