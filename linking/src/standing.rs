//! The state of one part of a link, with its cause and its beginning.

use std::time::SystemTime;

use spanmq_link_protocol::forward::ConnectionState;
use spanmq_link_protocol::reason::Reason;
use spanmq_link_protocol::replication::Phase;

/// A state with its cause and its beginning.
#[derive(Debug, Clone)]
pub struct Standing<S> {
    /// The state.
    pub state: S,
    /// Its cause, where there is one.
    pub reason: Option<Reason>,
    /// When it began.
    pub since: SystemTime,
    /// Since when it is not up, over all attempts in between; of no meaning while it is up.
    pub down_since: SystemTime,
}

/// Which states are up.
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

/// The new standing, and whether it is news. A state that stays keeps its beginning.
pub(crate) fn follow<S: PartialEq + Copy + Up>(
    old: Option<Standing<S>>,
    state: S,
    reason: Option<Reason>,
) -> (Standing<S>, bool) {
    let now = SystemTime::now();
    let before = old.as_ref().filter(|old| !old.state.is_up()).map(|old| old.down_since);
    let down_since = before.unwrap_or(now);
    match old {
        Some(old) if old.state == state => {
            let news = old.reason.as_ref().map(|r| r.word) != reason.as_ref().map(|r| r.word);
            (Standing { state, reason, since: old.since, down_since }, news)
        }
        _ => (Standing { state, reason, since: now, down_since }, true),
    }
}
