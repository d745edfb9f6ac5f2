//! What a link's status says about its `region` settings.

use serde::{Deserialize, Serialize};
use spanmq_link_protocol::config::Region;
use spanmq_link_protocol::reason::{Reason, ReasonWord};

/// What this node knows about the other region.
#[derive(Debug, Clone, PartialEq, Default)]
pub enum Partner {
    /// No attempt has ended yet.
    #[default]
    Connecting,
    /// It has answered with these settings.
    Answering(Region),
    Unsupported,
    Unreachable(Reason),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegionState {
    #[default]
    Connecting,
    Active,
    /// The halves differ in at least one key, which therefore has no effect.
    Mismatch,
    Unsupported,
    Interrupted,
}

/// `region_status` in the status of a link, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RegionReport {
    pub state: RegionState,
    /// How long the oldest claim or login has waited for the other region. If none waits, how long
    /// the last one took, for 10 s.
    pub lag_ms: u64,
    /// The number of claims and logins that wait.
    pub pending: u64,
    /// The number of changes that did not fit into a queue, and were left to a scan.
    pub overflows: u64,
    /// Present if this cluster copies the logins of the link's remote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logins: Option<CopyReport>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CopyReport {
    /// The number of copied users, rule sets and bans.
    pub copies: u64,
    /// The time since the last complete comparison with the source. Absent before the first.
    pub compared_ago_ms: Option<u64>,
    /// The number of local records that hide one of the source.
    pub conflicts: u64,
    /// The first of them, such as `user ann`.
    pub conflict_names: Vec<String>,
}

impl Partner {
    #[must_use]
    pub fn state(&self, ours: &Region) -> RegionState {
        match self {
            Self::Connecting => RegionState::Connecting,
            Self::Answering(theirs) if theirs == ours => RegionState::Active,
            Self::Answering(_) => RegionState::Mismatch,
            Self::Unsupported => RegionState::Unsupported,
            Self::Unreachable(_) => RegionState::Interrupted,
        }
    }

    /// Whether the link is a plain one for selected clients, so that no claim is sent.
    #[must_use]
    pub fn ignores_claims(&self, ours: &Region) -> bool {
        match self {
            Self::Answering(theirs) => theirs.clients != ours.clients,
            Self::Unsupported => true,
            Self::Connecting | Self::Unreachable(_) => false,
        }
    }

    #[must_use]
    pub fn warning(&self, ours: &Region) -> Option<Reason> {
        match self {
            Self::Connecting => None,
            Self::Answering(theirs) => {
                Some(Reason::with_detail(ReasonWord::RegionMismatch, &difference(ours, theirs)?))
            }
            Self::Unsupported => Some(ReasonWord::RegionUnsupported.into()),
            Self::Unreachable(why) => {
                Some(Reason::with_detail(ReasonWord::RegionInterrupted, &why.to_string()))
            }
        }
    }
}

fn difference(ours: &Region, theirs: &Region) -> Option<String> {
    let source = |it: &Region| it.logins_from.clone().unwrap_or_else(|| "not set".into());
    if !theirs.is_set() {
        Some("the remote's half has no region settings".into())
    } else if ours.logins_from != theirs.logins_from {
        Some(format!("logins_from is {} here and {} at the remote", source(ours), source(theirs)))
    } else {
        let (ours, theirs) = (&ours.clients, &theirs.clients);
        (ours != theirs).then(|| format!("clients is {ours:?} here and {theirs:?} at the remote"))
    }
}

impl CopyReport {
    /// Describes the access record with this name.
    #[must_use]
    pub fn describe(name: &str) -> String {
        let kinds = [
            ("mqtt/", "user "),
            ("built_in_database/users/", "rules of user "),
            ("built_in_database/clients/", "rules of client "),
            ("built_in_database/all", "rules of all clients"),
            ("rules", "the cluster's rules"),
        ];
        let found =
            kinds.iter().find_map(|(it, kind)| Some([kind, name.strip_prefix(it)?].concat()));
        found.unwrap_or_else(|| name.replacen("ban/", "ban of ", 1).replacen('/', " ", 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mismatch_names_the_key_and_leaves_the_other_one_working() {
        let ours = Region { clients: vec!["truck-".into()], logins_from: Some("us".into()) };
        let partner = Partner::Answering(Region { logins_from: None, ..ours.clone() });
        assert_eq!(partner.state(&ours), RegionState::Mismatch);
        assert!(!partner.ignores_claims(&ours));
        let detail = partner.warning(&ours).unwrap().detail.unwrap();
        assert_eq!(&*detail, "logins_from is us here and not set at the remote");
        assert!(Partner::Answering(Region::default()).ignores_claims(&ours));
        assert_eq!(Partner::Answering(ours.clone()).warning(&ours), None);
    }

    #[test]
    fn conflicts_are_described_in_words() {
        let described = ["mqtt/a/b", "ban/clientid/a/b", "rules"].map(CopyReport::describe);
        assert_eq!(described, ["user a/b", "ban of clientid a/b", "the cluster's rules"]);
    }
}
