//! Compression across the MQTT packets of a connection between two SpanMQ clusters (decision 32).
//!
//! The server makes an [`OFFER`] in CONNACK, and the client accepts it with its next packet. From then on, each
//! side may replace whole packets with *carriers*: PUBLISH packets to `$z` with the next part of one deflate
//! stream. Other packets stay as they are, so not compressing costs nothing.
//!
//! *Invariants*: a [`Decompressor`] yields exactly what was given to the [`Compressor`]; no carrier inflates to
//! more than [`CHUNK_BYTES`].
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod compressor;
mod decompressor;
#[cfg(test)]
mod tests;

pub use compressor::Compressor;
pub use decompressor::{Damaged, Decompressor};

/// User property of a CONNACK.
pub const OFFER: (&str, &str) = ("spanmq-compression", "deflate");
/// Maximum uncompressed size of the data in one carrier packet.
pub const CHUNK_BYTES: usize = 32 * 1024;

/// First byte of a carrier packet: PUBLISH at QoS 0.
const FIRST: u8 = 0x30;
/// Variable header of a carrier packet: the topic `$z` and an empty property list.
const HEAD: [u8; 5] = [0, 2, b'$', b'z', 0];
/// Ends every flush of a deflate stream, so it is not sent.
const FLUSH_END: [u8; 4] = [0, 0, 0xff, 0xff];

/// How much both sides compress. The client chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// Compress only up to a byte rate that takes little CPU.
    Limited = 1,
    /// Compress all compressible data, without a rate limit.
    Unlimited = 2,
}

/// The client's response to the compression offer, read from its first packet after CONNACK.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OfferResponse {
    /// Too few bytes have arrived to decide.
    Incomplete,
    /// The client sent an ordinary packet, so the connection stays uncompressed.
    Declined,
    /// The client sent the [`Effort::acceptance`] packet of this effort.
    Accepted(Effort),
}

impl Effort {
    /// The packet that accepts the offer.
    #[must_use]
    pub fn acceptance(self) -> [u8; 8] {
        let [a, b, c, d, e] = HEAD;
        [FIRST, 6, a, b, c, d, e, self as u8]
    }
}

impl OfferResponse {
    /// Reads the response from `input`. Bytes are consumed only if they are an acceptance.
    pub fn take(input: &mut &[u8]) -> Self {
        for effort in [Effort::Limited, Effort::Unlimited] {
            if let Some(rest) = input.strip_prefix(&effort.acceptance()) {
                *input = rest;
                return Self::Accepted(effort);
            }
        }
        if Effort::Limited.acceptance().starts_with(input) {
            Self::Incomplete
        } else {
            Self::Declined
        }
    }
}
