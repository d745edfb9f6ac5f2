//! The wires of one trunk: their queues, flow control, and the order in which they send. Does no I/O.
//!
//! | frame | body after the `u32` number of the wire | meaning |
//! |---|---|---|
//! | `Open` | `u16` channel, optional `u64` label | The dialler opens a wire. It replaces an open one on that channel. |
//! | `Opened` | | The acceptor has the wire. |
//! | `Part` | bytes | The beginning of a large message. |
//! | `Pieces` | see [`repeats`] | The same, with bytes that other wires may send too. |
//! | `Data` | `u64` sequence number, bytes | A message, or the end of a large one. |
//! | `Credit` | `u32` bytes | The consumer has taken this much. |
//! | `Close` | reason | The wire has ended in both directions. |
//!
//! A wire begins a message only while less than [`WINDOW`] of its bytes are unread at the other end.
//! The trunk can therefore always be read, and a wire that nobody reads delays no other.

mod outgoing;
mod receive;
mod repeats;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{BufMut, Bytes, BytesMut};
use smallvec::SmallVec;

pub(crate) use self::outgoing::Outgoing;
pub(crate) use self::receive::Received;
use self::repeats::{Kept, Sent};
use crate::connection::OutFrame;
use crate::error::{WireClosed, WireSendError};
use crate::frame::FrameKind;
use crate::hello::Side;
use crate::tuning::PortTuning;

/// The flow-control window of a wire in each direction. Part of the protocol.
const WINDOW: usize = 8 << 20;
/// What a message costs in the window besides its body, so that empty ones are limited too.
const MESSAGE_BYTES: usize = 64;
/// A turn of a wire ends once it has sent this much.
const PART_BYTES: usize = 256 << 10;

pub(crate) const REPLACED: &str = "a newer session took over";

type Wakers = SmallVec<Waker, 2>;

/// The number of a wire within its trunk.
pub(crate) type WireId = u32;

/// Handles a message on the thread that has read it. Returns false to leave it to the consumer.
pub(crate) type Shortcut = Arc<dyn Fn(&WireFrame) -> bool + Send + Sync>;

/// One message or acknowledgement on a wire. `body` shares the connection's read buffer, so copy it
/// before keeping it for long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WireFrame {
    /// The frame's sequence number, chosen by its sender. The port neither assigns nor checks it.
    pub seq: u64,
    pub body: Bytes,
}

impl WireFrame {
    fn cost(&self) -> usize {
        self.body.len() + MESSAGE_BYTES
    }
}

impl AsRef<WireFrame> for WireFrame {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl AsRef<WireFrame> for Outgoing {
    fn as_ref(&self) -> &WireFrame {
        &self.frame
    }
}

/// The messages of one direction, with their total cost.
struct Queue<T> {
    frames: VecDeque<T>,
    bytes: usize,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { frames: VecDeque::new(), bytes: 0 }
    }
}

impl<T: AsRef<WireFrame>> Queue<T> {
    fn push(&mut self, frame: T) {
        self.bytes += frame.as_ref().cost();
        self.frames.push_back(frame);
    }

    fn pop(&mut self) -> Option<T> {
        self.frames.pop_front().inspect(|frame| self.bytes -= frame.as_ref().cost())
    }
}

/// This side's end of a wire.
#[derive(Default)]
struct End {
    channel: u16,
    label: Option<u64>,
    is_open: bool,
    /// Why the wire has ended.
    closed: Option<Arc<str>>,
    /// This side has closed the wire, which ends when `outgoing` is sent.
    is_closing: bool,
    /// No handle refers to the wire any more.
    is_released: bool,

    outgoing: Queue<Outgoing>,
    /// A message whose first parts are sent.
    begun: Option<Outgoing>,
    /// The cost of the sent messages for which no credit has come back.
    in_flight: usize,
    has_turn: bool,
    senders: Vec<Waker>,

