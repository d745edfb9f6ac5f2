//! One client's session (MQTT 5.0 §4.1): its subscriptions, its queued messages, and the flows in
//! both directions. The session decides; the shell writes packets, stores the journal and keeps
//! time.
//!
//! Every method that changes durable state takes `ops`, a buffer to which a persistent session
//! appends its [`JournalOp`]s. Other sessions append nothing.

mod backlog;
mod browse;
mod handover;
mod inbound;
mod memory;
mod outbound;
mod overtaking;
mod parking;
mod passing;
mod reclaim;
mod replay;
mod restored;
mod spill;
mod surplus;

use std::collections::BTreeSet;
use std::sync::Arc;

use spanmq_topic::Subscription;

use crate::connection::Connection;
use crate::drops::DropLog;
use crate::inbox::{Inbox, Queued};
use crate::subscriptions::Subscriptions;
use crate::window::Window;
use crate::{
    AliasError, ConnectTerms, DropReason, Drops, JournalOp, Limits, MessageId, QoS, SessionExpiry,
    SessionMeta, SubscribeError, Subscribed, SubscriptionOptions,
};

pub use self::browse::QueuePart;
pub use self::replay::{ImportError, ReplayError, in_flight_messages};
pub use self::restored::Unclaimed;

/// The session of one client ID. It is plain data and can be moved between threads.
#[derive(Debug)]
pub struct Session {
    client_id: Arc<str>,
    limits: Arc<Limits>,
    meta: SessionMeta,
    /// Whether the session's state was exported to another worker, which now owns it. If
    /// so, this copy accepts no messages.
    moved: bool,
    /// Whether the node has no room for a larger surplus of this queue.
    is_held: bool,
    subscriptions: Subscriptions,
    inbox: Inbox,
    window: Window,
    /// Present while messages are parked, or are still to be screened.
    screening: Option<Box<parking::Screening>>,
    inbound: crate::inbound::Inbound,
    /// IDs of QoS 2 messages that this session has received and whose publishers may retransmit
    /// them, kept to detect the duplicates ([`JournalOp::Took`]).
    taken: BTreeSet<MessageId>,
    connection: Option<Connection>,
    next_seq: u64,
    drops: DropLog,
}

impl Session {
    /// An empty session that is not connected yet.
    #[must_use]
    pub fn new(client_id: Arc<str>, meta: SessionMeta, limits: Arc<Limits>) -> Self {
        Self {
            client_id,
            limits,
            meta,
            moved: false,
            is_held: false,
            subscriptions: Subscriptions::default(),
            inbox: Inbox::default(),
            window: Window::default(),
            screening: None,
            inbound: crate::inbound::Inbound::default(),
            taken: BTreeSet::new(),
            connection: None,
            next_seq: 0,
            drops: DropLog::default(),
        }
    }

    /// Replaces the limits. A queue that exceeds them overflows when its next message arrives.
    /// `in_flight_max` must stay the same, because it determines the QoS 2 packet IDs.
    pub fn set_limits(&mut self, limits: Arc<Limits>) {
        self.limits = limits;
    }

    /// The client ID of the session.
    #[must_use]
    pub const fn client_id(&self) -> &Arc<str> {
        &self.client_id
    }

    /// The session's owner, epoch and expiry.
    #[must_use]
    pub const fn meta(&self) -> &SessionMeta {
        &self.meta
    }

    /// Whether the session outlives its connection.
    #[must_use]
    pub const fn is_persistent(&self) -> bool {
        self.meta.expiry.is_persistent()
    }

    /// Whether the client is connected.
    #[must_use]
    pub const fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Whether the session's state was exported to another worker. If so, this copy should
    /// be dropped.
    #[must_use]
    #[cfg(test)]
    pub(crate) const fn has_moved(&self) -> bool {
        self.moved
    }

    /// Messages waiting in memory, not in flight.
    #[must_use]
    pub fn inbox_messages(&self) -> usize {
        self.inbox.messages()
    }

    /// Bytes of the messages queued in memory.
    #[must_use]
    pub const fn inbox_bytes(&self) -> u64 {
        self.inbox.bytes()
    }

    /// The number of queued messages that are spilled to the store.
    #[must_use]
    pub fn spilled_messages(&self) -> usize {
        self.inbox.spilled()
    }

    /// Bytes of the messages spilled to the store.
    #[must_use]
    pub const fn spilled_bytes(&self) -> u64 {
        self.inbox.spilled_bytes()
    }

