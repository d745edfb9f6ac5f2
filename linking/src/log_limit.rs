//! Limits logging to one line per minute for each event, link and reason (O-4), because a faulty
//! remote can repeat the same error a thousand times a second.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spanmq_link_protocol::reason::Reason;

const PERIOD: Duration = Duration::from_secs(60);
/// Maximum tracked log lines, since link names can come from untrusted topics. When the table is
/// full, new lines are suppressed until old entries expire.
const LINES_MAX: usize = 1_024;

type Line = (&'static str, String, String);

/// A rate limiter for log lines.
#[derive(Debug, Default)]
pub(crate) struct LogLimit {
    written: Mutex<HashMap<Line, (Instant, u64)>>,
}

impl LogLimit {
    /// Logs a link's status warning, subject to the rate limit.
    pub(crate) fn warn(&self, link: &str, reason: &Reason) {
        let (event, word) = ("cluster_link_warning", reason.word.as_str());
        if let Some(omitted) = self.admit(event, link, word) {
            tracing::warn!(link, word, %reason, omitted, "{event}");
        }
    }

    /// Returns `None` if the line must be suppressed, and otherwise the number of identical lines
    /// suppressed since it was last logged.
    pub(crate) fn admit(&self, event: &'static str, link: &str, reason: &str) -> Option<u64> {
        self.admit_at(Instant::now(), event, link, reason)
    }

    fn admit_at(&self, now: Instant, event: &'static str, link: &str, reason: &str) -> Option<u64> {
        let mut written = self.written.lock();
        let key = (event, link.to_owned(), reason.to_owned());
        if let Some((at, omitted)) = written.get_mut(&key) {
            if now.duration_since(*at) < PERIOD {
                *omitted += 1;
                return None;
            }
            *at = now;
            return Some(std::mem::take(omitted));
        }
        if written.len() >= LINES_MAX {
            written.retain(|_, (at, _)| now.duration_since(*at) < PERIOD);
            if written.len() >= LINES_MAX {
                return None;
            }
        }
        written.insert(key, (now, 0));
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_line_is_logged_once_a_minute_with_a_suppressed_count() {
        let log_limit = LogLimit::default();
        let t0 = Instant::now();
        assert_eq!(log_limit.admit_at(t0, "e", "eu", "r"), Some(0));
        assert_eq!(log_limit.admit_at(t0 + PERIOD / 2, "e", "eu", "r"), None);
        assert_eq!(log_limit.admit_at(t0, "e", "us", "r"), Some(0), "another link is another line");
        assert_eq!(log_limit.admit_at(t0 + PERIOD, "e", "eu", "r"), Some(1));
    }

    #[test]
    fn log_limiter_memory_is_bounded_with_many_distinct_link_names() {
        let log_limit = LogLimit::default();
        let t0 = Instant::now();
        for number in 0..2 * LINES_MAX {
            log_limit.admit_at(t0, "e", &number.to_string(), "r");
        }
        assert_eq!(log_limit.written.lock().len(), LINES_MAX);
        assert_eq!(log_limit.admit_at(t0 + PERIOD, "e", "new", "r"), Some(0));
    }
}
