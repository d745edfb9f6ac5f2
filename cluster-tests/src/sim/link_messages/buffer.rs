//! One log of a link's buffer, with the same steps as `linking/src/buffer/log.rs`.
//!
//! A settled message leaves the queue in memory at once. It leaves the disk only when the send
//! position is saved.

use std::collections::BTreeMap;

use spanmq_link_protocol::forward::Item;
use spanmq_link_protocol::send::{Admission, Candidate};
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

    pub(super) fn fetch(
        &mut self,
        connection: usize,
        count: usize,
        mut admit: impl FnMut(Candidate) -> Admission,
    ) -> Vec<Item> {
        let mut items = Vec::new();
        while let Some(seq) = self.queue.next_unsent(connection).filter(|_| items.len() < count)
            && let Some(entry) = self.queue.get(seq)
        {
            match admit(Candidate { seq, lane: entry.lane, is_qos0: false }) {
                Admission::Stop => break,
                Admission::Park => {}
                Admission::Send { .. } => items.push(entry.item.clone()),
            }
            self.queue.mark_sent(connection);
        }
        items
    }

    pub(super) fn requeue(&mut self, sequences: &[u64]) {
        sequences.iter().for_each(|seq| self.queue.mark_unsent(*seq));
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

    /// Saves the send position, and the settled messages behind it.
    pub(super) fn checkpoint(&mut self) {
        self.disk.retain(|seq, _| self.queue.get(*seq).is_some());
        self.settled_since_mark = 0;
    }

    pub(super) fn queued(&self) -> usize {
        self.queue.total().messages
    }

    /// The number of settled messages that a restart would queue again.
    pub(super) fn settled_on_disk(&self) -> usize {
        self.disk.len() - self.queued()
    }
}
