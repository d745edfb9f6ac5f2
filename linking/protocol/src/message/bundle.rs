//! Bundles: several messages in one PUBLISH with a single PUBACK, between two SpanMQ clusters.
//!
//! They are sent only to a receiver that announces support in its CONNACK ([`BUNDLE_OFFER`]). If
//! the messages get different reason codes, the PUBACK lists them in a user property ([`CODES`]).

use bytes::Bytes;
use spanmq_reason_code::ReasonCode;

/// CONNACK user property by which the receiver of a forwarding connection announces bundle support.
pub const BUNDLE_OFFER: (&str, &str) = ("spanmq-link-message", "2");
/// Name of the PUBACK user property that lists the reason code of each message in a bundle.
pub const CODES: &str = "spanmq-link-codes";
/// The Receive Maximum that a SpanMQ receiver grants to a forwarding connection.
pub const RECEIVE_MAXIMUM: u16 = 4_096;

/// First byte of a bundle, which is also its format version. It distinguishes a bundle from an
/// unbundled message, whose encoding begins with 1 or 131.
const FORM: u8 = 2;
/// Maximum messages per bundle, limited because the PUBACK may list a reason code for each.
const MESSAGES_MAX: usize = 1_024;
/// Maximum bundle size. This already spans many network packets, and in a larger bundle the first
/// message would wait too long for the last.
const BYTES_MAX: usize = 64 * 1024;
const SHARED_BYTES: usize = 2 * 1024;
/// Size of the length prefix before each message.
const LENGTH_BYTES: usize = 4;

/// A group of encoded messages to be sent in one PUBLISH.
#[derive(Debug, Default)]
pub struct Bundle {
    bytes: Vec<u8>,
    count: usize,
}

impl Bundle {
    /// Adds a message if it fits into a payload of `payload_max` bytes; the first one always does.
    pub fn add(&mut self, message: &[u8], payload_max: usize) -> bool {
        let length = self.bytes.len().saturating_add(LENGTH_BYTES).saturating_add(message.len());
        if self.count > 0 && (self.count >= MESSAGES_MAX || length > payload_max.min(BYTES_MAX)) {
            return false;
        }
        let Ok(size) = u32::try_from(message.len()) else { return false };
        if self.bytes.is_empty() {
            self.bytes.push(FORM);
        }
        self.bytes.extend_from_slice(&size.to_be_bytes());
        self.bytes.extend_from_slice(message);
        self.count = self.count.saturating_add(1);
        true
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the PUBLISH payload. A single message is sent without the bundle framing.
    pub fn payload(&self) -> &[u8] {
        let skipped = if self.count == 1 { LENGTH_BYTES.saturating_add(1) } else { 0 };
        self.bytes.get(skipped..).unwrap_or_default()
    }

    /// Empties the bundle but keeps its allocation.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.count = 0;
    }
}

/// Splits a bundle into its messages. Returns `None` if the payload is not a bundle, has
/// inconsistent lengths or has too many messages.
pub fn unbundle(payload: &[u8]) -> Option<Vec<Bytes>> {
    let (_, mut rest) = payload.split_first().filter(|(form, _)| **form == FORM)?;
    let mut messages: Vec<&[u8]> = Vec::new();
    while let Some((size, after)) = rest.split_first_chunk::<LENGTH_BYTES>() {
        let size = usize::try_from(u32::from_be_bytes(*size)).unwrap_or(usize::MAX);
        let (message, after) = after.split_at_checked(size)?;
        if messages.len() == MESSAGES_MAX {
            return None;
        }
        messages.push(message);
        rest = after;
    }
    (rest.is_empty() && !messages.is_empty()).then(|| copied(&messages))
}

/// The number of messages in the payload of a PUBLISH, which need not be a bundle.
#[must_use]
pub fn messages_in(payload: &[u8]) -> usize {
    fn skip<'a>(rest: &&'a [u8]) -> Option<&'a [u8]> {
        let (size, after) = rest.split_first_chunk::<LENGTH_BYTES>()?;
        after.get(usize::try_from(u32::from_be_bytes(*size)).ok()?..)
    }
    std::iter::successors(payload.strip_prefix(&[FORM]), skip).skip(1).count().max(1)
}

/// Copies the messages. Adjacent ones share an allocation of up to [`SHARED_BYTES`], so a
/// long-lived small message pins no more memory than that.
fn copied(messages: &[&[u8]]) -> Vec<Bytes> {
    let (mut copies, mut begin) = (Vec::with_capacity(messages.len()), 0);
    while let Some(rest) = messages.get(begin..).filter(|rest| !rest.is_empty()) {
        let mut bytes = 0_usize;
        let fits = |message: &&&[u8]| {
            bytes = bytes.saturating_add(message.len());
            bytes <= SHARED_BYTES
        };
        let count = rest.iter().take_while(fits).count().max(1);
        let mut shared = Bytes::from(rest.get(..count).unwrap_or_default().concat());
        copies.extend(rest.iter().take(count).map(|message| shared.split_to(message.len())));
        begin = begin.saturating_add(count);
    }
    copies
}