    incoming: Queue<WireFrame>,
    parts: BytesMut,
    /// The cost of the messages that the consumer has taken since the last credit.
    consumed: usize,
    /// Nobody takes messages any more.
    discards: bool,
    /// Set while the consumer waits, which means that it has dealt with all earlier messages.
    consumer: Option<Waker>,
    shortcut: Option<Shortcut>,
}

impl End {
    fn can_send(&self) -> bool {
        self.begun.is_some() || !self.outgoing.frames.is_empty() && self.in_flight < WINDOW
    }

    fn error(&self) -> Option<WireClosed> {
        let closing = self.is_closing.then_some("closed by this node");
        self.closed.as_deref().or(closing).map(|reason| WireClosed { reason: reason.to_owned() })
    }

    fn end(&mut self, reason: &Arc<str>, woken: &mut Wakers) {
        self.closed.get_or_insert_with(|| reason.clone());
        (self.outgoing, self.begun, self.parts) = Default::default();
        woken.extend(self.senders.drain(..).chain(self.consumer.take()));
    }
}

pub(crate) struct Mux {
    side: Side,
    /// Whether the trunk ends with its last wire.
    is_local: bool,
    frames_max: usize,
    bytes_max: usize,
    wires: BTreeMap<WireId, End>,
    next: WireId,
    /// The wires that can send or must close, in the order of their turns.
    turns: VecDeque<WireId>,
    control: Vec<OutFrame>,
    /// The latest spans that this side has sent and received.
    sent: Sent,
    received: Kept,
    /// Why the trunk has ended.
    ended: Option<Arc<str>>,
    /// The tasks to wake, which the caller does after it has released its lock.
    pub(super) woken: Wakers,
    /// Whether output was added since the caller last reset this.
    pub(super) has_new_output: bool,
}

impl Mux {
    pub(crate) fn new(side: Side, tuning: &PortTuning) -> Self {
        Self {
            side,
            is_local: false,
            frames_max: tuning.queue_frames_max.max(1) as usize,
            bytes_max: tuning.queue_bytes_max as usize,
            wires: BTreeMap::new(),
            next: 0,
            turns: VecDeque::new(),
            control: Vec::new(),
            sent: Sent::default(),
            received: Kept::default(),
            ended: None,
            woken: Wakers::new(),
            has_new_output: false,
        }
    }

    /// Adds a wire, which is open once the acceptor has answered.
    pub(crate) fn open(&mut self, channel: u16, label: Option<u64>) -> WireId {
        let wire = self.next;
        self.next = wire.wrapping_add(1);
        self.wires.insert(wire, End { channel, closed: self.ended.clone(), ..End::default() });
        let body =
            channel.to_be_bytes().into_iter().chain(label.into_iter().flat_map(u64::to_be_bytes));
        self.control(FrameKind::Open, wire, body.collect());
        wire
    }

    /// Adds the only wire of a trunk within one process. Both sides call this, so it is open at once.
    pub(crate) fn open_local(&mut self) -> WireId {
        self.is_local = true;
        self.wires.insert(self.next, End { is_open: true, ..End::default() });
        self.next
    }

    /// Whether the trunk must close, because it is within one process and its wire has ended.
    pub(crate) fn is_finished(&self) -> bool {
        self.is_local && self.wires.values().all(|end| end.closed.is_some())
    }

    /// The label with which the dialler has opened a wire.
    pub(crate) fn label(&self, wire: WireId) -> Option<u64> {
        self.wires.get(&wire)?.label
    }

    pub(crate) fn poll_open(&mut self, wire: WireId, cx: &Context<'_>) -> Poll<bool> {
        match self.wires.get_mut(&wire) {
            Some(end) if !end.is_open && end.closed.is_none() => wait(&mut end.senders, cx),
            end => Poll::Ready(end.is_some_and(|end| end.is_open)),
        }
    }

