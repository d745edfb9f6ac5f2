//! An outbound queue whose entries are addressed by sequence number. It tracks which entries each
//! connection has yet to send.

use std::collections::VecDeque;
use std::ops::Range;

/// Number of empty slots that are tolerated without compacting the queue.
const SPARE: usize = 1_024;

/// Where an entry's payload is stored, which decides whether it counts against the memory limit or
/// the disk limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    /// The entry's payload exists only in memory.
    Memory,
    /// The entry's payload can be read back from the spool on disk.
    Disk,
}

/// The current size or the capacity of the queue's memory or disk storage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Total number of messages.
    pub messages: usize,
    /// Total size of the entries.
    pub bytes: usize,
}

impl std::ops::Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { messages: self.messages + other.messages, bytes: self.bytes + other.bytes }
    }
}

/// The properties of an entry that the queue needs. They must not change while it is queued.
pub trait Queued {
    /// The entry's size in bytes.
    fn size(&self) -> usize;
    /// Number of messages in the entry; each takes one sequence number.
    fn messages(&self) -> usize {
        1
    }
    /// The entry's lane. Entries of the same lane are sent in order.
    fn lane(&self) -> u64;
    /// Whether the entry counts against the memory limit or the disk limit.
    fn tier(&self) -> Tier;
}

/// An outbound queue, addressed by sequence number. Entries arrive in order and mostly leave in
/// order, so a sequence number nearly always maps directly to an index. A tree lookup would cost as
/// much as sending the message.
#[derive(Debug)]
pub struct Queue<E> {
    /// Entries sorted by sequence number; `None` once removed. The first slot is never empty.
    slots: VecDeque<(u64, Option<E>)>,
    /// Unsent sequence numbers per connection, in order. The first of each list is still queued;
    /// later ones may have been removed.
    unsent: Vec<VecDeque<u64>>,
    /// Current usage, indexed by tier.
    usage: [Usage; 2],
    /// Per tier (memory or disk), a lower bound for the sequence numbers of its entries.
    oldest: [u64; 2],
}

impl<E: Queued> Queue<E> {
    /// An empty queue, served by at least one connection.
    #[must_use]
    pub fn new(connections: usize) -> Self {
        let unsent = vec![VecDeque::new(); connections.max(1)];
        Self { slots: VecDeque::new(), unsent, usage: Default::default(), oldest: [0; 2] }
    }

    /// Appends an entry and returns the connection that sends it. `sequence` must be higher than
    /// all earlier ones.
    pub fn push(&mut self, sequence: u64, entry: E) -> usize {
        let usage = &mut self.usage[entry.tier() as usize];
        usage.messages += entry.messages();
        usage.bytes += entry.size();
        let connection = self.connection_of(&entry);
        self.unsent[connection].push_back(sequence);
        self.slots.push_back((sequence, Some(entry)));
        connection
    }

    /// Adds unsent entries among the present ones, by their sequence numbers.
    ///
    /// Cost: a few passes over the queue.
    pub fn insert(&mut self, entries: impl IntoIterator<Item = (u64, E)>) {
        // These entries may have been removed earlier, and left their slots behind.
        self.compact();
        entries.into_iter().for_each(|(sequence, entry)| _ = self.push(sequence, entry));
        self.slots.make_contiguous().sort_by_key(|(sequence, _)| *sequence);
        self.unsent.iter_mut().for_each(|it| it.make_contiguous().sort());
        self.oldest = [0; 2];
    }

    /// Removes an entry, whether it was sent or not.
    pub fn remove(&mut self, sequence: u64) -> Option<E> {
        let index = self.index_of(sequence)?;
        let entry = self.slots[index].1.take()?;
        self.uncount(&entry);
        let connection = self.connection_of(&entry);
        if self.next_unsent(connection) == Some(sequence) {
            self.mark_sent(connection);
        }
        while self.slots.pop_front_if(|(_, entry)| entry.is_none()).is_some() {}
        let live = self.total().messages;
        if self.slots.len() > 2 * live + SPARE || self.slots.capacity() > 8 * (live + SPARE) {
            self.compact();
        }
        Some(entry)
    }

