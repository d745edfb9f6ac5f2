//! Dates retained writes and wills (decision 48). Does no I/O.
//!
//! Input that a worker reads after a hang may have waited in its socket while the client went
//! elsewhere. So may input on a node that has lost its lease. Such a period is a *lapse*, and the
//! writes and wills of the connections that span it get the date of its beginning.

use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_state::Millis;

use crate::ports::ClockReading;

/// A worker that has not read the clock for this long has hung.
const HANG: Duration = Duration::from_secs(1);
/// A worker reads the clock at this interval, so a lapse began at most this long after a reading.
const READING_INTERVAL_MS: Millis = 200;
/// How long after a lapse the input that has waited may still be unread.
const SETTLE: Duration = Duration::from_secs(1);
/// TCP's retransmissions back off during a lapse, so the end of a connection can arrive as long after
/// it as it has lasted, up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The date of a write or will, by the cluster clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Date {
    pub(crate) ms: Millis,
    pub(crate) is_backdated: bool,
}

impl Date {
    pub(crate) fn backdated(ms: Millis) -> Self {
        Self { ms, is_backdated: true }
    }
}

/// What dating remembers about a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnDates {
    opened: Instant,
    /// The date of the connection's start or last retained write. Its dates never decrease.
    last_ms: Millis,
}

#[derive(Debug, Clone, Copy)]
struct Lapse {
    date_ms: Millis,
    began: Instant,
    ended: Instant,
}

/// One worker's reading of the cluster clock, and its latest lapse.
#[derive(Debug, Default)]
pub(super) struct Dating {
    read_at: Option<Instant>,
    now_ms: Millis,
    lapse: Option<Lapse>,
    is_enabled: bool,
}

impl Dating {
    /// Reads the clock, unless that was already done at `now`.
    pub(super) fn update(&mut self, now: Instant, read: impl FnOnce() -> ClockReading) {
        let before = self.read_at.replace(now);
        if before == Some(now) {
            return;
        }
        let ClockReading { now_ms, lost_lease_ms, is_shared } = read();
        let before = before.unwrap_or(now);
        let hung_ms = (now - before >= HANG).then_some(self.now_ms);
        if let Some(last_ms) = hung_ms.into_iter().chain(lost_lease_ms).min().filter(|_| is_shared)
        {
            let date_ms = now_ms.min(last_ms + READING_INTERVAL_MS);
            let earlier = self.lapse.filter(|it| before <= it.ended + SETTLE);
            let lapse = earlier.unwrap_or(Lapse { date_ms, began: before, ended: now });
            self.lapse = Some(Lapse { ended: now, ..lapse });
        }
        (self.now_ms, self.is_enabled) = (now_ms, is_shared);
    }

    pub(super) fn now_ms(&self) -> Millis {
        self.now_ms
    }

    /// Whether all members use the cluster clock. Until then, nothing is backdated.
    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// The date of input that is read now, and that may have waited since before a lapse.
    pub(super) fn of_input(&self, now: Instant) -> Date {
        match self.lapse.filter(|it| now <= it.ended + SETTLE) {
            Some(lapse) => Date::backdated(lapse.date_ms),
            None => Date { ms: self.now_ms, is_backdated: false },
        }
    }

    pub(super) fn open(&self, now: Instant) -> ConnDates {
        ConnDates { opened: now, last_ms: self.now_ms }
    }

    /// The date of a retained write that was read now. Backdated ones are a millisecond apart, because
    /// a link sees only their dates.
    pub(super) fn of_write(&self, now: Instant, conn: &mut ConnDates) -> Date {
        let mut date = self.date(conn, |lapse| now <= lapse.ended + SETTLE);
        date.ms += Millis::from(date.ms == conn.last_ms && date.ms < self.now_ms);
        conn.last_ms = date.ms;
        date
    }

    /// The date of the will of a connection that ends now, and whose last input came at `heard`.
    pub(super) fn of_will(
        &self,
        now: Instant,
        conn: &ConnDates,
        heard: Instant,
        is_timeout: bool,
    ) -> Date {
        self.date(conn, |lapse| {
            let backoff = (lapse.ended - lapse.began).clamp(SETTLE, BACKOFF_MAX);
            heard <= lapse.ended + SETTLE && (is_timeout || now <= lapse.ended + backoff)
        })
    }

