//! What travels on a wire between two nodes.

use std::ops::Range;

use bincode::error::DecodeError;
use bincode::serde::Compat;
use bincode::{BorrowDecode, Encode};
use bytes::Bytes;
use spanmq_queue::Outcome;
use spanmq_session::codec::{BURST_REST_MAX, BurstRest};

/// Largest frame, in bytes; the cluster port's own cap (C3).
const FRAME_BYTES_MAX: usize = 16 << 20;

/// The form of a frame, and its first byte.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Version {
    /// An item and an answer for each message. All releases read it, and spools have it.
    #[default]
    Singles = 1,
    /// Items may be bursts, and answers are for ranges.
    Bursts = 2,
}

impl Version {
    /// The newest that a peer reads, by the protocol of its cluster port.
    #[must_use]
    pub fn for_protocol(protocol: u16) -> Self {
        if protocol < 2 { Self::Singles } else { Self::Bursts }
    }
}

/// One message for another node, or a burst of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Item {
    /// Of its first message. Grows by at least one from message to message of a stream.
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
    /// The other messages, if it is a burst. They have the next sequence numbers.
    pub rest: Option<Box<BurstRest>>,
}

impl Item {
    /// How many messages it has.
    #[must_use]
    pub fn messages(&self) -> usize {
        1 + self.rest.as_ref().map_or(0, |rest| rest.count as usize)
    }

    /// Their sequence numbers.
    #[must_use]
    pub fn sequences(&self) -> Range<u64> {
        self.sequence..self.sequence.saturating_add(self.messages() as u64)
    }

    /// Their bytes, as they travel.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.message.len() + self.rest.as_ref().map_or(0, |rest| rest.bytes.len())
    }

    /// The bytes that the sender's queue counts: enough to split it at any time.
    #[must_use]
    pub fn weight(&self) -> usize {
        let first = self.message.len();
        first + self.rest.as_ref().map_or(0, |rest| rest.records_bytes_max(first))
    }
}

/// What became of the messages with some sequence numbers.
pub type Answer = (Range<u64>, Outcome);

/// Appends an answer, as part of the last one if it continues that.
pub fn push_answer(answers: &mut Vec<Answer>, (sequences, outcome): Answer) {
    match answers.last_mut() {
        Some((last, same)) if last.end == sequences.start && *same == outcome => {
            last.end = sequences.end;
        }
        _ => answers.push((sequences, outcome)),
    }
}

/// One frame.
#[derive(Debug, Clone, PartialEq, Eq)]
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
        /// None is for a part of a burst without the others.
        outcomes: Vec<Answer>,
    },
}

/// A frame as it is written, by the forms of an item and an answer in its version.
#[derive(Encode, BorrowDecode)]
enum Written<I, A> {
    Items(u64, Vec<I>),
    Answers(u64, Vec<A>),
}

/// The fields of an [`Item`] up to `message`: all that it has in [`Version::Singles`].
type Single<'a, G> = (u64, u64, bool, G, bool, &'a [u8]);
type SingleAnswer = (u64, Compat<Outcome>);
/// With count and bytes of the rest.
type Burst<'a, G> = (Single<'a, G>, Option<(u32, &'a [u8])>);
/// With the first sequence number and a count.
type RangeAnswer = (u64, u64, Compat<Outcome>);

type Groups = Vec<(String, String)>;

/// A frame that cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BadFrame {
    /// Written by a build with another format.
    #[error("frame version {0}; this build reads versions 1 and 2: upgrade all nodes")]
    Version(u8),
    /// Cut off, too long or not a frame at all.
    #[error("not a forward frame")]
    Garbage(#[source] Box<DecodeError>),
    /// Nobody writes so many.
    #[error("a burst with {0} more messages; the limit is {BURST_REST_MAX}")]
    Burst(u32),
    /// Nothing at all.
    #[error("an empty frame")]
    Empty,
}

impl Frame {
    /// Bytes for the wire.
    ///
    /// # Panics
    /// With a burst in [`Version::Singles`], which would lose messages.
    #[must_use]
    pub fn encode(&self, version: Version) -> Vec<u8> {
        let mut out = Vec::with_capacity(match self {
            Self::Items { items, .. } => items.iter().map(|item| item.bytes() + 40).sum(),
            Self::Answers { outcomes, .. } => (outcomes.len() + 1) * 16,
        });
        out.push(version as u8);
        match (self, version) {
            (Self::Items { stream, items }, Version::Singles) => {
                assert!(items.iter().all(|item| item.rest.is_none()), "bursts are split first");
                write(&Written::<_, ()>::Items(*stream, items.iter().map(single).collect()), out)
            }
            (Self::Items { stream, items }, Version::Bursts) => {
                write(&Written::<_, ()>::Items(*stream, items.iter().map(burst).collect()), out)
            }
            (Self::Answers { stream, outcomes }, Version::Singles) => {
                let each = |(range, outcome): Answer| range.map(move |it| (it, Compat(outcome)));
                let answers = outcomes.iter().cloned().flat_map(each).collect();
                write(&Written::<(), SingleAnswer>::Answers(*stream, answers), out)
            }
            (Self::Answers { stream, outcomes }, Version::Bursts) => {
                let whole =
                    |(it, outcome): &Answer| (it.start, it.end - it.start, Compat(*outcome));
                let answers = outcomes.iter().map(whole).collect();
                write(&Written::<(), RangeAnswer>::Answers(*stream, answers), out)
            }
        }
    }

    /// Reads one frame. Its messages share the memory of `bytes`.
    ///
    /// # Errors
    /// [`BadFrame`] for anything that [`Frame::encode`] does not write.
    pub fn decode(bytes: &Bytes) -> Result<(Self, Version), BadFrame> {
        match bytes.split_first().ok_or(BadFrame::Empty)? {
            (1, body) => {
                let item = |single: Single<'_, Groups>| item(bytes, (single, None));
                let answer = |(sequence, outcome): SingleAnswer| (sequence, 1, outcome);
                Ok((read(body, item, answer)?, Version::Singles))
            }
            (2, body) => Ok((read(body, |burst| item(bytes, burst), |it| it)?, Version::Bursts)),
            (version, _) => Err(BadFrame::Version(*version)),
        }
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
    Ok(Item { sequence, lane, plain, groups, acknowledged, message, rest })
}

fn write(frame: &impl Encode, mut out: Vec<u8>) -> Vec<u8> {
    let written = bincode::encode_into_std_write(frame, &mut out, bincode::config::standard());
    written.expect("a Vec takes all bytes and every field has an encoding");
    out
}

fn read<'a, I: BorrowDecode<'a, ()>, A: BorrowDecode<'a, ()>>(
    body: &'a [u8],
    item: impl Fn(I) -> Result<Item, BadFrame>,
    answer: impl Fn(A) -> RangeAnswer,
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
            for (first, count, Compat(outcome)) in written.into_iter().map(answer) {
                push_answer(&mut outcomes, (first..first.saturating_add(count), outcome));
            }
            Frame::Answers { stream, outcomes }
        }
    })
}
