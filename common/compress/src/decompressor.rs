//! The receiving side of compression: turns a mix of plain MQTT packets and carriers (packets that
//! hold compressed data) into plain packets.

use flate2::{Decompress, FlushDecompress, Status};

use crate::{CHUNK_BYTES, FIRST, FLUSH_END, HEAD};

const CARRIER_BYTES_MAX: usize = 2 * CHUNK_BYTES;

/// The compressed stream is invalid and cannot be read any further.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a compressed packet is damaged or too large")]
pub struct Damaged;

/// Decompresses the incoming packets of one connection. Allocates about 50 kB on first use.
#[derive(Debug, Default)]
pub struct Decompressor {
    stream: Option<Decompress>,
    /// Remaining bytes of the current uncompressed packet, which are copied through unchanged.
    passing: usize,
}

impl Decompressor {
    /// Consumes bytes from `input` and appends their uncompressed form to `out`. One call appends
    /// less than twice [`CHUNK_BYTES`] and may stop in the middle of a packet. An incomplete
    /// carrier is left in `input`.
    ///
    /// # Errors
    /// [`Damaged`], but only after all data before the damage has been returned.
    pub fn read(&mut self, input: &mut &[u8], out: &mut Vec<u8>) -> Result<(), Damaged> {
        let (start, end) = (out.len(), out.len() + CHUNK_BYTES);
        while out.len() < end && !input.is_empty() {
            if self.passing > 0 {
                let (passed, rest) =
                    input.split_at(self.passing.min(input.len()).min(end - out.len()));
                out.extend_from_slice(passed);
                (*input, self.passing) = (rest, self.passing - passed.len());
                continue;
            }
            match next(input) {
                Ok(Next::Packet(bytes)) => self.passing = bytes,
                Ok(Next::Incomplete) => break,
                _ if out.len() > start => break,
                // Inflate only one compressed packet per call. Such a packet may produce no output,
                // so limiting the output size alone would not limit the work.
                Ok(Next::Carrier { payload, rest }) => {
                    self.inflate(payload, out)?;
                    *input = rest;
                    break;
                }
                Err(damaged) => return Err(damaged),
            }
        }
        Ok(())
    }

    fn inflate(&mut self, payload: &[u8], out: &mut Vec<u8>) -> Result<(), Damaged> {
        let stream = self.stream.get_or_insert_with(|| Decompress::new(false));
        let (read, written) = (stream.total_in(), stream.total_out());
        let (input, mut inflated) = ([payload, &FLUSH_END].concat(), vec![0; CHUNK_BYTES + 1]);
        let status =
            stream.decompress(&input, &mut inflated, FlushDecompress::Sync).map_err(|_| Damaged)?;
        inflated.truncate((stream.total_out() - written) as usize);
        let is_whole =
            stream.total_in() - read == input.len() as u64 && inflated.len() <= CHUNK_BYTES;
        if !is_whole || status == Status::StreamEnd {
            return Err(Damaged);
        }
        out.extend_from_slice(&inflated);
        Ok(())
    }
}

enum Next<'a> {
    Incomplete,
    /// An uncompressed packet of this many bytes.
    Packet(usize),
    Carrier {
        payload: &'a [u8],
        rest: &'a [u8],
    },
}

fn next(input: &[u8]) -> Result<Next<'_>, Damaged> {
    let Some((first, after)) = input.split_first() else { return Ok(Next::Incomplete) };
    let Some(last) = after.iter().take(4).position(|byte| byte & 0x80 == 0) else {
        return if after.len() < 4 { Ok(Next::Incomplete) } else { Err(Damaged) };
    };
    let (length, after) = after.split_at(last + 1);
    let remaining = length.iter().rfold(0, |value, byte| value << 7 | usize::from(byte & 0x7f));
    let may_carry =
        *first == FIRST && remaining >= HEAD.len() && after.iter().zip(HEAD).all(|(a, b)| *a == b);
    match after.split_at_checked(remaining) {
        _ if !may_carry => Ok(Next::Packet(1 + length.len() + remaining)),
        _ if after.len() < HEAD.len() => Ok(Next::Incomplete),
        _ if remaining > CARRIER_BYTES_MAX => Err(Damaged),
        Some((body, rest)) => Ok(Next::Carrier { payload: body.split_at(HEAD.len()).1, rest }),
        None => Ok(Next::Incomplete),
    }
}
