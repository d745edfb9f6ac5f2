//! The periodic checks of a worker's sessions: keep-alives, slow readers, expired messages and the
//! journal.

use std::time::Duration;

use spanmq_clock::Instant;

use super::{Partition, Partitions};
use crate::net::progress::{Sampler, is_nearly_silent};
use crate::worker::close_reason::Close;
use crate::worker::context::WorkerCx;
use crate::worker::handlers::{drops, memory, sending};
use crate::worker::mail::SlotKey;
use crate::worker::output::gate::Passing;
use crate::worker::slot::Conn;
use crate::worker::v3_refusal::V3Refusal;

/// While the node needs the memory of its sockets, a client may acknowledge nothing for this many scans.
const FROZEN_SCANS_MAX: u8 = 10;
/// Number of housekeeping passes between two attempts of a refused MQTT 3.x publisher.
const V3_RETRY_PASSES: u32 = 150;

impl Partitions {
    /// Extends the keep-alive and stall timeouts by the time that this worker was paused.
    pub(crate) fn discount_pause(&mut self, missed: Duration) {
        if missed.is_zero() {
            return;
        }
        for conn in self.connections() {
            conn.last_seen += missed;
            conn.stalled_since = conn.stalled_since.map(|since| since + missed);
        }
    }

    fn end_expired_rights(&mut self, unix_ms: u64) {
        let ended = self.slots().filter_map(|(key, slot)| {
            Some((key, slot.client.grant.as_ref()?.without_rights(unix_ms)?))
        });
        for (key, grant) in Vec::from_iter(ended) {
            let Some(slot) = self.slot_mut(key) else { continue };
            std::sync::Arc::make_mut(&mut slot.client).grant = Some(grant.into());
            slot.conn.iter_mut().for_each(|conn| conn.allowed = None);
        }
    }

    /// Returns the connections that exceed their keep-alive (L5), do not read (L9) or whose login
    /// has expired. Also expires QoS 2 packet IDs whose PUBREL never arrived (L7).
    pub(crate) fn scan_connections(
        &mut self,
        worker: &mut WorkerCx,
        now: Instant,
    ) -> Vec<(SlotKey, Close)> {
        let (mut ended, mut suspects, mut unreleased) = (Vec::new(), Vec::new(), Vec::new());
        let unix_ms = crate::clock::unix_ms();
        let is_full = worker.memory().are_sockets_full();
        self.end_expired_rights(unix_ms);
        self.connections().for_each(Conn::note_backpressure);
        for (key, slot) in self.slots() {
            let Some(conn) = &slot.conn else { continue };
            conn.socket.count_unsent(conn.output.buffered_bytes(), worker.memory());
            // A client whose output is all in the kernel never counts as stalled.
            if conn.socket.count_scan() >= FROZEN_SCANS_MAX && is_full && conn.socket.shed() {
                ended.push((key, Close::slow()));
                continue;
            }
            let expires_at_ms = slot.client.grant.as_ref().and_then(|grant| grant.expires_at_ms());
            if expires_at_ms.is_some_and(|at| at <= unix_ms) {
                ended.push((key, Close::expired()));
                continue;
            }
            if conn.sampler.is_some() || conn.is_suspect(now) {
                suspects.push(key);
            }
            // Expire QoS 2 packet IDs only if the connection's write buffer is not full, because
            // the client's PUBREL is not read while it is.
            if conn.stalled_since.is_none() && slot.session.awaits_release() {
                unreleased.push(key);
            }
        }
        for key in suspects {
            let conn = self.slot_mut(key).and_then(|slot| slot.conn.as_mut());
            ended.extend(
                conn.and_then(|conn| conn.check_progress(now, is_full)).map(|close| (key, close)),
            );
        }
        for key in self.keys(|slot| slot.memory.awaits_sockets) {
            self.handle(worker, key, |cx| cx.mark_dirty());
        }
        for key in unreleased {
            self.handle(worker, key, |cx| {
                cx.slot.session.forget_unreleased(now, &mut cx.worker.scratch.ops);
                cx.journal();
            });
        }
        ended
    }

