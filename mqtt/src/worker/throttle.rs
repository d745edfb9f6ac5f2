//! Pauses reading from a client that has too many uncommitted Raft commands or exceeds a rate
//! limit. Its packets stay in the socket, so nothing is lost and other clients are not affected.
//!
//! Also reads the rest of a connection that is replaced while it is paused for any reason.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_state::Epoch;
use tokio::sync::oneshot;

use super::home::Home;
use super::mail::SlotKey;
use super::output::gate::packets;
use super::slot::{Conn, Slot};
use super::{Worker, WorkerCell};
use crate::codec::kind;

/// Bytes added to the size of each Raft command when it counts against the limit on a connection's
/// uncommitted commands.
const COMMAND_WEIGHT: usize = 512;
/// How much of its remaining input a connection may publish regardless of its rates, when another
/// connection replaces it. This is about what the buffers of two sockets hold.
const REST_BYTES_MAX: u64 = 4 << 20;
/// How long the new connection waits for that input, and how often it checks.
const REST_TIME_MAX: Duration = Duration::from_secs(2);
const REST_POLL: Duration = Duration::from_millis(5);
/// A connection that is still open has no input left if none has arrived for this long.
const REST_SILENCE: Duration = Duration::from_millis(300);

/// The bytes that one uncommitted Raft command counts against the limit of the connection that
/// caused it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Charge {
    pub(super) key: SlotKey,
    connection: u64,
    weight: usize,
}

/// The total size of the uncommitted Raft commands of a worker's connections.
#[derive(Default)]
pub(super) struct Proposed(usize);

impl Proposed {
    pub(super) fn bytes(&self) -> usize {
        self.0
    }

    /// Adds a Raft command of `bytes` to the totals of the worker and the session's connection, until
    /// [`Self::refund`] subtracts it.
    pub(super) fn charge(&mut self, key: SlotKey, slot: &mut Slot, bytes: usize) -> Option<Charge> {
        let (conn, weight) = (slot.conn.as_mut()?, COMMAND_WEIGHT + bytes);
        conn.proposed += weight;
        self.0 += weight;
        Some(Charge { key, connection: conn.number, weight })
    }

    /// `slot` is that of the charge, if it still exists.
    pub(super) fn refund(&mut self, charge: Charge, slot: Option<&mut Slot>) {
        self.0 -= charge.weight;
        if let Some(conn) = slot.and_then(|it| it.conn_numbered(charge.connection)) {
            conn.proposed -= charge.weight;
            conn.resume = None;
        }
    }
}

impl Slot {
    /// The session's connection, if its epoch is less than `before`.
    fn conn_before(&mut self, before: Epoch) -> Option<&mut Conn> {
        self.conn.as_mut().filter(|_| self.session.meta().epoch < before)
    }

    /// Lets a paused connection continue regardless of its rates, if its epoch is less than `before`.
    /// Returns whether it may have unread input. `was_paused` is the previous answer.
    fn release_input(&mut self, before: Epoch, was_paused: bool) -> bool {
        let Some(conn) = self.conn_before(before) else { return false };
        let (is_paused, now) = (conn.is_paused(), Instant::now());
        // A connection that has used up its rate may not have reached its next PUBLISH yet.
        if !was_paused && !is_paused && conn.ready_at(now).is_none() {
            return false;
        }
        conn.limiter.iter_mut().for_each(|it| it.exempt(REST_BYTES_MAX));
        (conn.pacing, conn.resume) = (None, None);
        is_paused || now - conn.last_seen < REST_SILENCE
    }
}

impl Worker {
    /// Handles a DISCONNECT in the read buffer of a connection older than `before`, and drops the
    /// packets that precede it.
    fn skip_to_disconnect(&mut self, key: SlotKey, before: Epoch) -> Option<()> {
        // A compressed link's buffer may start mid-packet, so do not scan it.
        let conn =
            self.homes.slot_mut(key)?.conn_before(before).filter(|it| it.inflow.is_none())?;
        let number = conn.number;
        let disconnect = conn.output.io.with_read_dst(|unread| {
            let found = packets(unread).find(|(frame, _)| frame.kind() == kind::DISCONNECT);
            found.map(|(_, packet)| packet.to_vec())
        })?;
        let _ = self.on_bytes(key, number, &disconnect);
        Some(())
    }
}

impl Conn {
    /// Whether the next packet stays unread until a throttle ends, earlier packets are acknowledged or
    /// an authorization service answers.
    pub(super) fn is_paused(&self) -> bool {
        self.resume.is_some()
            || self.is_backpressured
            || self.lookups.as_ref().is_some_and(|it| it.is_waiting())
    }

    /// The time at which the rate limits allow the next PUBLISH, or `None` if they already do.
    pub(super) fn ready_at(&self, now: Instant) -> Option<Instant> {
        self.limiter.as_ref()?.ready_at(now)
    }
}

/// Waits until a throttled connection may continue. Returns `None` if the worker has closed it. If
/// the client closes its socket meanwhile, its remaining packets are still handled.
pub(crate) async fn pause(cell: &WorkerCell, key: SlotKey, number: u64) -> Option<()> {
    let portion =
        cell.borrow_mut().homes.conn(key, number)?.pacing.as_mut().and_then(|it| it.next_portion());
    if let Some(portion) = portion {
        return super::pacing::wait(cell, key, number, portion).await;
    }
    let ((resume, resumed), now) = (oneshot::channel::<()>(), Instant::now());
    let ready_at = {
        let mut worker = cell.borrow_mut();
        let conn = worker.homes.conn(key, number)?;
        let ready_at = conn.ready_at(now);
        conn.resume = (ready_at.is_some() || conn.proposed > 0).then_some(resume);
        ready_at
    };
    // Wait until the rate limit allows more, or until `resumed` completes: when one of the
    // connection's Raft commands finishes, or the connection ends.
    match ready_at {
        Some(at) => drop(tokio::time::timeout(at - now, resumed).await),
        None => drop(resumed.await),
    }
    tokio::task::yield_now().await;
    cell.borrow_mut().homes.conn(key, number).map(|conn| conn.resume = None)
}

/// Before the connection `epoch` replaces an older one, waits until the input that a pause has held
/// back is handled. It may end with a DISCONNECT that cancels the will. The caller must hold the lock on
/// the client ID.
pub(crate) async fn read_rest(home: &Home, client_id: &Arc<str>, epoch: Epoch) {
    read_rest_within(home, client_id, epoch, REST_TIME_MAX).await;
}

/// As [`read_rest`]. Of the input that remains after `limit`, only a DISCONNECT is handled.
pub(crate) async fn read_rest_within(
    home: &Home,
    client_id: &Arc<str>,
    epoch: Epoch,
    limit: Duration,
) {
    let (began, mut was_paused) = (Instant::now(), false);
    loop {
        let release = move |worker: &mut Worker, key| {
            worker.homes.slot_mut(key).is_some_and(|it| it.release_input(epoch, was_paused))
        };
        if home.ask_session(client_id, release).await != Some(true) {
            return;
        }
        if Instant::now() - began >= limit {
            break;
        }
        was_paused = true;
        tokio::time::sleep(REST_POLL).await;
    }
    home.shared.metrics.takeovers_with_input.inc();
    home.ask_session(client_id, move |worker, key| worker.skip_to_disconnect(key, epoch)).await;
}
