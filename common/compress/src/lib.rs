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

/// The CONNACK user property with which a server offers compression.
pub const OFFER: (&str, &str) = ("spanmq-compression", "deflate");
/// Maximum uncompressed size of the data in one carrier, a PUBLISH that holds compressed packets.
pub const CHUNK_BYTES: usize = 32 * 1024;

/// First byte of a carrier, the packet that holds compressed data: PUBLISH at QoS 0.
const FIRST: u8 = 0x30;
/// Variable header of a PUBLISH that holds compressed data: the topic `$z` and no properties.
const HEAD: [u8; 5] = [0, 2, b'$', b'z', 0];
/// The bytes that end every deflate flush. The sender strips them and the receiver adds them back.
const FLUSH_END: [u8; 4] = [0, 0, 0xff, 0xff];

/// How much both sides compress. The client chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// Compress only as many bytes per second as take little CPU, and send the rest uncompressed.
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
    /// The client accepted compression at this level, with an [`Effort::acceptance`] packet.
    Accepted(Effort),
}

impl Effort {
    /// The packet with which a client accepts the server's compression offer at this level.
    #[must_use]
    pub fn acceptance(self) -> [u8; 8] {
        let [a, b, c, d, e] = HEAD;
        [FIRST, 6, a, b, c, d, e, self as u8]
    }
}

impl OfferResponse {
    /// Reads the client's response to the compression offer. Consumes only an acceptance packet.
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
