//! Input events and output commands of the state machine for a peer's outbound queue.

use spanmq_queue::Outcome;

use crate::frame::{Item, RangeOutcome};

/// Why the queue has dropped an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    QueueFull,
    /// The item has QoS 0, and the connection is down.
    Unreachable,
    /// The peer was removed from the cluster.
    PeerRemoved,
}

/// Identifies the caller that waits for the outcome of an item.
pub trait Token {
    /// Returns the token for the message at `index` within a burst.
    #[must_use]
    fn part(&self, index: usize) -> Self;
}

/// Simulations use the message number as the token.
impl Token for u64 {
    fn part(&self, index: usize) -> Self {
        self + index as u64
    }
}

/// One incarnation of a node. Only the process that delivered an item can detect its duplicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    /// The node's ID.
    pub node: u64,
    /// The node's incarnation, which grows with each restart.
    pub incarnation: u64,
}

/// An input to the state machine of a peer's queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event<T> {
    /// Queues a message or a burst for the peer. `token` is returned with the outcome. The queue
    /// assigns the item's sequence number.
    Append {
        /// The message or burst to queue.
        item: Item,
        /// Identifies the waiting publisher; `None` for QoS 0.
        token: Option<T>,
        /// Whether a shared group member on another node could take the message. If so, and it is
        /// still unsent when the peer is unreachable, it is refused with [`crate::UNREACHABLE`]
        /// instead of being spooled.
        elsewhere: bool,
        /// Whether the message came over a link. If so, spooling does not acknowledge it at once:
        /// should this node die, the remote's later messages would go through another node and
        /// overtake those that exist only in this node's spool.
        from_link: bool,
    },
    /// The connection to the peer is up. All unanswered items must be sent again.
    Up,
    /// The connection to the peer is down.
    Down,
    /// Names the node and incarnation that the next connection leads to (`None` for this process).
    /// If the previous connection led to another one, QoS 0 items already sent are dropped instead
    /// of resent, because the new receiver could not detect them as duplicates.
    Reached(Option<Process>),
    /// The peer reported the outcomes of some items.
    Answers(Vec<RangeOutcome>),
    /// The items with these sequence numbers have been reassigned to other group members, as
    /// requested by [`Command::ChooseAgain`].
    Chosen(Vec<u64>),
    /// The reply to [`Command::ChooseEvictions`]: the sequence numbers to evict, in order.
    Evict(Vec<u64>),
    /// The reply to [`Command::Load`], in order and without the damaged items. `None` after a read
    /// error; the load is then repeated.
    Loaded(Option<Vec<Item>>),
    /// All requested spool writes up to this sequence number are on disk.
    Spooled(u64),
    /// A spool write failed for the items up to this sequence number.
    SpoolFailed(u64),
    /// Periodic timer: checks the timeouts.
    Tick,
}

/// An action that the shell must perform, in order. Only [`Command::Send`] contains bursts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command<T> {
    /// Send these items to the peer as one frame.
    Send(Vec<Item>),
    /// Write these items to the spool, then report [`Event::Spooled`].
    Spool(Vec<Item>),
    /// Read the items with these sequence numbers from the spool, then report [`Event::Loaded`].
    Load(Vec<u64>),
    /// The spool may discard all items up to this sequence number.
    Forget(u64),
    /// Report the outcome to the publisher that the token identifies.
    Done(T, Outcome),
    /// The queue is almost full. Choose what to evict of these items, and of those in the spool with these
    /// sequence numbers. Then report [`Event::Evict`].
    ChooseEvictions(Vec<Item>, Vec<u64>),
    /// These items were already acknowledged to their publishers, but the peer's shared group
    /// members no longer take them. Pick other members, then report [`Event::Chosen`].
    ChooseAgain(Vec<Item>),
}
