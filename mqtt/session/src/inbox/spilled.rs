//! The queue entries whose messages are in the store. A backlog can have millions of them, so they
//! are kept in a compact form.

use std::collections::VecDeque;
use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_topic::SharedFilter;

use super::InboxEntry;
use crate::{MessageId, QoS, SubscriptionIds};

/// The expiry of an entry that never expires, or whose message has not been seen in this run.
const NEVER: u32 = !OWN;
/// Set in an entry's expiry if it comes from the publisher. The other bits last for 68 years.
const OWN: u32 = 1 << 31;

/// When a queued message expires.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Expiry {
    pub(super) at: Instant,
    /// Whether its publisher has set that time, rather than the node's maximum age.
    pub(super) is_own: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Spilled {
    entries: VecDeque<Entry>,
    /// The terms of the entries from each sequence number on, until the next one.
    runs: VecDeque<(u64, Terms)>,
    bytes: u64,
    /// No entry expires before this second since boot.
    first_expiry_s: u32,
}

#[derive(Debug)]
struct Entry {
    seq: u64,
    message: MessageId,
    size: u32,
    /// Seconds since boot, rounded up, and [`OWN`].
    expiry_s: u32,
}

/// The parts of an [`InboxEntry`] that are usually the same for a whole queue.
#[derive(Debug, PartialEq)]
struct Terms {
    qos: QoS,
    retain: bool,
    ids: SubscriptionIds,
    shared: Option<Arc<SharedFilter>>,
}

impl Spilled {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The total size of the messages.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = InboxEntry> {
        self.entries.iter().map(|entry| self.expand(entry))
    }

    /// The entries from sequence number `seq` on.
    pub(super) fn iter_from(&self, seq: u64) -> impl Iterator<Item = InboxEntry> {
        let start = self.entries.partition_point(|entry| entry.seq < seq);
        self.entries.range(start..).map(|entry| self.expand(entry))
    }

    fn expand(&self, entry: &Entry) -> InboxEntry {
        let run = self.runs.partition_point(|(first, _)| *first <= entry.seq).saturating_sub(1);
        let (Entry { seq, message, size, .. }, Terms { qos, retain, ids, shared }) =
            (entry, &self.runs[run].1);
        let (ids, shared) = (ids.clone(), shared.clone());
        InboxEntry {
            seq: *seq,
            message: *message,
            size: *size,
            qos: *qos,
            retain: *retain,
            ids,
            shared,
        }
    }

    /// The ID and size of each message, oldest first.
    pub(super) fn messages(&self) -> impl Iterator<Item = (MessageId, u32)> {
        self.entries.iter().map(|entry| (entry.message, entry.size))
    }

    /// Appends an entry, whose sequence number must be the highest.
    pub(crate) fn push_back(&mut self, entry: InboxEntry, expiry: Option<Expiry>) {
        let packed = |Expiry { at, is_own }| {
            let seconds = (at.since_boot_ms() / 1_000 + 1).min(NEVER.into()) as u32;
            if is_own { seconds | OWN } else { seconds }
        };
        self.push(entry, expiry.map_or(NEVER, packed));
    }

    fn push(&mut self, entry: InboxEntry, expiry_s: u32) {
        let InboxEntry { seq, message, size, qos, retain, ids, shared } = entry;
        let terms = Terms { qos, retain, ids, shared };
        if self.runs.back().is_none_or(|(_, last)| *last != terms) {
            push_snugly(&mut self.runs, (seq, terms), 1);
        }
        push_snugly(&mut self.entries, Entry { seq, message, size, expiry_s }, 4);
        self.first_expiry_s = self.first_expiry_s.min(expiry_s & !OWN);
        self.bytes += u64::from(size);
    }

    /// Inserts entries that are older than all present ones.
    pub(super) fn prepend(&mut self, older: Self) {
        if older.is_empty() {
            return;
        }
        let (Some(front), Some(run)) = (self.entries.front(), self.runs.front_mut()) else {
            *self = older;
            return;
        };
        // The first run may have begun with entries that have left, and are now coming back.
        run.0 = front.seq;
        if older.runs.back().is_some_and(|(_, terms)| *terms == run.1) {
            self.runs.pop_front();
        }
        older.runs.into_iter().rev().for_each(|run| self.runs.push_front(run));
        self.entries.reserve_exact(older.entries.len());
        older.entries.into_iter().rev().for_each(|entry| self.entries.push_front(entry));
        self.first_expiry_s = self.first_expiry_s.min(older.first_expiry_s);
        self.bytes += older.bytes;
    }

    /// Inserts entries by their sequence numbers.
    pub(super) fn merge(&mut self, other: Self) {
        let (Some(last), Some(first)) = (other.entries.back(), self.entries.front()) else {
            return self.prepend(other);
        };
        if last.seq < first.seq {
            return self.prepend(other);
        }
        let own = std::mem::take(self);
        let all = crate::merge_sorted(own.with_expiry(), other.with_expiry(), |(it, _)| it.seq);
        all.for_each(|(entry, expiry_s)| self.push(entry, expiry_s));
    }

