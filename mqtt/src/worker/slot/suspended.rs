//! The suspended subscriptions of a session.

use std::collections::HashSet;

use spanmq_session::SubscriptionOptions;
use spanmq_state::command::Subscription as StoredSubscription;
use spanmq_topic::Subscription;

use super::Slot;

/// The subscriptions of a session that the rules deny at present, and that have no routes.
#[derive(Default)]
pub(in crate::worker) struct Suspended(pub(in crate::worker) HashSet<Subscription>);

impl Slot {
    pub(crate) fn is_suspended(&self, filter: &Subscription) -> bool {
        self.suspended.as_ref().is_some_and(|it| it.0.contains(filter))
    }

    /// Returns whether the subscription was suspended.
    pub(in crate::worker) fn end_suspension(&mut self, filter: &Subscription) -> bool {
        let was_suspended = self.suspended.as_mut().is_some_and(|it| it.0.remove(filter));
        self.suspended.take_if(|it| it.0.is_empty());
        was_suspended
    }

    /// The subscriptions that are not suspended.
    pub(in crate::worker) fn routed(
        &self,
    ) -> impl Iterator<Item = (&Subscription, &SubscriptionOptions)> {
        self.session.subscriptions().filter(|(filter, _)| !self.is_suspended(filter))
    }

    /// A subscription as the directory stores it.
    pub(in crate::worker) fn stored(
        &self,
        filter: &Subscription,
        options: SubscriptionOptions,
    ) -> StoredSubscription {
        crate::ports::stored_form(filter, options).suspended(self.is_suspended(filter))
    }
}
