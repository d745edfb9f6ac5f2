//! Tracks packet boundaries in a relayed MQTT byte stream.

/// Finds packet boundaries from the lengths in the fixed headers (MQTT 5.0 §2.1).
#[derive(Debug, Default)]
pub(super) struct Boundary {
    has_begun: bool,
    /// Bytes seen so far of an incomplete fixed header.
    header: u32,
    length: usize,
    /// Body bytes of the current packet that are still to come.
    rest: usize,
}

impl Boundary {
    /// Whether at least one packet has passed and the stream is at a packet boundary.
    pub(super) fn is_whole(&self) -> bool {
        self.has_begun && self.header == 0 && self.rest == 0
    }

    pub(super) fn pass(&mut self, mut bytes: &[u8]) {
        self.has_begun |= !bytes.is_empty();
        while let Some((&first, behind)) = bytes.split_first() {
            if self.rest > 0 {
                let passed = self.rest.min(bytes.len());
                self.rest -= passed;
                bytes = bytes.get(passed..).unwrap_or_default();
                continue;
            }
            bytes = behind;
            self.header += 1;
            if self.header == 1 {
                continue;
            }
            let shift = 7 * (self.header - 2).min(3);
            self.length |= usize::from(first & 0x7f) << shift;
            if first & 0x80 == 0 {
                self.rest = std::mem::take(&mut self.length);
                self.header = 0;
            }
        }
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
            for part in bytes.chunks(cut) {
                boundary.pass(part);
                passed += part.len();
                prop_assert_eq!(boundary.is_whole(), ends.contains(&passed), "{}", passed);
            }
        }
    }
}
