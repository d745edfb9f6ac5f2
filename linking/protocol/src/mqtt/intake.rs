//! Paces how fast an MQTT link reads the backlog that its remote has queued.
//!
//! A backlog arrives faster than subscribers read, and would overflow their queues. So after a
//! reconnect the link delivers in batches, and waits while a subscriber's queue is half full.
//! Waiting makes the queue at the remote grow, where an overflow would affect every subscriber.
//! There is therefore a minimum rate, and live traffic is never paced.

use std::time::{Duration, Instant};

/// Messages per batch while the link reads the messages that the remote queued during an outage.
/// Several batches fit into half of a default session queue.
const PORTION: usize = 128;
/// Minimum messages per second at which the link reads what the remote queued during an outage. The
/// message rate before the outage is added to it.
const RATE_MIN: f64 = 500.0;
/// The minimum rate for reading the remote's queued messages doubles at this interval, so that it
/// eventually exceeds the rate of new messages.
const DOUBLES_AFTER: Duration = Duration::from_secs(30);
/// The link stops throttling its reads when no local subscriber has lagged for this long. Also the
/// window for measuring the normal message rate.
const QUIET_PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct Intake {
    live_per_s: f64,
    /// A start time and the messages delivered since: of the current batch while reads are
    /// throttled, and otherwise of the window for measuring the normal message rate.
    counted: (Instant, usize),
    catching_up: Option<CatchingUp>,
}

#[derive(Debug, Clone, Copy)]
struct CatchingUp {
    since: Instant,
    behind_at: Instant,
}

impl Intake {
    pub fn new(now: Instant) -> Self {
        Self { live_per_s: 0.0, counted: (now, 0), catching_up: None }
    }

    /// Starts throttling reads after a connect if the remote kept the session, because only then
    /// can it have queued messages.
    pub fn connected(&mut self, now: Instant, session_present: bool) {
        self.counted = (now, 0);
        self.catching_up = session_present.then_some(CatchingUp { since: now, behind_at: now });
    }

    /// Number of packets to read before the next call of [`Self::delivered`].
    pub fn portion(&self) -> usize {
        if self.catching_up.is_some() { PORTION } else { usize::MAX }
    }

    /// Counts delivered messages. If the caller should now wait for lagging subscribers, returns
    /// the deadline of that wait.
    pub fn delivered(&mut self, now: Instant, messages: usize) -> Option<Instant> {
        self.counted.1 += messages;
        let (began, count) = self.counted;
        self.catching_up.take_if(|it| now >= it.behind_at + QUIET_PERIOD);
        let Some(CatchingUp { since, .. }) = self.catching_up else {
            if now >= began + QUIET_PERIOD {
                (self.live_per_s, self.counted) =
                    (count as f64 / (now - began).as_secs_f64(), (now, 0));
            }
            return None;
        };
        if count < PORTION {
            return None;
        }
        self.counted = (now, 0);
        let doublings = (now - since).as_secs() / DOUBLES_AFTER.as_secs();
        let rate = self.live_per_s + RATE_MIN * f64::from(1_u32 << doublings.min(20));
        Some(now + Duration::from_secs_f64(count as f64 / rate))
    }

    /// Records that a subscriber is lagging: its queue is at least half full.
    pub fn is_behind(&mut self, now: Instant) {
        self.catching_up.iter_mut().for_each(|it| it.behind_at = now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the time needed to read a backlog while a subscriber lags constantly.
    fn slowest(intake: &mut Intake, start: Instant, backlog: usize) -> Duration {
        intake.connected(start, true);
        let portions = (0..backlog / PORTION).fold(start, |now, _| {
            intake.is_behind(now);
            intake.delivered(now, PORTION).unwrap()
        });
        portions - start
    }

    #[test]
    fn link_reads_queued_messages_at_a_minimum_rate_despite_a_slow_subscriber() {
        let start = Instant::now();
        assert_eq!(slowest(&mut Intake::new(start), start, 5_120).as_secs(), 10);
        assert!(slowest(&mut Intake::new(start), start, 1_000_000) < Duration::from_secs(200));
    }

    #[test]
    fn link_catches_up_faster_than_messages_arrived_before_the_outage() {
        let (start, mut intake) = (Instant::now(), Intake::new(Instant::now()));
        intake.connected(start, false);
        assert_eq!(
            intake.delivered(start + QUIET_PERIOD, 95_000),
            None,
            "live traffic is not paced"
        );
        assert_eq!(slowest(&mut intake, start + QUIET_PERIOD * 2, 51_200).as_secs(), 5);
    }

    #[test]
    fn link_stops_throttling_reads_when_no_subscriber_has_lagged_for_a_while() {
        let (start, mut intake) = (Instant::now(), Intake::new(Instant::now()));
        intake.connected(start, true);
        assert!(intake.delivered(start + QUIET_PERIOD / 2, PORTION).is_some());
        assert_eq!(intake.delivered(start + QUIET_PERIOD, PORTION), None);
        assert_eq!(intake.portion(), usize::MAX);
    }
}
