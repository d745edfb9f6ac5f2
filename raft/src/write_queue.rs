//! Batches that wait for the leader's log; `group_commit` writes them.

use spanmq_state::{Applied, Batch};
use tokio::sync::{Mutex, mpsc, oneshot};

/// What came of a batch; an error says why that is open.
pub(crate) type Reply = oneshot::Sender<Result<Applied, String>>;
/// The other end; closed when Raft has ended.
pub(crate) type Written = oneshot::Receiver<Result<Applied, String>>;

pub(crate) struct QueuedBatch {
    pub(crate) batch: Batch,
    /// Whether it may share an entry.
    pub(crate) shares: bool,
    pub(crate) reply: Reply,
}

/// The way into the log of this node while it leads. It holds not more than the requests that the port
/// lets into work, and the batches that this node has under way.
pub(crate) struct WriteQueue {
    pub(crate) hand_over: mpsc::UnboundedSender<QueuedBatch>,
    pub(crate) handed_over: Mutex<mpsc::UnboundedReceiver<QueuedBatch>>,
}

impl WriteQueue {
    pub(crate) fn new() -> Self {
        let (hand_over, handed_over) = mpsc::unbounded_channel();
        Self { hand_over, handed_over: Mutex::new(handed_over) }
    }

    /// Takes a batch; those taken earlier come first in the log. `shares`: it is numbered, and all
    /// members can apply several such at once.
    pub(crate) fn write(&self, batch: Batch, shares: bool) -> Written {
        let (reply, written) = oneshot::channel();
        // The other end is beside it.
        let _ = self.hand_over.send(QueuedBatch { batch, shares, reply });
        written
    }
}
