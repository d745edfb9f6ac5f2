//! The state notifications of other brokers' bridges: `1` or `0` on
//! `$SYS/broker/connection/NAME/state`, sent as a retained message and a will.
//!
//! Bridges send these by default, not at their operator's request. A notification that no rule
//! allows is therefore dropped without disconnecting the bridge.

const NOTICES: &str = "$SYS/broker/connection/";

/// Whether `topic` is a bridge's state notification topic.
pub(crate) fn is_notice(topic: &str) -> bool {
    topic.strip_prefix(NOTICES).is_some_and(|rest| !rest.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_topics_below_the_connection_prefix_are_bridge_notices() {
        assert!(is_notice("$SYS/broker/connection/site7.gateway/state"));
        for other in ["$SYS/broker/connection/", "$SYS/broker/connections/x", "$SYS/x", "a"] {
            assert!(!is_notice(other), "{other}");
        }
    }
}
