//! Adapts the number of log entries per replication request to a member's network path. Pure.
//!
//! A request has one heartbeat interval for its response, and is then sent again. On a
//! path that needs longer, that would repeat forever, although the entries do arrive. So after a
//! timeout a short probe asks the member whether it has them, and requests shrink until responses
//! arrive in time. They do not shrink below a size that any path carries in time.
//!
//! A member with a slow disk answers late whatever it gets, and stores one request per sync. So the
//! leader also asks when the request arrived. One that arrived quickly counts as answered in time.

use std::time::{Duration, Instant};

use crate::types::LogId;

/// Maximum number of entries that openraft puts into a request.
const ENTRIES_MAX: usize = 256;
/// A request may always have this many bytes of entries.
const SMALL_BYTES: usize = 64 << 10;

/// Request size control for replication to one member.
#[derive(Debug)]
pub(crate) struct Pace {
    /// Maximum number of entries in the next request.
    entries_max: usize,
    unanswered: Option<Request>,
}

#[derive(Debug, Clone, Copy)]
struct Request {
    last: LogId,
    entries: usize,
    sent_at: Instant,
    /// The size limit that follows if the path has carried this request in time.
    grown_max: usize,
    has_arrived_in_time: bool,
}

impl Pace {
    pub(crate) fn new() -> Self {
        Self { entries_max: ENTRIES_MAX, unanswered: None }
    }

    /// Call before each request. If the previous request timed out, returns its last log ID, and
    /// halves the request size unless it is known to have arrived in time.
    pub(crate) fn check_timeout(&mut self) -> Option<LogId> {
        let request = self.unanswered?;
        if !request.has_arrived_in_time {
            self.entries_max = (request.entries.min(self.entries_max) / 2).max(1);
        }
        Some(request.last)
    }

    /// How many of the waiting log entries, given by their `sizes`, to send in the next request.
    pub(crate) fn take(&self, sizes: impl ExactSizeIterator<Item = usize>) -> usize {
        if sizes.len() <= self.entries_max {
            return sizes.len();
        }
        let mut bytes = 0;
        let small = sizes.take_while(|size| {
            bytes += size;
            bytes <= SMALL_BYTES
        });
        small.count().max(self.entries_max)
    }

    pub(crate) fn sent(&mut self, now: Instant, entries: usize, last: LogId) {
        let grown_max = self.entries_max.max(entries * 2).min(ENTRIES_MAX);
        self.unanswered =
            Some(Request { last, entries, sent_at: now, grown_max, has_arrived_in_time: false });
    }

    /// Records that the member had held the unanswered request for `held` when a question reached it
    /// that was sent at `asked_at`. Both have the same latency, so the rest of the time between them
    /// was spent on transmission. That may take half of a request's time `limit`.
    pub(crate) fn arrived(&mut self, asked_at: Instant, held: Duration, limit: Duration) {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::slow-disk-shrinks-requests", |_| ());
        if let Some(request) = &mut self.unanswered
            && (asked_at - request.sent_at).saturating_sub(held) <= limit / 2
        {
            request.has_arrived_in_time = true;
            self.entries_max = request.grown_max;
        }
    }

    /// Records a timely response, which lets the request size grow again.
    pub(crate) fn answered(&mut self) {
        if let Some(request) = self.unanswered.take() {
            self.entries_max = request.grown_max;
        }
    }

    /// Records that, after a request timed out, the member has answered whether its entries
    /// arrived.
    pub(crate) fn settled(&mut self) {
        self.unanswered = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    #[test]
    fn request_size_is_not_reduced_while_responses_are_timely() {
        let mut pace = Pace::new();
        for waiting in [1, 256, 3] {
            assert_eq!(pace.check_timeout(), None);
            assert_eq!(pace.take(large(waiting)), waiting);
            pace.sent(Instant::now(), waiting, log_id(1, 1, 9));
            pace.answered();
        }
    }

    fn large(count: usize) -> std::iter::RepeatN<usize> {
        std::iter::repeat_n(SMALL_BYTES, count)
    }

    #[test]
    fn member_that_always_answers_late_still_gets_many_small_entries_at_once() {
        let mut pace = Pace::new();
        pace.sent(Instant::now(), 1, log_id(1, 1, 9));
        pace.check_timeout();
        assert_eq!(pace.take(std::iter::repeat_n(1 << 10, 200)), 64);
    }

    const LIMIT: Duration = Duration::from_millis(150);

    /// Sends a request that times out twice. The member has held it for `held_ms` at the first probe.
    /// Returns the size of the next request.
    fn answer_late(pace: &mut Pace, held_ms: u64) -> usize {
        let now = Instant::now();
        pace.sent(now, pace.take(large(300)), log_id(1, 1, 9));
        pace.check_timeout();
        pace.arrived(now + LIMIT, Duration::from_millis(held_ms), LIMIT);
        pace.check_timeout();
        pace.settled();
        pace.take(large(300))
    }

    #[test]
    fn request_size_shrinks_for_a_slow_path_and_grows_for_a_slow_disk() {
        let mut pace = Pace::new();
        assert_eq!(answer_late(&mut pace, 140), 256);
        assert_eq!([0, 1, 60].map(|held_ms| answer_late(&mut pace, held_ms)), [64, 16, 4]);
        assert_eq!([140, 155, 80].map(|held_ms| answer_late(&mut pace, held_ms)), [8, 16, 32]);
    }

    #[test]
    fn request_size_shrinks_on_timeouts_and_grows_on_responses() {
        let mut pace = Pace::new();
        let last = log_id(1, 1, 9);
        pace.sent(Instant::now(), 5, last);
        assert_eq!(pace.check_timeout(), Some(last));
        assert_eq!(pace.take(large(5)), 2);
        assert_eq!(pace.check_timeout(), Some(last), "the probe timed out too");
        assert_eq!((pace.take(large(5)), pace.check_timeout()), (1, Some(last)));
        assert_eq!(pace.take(large(5)), 1, "at least one entry is always sent");
        pace.settled();
        assert_eq!(pace.check_timeout(), None);
        pace.sent(Instant::now(), 1, last);
        pace.answered();
        assert_eq!(pace.take(large(300)), 2);
        pace.sent(Instant::now(), 2, last);
        pace.answered();
        assert_eq!(pace.take(large(300)), 4);
    }
}
