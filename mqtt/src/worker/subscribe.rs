//! Handles SUBSCRIBE and UNSUBSCRIBE. Each filter is checked separately. SUBACK is sent when the
//! routes are visible in this cluster (docs/guarantees.md, subscribe visibility) and at the remotes
//! of links (decision 29).

use std::num::NonZeroU16;

use smallvec::SmallVec;
use spanmq_reason_code::ReasonCode;
use spanmq_session::SubscriptionOptions;
use spanmq_state::Command;
use spanmq_state::command::{SessionCommand, SubscriptionChange};
use spanmq_topic::{Subscription, check_limits};
use tokio::sync::oneshot;

use super::Worker;
use super::close_reason::Close;
use super::mail::{Mail, SlotKey};
use super::outbox::CommandWaiter;
use crate::codec::{Subscribe, Version};
use crate::ports::{Action, NO_MAJORITY, Outcome, stored_form};
use crate::routing::visibility::RouteOutcome;

/// Maximum number of filters awaiting SUBACK per connection. Further SUBSCRIBEs stay unread (L7).
pub(super) const SUBACKS_PENDING_MAX: usize = 1_024;
/// Bytes added to the length of each filter when a subscription change that waits for Raft is
/// counted against the budget that throttles its client.
const FILTER_WEIGHT: usize = 256;

/// The log text for a refused filter. `None` for an ACL denial, which has its own explanation.
fn refusal_text(code: ReasonCode) -> Option<&'static str> {
    Some(match code {
        ReasonCode::NOT_AUTHORIZED => return None,
        ReasonCode::TOPIC_FILTER_INVALID => "the topic filter is invalid",
        ReasonCode::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED => {
            "shared subscriptions are off (mqtt.shared_subscription)"
        }
        ReasonCode::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED => {
            "wildcards are off (mqtt.wildcard_subscription)"
        }
        ReasonCode::QUOTA_EXCEEDED => "a limit on subscriptions or topic levels is exceeded",
        _ => "the session no longer exists",
    })
}

/// The recipient of a subscription's reason codes.
pub(super) enum Requester {
    /// The client, which gets a SUBACK with this packet ID.
    Client(NonZeroU16),
    Operator(oneshot::Sender<Vec<ReasonCode>>),
}

/// A SUBACK that is delayed until publishers in the cluster can see the subscription's routes.
pub(super) struct PendingSuback {
    key: SlotKey,
    /// The connection number, or 0 for a session without a connection.
    connection: u64,
    requester: Requester,
    codes: Vec<ReasonCode>,
    /// The number of the batch of route changes that publishers must see before the SUBACK is sent.
    batch: u64,
    /// Tentative subscriptions to refuse if the route changes fail: index in `codes`, and filter.
    added: Vec<(usize, Subscription)>,
    granted: SmallVec<[Subscription; 1]>,
    /// Sequence number of the SUBSCRIBE. It identifies the retained-message replays to start after
    /// the SUBACK, or to cancel if the SUBSCRIBE is rolled back.
    number: u64,
}

impl Worker {
    pub(super) fn on_subscribe(&mut self, key: SlotKey, packet: &Subscribe) -> Result<(), Close> {
        let Some(connection) = self.connection_number(key) else { return Ok(()) };
        if packet.digest_query.is_some() {
            self.on_digest_query(key, connection, packet);
            return Ok(());
        }
        self.subscribe(key, connection, Requester::Client(packet.id), &packet.filters)
    }

    /// Subscribes a session on behalf of its client, at an operator's request.
    pub(crate) fn subscribe_for(
        &mut self,
        key: SlotKey,
        filter: (String, SubscriptionOptions),
        reply: oneshot::Sender<Vec<ReasonCode>>,
    ) {
        self.begin();
        let connection = self.connection_number(key).unwrap_or(0);
        let residence = self.slots.get(key).map(|slot| &slot.residence);
        if residence.is_some_and(|it| !it.is_frozen() && !it.is_expected()) {
            // Ignore an error: the operator sees the reply channel close, and the client's
            // connection must stay open.
            let _ = self.subscribe(key, connection, Requester::Operator(reply), &[filter]);
        }
    }

