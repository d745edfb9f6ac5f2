//! The receiving side of a [`Mux`]: the peer's frames, and the credit for them.

use bytes::{Buf, Bytes};

use super::{End, Mux, REPLACED, Shortcut, WINDOW, WireFrame, WireId};
use crate::frame::{self, Frame, FrameError, FrameKind};
use crate::hello::Side;

/// A consumer returns credit in steps of this size.
const CREDIT_STEP: usize = WINDOW / 4;
/// From this many unread messages on, a wire copies new ones. They share read buffers with the
/// frames of other wires, which would otherwise stay in memory.
const COPY_FROM_UNREAD: usize = 256;
/// Maximum number of unsent control frames. A peer reaches it only if it opens wires and does not
/// read the answers.
const CONTROL_FRAMES_MAX: usize = 65_536;

/// What the trunk must do about a received frame.
pub(crate) enum Received {
    Nothing,
    /// A frame has grown to this many bytes, which count towards the reader's turn.
    Expanded(usize),
    Opened {
        wire: WireId,
        channel: u16,
    },
    /// Call the shortcut, and then [`Mux::handled`] or [`Mux::deliver`].
    Shortcut(WireId, Shortcut, WireFrame),
}

impl End {
    /// Whether the peer may add this much to the wire's current message.
    fn may_receive(&self, bytes: usize) -> bool {
        self.incoming.bytes + self.consumed < WINDOW
            && self.parts.len() + bytes <= frame::FRAME_BYTES_MAX as usize
    }
}

impl Mux {
    /// Handles a frame from the peer. Frames for a wire that has ended here are ignored.
    ///
    /// # Errors
    /// The frame is malformed or breaks the protocol, which must end the trunk.
    pub(crate) fn receive(&mut self, frame: Frame) -> Result<Received, FrameError> {
        let Frame { kind, mut body } = frame;
        let bad = |_| FrameError::Body { kind: kind.name() };
        let unexpected = FrameError::Unexpected { found: kind.name() };
        let wire = body.try_get_u32().map_err(bad)?;
        if kind == FrameKind::Open && self.side == Side::Acceptor {
            let channel = body.try_get_u16().map_err(bad)?;
            return self.accept(wire, channel, body.try_get_u64().ok()).ok_or(unexpected);
        }
        if kind == FrameKind::Pieces {
            return self.expand(wire, &body).ok_or(FrameError::Body { kind: kind.name() });
        }
        let Some(end) = self.wires.get_mut(&wire).filter(|end| end.closed.is_none()) else {
            return Ok(Received::Nothing);
        };
        let is_within_limits = end.may_receive(body.len());
        match kind {
            FrameKind::Part if is_within_limits => end.parts.extend_from_slice(&body),
            FrameKind::Data if is_within_limits => {
                let seq = body.try_get_u64().map_err(bad)?;
                if !end.parts.is_empty() {
                    end.parts.extend_from_slice(&body);
                    body = std::mem::take(&mut end.parts).freeze();
                }
                return Ok(self.arrive(wire, WireFrame { seq, body }));
            }
            FrameKind::Credit => {
                let credit = body.try_get_u32().map_err(bad)? as usize;
                end.in_flight = end.in_flight.checked_sub(credit).ok_or(unexpected)?;
                self.schedule(wire);
            }
            FrameKind::Opened => {
                end.is_open = true;
                self.woken.extend(end.senders.drain(..));
            }
            FrameKind::Close => {
                let reason = if body == REPLACED { REPLACED } else { "the peer closed the wire" };
                end.end(&reason.into(), &mut self.woken);
                self.forget_if_unused(wire);
            }
            _ => return Err(unexpected),
        }
        Ok(Received::Nothing)
    }

    /// Handles a `Pieces` frame. Its spans are kept even if its wire has ended, as the sender has them.
    fn expand(&mut self, wire: WireId, pieces: &[u8]) -> Option<Received> {
        let mut end = self.wires.get_mut(&wire).filter(|end| end.closed.is_none());
        let mut expanded = 0;
        let append = |bytes: &[u8]| match &mut end {
            Some(end) if !end.may_receive(bytes.len()) => false,
            Some(end) => {
                end.parts.extend_from_slice(bytes);
                expanded += bytes.len();
                true
            }
            None => true,
        };
        self.received.expand(pieces, append).map(|()| Received::Expanded(expanded))
    }

    fn accept(&mut self, wire: WireId, channel: u16, label: Option<u64>) -> Option<Received> {
        if self.wires.contains_key(&wire) || self.control.len() >= CONTROL_FRAMES_MAX {
            return None;
        }
        if self.ended.is_some() {
            return Some(Received::Nothing);
        }
        let is_replaced = |end: &End| end.channel == channel && end.closed.is_none();
        if let Some((&earlier, _)) = self.wires.iter().find(|(_, end)| is_replaced(end)) {
            self.end_wire(earlier, REPLACED, REPLACED);
        }
        self.wires.insert(wire, End { channel, label, is_open: true, ..End::default() });
        self.control(FrameKind::Opened, wire, Bytes::new());
        Some(Received::Opened { wire, channel })
    }

    fn arrive(&mut self, wire: WireId, frame: WireFrame) -> Received {
        let idle = self.wires.get(&wire).filter(|end| end.consumer.is_some());
        match idle.and_then(|end| end.shortcut.clone()) {
            Some(shortcut) => Received::Shortcut(wire, shortcut, frame),
            None => {
                self.deliver(wire, frame);
                Received::Nothing
            }
        }
    }

    /// Notes that the wire's shortcut has dealt with a message.
    pub(crate) fn handled(&mut self, wire: WireId, frame: &WireFrame) {
        self.consume(wire, frame.cost());
    }

    /// Queues a received message for the wire's consumer.
    pub(crate) fn deliver(&mut self, wire: WireId, mut frame: WireFrame) {
        let Some(end) = self.wires.get_mut(&wire).filter(|end| end.closed.is_none()) else {
            return;
        };
        if end.discards {
            return self.consume(wire, frame.cost());
        }
        if end.incoming.frames.len() >= COPY_FROM_UNREAD {
            frame.body = Bytes::copy_from_slice(&frame.body);
        }
        end.incoming.push(frame);
        self.woken.extend(end.consumer.take());
    }

    pub(super) fn consume(&mut self, wire: WireId, cost: usize) {
        let Some(end) = self.wires.get_mut(&wire).filter(|end| end.closed.is_none()) else {
            return;
        };
        end.consumed += cost;
        if end.consumed >= CREDIT_STEP {
            let credit = u32::try_from(std::mem::take(&mut end.consumed)).unwrap_or(u32::MAX);
            self.control(FrameKind::Credit, wire, Bytes::copy_from_slice(&credit.to_be_bytes()));
        }
    }
}
