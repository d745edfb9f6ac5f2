//! Lets bytes that several wires send cross their trunk once (decision 64). Does no I/O.
//!
//! A sender marks the *spans* of a message that other wires may send too. Both ends of the trunk keep the
//! latest spans, in the order of the trunk, and a later copy is replaced by its number. The body of a
//! `Pieces` frame is a sequence of these:
//!
//! | tag (`u8`) | then | meaning |
//! |---|---|---|
//! | 0 | `u32` length, bytes | Append the bytes to the wire's message. |
//! | 1 | `u32` length, bytes | The same, and keep them under the next number. |
//! | 2 | `u32` number | Append the kept bytes. |

use std::collections::{HashMap, VecDeque};
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// How much each end keeps. Both forget the same spans, so it is part of the protocol.
const KEPT_BYTES: usize = 4 << 20;
/// What a kept span costs besides its bytes.
const SPAN_BYTES: usize = 128;

const PLAIN: u8 = 0;
const KEEP: u8 = 1;
const REPEAT: u8 = 2;

/// The latest spans of one direction of a trunk.
#[derive(Default)]
pub(super) struct Kept {
    spans: VecDeque<Bytes>,
    /// The number of the first of `spans`. Numbers wrap around.
    first: u32,
    cost: usize,
}

impl Kept {
    /// Keeps a copy of a span, which does not pin the frame around it. Returns it with its number.
    fn push(&mut self, span: &[u8], mut forget: impl FnMut(Bytes)) -> (Bytes, u32) {
        self.cost += span.len() + SPAN_BYTES;
        while self.cost > KEPT_BYTES
            && let Some(oldest) = self.spans.pop_front()
        {
            self.cost -= oldest.len() + SPAN_BYTES;
            self.first = self.first.wrapping_add(1);
            forget(oldest);
        }
        let (span, number) =
            (Bytes::copy_from_slice(span), self.first.wrapping_add(self.spans.len() as u32));
        self.spans.push_back(span.clone());
        (span, number)
    }

    /// Passes the bytes that a `Pieces` frame stands for to `append`. `None` if the frame is
    /// malformed, or if `append` returns false.
    pub(super) fn expand(
        &mut self,
        mut pieces: &[u8],
        mut append: impl FnMut(&[u8]) -> bool,
    ) -> Option<()> {
        while let Ok(tag) = pieces.try_get_u8() {
            let value = pieces.try_get_u32().ok()?;
            let is_taken = match tag {
                PLAIN => append(pieces.split_off(..value as usize)?),
                KEEP => append(&self.push(pieces.split_off(..value as usize)?, drop).0),
                REPEAT => append(self.spans.get(value.wrapping_sub(self.first) as usize)?),
                _ => false,
            };
            is_taken.then_some(())?;
        }
        Some(())
    }
}

/// The sending end's [`Kept`], with an index by content.
#[derive(Default)]
pub(super) struct Sent {
    kept: Kept,
    numbers: HashMap<Bytes, u32>,
    /// The bytes that numbers have replaced since the trunk last reset this.
    pub(super) saved: usize,
}

impl Sent {
    /// Returns the body of a `Pieces` frame for the `part` of a message. `spans` are in order, and
    /// within that part.
    pub(super) fn pieces(
        &mut self,
        message: &[u8],
        part: Range<usize>,
        spans: impl Iterator<Item = Range<usize>>,
    ) -> BytesMut {
        let (mut out, mut at) = (BytesMut::new(), part.start);
        for span in spans {
            put(&mut out, PLAIN, &message[at..span.start]);
            at = span.end;
            let span = &message[span];
            if let Some(number) = self.numbers.get(span) {
                out.put_u8(REPEAT);
                out.put_u32(*number);
                self.saved += span.len();
            } else {
                put(&mut out, KEEP, span);
                let (span, number) = self.kept.push(span, |old| _ = self.numbers.remove(&old));
                self.numbers.insert(span, number);
            }
        }
        put(&mut out, PLAIN, &message[at..part.end]);
        out
    }
}

fn put(out: &mut BytesMut, tag: u8, bytes: &[u8]) {
    if tag == KEEP || !bytes.is_empty() {
        out.put_u8(tag);
        out.put_u32(u32::try_from(bytes.len()).expect("a frame is smaller than 4 GiB"));
        out.put_slice(bytes);
    }
}
