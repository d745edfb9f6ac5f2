//! Removes subscriptions: for an UNSUBSCRIBE, for an operator, and when the ACL no longer allows them.

use std::num::NonZeroU16;

use spanmq_reason_code::ReasonCode;
use spanmq_state::command::SubscriptionChange;
use spanmq_topic::Subscription;

use super::Worker;
use super::close_reason::Close;
use super::mail::SlotKey;
use crate::ports::Action;

impl Worker {
    pub(super) fn unsubscribe_one(&mut self, key: SlotKey, filter: &Subscription) -> bool {
        self.homes
            .get_mut(key.home)
            .is_some_and(|it| it.unsubscribe(key, filter, &mut self.scratch.ops))
    }

    pub(super) fn on_unsubscribe(
        &mut self,
        key: SlotKey,
        id: NonZeroU16,
        filters: &[String],
    ) -> Result<(), Close> {
        let filters = filters.iter().map(|text| self.filter_of(key, text)).collect();
        let codes = self.unsubscribe(key, filters);
        // Send the UNSUBACK without waiting for Raft. The route removal is proposed at the end of
        // this tick, before the UNSUBACK reaches the socket.
        self.send_unsuback(key, id, codes);
        Ok(())
    }

    /// Unsubscribes a session at an operator's request. `text` is the filter as the API lists it,
    /// with the mountpoint, or else as the client wrote it.
    pub(crate) fn unsubscribe_for(&mut self, key: SlotKey, text: &str) -> Option<ReasonCode> {
        let session = &self.homes.slot(key)?.session;
        let is_listed = |filter: &Subscription| session.subscriptions().any(|it| it.0 == filter);
        let listed = Subscription::parse(text).ok().filter(is_listed);
        let filter = listed.map_or_else(|| self.filter_of(key, text), Ok);
        self.unsubscribe(key, vec![filter]).pop()
    }

    /// Removes subscriptions and returns the UNSUBACK reason code for each filter.
    fn unsubscribe(
        &mut self,
        key: SlotKey,
        filters: Vec<Result<Subscription, ReasonCode>>,
    ) -> Vec<ReasonCode> {
        let mut codes = Vec::with_capacity(filters.len());
        let mut stored = Vec::new();
        for filter in filters {
            let code = match filter {
                Err(code) => code,
                Ok(filter) if self.unsubscribe_one(key, &filter) => {
                    let text = filter.to_string();
                    if let Some(slot) = self.homes.slot(key).filter(|_| spanmq_trace::is_on()) {
                        let step = spanmq_trace::Step::new(spanmq_trace::Kind::Unsubscribed);
                        super::trace::client(&slot.client, Some(&text), step);
                    }
                    stored.push(SubscriptionChange::Remove(text.into()));
                    ReasonCode::SUCCESS
                }
                Ok(_) => ReasonCode::NO_SUBSCRIPTION_EXISTED,
            };
            codes.push(code);
        }
        self.journal(key);
        if self.homes.slot(key).is_some_and(|slot| slot.session.is_persistent()) {
            self.store_subscriptions(key, stored);
        }
        codes
    }

    /// Removes the subscriptions of one session that the ACL no longer allows (A7).
    pub(crate) fn recheck_session(&mut self, key: SlotKey) {
        let Some(slot) = self.homes.slot(key) else { return };
        let authorize = self.shared.ports.authorize.clone();
        let revoked: Vec<Subscription> = slot
            .session
            .subscriptions()
            .filter(|(filter, options)| {
                let action = Action::Subscribe { qos: options.qos };
                authorize.denies(&slot.client, action, filter.filter())
            })
            .map(|(filter, _)| filter.clone())
            .collect();
        if revoked.is_empty() {
            return;
        }
        let persistent = slot.session.is_persistent();
        for filter in &revoked {
            self.unsubscribe_one(key, filter);
        }
        self.journal(key);
        if persistent {
            let removed =
                revoked.iter().map(|filter| SubscriptionChange::Remove(filter.to_string().into()));
            self.store_subscriptions(key, removed.collect());
        }
        if let Some(replays) = self.homes.replays(key) {
            replays.revoke(&revoked);
        }
    }
}
