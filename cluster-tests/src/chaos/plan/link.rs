//! How the two clusters of a plan are linked.

use serde::{Deserialize, Serialize};

/// The filter that crosses, in both directions.
pub const LINKED_FILTER: &str = "x/#";

/// Cluster `a` gets the faults, so the two kinds of MQTT link test one end each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum LinkKind {
    /// The link protocol: each cluster dials the other
    #[default]
    Cluster,
    /// An MQTT link: a dials b
    Mqtt,
    /// A hub and an invited site: b dials its hub a
    Site,
}

impl LinkKind {
    /// The dialing and the dialed cluster of each link. A link is named after the latter, and
    /// faults change the first one.
    #[must_use]
    pub fn halves(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Cluster => &[("a", "b"), ("b", "a")],
            Self::Mqtt => &[("a", "b")],
            Self::Site => &[("b", "a")],
        }
    }

    /// The cluster in which the link has a session like any client.
    #[must_use]
    pub fn session_cluster(self) -> Option<&'static str> {
        (self != Self::Cluster).then(|| self.halves()[0].1)
    }
}
