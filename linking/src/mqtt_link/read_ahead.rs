//! The messages that an MQTT link has read from its connection and not yet delivered.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use spanmq_link_protocol::reason::Reason;
use tokio::sync::Notify;

use crate::client::Packet;

/// Reading pauses while the waiting messages have this size.
const BYTES_MAX: u64 = 1024 * 1024;
/// What a decoded message occupies in addition to its size on the wire.
const OVERHEAD_BYTES: u64 = 256;

/// A queue between two futures of one thread: one reads the connection, and one delivers.
#[derive(Default)]
pub(super) struct ReadAhead {
    /// The last packet of each read carries the size of the whole read, whose buffer they share.
    packets: RefCell<VecDeque<(Packet, u64)>>,
    bytes: Cell<u64>,
    /// Why the connection has ended.
    end: RefCell<Option<Reason>>,
    has_room: Notify,
    has_packets: Notify,
}

impl ReadAhead {
    pub(super) fn is_full(&self) -> bool {
        self.bytes.get() >= BYTES_MAX
    }

    /// Waits until more may be read.
    pub(super) async fn room(&self) {
        while self.is_full() {
            self.has_room.notified().await;
        }
    }

    /// Appends the packets of a read of `wire_bytes`.
    pub(super) fn push(&self, read: impl Iterator<Item = Packet>, wire_bytes: u64) {
        let mut packets = self.packets.borrow_mut();
        let before = packets.len();
        packets.extend(read.map(|it| (it, 0)));
        let count = (packets.len() - before) as u64;
        if let Some((_, bytes)) = packets.back_mut().filter(|_| count > 0) {
            *bytes = wire_bytes + count * OVERHEAD_BYTES;
            self.bytes.set(self.bytes.get() + *bytes);
            self.has_packets.notify_one();
        }
    }

    /// Records that no more packets will come.
    pub(super) fn end(&self, reason: Reason) {
        self.end.replace(Some(reason));
        self.has_packets.notify_one();
    }

    /// Waits for packets, and returns the oldest: at least one, and up to `count`.
    ///
    /// # Errors
    /// The reason why the connection ended. All earlier packets are returned first.
    pub(super) async fn take(&self, count: usize) -> Result<Vec<Packet>, Reason> {
        tokio::task::coop::consume_budget().await;
        while self.packets.borrow().is_empty() {
            self.end.borrow().clone().map_or(Ok(()), Err)?;
            self.has_packets.notified().await;
        }
        let mut packets = self.packets.borrow_mut();
        let count = count.clamp(1, packets.len());
        let release = |(packet, bytes)| {
            self.bytes.set(self.bytes.get() - bytes);
            packet
        };
        let taken = packets.drain(..count).map(release).collect();
        self.has_room.notify_one();
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_with;

    use futures_util::FutureExt as _;
    use spanmq_link_protocol::reason::ReasonWord;

    use super::*;

    fn push(queue: &ReadAhead, count: usize, wire_bytes: u64) {
        queue.push(repeat_with(|| Packet::Leftover(None)).take(count), wire_bytes);
    }

    fn take(queue: &ReadAhead, count: usize) -> Option<Result<usize, ReasonWord>> {
        Some(queue.take(count).now_or_never()?.map(|it| it.len()).map_err(|it| it.word))
    }

    fn has_room(queue: &ReadAhead) -> bool {
        queue.room().now_or_never().is_some()
    }

    #[test]
    fn reading_pauses_until_a_large_read_has_been_taken_completely() {
        let queue = ReadAhead::default();
        push(&queue, 2, BYTES_MAX);
        assert_eq!((take(&queue, 1), has_room(&queue)), (Some(Ok(1)), false));
        assert_eq!((take(&queue, 5), has_room(&queue)), (Some(Ok(1)), true));
        assert_eq!(take(&queue, 5), None);
    }

    #[test]
    fn small_messages_fill_the_queue_and_reads_without_messages_do_not() {
        let queue = ReadAhead::default();
        push(&queue, 1, 4);
        push(&queue, 0, BYTES_MAX);
        assert!(has_room(&queue));
        push(&queue, 4_096, 4 * 4_096);
        assert!(!has_room(&queue));
    }

    #[test]
    fn end_of_the_connection_is_reported_after_its_messages() {
        let queue = ReadAhead::default();
        push(&queue, 3, 100);
        queue.end(ReasonWord::ConnectionLost.into());
        assert_eq!(take(&queue, 10), Some(Ok(3)));
        assert_eq!(take(&queue, 10), Some(Err(ReasonWord::ConnectionLost)));
    }
}
