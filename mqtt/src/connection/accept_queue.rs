//! Orders the connections that wait for a connection rate, or for an overloaded node. Pure.
//!
//! They are served oldest first. But once clients give up, the oldest that remains is about to give up
//! too, and would waste its turn. So the newest goes first until no client has given up for a while.
//! A client that has sent its messages and left goes before all others.

use std::collections::VecDeque;
use std::time::Duration;

use spanmq_clock::Instant;

/// Maximum length of the queue. Further connections wait in the listen backlog.
const LENGTH_MAX: usize = 1_024;
/// How long the newest connection goes first after a client has given up.
const NEWEST_FIRST: Duration = Duration::from_secs(5);

/// Interval at which the whole queue is searched for clients that have left.
const SWEEP_EVERY: Duration = Duration::from_secs(2);

/// Whether the client of a queued connection is still there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Waits,
    /// It has closed the connection, and sent nothing after its CONNECT.
    GaveUp,
    /// It has closed the connection without waiting for answers, as sleeping devices do.
    SentAll,
}

#[derive(Debug)]
pub(super) struct AcceptQueue<T> {
    waiting: VecDeque<T>,
    sent_all: VecDeque<T>,
    swept_at: Instant,
    newest_first_until: Option<Instant>,
}

impl<T> AcceptQueue<T> {
    pub(super) fn new() -> Self {
        let (waiting, sent_all) = Default::default();
        Self { waiting, sent_all, swept_at: Instant::BOOT, newest_first_until: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.sent_all.is_empty()
    }

    /// Whether another connection may wait here, if the node has room for `free` more.
    pub(super) fn has_room(&self, free: usize) -> bool {
        self.waiting.len() + self.sent_all.len() < LENGTH_MAX.min(free)
    }

    pub(super) fn push(&mut self, connection: T) {
        self.waiting.push_back(connection);
    }

    /// Takes the connection to serve next, and drops those on the way whose clients have given up.
    pub(super) fn pop(
        &mut self,
        now: Instant,
        mut presence: impl FnMut(&T) -> Presence,
    ) -> Option<T> {
        if now - self.swept_at >= SWEEP_EVERY {
            self.swept_at = now;
            for connection in std::mem::take(&mut self.waiting) {
                let found = presence(&connection);
                self.sort(now, connection, found);
            }
        }
        while self.sent_all.is_empty() {
            let is_newest_first = self.newest_first_until.is_some_and(|until| now < until);
            let next =
                if is_newest_first { self.waiting.pop_back() } else { self.waiting.pop_front() }?;
            match presence(&next) {
                Presence::Waits => return Some(next),
                found => self.sort(now, next, found),
            }
        }
        self.sent_all.pop_front()
    }

    fn sort(&mut self, now: Instant, connection: T, presence: Presence) {
        match presence {
            Presence::Waits => self.waiting.push_back(connection),
            Presence::GaveUp => self.newest_first_until = Some(now + NEWEST_FIRST),
            Presence::SentAll => self.sent_all.push_back(connection),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::BOOT + Duration::from_millis(ms)
    }

    fn left_if(has_given_up: bool) -> Presence {
        if has_given_up { Presence::GaveUp } else { Presence::Waits }
    }

    #[test]
    fn sleeping_device_is_served_while_the_newest_go_first() {
        let mut queue = AcceptQueue::new();
        (1..=5).for_each(|number| queue.push(number));
        let presence = |it: &u8| if *it == 3 { Presence::SentAll } else { left_if(*it == 1) };
        let order = [0, 2_000, 2_000].map(|ms| queue.pop(at(ms), presence));
        assert_eq!(order, [Some(5), Some(3), Some(4)]);
    }

    #[test]
    fn oldest_goes_first_except_for_a_while_after_a_client_has_given_up() {
        let mut queue = AcceptQueue::new();
        (1..=7).for_each(|number| queue.push(number));
        assert_eq!(queue.pop(at(0), |_| Presence::Waits), Some(1));
        assert_eq!(queue.pop(at(0), |number| left_if([2, 7].contains(number))), Some(6));
        assert_eq!(queue.pop(at(4_999), |_| Presence::Waits), Some(5));
        assert_eq!(queue.pop(at(5_000), |_| Presence::Waits), Some(3));
        assert!(queue.has_room(2) && !queue.has_room(1));
    }

    /// 2,000 devices need 500 ms for their handshake, give up after 3 s and try again at once. The
    /// listener takes one connection every 50 ms. Oldest first, only the first 50 would get in.
    #[test]
    fn impatient_fleet_connects_at_nearly_the_full_rate() {
        let (mut queue, mut online) = (AcceptQueue::new(), 0);
        let mut attempts: VecDeque<u64> = (0..2_000).map(|device| device * 3 / 2).collect();
        let mut served = Vec::new();
        for now_ms in (0..60_000).step_by(50) {
            while let Some(began_ms) = attempts.pop_front_if(|it| *it <= now_ms) {
                if served.contains(&began_ms) {
                    continue;
                }
                queue.push(began_ms);
                attempts.push_back(began_ms + 3_000);
            }
            let next = queue.pop(at(now_ms), |began_ms| left_if(began_ms + 3_000 <= now_ms));
            if let Some(began_ms) = next.filter(|it| now_ms + 500 <= it + 3_000) {
                served.push(began_ms + 3_000);
                online += 1;
            }
        }
        assert!(online > 1_150, "{online} of 1,200 turns were used");
    }
}
