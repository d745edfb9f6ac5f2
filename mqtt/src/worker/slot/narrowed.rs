//! Decides whether a session's client may read a message (decision 83).

use spanmq_session::QoS;
use spanmq_topic::TopicFilter;

use super::Slot;
use crate::ports::{Action, Authorize};

/// Comparing a topic with more filters than this costs more than a check of the rules.
const COMPARED_MAX: usize = 16;

/// The filters of the subscriptions that a denial overlaps. One that has ended may stay listed, which
/// only costs checks.
#[derive(Default)]
pub(in crate::worker) struct Narrowed {
    /// With more than [`COMPARED_MAX`], the list is incomplete, and every message is checked.
    filters: Vec<TopicFilter>,
    /// The revision of the client's rules by which its queue was last screened.
    pub(in crate::worker) screened_at: u64,
}

impl Narrowed {
    fn add(&mut self, filter: &TopicFilter) {
        if self.filters.len() <= COMPARED_MAX && !self.filters.contains(filter) {
            self.filters.push(filter.clone());
        }
    }

    fn covers(&self, topic: &str) -> bool {
        self.filters.len() > COMPARED_MAX || self.filters.iter().any(|it| it.matches(topic))
    }
}

impl Slot {
    /// Finds the narrowed subscriptions by the present rules.
    pub(in crate::worker) fn find_narrowed(&mut self, rules: &dyn Authorize) {
        let mut narrowed: Option<Box<Narrowed>> = None;
        for (filter, options) in self.routed() {
            if rules.is_narrowed(&self.client, options.qos, filter.filter()) {
                narrowed.get_or_insert_default().add(filter.filter());
            }
        }
        self.narrowed = narrowed;
    }

    /// Notes a subscription that has got its route, if it is narrowed.
    pub(in crate::worker) fn note_if_narrowed(
        &mut self,
        rules: &dyn Authorize,
        filter: &TopicFilter,
        qos: QoS,
    ) {
        if rules.is_narrowed(&self.client, qos, filter) {
            self.narrowed.get_or_insert_default().add(filter);
        }
    }

    /// Whether the rules deny a message that has just matched a subscription with this QoS.
    #[inline]
    pub(in crate::worker) fn withholds(
        &self,
        rules: &dyn Authorize,
        topic: &str,
        qos: QoS,
    ) -> bool {
        self.is_narrowed_at(topic) && !self.may_read(rules, topic, qos)
    }

    #[inline]
    fn is_narrowed_at(&self, topic: &str) -> bool {
        self.narrowed.as_ref().is_some_and(|it| it.covers(topic))
    }

    /// Whether the client may read any message on this topic, however it came to the session: one of
    /// its subscriptions lets it through, or it could subscribe to the topic at this QoS.
    #[inline(never)]
    pub(in crate::worker) fn may_read(&self, rules: &dyn Authorize, topic: &str, qos: QoS) -> bool {
        let (client, is_narrowed) = (&*self.client, self.is_narrowed_at(topic));
        let by_subscription = || {
            self.routed().filter(|(it, _)| it.filter().matches(topic)).any(|(it, options)| {
                !is_narrowed || rules.may_receive(client, options.qos, Some(it.filter()), topic)
            })
        };
        // Only an explicit permission overrules a suspension, which may wait for an HTTP service.
        let by_topic = || {
            rules.may_receive(client, qos, None, topic)
                && (!self.has_suspended_match(topic)
                    || rules.allows(client, Action::Subscribe { qos }, topic))
        };
        let starts_with_rules = is_narrowed || self.session.subscription_count() > COMPARED_MAX;
        starts_with_rules && by_topic() || by_subscription() || !starts_with_rules && by_topic()
    }
}