    fn subscribe(
        &mut self,
        key: SlotKey,
        connection: u64,
        requester: Requester,
        filters: &[(String, SubscriptionOptions)],
    ) -> Result<(), Close> {
        let speaks_3_1 = matches!(requester, Requester::Client(_)) && self.speaks_3_1(key);
        let mut pending = PendingSuback {
            key,
            connection,
            requester,
            codes: Vec::with_capacity(filters.len()),
            batch: 0,
            added: Vec::new(),
            granted: SmallVec::new(),
            number: self.replayer.next_subscribe(),
        };
        let too_many = filters.len() > self.limits.filters_per_subscribe_max as usize;
        let mut stored = Vec::new();
        for (text, options) in filters {
            let code = if too_many {
                ReasonCode::QUOTA_EXCEEDED
            } else {
                self.subscribe_one(key, text, *options, &mut pending, &mut stored)?
            };
            let action = Action::Subscribe { qos: options.qos };
            if spanmq_trace::is_on() {
                self.trace_subscribe(key, (action, text), code, refusal_text(code));
            }
            if code.is_failure() {
                self.shared.metrics.subscribes_refused.inc();
                self.log_denial(key, action, text, refusal_text(code));
            }
            if speaks_3_1 && code == ReasonCode::UNSPECIFIED_ERROR {
                // The authorization service failed. MQTT 3.1 cannot report that, so disconnect.
                self.refuse_v3(key, Outcome::Refused(code));
            }
            // Report a refused filter as granted to an MQTT 3.1 client, because 3.1 has no SUBACK
            // failure code and its clients treat 0x80 as a broken connection.
            let is_v3_refusal = speaks_3_1 && code.is_failure();
            pending.codes.push(if is_v3_refusal { options.qos.as_u8().into() } else { code });
        }
        self.journal(key);
        self.store_subscriptions(key, stored);
        if self.route_waits.is_visible(pending.batch) {
            self.await_links(pending, RouteOutcome::Visible);
        } else {
            if let Some(conn) = self.conn(key, connection) {
                conn.subacks_pending += pending.codes.len();
            }
            self.route_waits.hold_suback(pending.batch, pending);
        }
        Ok(())
    }

    /// Parses a filter and prefixes it with the client's mountpoint.
    pub(super) fn filter_of(&self, key: SlotKey, text: &str) -> Result<Subscription, ReasonCode> {
        let mountpoint = self.slots.get(key).map_or("", |slot| slot.client.mountpoint());
        Subscription::parse(text)
            .and_then(|it| it.prefixed(mountpoint))
            .map_err(|_| ReasonCode::TOPIC_FILTER_INVALID)
    }

    fn connection_number(&self, key: SlotKey) -> Option<u64> {
        Some(self.slots.get(key)?.conn.as_ref()?.number)
    }

    /// Subscribes to one filter and returns its SUBACK reason code.
    fn subscribe_one(
        &mut self,
        key: SlotKey,
        text: &str,
        asked: SubscriptionOptions,
        pending: &mut PendingSuback,
        stored: &mut Vec<SubscriptionChange>,
    ) -> Result<ReasonCode, Close> {
        // Downgrade a requested QoS above the broker's maximum [MQTT-3.2.2-10].
        let qos = asked.qos.min(self.shared.config.rules.qos_max);
        let mut options = SubscriptionOptions { qos, ..asked };
        let filter = match self.check_filter(key, text, options, &pending.requester) {
            Ok(filter) => filter,
            Err(code) => return Ok(code),
        };
        self.add_v3_options(key, &filter, &mut options);
        let Some(slot) = self.slots.get_mut(key) else { return Ok(ReasonCode::UNSPECIFIED_ERROR) };
        let subscribed =
            match slot.session.subscribe(filter.clone(), options, &mut self.scratch.ops) {
                Ok(subscribed) => subscribed,
                Err(error) if error.closes() => {
                    return Err(Close::code(error.reason_code(), "shared and no local"));
                }
                Err(error) => return Ok(error.reason_code()),
            };
        let is_new = subscribed.before.is_none();
        self.shared.metrics.subscriptions.add(is_new.into());
        if self.tentative.request((key, filter.clone()), pending.number, is_new) {
            pending.added.push((pending.codes.len(), filter.clone()));
        }
        if slot.session.is_persistent() {
            stored.push(SubscriptionChange::Put(stored_form(&filter, options)));
        }
        let added =
            self.table.add(slot.subscriber(key), &filter, options, true, self.outbox.route_batch());
        pending.batch = pending.batch.max(added.batch);
        if let Some(op) = added.op {
            self.outbox.route(op);
        }
        if subscribed.wants_retained && self.shared.config.rules.retainer.keeps {
            let context = self.replayer.context(self.now, &slot.session);
            let local = self.shared.sys_retained(slot.node.as_ref(), filter.filter());
            let replays = slot.replays.get_or_insert_default();
            replays.add(&context, pending.number, (filter.filter(), options), is_new, local);
            pending.batch = pending.batch.max(self.await_retained_writes());
        }
        pending.granted.push(filter);
        Ok(options.qos.as_u8().into())
    }

