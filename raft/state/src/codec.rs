//! The one place that knows how commands and snapshot records become bytes: bincode 2, standard
//! configuration, with a limit on reading. Golden bytes in `tests/state/golden.rs` pin it.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Largest encoded batch accepted (the frame cap of C3).
pub const ENCODED_MAX: usize = 16 << 20;

/// Why bytes are no batch, reply or record.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// Too short, too long, or of another shape.
    #[error("the bytes do not decode")]
    Malformed(#[source] bincode::error::DecodeError),
    /// More bytes than the value needs.
    #[error("{extra} bytes follow the value")]
    Trailing {
        /// How many.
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

/// How many bytes [`encode`] would make.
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

/// A value at the start of `bytes`, and how long it was. It may take `LIMIT` bytes of memory.
pub(crate) fn decode_prefix<T: DeserializeOwned, const LIMIT: usize>(
    bytes: &[u8],
) -> Result<(T, usize), CodecError> {
    let config = bincode::config::standard().with_limit::<LIMIT>();
    bincode::serde::decode_from_slice(bytes, config).map_err(CodecError::Malformed)
}
