//! A worker's periodic work: its timers, keep-alives, slow readers and expired messages.

use std::time::Duration;

use spanmq_clock::Instant;

use super::close_reason::Close;
use super::context::WorkerCx;
use super::handlers::{drops, memory, meter, replays, sending};
use super::mail::SlotKey;
use super::output::gate::Passing;
use super::partition::Partition;
use super::slot::Conn;
use super::timers::Due;
use super::timers::INTERVAL;
use super::{Worker, WorkerCell};
use crate::net::progress::{Sampler, is_nearly_silent};

/// Number of housekeeping passes between two scans of all connections.
const SCAN_EVERY: u32 = 5;
/// Number of housekeeping passes between two sweeps for expired messages.
const SWEEP_EVERY: u32 = 300;

/// The task that runs a worker's periodic housekeeping.
pub(super) async fn run(worker: WorkerCell) {
    let mut interval = spanmq_supervisor::ticker(INTERVAL);
    loop {
        interval.tick().await;
        worker.borrow_mut().catch_panic(Worker::housekeeping);
    }
}

impl Worker {
    fn housekeeping(&mut self) {
        self.begin();
        let now = self.cx.now;
        let missed = self.cx.timers.missed(now);
        self.discount_pause(missed);
        self.recheck_lease(now);
        self.cx.read_clock();
        self.end_holding();
        let homes = self.homes.running();
        // After a lapse, the store may still have to catch up.
        if !self.cx.dating.of_input(now).is_backdated {
            self.homes.iter_mut().for_each(|it| it.cx.replayer.expire(now));
        }
        homes.iter().for_each(|home| _ = self.in_home(*home, Partition::correct_in_time));
        while let Some((key, due)) = self.cx.timers.next_due(now) {
            self.guarded(key, |worker| worker.on_due(key, due, now));
        }
        for home in homes {
            self.in_home(home, Partition::check_store);
        }
        self.end_old_charges();
        self.cx.timers.passes = self.cx.timers.passes.wrapping_add(1);
        if self.cx.timers.passes.is_multiple_of(SCAN_EVERY) {
            self.scan_connections(now);
            self.report_full();
            self.cx.lagging.sweep(now, |key| self.homes.slot(key));
            self.relieve_memory();
        }
        if self.cx.timers.passes.is_multiple_of(SWEEP_EVERY) {
            self.sweep(now);
        }
    }

    /// Extends the keep-alive and stall timeouts by the time that this worker was paused.
    fn discount_pause(&mut self, missed: Duration) {
        if missed.is_zero() {
            return;
        }
        for conn in self.homes.connections() {
            conn.last_seen += missed;
            conn.stalled_since = conn.stalled_since.map(|since| since + missed);
        }
    }

    fn on_due(&mut self, key: SlotKey, due: Due, now: Instant) {
        let Some(slot) = self.homes.slot(key) else { return };
        match due {
            Due::Will if slot.will_due.is_some_and(|at| at <= now) => {
                self.publish_inherited_will(key);
                self.publish_will(key);
            }
            Due::SessionEnd if slot.conn.is_none() && slot.ends_at.is_some_and(|at| at <= now) => {
                self.publish_inherited_will(key);
                self.end_session(key);
            }
            Due::Replay => _ = self.handle(key, replays::on_timer),
            Due::Meter => self.handle_or_close(key, meter::on_timer),
            Due::Will | Due::SessionEnd => {}
        }
    }

    fn end_expired_rights(&mut self, unix_ms: u64) {
        let ended = self.homes.slots().filter_map(|(key, slot)| {
            Some((key, slot.client.grant.as_ref()?.without_rights(unix_ms)?))
        });
        for (key, grant) in Vec::from_iter(ended) {
            let Some(slot) = self.homes.slot_mut(key) else { continue };
            std::sync::Arc::make_mut(&mut slot.client).grant = Some(grant.into());
            slot.conn.iter_mut().for_each(|conn| conn.allowed = None);
        }
    }

    /// Closes connections that exceed their keep-alive (L5), do not read (L9) or whose login has
    /// expired. Also expires QoS 2 packet IDs whose PUBREL never arrived (L7).
    fn scan_connections(&mut self, now: Instant) {
        let (mut ended, mut suspects, mut unreleased) = (Vec::new(), Vec::new(), Vec::new());
        let unix_ms = crate::clock::unix_ms();
        self.end_expired_rights(unix_ms);
        self.homes.connections().for_each(Conn::note_backpressure);
        for (key, slot) in self.homes.slots() {
            let Some(conn) = &slot.conn else { continue };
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
            let conn = self.homes.slot_mut(key).and_then(|slot| slot.conn.as_mut());
            ended.extend(conn.and_then(|conn| conn.check_progress(now)).map(|close| (key, close)));
        }
        for key in unreleased {
            self.handle(key, |cx| {
                cx.slot.session.forget_unreleased(now, &mut cx.worker.scratch.ops);
                cx.journal();
            });
        }
        for (key, close) in ended {
            self.guarded(key, |worker| worker.close(key, close));
        }
    }

    /// Drops the expired messages of offline sessions.
    fn sweep(&mut self, now: Instant) {
        for key in self.homes.keys(|slot| slot.conn.is_none()) {
            self.handle(key, |cx| {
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
    fn check_store(&mut self, worker: &mut WorkerCx) {
        self.cx.store.flush_unawaited();
        let passing =
            Passing::after(self.cx.store.stuck_for(worker.now), worker.routes.has_lease());
        if passing != Passing::Nothing {
            for key in self.cx.store.held_outputs() {
                self.at(worker, key).iter_mut().for_each(|cx| sending::open_gate(cx, passing));
            }
        }
        self.cx.store.probe_disk(&mut self.slots);
    }
}

impl Conn {
    /// Whether the write buffer is full or the keep-alive is about to expire.
    fn is_suspect(&self, now: Instant) -> bool {
        self.stalled_since.is_some() || is_nearly_silent(self.silence(now), self.silence_max)
    }

    fn silence(&self, now: Instant) -> Duration {
        // A client does not count as idle while the broker has paused reading from it.
        let is_paused = self.is_backpressured || self.resume.is_some();
        if is_paused || self.lookups.as_ref().is_some_and(|it| it.is_waiting()) {
            return Duration::ZERO;
        }
        now.saturating_duration_since(self.last_seen)
    }

    /// Samples the connection's traffic, and restarts its timeouts if it has made progress. Returns
    /// the close reason if a timeout has expired.
    fn check_progress(&mut self, now: Instant) -> Option<Close> {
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
        if stall.is_some_and(|stall| stall >= sampler.stall_max(self.silence_max)) {
            return Some(Close::slow());
        }
        self.sampler = (sampler.is_busy() || self.is_suspect(now)).then_some(sampler);
        None
    }
}
