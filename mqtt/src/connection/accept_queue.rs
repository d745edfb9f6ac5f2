//! Orders the connections that wait for a connection rate. Pure.
//!
//! They are served oldest first. But once clients give up, the oldest that remains is about to give up
//! too, and would waste its turn. So the newest goes first until no client has given up for a while.

use std::collections::VecDeque;
use std::time::Duration;

use spanmq_clock::Instant;

/// Maximum length of the queue. Further connections wait in the listen backlog.
const LENGTH_MAX: usize = 1_024;
/// How long the newest connection goes first after a client has given up.
const NEWEST_FIRST: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct AcceptQueue<T> {
    waiting: VecDeque<T>,
    newest_first_until: Option<Instant>,
}

impl<T> AcceptQueue<T> {
    pub(super) fn new() -> Self {
        Self { waiting: VecDeque::new(), newest_first_until: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether another connection may wait here, if the node has room for `free` more.
    pub(super) fn has_room(&self, free: usize) -> bool {
        self.waiting.len() < LENGTH_MAX.min(free)
    }

    pub(super) fn push(&mut self, connection: T) {
        self.waiting.push_back(connection);
    }

    /// Takes the connection to serve next, and drops those on the way whose clients have given up.
    pub(super) fn pop(
        &mut self,
        now: Instant,
        mut has_given_up: impl FnMut(&T) -> bool,
    ) -> Option<T> {
        while self.waiting.pop_front_if(|it| has_given_up(it)).is_some() {
            self.newest_first_until = Some(now + NEWEST_FIRST);
        }
        if self.newest_first_until.is_none_or(|until| until <= now) {
            return self.waiting.pop_front();
        }
        std::iter::from_fn(|| self.waiting.pop_back()).find(|it| !has_given_up(it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::BOOT + Duration::from_millis(ms)
    }

    #[test]
    fn oldest_goes_first_except_for_a_while_after_a_client_has_given_up() {
        let mut queue = AcceptQueue::new();
        (1..=7).for_each(|number| queue.push(number));
        assert_eq!(queue.pop(at(0), |_| false), Some(1));
        assert_eq!(queue.pop(at(0), |number| [2, 7].contains(number)), Some(6));
        assert_eq!(queue.pop(at(4_999), |_| false), Some(5));
        assert_eq!(queue.pop(at(5_000), |_| false), Some(3));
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
            let next = queue.pop(at(now_ms), |began_ms| began_ms + 3_000 <= now_ms);
            if let Some(began_ms) = next.filter(|it| now_ms + 500 <= it + 3_000) {
                served.push(began_ms + 3_000);
                online += 1;
            }
        }
        assert!(online > 1_150, "{online} of 1,200 turns were used");
    }
}
