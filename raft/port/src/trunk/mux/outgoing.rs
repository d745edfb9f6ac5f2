//! A message that waits to be sent, and its division into the frames of a shared trunk.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Buf, BufMut, BytesMut};

use super::repeats::Sent;
use super::{PART_BYTES, WireFrame, WireId};
use crate::connection::OutFrame;
use crate::frame::{self, FrameKind};

#[derive(Debug, Clone)]
pub(crate) struct Outgoing {
    pub(super) frame: WireFrame,
    /// The unsent spans, each of [`PART_BYTES`] at most.
    spans: VecDeque<Range<usize>>,
    /// How much of the body is sent.
    sent: usize,
}

impl From<WireFrame> for Outgoing {
    fn from(frame: WireFrame) -> Self {
        Self::new(frame, &[])
    }
}

impl Outgoing {
    /// `spans` are the parts of the body that other wires may send too.
    ///
    /// # Panics
    /// If they are not in order and within the body.
    pub(crate) fn new(frame: WireFrame, spans: &[Range<usize>]) -> Self {
        let bounds = spans.iter().flat_map(|it| [it.start, it.end]).chain([frame.body.len()]);
        assert!(bounds.is_sorted(), "spans are in order and within the body");
        // Divide a span from its own start, so that all wires divide it alike.
        let divided = spans.iter().flat_map(|span| {
            span.clone().step_by(PART_BYTES).map(|at| at..span.end.min(at + PART_BYTES))
        });
        Self { spans: divided.collect(), frame, sent: 0 }
    }

    /// Appends the next frame. Returns the message unless that was its last.
    pub(super) fn write(
        mut self,
        wire: WireId,
        kept: &mut Sent,
        out: &mut BytesMut,
    ) -> Option<Self> {
        let (body, start) = (&self.frame.body, self.sent);
        let limit = body.len().min(start + PART_BYTES);
        if self.spans.front().is_some_and(|it| it.start < limit) {
            let count = self.spans.partition_point(|it| it.start < limit);
            self.sent = self.spans[count - 1].end;
            let pieces = kept.pieces(body, start..self.sent, self.spans.drain(..count));
            frame::encode_parts(out, FrameKind::Pieces, &wire.to_be_bytes(), &pieces);
        } else if limit < body.len() {
            frame::encode_parts(out, FrameKind::Part, &wire.to_be_bytes(), &body[start..limit]);
            self.sent = limit;
        } else {
            let head = |head: &mut &mut [u8]| {
                head.put_u32(wire);
                head.put_u64(self.frame.seq);
            };
            let mut body = self.frame.body;
            body.advance(start);
            OutFrame::new(FrameKind::Data, head, body).encode(out);
            return None;
        }
        Some(self)
    }
}
