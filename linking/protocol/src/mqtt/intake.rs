//! Paces how fast this cluster takes in a backlog from one source: a link, a site or a bridge.
//!
//! A backlog arrives faster than subscribers read, and would overflow their queues. So a source's
//! connections are read in portions. After a connect or a silence, each portion waits while a
//! subscriber is behind. Waiting makes the queue at the source grow, where an overflow would affect
//! every subscriber. There is therefore a minimum rate, and steady traffic is not paced.

use std::time::{Duration, Instant};

/// The smallest portion, in messages. Those of dozens of connections fit into a session's queue.
const PORTION_MIN: usize = 16;
/// A portion has as many messages as its connection has recently delivered in this time.
const PORTION_TIME: Duration = Duration::from_millis(50);
/// The longest wait for one portion, well below the timeouts of a link.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// A backlog may follow a silence of this length, for example when a paused link is resumed.
const SILENCE: Duration = Duration::from_secs(5);
/// Pacing ends when no subscriber has been behind for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(10);
/// The minimum rate is this multiple of the source's usual rate, plus `EXTRA_PER_S`.
const USUAL_FACTOR: f64 = 1.125;
/// Small, because the minimum rates of all sources add up at a subscriber.
const EXTRA_PER_S: f64 = 4.0;
/// How long the backlog is assumed to shrink at the minimum rate, if the source's usual rate is
/// known and if it is not.
const TRUST_PERIODS: (Duration, Duration) = (Duration::from_secs(600), Duration::from_secs(60));
/// After that, `EXTRA_PER_S` doubles at this interval, until it exceeds any rate of new messages.
const DOUBLES_AFTER: Duration = Duration::from_secs(10);
/// The time constant of the average that gives the usual rate, in seconds.
const USUAL_PERIOD_S: f64 = 300.0;

/// The pacing state of one source. It outlasts the source's connections.
#[derive(Debug)]
pub struct Intake {
    /// Messages and seconds of the time without a lagging subscriber. Both decay with age.
    usual: (f64, f64),
    counted_at: Instant,
    granted_at: Instant,
    /// Until this time, a portion waits for subscribers.
    paced_until: Instant,
    lag: Option<Lag>,
    /// The size of the source's backlog, if it has reported one on this connection.
    reported: u64,
}

/// A period in which subscribers keep falling behind.
#[derive(Debug, Clone, Copy)]
struct Lag {
    seen_at: Instant,
    doubles_from: Instant,
}

impl Intake {
    pub fn new(now: Instant) -> Self {
        let (counted_at, granted_at, paced_until) = (now, now, now);
        Self { usual: (0.0, 0.0), counted_at, granted_at, paced_until, lag: None, reported: 0 }
    }

    /// Records a new connection. The outage before it does not count towards the usual rate.
    pub fn connected(&mut self, now: Instant) {
        (self.counted_at, self.paced_until, self.reported) = (now, now + QUIET_PERIOD, 0);
    }

    /// Counts the messages that a connection has delivered, and the time since the last call.
    pub fn count(&mut self, now: Instant, messages: usize) {
        let since = std::mem::replace(&mut self.counted_at, now);
        self.lag.take_if(|lag| now >= lag.seen_at + QUIET_PERIOD);
        if self.lag.is_none() {
            let seconds = now.saturating_duration_since(since).as_secs_f64();
            let kept = (-seconds / USUAL_PERIOD_S).exp();
            let seconds = seconds.min(USUAL_PERIOD_S);
            self.usual = (self.usual.0 * kept + messages as f64, self.usual.1 * kept + seconds);
        }
    }

    /// Records that a connection has delivered `messages` and asks for its next portion. If that
    /// should wait for lagging subscribers, returns the deadline of the wait.
    pub fn requested(&mut self, now: Instant, messages: usize) -> Option<Instant> {
        self.count(now, messages);
        if now >= self.granted_at + SILENCE {
            (self.granted_at, self.paced_until) = (now, now + QUIET_PERIOD);
        }
        let wait = Duration::from_secs_f64(messages.max(PORTION_MIN) as f64 / self.rate_min(now));
        (now < self.paced_until).then(|| self.granted_at + wait.min(WAIT_MAX))
    }

    /// Whether a connection's last portion, granted at `since`, looks like steady traffic: it has
    /// taken its time, and no subscriber has been behind lately. Its messages have then reached the
    /// subscribers, so they can be asked without a pause.
    pub fn is_steady(&self, now: Instant, since: Instant) -> bool {
        self.lag.is_none() && now >= since + PORTION_TIME / 2
    }

    /// Records that a subscriber is behind on the source's messages.
    pub fn is_behind(&mut self, now: Instant) {
        let trusted = if self.usual_per_s().is_some() { TRUST_PERIODS.0 } else { TRUST_PERIODS.1 };
        let doubles_from = self.lag.map_or(now + trusted, |lag| lag.doubles_from);
        self.lag = Some(Lag { seen_at: now, doubles_from });
        self.paced_until = now + QUIET_PERIOD;
    }

    /// Returns the size of a connection's next portion. The last one had `messages`, and was granted
    /// at `since`.
    pub fn grant(&mut self, now: Instant, messages: usize, since: Instant) -> usize {
        self.granted_at = now;
        let lasted = now.saturating_duration_since(since).max(PORTION_TIME * 2 / 3);
        let portion = messages as f64 * PORTION_TIME.as_secs_f64() / lasted.as_secs_f64();
        (portion as usize).max(PORTION_MIN)
    }

