//! The format of a connection with a single wire, which nodes before protocol version 3 (0.3.0 and
//! older) use for each of theirs. A wire within one process uses it too.
//!
//! The connection is the wire: they open and close together, and a full queue stops the reading. The
//! dialler sends `Wire` frames and the acceptor `Ack` frames, each a `u64` sequence number and a body.

use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};

use super::{End, Mux, Role, WireFrame, WireId};
use crate::frame::{self, Frame, FrameError, FrameKind};

/// The number of the only wire.
pub(super) const WIRE: WireId = 0;

fn kind_of(is_dialler: bool) -> FrameKind {
    if is_dialler { FrameKind::Wire } else { FrameKind::Ack }
}

pub(super) fn write_next(role: Role, end: &mut End, out: &mut BytesMut) {
    if let Some(WireFrame { seq, body }) = end.outgoing.pop().map(|it| it.frame) {
        frame::encode_parts(out, kind_of(role.is_dialler), &seq.to_be_bytes(), &body);
    }
}

pub(super) fn decode(role: Role, Frame { kind, mut body }: Frame) -> Result<WireFrame, FrameError> {
    if kind != kind_of(!role.is_dialler) {
        return Err(FrameError::Unexpected { found: kind.name() });
    }
    let seq = body.try_get_u64().map_err(|_| FrameError::Body { kind: kind.name() })?;
    Ok(WireFrame { seq, body })
}

impl Mux {
    /// Waits until the only wire's queue takes another message.
    pub(crate) fn poll_receivable(&mut self, cx: &Context<'_>) -> Poll<()> {
        let is_full = |End { incoming: queue, .. }: &End| {
            queue.frames.len() >= self.frames_max || queue.bytes >= self.bytes_max.max(1)
        };
        if self.wires.get(&WIRE).is_some_and(is_full) {
            self.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Whether the connection must close, because its only wire has.
    pub(crate) fn is_finished(&self) -> bool {
        !self.role.is_shared && self.wires.get(&WIRE).is_none_or(|end| end.closed.is_some())
    }
}
