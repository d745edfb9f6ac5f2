//! A connection's output, which is collected during a tick and written once at its end.

use std::collections::VecDeque;
use std::io::IoSlice;

use ntex_io::IoRef;
use smallvec::SmallVec;
use spanmq_compress::Compressor;

use super::Worker;
use super::mail::SlotKey;
use crate::net::plain::PlainSocket;

/// When this many bytes of output wait for the store, further messages stay in the session's queue.
const GATE_BYTES_MAX: usize = 256 << 10;
/// Initial buffer capacity, enough for the responses to a typical read.
const FIRST_BYTES: usize = 128;

/// The parts of one write: usually buffered responses, and packets.
type Pieces<'a> = SmallVec<[&'a [u8]; 2]>;

/// The output path to one client.
pub(crate) struct Output {
    pub(crate) io: IoRef,
    plain: Option<PlainSocket>,
    /// Compresses the output. Set only on a link's connection that has negotiated compression.
    pub(super) compressor: Option<Box<Compressor>>,
    /// Responses buffered in this tick. The buffer is freed between ticks.
    unsent: Vec<u8>,
    /// Whether this connection is in the worker's list of outputs to write at the end of the tick.
    is_listed: bool,
    /// Output that is held back, each part until the store has written the given batch.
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

    /// The buffer to append a packet to; the caller must then call [`Worker::send_later`]. While
    /// earlier output waits for the store, new packets queue behind it.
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

    /// Writes `packets` after any buffered output. Each of `payloads` is inserted at its position
    /// in `packets`.
    pub(super) fn send(&mut self, packets: &[u8], payloads: &[(usize, &[u8])]) {
        let (mut pieces, mut start) = (Pieces::new(), 0);
        for (at, payload) in payloads {
            pieces.extend([&packets[start..*at], payload]);
            start = *at;
        }
        pieces.push(&packets[start..]);
        match self.gate.back_mut() {
            Some((_, held)) => pieces.iter().for_each(|it| held.extend_from_slice(it)),
            None => self.write(&pieces),
        }
    }

    fn write(&mut self, pieces: &[&[u8]]) {
        let unsent = std::mem::take(&mut self.unsent);
        let pieces: Pieces<'_> =
            std::iter::once(&unsent[..]).chain(pieces.iter().copied()).collect();
        match self
            .compressor
            .as_mut()
            .and_then(|it| it.compress(std::time::Instant::now(), &pieces))
        {
            Some(carriers) => self.write_pieces(&[&carriers]),
            None => self.write_pieces(&pieces),
        }
    }

    fn write_pieces(&self, pieces: &[&[u8]]) {
        let pieces = pieces.iter().filter(|piece| !piece.is_empty());
        let mut pieces: SmallVec<[IoSlice<'_>; 2]> = pieces.map(|it| IoSlice::new(it)).collect();
        let mut rest = &mut pieces[..];
        if let Some(plain) = &self.plain
            && !rest.is_empty()
            && self.io.with_write_dst_buf(|buffered| buffered.is_empty())
        {
            let written = plain.try_write(rest);
            IoSlice::advance_slices(&mut rest, written);
        }
        if !rest.is_empty() {
            // Ignore errors: they mean that the socket is gone, and its task then ends the
            // connection.
            let _ =
                self.io.with_write_buf(|out| rest.iter().for_each(|it| out.extend_from_slice(it)));
            let _ = self.io.send_buf();
        }
    }

    /// Writes this tick's responses and the packet from `last`, then closes the connection. Output
    /// that waits for the store is dropped, because the store may be the reason for closing.
    pub(super) fn close(&mut self, last: impl FnOnce(&mut Vec<u8>)) {
        let mut unsent = std::mem::take(&mut self.unsent);
        last(&mut unsent);
        let _ = self.io.encode_slice(&unsent);
        self.io.close();
    }

    /// Whether output goes straight to the socket: none is buffered or waits for the store.
    pub(super) fn is_idle(&self) -> bool {
        self.gate.is_empty() && self.io.with_write_dst_buf(|buffered| buffered.is_empty())
    }

    pub(super) fn is_gate_full(&self) -> bool {
        self.gate.back().is_some_and(|(_, held)| held.len() >= GATE_BYTES_MAX)
    }

    /// Holds back all further output until the store has written `batch`.
    pub(super) fn hold_until(&mut self, batch: u64) {
        if self.gate.back().is_none_or(|(held, _)| *held < batch) {
            self.gate.push_back((batch, Vec::new()));
        }
    }

    /// Releases the output that waited for store batches up to `batch`. The caller must then call
    /// [`Worker::send_later`].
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
    /// Schedules the connection's buffered output to be written at the end of the tick.
    pub(super) fn send_later(&mut self, key: SlotKey) {
        if let Some(output) = self.slots.output(key)
            && !output.unsent.is_empty()
            && !std::mem::replace(&mut output.is_listed, true)
        {
            self.outbox.unsent(key);
            self.flusher.arm();
        }
    }

    /// Writes the buffered responses. This is the last step of a tick, so that the work they
    /// acknowledge has already been submitted.
    pub(super) fn send_unsent(&mut self) {
        for key in self.outbox.drain_unsent() {
            if let Some(output) = self.slots.output(key) {
                output.is_listed = false;
                output.write(&[]);
            }
        }
    }
}
