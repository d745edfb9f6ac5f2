//! Tracks packet boundaries in a relayed MQTT byte stream.

/// Finds packet boundaries from the lengths in the fixed headers (MQTT 5.0 §2.1).
#[derive(Debug, Default)]
pub(super) struct Boundary {
    /// The type of the current or last packet.
    kind: Option<u8>,
    /// Bytes seen so far of an incomplete fixed header.
    header: u32,
    length: usize,
    /// Body bytes of the current packet that are still to come.
    rest: usize,
}

impl Boundary {
    pub(super) fn has_begun(&self) -> bool {
        self.kind.is_some()
    }

    /// Whether at least one packet has passed and the stream is at a packet boundary.
    pub(super) fn is_whole(&self) -> bool {
        self.has_begun() && self.header == 0 && self.rest == 0
    }

    /// Takes bytes up to the end of a packet. Returns the packet's type, and the number of bytes.
    pub(super) fn take(&mut self, bytes: &mut &[u8]) -> Option<(u8, usize)> {
        let before = bytes.len();
        if self.header == 0 && self.rest == 0 {
            (self.kind, self.header) = (Some(bytes.split_off_first()? >> 4), 1);
        }
        while self.header > 0
            && let Some(byte) = bytes.split_off_first()
        {
            self.length |= usize::from(byte & 0x7f) << (7 * (self.header - 1).min(3));
            self.header = self.header.saturating_add(1);
            if byte & 0x80 == 0 {
                (self.rest, self.header) = (std::mem::take(&mut self.length), 0);
            }
        }
        let passed = self.rest.min(bytes.len());
        self.rest -= passed;
        *bytes = &bytes[passed..];
        self.kind.zip(Some(before - bytes.len()).filter(|taken| *taken > 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn packet_boundaries_are_found_for_any_chunk_size(
            lengths in prop::collection::vec(prop_oneof![0_usize..130, 16_380_usize..16_390], 1..8),
            cut in 1_usize..300,
        ) {
            let (mut bytes, mut ends) = (Vec::new(), vec![0]);
            for length in lengths {
                bytes.push(0x30);
                let mut left = length;
                loop {
                    let more = if left > 0x7f { 0x80 } else { 0 };
                    bytes.push((left & 0x7f) as u8 | more);
                    left >>= 7;
                    if left == 0 {
                        break;
                    }
                }
                bytes.extend(std::iter::repeat_n(0xff, length));
                ends.push(bytes.len());
            }
            let (mut boundary, mut passed) = (Boundary::default(), 0);
            for mut part in bytes.chunks(cut) {
                while let Some((kind, length)) = boundary.take(&mut part) {
                    passed += length;
                    prop_assert_eq!((kind, boundary.is_whole()), (3, ends.contains(&passed)));
                }
            }
            prop_assert_eq!(passed, bytes.len());
        }
    }
}