/// Run-length encodes the messages' reason codes for [`CODES`]: `0*3,151` is three times 0, then
/// 151.
pub fn write_codes(codes: &[ReasonCode]) -> String {
    let run = |run: &[ReasonCode]| match run {
        [code] => code.to_string(),
        [code, ..] => format!("{code}*{}", run.len()),
        [] => String::new(),
    };
    let runs: Vec<String> = codes.chunk_by(|a, b| a == b).map(run).collect();
    runs.join(",")
}

/// Parses the output of [`write_codes`], which must hold exactly `count` codes.
pub fn read_codes(text: &str, count: usize) -> Option<Vec<ReasonCode>> {
    let mut codes = Vec::with_capacity(count);
    for run in text.split(',') {
        let (code, times) = run.split_once('*').unwrap_or((run, "1"));
        let (code, times): (u8, usize) = (code.parse().ok()?, times.parse().ok()?);
        if times > count.saturating_sub(codes.len()) {
            return None;
        }
        codes.extend(std::iter::repeat_n(ReasonCode::new(code), times));
    }
    (codes.len() == count).then_some(codes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bundle(messages: &[&[u8]]) -> Bundle {
        let mut bundle = Bundle::default();
        assert!(messages.iter().all(|message| bundle.add(message, usize::MAX)));
        bundle
    }

    #[test]
    fn messages_round_trip_through_a_bundle() {
        let bundle = bundle(&[b"one", b"", b"three"]);
        let golden = [&[2, 0, 0, 0, 3][..], b"one", &[0; 4], &[0, 0, 0, 5], b"three"].concat();
        assert_eq!(bundle.payload(), golden);
        let messages = unbundle(bundle.payload()).unwrap();
        assert_eq!(messages, [&b"one"[..], b"", b"three"]);
        assert_eq!([bundle.payload(), b"\x01one"].map(messages_in), [3, 1]);
        let sizes = [SHARED_BYTES / 2, SHARED_BYTES / 2, 1, 3 * SHARED_BYTES, 0, 7];
        let messages: Vec<Vec<u8>> = sizes.iter().map(|size| vec![*size as u8; *size]).collect();
        let slices: Vec<&[u8]> = messages.iter().map(Vec::as_slice).collect();
        assert_eq!(unbundle(self::bundle(&slices).payload()).unwrap(), messages);
    }

    #[test]
    fn single_message_is_sent_without_bundle_framing() {
        let mut bundle = bundle(&[b"\x01one"]);
        assert_eq!(bundle.payload(), b"\x01one");
        assert!(unbundle(bundle.payload()).is_none());
        bundle.clear();
        assert_eq!((bundle.count(), bundle.payload()), (0, &b""[..]));
    }

    #[test]
    fn bundle_limits_its_size_and_count_but_always_accepts_a_first_message() {
        let mut bundle = Bundle::default();
        assert!(bundle.add(&vec![1; 2 * BYTES_MAX], 10));
        assert!(!bundle.add(b"", usize::MAX));
        bundle.clear();
        assert!(
            bundle.add(b"12345", 20) && !bundle.add(b"1234567", 20) && bundle.add(b"12345", 20)
        );
        bundle.clear();
        let count = (0..=MESSAGES_MAX).filter(|_| bundle.add(b"", usize::MAX)).count();
        assert_eq!(count, MESSAGES_MAX);
        assert_eq!(unbundle(bundle.payload()).unwrap().len(), MESSAGES_MAX);
    }

    #[test]
    fn truncated_or_overfull_bundle_is_refused() {
        let whole = bundle(&[b"one", b"three"]).payload().to_vec();
        // Skip offset 8: a cut between two messages leaves a valid, shorter bundle.
        for end in (1..whole.len()).filter(|end| *end != 8) {
            assert!(unbundle(&whole[..end]).is_none(), "{end}");
        }
        let many = [&[FORM][..], &vec![0; (MESSAGES_MAX + 1) * LENGTH_BYTES]].concat();
        assert!(unbundle(&many).is_none());
    }

    #[test]
    fn reason_codes_round_trip_and_malformed_lists_are_refused() {
        for codes in [&[0, 0, 0, 0x97, 0x10, 0x10][..], &[0], &[1, 2, 1]] {
            let codes: Vec<_> = codes.iter().copied().map(ReasonCode::new).collect();
            assert_eq!(read_codes(&write_codes(&codes), codes.len()), Some(codes));
        }
        assert_eq!(write_codes(&[0, 0, 0, 151].map(ReasonCode::new)), "0*3,151");
        for text in ["", "0*5", "0*3", "0*18446744073709551615,0", "x*4", "256*4", "0*4,", "0*-4"] {
            assert_eq!(read_codes(text, 4), None, "{text}");
        }
    }
}
