//! Dates retained writes and wills (decision 48). Does no I/O.
//!
//! Input that a worker reads after a hang may have waited in its socket while the client went
//! elsewhere. So may input on a node that has lost its lease. Such a period is a *lapse*, and the
//! writes and wills of the connections that span it get the date of its beginning.

use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::Message;
use spanmq_state::{CONCURRENT_MS, Epoch, Millis};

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

/// How far ahead of the clock an answer to a retained message may be dated. Prompt writes of other
/// clients must still count as concurrent.
const ANSWER_AHEAD_MAX_MS: Millis = CONCURRENT_MS / 2;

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

/// A will whose time has come.
pub(super) struct DueWill {
    pub(super) message: Message,
    /// The epoch of the connection that has set it.
    pub(super) epoch: Epoch,
    /// When that connection ended, for a retained will.
    pub(super) ended: Option<Date>,
}

/// What dating remembers about a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnDates {
    opened: Instant,
    /// The date of the connection's start or last retained write. Its dates never decrease.
    last_ms: Millis,
    /// Whether all its input has waited since its start.
    pub(super) is_late: bool,
    /// Whether it is late and has made no claim.
    pub(super) is_sessionless: bool,
}

#[derive(Debug, Clone, Copy)]
struct Lapse {
    date_ms: Millis,
    /// The next region stamp just before it.
    stamp: Millis,
    began: Instant,
    ended: Instant,
}

/// One worker's reading of the cluster clock, and its latest lapse.
#[derive(Debug)]
pub(super) struct Dating {
    read_at: Option<Instant>,
    now_ms: Millis,
    /// The next region stamp, as of the last housekeeping.
    pub(super) stamp: Millis,
    lapse: Option<Lapse>,
    /// Moves a date by the steps of the clock since then, as a link does before it sends a message.
    corrected_ms: fn(Millis) -> Millis,
}

impl Dating {
    pub(super) fn new(corrected_ms: fn(Millis) -> Millis) -> Self {
        Self { read_at: None, now_ms: 0, stamp: 0, lapse: None, corrected_ms }
    }

    /// Reads the clock, unless that was already done at `now`.
    pub(super) fn update(&mut self, now: Instant, read: impl FnOnce() -> ClockReading) {
        let before = self.read_at.replace(now);
        if before == Some(now) {
            return;
        }
        let ClockReading { now_ms, lost_lease_ms } = read();
        let before = before.unwrap_or(now);
        let hung_ms = (now - before >= HANG).then_some(self.now_ms);
        if let Some(last_ms) = hung_ms.into_iter().chain(lost_lease_ms).min() {
            let date_ms = now_ms.min(last_ms + READING_INTERVAL_MS);
            let earlier = self.lapse.filter(|it| before <= it.ended + SETTLE);
            let lapse =
                earlier.unwrap_or(Lapse { date_ms, stamp: self.stamp, began: before, ended: now });
            self.lapse = Some(Lapse { ended: now, ..lapse });
        }
        self.now_ms = now_ms;
    }

    pub(super) fn now_ms(&self) -> Millis {
        self.now_ms
    }

    /// The date of input that is read now, and that may have waited since before a lapse.
    pub(super) fn of_input(&self, now: Instant) -> Date {
        match self.lapse.filter(|it| now <= it.ended + SETTLE) {
            Some(lapse) => Date::backdated(lapse.date_ms),
            None => Date { ms: self.now_ms, is_backdated: false },
        }
    }

    /// The region stamp from before the lapse, if a wait of `age` up to `now` has spent a [`HANG`] in one.
    pub(super) fn stamp_before_lapse(&self, now: Instant, age: Duration) -> Option<Millis> {
        let spans = |it: &Lapse| age.min(now - it.began) >= (now - it.ended) + HANG;
        self.lapse.filter(spans).map(|it| it.stamp)
    }

    pub(super) fn open(&self, now: Instant) -> ConnDates {
        ConnDates { opened: now, last_ms: self.now_ms, is_late: false, is_sessionless: false }
    }

    /// Like [`Self::open`], for a connection that began at `since_ms` and was closed while it waited.
    pub(super) fn open_late(&self, now: Instant, since_ms: Millis) -> ConnDates {
        ConnDates { last_ms: since_ms.min(self.now_ms), is_late: true, ..self.open(now) }
    }

    /// The date of a retained write that was read now. Backdated ones are a millisecond apart, because
    /// a link sees only their dates.
    pub(super) fn of_write(&self, now: Instant, conn: &mut ConnDates) -> Date {
        let mut date = self.date(conn, |lapse| now <= lapse.ended + SETTLE);
        let is_tie = || date.ms == self.last_ms(conn, date.ms);
        date.ms += Millis::from(date.ms < self.now_ms && is_tie());
        conn.last_ms = date.ms;
        date
    }

    /// Makes the connection's next write later than a message that it may have received, and that a node or
    /// cluster whose clock is ahead has dated `seen_ms`. `is_subscriber` is asked only if that matters.
    pub(super) fn follow(
        &self,
        now: Instant,
        conn: &mut ConnDates,
        seen_ms: Millis,
        is_subscriber: impl FnOnce() -> bool,
    ) {
        let is_ahead = (self.now_ms..self.now_ms + ANSWER_AHEAD_MAX_MS).contains(&seen_ms);
        if is_ahead && !self.of_input(now).is_backdated && is_subscriber() {
            conn.last_ms = conn.last_ms.max(seen_ms + 1);
        }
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
        if conn.is_late {
            return Date::backdated(conn.last_ms);
        }
        let lapse = self.lapse.filter(|it| conn.opened < it.ended && is_affected(it));
        match lapse {
            Some(it) => Date::backdated(it.date_ms.max(self.last_ms(conn, it.date_ms))),
            None => Date { ms: self.now_ms.max(conn.last_ms), is_backdated: false },
        }
    }

