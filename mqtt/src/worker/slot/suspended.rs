//! The suspended subscriptions of a session, and those that have not finished resuming.

use std::collections::HashMap;

use spanmq_session::SubscriptionOptions;
use spanmq_state::command::Subscription as StoredSubscription;
use spanmq_topic::Subscription;

use super::Slot;

/// The state of a subscription that the rules have denied. The directory stores it too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::worker) enum Mark {
    /// The rules deny it at present, and it has no route.
    Suspended,
    /// It has its route again, but its retained messages are not in the journal yet.
    OwedRetained,
}

#[derive(Default)]
pub(in crate::worker) struct Suspended(HashMap<Subscription, Mark>);

impl Slot {
    pub(crate) fn is_suspended(&self, filter: &Subscription) -> bool {
        self.mark(filter) == Some(Mark::Suspended)
    }

    pub(super) fn has_suspended_match(&self, topic: &str) -> bool {
        let mut marks = self.suspended.iter().flat_map(|it| &it.0);
        marks.any(|(filter, mark)| *mark == Mark::Suspended && filter.filter().matches(topic))
    }

    pub(in crate::worker) fn mark(&self, filter: &Subscription) -> Option<Mark> {
        self.suspended.as_ref()?.0.get(filter).copied()
    }

    pub(in crate::worker) fn set_mark(&mut self, filter: &Subscription, mark: Mark) {
        self.suspended.get_or_insert_default().0.insert(filter.clone(), mark);
    }

    /// The subscriptions that are marked as owed their retained messages, and have got them.
    pub(in crate::worker) fn replayed(&self) -> impl Iterator<Item = &Subscription> {
        let is_done = !self.unsaved && self.replays.as_ref().is_none_or(|it| it.is_done());
        let marks = self.suspended.iter().filter(move |_| is_done).flat_map(|it| &it.0);
        marks.filter(|(_, mark)| **mark == Mark::OwedRetained).map(|(filter, _)| filter)
    }

    /// Removes the subscription's mark. Returns whether it was suspended.
    pub(in crate::worker) fn end_suspension(&mut self, filter: &Subscription) -> bool {
        let mark = self.suspended.as_mut().and_then(|it| it.0.remove(filter));
        self.suspended.take_if(|it| it.0.is_empty());
        mark == Some(Mark::Suspended)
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
        let mark = self.mark(filter);
        crate::ports::stored_form(filter, options)
            .suspended(mark == Some(Mark::Suspended))
            .owed_retained(mark == Some(Mark::OwedRetained))
    }
}