    fn with_expiry(&self) -> impl Iterator<Item = (InboxEntry, u32)> {
        self.entries.iter().map(|entry| (self.expand(entry), entry.expiry_s))
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.entries.shrink_to_fit();
        self.runs.shrink_to_fit();
    }

    /// Removes the oldest entry if its sequence number is below `seq`.
    pub(crate) fn pop_before(&mut self, seq: u64) -> Option<InboxEntry> {
        if self.entries.front()?.seq < seq { self.pop_front() } else { None }
    }

    pub(crate) fn pop_front(&mut self) -> Option<InboxEntry> {
        self.remove_at(0)
    }

    pub(crate) fn remove(&mut self, seq: u64) -> Option<InboxEntry> {
        self.remove_at(self.entries.binary_search_by_key(&seq, |entry| entry.seq).ok()?)
    }

    fn remove_at(&mut self, index: usize) -> Option<InboxEntry> {
        let entry = crate::remove_at(&mut self.entries, index)?;
        let entry = self.expand(&entry);
        self.bytes -= u64::from(entry.size);
        let Some(front) = self.entries.front() else {
            *self = Self::default();
            return Some(entry);
        };
        while self.runs.get(1).is_some_and(|(first, _)| *first <= front.seq) {
            self.runs.pop_front();
        }
        if self.entries.len() <= self.entries.capacity() / 4 {
            self.shrink_to_fit();
        }
        Some(entry)
    }

    /// Removes the entries that are known to have expired, and calls `expired` for each, with whether
    /// that expiry was its own.
    pub(super) fn expire(&mut self, now: Instant, mut expired: impl FnMut(&InboxEntry, bool)) {
        let now_s = now.since_boot_ms() / 1_000;
        if now_s < u64::from(self.first_expiry_s) {
            return;
        }
        // That was only a lower bound. Check it, because the removal copies the queue.
        self.first_expiry_s =
            self.entries.iter().map(|it| it.expiry_s & !OWN).min().unwrap_or(NEVER);
        if now_s < u64::from(self.first_expiry_s) {
            return;
        }
        let all = std::mem::replace(self, Self { first_expiry_s: NEVER, ..Self::default() });
        for entry in &all.entries {
            match now_s < u64::from(entry.expiry_s & !OWN) {
                true => self.push(all.expand(entry), entry.expiry_s),
                false => expired(&all.expand(entry), entry.expiry_s & OWN != 0),
            }
        }
    }
}

/// Grows a full queue by a quarter plus `step`. Doubling would leave up to half of it unused.
fn push_snugly<T>(queue: &mut VecDeque<T>, item: T, step: usize) {
    if queue.len() == queue.capacity() {
        queue.reserve_exact(queue.len() / 4 + step);
    }
    queue.push_back(item);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(seq: u64, qos: QoS) -> InboxEntry {
        let (message, ids) = (MessageId([seq as u8; 16]), SubscriptionIds::One(7));
        InboxEntry { seq, message, size: 10, qos, retain: false, ids, shared: None }
    }

    #[test]
    fn entries_that_return_to_the_front_keep_their_terms_and_copy_nothing() {
        let qos = |seq: u64| [QoS::AtLeastOnce, QoS::ExactlyOnce][seq as usize / 3 % 2];
        let all = Vec::from_iter((0..100).map(|seq| entry(seq, qos(seq))));
        let mut spilled = Spilled::default();
        all.iter().for_each(|entry| spilled.push_back(entry.clone(), None));
        let address = |spilled: &Spilled| spilled.entries.back().map(std::ptr::from_ref);
        let (before, runs) = (address(&spilled), spilled.runs.len());
        for count in 0..8 {
            let mut older = Spilled::default();
            (0..count).for_each(|_| older.push_back(spilled.pop_front().unwrap(), None));
            spilled.prepend(older);
            assert_eq!(Vec::from_iter(spilled.iter()), all);
            assert_eq!((address(&spilled), spilled.runs.len()), (before, runs));
            assert_eq!(spilled.bytes(), 1_000);
        }
    }

    #[test]
    fn long_queue_takes_at_most_40_bytes_an_entry_and_frees_them() {
        let mut spilled = Spilled::default();
        let qos = |seq: u64| [QoS::AtLeastOnce, QoS::ExactlyOnce][seq as usize / 3 % 2];
        (0..1_100).for_each(|seq| spilled.push_back(entry(seq, qos(seq)), None));
        assert!(spilled.entries.capacity() * size_of::<Entry>() <= 1_100 * 40);
        assert_eq!(spilled.runs.len(), 367);
        (0..1_100).for_each(|seq| assert_eq!(spilled.pop_front(), Some(entry(seq, qos(seq)))));
        assert_eq!((spilled.entries.capacity() + spilled.runs.capacity(), spilled.bytes()), (0, 0));
    }
}
