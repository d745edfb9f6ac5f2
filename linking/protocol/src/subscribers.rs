//! Who subscribes to which filter in a cluster, kept up to date change by change. A hub derives its
//! demand from it, and an MQTT link its subscriptions at the remote.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::topics::site_of;

/// A reason for which a cluster needs the messages of a filter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subscriber {
    /// A persistent session, and its subscription as it was written. Routes disappear with their
    /// node, so they cannot stand for it.
    Session(Arc<str>, Arc<str>),
    /// A route to one node, which may be that of a session above.
    Route,
    /// A route to several nodes, or to a shared group.
    WideRoute,
    /// Clean sessions of this node, with this subscription. A single node may withhold their routes.
    Local(Arc<str>),
    /// A link that sends these messages on.
    Link,
}

/// One subscriber of a filter appears (true) or leaves (false).
pub type Change = (Arc<str>, Subscriber, bool);

/// The subscribers of each filter, sorted by filter.
#[derive(Debug, Default)]
pub struct Subscribers(BTreeMap<Arc<str>, BTreeSet<Subscriber>>);

impl Subscribers {
    /// Applies a change, and returns whether it had an effect. Repeating it has none.
    pub fn apply(&mut self, (filter, subscriber, is_present): Change) -> bool {
        if is_present {
            return self.0.entry(filter).or_default().insert(subscriber);
        }
        let Some(all) = self.0.get_mut(&filter) else { return false };
        let was_present = all.remove(&subscriber);
        if all.is_empty() {
            self.0.remove(&filter);
        }
        was_present
    }

    pub fn contains(&self, filter: &str) -> bool {
        self.0.contains_key(filter)
    }

    pub fn filters(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0.keys()
    }

    /// The filters that may overlap `sent`, and that somebody other than `site` subscribes to. They
    /// start with the part of `sent` before its first wildcard, or have a wildcard within that part.
    pub(crate) fn beside<'a>(&'a self, site: &'a str, sent: &str) -> impl Iterator<Item = &'a str> {
        let plain = sent.split(['+', '#']).next().unwrap_or_default();
        let levels = [0].into_iter().chain(plain.match_indices('/').map(|(at, _)| at + 1));
        let wildcards = levels
            .filter(|at| *at < plain.len())
            .flat_map(|at| ["+", "#"].map(|wildcard| format!("{}{wildcard}", &plain[..at])));
        let plain = plain.strip_suffix('/').unwrap_or(plain);
        let starts: Vec<_> = wildcards.chain([plain.to_owned()]).collect();
        let candidates = starts.into_iter().flat_map(|start| {
            let from = self.0.range::<str, _>((Bound::Included(&*start), Bound::Unbounded));
            from.take_while(move |(filter, _)| filter.starts_with(&start))
        });
        candidates.filter(move |(_, all)| has_other(all, site)).map(|(filter, _)| &**filter)
    }
}

/// Whether a filter has a subscriber other than `site`. Routes do not name their subscribers, so one
/// to a single node counts only without a session.
fn has_other(all: &BTreeSet<Subscriber>, site: &str) -> bool {
    all.iter().any(|subscriber| match subscriber {
        Subscriber::Session(client_id, _) => site_of(client_id) != Some(site),
        Subscriber::Route => !matches!(all.first(), Some(Subscriber::Session(..))),
        _ => true,
    })
}