    fn date(&self, conn: &ConnDates, is_affected: impl Fn(&Lapse) -> bool) -> Date {
        let lapse = self.lapse.filter(|it| conn.opened < it.ended && is_affected(it));
        let ms = lapse.map_or(self.now_ms, |it| it.date_ms).max(conn.last_ms);
        Date { ms, is_backdated: lapse.is_some() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A worker whose clock shows the milliseconds since the start of the test.
    struct Rig(Dating);

    fn at(ms: Millis) -> Instant {
        Instant::BOOT + Duration::from_millis(ms)
    }

    impl Rig {
        /// Reads the clock every 200 ms from `from` to `to`.
        fn run(&mut self, from: Millis, to: Millis, lost_lease_ms: Option<Millis>) {
            for now_ms in (from..=to).step_by(200) {
                self.0.update(at(now_ms), || ClockReading {
                    now_ms,
                    lost_lease_ms,
                    is_shared: true,
                });
            }
        }

        /// A connection opens, and the worker hangs from 1 s to 7 s.
        fn after_hang() -> (Self, ConnDates) {
            let mut rig = Self(Dating::default());
            rig.run(0, 0, None);
            let conn = rig.0.open(at(0));
            rig.run(200, 1_000, None);
            rig.run(7_000, 7_000, None);
            (rig, conn)
        }
    }

    fn prompt(ms: Millis) -> Date {
        Date { ms, is_backdated: false }
    }

    #[test]
    fn writes_read_after_a_hang_get_the_date_of_its_beginning() {
        let (mut rig, mut old) = Rig::after_hang();
        let mut new = rig.0.open(at(7_000));
        assert_eq!(rig.0.of_write(at(7_000), &mut old), Date::backdated(1_200));
        assert_eq!(rig.0.of_write(at(7_000), &mut new), prompt(7_000));
        rig.run(7_200, 8_200, None);
        assert_eq!(rig.0.of_write(at(8_200), &mut old), prompt(8_200));
    }

    #[test]
    fn backdated_writes_of_a_connection_have_increasing_dates_up_to_the_present() {
        let (rig, mut conn) = Rig::after_hang();
        let dates = Vec::from_iter((0..6_000).map(|_| rig.0.of_write(at(7_000), &mut conn).ms));
        assert_eq!((&dates[..3], dates.last()), (&[1_200, 1_201, 1_202][..], Some(&7_000)));
    }

    #[test]
    fn will_is_backdated_unless_its_client_was_heard_after_the_hang() {
        let (mut rig, conn) = Rig::after_hang();
        rig.run(7_200, 12_000, None);
        assert_eq!(rig.0.of_will(at(12_000), &conn, at(7_000), false), Date::backdated(1_200));
        assert_eq!(rig.0.of_will(at(12_000), &conn, at(9_000), false), prompt(12_000));
        rig.run(12_200, 90_000, None);
        assert_eq!(rig.0.of_will(at(90_000), &conn, at(500), true), Date::backdated(1_200));
        assert_eq!(rig.0.of_will(at(90_000), &conn, at(500), false), prompt(90_000));
    }

    #[test]
    fn without_a_lease_dates_stay_at_the_last_one_but_follow_the_connections_writes() {
        let mut rig = Rig(Dating::default());
        rig.run(0, 0, None);
        let (mut busy, mut idle) = (rig.0.open(at(0)), rig.0.open(at(0)));
        rig.run(200, 3_000, None);
        assert_eq!(rig.0.of_write(at(3_000), &mut busy), prompt(3_000));
        rig.run(3_200, 20_000, Some(800));
        assert_eq!(rig.0.of_write(at(20_000), &mut idle), Date::backdated(1_000));
        assert_eq!(rig.0.of_will(at(20_000), &busy, at(3_000), false), Date::backdated(3_000));
    }

    #[test]
    fn nothing_is_backdated_during_a_rolling_upgrade() {
        let mut dating = Dating::default();
        for now_ms in [0, 6_000] {
            let reading = ClockReading { now_ms, lost_lease_ms: Some(0), is_shared: false };
            dating.update(at(now_ms), || reading);
        }
        assert_eq!(dating.of_input(at(6_000)), prompt(6_000));
    }
}
