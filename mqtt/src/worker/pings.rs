//! Answers PINGREQs, also those behind a packet that stays unread: one that waits for an authorization
//! service, for the acknowledgement of earlier ones, or for a quorum. The client would otherwise give up.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use ntex_io::{Io, Sealed};
use spanmq_clock::Instant;

use super::mail::SlotKey;
use super::output::gate::packets;
use super::slot::{Conn, PingSearch, Step};
use super::{Worker, WorkerCell};
use crate::codec::{Encoder, kind};

/// Interval between scans of the read buffer.
const SEARCH_PAUSE: Duration = Duration::from_millis(250);
/// Maximum bytes read ahead to find PINGREQs.
const READ_AHEAD_BYTES: usize = 1 << 20;
/// A connection is stuck once this many consecutive scans, a second apart, find it backpressured.
const STUCK_SCANS: u8 = 2;

impl Conn {
    fn is_stuck(&self) -> bool {
        self.backpressured_scans >= STUCK_SCANS
    }

    /// Called in each scan of all connections. Wakes the task of a connection that is stuck.
    pub(super) fn note_backpressure(&mut self) {
        self.backpressured_scans =
            if self.is_backpressured { self.backpressured_scans.saturating_add(1) } else { 0 };
        if self.is_stuck() {
            self.output.io.notify_dispatcher();
        }
    }
}

impl Worker {
    /// Returns `step`, which stops reading, or [`Step::Stuck`] if that may outlast a ping timeout.
    pub(super) fn stuck_or(&self, key: SlotKey, step: Step) -> Step {
        let Some(conn) = self.homes.slot(key).and_then(|it| it.conn.as_ref()) else { return step };
        let is_stuck = match step {
            Step::Pause => conn.proposed > 0 && !self.routes.has_lease(),
            _ => conn.is_stuck(),
        };
        if is_stuck && !conn.output.io.is_closed() { Step::Stuck } else { step }
    }

    /// Handles a PINGREQ whose turn has come.
    pub(super) fn answer_ping(&mut self, key: SlotKey) {
        let Some(conn) = self.homes.slot_mut(key).and_then(|it| it.conn.as_mut()) else { return };
        match conn.ping_search.as_mut().filter(|it| it.answered > 0) {
            Some(search) => search.answered -= 1,
            None => Encoder::pingresp(conn.output.response_buffer()),
        }
        self.send_later(key);
    }

    /// Answers the PINGREQs in the read buffer that have no answer yet.
    fn answer_pings_ahead(&mut self, key: SlotKey, number: u64, unread: &[u8]) -> Option<()> {
        let conn = self.conn(key, number)?;
        // A compressed link's buffer may start mid-packet, so do not scan it.
        let unread = if conn.inflow.is_some() { &[] } else { unread };
        let pings = packets(unread).filter(|(frame, _)| frame.kind() == kind::PINGREQ).count();
        let search = conn.ping_search.as_mut()?;
        search.next_at = Instant::now() + SEARCH_PAUSE;
        for _ in std::mem::replace(&mut search.answered, pings)..pings {
            Encoder::pingresp(conn.output.response_buffer());
        }
        self.send_later(key);
        Some(())
    }
}

/// Reads ahead until the next scan is due, and answers the PINGREQs that it finds. Returns `None` if
/// the worker has closed the connection.
pub(crate) async fn search(
    cell: &WorkerCell,
    io: &Io<Sealed>,
    key: SlotKey,
    number: u64,
) -> Option<()> {
    let now = Instant::now();
    let first = || Box::new(PingSearch { answered: 0, next_at: now + SEARCH_PAUSE });
    let at = cell.borrow_mut().conn(key, number)?.ping_search.get_or_insert_with(first).next_at;
    if io.with_read_buf(|unread| unread.len()) < READ_AHEAD_BYTES {
        // Resume reading: the socket pauses when its read buffer is large.
        let _ = poll_fn(|cx| Poll::Ready(io.poll_read_ready(cx))).await;
    }
    tokio::time::sleep(at.saturating_duration_since(now)).await;
    io.with_read_buf(|unread| cell.borrow_mut().answer_pings_ahead(key, number, unread))
}
