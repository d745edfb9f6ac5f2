//! The encoding of queries about retained messages, and of their answers.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Bounds the memory that decoding a query or an answer may claim.
const DECODED_BYTES_MAX: usize = 16 << 20;

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, bincode::config::standard())
        .expect("numbers, texts and lists can be encoded")
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let config = bincode::config::standard().with_limit::<DECODED_BYTES_MAX>();
    bincode::serde::decode_from_slice(bytes, config).ok().map(|(value, _)| value)
}