    /// Why the wire has ended, if it has.
    pub(crate) fn error(&self, wire: WireId) -> Option<WireClosed> {
        self.wires.get(&wire).map_or_else(|| Some(gone()), End::error)
    }

    pub(crate) fn poll_closed(&mut self, wire: WireId, cx: &Context<'_>) -> Poll<()> {
        match self.wires.get_mut(&wire) {
            Some(end) if end.error().is_none() => wait(&mut end.senders, cx),
            _ => Poll::Ready(()),
        }
    }

    /// Whether the wire's queue takes a body of this size. An empty queue takes any.
    pub(crate) fn has_room(&self, wire: WireId, bytes: usize) -> bool {
        self.wires.get(&wire).is_none_or(|End { outgoing: queue, .. }| {
            queue.frames.is_empty()
                || queue.frames.len() < self.frames_max && queue.bytes + bytes <= self.bytes_max
        })
    }

    pub(crate) fn try_send(
        &mut self,
        wire: WireId,
        frame: impl Into<Outgoing>,
    ) -> Result<(), WireSendError> {
        let frame = frame.into();
        let has_room = self.has_room(wire, frame.frame.cost());
        let end = self.wires.get_mut(&wire).ok_or_else(gone)?;
        match end.error() {
            Some(closed) => return Err(closed.into()),
            None if has_room => end.outgoing.push(frame),
            None => return Err(WireSendError::Full),
        }
        self.schedule(wire);
        Ok(())
    }

    pub(crate) fn poll_send(
        &mut self,
        wire: WireId,
        frame: &Outgoing,
        cx: &Context<'_>,
    ) -> Poll<Result<(), WireSendError>> {
        match (self.try_send(wire, frame.clone()), self.wires.get_mut(&wire)) {
            (Err(WireSendError::Full), Some(end)) => wait(&mut end.senders, cx),
            (sent, _) => Poll::Ready(sent),
        }
    }

