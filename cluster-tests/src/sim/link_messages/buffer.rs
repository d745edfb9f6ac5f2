//! One log of a link's buffer, with the same steps as `linking/src/buffer/log.rs`.
//!
//! A settled message leaves the queue in memory at once. It leaves the disk only when the send
//! position is saved, and only if all older messages are settled too.

use std::collections::BTreeMap;

use spanmq_link_protocol::forward::Item;
use spanmq_queue::{Queue, Queued, Tier};

/// The send position is saved after this many settled messages. The product's 64 would hardly be
/// reached in one schedule.
const SETTLED_PER_MARK: u32 = 8;

#[derive(Clone)]
struct Entry {
    lane: u64,
    item: Item,
}

impl Queued for Entry {
    fn size(&self) -> usize {
        self.item.payload.len()
    }

    fn lane(&self) -> u64 {
        self.lane
    }

    fn tier(&self) -> Tier {
        Tier::Disk
    }
}

pub(super) struct Buffer {
    queue: Queue<Entry>,
    /// The records from the saved send position on, by sequence number.
    disk: BTreeMap<u64, Entry>,
    settled_since_mark: u32,
}

impl Buffer {
    pub(super) fn new(connections: usize) -> Self {
        Self { queue: Queue::new(connections), disk: BTreeMap::new(), settled_since_mark: 0 }
    }

    /// Discards the queue, and loads it again from the disk.
    pub(super) fn reopen(&mut self, connections: usize) {
        for entry in std::mem::replace(self, Self::new(connections)).disk.into_values() {
            self.append(entry.lane, entry.item);
        }
    }

    /// Stores a message, and returns the connection that must be woken to send it.
    pub(super) fn append(&mut self, lane: u64, item: Item) -> usize {
        let (seq, entry) = (item.seq, Entry { lane, item });
        self.disk.insert(seq, entry.clone());
        self.queue.push(seq, entry)
    }

    pub(super) fn fetch(&mut self, connection: usize, count: usize) -> Vec<Item> {
        let next = || {
            let item = self.queue.get(self.queue.next_unsent(connection)?)?.item.clone();
            self.queue.mark_sent(connection);
            Some(item)
        };
        std::iter::from_fn(next).take(count).collect()
    }

    pub(super) fn give_back(&mut self, sequences: &[u64]) {
        sequences.iter().rev().for_each(|seq| self.queue.mark_unsent(*seq));
    }

    /// Removes a message from the queue. Returns `None` if it is not queued.
    pub(super) fn settle(&mut self, seq: u64) -> Option<Item> {
        let entry = self.queue.remove(seq)?;
        self.settled_since_mark += 1;
        if self.settled_since_mark >= SETTLED_PER_MARK {
            self.checkpoint();
        }
        Some(entry.item)
    }

    /// Saves the send position, which is that of the oldest queued message.
    pub(super) fn checkpoint(&mut self) {
        let oldest = self.queue.oldest(Tier::Disk).map_or(u64::MAX, |(seq, _)| seq);
        (self.disk, self.settled_since_mark) = (self.disk.split_off(&oldest), 0);
    }

    pub(super) fn queued(&self) -> usize {
        self.queue.total().messages
    }

    /// The number of settled messages that a restart would queue again.
    pub(super) fn settled_on_disk(&self) -> usize {
        self.disk.len() - self.queued()
    }
}