    /// The connection's last date, moved by the steps of the clock that the date `beside_ms` includes.
    fn last_ms(&self, conn: &ConnDates, beside_ms: Millis) -> Millis {
        let later_steps_ms = (self.corrected_ms)(beside_ms) - beside_ms;
        let moved_ms = (self.corrected_ms)(conn.last_ms).saturating_sub(later_steps_ms);
        moved_ms.min(self.now_ms).max(conn.last_ms)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::identity;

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
                self.0.update(at(now_ms), || ClockReading { now_ms, lost_lease_ms });
            }
        }

        /// A connection opens, and the worker hangs from 1 s to 7 s.
        fn after_hang() -> (Self, ConnDates) {
            let mut rig = Self(Dating::new(identity));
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
    fn only_a_wait_through_a_lapse_gets_the_stamp_from_before_it() {
        let stamp = |rig: &Rig, from: Millis, to| {
            rig.0.stamp_before_lapse(at(to), Duration::from_millis(to - from))
        };
        let mut rig = Rig(Dating::new(identity));
        rig.run(0, 5_000, None);
        assert_eq!(stamp(&rig, 0, 5_000), None);
        rig.0.stamp = 60_001;
        rig.run(9_000, 9_000, None);
        rig.0.stamp = 70_001;
        rig.run(9_200, 12_000, None);
        let stamps = [0, 8_000, 8_500, 10_000].map(|from| stamp(&rig, from, 12_000));
        assert_eq!(stamps, [Some(60_001), Some(60_001), None, None]);
    }

    #[test]
    fn writes_and_will_of_a_late_connection_follow_its_start() {
        let (mut rig, _) = Rig::after_hang();
        let mut late = rig.0.open_late(at(7_000), 3_000);
        assert_eq!(rig.0.of_write(at(7_000), &mut late), Date::backdated(3_001));
        rig.run(7_200, 20_000, None);
        assert_eq!(rig.0.of_write(at(20_000), &mut late), Date::backdated(3_002));
        assert_eq!(rig.0.of_will(at(20_000), &late, at(20_000), false), Date::backdated(3_002));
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
        let mut rig = Rig(Dating::new(identity));
        rig.run(0, 0, None);
        let (mut busy, mut idle) = (rig.0.open(at(0)), rig.0.open(at(0)));
        rig.run(200, 3_000, None);
        assert_eq!(rig.0.of_write(at(3_000), &mut busy), prompt(3_000));
        rig.run(3_200, 20_000, Some(800));
        assert_eq!(rig.0.of_write(at(20_000), &mut idle), Date::backdated(1_000));
        assert_eq!(rig.0.of_will(at(20_000), &busy, at(3_000), false), Date::backdated(3_000));
    }

    /// Writes at 3 s, and twice more after the clock has stepped by 600 s at 4 s. The lease is lost
    /// from `lost_at` on, with its last renewal at 2 s.
    fn dates_around_a_step(lost_at: Millis) -> [Millis; 3] {
        let mut rig = Rig(Dating::new(|ms| if ms <= 4_000 { ms + 600_000 } else { ms }));
        rig.run(0, 3_000, None);
        let mut conn = rig.0.open(at(0));
        let first = rig.0.of_write(at(3_000), &mut conn).ms;
        for ms in (3_200..=5_000).step_by(200) {
            let step_ms = if ms > 4_000 { 600_000 } else { 0 };
            let lost_lease_ms = (ms >= lost_at).then_some(2_000 + step_ms);
            let reading = ClockReading { now_ms: ms + step_ms, lost_lease_ms };
            rig.0.update(at(ms), || reading);
        }
        let mut write = || rig.0.of_write(at(5_000), &mut conn).ms;
        [first, write(), write()]
    }

    #[test]
    fn backdated_write_follows_its_connections_write_from_before_a_clock_step() {
        assert_eq!(dates_around_a_step(4_400), [3_000, 603_001, 603_002]);
    }

    #[test]
    fn lapse_that_began_before_a_clock_step_keeps_its_dates() {
        assert_eq!(dates_around_a_step(3_400), [3_000, 3_001, 3_002]);
    }

    #[test]
    fn subscribers_answer_is_dated_after_a_message_from_a_clock_that_is_slightly_ahead() {
        let mut rig = Rig(Dating::new(identity));
        rig.run(0, 1_000, None);
        let answer = |seen_ms, is_subscriber| {
            let mut conn = rig.0.open(at(1_000));
            rig.0.follow(at(1_000), &mut conn, seen_ms, || is_subscriber);
            rig.0.of_write(at(1_000), &mut conn).ms
        };
        let dates = [999, 1_000, 1_200, 9_000].map(|ms| answer(ms, true));
        assert_eq!((dates, answer(1_200, false)), ([1_000, 1_001, 1_201, 1_000], 1_000));
    }
}
