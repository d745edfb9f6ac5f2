//! Measures how long a CONNECT has waited, in the kernel and in this node. Pure.

use std::cell::OnceCell;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spanmq_clock::Instant;
use spanmq_state::Millis;
use spanmq_tcp::IdleTimes;

/// A CONNECT that is handled sooner than this counts as its client's newest.
pub(crate) const WAIT_MIN: Duration = Duration::from_secs(1);

/// A CONNECT that has waited through a hang, so that its client may have connected again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Waited {
    /// When its connection began, by the cluster clock.
    pub(crate) since_ms: Millis,
    /// Its region stamp, which exceeds those that were known before the hang.
    pub(crate) stamp: Millis,
    /// Set if its client has closed the connection.
    pub(crate) late: Option<Late>,
}

/// What the input of a late connection needs (see `connection::late`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Late {
    /// Whether it keeps its will even without a session.
    pub(crate) keeps_will: bool,
    pub(crate) may_have_qos_2: bool,
}

/// How far a connection had come at which time.
#[derive(Debug)]
pub(crate) struct Timeline {
    accepted: Instant,
    pub(crate) connect_read: Instant,
    /// What the relaying node has found.
    pub(crate) reported: Option<Waited>,
    /// Set once its home's node has left a relay request unanswered, to the region stamp of that request.
    pub(crate) unanswered: OnceCell<Millis>,
}

impl Timeline {
    pub(crate) fn new(accepted: Instant) -> Self {
        Self { accepted, connect_read: accepted, reported: None, unanswered: OnceCell::new() }
    }

    /// The longest time for which the CONNECT can have waited, or `None` unless this node has certainly
    /// delayed it. The time that a client takes for its handshakes and its CONNECT is no such delay.
    pub(crate) fn age(&self, now: Instant, idle: IdleTimes) -> Option<Duration> {
        let before_accept = idle.sending.saturating_sub(now - self.accepted);
        let delay = (before_accept + (now - self.connect_read)).max(idle.receiving);
        (delay >= WAIT_MIN).then(|| delay.max(idle.sending))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The age at 10 s of a connection that began at 0, from the times of its later steps.
    fn age_ms(accepted: u64, last_input: u64, connect_read: u64) -> Option<u128> {
        let at = |ms| Instant::BOOT + Duration::from_millis(ms);
        let timeline = Timeline { connect_read: at(connect_read), ..Timeline::new(at(accepted)) };
        let [sending, receiving] = [0, last_input].map(|ms| at(10_000) - at(ms));
        timeline.age(at(10_000), IdleTimes { sending, receiving }).map(|it| it.as_millis())
    }

    #[test]
    fn every_kind_of_wait_counts_from_the_start_of_the_connection() {
        assert_eq!(age_ms(10_000, 9_990, 10_000), Some(10_000), "in the listen backlog");
        assert_eq!(age_ms(0, 3_000, 10_000), Some(10_000), "unread in its socket");
        assert_eq!(age_ms(0, 9_990, 10), Some(10_000), "for its login or its turn");
    }

    #[test]
    fn client_that_takes_long_to_send_its_connect_has_not_waited() {
        assert_eq!(age_ms(0, 9_500, 9_500), None);
    }
}
