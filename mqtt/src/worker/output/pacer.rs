//! Holds back a connection's output beyond an allowance, so that the client sees a slow line. Pure.

use std::collections::VecDeque;

/// While this many bytes are held, the session sends no further messages.
const FULL_BYTES: usize = 16 << 10;

#[derive(Debug, Default)]
pub(in crate::worker) struct Pacer {
    /// The bytes that may still be written before the next [`Self::allow`].
    credit: usize,
    held: VecDeque<u8>,
}

impl Pacer {
    pub(in crate::worker) fn allow(&mut self, bytes: usize) {
        self.credit = bytes;
    }

    /// Appends `pieces` to the held output, and takes as much of it as may be written now.
    pub(super) fn pass(&mut self, pieces: &[&[u8]]) -> Vec<u8> {
        pieces.iter().for_each(|piece| self.held.extend(*piece));
        let count = self.credit.min(self.held.len());
        self.credit -= count;
        self.held.drain(..count).collect()
    }

    pub(in crate::worker) fn held_bytes(&self) -> usize {
        self.held.len()
    }

    pub(in crate::worker) fn is_full(&self) -> bool {
        self.held.len() >= FULL_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_beyond_the_allowance_follows_later_in_order() {
        let mut pacer = Pacer::default();
        pacer.allow(3);
        assert_eq!(pacer.pass(&[b"ab", b"cd"]), b"abc");
        assert_eq!(pacer.pass(&[b"e"]), b"");
        pacer.allow(9);
        assert_eq!((pacer.pass(&[b"f"]), pacer.held_bytes()), (b"def".to_vec(), 0));
    }
}
