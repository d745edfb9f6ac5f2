//! How fast an MQTT link takes in what has waited at its remote.
//!
//! A backlog arrives faster than subscribers read, and would overflow their queues. So after a reconnect
//! the link delivers in portions, and waits while a subscriber's queue is half full. Waiting moves the
//! queue to the remote, where every subscriber would lose from an overflow. So there is a minimum rate,
//! and live traffic is never paced.

use std::time::{Duration, Instant};

/// Fits into the free half of a default queue several times.
const PORTION: usize = 128;
/// Messages a second that are taken at least, on top of the rate before the outage.
const RATE_MIN: f64 = 500.0;
/// The minimum doubles in this time, so that the link catches up with any live rate.
const DOUBLES_AFTER: Duration = Duration::from_secs(30);
/// The backlog is over when no subscriber has been behind for this long. Rates are measured over it too.
const CALM: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct Intake {
    live_per_s: f64,
    /// The start of the present measurement or portion, and its messages.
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

    /// Without a session at the remote, nothing has waited there.
    pub fn connected(&mut self, now: Instant, session_present: bool) {
        self.counted = (now, 0);
        self.catching_up = session_present.then_some(CatchingUp { since: now, behind_at: now });
    }

    /// Packets to read before the next call of [`Self::delivered`].
    pub fn portion(&self) -> usize {
        if self.catching_up.is_some() { PORTION } else { usize::MAX }
    }

    /// Returns until when at most to wait for subscribers that are behind, if it is time to look for them.
    pub fn delivered(&mut self, now: Instant, messages: usize) -> Option<Instant> {
        self.counted.1 += messages;
        let (began, count) = self.counted;
        self.catching_up.take_if(|it| now >= it.behind_at + CALM);
        let Some(CatchingUp { since, .. }) = self.catching_up else {
            if now >= began + CALM {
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

    /// A subscriber's queue is half full.
    pub fn is_behind(&mut self, now: Instant) {
        self.catching_up.iter_mut().for_each(|it| it.behind_at = now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How long a backlog takes while a subscriber is behind all the time.
    fn slowest(intake: &mut Intake, start: Instant, backlog: usize) -> Duration {
        intake.connected(start, true);
        let portions = (0..backlog / PORTION).fold(start, |now, _| {
            intake.is_behind(now);
            intake.delivered(now, PORTION).unwrap()
        });
        portions - start
    }

    #[test]
    fn a_slow_subscriber_cannot_hold_the_link_below_a_rising_minimum() {
        let start = Instant::now();
        assert_eq!(slowest(&mut Intake::new(start), start, 5_120).as_secs(), 10);
        assert!(slowest(&mut Intake::new(start), start, 1_000_000) < Duration::from_secs(200));
    }

    #[test]
    fn the_minimum_includes_the_rate_before_the_outage() {
        let (start, mut intake) = (Instant::now(), Intake::new(Instant::now()));
        intake.connected(start, false);
        assert_eq!(intake.delivered(start + CALM, 95_000), None, "live traffic is not paced");
        assert_eq!(slowest(&mut intake, start + CALM * 2, 51_200).as_secs(), 5);
    }

    #[test]
    fn pacing_ends_when_no_subscriber_has_been_behind_for_a_while() {
        let (start, mut intake) = (Instant::now(), Intake::new(Instant::now()));
        intake.connected(start, true);
        assert!(intake.delivered(start + CALM / 2, PORTION).is_some());
        assert_eq!(intake.delivered(start + CALM, PORTION), None);
        assert_eq!(intake.portion(), usize::MAX);
    }
}