    pub(super) fn check_filter(
        &mut self,
        key: SlotKey,
        text: &str,
        options: SubscriptionOptions,
        requester: &Requester,
    ) -> Result<Subscription, ReasonCode> {
        let filter = self.filter_of(key, text)?;
        if text.starts_with('$') {
            self.log_emqx_prefix(key, text);
        }
        check_limits(filter.filter(), &self.limits.topics())
            .map_err(|_| ReasonCode::QUOTA_EXCEEDED)?;
        self.shared.config.rules.check_filter(&filter)?;
        let slot = self.slots.get(key).ok_or(ReasonCode::UNSPECIFIED_ERROR)?;
        let action = Action::Subscribe { qos: options.qos };
        // A shared subscription is authorized by its inner filter (A5).
        let rules = &*self.shared.ports.authorize;
        // Let a client join a shared subscription only if it may receive every matching topic.
        // Otherwise the group's messages that are assigned to it would be lost.
        let may_join = matches!(filter, Subscription::Plain(_))
            || rules.may_receive(&slot.client, options.qos, filter.filter());
        let allowed = match requester {
            Requester::Client(_) => slot.authorize(rules, action, filter.filter()),
            // Check a subscription made by an operator against the ACL only, not the external
            // authorization service. The next ACL reload would remove a denied one anyway.
            Requester::Operator(_) if rules.denies(&slot.client, action, filter.filter()) => {
                Err(ReasonCode::NOT_AUTHORIZED)
            }
            Requester::Operator(_) => Ok(()),
        };
        allowed
            .and(may_join.then_some(()).ok_or(ReasonCode::NOT_AUTHORIZED))
            .inspect_err(|_| self.shared.metrics.subscribes_denied.inc())?;
        Ok(filter)
    }

    /// Sets No Local and Retain As Published for an MQTT 3.x client, which cannot request them,
    /// depending on whether it is a bridge and on the `echo_v3` rule.
    fn add_v3_options(
        &self,
        key: SlotKey,
        filter: &Subscription,
        options: &mut SubscriptionOptions,
    ) {
        let conn = self.slots.get(key).and_then(|slot| slot.conn.as_ref());
        let Some(conn) = conn.filter(|conn| !conn.version().is_v5()) else { return };
        let suppresses_echo = conn.is_bridge || !self.shared.config.rules.echo_v3;
        options.no_local |= suppresses_echo && matches!(filter, Subscription::Plain(_));
        options.retain_as_published |= conn.is_bridge;
    }

    fn speaks_3_1(&self, key: SlotKey) -> bool {
        let conn = self.slots.get(key).and_then(|slot| slot.conn.as_ref());
        conn.is_some_and(|conn| conn.version() == Version::V31)
    }

    /// Records subscription changes of a persistent session in the directory, so that another node
    /// can restore them (docs/guarantees.md).
    pub(super) fn store_subscriptions(&mut self, key: SlotKey, changes: Vec<SubscriptionChange>) {
        if changes.is_empty() {
            return;
        }
        let Some(slot) = self.slots.get(key) else { return };
        let (client_id, epoch) = (slot.client.client_id.clone(), slot.session.meta().epoch);
        for changes in spanmq_state::portions(changes) {
            let bytes = |change: &SubscriptionChange| match change {
                SubscriptionChange::Put(it) => FILTER_WEIGHT + it.filter.len(),
                SubscriptionChange::Remove(filter) => FILTER_WEIGHT + filter.len(),
            };
            let charge = self.charge(key, changes.iter().map(bytes).sum());
            let command =
                SessionCommand::Subscriptions { client_id: client_id.clone(), epoch, changes };
            self.outbox
                .command(Command::Session(command), CommandWaiter::Subscriptions(charge, key));
        }
    }

    /// Handles the news that this worker's route changes up to `batch` have become visible to
    /// publishers, or have failed: continues the SUBACKs and other work that waited for them.
    pub(super) fn on_routes(&mut self, batch: u64, outcome: RouteOutcome) {
        self.route_waits.advance(batch);
        while let Some((subacks, outcome)) = self.route_waits.next_subacks(batch, outcome) {
            for pending in subacks {
                let key = pending.key;
                if let Some(conn) = self.conn(key, pending.connection) {
                    conn.subacks_pending -= pending.codes.len();
                    conn.resume_reading();
                }
                self.guarded(key, |worker| worker.await_links(pending, outcome));
            }
        }
    }

