//! What travels on a wire between two nodes.

use bincode::de::BorrowDecoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::serde::Compat;
use bincode::{BorrowDecode, Encode};
use bytes::Bytes;
use spanmq_queue::Outcome;

/// Version of the frames below; the first byte of each.
const VERSION: u8 = 1;
/// Largest frame, in bytes; the cluster port's own cap (C3).
const FRAME_BYTES_MAX: usize = 16 << 20;

/// One message for another node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(test, derive(serde::Serialize))]
pub struct Item {
    /// Grows by at least one from item to item of a stream.
    pub sequence: u64,
    /// The same for all that a client publishes; order is kept within it.
    pub lane: u64,
    /// Whether plain subscribers are meant, beside `groups`.
    pub plain: bool,
    /// Shared groups of which a member there was picked: (group, filter).
    pub groups: Vec<(String, String)>,
    /// Whether a publisher waits for the answer (QoS 1 and 2).
    pub acknowledged: bool,
    /// The encoded message. It may share its memory with the rest of its batch or frame.
    pub message: Bytes,
}

/// One frame.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(test, derive(serde::Serialize))]
pub enum Frame {
    /// From the publisher's node.
    Items {
        /// Number of the sending queue; a new one when the sender lost its memory.
        stream: u64,
        /// In order.
        items: Vec<Item>,
    },
    /// Back from the destination, in any order.
    Answers {
        /// The stream they belong to.
        stream: u64,
        /// (sequence, outcome).
        outcomes: Vec<(u64, Outcome)>,
    },
}

/// A frame as it is read. bincode's own traits write the same bytes as serde's, and can borrow.
#[derive(BorrowDecode)]
#[bincode(decode_context = "Bytes")]
enum Decoded {
    Items(u64, Vec<Item>),
    Answers(u64, Compat<Vec<(u64, Outcome)>>),
}

/// The context is the frame that is read.
impl<'a> BorrowDecode<'a, Bytes> for Item {
    #[inline]
    fn borrow_decode<D: BorrowDecoder<'a, Context = Bytes>>(
        decoder: &mut D,
    ) -> Result<Self, DecodeError> {
        let (sequence, lane, plain, groups, acknowledged, message) =
            BorrowDecode::borrow_decode(decoder)?;
        let message = decoder.context().slice_ref(message);
        Ok(Self { sequence, lane, plain, groups, acknowledged, message })
    }
}

impl Encode for Item {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { sequence, lane, plain, groups, acknowledged, message } = self;
        (sequence, lane, plain, groups, acknowledged, &message[..]).encode(encoder)
    }
}

/// A frame that cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BadFrame {
    /// Written by a build with another format.
    #[error("frame version {0}; this build reads version {VERSION}: upgrade all nodes")]
    Version(u8),
    /// Cut off, too long or not a frame at all.
    #[error("not a forward frame")]
    Garbage(#[source] Box<DecodeError>),
    /// Nothing at all.
    #[error("an empty frame")]
    Empty,
}

impl Frame {
    /// Bytes for the wire.
    ///
    /// # Panics
    /// Never: writing into memory does not fail and every field has an encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(match self {
            Self::Items { items, .. } => items.iter().map(|item| item.message.len() + 32).sum(),
            Self::Answers { outcomes, .. } => outcomes.len() * 12,
        });
        out.push(VERSION);
        let config = bincode::config::standard();
        let written = match self {
            Self::Items { stream, items } => {
                bincode::encode_into_std_write((0_u32, stream, items), &mut out, config)
            }
            Self::Answers { stream, outcomes } => {
                bincode::encode_into_std_write((1_u32, stream, Compat(outcomes)), &mut out, config)
            }
        };
        written.expect("a Vec takes all bytes and every field has an encoding");
        out
    }

    /// Reads one frame. Its messages share the memory of `bytes`.
    ///
    /// # Errors
    /// [`BadFrame`] for anything that [`Frame::encode`] of this version does not write.
    pub fn decode(bytes: &Bytes) -> Result<Self, BadFrame> {
        let (version, body) = bytes.split_first().ok_or(BadFrame::Empty)?;
        if *version != VERSION {
            return Err(BadFrame::Version(*version));
        }
        let config = bincode::config::standard().with_limit::<FRAME_BYTES_MAX>();
        let (frame, _) =
            bincode::borrow_decode_from_slice_with_context(body, config, bytes.clone())
                .map_err(|error| BadFrame::Garbage(Box::new(error)))?;
        Ok(match frame {
            Decoded::Items(stream, items) => Self::Items { stream, items },
            Decoded::Answers(stream, Compat(outcomes)) => Self::Answers { stream, outcomes },
        })
    }
}
