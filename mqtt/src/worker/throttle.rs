//! Pauses reading from a client that has too many uncommitted Raft commands or exceeds a rate
//! limit. Its packets stay in the socket, so nothing is lost and other clients are not affected.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_state::Epoch;
use tokio::sync::oneshot;

use super::home::Home;
use super::mail::SlotKey;
use super::slot::Conn;
use super::{Worker, WorkerCell};
use crate::codec::{Frame, kind};

/// Bytes added to the size of each Raft command when it counts against the limit on a connection's
/// uncommitted commands.
const COMMAND_WEIGHT: usize = 512;
/// Maximum total size in bytes of one connection's uncommitted Raft commands (L7).
const PROPOSED_MAX: usize = 1 << 20;
/// If the uncommitted Raft commands of all of a worker's connections reach this many bytes, each
/// connection may have only one.
const WORKER_PROPOSED_MAX: usize = 4 << 20;
/// How much of its remaining input a connection may publish regardless of its rates, when another
/// connection replaces it. This is about what the buffers of two sockets hold.
const REST_BYTES_MAX: u64 = 4 << 20;
/// How long the new connection waits for that input, and how often it checks.
const REST_TIME_MAX: Duration = Duration::from_secs(2);
const REST_POLL: Duration = Duration::from_millis(5);
/// A connection that is still open has no input left if none has arrived for this long.
const REST_SILENCE: Duration = Duration::from_millis(300);
/// The prefix of the principal (the authenticated identity) of a site that logs in with an
/// invitation.
const SITE: &str = "site:";

/// The bytes that one uncommitted Raft command counts against the limit of the connection that
/// caused it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Charge {
    key: SlotKey,
    connection: u64,
    weight: usize,
}

/// Whether the packet may cause a Raft command: a retained PUBLISH, SUBSCRIBE or UNSUBSCRIBE.
pub(super) fn may_propose(frame: Frame) -> bool {
    match frame.kind() {
        kind::PUBLISH => frame.first & 1 != 0,
        kind => kind == kind::SUBSCRIBE || kind == kind::UNSUBSCRIBE,
    }
}

impl Worker {
    /// Adds a Raft command of `bytes` to the connection's total of uncommitted commands, until
    /// [`Self::refund`] subtracts it.
    pub(super) fn charge(&mut self, key: SlotKey, bytes: usize) -> Option<Charge> {
        let (conn, weight) = (self.homes.slot_mut(key)?.conn.as_mut()?, COMMAND_WEIGHT + bytes);
        conn.proposed += weight;
        self.proposed += weight;
        Some(Charge { key, connection: conn.number, weight })
    }

    pub(super) fn refund(&mut self, charge: Option<Charge>) {
        let Some(Charge { key, connection, weight }) = charge else { return };
        self.proposed -= weight;
        if let Some(conn) = self.conn(key, connection) {
            conn.proposed -= weight;
            conn.resume = None;
        }
    }

    /// Whether the packet has to stay in the socket until [`pause`] ends.
    pub(super) fn is_throttled(&mut self, key: SlotKey, frame: Frame) -> bool {
        let Some(slot) = self.homes.slot_mut(key) else { return false };
        let Some(conn) = slot.conn.as_mut() else { return false };
        let proposed_max = if self.proposed < WORKER_PROPOSED_MAX { PROPOSED_MAX } else { 1 };
        if may_propose(frame) && conn.proposed >= proposed_max {
            self.shared.metrics.writes_delayed.inc();
            return true;
        }
        let is_link = conn.link.is_some() || slot.client.principal.starts_with(SITE);
        if is_link && conn.limiter.as_ref().is_some_and(|it| !it.rates.limit_links) {
            conn.limiter = None;
        }
        let is_limited = frame.kind() == kind::PUBLISH && conn.ready_at(self.now).is_some();
        if is_limited {
            self.shared.metrics.publishes_rate_limited.inc();
        }
        is_limited
    }

    /// Lets a throttled connection continue regardless of its rates, if its epoch is less than `before`.
    /// Returns whether it may have unread input. `was_throttled` is the previous answer.
    fn release_input(&mut self, key: SlotKey, before: Epoch, was_throttled: bool) -> bool {
        let slot = self.homes.slot_mut(key).filter(|it| it.session.meta().epoch < before);
        let conn = slot.and_then(|slot| slot.conn.as_mut());
        let Some(conn) = conn.filter(|it| was_throttled || it.resume.is_some()) else {
            return false;
        };
        conn.limiter.iter_mut().for_each(|it| it.exempt(REST_BYTES_MAX));
        conn.pacing = None;
        let is_paused = conn.resume.take().is_some() || conn.is_backpressured;
        is_paused || Instant::now() - conn.last_seen < REST_SILENCE
    }

    /// Counts a PUBLISH of `bytes` against the rate limits and the portion of a paced connection.
    pub(super) fn spend(&mut self, key: SlotKey, bytes: usize) {
        let Some(conn) = self.homes.slot_mut(key).and_then(|slot| slot.conn.as_mut()) else {
            return;
        };
        if let Some(limiter) = &mut conn.limiter {
            limiter.spend(self.now, bytes as u64);
        }
        conn.pacing.iter_mut().for_each(|pacing| pacing.count_publish());
    }
}

impl Conn {
    /// The time at which the rate limits allow the next PUBLISH, or `None` if they already do.
    fn ready_at(&self, now: Instant) -> Option<Instant> {
        self.limiter.as_ref()?.ready_at(now)
    }
}

/// Waits until a throttled connection may continue. Returns `None` if the worker has closed it. If
/// the client closes its socket meanwhile, its remaining packets are still handled.
pub(crate) async fn pause(cell: &WorkerCell, key: SlotKey, number: u64) -> Option<()> {
    let portion =
        cell.borrow_mut().conn(key, number)?.pacing.as_mut().and_then(|it| it.next_portion());
    if let Some(portion) = portion {
        return super::pacing::wait(cell, key, number, portion).await;
    }
    let ((resume, resumed), now) = (oneshot::channel::<()>(), Instant::now());
    let ready_at = {
        let mut worker = cell.borrow_mut();
        let conn = worker.conn(key, number)?;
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
    cell.borrow_mut().conn(key, number).map(|conn| conn.resume = None)
}

/// Before the connection `epoch` replaces an older one, waits until the input that a throttle has held
/// back is handled. It may end with a DISCONNECT that cancels the will. The caller must hold the lock on
/// the client ID.
pub(crate) async fn read_rest(home: &Home, client_id: &Arc<str>, epoch: Epoch) {
    let (began, mut was_throttled) = (Instant::now(), false);
    loop {
        let release =
            move |worker: &mut Worker, key| worker.release_input(key, epoch, was_throttled);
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