    /// Sends the SUBACK once the links that cover its filters have announced them to their remotes.
    fn await_links(&mut self, mut pending: PendingSuback, outcome: RouteOutcome) {
        let (key, connection) = (pending.key, pending.connection);
        if outcome == RouteOutcome::Visible {
            pending.added.drain(..).for_each(|(_, filter)| self.tentative.grant(&(key, filter)));
        }
        let announced =
            self.slots.get(key).filter(|_| outcome == RouteOutcome::Visible).and_then(|slot| {
                let session = (!slot.transient).then_some(&*slot.client.client_id);
                self.shared.ports.link_out.announced(session, &pending.granted)
            });
        let (Some(announced), Some(conn)) = (announced, self.conn(key, connection)) else {
            return self.send_suback(pending, outcome);
        };
        conn.subacks_pending += pending.codes.len();
        let mailbox = self.mailbox().clone();
        tokio::task::spawn_local(async move {
            let is_announced = announced.await;
            mailbox.send(Mail::Task(Box::new(move |worker| {
                worker.shared.metrics.subscribes_unannounced.add((!is_announced).into());
                if let Some(conn) = worker.conn(key, connection) {
                    conn.subacks_pending -= pending.codes.len();
                    conn.resume_reading();
                }
                worker.guarded(key, |worker| worker.send_suback(pending, outcome));
            })));
        });
    }

    fn send_suback(&mut self, mut pending: PendingSuback, outcome: RouteOutcome) {
        let key = pending.key;
        let is_lost = outcome == RouteOutcome::Failed && self.roll_back(&mut pending);
        match pending.requester {
            Requester::Operator(reply) => drop(reply.send(pending.codes)),
            Requester::Client(_) if self.connection_number(key) != Some(pending.connection) => {
                return;
            }
            // The subscription was rolled back. Disconnect an MQTT 3.1 client to make it retry,
            // because it treats any SUBACK as success.
            Requester::Client(_) if is_lost && self.speaks_3_1(key) => {
                return self.refuse_v3(key, Outcome::Refused(NO_MAJORITY));
            }
            Requester::Client(id) => {
                self.write(key, |encoder, out| encoder.suback(id, &pending.codes, out))
            }
        }
        let now = (self.now, self.read_clock());
        if let Some(replays) = self.slots.replays(key) {
            self.replayer.release(now, (key, replays), pending.number);
            self.mark_dirty(key);
        }
    }

    /// Rolls back a SUBSCRIBE whose routes could not be committed: its tentative subscriptions are
    /// refused (0x80), and removed unless another SUBSCRIBE relies on them. Returns whether there
    /// were any.
    fn roll_back(&mut self, pending: &mut PendingSuback) -> bool {
        let was_new = !pending.added.is_empty();
        if let Some(replays) = self.slots.replays(pending.key) {
            replays.cancel(pending.number);
        }
        let mut removed = Vec::new();
        for (place, filter) in std::mem::take(&mut pending.added) {
            if self.tentative.refuse(&(pending.key, filter.clone()), pending.number)
                && self.unsubscribe_one(pending.key, &filter)
            {
                removed.push(SubscriptionChange::Remove(filter.to_string().into()));
            }
            if let Some(code) = pending.codes.get_mut(place) {
                *code = ReasonCode::UNSPECIFIED_ERROR;
            }
        }
        self.journal(pending.key);
        if self.slots.get(pending.key).is_some_and(|slot| slot.session.is_persistent()) {
            self.store_subscriptions(pending.key, removed);
        }
        was_new
    }

    fn unsubscribe_one(&mut self, key: SlotKey, filter: &Subscription) -> bool {
        let Some(slot) = self.slots.get_mut(key) else { return false };
        if slot.session.unsubscribe(filter, &mut self.scratch.ops).is_none() {
            return false;
        }
        self.shared.metrics.subscriptions.add(-1);
        if let Some(op) = self.table.remove(slot.subscriber(key), filter) {
            self.outbox.route(op);
        }
        true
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
        let session = &self.slots.get(key)?.session;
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
                    if let Some(slot) = self.slots.get(key).filter(|_| spanmq_trace::is_on()) {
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
        if self.slots.get(key).is_some_and(|slot| slot.session.is_persistent()) {
            self.store_subscriptions(key, stored);
        }
        codes
    }
}

impl Worker {
    /// Removes the subscriptions of one session that the ACL no longer allows (A7).
    pub(super) fn recheck_session(&mut self, key: SlotKey) {
        let Some(slot) = self.slots.get(key) else { return };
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
        if let Some(replays) = self.slots.replays(key) {
            replays.revoke(&revoked);
        }
    }
}
