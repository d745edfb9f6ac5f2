//! Erlang external term format, the part that cluster links use (docs/dev/link-protocol.md#encoding).
//!
//! Decodes untrusted bytes into a [`Term`] within [`DecodeLimits`], and encodes outgoing payloads.
//! [`crate::message`] interprets the terms.
//!
//! *Invariants*: no input causes a panic, an out-of-bounds index, recursion beyond the depth limit,
//! or allocation of more than a fixed multiple of its size. Atoms are compared, never interned.
#![deny(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::arithmetic_side_effects
)]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic))]

mod atom;
mod compress;
mod decode;
// Arithmetic and indices in `deflate` are bounded by its input size, so only a bug in the encoder,
// never untrusted input, could make an index fail.
#[allow(clippy::indexing_slicing, clippy::arithmetic_side_effects)]
mod deflate;
mod encode;
#[cfg(test)]
mod tests;

pub use atom::{Atom, AtomText};
pub use compress::{compress_when_smaller, unwrap_payload};
pub use decode::{Decoded, decode};
pub use encode::Encoder;

/// Resource limits for decoding one payload (K2, K3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecodeLimits {
    /// Deepest nesting of tuples, lists and maps. Default: 16.
    pub depth: usize,
    /// Maximum number of terms in one payload. Default: 65,536, enough for 10,000 routes.
    pub terms: usize,
    /// Bytes a compressed payload may inflate to. Default: 1 MiB + 64 KiB.
    pub inflated_bytes: usize,
}

/// Bytes by which an inflated payload may exceed the link's message size limit (K3).
pub const INFLATE_HEADROOM_BYTES: usize = 64 * 1024;

impl DecodeLimits {
    /// Limits for incoming route batches. EMQX limits a batch only by its number of routes, and a
    /// few thousand long filters inflate to several MiB.
    #[must_use]
    pub fn for_routes() -> DecodeLimits {
        DecodeLimits { inflated_bytes: 16 << 20, ..DecodeLimits::default() }
    }

    /// Limits for a link whose largest message has `message_bytes` bytes.
    pub fn for_message_limit(message_bytes: usize) -> DecodeLimits {
        DecodeLimits {
            inflated_bytes: message_bytes.saturating_add(INFLATE_HEADROOM_BYTES),
            ..DecodeLimits::default()
        }
    }
}

impl Default for DecodeLimits {
    fn default() -> Self {
        DecodeLimits {
            depth: 16,
            terms: 65_536,
            inflated_bytes: 1024 * 1024 + INFLATE_HEADROOM_BYTES,
        }
    }
}

/// One decoded term. Binaries borrow from the payload.
#[derive(Debug, Clone, PartialEq)]
pub enum Term<'a> {
    Int(i64),
    Float(f64),
    Atom(AtomText<'a>),
    Binary(&'a [u8]),
    /// A list of small integers in its short form (tag 107).
    ByteList(&'a [u8]),
    Tuple(Vec<Term<'a>>),
    List(Vec<Term<'a>>),
    /// Key-value pairs in the order received. With duplicate keys, the last one wins.
    Map(Vec<(Term<'a>, Term<'a>)>),
    /// A well-formed term of a type that no field of the protocol has, such as a function. It may
    /// occur in a field that is not read (W-51).
    Opaque,
}

/// Why a payload is not a term we accept.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TermError {
    #[error("the payload is empty")]
    Empty,
    #[error("the payload does not begin with the term format version 131")]
    BadVersion,
    #[error("the payload ends in the middle of a term")]
    Truncated,
    #[error("term tag {0} is not accepted")]
    UnsupportedTag(u8),
    #[error("an atom is not valid text")]
    BadAtom,
    #[error("an integer has an invalid sign")]
    BadSign,
    #[error("a float is not finite or not readable")]
    BadFloat,
    #[error("terms are nested deeper than the limit")]
    TooDeep,
    #[error("the payload holds more terms than the limit")]
    TooManyTerms,
    #[error("a collection claims more elements than the payload has bytes")]
    CountBeyondInput,
    #[error("the compressed payload is larger than the limit")]
    InflatedTooLarge,
    #[error("the compressed payload is damaged")]
    BadCompression,
}
