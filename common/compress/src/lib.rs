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
/// The most that one carrier holds, once inflated.
pub const CHUNK_BYTES: usize = 32 * 1024;

/// PUBLISH at QoS 0.
const FIRST: u8 = 0x30;
/// The topic, and an empty list of properties.
const HEAD: [u8; 5] = [0, 2, b'$', b'z', 0];
/// Ends every flush of a deflate stream, so it is not sent.
const FLUSH_END: [u8; 4] = [0, 0, 0xff, 0xff];

/// How much both sides compress. The client chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// Up to a rate that takes little CPU.
    Limited = 1,
    /// Everything that shrinks.
    Unlimited = 2,
}

/// What the first packet after CONNACK says about the offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// Too few bytes have arrived to tell.
    Incomplete,
    /// It is an ordinary packet.
    Declined,
    /// It is this effort's [`Effort::acceptance`].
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

impl Answer {
    /// Takes an acceptance off `input`, and nothing else.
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