    /// The number of unfinished QoS 1 and 2 flows to the client, except the parked ones.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.window.len() - self.window.parked().len()
    }

    /// The number of unfinished QoS 1 and 2 flows from the client.
    #[must_use]
    #[cfg(any(test, feature = "fuzz"))]
    pub fn inbound_flows(&self) -> usize {
        self.inbound.len()
    }

    /// Whether the session can take another retained message at this QoS. A connected session takes
    /// only as many as it can send immediately, so that its queue stays free for live messages.
    #[must_use]
    pub fn has_replay_room(&self, qos: QoS) -> bool {
        let Some(connection) = &self.connection else {
            return self.is_persistent()
                && qos.is_acknowledged()
                && !self.inbox.is_full(&self.limits);
        };
        let is_window_full = self.in_flight() + self.inbox.acknowledged() >= connection.window_max;
        self.inbox.is_short(&self.limits) && !(qos.is_acknowledged() && is_window_full)
    }

    /// Whether a QoS 0 message would be queued, rather than dropped because the client is offline.
    #[must_use]
    pub fn accepts_qos0(&self) -> bool {
        self.is_connected() || self.limits.store_offline_qos0 && self.is_persistent()
    }

    /// How many more messages fit into the inbox before it drops or spills.
    #[must_use]
    pub fn inbox_room(&self) -> usize {
        (self.limits.inbox_messages_max as usize).saturating_sub(self.inbox.messages())
    }

    /// Whether at least half of the inbox's capacity is free. A session that overflowed then no
    /// longer counts as full.
    #[must_use]
    pub fn is_half_empty(&self) -> bool {
        self.inbox.is_within(2, self.is_persistent(), &self.limits)
    }

    /// Whether more than a quarter of the inbox's capacity is used. A link's replay then waits.
    #[must_use]
    pub fn is_quarter_full(&self) -> bool {
        !self.inbox.is_within(4, self.is_persistent(), &self.limits)
    }

    /// Returns and resets the counts of dropped messages, by reason.
    pub fn take_drops(&mut self) -> Drops {
        std::mem::take(&mut self.drops.counts)
    }

    /// Lists the messages that are dropped from the queue, until [`Self::take_dropped`].
    pub fn list_dropped(&mut self) {
        self.drops.listed.get_or_insert_default();
    }

    /// Ends the list of dropped messages, and returns it. `None` if there is none.
    pub fn take_dropped(&mut self) -> Option<Vec<(MessageId, DropReason)>> {
        Some(self.drops.listed.take()?.0)
    }

    /// The message that was sent with this packet ID, and is not acknowledged yet.
    #[must_use]
    pub fn in_flight_as(&self, packet_id: u16) -> Option<&Arc<crate::Message>> {
        Some(&self.window.unacked()[self.window.find(packet_id)?].queued.message)
    }

    /// The size of the largest packet that the connected client accepts.
    #[must_use]
    pub fn packet_size_max(&self) -> Option<usize> {
        Some(self.connection.as_ref()?.packet_size_max)
    }

    /// The inbox, and that of the parked messages.
    fn inboxes(&self) -> impl Iterator<Item = &Inbox> {
        std::iter::once(&self.inbox).chain(self.parked())
    }

    /// The messages that are in flight or queued in memory, parked or not.
    fn in_memory(&self) -> impl Iterator<Item = &Queued> {
        let flights = self.window.flights().map(|flight| &flight.queued);
        flights.chain(self.inboxes().flat_map(Inbox::in_memory))
    }

    /// Appends a journal operation to `ops` if this session is persistent.
    fn log(&self, ops: &mut Vec<JournalOp>, op: impl FnOnce() -> JournalOp) {
        if self.is_persistent() {
            ops.push(op());
        }
    }

    /// Attaches a new, resumed or taking-over connection; a previous one needs no
    /// [`Self::disconnect`]. Call `pump` before handling the client's first packet, to retransmit
    /// the in-flight messages, with PUBRELs in the order of their PUBRECs [MQTT-4.6.0-4].
    ///
    /// For a clean start, drop the old session and create a new one first [MQTT-3.1.2-4].
    pub fn connect(&mut self, terms: &ConnectTerms, ops: &mut Vec<JournalOp>) {
        let was_persistent = self.is_persistent();
        self.end_connection();
        self.connection = Some(Connection::new(terms, &self.limits));
        self.meta.expiry = terms.expiry;
        self.meta.offline_since_ms = None;
        match was_persistent {
            true => ops.push(JournalOp::Meta(self.meta.clone())),
            // The session has just become persistent, so journal its whole state.
            false if self.is_persistent() => ops.extend(self.snapshot()),
            false => {}
        }
    }

    /// Detaches the connection. If the session is not persistent, the caller must drop it; a
    /// [`JournalOp::Meta`] has then already recorded this in its journal, if it had one.
    pub fn disconnect(&mut self, now_ms: u64, ops: &mut Vec<JournalOp>) {
        if self.connection.is_none() {
            return;
        }
        self.end_connection();
        self.meta.offline_since_ms = Some(now_ms);
        self.log(ops, || JournalOp::Meta(self.meta.clone()));
        if !self.accepts_qos0() {
            for entry in self.inbox.qos0_entries() {
                self.drops.add_queued(entry, DropReason::Offline);
            }
            self.inbox.clear_qos0();
        }
    }

    /// Starts the expiry interval of a rebuilt session whose journal ends while its client is
    /// connected. An interval that is already running continues.
    pub fn start_expiry(&mut self, now_ms: u64, ops: &mut Vec<JournalOp>) {
        if self.meta.offline_since_ms.is_none() {
            self.meta.offline_since_ms = Some(now_ms);
            self.log(ops, || JournalOp::Meta(self.meta.clone()));
        }
    }

    fn end_connection(&mut self) {
        self.connection = None;
        self.unpark();
        self.window.restart();
        self.inbound.restart();
    }

    /// Applies a session expiry set by DISCONNECT ([`SessionExpiry::changed_by_disconnect`]).
    pub fn set_expiry(&mut self, expiry: SessionExpiry, ops: &mut Vec<JournalOp>) {
        let was_persistent = self.is_persistent();
        self.meta.expiry = expiry;
        if was_persistent {
            ops.push(JournalOp::Meta(self.meta.clone()));
        }
    }

    /// Records the new epoch that the session directory assigned to the connection.
    pub fn renew(&mut self, epoch: u64, ops: &mut Vec<JournalOp>) {
        self.meta.epoch = epoch;
        if self.is_persistent() {
            ops.push(JournalOp::Meta(self.meta.clone()));
        }
    }

    /// Resolves the topic of a client's PUBLISH. `topic` is `None` if it was empty on the wire.
    ///
    /// # Errors
    /// [`AliasError`]: disconnect with its reason code. Aliases last for one connection
    /// [MQTT-3.3.2-7].
    pub fn resolve_alias(
        &mut self,
        topic: Option<spanmq_topic::TopicName>,
        alias: Option<u16>,
    ) -> Result<spanmq_topic::TopicName, AliasError> {
        match &mut self.connection {
            Some(connection) => connection.aliases_in.resolve(topic, alias),
            None => topic.ok_or(AliasError::NoTopic),
        }
    }

    /// Adds a subscription, or replaces the options of one with the same filter.
    ///
    /// # Errors
    /// [`SubscribeError`]; nothing has changed then.
    pub fn subscribe(
        &mut self,
        filter: Subscription,
        options: SubscriptionOptions,
        ops: &mut Vec<JournalOp>,
    ) -> Result<Subscribed, SubscribeError> {
        let journaled = self.is_persistent().then(|| filter.clone());
        let subscribed = self.subscriptions.insert(filter, options, &self.limits)?;
        ops.extend(journaled.map(|filter| JournalOp::Subscribed { filter, options }));
        Ok(subscribed)
    }

    /// Removes a subscription and returns its options; `None` means UNSUBACK 0x11. Messages that
    /// are already queued are still delivered [MQTT-3.10.4-3].
    pub fn unsubscribe(
        &mut self,
        filter: &Subscription,
        ops: &mut Vec<JournalOp>,
    ) -> Option<SubscriptionOptions> {
        let removed = self.subscriptions.remove(filter)?;
        self.log(ops, || JournalOp::Unsubscribed(filter.clone()));
        Some(removed)
    }

    /// The options of the subscription to `filter`, if there is one.
    #[must_use]
    pub fn subscription(&self, filter: &Subscription) -> Option<&SubscriptionOptions> {
        self.subscriptions.get(filter)
    }

    /// All subscriptions, in no order.
    pub fn subscriptions(&self) -> impl Iterator<Item = (&Subscription, &SubscriptionOptions)> {
        self.subscriptions.iter()
    }

    /// The number of subscriptions.
    #[must_use]
    pub fn subscription_count(&self) -> usize {
        self.subscriptions.len()
    }
}
