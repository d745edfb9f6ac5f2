//! The message that carries journal records from a primary to a mirror.

/// Consecutive journal records. Wire format: `from`, `keep`, then each record prefixed with its
/// length, all big-endian.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append<'a> {
    /// Sequence number of the first record.
    pub from: u64,
    /// Once a mirror has stored these records, it may delete the journal records before this
    /// sequence number.
    pub keep: u64,
    /// The records, in journal order.
    pub records: Vec<&'a [u8]>,
}

impl<'a> Append<'a> {
    /// Encodes the append in its wire format.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let bytes: usize = self.records.iter().map(|record| 4 + record.len()).sum();
        let mut out = Vec::with_capacity(16 + bytes);
        out.extend(self.from.to_be_bytes());
        out.extend(self.keep.to_be_bytes());
        for record in &self.records {
            // Journal records are at most 32 MiB, so the length fits into a `u32`.
            out.extend((record.len() as u32).to_be_bytes());
            out.extend_from_slice(record);
        }
        out
    }

    /// Returns `None` if the input is truncated.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (from, rest) = bytes.split_first_chunk()?;
        let (keep, mut rest) = rest.split_first_chunk()?;
        let mut records = Vec::new();
        while !rest.is_empty() {
            let (len, tail) = rest.split_first_chunk()?;
            let (record, tail) = tail.split_at_checked(u32::from_be_bytes(*len) as usize)?;
            records.push(record);
            rest = tail;
        }
        Some(Self { from: u64::from_be_bytes(*from), keep: u64::from_be_bytes(*keep), records })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_append_encoding_is_stable_and_truncated_input_is_rejected() {
        let append = Append { from: 7, keep: 2, records: vec![b"", b"ab"] };
        let golden = b"\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x02ab";
        assert_eq!(append.encode(), golden);
        assert_eq!(Append::decode(golden), Some(append));
        assert_eq!(Append::decode(&golden[..golden.len() - 1]), None);
    }
}
