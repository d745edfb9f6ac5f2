//! Decides whether a joining node is new enough for its cluster.

use crate::MembershipRefusal;

/// The feature level of 0.1.0, the only release with version 1 of the cluster protocol.
const PROTOCOL_1_LEVEL: u32 = 3;
/// The feature level of 0.3.0, the last release whose handshake does not state its level.
const UNSTATED_LEVEL_MAX: u32 = 9;

/// The highest feature level that a node can have, given the level and the protocol version in its
/// handshake. The handshakes of 0.2.0 and 0.3.0 are the same, so both count as 0.3.0.
#[must_use]
pub fn level_of_handshake(stated: Option<u32>, protocol: u16) -> u32 {
    stated.unwrap_or(if protocol < 2 { PROTOCOL_1_LEVEL } else { UNSTATED_LEVEL_MAX })
}

/// Checks the feature level of the joining node `name` against the lowest level of the members.
/// The cluster either runs at that level or is about to.
///
/// # Errors
/// [`MembershipRefusal::TooOld`], which recommends `version`.
pub fn check_level(
    name: &str,
    level: u32,
    lowest: u32,
    version: &str,
) -> Result<(), MembershipRefusal> {
    if level >= lowest {
        return Ok(());
    }
    Err(MembershipRefusal::TooOld { name: name.into(), needed: lowest, version: version.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_joins_only_if_it_may_have_the_lowest_level_of_the_members() {
        for (stated, protocol, highest) in [(None, 1, 3), (None, 2, 9), (Some(11), 2, 11)] {
            let level = level_of_handshake(stated, protocol);
            assert_eq!(check_level("n2@b", level, highest - 1, "1.0.0"), Ok(()));
            assert_eq!(check_level("n2@b", level, highest, "1.0.0"), Ok(()));
            let refusal = check_level("n2@b", level, highest + 1, "1.0.0").unwrap_err();
            assert!(refusal.to_string().contains("install SpanMQ 1.0.0"), "{refusal}");
        }
    }
}
