//! A compact set of small numbers, such as the IDs of the remote actors that announced a route or
//! of the links that want a filter. It takes 16 bytes and no allocation for up to six members,
//! which is the usual case.

const FEW: usize = 6;

/// A set of the numbers that identify remote actors or links, stored in ascending order.
#[derive(Clone, PartialEq, Eq, Hash, derive_more::Debug)]
#[debug("{:?}", self.as_slice())]
pub(crate) struct SlotSet(Repr);

#[derive(Clone, PartialEq, Eq, Hash)]
enum Repr {
    Few { len: u8, slots: [u16; FEW] },
    Many(Box<Slots>),
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Slots(Vec<u16>);

impl Default for SlotSet {
    fn default() -> Self {
        Self(Repr::Few { len: 0, slots: [0; FEW] })
    }
}

impl SlotSet {
    pub(crate) fn of(slots: impl IntoIterator<Item = u16>) -> Self {
        let mut set = Self::default();
        for slot in slots {
            set.insert(slot);
        }
        set
    }

    pub(crate) fn as_slice(&self) -> &[u16] {
        match &self.0 {
            Repr::Few { len, slots } => slots.get(..usize::from(*len)).unwrap_or_default(),
            Repr::Many(slots) => &slots.0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.as_slice().is_empty()
    }

    pub(crate) fn contains(&self, slot: u16) -> bool {
        self.as_slice().binary_search(&slot).is_ok()
    }

    /// Inserts `slot`, and returns whether it was new.
    pub(crate) fn insert(&mut self, slot: u16) -> bool {
        let Err(at) = self.as_slice().binary_search(&slot) else { return false };
        match &mut self.0 {
            Repr::Few { len, slots } if usize::from(*len) < FEW => {
                slots.copy_within(at..usize::from(*len), at + 1);
                slots[at] = slot;
                *len += 1;
            }
            Repr::Many(slots) => slots.0.insert(at, slot),
            Repr::Few { slots, .. } => {
                let mut all = slots.to_vec();
                all.insert(at, slot);
                self.0 = Repr::Many(Box::new(Slots(all)));
            }
        }
        true
    }

    /// Removes `slot`, and returns whether it was present.
    pub(crate) fn remove(&mut self, slot: u16) -> bool {
        let Ok(at) = self.as_slice().binary_search(&slot) else { return false };
        match &mut self.0 {
            Repr::Few { len, slots } => {
                slots.copy_within(at + 1..usize::from(*len), at);
                *len -= 1;
                slots[usize::from(*len)] = 0;
            }
            Repr::Many(slots) => {
                slots.0.remove(at);
                // Switch back to the inline form, so that equal sets have the same representation
                // and the derived `PartialEq` is correct.
                if let Ok(few) = <[u16; FEW]>::try_from(slots.0.as_slice()) {
                    self.0 = Repr::Few { len: FEW as u8, slots: few };
                }
            }
        }
        true
    }
}

/// The lowest number that is not in `used`.
pub(crate) fn lowest_free(used: impl Iterator<Item = u16>) -> u16 {
    let mut used: Vec<u16> = used.collect();
    used.sort_unstable();
    used.iter().zip(0u16..).find(|(used, n)| **used != *n).map_or(used.len() as u16, |(_, n)| n)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_set_stays_sorted_and_unique_at_any_size() {
        assert_eq!(size_of::<SlotSet>(), 16);
        let mut set = SlotSet::default();
        for slot in [9, 3, 7, 3, 1, 0, 300, 8, 2] {
            set.insert(slot);
        }
        assert_eq!(set.as_slice(), [0, 1, 2, 3, 7, 8, 9, 300]);
        for slot in [0, 7, 300, 5] {
            assert_eq!(set.remove(slot), slot != 5);
        }
        assert_eq!(set, SlotSet::of([9, 8, 3, 2, 1]));
    }

    #[test]
    fn lowest_free_returns_the_first_unused_number() {
        assert_eq!(lowest_free([].into_iter()), 0);
        assert_eq!(lowest_free([2, 0, 1].into_iter()), 3);
        assert_eq!(lowest_free([3, 0, 1].into_iter()), 2);
    }
}