    /// Records the size of the backlog that a site has reported, which shows whether it shrinks.
    pub fn reported(&mut self, now: Instant, messages: u64) {
        let before = std::mem::replace(&mut self.reported, messages);
        if let Some(lag) = self.lag.as_mut().filter(|_| before > 0) {
            let shrinks = messages < before;
            lag.doubles_from =
                if shrinks { now + TRUST_PERIODS.0 } else { lag.doubles_from.min(now) };
        }
    }

    fn usual_per_s(&self) -> Option<f64> {
        (self.usual.1 >= QUIET_PERIOD.as_secs_f64()).then(|| self.usual.0 / self.usual.1)
    }

    fn rate_min(&self, now: Instant) -> f64 {
        let overdue = self.lag.map(|lag| now.saturating_duration_since(lag.doubles_from));
        let doublings = overdue.unwrap_or_default().as_secs() / DOUBLES_AFTER.as_secs();
        let extra = EXTRA_PER_S * f64::from(1_u32 << doublings.min(30));
        self.usual_per_s().unwrap_or(0.0) * USUAL_FACTOR + extra
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A source with one connection, and a subscriber with a queue of 1,000 messages.
    struct Rig {
        intake: Intake,
        now: Instant,
    }

    impl Rig {
        /// Passes `per_s` messages a second for `seconds`, then an outage of an hour.
        fn after_outage(per_s: usize, seconds: u32) -> Self {
            let mut now = Instant::now();
            let mut intake = Intake::new(now);
            for _ in 0..seconds {
                now += SECOND;
                intake.count(now, per_s);
            }
            now += 3_600 * SECOND;
            intake.connected(now);
            Self { intake, now }
        }

        /// Replays for `seconds` to a subscriber that reads `reads_per_s`. The source never runs out
        /// of messages. Returns the messages taken in, and those that the subscriber lost.
        fn replay(&mut self, reads_per_s: f64, seconds: u32) -> (usize, usize) {
            let (end, step) = (self.now + seconds * SECOND, Duration::from_millis(2));
            let (mut queued, mut portion, mut total, mut lost) = (0.0_f64, 0, 0, 0);
            while self.now < end {
                let (since, deadline) = (self.now, self.intake.requested(self.now, portion));
                loop {
                    self.now += step;
                    queued = (queued - reads_per_s * step.as_secs_f64()).max(0.0);
                    if queued <= 250.0 || deadline.is_none() {
                        break;
                    }
                    self.intake.is_behind(self.now);
                    if deadline <= Some(self.now) {
                        break;
                    }
                }
                portion = self.intake.grant(self.now, portion, since).min(10_000);
                (queued, total) = (queued + portion as f64, total + portion);
                lost += (queued - 1_000.0).max(0.0) as usize;
                queued = queued.min(1_000.0);
            }
            (total, lost)
        }
    }

    #[test]
    fn replay_follows_a_reading_subscriber_without_loss() {
        for reads_per_s in [100, 300, 2_000] {
            let (total, lost) = Rig::after_outage(20, 60).replay(f64::from(reads_per_s), 600);
            assert_eq!(lost, 0, "{reads_per_s}");
            assert!(total >= reads_per_s as usize * 590, "{reads_per_s}: {total}");
        }
    }

    #[test]
    fn replay_is_faster_than_the_usual_rate_despite_a_slow_subscriber() {
        let (total, _) = Rig::after_outage(5_000, 60).replay(100.0, 20);
        assert!((20 * 5_000..20 * 6_000).contains(&total), "{total}");
    }

    #[test]
    fn minimum_rate_soon_exceeds_a_usual_rate_that_is_unknown() {
        let mut rig = Rig::after_outage(0, 0);
        assert_eq!(rig.replay(100.0, 100).1, 0);
        assert!(rig.replay(100.0, 100).0 > 200 * 2_000);
    }

    #[test]
    fn reports_of_a_site_decide_whether_the_minimum_rate_rises() {
        let rate_after = |reports: [u64; 2]| {
            let Rig { mut intake, now } = Rig::after_outage(0, 0);
            intake.is_behind(now);
            reports.into_iter().for_each(|messages| intake.reported(now, messages));
            [30, 500].map(|seconds| intake.rate_min(now + seconds * SECOND) > EXTRA_PER_S)
        };
        assert_eq!(rate_after([9_000, 8_000]), [false, false]);
        assert_eq!(rate_after([8_000, 9_000]), [true, true]);
        assert_eq!(rate_after([0, 9_000]), [false, true]);
    }

    #[test]
    fn portion_is_steady_only_if_it_took_its_time_and_no_subscriber_lags() {
        let Rig { mut intake, now } = Rig::after_outage(0, 0);
        assert!(intake.is_steady(now + PORTION_TIME, now));
        assert!(!intake.is_steady(now + PORTION_TIME / 10, now));
        intake.is_behind(now);
        assert!(!intake.is_steady(now + PORTION_TIME, now));
    }

    #[test]
    fn steady_traffic_is_not_paced_until_a_silence() {
        let Rig { mut intake, now } = Rig::after_outage(0, 0);
        let mut is_paced = |second| {
            let deadline = intake.requested(now + second * SECOND, 100);
            intake.grant(now + second * SECOND, 100, now);
            deadline.is_some()
        };
        assert!((0..10).all(&mut is_paced));
        assert!(!(10..20).any(&mut is_paced));
        assert!(is_paced(30));
    }
}
