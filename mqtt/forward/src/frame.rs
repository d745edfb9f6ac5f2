//! The frames that carry messages and their outcomes between two nodes, and the records of a spool.

use std::ops::Range;

use bincode::error::DecodeError;
use bincode::serde::Compat;
use bincode::{BorrowDecode, Encode};
use bytes::Bytes;
use spanmq_queue::Outcome;
use spanmq_session::codec::{BURST_REST_MAX, BurstRest};

/// Maximum frame size in bytes, equal to the limit of the cluster port (C3).
const FRAME_BYTES_MAX: usize = 16 << 20;

/// The first byte of a frame.
const FRAME_VERSION: u8 = 2;
/// The first byte of a spool record. All releases have written this format.
const RECORD_VERSION: u8 = 1;

/// One message for another node, or a burst of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Item {
    /// Sequence number of the item's first message. Strictly increasing within a stream.
    pub sequence: u64,
    /// Hash of the publisher's client ID. Order is preserved within a lane.
    pub lane: u64,
    /// Whether to deliver to non-shared subscribers, in addition to `groups`.
    pub plain: bool,
    /// The shared groups, as (group, filter), for which a member on the peer was picked.
    pub groups: Vec<(String, String)>,
    /// Whether a publisher waits for the answer (QoS 1 and 2).
    pub acknowledged: bool,
    /// The encoded message. It may share a buffer with the rest of its batch or frame.
    pub message: Bytes,
    /// The remaining messages of a burst, which take the following sequence numbers.
    pub rest: Option<Box<BurstRest>>,
    /// Whether other homes get the same bytes. Only the sender knows this, and not from its spool.
    pub is_fanned_out: bool,
}

impl Item {
    /// The number of messages in this item.
    #[must_use]
    pub fn messages(&self) -> usize {
        1 + self.rest.as_ref().map_or(0, |rest| rest.count as usize)
    }

    /// The sequence numbers of the item's messages.
    #[must_use]
    pub fn sequences(&self) -> Range<u64> {
        self.sequence..self.sequence.saturating_add(self.messages() as u64)
    }

    /// The encoded size of the item's messages in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.message.len() + self.rest.as_ref().map_or(0, |rest| rest.bytes.len())
    }

    /// The bytes that this item counts against the size limit of the outbound queue. For a burst,
    /// it is an upper bound on the size of its messages once they are split into single items.
    #[must_use]
    pub fn weight(&self) -> usize {
        let first = self.message.len();
        first + self.rest.as_ref().map_or(0, |rest| rest.records_bytes_max(first))
    }
}

/// A range of sequence numbers, and the outcome of those messages at the destination.
pub type RangeOutcome = (Range<u64>, Outcome);

/// Appends an answer, or merges it into the last one if that is adjacent and has the same outcome.
pub fn push_answer(answers: &mut Vec<RangeOutcome>, (sequences, outcome): RangeOutcome) {
    match answers.last_mut() {
        Some((last, same)) if last.end == sequences.start && *same == outcome => {
            last.end = sequences.end;
        }
        _ => answers.push((sequences, outcome)),
    }
}

/// One frame of the message protocol between peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// Messages from the publisher's node to the destination node.
    Items {
        /// ID of the sender's outbound queue, to which the sequence numbers belong. It changes when
        /// the sender has lost that queue's state.
        stream: u64,
        /// The items, ordered by sequence number.
        items: Vec<Item>,
    },
    /// Outcomes from the destination node back to the sender, in any order.
    Answers {
        /// ID of the sending queue that the outcomes belong to.
        stream: u64,
        /// The outcomes by range. The messages of a burst are always answered together.
        outcomes: Vec<RangeOutcome>,
    },
}

/// The serialized form of a frame or a spool record.
#[derive(Encode, BorrowDecode)]
enum Written<I> {
    Items(u64, Vec<I>),
    Answers(u64, Vec<RangeAnswer>),
}

