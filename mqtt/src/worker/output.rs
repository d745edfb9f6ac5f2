//! What a connection has to say: collected during a tick, and written once at its end.

use std::collections::VecDeque;
use std::io::IoSlice;

use ntex_io::IoRef;
use smallvec::SmallVec;
use spanmq_compress::Compressor;

use super::Worker;
use super::mail::SlotKey;
use crate::net::plain::PlainSocket;

/// With so much waiting for the store, further messages stay in the session's queue.
const GATE_BYTES_MAX: usize = 256 << 10;
/// Room for the answers to a usual read.
const FIRST_BYTES: usize = 128;

/// The way out to one client.
pub(crate) struct Output {
    pub(crate) io: IoRef,
    plain: Option<PlainSocket>,
    /// Of a link that has accepted compression.
    pub(super) compressor: Option<Box<Compressor>>,
    /// Answers of this tick. No memory is kept for them between ticks.
    unsent: Vec<u8>,
    /// Whether the worker will send them at the end of the tick.
    is_listed: bool,
    /// Output that waits for the store, with the batch it waits for.
    gate: VecDeque<(u64, Vec<u8>)>,
}

impl Output {
    pub(crate) fn new(io: IoRef, plain: Option<PlainSocket>) -> Self {
        Self {
            io,
            plain,
            compressor: None,
            unsent: Vec::new(),
            is_listed: false,
            gate: VecDeque::new(),
        }
    }

    /// Where to append a packet; [`Worker::send_later`] has to follow. An output that waits for the
    /// store keeps all that follows behind it.
    pub(super) fn buffer(&mut self) -> &mut Vec<u8> {
        match self.gate.back_mut() {
            Some((_, held)) => held,
            None => {
                if self.unsent.is_empty() {
                    self.unsent.reserve(FIRST_BYTES);
                }
                &mut self.unsent
            }
        }
    }

    /// Writes `packets` and the last one's `payload` now, behind all that was appended.
    pub(super) fn send(&mut self, packets: &[u8], payload: &[u8]) {
        match self.gate.back_mut() {
            Some((_, held)) => [packets, payload].iter().for_each(|it| held.extend_from_slice(it)),
            None => self.write(packets, payload),
        }
    }

    fn write(&mut self, packets: &[u8], payload: &[u8]) {
        let unsent = std::mem::take(&mut self.unsent);
        let pieces = [&unsent[..], packets, payload];
        match self
            .compressor
            .as_mut()
            .and_then(|it| it.compress(std::time::Instant::now(), &pieces))
        {
            Some(carriers) => self.write_pieces([&carriers, &[], &[]]),
            None => self.write_pieces(pieces),
        }
    }

    fn write_pieces(&self, pieces: [&[u8]; 3]) {
        let pieces = pieces.into_iter().filter(|piece| !piece.is_empty());
        let mut pieces: SmallVec<[IoSlice<'_>; 3]> = pieces.map(IoSlice::new).collect();
        let mut rest = &mut pieces[..];
        if let Some(plain) = &self.plain
            && !rest.is_empty()
            && self.io.with_write_dst_buf(|buffered| buffered.is_empty())
        {
            let written = plain.try_write(rest);
            IoSlice::advance_slices(&mut rest, written);
        }
        if !rest.is_empty() {
            // An error means that the socket is gone; its task ends the connection.
            let _ =
                self.io.with_write_buf(|out| rest.iter().for_each(|it| out.extend_from_slice(it)));
            let _ = self.io.send_buf();
        }
    }

    /// Ends the connection behind the answers of this tick and `last`. What waits for the store is
    /// dropped: the store may be the reason for closing.
    pub(super) fn close(&mut self, last: impl FnOnce(&mut Vec<u8>)) {
        let mut unsent = std::mem::take(&mut self.unsent);
        last(&mut unsent);
        let _ = self.io.encode_slice(&unsent);
        self.io.close();
    }

    pub(super) fn is_gate_full(&self) -> bool {
        self.gate.back().is_some_and(|(_, held)| held.len() >= GATE_BYTES_MAX)
    }

    /// From now on output waits until the store has written `batch`.
    pub(super) fn hold_until(&mut self, batch: u64) {
        if self.gate.back().is_none_or(|(held, _)| *held < batch) {
            self.gate.push_back((batch, Vec::new()));
        }
    }

    /// The store has written everything up to `batch`; [`Worker::send_later`] has to follow.
    pub(super) fn stored(&mut self, batch: u64) {
        while let Some((_, held)) = self.gate.pop_front_if(|(of, _)| *of <= batch) {
            if self.unsent.is_empty() {
                self.unsent = held;
            } else {
                self.unsent.extend_from_slice(&held);
            }
        }
    }
}

impl Worker {
    /// Sees to it that what was appended leaves at the end of the tick.
    pub(super) fn send_later(&mut self, key: SlotKey) {
        if let Some(output) = self.slots.output(key)
            && !output.unsent.is_empty()
            && !std::mem::replace(&mut output.is_listed, true)
        {
            self.outbox.unsent.push(key);
            self.flusher.arm();
        }
    }

    /// The last step of a tick: all that the answers promise is on its way.
    pub(super) fn send_unsent(&mut self) {
        for key in self.outbox.unsent.drain(..) {
            if let Some(output) = self.slots.output(key) {
                output.is_listed = false;
                output.write(&[], &[]);
            }
        }
    }
}