    /// Replaces the entry at `sequence` with one of the same lane, and returns the old entry.
    pub fn replace(&mut self, sequence: u64, entry: E) -> Option<E> {
        let (tier, messages, bytes) = (entry.tier() as usize, entry.messages(), entry.size());
        let old = std::mem::replace(self.get_mut(sequence)?, entry);
        self.uncount(&old);
        self.usage[tier].messages += messages;
        self.usage[tier].bytes += bytes;
        self.oldest[tier] = self.oldest[tier].min(sequence);
        Some(old)
    }

    fn uncount(&mut self, entry: &E) {
        let usage = &mut self.usage[entry.tier() as usize];
        usage.messages -= entry.messages();
        usage.bytes -= entry.size();
    }

    /// Splits each entry from `sequence` on into the entries that `parts` returns for it. These
    /// must have the same lane, and get consecutive sequence numbers starting at the original's.
    /// They count as sent if the original was sent.
    pub fn split_from<P>(&mut self, sequence: u64, mut parts: impl FnMut(E) -> P)
    where
        P: Iterator<Item = E>,
    {
        let next_unsent: Vec<_> = self.unsent.iter().map(|it| it.front().copied()).collect();
        for unsent in &mut self.unsent {
            unsent.truncate(unsent.partition_point(|it| *it < sequence));
        }
        let slots: Vec<_> = self.slots.drain(self.start_of(sequence)..).collect();
        for (first, entry) in slots {
            let Some(entry) = entry else { continue };
            self.uncount(&entry);
            for (sequence, part) in (first..).zip(parts(entry)) {
                let connection = self.push(sequence, part);
                if next_unsent[connection].is_none_or(|next| first < next) {
                    self.unsent[connection].pop_back();
                }
            }
        }
    }

    fn compact(&mut self) {
        self.slots.retain(|(_, entry)| entry.is_some());
        self.slots.shrink_to(2 * self.slots.len());
        let mut unsent = std::mem::take(&mut self.unsent);
        for sequences in &mut unsent {
            sequences.retain(|sequence| self.get(*sequence).is_some());
            sequences.shrink_to(2 * sequences.len());
        }
        self.unsent = unsent;
    }

    /// The sequence number of the next entry for `connection` to send.
    #[must_use]
    pub fn next_unsent(&self, connection: usize) -> Option<u64> {
        self.unsent.get(connection)?.front().copied()
    }

    /// An upper bound for the number of entries that `connection` has yet to send.
    #[must_use]
    pub fn unsent(&self, connection: usize) -> usize {
        self.unsent.get(connection).map_or(0, VecDeque::len)
    }

    /// Moves `connection` past [`Queue::next_unsent`].
    pub fn mark_sent(&mut self, connection: usize) {
        while self.unsent.get_mut(connection).and_then(VecDeque::pop_front).is_some()
            && self.next_unsent(connection).is_some_and(|next| self.get(next).is_none())
        {}
    }

    /// Undoes [`Queue::mark_sent`] for one entry, which goes before all newer unsent ones.
    pub fn mark_unsent(&mut self, sequence: u64) {
        let Some(connection) = self.get(sequence).map(|it| self.connection_of(it)) else { return };
        if let Err(place) = self.unsent[connection].binary_search(&sequence) {
            self.unsent[connection].insert(place, sequence);
        }
    }

    /// Whether the entry is queued, and was sent since the last [`Queue::rewind`].
    #[must_use]
    pub fn is_sent(&self, sequence: u64) -> bool {
        let unsent = self.get(sequence).map(|entry| &self.unsent[self.connection_of(entry)]);
        unsent.is_some_and(|unsent| unsent.binary_search(&sequence).is_err())
    }

    /// Starts over with `connections` new connections: everything is sent again, oldest first (C-15).
    pub fn rewind(&mut self, connections: usize) {
        self.unsent = vec![VecDeque::new(); connections.max(1)];
        for (sequence, entry) in &self.slots {
            if let Some(connection) = entry.as_ref().map(|entry| self.connection_of(entry)) {
                self.unsent[connection].push_back(*sequence);
            }
        }
    }

    /// The number of messages and bytes queued in one tier (memory or disk).
    #[must_use]
    pub fn usage(&self, tier: Tier) -> Usage {
        self.usage[tier as usize]
    }

    /// The number of messages and bytes queued in memory and on disk together.
    #[must_use]
    pub fn total(&self) -> Usage {
        self.usage(Tier::Memory) + self.usage(Tier::Disk)
    }

