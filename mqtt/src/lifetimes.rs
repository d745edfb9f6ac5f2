//! Exempts sites from the default lifetimes, and remembers the queues that have ended with their
//! sessions, so that an alarm can name them (decision 92).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::{Limits, SessionExpiry};
use spanmq_trace::SITE_PREFIX;

/// Maximum number of lost queues that are remembered.
const LOSSES_MAX: usize = 10;
const REMEMBERED_FOR: Duration = Duration::from_mins(5);

/// Whether this is the client ID of a site's session. Only that site can log in with it. The IDs of its
/// further connections have a suffix, and are not exempt, because there is no limit to their number.
pub(crate) fn is_site(client_id: &str) -> bool {
    client_id.strip_prefix(SITE_PREFIX).is_some_and(|name| !name.contains(':'))
}

/// The expiry of a client's session, given the one that any other client would get.
pub(crate) fn expiry_for(client_id: &str, usual: SessionExpiry, limits: &Limits) -> SessionExpiry {
    if is_site(client_id) { limits.written.of_site(usual) } else { usual }
}

/// The limits of a client's session.
pub(crate) fn limits_for(client_id: &str, usual: &Arc<Limits>) -> Arc<Limits> {
    match is_site(client_id) {
        true => Arc::new(Limits {
            message_expiry_max_s: usual.written.message_s,
            ..Limits::clone(usual)
        }),
        false => usual.clone(),
    }
}

/// A queue that was discarded with its session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostQueue {
    /// The client ID of the session.
    pub client_id: Arc<str>,
    /// The number of messages that were lost.
    pub messages: usize,
    /// Whether the session was ended for room, before its expiry.
    pub was_early: bool,
}

/// The largest queues that were lost recently, oldest first.
#[derive(Debug, Default)]
pub(crate) struct LostQueues(VecDeque<(Instant, LostQueue)>);

impl LostQueues {
    pub(crate) fn note(&mut self, now: Instant, lost: LostQueue) {
        self.0.retain(|(until, _)| now < *until);
        self.0.push_back((now + REMEMBERED_FOR, lost));
        if self.0.len() > LOSSES_MAX {
            let smallest = (0..self.0.len()).min_by_key(|at| self.0[*at].1.messages);
            smallest.and_then(|at| self.0.remove(at));
        }
    }

    pub(crate) fn recent(&self, now: Instant) -> Vec<LostQueue> {
        self.0.iter().filter(|(until, _)| now < *until).map(|(_, it)| it.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_main_session_of_a_site_is_exempt() {
        let limits = Arc::new(Limits::default());
        for (id, is_exempt) in [("spanmq-site:a", true), ("spanmq-site:a:1", false), ("a", false)] {
            let expiry = expiry_for(id, SessionExpiry::After(5), &limits);
            assert_eq!(expiry == SessionExpiry::Never, is_exempt, "{id}");
            assert_eq!(limits_for(id, &limits).message_expiry_max_s.is_none(), is_exempt, "{id}");
        }
    }

    #[test]
    fn small_losses_do_not_push_a_large_one_out_of_the_alarm() {
        let (now, mut all) = (Instant::now(), LostQueues::default());
        for messages in [500].into_iter().chain([1; 50]) {
            all.note(now, LostQueue { client_id: "c".into(), messages, was_early: false });
        }
        assert_eq!((all.recent(now).len(), all.recent(now)[0].messages), (LOSSES_MAX, 500));
        assert_eq!(all.recent(now + REMEMBERED_FOR), []);
    }
}
