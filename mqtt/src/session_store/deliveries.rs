//! The journal records of one session's unfinished deliveries.
//!
//! A backlog can have millions of them. They begin in order and mostly end in order, so a sorted
//! queue holds them in half the memory of a hash table.

use std::collections::VecDeque;

use spanmq_session::MessageId;

/// Flags in the top bits of [`Delivery::record`], which record numbers never reach.
const SENT: u64 = 1 << 61;
const RELEASED: u64 = 1 << 62;
const ENDED: u64 = 1 << 63;
/// A queue of up to this capacity does not shrink.
const KEPT_CAPACITY: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Delivery {
    seq: u64,
    message: MessageId,
    record: u64,
}

impl Delivery {
    pub(super) const fn queued(seq: u64, message: MessageId, record: u64) -> Self {
        Self { seq, message, record }
    }

    /// A delivery after PUBREC: the client has the message, but the packet ID is still in use.
    pub(super) const fn released(seq: u64, record: u64) -> Self {
        Self { seq, message: MessageId([0; 16]), record: record | RELEASED }
    }

    /// The message to deliver; `None` once it is released.
    pub(super) fn message(&self) -> Option<MessageId> {
        (!self.is(RELEASED)).then_some(self.message)
    }

    /// The record that queued the message, or that released it.
    pub(super) const fn record(&self) -> u64 {
        self.record & (SENT - 1)
    }

    const fn is(&self, flag: u64) -> bool {
        self.record & flag != 0
    }
}

/// Deliveries by their inbox sequence number.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    sorted: VecDeque<Delivery>,
    /// For each message in flight, its sequence number and the record that stores its packet ID.
    sent: VecDeque<(u64, u64)>,
    /// How many entries have ended. They are removed in bulk.
    ended: usize,
}

impl Deliveries {
    fn position(&self, seq: u64) -> Result<usize, usize> {
        let Some(front) = self.sorted.front() else { return Err(0) };
        // The numbers usually have no gaps.
        let guess = usize::try_from(seq.wrapping_sub(front.seq)).unwrap_or(usize::MAX);
        match self.sorted.get(guess) {
            Some(found) if found.seq == seq => Ok(guess),
            _ if self.sorted.back().is_some_and(|it| it.seq < seq) => Err(self.sorted.len()),
            _ => self.sorted.binary_search_by_key(&seq, |it| it.seq),
        }
    }

    pub(super) fn get(&self, seq: u64) -> Option<&Delivery> {
        self.sorted.get(self.position(seq).ok()?).filter(|it| !it.is(ENDED))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Delivery> {
        self.sorted.iter().filter(|it| !it.is(ENDED))
    }

    /// The records that the deliveries need, in no order and with repetitions.
    pub(super) fn records(&self) -> impl Iterator<Item = u64> {
        self.iter().map(Delivery::record).chain(self.sent.iter().map(|(_, record)| *record))
    }

    /// Removes all deliveries, and returns their messages. A well-used allocation stays, because a
    /// snapshot usually brings the same deliveries back.
    pub(super) fn clear(&mut self) -> Vec<MessageId> {
        let mut messages = Vec::with_capacity(self.sorted.len());
        messages.extend(self.iter().filter_map(Delivery::message));
        let Self { mut sorted, .. } = std::mem::take(self);
        if messages.len() > KEPT_CAPACITY.max(sorted.capacity() / 2) {
            sorted.clear();
            self.sorted = sorted;
        }
        messages
    }

    /// Forgets that a delivery is in flight, if it is.
    fn land(&mut self, delivery: Delivery) -> Delivery {
        if delivery.is(SENT)
            && self.sent.pop_front_if(|(seq, _)| *seq == delivery.seq).is_none()
            && let Some(index) = self.sent.iter().position(|(seq, _)| *seq == delivery.seq)
        {
            self.sent.remove(index);
        }
        delivery
    }

    /// Adds a delivery, and returns the one that it replaces.
    pub(super) fn insert(&mut self, delivery: Delivery) -> Option<Delivery> {
        let index = match self.position(delivery.seq) {
            Ok(index) => {
                let before = std::mem::replace(&mut self.sorted[index], delivery);
                self.ended -= usize::from(before.is(ENDED));
                return (!before.is(ENDED)).then(|| self.land(before));
            }
            Err(index) => index,
        };
        let len = self.sorted.len();
        if len == self.sorted.capacity() {
            // Grow by a quarter, because doubling would leave up to half of the memory unused.
            self.sorted.reserve_exact(len / 4 + 4);
        }
        if index == len {
            self.sorted.push_back(delivery);
        } else {
            self.sorted.insert(index, delivery);
        }
        None
    }

    /// Notes the record that stores the packet ID of a queued delivery.
    pub(super) fn sent(&mut self, seq: u64, record: u64) {
        if let Ok(index) = self.position(seq)
            && !self.sorted[index].is(RELEASED | ENDED)
        {
            self.land(self.sorted[index]);
            self.sorted[index].record |= SENT;
            self.sent.push_back((seq, record));
        }
    }

    pub(super) fn remove(&mut self, seq: u64) -> Option<Delivery> {
        let index = self.position(seq).ok()?;
        let before = Some(self.sorted[index]).filter(|it| !it.is(ENDED))?;
        self.land(before);
        if index == 0 {
            self.sorted.pop_front();
        } else {
            self.sorted[index].record |= ENDED;
            self.ended += 1;
        }
        if self.ended > self.sorted.len() / 2 {
            self.sorted.retain(|it| !it.is(ENDED));
            self.ended = 0;
        }
        if self.sorted.is_empty() && self.sorted.capacity() > KEPT_CAPACITY {
            *self = Self::default();
        }
        Some(before)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn random_changes_give_the_same_results_as_a_map() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let mut deliveries = Deliveries::default();
        // For each delivery, its message and its records.
        let mut map = BTreeMap::<u64, (Option<MessageId>, Vec<u64>)>::new();
        for record in 0..10_000 {
            let (seq, id) =
                (record / 100 + random.random_range(0..20), MessageId([record as u8; 16]));
            let (got, wanted) = match random.random_range(0..8) {
                0 => (
                    deliveries.insert(Delivery::released(seq, record)),
                    map.insert(seq, (None, vec![record])),
                ),
                1 | 2 => (
                    deliveries.insert(Delivery::queued(seq, id, record)),
                    map.insert(seq, (Some(id), vec![record])),
                ),
                3 | 4 => {
                    deliveries.sent(seq, record);
                    if let Some((Some(_), records)) = map.get_mut(&seq) {
                        *records = vec![records[0], record];
                    }
                    (deliveries.get(seq).copied(), map.get(&seq).cloned())
                }
                _ => (deliveries.remove(seq), map.remove(&seq)),
            };
            assert_eq!(got.map(|it| (it.message(), it.record())), wanted.map(|it| (it.0, it.1[0])));
            let records = BTreeSet::from_iter(map.values().flat_map(|it| it.1.clone()));
            assert_eq!(BTreeSet::from_iter(deliveries.records()), records);
            assert!(deliveries.sorted.len() <= 2 * map.len() + 1);
        }
    }
}