    /// The entry with this sequence number.
    #[must_use]
    pub fn get(&self, sequence: u64) -> Option<&E> {
        self.slots[self.index_of(sequence)?].1.as_ref()
    }

    /// Mutable variant of [`Queue::get`].
    pub fn get_mut(&mut self, sequence: u64) -> Option<&mut E> {
        self.index_of(sequence).and_then(|index| self.slots[index].1.as_mut())
    }

    /// The oldest entry.
    #[must_use]
    pub fn first(&self) -> Option<&E> {
        self.slots.front()?.1.as_ref()
    }

    /// The sequence number of [`Queue::first`].
    #[must_use]
    pub fn first_sequence(&self) -> Option<u64> {
        self.slots.front().map(|(sequence, _)| *sequence)
    }

    /// The oldest entry of a tier, with its sequence number.
    pub fn oldest(&mut self, tier: Tier) -> Option<(u64, &E)> {
        for (sequence, entry) in self.slots.range(self.start_of(self.oldest[tier as usize])..) {
            self.oldest[tier as usize] = *sequence;
            if let Some(entry) = entry.as_ref().filter(|entry| entry.tier() == tier) {
                return Some((*sequence, entry));
            }
        }
        None
    }

    /// The entries from `sequence` on, in order.
    pub fn iter_from(&self, sequence: u64) -> impl DoubleEndedIterator<Item = &E> {
        self.slots.range(self.start_of(sequence)..).filter_map(|(_, entry)| entry.as_ref())
    }

    /// All entries with their sequence numbers, in order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &E)> {
        self.numbered_from(0)
    }

    /// The entries from `sequence` on with their sequence numbers, in order.
    pub fn numbered_from(&self, sequence: u64) -> impl Iterator<Item = (u64, &E)> {
        let slots = self.slots.range(self.start_of(sequence)..);
        slots.filter_map(|(sequence, entry)| Some((*sequence, entry.as_ref()?)))
    }

    /// The sequence number from which on all entries are `is_later`, by binary search. No entry
    /// that is `is_later` may precede one that is not.
    pub fn boundary(&self, is_later: impl Fn(&E) -> bool) -> u64 {
        let mut low = self.first_sequence().unwrap_or(0);
        let mut high = self.slots.back().map_or(0, |(last, _)| last + 1);
        while low < high {
            let middle = low.midpoint(high);
            if self.first_in(middle..high).is_none_or(&is_later) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        low
    }

    /// The first entry whose first sequence number is within `sequences`.
    #[must_use]
    pub fn first_in(&self, sequences: Range<u64>) -> Option<&E> {
        let slots = self.slots.range(self.start_of(sequences.start)..);
        slots.take_while(|(found, _)| *found < sequences.end).find_map(|(_, entry)| entry.as_ref())
    }

    /// Mutable variant of [`Queue::iter_from`].
    pub fn iter_mut_from(&mut self, sequence: u64) -> impl Iterator<Item = &mut E> {
        self.slots.range_mut(self.start_of(sequence)..).filter_map(|(_, entry)| entry.as_mut())
    }

    fn connection_of(&self, entry: &E) -> usize {
        (entry.lane() % self.unsent.len() as u64) as usize
    }

    fn start_of(&self, sequence: u64) -> usize {
        if self.slots.front().is_none_or(|(first, _)| *first >= sequence) {
            return 0;
        }
        self.slots.partition_point(|(found, _)| *found < sequence)
    }

    fn index_of(&self, sequence: u64) -> Option<usize> {
        // Try the distances from both ends before searching. One is right unless compaction has
        // removed slots on both sides.
        let from_front = usize::try_from(sequence.checked_sub(self.slots.front()?.0)?).ok()?;
        let is_at = |index: &usize| self.slots.get(*index).is_some_and(|it| it.0 == sequence);
        if is_at(&from_front) {
            return Some(from_front);
        }
        let from_back = usize::try_from(self.slots.back()?.0.checked_sub(sequence)?).ok()?;
        if let Some(index) = (self.slots.len() - 1).checked_sub(from_back).filter(is_at) {
            return Some(index);
        }
        self.slots.binary_search_by_key(&sequence, |(found, _)| *found).ok()
    }

    #[cfg(test)]
    pub(crate) fn capacity(&self) -> usize {
        self.slots.capacity() + self.unsent.iter().map(VecDeque::capacity).sum::<usize>()
    }
}
