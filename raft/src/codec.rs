//! The only module of this crate that uses bincode. Everything stored or sent starts with a version
//! byte; golden-byte tests pin the format of version 1.

use serde::{Serialize, de::DeserializeOwned};

/// The format version byte that starts every value that this crate stores or sends.
const VERSION: u8 = 1;
/// Memory limit for decoding one value. Frames are limited to 16 MiB and log records to 32 MiB.
const LIMIT_BYTES: usize = 64 << 20;

/// Bytes that cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("the input is empty")]
    Empty,
    #[error("unknown format version {0}")]
    Version(u8),
    #[error("the data is malformed")]
    Decode(#[from] bincode::error::DecodeError),
    #[error("{0} unexpected trailing bytes")]
    TooLong(usize),
}

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<LIMIT_BYTES>()
}

/// Encodes `value`, prefixed with the version byte.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    bincode::serde::encode_into_std_write(value, &mut bytes, bincode::config::standard())
        .expect("plain data always encodes into memory");
    bytes
}

/// The length of the output of [`encode`] for `value`.
pub(crate) fn encoded_bytes<T: Serialize>(value: &T) -> usize {
    let mut size = bincode::enc::write::SizeWriter { bytes_written: 1 };
    bincode::serde::encode_into_writer(value, &mut size, bincode::config::standard())
        .expect("counting never fails");
    size.bytes_written
}

/// Decodes what [`encode`] wrote.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (version, body) = bytes.split_first().ok_or(CodecError::Empty)?;
    if *version != VERSION {
        return Err(CodecError::Version(*version));
    }
    let (value, used) = bincode::serde::decode_from_slice(body, config())?;
    match body.len().saturating_sub(used) {
        0 => Ok(value),
        rest => Err(CodecError::TooLong(rest)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_value_starts_with_a_version_byte() {
        assert_eq!(encode(&(7u64, "ab")), [1, 7, 2, b'a', b'b']);
        assert_eq!(encoded_bytes(&(7u64, "ab")), 5);
        assert_eq!(decode::<(u64, String)>(&[1, 7, 2, b'a', b'b']).unwrap(), (7, "ab".into()));
    }

    #[test]
    fn unknown_version_trailing_bytes_and_bogus_length_are_errors() {
        assert!(matches!(decode::<u64>(&[]), Err(CodecError::Empty)));
        assert!(matches!(decode::<u64>(&[2, 7]), Err(CodecError::Version(2))));
        assert!(matches!(decode::<u64>(&[1, 7, 7]), Err(CodecError::TooLong(1))));
        let lie = [1, 253, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x0f];
        assert!(matches!(decode::<Vec<u8>>(&lie), Err(CodecError::Decode(_))));
    }
}
