//! The state of a link's actor or connection, with its reason and start time.

use std::time::SystemTime;

use spanmq_link_protocol::forward::ConnectionState;
use spanmq_link_protocol::reason::Reason;
use spanmq_link_protocol::replication::Phase;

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

/// Returns the updated state, and whether the state or the code of its reason (ignoring the detail
/// text) changed. An unchanged state keeps its start time.
pub(crate) fn follow<S: PartialEq + Copy + Up>(
    old: Option<TimedState<S>>,
    state: S,
    reason: Option<Reason>,
) -> (TimedState<S>, bool) {
    let now = SystemTime::now();
    let before = old.as_ref().filter(|old| !old.state.is_up()).map(|old| old.down_since);
    let down_since = before.unwrap_or(now);
    match old {
        Some(old) if old.state == state => {
            let changed = old.reason.as_ref().map(|r| r.word) != reason.as_ref().map(|r| r.word);
            (TimedState { state, reason, since: old.since, down_since }, changed)
        }
        _ => (TimedState { state, reason, since: now, down_since }, true),
    }
}
