//! The mask that a client puts on each frame (RFC 6455 §5.3).

/// A frame's masking key, rotated so that its first byte applies to the next payload byte.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mask(pub(super) [u8; 4]);

impl Mask {
    /// Unmasks the next bytes of the payload, a word at a time.
    pub(super) fn remove(&mut self, bytes: &mut [u8]) {
        let key = u32::from_ne_bytes(self.0);
        let (words, rest) = bytes.as_chunks_mut();
        for word in words {
            *word = (u32::from_ne_bytes(*word) ^ key).to_ne_bytes();
        }
        rest.iter_mut().zip(self.0).for_each(|(byte, key)| *byte ^= key);
        self.0.rotate_left(rest.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmasking_works_for_chunks_of_any_length() {
        let (key, plain) = ([0x37, 0xfa, 0x21, 0x3d], Vec::from_iter(0..=200u8));
        for length in 1..=plain.len() {
            let mut bytes: Vec<u8> = plain.iter().map(|n| n ^ key[usize::from(n % 4)]).collect();
            let mut mask = Mask(key);
            bytes.chunks_mut(length).for_each(|piece| mask.remove(piece));
            assert_eq!(bytes, plain, "in pieces of {length}");
        }
    }
}
