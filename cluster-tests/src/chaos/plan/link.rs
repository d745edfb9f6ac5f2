//! The kinds of link between the two clusters of a chaos run.

use serde::{Deserialize, Serialize};

/// The topic filter that the link carries, in both directions.
pub const LINKED_FILTER: &str = "x/#";

/// The kind of link between the clusters. Only cluster `a` gets node faults, so `Mqtt` tests the
/// dialing end of an MQTT link and `Site` the accepting end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum LinkKind {
    /// Cluster links: a and b connect to each other with the link protocol
    #[default]
    Cluster,
    /// An MQTT link: a connects to b
    Mqtt,
    /// A hub and an invited site: the site b connects to its hub a
    Site,
}

impl LinkKind {
    /// The dialing and the dialed cluster of each link. A link is named after the dialed cluster.
    /// Link faults change the first link in the list.
    #[must_use]
    pub fn halves(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Cluster => &[("a", "b"), ("b", "a")],
            Self::Mqtt => &[("a", "b")],
            Self::Site => &[("b", "a")],
        }
    }

    /// The cluster in which the link has an ordinary MQTT client session, or `None` for cluster
    /// links.
    #[must_use]
    pub fn session_cluster(self) -> Option<&'static str> {
        (self != Self::Cluster).then(|| self.halves()[0].1)
    }
}
