//! The state of a link's actor or connection, with its reason and start time.

use std::time::{Duration, SystemTime};

use spanmq_link_protocol::forward::ConnectionState;
use spanmq_link_protocol::reason::Reason;
use spanmq_link_protocol::replication::Phase;

/// A connection that ends sooner than this has not ended an outage. A remote can accept each login, and
/// disconnect at the first message.
const RECOVERED_AFTER: Duration = Duration::from_secs(3);

/// A state, with its reason and the time at which it was entered.
#[derive(Debug, Clone)]
pub struct TimedState<S> {
    /// The current state.
    pub state: S,
    /// The reason for the state, if any.
    pub reason: Option<Reason>,
    /// When the state was entered.
    pub since: SystemTime,
    /// When the current outage began; reconnect attempts do not reset it. Meaningless while up.
    pub down_since: SystemTime,
}

/// Distinguishes the healthy (online or connected) state from all others.
pub(crate) trait Up {
    fn is_up(&self) -> bool;
}

impl Up for Phase {
    fn is_up(&self) -> bool {
        *self == Phase::Online
    }
}

impl Up for ConnectionState {
    fn is_up(&self) -> bool {
        *self == ConnectionState::Connected
    }
}

/// Whether it is up, but for too short a time to have ended an outage.
pub(crate) fn is_recovering<S: Up>(timed: &TimedState<S>, now: SystemTime) -> bool {
    timed.state.is_up() && now.duration_since(timed.since).is_ok_and(|it| it < RECOVERED_AFTER)
}

/// Returns the updated state, and whether the state or the code of its reason (ignoring the detail
/// text) changed. An unchanged state keeps its start time.
pub(crate) fn follow<S: PartialEq + Copy + Up>(
    old: Option<TimedState<S>>,
    state: S,
    reason: Option<Reason>,
) -> (TimedState<S>, bool) {
    let now = SystemTime::now();
    let has_recovered = |old: &&TimedState<S>| old.state.is_up() && !is_recovering(old, now);
    let down_since = old.as_ref().filter(|it| !has_recovered(it)).map_or(now, |it| it.down_since);
    match old {
        Some(old) if old.state == state => {
            let changed = old.reason.as_ref().map(|r| r.word) != reason.as_ref().map(|r| r.word);
            (TimedState { state, reason, since: old.since, down_since }, changed)
        }
        _ => (TimedState { state, reason, since: now, down_since }, true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brief_connection_does_not_end_an_outage() {
        let began = SystemTime::now() - Duration::from_secs(3_600);
        let continues_after = |up_for| {
            let since = SystemTime::now() - up_for;
            let old = TimedState { state: Phase::Online, reason: None, since, down_since: began };
            follow(Some(old), Phase::Disconnected, None).0.down_since == began
        };
        assert!(continues_after(Duration::ZERO));
        assert!(!continues_after(RECOVERED_AFTER));
    }
}
