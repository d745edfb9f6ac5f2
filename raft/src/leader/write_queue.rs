//! The queue of command batches that wait to be appended to the leader's Raft log. `group_commit`
//! appends them.

use spanmq_state::{Applied, Batch};
use tokio::sync::{Mutex, mpsc, oneshot};

/// Sends a batch's result to its proposer. `Err` says why it is unknown whether the batch
/// committed.
pub(super) type Reply = oneshot::Sender<Result<Applied, String>>;
/// Receives the result of a batch. The channel closes if Raft stops.
pub(crate) type Written = oneshot::Receiver<Result<Applied, String>>;

pub(super) struct QueuedBatch {
    pub(super) batch: Batch,
    /// Whether the batch may share a log entry with other batches.
    pub(super) shares: bool,
    pub(super) reply: Reply,
}

/// Queue of batches for the local log while this node leads. Its length is bounded by the cluster
/// port's limit on concurrent requests plus this node's own in-flight batches.
pub(super) struct WriteQueue {
    sender: mpsc::UnboundedSender<QueuedBatch>,
    pub(super) receiver: Mutex<mpsc::UnboundedReceiver<QueuedBatch>>,
}

impl WriteQueue {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self { sender, receiver: Mutex::new(receiver) }
    }

    /// Queues a batch of commands; batches enter the log in queue order. `shares` allows the batch
    /// to share a log entry with others. Set it only if the batch starts with `Command::Numbered`.
    pub(super) fn write(&self, batch: Batch, shares: bool) -> Written {
        let (reply, written) = oneshot::channel();
        // The send cannot fail, because `self` owns the receiver.
        let _ = self.sender.send(QueuedBatch { batch, shares, reply });
        written
    }
}
