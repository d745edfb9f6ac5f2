//! The receiver's part in keeping messages from overtaking one that a session has refused.
//!
//! A *pass* is one run of the sender through its queue, on one wire. It begins with the oldest unanswered
//! item, so it contains every message that can still be repeated, in order. [`spanmq_queue::BUSY`] makes
//! the sender begin the next pass.
//!
//! *Invariant*: a session that has refused a message takes no later one of the same pass. The sessions
//! enforce that for the messages that are delivered in the pass (`mqtt/src/passes.rs`). A message that is
//! still in progress from another pass is not delivered again, so its lane is deferred here.

use std::collections::HashMap;

use crate::frame::Item;

/// The position of one wire in its sender's queue.
#[derive(Debug, Default)]
pub struct Pass {
    number: u64,
    stream: Option<u64>,
    /// The end of the previous frame's sequence numbers. An item below it begins the next pass.
    end: u64,
    is_closed: bool,
    /// While this is set, each pass that gets a frame is [closed](Self::close), also a new one.
    pub is_suspended: bool,
    /// Whether the sender has moved on to another wire, which has overtaken this one.
    pub(crate) is_outdated: bool,
    /// By lane, the QoS 1 and 2 messages that were not delivered in this pass and may yet be repeated.
    /// Bounded by the sender's queue (`Limits::items_max`).
    skipped: HashMap<u64, Vec<u64>>,
}

impl Pass {
    /// Changes whenever a new pass begins on this wire.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Defers the rest of this pass, so that the sender begins the next one. Unlike a refusal by one
    /// session, this gives no duplicates to the others.
    pub fn close(&mut self) {
        self.is_closed = true;
    }

    /// Notes the arrival of a frame.
    pub(crate) fn advance(&mut self, stream: u64, items: &[Item]) {
        if self.stream != Some(stream) || items.first().is_some_and(|it| it.sequence < self.end) {
            let (number, is_suspended) = (self.number + 1, self.is_suspended);
            *self = Self { number, stream: Some(stream), is_suspended, ..Self::default() };
        }
        self.is_closed |= self.is_suspended;
        self.end = items.last().map_or(self.end, |it| it.sequences().end);
    }

    /// Notes an item that is not delivered in this pass, although it has no final outcome.
    pub(crate) fn skip(&mut self, item: &Item) {
        if item.plain && item.acknowledged {
            self.skipped.entry(item.lane).or_default().push(item.sequence);
        }
    }

    /// Whether an item must be refused instead of being delivered now. `is_settled` says whether a
    /// message has its final outcome.
    #[inline]
    pub(crate) fn defers(&mut self, item: &Item, is_settled: impl Fn(u64) -> bool) -> bool {
        let is_deferred = item.plain
            && (self.is_closed
                || !self.skipped.is_empty() && item.acknowledged && self.waits(item, is_settled));
        if is_deferred {
            self.skip(item);
        }
        is_deferred
    }

    /// Whether the item's lane has a skipped message without a final outcome.
    #[cold]
    fn waits(&mut self, item: &Item, is_settled: impl Fn(u64) -> bool) -> bool {
        let Some(skipped) = self.skipped.get_mut(&item.lane) else { return false };
        while skipped.pop_if(|sequence| is_settled(*sequence)).is_some() {}
        let waits = !skipped.is_empty();
        if !waits {
            self.skipped.remove(&item.lane);
        }
        waits
    }
}
