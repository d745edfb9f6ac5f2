//! Pauses reading from a client that has too many uncommitted Raft commands or exceeds a rate
//! limit. Its packets stay in the socket, so nothing is lost and other clients are not affected.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_state::Epoch;
use tokio::sync::oneshot;

use super::home::Home;
use super::mail::SlotKey;
use super::slot::{Conn, Slot};
use super::{Worker, WorkerCell};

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
    /// Lets a throttled connection continue regardless of its rates, if its epoch is less than `before`.
    /// Returns whether it may have unread input. `was_throttled` is the previous answer.
    fn release_input(&mut self, before: Epoch, was_throttled: bool) -> bool {
        let conn = self.conn.as_mut().filter(|_| self.session.meta().epoch < before);
        // A connection that has used up its rate may not have reached its next PUBLISH yet.
        let is_throttled = |it: &Conn| it.resume.is_some() || it.ready_at(Instant::now()).is_some();
        let Some(conn) = conn.filter(|it| was_throttled || is_throttled(it)) else { return false };
        conn.limiter.iter_mut().for_each(|it| it.exempt(REST_BYTES_MAX));
        conn.pacing = None;
        let is_paused = conn.resume.take().is_some() || conn.is_backpressured;
        is_paused || Instant::now() - conn.last_seen < REST_SILENCE
    }
}

impl Conn {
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

/// Before the connection `epoch` replaces an older one, waits until the input that a throttle has held
/// back is handled. It may end with a DISCONNECT that cancels the will. The caller must hold the lock on
/// the client ID.
pub(crate) async fn read_rest(home: &Home, client_id: &Arc<str>, epoch: Epoch) {
    let (began, mut was_throttled) = (Instant::now(), false);
    loop {
        let release = move |worker: &mut Worker, key| {
            worker.homes.slot_mut(key).is_some_and(|it| it.release_input(epoch, was_throttled))
        };
        if home.ask_session(client_id, release).await != Some(true) {
            return;
        }
        if Instant::now() - began >= REST_TIME_MAX {
            return home.shared.metrics.takeovers_with_input.inc();
        }
        was_throttled = true;
        tokio::time::sleep(REST_POLL).await;
    }
}
