//! Decides which messages of a subscription its client may read (decision 83).
//!
//! The rule that grants a subscription grants all its messages, except those that an earlier rule
//! denies. Later rules do not matter.

use spanmq_topic::{intersect, is_subset};

use super::rule::{Rule, Topics};
use super::{Acl, Decision, Permission, RuleSet, is_reserved};
use crate::client::{Action, Subject};

/// A subscriber and its rule sources, in their order. Filters must be valid, and without
/// `$share/GROUP/`.
pub struct Reader<'a> {
    client: Subject<'a>,
    action: Action,
    /// `None` is an HTTP service, whose answers are not known here.
    sources: Vec<Option<&'a [Rule]>>,
    no_match: Permission,
}

impl<'a> Reader<'a> {
    /// `qos` is that of the subscription.
    pub fn new(client: Subject<'a>, qos: u8) -> Self {
        let action = Action::Subscribe { qos };
        Self { client, action, sources: Vec::with_capacity(8), no_match: Permission::Deny }
    }

    /// Adds a source. The `no_match` of the last one applies.
    pub fn add_acl(&mut self, acl: &'a Acl) {
        self.sources.push(Some(&acl.rules));
        self.no_match = acl.no_match;
    }

    pub fn add_set(&mut self, set: &'a RuleSet) {
        self.sources.push(Some(set.rules()));
    }

    pub fn add_service(&mut self) {
        self.sources.push(None);
    }

    /// Whether the client may read a message that has matched its subscription to `filter`. Without
    /// one, the rules must allow the topic itself, or leave it to a service.
    pub fn may_read(&self, filter: Option<&str>, topic: &str) -> bool {
        if self.client.is_superuser {
            return true;
        }
        let (granted_at, reserved) =
            (filter.and_then(|it| self.granted_at(it)), is_reserved(topic));
        let mut rules = self.steps().take(granted_at.unwrap_or(usize::MAX)).flatten();
        match rules.find(|rule| rule.applies(&self.client, self.action, topic, reserved)) {
            Some(rule) => rule.permission == Permission::Allow,
            None => {
                granted_at.is_some()
                    || self.sources.iter().any(Option::is_none)
                    || self.allows_unmatched(topic)
            }
        }
    }

    /// The first denial that keeps some messages from an allowed subscription. If there is none,
    /// [`Self::may_read`] holds for all of them.
    ///
    /// Below a mountpoint, a leading wildcard also matches the topics that begin with `$`.
    pub fn narrowing(&self, filter: &str, is_mounted: bool) -> Option<Decision<&'a str>> {
        if self.client.is_superuser {
            return None;
        }
        let reserved = is_reserved(filter);
        let overlap = |denied: &str| match is_mounted && is_reserved(denied) == reserved {
            true => Some(intersect(&format!("/{denied}"), &format!("/{filter}"))?.get(1..)?.into()),
            false => intersect(denied, filter),
        };
        let verified = Subject { username: self.client.verified_username(), ..self.client };
        let mut allowed = Vec::new();
        for rule in self.steps().take(self.granted_at(filter)?).flatten() {
            // A rule for all topics decides on the subscription itself.
            let Topics::List(patterns) = &rule.topics else { continue };
            let concerns =
                |client: &Subject<'_>| rule.actions.is(self.action) && rule.who.is(client);
            if !rule.holds_for(&self.client, concerns) {
                continue;
            }
            if rule.permission == Permission::Allow {
                let effective = patterns
                    .iter()
                    .filter(|it| !it.is_shared() && (!reserved || it.has_fixed_first_level()));
                allowed.extend(effective.filter_map(|it| it.messages(&verified)));
                continue;
            }
            let denied = patterns.iter().filter_map(|it| it.messages(&self.client));
            let is_allowed = |part: &str| allowed.iter().any(|wider| is_subset(part, wider));
            if denied.filter_map(|it| overlap(&it)).any(|part: String| !is_allowed(&part)) {
                return Some(rule.decision());
            }
        }
        None
    }

    /// Each rule, and `None` for each service.
    fn steps(&self) -> impl Iterator<Item = Option<&'a Rule>> {
        self.sources.iter().flat_map(|&source| {
            let rules = source.unwrap_or_default().iter().map(Some);
            rules.chain(source.is_none().then_some(None))
        })
    }

    /// The number of steps before the one that grants the subscription. A service counts as that
    /// only if no rule would, because it may have answered `ignore`.
    fn granted_at(&self, filter: &str) -> Option<usize> {
        let (reserved, mut service) = (is_reserved(filter), None);
        for (at, step) in self.steps().enumerate() {
            match step {
                None => service = Some(at),
                Some(rule) if rule.applies(&self.client, self.action, filter, reserved) => {
                    return if rule.permission == Permission::Allow { Some(at) } else { service };
                }
                Some(_) => {}
            }
        }
        if self.allows_unmatched(filter) { Some(usize::MAX) } else { service }
    }

    fn allows_unmatched(&self, topic: &str) -> bool {
        self.no_match == Permission::Allow && !is_reserved(topic)
    }
}

#[cfg(test)]
mod tests;
