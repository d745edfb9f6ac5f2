//! What the bridges of other brokers say of themselves: `1` or `0` at
//! `$SYS/broker/connection/NAME/state`, by a retained message and a will.
//!
//! That is their habit, not the wish of whoever set them up, so none is sent away for it: where no rule
//! allows it, it is left out.

const NOTICES: &str = "$SYS/broker/connection/";

/// Whether a bridge tells its state there.
pub(crate) fn is_notice(topic: &str) -> bool {
    topic.strip_prefix(NOTICES).is_some_and(|rest| !rest.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_lies_below_the_connections_is_a_notice() {
        assert!(is_notice("$SYS/broker/connection/site7.gateway/state"));
        for other in ["$SYS/broker/connection/", "$SYS/broker/connections/x", "$SYS/x", "a"] {
            assert!(!is_notice(other), "{other}");
        }
    }
}