    /// Passes up to `limit` messages to `take`, and returns their number: 0 if the wire has ended.
    pub(crate) fn poll_take(
        &mut self,
        wire: WireId,
        limit: usize,
        cx: &Context<'_>,
        mut take: impl FnMut(WireFrame),
    ) -> Poll<usize> {
        let Some(end) = self.wires.get_mut(&wire) else { return Poll::Ready(0) };
        let (count, before) = (limit.min(end.incoming.frames.len()), end.incoming.bytes);
        if count == 0 && end.closed.is_none() {
            end.consumer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        (0..count).filter_map(|_| end.incoming.pop()).for_each(&mut take);
        let cost = before - end.incoming.bytes;
        self.consume(wire, cost);
        Poll::Ready(count)
    }

    pub(crate) fn set_shortcut(&mut self, wire: WireId, shortcut: Shortcut) {
        self.wires.entry(wire).and_modify(|end| end.shortcut = Some(shortcut));
    }

    /// Discards the unread messages and all later ones. Returns the shortcut, for the caller to drop
    /// without its lock.
    pub(crate) fn stop_reading(&mut self, wire: WireId) -> Option<Shortcut> {
        let end = self.wires.get_mut(&wire)?;
        let (unread, shortcut) = (std::mem::take(&mut end.incoming), end.shortcut.take());
        (end.discards, end.consumer) = (true, None);
        self.consume(wire, unread.bytes);
        shortcut
    }

    /// Ends the wire after the queued messages that its window allows.
    pub(crate) fn close(&mut self, wire: WireId) {
        if let Some(end) = self.wires.get_mut(&wire) {
            end.is_closing = true;
            self.woken.extend(end.senders.drain(..));
            self.schedule(wire);
        }
    }

    /// Closes the wire, and forgets it once it has ended.
    pub(crate) fn release(&mut self, wire: WireId) {
        self.wires.entry(wire).and_modify(|end| end.is_released = true);
        self.close(wire);
        self.forget_if_unused(wire);
    }

    /// Ends the trunk, and with it all wires.
    pub(crate) fn end(&mut self, reason: &str) {
        let reason = self.ended.get_or_insert_with(|| reason.into());
        self.wires.values_mut().for_each(|end| end.end(reason, &mut self.woken));
        self.wires.retain(|_, end| !end.is_released);
        (self.turns, self.control) = Default::default();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended.is_some()
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.turns.is_empty() || !self.control.is_empty()
    }

    /// An upper bound of the bytes that the wires can send now.
    pub(crate) fn output_bytes(&self) -> usize {
        let ends = self.turns.iter().filter_map(|wire| self.wires.get(wire));
        ends.map(|end| end.outgoing.bytes + end.begun.as_ref().map_or(0, |it| it.frame.cost()))
            .sum()
    }

    /// Appends frames until `out` has `limit` bytes. The wires take turns. A repeated span counts with
    /// its full size, because recognising it takes as long as copying it.
    pub(crate) fn write(&mut self, out: &mut BytesMut, limit: usize) {
        self.sent.saved = 0;
        while out.len() + self.sent.saved < limit {
            // Control frames go first, because a wire's `Open` must precede its data.
            self.control.drain(..).for_each(|frame| frame.encode(out));
            let Some(wire) = self.turns.pop_front() else { return };
            self.take_turn(wire, out);
        }
    }

    fn take_turn(&mut self, wire: WireId, out: &mut BytesMut) {
        let Some(end) = self.wires.get_mut(&wire) else { return };
        let until = out.len() + self.sent.saved + PART_BYTES;
        while out.len() + self.sent.saved < until && end.can_send() {
            write_next(wire, end, &mut self.sent, out);
        }
        end.has_turn = false;
        self.woken.extend(end.senders.drain(..));
        if end.is_closing && !end.can_send() {
            self.end_wire(wire, "closed by this node", "");
        }
        self.schedule(wire);
    }

    /// Gives the wire a turn, if it has a use for one.
    fn schedule(&mut self, wire: WireId) {
        let Some(end) = self.wires.get_mut(&wire) else { return };
        if end.can_send() || end.is_closing && end.closed.is_none() {
            self.has_new_output = true;
            if !std::mem::replace(&mut end.has_turn, true) {
                self.turns.push_back(wire);
            }
        }
    }

    fn control(&mut self, kind: FrameKind, wire: WireId, body: Bytes) {
        if self.ended.is_none() {
            self.control.push(OutFrame::new(kind, |head| head.put_u32(wire), body));
            self.has_new_output = true;
        }
    }

    fn end_wire(&mut self, wire: WireId, reason: &str, for_peer: &'static str) {
        if let Some(end) = self.wires.get_mut(&wire).filter(|end| end.closed.is_none()) {
            end.end(&reason.into(), &mut self.woken);
            self.control(FrameKind::Close, wire, for_peer.into());
            self.forget_if_unused(wire);
        }
    }

    fn forget_if_unused(&mut self, wire: WireId) {
        if self.wires.get(&wire).is_some_and(|end| end.is_released && end.closed.is_some()) {
            self.wires.remove(&wire);
        }
    }
}

/// Appends the wire's next message, or the next part of a large one.
fn write_next(wire: WireId, end: &mut End, sent: &mut Sent, out: &mut BytesMut) {
    let next = || end.outgoing.pop().inspect(|it| end.in_flight += it.frame.cost());
    end.begun = end.begun.take().or_else(next).and_then(|it| it.write(wire, sent, out));
}

fn wait<T>(wakers: &mut Vec<Waker>, cx: &Context<'_>) -> Poll<T> {
    if !wakers.iter().any(|known| known.will_wake(cx.waker())) {
        wakers.push(cx.waker().clone());
    }
    Poll::Pending
}

fn gone() -> WireClosed {
    WireClosed { reason: "closed by this node".to_owned() }
}

#[cfg(test)]
mod tests;
