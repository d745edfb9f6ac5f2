//! Decides whether a joining node is new enough for its cluster.

use crate::MembershipRefusal;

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
    fn node_joins_only_if_it_has_the_lowest_level_of_the_members() {
        assert_eq!(check_level("n2@b", 13, 12, "1.0.0"), Ok(()));
        assert_eq!(check_level("n2@b", 13, 13, "1.0.0"), Ok(()));
        let refusal = check_level("n2@b", 13, 14, "1.0.0").unwrap_err();
        assert!(refusal.to_string().contains("install SpanMQ 1.0.0"), "{refusal}");
    }
}
