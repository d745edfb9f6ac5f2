//! Compressed terms: the bytes 131 and 80, the uncompressed size, and a zlib stream (W-50). The
//! declared size is not trusted (K3).

use super::{DecodeLimits, TermError, deflate};
use bytes::Bytes;
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use std::cell::RefCell;

const COMPRESSED_TAG: u8 = 80;
const VERSION: u8 = 131;
/// Version, tag and size before the zlib stream.
const HEADER_BYTES: usize = 6;
/// Initial allocation for an inflated payload. The buffer then grows with the actual output.
const FIRST_CHUNK_BYTES: usize = 16 * 1024;

/// Payloads below this size are sent uncompressed (W-50).
const COMPRESS_FROM_BYTES: usize = 128;

thread_local! {
    /// Per-thread zlib state, reused because creating it costs more than processing a whole
    /// message.
    static PACKER: RefCell<Compress> = RefCell::new(Compress::new(Compression::new(6), true));
    static UNPACKER: RefCell<Decompress> = RefCell::new(Decompress::new(true));
}

/// Compresses a plain payload of 128 bytes or more when that makes it smaller (W-50).
pub fn compress_when_smaller(plain: Bytes) -> Bytes {
    let Some((_, term)) = plain.split_first() else { return plain };
    let Ok(size) = u32::try_from(term.len()) else { return plain };
    if plain.len() < COMPRESS_FROM_BYTES {
        return plain;
    }
    // Limit the output to the input's size: a result that does not fit would not be smaller.
    let mut out = Vec::with_capacity(plain.len());
    out.extend_from_slice(&[VERSION, COMPRESSED_TAG]);
    out.extend_from_slice(&size.to_be_bytes());
    if term.len() <= deflate::BYTES_MAX {
        deflate::pack(term, &mut out);
    } else if !pack_long(term, &mut out) {
        return plain;
    }
    if out.len() < plain.len() { out.into() } else { plain }
}

/// Compresses `term` with the zlib library. Returns false if it exceeds the capacity of `out`.
fn pack_long(term: &[u8], out: &mut Vec<u8>) -> bool {
    let status = PACKER.with_borrow_mut(|zlib| {
        zlib.reset();
        zlib.compress_vec(term, out, FlushCompress::Finish)
    });
    matches!(status, Ok(Status::StreamEnd))
}

/// Inflates the payload if it is compressed, and otherwise returns it unchanged. Memory use grows
/// with the actual output, never with the size that the payload declares.
///
/// # Errors
/// [`TermError::InflatedTooLarge`] if the declared or actual size exceeds `limits.inflated_bytes`;
/// [`TermError::BadCompression`] for a damaged stream or a wrong size.
pub fn unwrap_payload(payload: Bytes, limits: DecodeLimits) -> Result<Bytes, TermError> {
    let Some((&[VERSION, COMPRESSED_TAG, a, b, c, d], stream)) =
        payload.split_first_chunk::<HEADER_BYTES>()
    else {
        return Ok(payload);
    };
    let claimed = usize::try_from(u32::from_be_bytes([a, b, c, d]))
        .map_err(|_| TermError::InflatedTooLarge)?;
    if claimed > limits.inflated_bytes {
        return Err(TermError::InflatedTooLarge);
    }
    inflate(stream, claimed)
}

fn inflate(stream: &[u8], claimed: usize) -> Result<Bytes, TermError> {
    let most = claimed.saturating_add(1);
    let mut plain = Vec::with_capacity(most.saturating_add(1).min(FIRST_CHUNK_BYTES));
    plain.push(VERSION);
    if deflate::unpack(stream, claimed, &mut plain).is_some() && plain.len() == most {
        return Ok(plain.into());
    }
    plain.truncate(1);
    UNPACKER.with_borrow_mut(|zlib| {
        zlib.reset(true);
        let mut rest = stream;
        loop {
            let (in_before, out_before) = (zlib.total_in(), plain.len());
            let status = zlib.decompress_vec(rest, &mut plain, FlushDecompress::None);
            if plain.len() > most {
                return Err(TermError::InflatedTooLarge);
            }
            let consumed = zlib.total_in().saturating_sub(in_before);
            let consumed = usize::try_from(consumed).unwrap_or(usize::MAX);
            rest = rest.get(consumed..).ok_or(TermError::BadCompression)?;
            match status.map_err(|_| TermError::BadCompression)? {
                Status::StreamEnd => return Ok(()),
                _ if plain.len() == plain.capacity() => {
                    // Allow one byte more than declared, to detect an understated size.
                    let left = most.saturating_add(1).saturating_sub(plain.len());
                    plain.reserve_exact(left.min(plain.len()).max(1));
                }
                _ if consumed == 0 && plain.len() == out_before => {
                    return Err(TermError::BadCompression);
                }
                _ => {}
            }
        }
    })?;
    if plain.len() != most {
        return Err(TermError::BadCompression);
    }
    Ok(plain.into())
}
