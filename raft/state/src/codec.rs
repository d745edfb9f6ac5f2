//! The encoding of commands and snapshot records: bincode 2 in its standard configuration, with a
//! size limit on decoding. Golden bytes in `tests/state/golden.rs` pin the format.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum size of an encoded batch, equal to the frame limit (C3).
pub const ENCODED_MAX: usize = 16 << 20;

/// Why a batch, reply or record could not be decoded.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The input is truncated, over the size limit, or has the wrong structure.
    #[error("the data cannot be decoded")]
    Malformed(#[source] bincode::error::DecodeError),
    /// The input continues after the end of the value.
    #[error("{extra} unexpected bytes follow the decoded value")]
    Trailing {
        /// The number of trailing bytes.
        extra: usize,
    },
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::new();
    encode_into(value, &mut out);
    out
}

pub(crate) fn encode_into(value: &impl Serialize, out: &mut Vec<u8>) {
    bincode::serde::encode_into_std_write(value, out, bincode::config::standard())
        .expect("writing to memory, and our types have no sequence of unknown length");
}

/// The size in bytes that [`encode`] would produce.
pub(crate) fn encoded_bytes(value: &impl Serialize) -> usize {
    let mut size = bincode::enc::write::SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, bincode::config::standard())
        .expect("counting never fails");
    size.bytes_written
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (value, used) = decode_prefix::<T, ENCODED_MAX>(bytes)?;
    match bytes.len() - used {
        0 => Ok(value),
        extra => Err(CodecError::Trailing { extra }),
    }
}

/// Decodes a value at the start of `bytes` and returns it with its encoded length. Decoding may use
/// up to `LIMIT` bytes of memory.
pub(crate) fn decode_prefix<T: DeserializeOwned, const LIMIT: usize>(
    bytes: &[u8],
) -> Result<(T, usize), CodecError> {
    let config = bincode::config::standard().with_limit::<LIMIT>();
    bincode::serde::decode_from_slice(bytes, config).map_err(CodecError::Malformed)
}
