//! A table of message bodies by ID, which also lists them in the order of their journal records.
//!
//! A backlog can have millions of bodies. Each takes one 40-byte slot, and the hash table and the
//! list refer to the slots by number.

use std::hash::BuildHasher as _;
use std::ops::{Index, IndexMut};

use spanmq_hash::HashTable;
use spanmq_hash::hash_table::Entry;
use spanmq_session::MessageId;

use super::sequential::{Number, Runs};

/// The end of a list.
const NONE: u32 = u32::MAX;
/// A table with up to this many slots is not worth shrinking.
const SMALL: usize = 16_384;

#[derive(Debug, Clone, Copy)]
pub(super) struct Body {
    pub(super) id: MessageId,
    pub(super) needed_by: u32,
    /// The size of the record that holds the body; 0 if it has none, and so is not in the list.
    bytes: u32,
    sequence: u64,
    older: u32,
    /// For a free slot, the next free one.
    newer: u32,
}

impl Body {
    /// The number of the record that holds the body; `None` if only references have been seen.
    pub(super) fn sequence(&self) -> Option<u64> {
        (self.bytes > 0).then_some(self.sequence)
    }

    pub(super) fn needed_bytes(&self) -> u64 {
        if self.needed_by > 0 { self.bytes.into() } else { 0 }
    }
}

#[derive(Debug)]
pub(super) struct BodyTable {
    slots: Vec<Body>,
    by_id: HashTable<u32>,
    hasher: Runs,
    oldest: u32,
    newest: u32,
    free: u32,
}

impl Default for BodyTable {
    fn default() -> Self {
        let (slots, by_id, hasher) = Default::default();
        Self { slots, by_id, hasher, oldest: NONE, newest: NONE, free: NONE }
    }
}

impl Index<u32> for BodyTable {
    type Output = Body;

    fn index(&self, slot: u32) -> &Body {
        &self.slots[slot as usize]
    }
}

impl IndexMut<u32> for BodyTable {
    fn index_mut(&mut self, slot: u32) -> &mut Body {
        &mut self.slots[slot as usize]
    }
}

impl BodyTable {
    fn hash(&self, id: MessageId) -> u64 {
        self.hasher.hash_one(Number::from(id))
    }

    pub(super) fn find(&self, id: MessageId) -> Option<u32> {
        self.by_id.find(self.hash(id), |slot| self[*slot].id == id).copied()
    }

    /// The slot of a body, which is added without references and record if it is new.
    pub(super) fn find_or_add(&mut self, id: MessageId) -> u32 {
        let (hash, slots, hasher) = (self.hash(id), &self.slots, &self.hasher);
        let id_of = |slot: &u32| slots[*slot as usize].id;
        let rehash = |slot: &u32| hasher.hash_one(Number::from(id_of(slot)));
        let vacant = match self.by_id.entry(hash, |slot| id_of(slot) == id, rehash) {
            Entry::Occupied(found) => return *found.get(),
            Entry::Vacant(vacant) => vacant,
        };
        let body = Body { id, needed_by: 0, bytes: 0, sequence: 0, older: NONE, newer: NONE };
        let mut slot = self.free;
        if let Some(free) = self.slots.get_mut(slot as usize) {
            self.free = std::mem::replace(free, body).newer;
        } else {
            slot = u32::try_from(self.slots.len()).expect("fewer than 2^32 queued messages");
            if self.slots.len() == self.slots.capacity() {
                // Grow by an eighth, because doubling would leave up to half of the memory unused.
                self.slots.reserve_exact(self.slots.len() / 8 + 16);
            }
            self.slots.push(body);
        }
        vacant.insert(slot);
        slot
    }

    pub(super) fn remove(&mut self, slot: u32) {
        self.unplace(slot);
        if let Ok(entry) = self.by_id.find_entry(self.hash(self[slot].id), |it| *it == slot) {
            entry.remove();
            self[slot].newer = std::mem::replace(&mut self.free, slot);
        }
    }

    /// Gives a body its record, which must be newer than those of all others.
    pub(super) fn place(&mut self, slot: u32, sequence: u64, bytes: u32) {
        self.unplace(slot);
        let older = std::mem::replace(&mut self.newest, slot);
        self[slot] = Body { sequence, bytes: bytes.max(1), older, newer: NONE, ..self[slot] };
        match older {
            NONE => self.oldest = slot,
            _ => self[older].newer = slot,
        }
    }

    pub(super) fn unplace(&mut self, slot: u32) {
        if std::mem::take(&mut self[slot].bytes) == 0 {
            return;
        }
        let Body { older, newer, .. } = self[slot];
        match older {
            NONE => self.oldest = newer,
            _ => self[older].newer = newer,
        }
        match newer {
            NONE => self.newest = older,
            _ => self[newer].older = older,
        }
    }

    /// The slot of the body with the oldest record, and the number of that record.
    pub(super) fn oldest(&self) -> Option<(u32, u64)> {
        self.slots.get(self.oldest as usize).map(|body| (self.oldest, body.sequence))
    }

    /// Frees the memory of a backlog that has mostly drained. That changes the slot numbers.
    pub(super) fn shrink(&mut self) {
        if self.slots.len() <= SMALL || self.by_id.len() > self.slots.len() / 4 {
            return;
        }
        let old = std::mem::take(self);
        let at = |slot: u32| old.slots.get(slot as usize);
        let placed = std::iter::successors(at(old.oldest), |body| at(body.newer));
        let unplaced = old.by_id.iter().map(|slot| &old[*slot]).filter(|body| body.bytes == 0);
        for body in placed.chain(unplaced) {
            let slot = self.find_or_add(body.id);
            self[slot].needed_by = body.needed_by;
            if body.bytes > 0 {
                self.place(slot, body.sequence, body.bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> MessageId {
        MessageId(u128::from(number).to_be_bytes())
    }

    fn add(table: &mut BodyTable, number: u64) -> u32 {
        let slot = table.find_or_add(id(number));
        table.place(slot, number, 10);
        slot
    }

    #[test]
    fn old_message_does_not_keep_the_memory_of_later_delivered_ones() {
        let mut table = BodyTable::default();
        let first = add(&mut table, 0);
        for number in 1..1_000 {
            let slot = add(&mut table, number);
            table.remove(slot);
        }
        assert_eq!((table.slots.len(), table.oldest()), (2, Some((first, 0))));
        assert_eq!(size_of::<Body>(), 40);
    }

    #[test]
    fn drained_table_shrinks_and_keeps_the_rest_in_order() {
        let (mut table, count) = (BodyTable::default(), 2 * SMALL as u64);
        let slots = Vec::from_iter((0..count).map(|number| add(&mut table, number)));
        let unplaced = table.find_or_add(id(count));
        table[unplaced].needed_by = 3;
        slots.into_iter().filter(|slot| slot % 8 != 1).for_each(|slot| table.remove(slot));
        table.shrink();
        assert_eq!(table.slots.len(), SMALL / 4 + 1);
        for number in (1..count).step_by(8) {
            let (slot, sequence) = table.oldest().unwrap();
            assert_eq!((sequence, table.find(id(number))), (number, Some(slot)));
            table.remove(slot);
        }
        let left = table[table.find(id(count)).unwrap()];
        assert_eq!((table.oldest(), left.needed_by, left.sequence()), (None, 3, None));
    }
}
