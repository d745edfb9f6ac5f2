//! Two flags that a message carries in its ID (decision 48).
//!
//! Every format and every cluster link already carries the ID, so the flags reach all places that put
//! retained values in order. A flagged ID has a mark where others have the high bytes of a counter.

const MARK: [u8; 3] = [0xf7, 0x1a, 0x7e];
const MARK_AT: usize = 8;
const FLAGS_AT: usize = MARK_AT + MARK.len();

/// A property of a message. Each lets a newer value of its topic supersede a retained one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum IdFlag {
    /// The message has no publisher that could send it again, so it may use the reserve of a disk.
    Will = 1,
    /// The message has an earlier date than that of its publication.
    Backdated = 2,
}

impl IdFlag {
    #[must_use]
    pub fn is_set(self, id: &[u8; 16]) -> bool {
        flags(id) & self as u8 != 0
    }

    #[must_use]
    pub fn set(self, mut id: [u8; 16]) -> [u8; 16] {
        id[FLAGS_AT] = flags(&id) | self as u8;
        id[MARK_AT..FLAGS_AT].copy_from_slice(&MARK);
        id
    }
}

fn flags(id: &[u8; 16]) -> u8 {
    let is_valid = id[FLAGS_AT] <= IdFlag::Will as u8 | IdFlag::Backdated as u8;
    if id[MARK_AT..FLAGS_AT] == MARK && is_valid { id[FLAGS_AT] } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::IdFlag::{Backdated, Will};

    #[test]
    fn flags_are_independent_and_keep_ids_distinct() {
        let [first, second] = [1u128, 2].map(u128::to_be_bytes);
        let set = |id| [Will, Backdated].map(|flag| flag.is_set(&id));
        assert_eq!([set(first), set([0xff; 16])], [[false; 2]; 2]);
        assert_eq!(set(Will.set(first)), [true, false]);
        assert_eq!(set(Backdated.set(Will.set(first))), [true, true]);
        assert_ne!(Will.set(first), Will.set(second));
    }
}