    /// Drops the expired messages of offline sessions, and of those that have parked some.
    pub(crate) fn sweep(&mut self, worker: &mut WorkerCx, now: Instant) {
        for key in self.keys(|slot| slot.conn.is_none() || slot.session.has_parked()) {
            self.handle(worker, key, |cx| {
                cx.slot.session.sweep(now, &mut cx.worker.scratch.ops);
                let drops = cx.slot.session.take_drops();
                drops::count(cx, &drops);
                cx.journal();
                memory::charge_offline(cx);
            });
        }
    }
}

impl Partition {
    /// Writes the records that nobody waits for, tries a failed disk again, and lets packets overtake
    /// held output while the journal confirms nothing.
    pub(crate) fn check_store(&mut self, worker: &mut WorkerCx) {
        self.cx.store.flush_unawaited();
        // They may wait for the end of a pause.
        if self.cx.groups.leftovers.has_waiting() {
            worker.flusher.arm();
        }
        let passing =
            Passing::after(self.cx.store.stuck_for(worker.now), worker.routes.has_lease());
        if passing != Passing::Nothing {
            for key in self.cx.store.held_outputs() {
                self.at(worker, key).iter_mut().for_each(|cx| sending::open_gate(cx, passing));
            }
        }
        self.cx.store.probe_disk(&mut self.slots);
    }

    /// Takes the MQTT 3.x connections that had a publish refused, once their clients could
    /// reconnect: the node has a lease, enough memory and a writable disk.
    pub(crate) fn take_v3_refused(&mut self, worker: &mut WorkerCx) -> Vec<V3Refusal> {
        let memory_is_high = worker.memory().is_high();
        // While only large queues are refused, a client tries again now and then.
        let is_due = worker.timers.passes.is_multiple_of(V3_RETRY_PASSES);
        let has_space =
            !self.cx.shared.is_short_of_space() || is_due && !self.cx.shared.lacks_space();
        let can_store = !self.cx.store.has_unsaved() && has_space;
        if !worker.routes.has_lease() || memory_is_high || !can_store {
            return Vec::new();
        }
        std::mem::take(&mut self.cx.v3_refused)
    }
}

impl Conn {
    /// Whether the write buffer is full or the keep-alive is about to expire.
    fn is_suspect(&self, now: Instant) -> bool {
        self.stalled_since.is_some() || is_nearly_silent(self.silence(now), self.silence_max)
    }

    fn silence(&self, now: Instant) -> Duration {
        // A client does not count as idle while the broker has paused reading from it.
        if self.is_paused() {
            return Duration::ZERO;
        }
        now.saturating_duration_since(self.last_seen)
    }

    /// Samples the connection's traffic, and restarts its timeouts if it has made progress. Returns
    /// the close reason if a timeout has expired.
    fn check_progress(&mut self, now: Instant, are_sockets_full: bool) -> Option<Close> {
        let (traffic, is_stalled) = (self.socket.traffic(), self.stalled_since.is_some());
        let mut sampler = self.sampler.take();
        let progress =
            sampler.as_mut().map(|it| it.sample(traffic, is_stalled)).unwrap_or_default();
        let sampler = sampler.unwrap_or_else(|| Box::new(Sampler::new(traffic, is_stalled)));
        if progress.is_reading || progress.is_sending {
            self.last_seen = now;
        }
        if progress.is_reading && is_stalled {
            self.stalled_since = Some(now);
        }
        if self.silence(now) >= self.silence_max {
            return Some(Close::keep_alive());
        }
        let stall = self.stalled_since.map(|since| now.saturating_duration_since(since));
        // Do not close a throttled connection as a slow reader: its task is paused, and cannot
        // notice that the write buffer has drained.
        let stall = stall.filter(|_| self.resume.is_none());
        if are_sockets_full
            && stall.is_some_and(|stall| stall >= sampler.stall_max_while_full())
            && self.socket.shed()
        {
            return Some(Close::slow());
        }
        if stall.is_some_and(|stall| stall >= sampler.stall_max(self.silence_max)) {
            return Some(Close::slow());
        }
        self.sampler = (sampler.is_busy() || self.is_suspect(now)).then_some(sampler);
        None
    }
}
