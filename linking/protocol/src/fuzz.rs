//! Bodies of the fuzz targets `etf_decode`, `link_message` and `rest_link_json`. They also run as
//! property tests, and panic on any failure.

use crate::config::{ParseContext, REDACTED, Reveal, parse_create, parse_stored};
use crate::message::{ControlOp, MessageRecord};
use crate::term::{DecodeLimits, decode, unwrap_payload};
use bytes::Bytes;

/// Decodes arbitrary bytes as an Erlang term: the result must be an error or within the limits.
pub fn etf_decode(data: &[u8]) {
    let limits = DecodeLimits::default();
    if let Ok(plain) = unwrap_payload(Bytes::copy_from_slice(data), limits) {
        assert!(plain.len() <= limits.inflated_bytes.max(data.len()).saturating_add(1));
        if let Ok(decoded) = decode(&plain, limits) {
            assert!(decoded.trailing_bytes < plain.len());
        }
    }
}

/// Decodes arbitrary bytes as a control operation and as a message record. Accepted input must
/// round-trip through the encoder.
pub fn link_message(data: &[u8]) {
    let limits = DecodeLimits::default();
    let payload = Bytes::copy_from_slice(data);
    if let Ok(received) = ControlOp::decode(payload.clone(), limits) {
        let again = ControlOp::decode(received.message.encode(), limits).map(|r| r.message);
        assert_eq!(again.as_ref(), Ok(&received.message));
    }
    if let Ok(received) = MessageRecord::decode(payload, limits) {
        let once = MessageRecord::decode(received.message.encode(true), limits);
        // Compare the second round trip with the first, not with the input, because the first one
        // turns a sender given as an Erlang atom into text.
        if let Ok(once) = once {
            let twice = MessageRecord::decode(once.message.encode(true), limits);
            assert_eq!(twice, Ok(once));
        }
    }
}

/// Parses arbitrary bytes as a request to create a link. An accepted link must round-trip through
/// its stored form, and its password must be redacted.
pub fn rest_link_json(data: &[u8]) {
    let context = ParseContext { local_cluster: "local" };
    let Ok(body) = serde_json::from_slice(data) else { return };
    if let Ok(link) = parse_create(&body, context) {
        let stored = parse_stored(&link.to_json(Reveal::Stored), context);
        assert_eq!(stored.as_ref(), Ok(&link));
        let shown = link.to_json(Reveal::Redacted);
        let visible = shown["password"].as_str().unwrap_or(REDACTED);
        assert!(visible == REDACTED || visible.starts_with("file://"));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    type Target = fn(&[u8]);

    #[test]
    fn fuzz_corpus_passes() {
        let targets: [(&str, Target); 3] = [
            ("etf_decode", super::etf_decode),
            ("link_message", super::link_message),
            ("rest_link_json", super::rest_link_json),
        ];
        for (name, target) in targets {
            let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(name);
            for entry in std::fs::read_dir(corpus).unwrap() {
                target(&std::fs::read(entry.unwrap().path()).unwrap());
            }
        }
    }
}
