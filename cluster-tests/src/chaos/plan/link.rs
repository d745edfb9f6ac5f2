//! The kinds of link between the two clusters of a chaos run.

use serde::{Deserialize, Serialize};

use super::menu::label;

/// The topic filter that the link carries, in both directions.
pub const LINKED_FILTER: &str = "x/#";
/// The topic filter that the link also carries from cluster `a` to `b`.
pub const ONE_WAY_FILTER: &str = "y/#";
/// The devices' topics.
pub const DEVICE_FILTER: &str = "y/dev/#";
/// The user of the devices that change region, and the prefix of their client IDs.
pub const MOVER: &str = "mover";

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
    /// The site a connects to its hub b, and sends on demand
    OnDemand,
}

impl LinkKind {
    /// The end of the folder name of a run for which this kind was chosen.
    pub(super) fn suffix(self) -> String {
        if self == Self::Cluster { String::new() } else { format!("-{}", label(&self)) }
    }

    /// The dialing and the dialed cluster of each link. A link is named after the dialed cluster.
    /// Link faults change the first link in the list.
    #[must_use]
    pub fn halves(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Cluster => &[("a", "b"), ("b", "a")],
            Self::Mqtt | Self::OnDemand => &[("a", "b")],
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

/// The traffic classes of a run, from highest to lowest priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Class {
    Urgent,
    /// A class whose `max_age` is shorter than the outage.
    Aging,
    Latest,
    /// The default class.
    Plain,
    /// A class with the `live_first` option. Its messages are published as retained.
    LiveFirst,
    /// A class whose `buffer_share` is too small for the messages published during the outage.
    Small,
}

impl Class {
    pub(crate) fn name(self) -> &'static str {
        ["urgent", "aging", "latest", "default", "live", "small"][self as usize]
    }

    pub(crate) fn priority(self) -> u8 {
        8 - self as u8
    }

    pub(crate) fn is_lossless(self) -> bool {
        matches!(self, Self::Urgent | Self::Plain | Self::LiveFirst)
    }
}