/// The fields of an [`Item`] up to `message`, which is the whole item in a spool record.
type Single<'a, G> = (u64, u64, bool, G, bool, &'a [u8]);
/// A serialized item, plus the count and bytes of the remaining messages if it is a burst.
type Burst<'a, G> = (Single<'a, G>, Option<(u32, &'a [u8])>);
/// A serialized answer: first sequence number, message count and outcome.
type RangeAnswer = (u64, u64, Compat<Outcome>);

type Groups = Vec<(String, String)>;

/// Why a frame could not be decoded.
#[derive(Debug, thiserror::Error)]
pub enum BadFrame {
    /// The frame has another format version.
    #[error("the frame from the peer has format version {0} instead of {FRAME_VERSION}")]
    Version(u8),
    /// The frame is truncated, too long or otherwise malformed.
    #[error("the frame from the peer is truncated or malformed")]
    Garbage(#[source] Box<DecodeError>),
    /// A burst claims more messages than any sender writes.
    #[error("a burst with {0} more messages; the limit is {BURST_REST_MAX}")]
    Burst(u32),
    /// The frame has no bytes.
    #[error("the frame from the peer is empty")]
    Empty,
}

impl Frame {
    /// Encodes the frame.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.encode_marking(drop)
    }

    /// Like [`Self::encode`], and tells `mark` where the messages of the items that are
    /// [fanned out](Item::is_fanned_out) lie.
    pub fn encode_marking(&self, mut mark: impl FnMut(Range<usize>)) -> Vec<u8> {
        let mut out = Vec::with_capacity(match self {
            Self::Items { items, .. } => items.iter().map(|item| item.bytes() + 40).sum(),
            Self::Answers { outcomes, .. } => (outcomes.len() + 1) * 16,
        });
        out.push(FRAME_VERSION);
        match self {
            Self::Items { stream, items } => {
                // The same bytes as `Written::Items`, piece by piece.
                out = write(&(0_u32, *stream, items.len()), out);
                for item in items {
                    let (first, rest) = burst(item);
                    out = write(&first, out);
                    if item.is_fanned_out {
                        mark(out.len() - item.message.len()..out.len());
                    }
                    out = write(&rest, out);
                    if let Some((_, rest)) = rest.filter(|_| item.is_fanned_out) {
                        mark(out.len() - rest.len()..out.len());
                    }
                }
                out
            }
            Self::Answers { stream, outcomes } => {
                let whole =
                    |(it, outcome): &RangeOutcome| (it.start, it.end - it.start, Compat(*outcome));
                let answers = outcomes.iter().map(whole).collect();
                write(&Written::<()>::Answers(*stream, answers), out)
            }
        }
    }

    /// Decodes one frame. Its messages point into `bytes` and are not copied.
    ///
    /// # Errors
    /// [`BadFrame`] for anything that [`Frame::encode`] does not write.
    pub fn decode(bytes: &Bytes) -> Result<Self, BadFrame> {
        match bytes.split_first().ok_or(BadFrame::Empty)? {
            (&FRAME_VERSION, body) => read(body, |burst| item(bytes, burst)),
            (&version, _) => Err(BadFrame::Version(version)),
        }
    }
}

/// Encodes the spool record of an item of the queue `stream`.
///
/// # Panics
/// If the item is a burst, whose further messages would be lost.
#[must_use]
pub fn encode_record(stream: u64, item: &Item) -> Vec<u8> {
    assert!(item.rest.is_none(), "bursts are split before they are spooled");
    let mut out = Vec::with_capacity(item.bytes() + 40);
    out.push(RECORD_VERSION);
    write(&Written::Items(stream, vec![single(item)]), out)
}

/// Decodes a spool record into its stream and items. `None` if it is malformed.
#[must_use]
pub fn decode_record(bytes: &Bytes) -> Option<(u64, Vec<Item>)> {
    let body = bytes.strip_prefix(&[RECORD_VERSION])?;
    match read(body, |single: Single<'_, Groups>| item(bytes, (single, None))).ok()? {
        Frame::Items { stream, items } => Some((stream, items)),
        Frame::Answers { .. } => None,
    }
}

#[inline]
fn single(item: &Item) -> Single<'_, &Groups> {
    (item.sequence, item.lane, item.plain, &item.groups, item.acknowledged, &item.message)
}

#[inline]
fn burst(item: &Item) -> Burst<'_, &Groups> {
    (single(item), item.rest.as_ref().map(|rest| (rest.count, &rest.bytes[..])))
}

#[inline]
fn item(frame: &Bytes, (single, rest): Burst<'_, Groups>) -> Result<Item, BadFrame> {
    let (sequence, lane, plain, groups, acknowledged, message) = single;
    let rest = match rest {
        Some((count, _)) if count > BURST_REST_MAX => return Err(BadFrame::Burst(count)),
        Some((count, bytes)) => Some(Box::new(BurstRest { count, bytes: frame.slice_ref(bytes) })),
        None => None,
    };
    let message = frame.slice_ref(message);
    Ok(Item { sequence, lane, plain, groups, acknowledged, message, rest, is_fanned_out: false })
}

fn write(frame: &impl Encode, mut out: Vec<u8>) -> Vec<u8> {
    let written = bincode::encode_into_std_write(frame, &mut out, bincode::config::standard());
    written.expect("a Vec takes all bytes and every field has an encoding");
    out
}

fn read<'a, I: BorrowDecode<'a, ()>>(
    body: &'a [u8],
    item: impl Fn(I) -> Result<Item, BadFrame>,
) -> Result<Frame, BadFrame> {
    let config = bincode::config::standard().with_limit::<FRAME_BYTES_MAX>();
    let (frame, _) = bincode::borrow_decode_from_slice(body, config)
        .map_err(|error| BadFrame::Garbage(Box::new(error)))?;
    Ok(match frame {
        Written::Items(stream, written) => {
            let mut items = Vec::with_capacity(written.len());
            for written in written {
                items.push(item(written)?);
            }
            Frame::Items { stream, items }
        }
        Written::Answers(stream, written) => {
            let mut outcomes = Vec::new();
            for (first, count, Compat(outcome)) in written {
                push_answer(&mut outcomes, (first..first.saturating_add(count), outcome));
            }
            Frame::Answers { stream, outcomes }
        }
    })
}
