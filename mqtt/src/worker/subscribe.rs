//! Handles SUBSCRIBE. Each filter is checked separately. SUBACK is sent when the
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
use super::mail::HomeKey;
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
        let residence = self.homes.slot(key).map(|slot| &slot.residence);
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
        let Some(partition) = self.homes.get_mut(key.home) else { return Ok(()) };
        let mut pending = PendingSuback {
            key,
            connection,
            requester,
            codes: Vec::with_capacity(filters.len()),
            batch: 0,
            added: Vec::new(),
            granted: SmallVec::new(),
            number: partition.replayer.next_subscribe(),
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
        self.await_routes(pending);
        Ok(())
    }

    /// Continues with a SUBACK once its route changes are visible to publishers.
    fn await_routes(&mut self, pending: PendingSuback) {
        let home = pending.key.home;
        if self.homes.get(home).is_none_or(|it| it.route_waits.is_visible(pending.batch)) {
            return self.await_links(pending, RouteOutcome::Visible);
        }
        if let Some(conn) = self.conn(pending.key, pending.connection) {
            conn.subacks_pending += pending.codes.len();
        }
        if let Some(partition) = self.homes.get_mut(home) {
            partition.route_waits.hold_suback(pending.batch, pending);
        }
    }

    /// Parses a filter and prefixes it with the client's mountpoint.
    pub(super) fn filter_of(&self, key: SlotKey, text: &str) -> Result<Subscription, ReasonCode> {
        let mountpoint = self.homes.slot(key).map_or("", |slot| slot.client.mountpoint());
        Subscription::parse(text)
            .and_then(|it| it.prefixed(mountpoint))
            .map_err(|_| ReasonCode::TOPIC_FILTER_INVALID)
    }

    fn connection_number(&self, key: SlotKey) -> Option<u64> {
        Some(self.homes.slot(key)?.conn.as_ref()?.number)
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
        let gone = Ok(ReasonCode::UNSPECIFIED_ERROR);
        let Some(partition) = self.homes.get_mut(key.home) else { return gone };
        let Some(slot) = partition.slots.get_mut(key) else { return gone };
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
        if partition.tentative.request((key, filter.clone()), pending.number, is_new) {
            pending.added.push((pending.codes.len(), filter.clone()));
        }
        if slot.session.is_persistent() {
            stored.push(SubscriptionChange::Put(stored_form(&filter, options)));
        }
        let wants_retained = subscribed.wants_retained && self.shared.config.rules.retainer.keeps;
        if wants_retained {
            let context = partition.replayer.context(self.now, &slot.session);
            let local = self.shared.sys_retained(slot.node.as_ref(), filter.filter());
            let replays = slot.replays.get_or_insert_default();
            replays.add(&context, pending.number, (filter.filter(), options), is_new, local);
        }
        pending.batch = pending.batch.max(partition.add_route(key, &filter, options));
        if wants_retained {
            pending.batch = pending.batch.max(self.await_retained_writes(key.home));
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
        let slot = self.homes.slot(key).ok_or(ReasonCode::UNSPECIFIED_ERROR)?;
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
        let conn = self.homes.slot(key).and_then(|slot| slot.conn.as_ref());
        let Some(conn) = conn.filter(|conn| !conn.version().is_v5()) else { return };
        let suppresses_echo = conn.is_bridge || !self.shared.config.rules.echo_v3;
        options.no_local |= suppresses_echo && matches!(filter, Subscription::Plain(_));
        options.retain_as_published |= conn.is_bridge;
    }

    fn speaks_3_1(&self, key: SlotKey) -> bool {
        let conn = self.homes.slot(key).and_then(|slot| slot.conn.as_ref());
        conn.is_some_and(|conn| conn.version() == Version::V31)
    }

    /// Records subscription changes of a persistent session in the directory, so that another node
    /// can restore them (docs/guarantees.md).
    pub(super) fn store_subscriptions(&mut self, key: SlotKey, changes: Vec<SubscriptionChange>) {
        if changes.is_empty() {
            return;
        }
        let Some(slot) = self.homes.slot(key) else { return };
        let (client_id, epoch) = (slot.client.client_id.clone(), slot.session.meta().epoch);
        for changes in spanmq_state::portions(changes) {
            let bytes = |change: &SubscriptionChange| match change {
                SubscriptionChange::Put(it) => FILTER_WEIGHT + it.filter.len(),
                SubscriptionChange::Remove(filter) => FILTER_WEIGHT + filter.len(),
            };
            let charge = self.charge(key, changes.iter().map(bytes).sum());
            let command =
                SessionCommand::Subscriptions { client_id: client_id.clone(), epoch, changes };
            self.propose(
                key.home,
                Command::Session(command),
                CommandWaiter::Subscriptions(charge, key),
            );
        }
    }

    /// Handles the news that this worker's route changes up to `batch` have become visible to
    /// publishers, or have failed: continues the SUBACKs and other work that waited for them.
    pub(super) fn on_routes(&mut self, home: HomeKey, batch: u64, outcome: RouteOutcome) {
        self.homes.get_mut(home).into_iter().for_each(|it| it.route_waits.advance(batch));
        while let Some((subacks, outcome)) =
            self.homes.get_mut(home).and_then(|it| it.route_waits.next_subacks(batch, outcome))
        {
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
        if outcome == RouteOutcome::Visible
            && let Some(partition) = self.homes.get_mut(key.home)
        {
            pending
                .added
                .drain(..)
                .for_each(|(_, filter)| partition.tentative.grant(&(key, filter)));
        }
        let announced =
            self.homes.slot(key).filter(|_| outcome == RouteOutcome::Visible).and_then(|slot| {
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
        if let Some(partition) = self.homes.get_mut(key.home)
            && let Some(replays) =
                partition.slots.get_mut(key).and_then(|it| it.replays.as_deref_mut())
        {
            partition.replayer.release(now, (key, replays), pending.number);
            self.mark_dirty(key);
        }
    }

    /// Rolls back a SUBSCRIBE whose routes could not be committed: its tentative subscriptions are
    /// refused (0x80), and removed unless another SUBSCRIBE relies on them. Returns whether there
    /// were any.
    fn roll_back(&mut self, pending: &mut PendingSuback) -> bool {
        let was_new = !pending.added.is_empty();
        if let Some(replays) = self.homes.replays(pending.key) {
            replays.cancel(pending.number);
        }
        let mut removed = Vec::new();
        for (place, filter) in std::mem::take(&mut pending.added) {
            if let Some(partition) = self.homes.get_mut(pending.key.home)
                && partition.tentative.refuse(&(pending.key, filter.clone()), pending.number)
                && self.unsubscribe_one(pending.key, &filter)
            {
                removed.push(SubscriptionChange::Remove(filter.to_string().into()));
            }
            if let Some(code) = pending.codes.get_mut(place) {
                *code = ReasonCode::UNSPECIFIED_ERROR;
            }
        }
        self.journal(pending.key);
        if self.homes.slot(pending.key).is_some_and(|slot| slot.session.is_persistent()) {
            self.store_subscriptions(pending.key, removed);
        }
        was_new
    }
}
