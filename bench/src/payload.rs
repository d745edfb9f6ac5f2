//! The content of benchmark messages. Each payload carries a [`Stamp`], from which the subscriber
//! derives the latency and the publisher.

use std::io::Write as _;
use std::ops::Range;

/// The number of distinct JSON documents. It is prime, so that each topic gets all sizes in turn.
const DOCUMENTS: usize = 61;
/// The start of a JSON document. The stamp overwrites it, with numbers that are padded by spaces.
const JSON_HEAD: &str = r#"{"sent_us":            0,"gateway":     0"#;
/// MQTT 5 properties of a JSON message: UTF-8 payload, expiry after an hour, content type, and two
/// user properties.
const JSON_PROPERTIES: &[u8] = b"\x01\x01\x02\0\0\x0e\x10\x03\0\x10application/json\
    \x26\0\x06schema\0\x0ctelemetry/v2\x26\0\x08firmware\0\x064.11.2";

/// What the publishers of a workload send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    /// Filler bytes of a fixed size, without properties.
    Filler,
    /// JSON documents of varying size, with MQTT 5 properties.
    Json,
}

/// The origin of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The send time, counted from the start of the run.
    pub(crate) micros: u64,
    pub(crate) publisher: u64,
}

impl Content {
    /// The payloads that publishers send in turn. `bytes` is the size of the filler, or the
    /// approximate size of the largest document.
    pub(crate) fn payloads(self, bytes: usize) -> Vec<Vec<u8>> {
        match self {
            Self::Filler => vec![vec![b'x'; bytes.max(16)]],
            // Shuffle the sizes, and square them so that small documents are the most common.
            Self::Json => (0..DOCUMENTS)
                .map(|number| (number * 23 % DOCUMENTS + 1).pow(2) * bytes / DOCUMENTS.pow(2))
                .map(document)
                .collect(),
        }
    }

    /// The encoded PUBLISH properties.
    pub(crate) fn properties(self) -> &'static [u8] {
        match self {
            Self::Filler => &[],
            Self::Json => JSON_PROPERTIES,
        }
    }

    pub(crate) fn write_stamp(self, payload: &mut [u8], Stamp { micros, publisher }: Stamp) {
        match self {
            Self::Filler => {
                payload[..8].copy_from_slice(&micros.to_be_bytes());
                payload[8..16].copy_from_slice(&publisher.to_be_bytes());
            }
            Self::Json => {
                let mut head = &mut payload[..JSON_HEAD.len()];
                write!(head, r#"{{"sent_us":{micros:13},"gateway":{publisher:6}"#)
                    .expect("a run lasts less than 100 days and has under a million publishers");
            }
        }
    }

    /// Returns `None` if the payload has no stamp.
    pub(crate) fn read_stamp(self, payload: &[u8]) -> Option<Stamp> {
        let binary =
            |range: Range<usize>| Some(u64::from_be_bytes(payload.get(range)?.try_into().ok()?));
        let decimal = |range: Range<usize>| {
            std::str::from_utf8(payload.get(range)?).ok()?.trim().parse().ok()
        };
        Some(match self {
            Self::Filler => Stamp { micros: binary(0..8)?, publisher: binary(8..16)? },
            Self::Json => Stamp { micros: decimal(11..24)?, publisher: decimal(35..41)? },
        })
    }
}

/// A document with enough readings to reach `bytes`, and at least one.
fn document(bytes: usize) -> Vec<u8> {
    let reading = |number: usize| {
        let value = (bytes + number * 7_919) % 10_000;
        format!(r#"{{"channel":{number},"value":{}.{:02},"ok":true}}"#, value / 100, value % 100)
    };
    let mut text = format!(r#"{JSON_HEAD},"readings":[{}"#, reading(0));
    for number in 1.. {
        if text.len() >= bytes {
            break;
        }
        text = text + "," + &reading(number);
    }
    (text + "]}").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{self, Packet, Version};

    const STAMP: Stamp = Stamp { micros: 1_234_567, publisher: 49 };

    #[test]
    fn stamp_survives_a_publish_with_properties() {
        for content in [Content::Filler, Content::Json] {
            let (mut sent, mut out) = (content.payloads(64).remove(0), Vec::new());
            content.write_stamp(&mut sent, STAMP);
            wire::publish_with(
                &mut out,
                Version::V5,
                "a",
                (1, false),
                1,
                content.properties(),
                &sent,
            );
            let Some((Packet::Publish { payload, .. }, _)) = wire::packet(&out, Version::V5) else {
                unreachable!("a PUBLISH was written");
            };
            assert_eq!(content.read_stamp(payload), Some(STAMP));
            assert_eq!(content.read_stamp(&payload[..10]), None);
        }
    }

    #[test]
    fn stamped_documents_are_json_of_varying_size() {
        let mut payloads = Content::Json.payloads(1_000);
        for payload in &mut payloads {
            Content::Json.write_stamp(payload, STAMP);
            let document: serde_json::Value = serde_json::from_slice(payload).expect("valid JSON");
            assert_eq!(document["gateway"], 49);
        }
        let sizes = || payloads.iter().map(Vec::len);
        assert!(sizes().min() < Some(100) && sizes().max() >= Some(1_000));
    }
}
