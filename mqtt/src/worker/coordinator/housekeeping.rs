//! The order of a worker's periodic work, and what its timers do.

use std::time::Duration;

use spanmq_clock::Instant;

use crate::worker::handlers::{corrections, meter, replays, restored};
use crate::worker::mail::SlotKey;
use crate::worker::timers::Due;
use crate::worker::{Worker, wills};

/// Number of housekeeping passes between two scans of all connections.
const SCAN_EVERY: u32 = 5;
/// Number of housekeeping passes between two sweeps for expired messages.
const SWEEP_EVERY: u32 = 300;
/// The interval at which wills and expiries check whether their node has returned from stepping aside, or
/// has reached the other regions.
const ASIDE_PAUSE: Duration = Duration::from_secs(1);

impl Worker {
    pub(crate) fn housekeeping(&mut self) {
        self.cx.begin();
        let now = self.cx.now;
        let missed = self.cx.timers.missed(now);
        self.cx.timers.since_pass = Some(self.cx.shared.checks.start());
        self.homes.discount_pause(missed);
        self.recheck_lease(now);
        self.cx.read_clock();
        self.cx.dating.stamp = self.cx.shared.ports.link_out.regions().next_stamp();
        self.router.end_holding(&self.cx);
        let homes = self.homes.running();
        // After a lapse, the store may still have to catch up.
        if !self.cx.dating.of_input(now).is_backdated {
            self.homes.iter_mut().for_each(|it| it.expire_replays(now));
        }
        for home in &homes {
            self.homes.get_mut(*home).into_iter().for_each(|it| it.correct_in_time(&mut self.cx));
        }
        while let Some((key, due)) = self.cx.timers.next_due(now) {
            self.guarded(key, |worker| worker.on_due(key, due, now));
        }
        for home in homes {
            if self.cx.timers.passes.is_multiple_of(SCAN_EVERY) {
                self.homes.get_mut(home).into_iter().for_each(|it| it.find_stranded(&mut self.cx));
            }
            self.catch_panic(|it| it.router.pass_stranded(&mut it.cx, &mut it.homes, home));
            self.homes.get_mut(home).into_iter().for_each(|it| it.check_store(&mut self.cx));
        }
        self.homes.end_old_charges(&mut self.cx);
        self.cx.timers.passes = self.cx.timers.passes.wrapping_add(1);
        if self.cx.timers.passes.is_multiple_of(SCAN_EVERY) {
            for (key, close) in self.homes.scan_connections(&mut self.cx, now) {
                self.guarded(key, |worker| worker.close(key, close));
            }
            self.full.update(&mut self.cx, &mut self.homes);
            self.cx.lagging.sweep(now, |key| self.homes.slot(key));
            self.homes.relieve_memory(&mut self.cx);
            self.homes.find_surplus(&mut self.cx);
        }
        self.cx.surplus.is_due |= self.cx.surplus.is_reported || !self.cx.surplus.listed.is_empty();
        if self.cx.timers.passes.is_multiple_of(SWEEP_EVERY) {
            self.homes.sweep(&mut self.cx, now);
            self.cx.timers.prune(|key| self.homes.slot(key).is_some());
        }
    }

    fn on_due(&mut self, key: SlotKey, due: Due, now: Instant) {
        let Some(slot) = self.homes.slot(key) else { return };
        let publish_inherited_will = |worker: &mut Self| {
            if let Some((client, will)) = worker.handle(key, wills::take_inherited).flatten() {
                worker.publish_orphaned_wills(key.home, &client, &[will]);
            }
        };
        let inherits_will = slot.will.is_none() && slot.will_due.is_some();
        let regions = self.cx.shared.ports.link_out.regions();
        let awaits_regions = || regions.is_awaited(&slot.client.client_id);
        match due {
            // The session may have resumed on another node, which a slow node learns only late.
            Due::Will | Due::SessionEnd if self.cx.shared.is_aside() => {
                self.cx.timers.add(now + ASIDE_PAUSE, key, due);
            }
            Due::Will | Due::SessionEnd if inherits_will && awaits_regions() => {
                self.cx.timers.add(now + ASIDE_PAUSE, key, due);
            }
            Due::Will if slot.will_due.is_some_and(|at| at <= now) => {
                publish_inherited_will(self);
                self.publish_will(key);
            }
            Due::SessionEnd if slot.conn.is_none() && slot.ends_at.is_some_and(|at| at <= now) => {
                publish_inherited_will(self);
                self.end_session(key, spanmq_trace::Cause::SessionExpired);
            }
            Due::Replay => _ = self.handle(key, replays::on_timer),
            Due::Corrections => _ = self.handle(key, corrections::expire),
            Due::Restored => _ = self.handle(key, restored::end_unclaimed),
            Due::Meter => self.handle_or_close(key, meter::on_timer),
            Due::Will | Due::SessionEnd => {}
        }
    }
}
