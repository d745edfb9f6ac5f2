//! Handles messages that remotes forward (docs/dev/link-protocol.md#forwarding) on the thread that
//! read them. A whole batch of messages needs only one delivery call and one reply, and wakes no
//! other thread.

mod replies;

pub use replies::ControlReply;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_clock::timestamp_ms;
use spanmq_link_protocol::binding::ClientIdentity;
use spanmq_link_protocol::binding::Principal;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::crossing;
use spanmq_link_protocol::forward::PING_REFUSED;
use spanmq_link_protocol::inbound::{self, DropCause, Dropped, InboundLink};
use spanmq_link_protocol::message::{
    LastTexts, MessageRecord, Qos, Received, is_compact, unbundle,
};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_queue::{Gather, NOT_RETAINED, Outcome};
use spanmq_reason_code::ReasonCode;

use crate::heartbeats::Heartbeats;
use crate::log_limit::LogLimit;
use crate::ports::Ports;
use crate::registry::{LinkState, Registry, Speaker};
use replies::{of_bundles, ping_reply, verdict_of};

/// The remote's MQTT client that sent the inbound packets.
#[derive(Debug, Clone)]
pub struct InboundClient {
    /// The ID of the client's connection.
    pub connection: u64,
    /// When the client connected, by the expiry clock.
    pub connected_at_ms: u64,
    /// The lane on which this client's messages are delivered, which preserves their order.
    pub lane: u64,
    /// The client's authenticated identity.
    pub identity: ClientIdentity,
}

/// A PUBLISH on a `$LINK/` topic, which the broker passes to linking instead of routing it.
#[derive(Debug)]
pub struct ControlPublish {
    /// True for a forwarded message (`msg` topic), false for route replication (`route` topic).
    pub is_message: bool,
    /// The remote cluster's name, taken from the topic.
    pub cluster: Arc<str>,
    /// The PUBLISH payload.
    pub payload: Bytes,
    /// The Response-Topic property.
    pub response_topic: Option<String>,
    /// The Correlation-Data property.
    pub correlation_data: Option<Bytes>,
}

/// A callback that receives one reply for each PUBLISH of a batch.
pub type OnReplies = Box<dyn FnOnce(Vec<ControlReply>) + Send>;

/// State shared by all inbound link connections.
pub(crate) struct Shared {
    pub(crate) local_cluster: Arc<str>,
    pub(crate) node_id: u64,
    pub(crate) registry: Arc<Registry>,
    pub(crate) ports: Ports,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) message_bytes_max: AtomicUsize,
    pub(crate) log_limit: LogLimit,
}

/// The reason to show in a link's status when a client is not authorized to act for its remote.
pub(crate) fn identity_mismatch(client: &ClientIdentity) -> Reason {
    let who = format!("client {}, {}", client.client_id, Principal::of(client));
    Reason::with_detail(ReasonWord::IdentityMismatch, &who)
}

/// A connection that a remote has opened to this node. Tracks which remotes the client sends for,
/// and delivers its messages.
pub(crate) struct Caller {
    shared: Arc<Shared>,
    client: InboundClient,
    spoke_for: Vec<Arc<LinkState>>,
    /// For each remote, the authenticated identity that may send under that remote's name,
    /// according to the replicated state. Cached for one batch.
    holders: HashMap<Arc<str>, Option<Principal>>,
    last: LastTexts,
}

/// The messages of a batch that belong to one link, and their indexes in the batch.
struct Deliveries {
    name: Arc<str>,
    link: Arc<LinkState>,
    config: Arc<LinkConfig>,
    /// The drop reason for all these messages if the client is unauthorized or the link is
    /// disabled.
    refusal: Option<Dropped>,
    /// Number and total bytes of the received messages, including dropped ones.
    received: (u64, u64),
    is_from_spanmq: bool,
    places: Vec<usize>,
    records: Vec<MessageRecord>,
    /// For each record, its message ID if the remote might resend it and it needs deduplication.
    ids: Vec<Option<[u8; 16]>>,
}

impl Caller {
    pub(crate) fn new(shared: Arc<Shared>, client: InboundClient) -> Self {
        let (spoke_for, holders, last) = (Vec::new(), HashMap::new(), LastTexts::default());
        Self { shared, client, spoke_for, holders, last }
    }

    /// Starts a batch of incoming PUBLISH packets. Clears the cache of which identity may send
    /// under each remote's name, since the replicated state may have changed.
    pub(crate) fn begin(&mut self) {
        self.holders.clear();
    }

    /// A non-blocking [`Self::begin`]. While the replicated state is being written, it reuses the
    /// previous batch's cache of which identity may send under each remote's name. Returns false if
    /// a remote named in `publishes` is not in that cache.
    pub(crate) fn begin_now(&mut self, publishes: &[ControlPublish]) -> bool {
        let mut before = std::mem::take(&mut self.holders);
        for ControlPublish { cluster, .. } in publishes {
            if self.holders.contains_key(cluster) {
                continue;
            }
            let holder = match self.shared.ports.leader.holder_now(cluster) {
                Some(text) => text.and_then(|text| Principal::from_text(&text)),
                None => match before.remove(cluster) {
                    Some(holder) => holder,
                    None => return false,
                },
            };
            self.holders.insert(cluster.clone(), holder);
        }
        true
    }

    /// Delivers a batch of messages from a remote to local subscribers, in order. `answer` is
    /// called, on any thread, once all outcomes are known.
    pub(crate) fn messages(&mut self, publishes: Vec<ControlPublish>, answer: OnReplies) {
        let mut verdicts = Vec::with_capacity(publishes.len());
        let mut deliveries: Vec<Deliveries> = Vec::new();
        // The number of messages in each PUBLISH. Stays empty until a PUBLISH has several.
        let mut bundles: Vec<usize> = Vec::new();
        for ControlPublish { cluster, payload, .. } in publishes {
            let Some(messages) = unbundle(&payload) else {
                verdicts.push(self.message(verdicts.len(), &cluster, payload, &mut deliveries));
                bundles.extend((!bundles.is_empty()).then_some(1));
                continue;
            };
            if bundles.is_empty() {
                bundles = vec![1; verdicts.len()];
            }
            bundles.push(messages.len());
            for message in messages {
                verdicts.push(self.message(verdicts.len(), &cluster, message, &mut deliveries));
            }
        }
        let answer = match bundles.is_empty() {
            true => answer,
            false => Box::new(move |verdicts| answer(of_bundles(&bundles, verdicts))) as OnReplies,
        };
        for Deliveries { link, received, .. } in &deliveries {
            link.status.inbound.received.fetch_add(received.0, Ordering::Relaxed);
            link.status.inbound.bytes.fetch_add(received.1, Ordering::Relaxed);
        }
        deliveries.retain(|delivery| !delivery.records.is_empty());
        if deliveries.is_empty() {
            return answer(verdicts);
        }
        let pending = Arc::new(Mutex::new(Gather::new(verdicts, deliveries.len(), answer)));
        for Deliveries { name, link, places, mut records, ids, is_from_spanmq, .. } in deliveries {
            if is_from_spanmq && records.iter().any(|it| it.retain) {
                // The remote's backlog can arrive before this node has connected to it.
                link.status.server().answers_fetches.lock().get_or_insert(true);
            }
            self.note_skew(&link, &name, &records);
            crate::outlet::retime::incoming(&mut records, self.client.connected_at_ms);
            let pending = pending.clone();
            let done = move |delivered: Vec<Outcome>| {
                settle(&link, &ids, &delivered);
                let part = places.into_iter().zip(delivered.into_iter().map(verdict_of));
                let all = pending.lock().add(part);
                if let Some((answer, verdicts)) = all {
                    answer(verdicts);
                }
            };
            let publish = &self.shared.ports.publish;
            publish.deliver(name, self.client.lane, records, Box::new(done));
        }
    }

    /// The reply to a message or ping from a cluster to which this node runs no link.
    fn without_link(&mut self, cluster: &Arc<str>, payload: &[u8]) -> ControlReply {
        // The link has not started on this node yet. Disconnect, so that the remote resends the
        // message; it would not after a negative acknowledgement.
        if self.shared.ports.leader.has_link(cluster) {
            return ControlReply::Disconnect(ReasonCode::SERVER_BUSY);
        }
        if payload.is_empty() {
            return ControlReply::Ack(PING_REFUSED);
        }
        self.log_drop(cluster, &DropCause::UnknownLink);
        ControlReply::Ack(ReasonCode::NOT_AUTHORIZED)
    }

    /// Checks one message from a remote. If it is dropped, returns its final reply. Otherwise adds
    /// it to its link's entry in `deliveries`, and returns a placeholder reply, which is replaced
    /// once the message has been delivered.
    fn message(
        &mut self,
        place: usize,
        cluster: &Arc<str>,
        payload: Bytes,
        deliveries: &mut Vec<Deliveries>,
    ) -> ControlReply {
        let index = match deliveries.iter().position(|d| d.name == *cluster) {
            Some(index) => index,
            None => match self.shared.registry.get(cluster) {
                Some(link) => {
                    deliveries.push(self.admit(cluster.clone(), link));
                    deliveries.len() - 1
                }
                None => return self.without_link(cluster, &payload),
            },
        };
        let Some(delivery) = deliveries.get_mut(index) else {
            return ControlReply::Ack(ReasonCode::NOT_AUTHORIZED);
        };
        if payload.is_empty() {
            return ping_reply(delivery.refusal.as_ref());
        }
        delivery.received.0 += 1;
        delivery.received.1 += payload.len() as u64;
        let (mut may_repeat, mut traced) = (true, None);
        let decision = match &delivery.refusal {
            Some(refusal) => Err(refusal.clone()),
            None => {
                let is_ours = is_compact(&payload);
                let bytes_max = self.shared.message_bytes_max.load(Ordering::Relaxed);
                let limits = DecodeLimits::for_message_limit(bytes_max);
                let decoded = MessageRecord::decode_after(&mut self.last, payload, limits);
                if spanmq_trace::is_on() || spanmq_trace::top::is_on() {
                    traced = decoded.as_ref().ok().map(|it| Box::new(it.message.clone()));
                }
                delivery.is_from_spanmq |= is_ours;
                // SpanMQ remotes never resend QoS 0 messages, so those need no deduplication.
                let is_qos0 = |r: &Received<MessageRecord>| r.message.qos == Qos::AtMostOnce;
                may_repeat = !(is_ours && decoded.as_ref().is_ok_and(is_qos0));
                let seen = may_repeat.then(|| delivery.link.seen.lock());
                inbound::decide(facts(&delivery.config, None), decoded, seen.as_deref())
            }
        };
        match decision.and_then(|record| self.entered(&delivery.config, record)) {
            Ok(record) => {
                delivery.places.push(place);
                delivery.ids.push(may_repeat.then_some(record.id));
                delivery.records.push(record);
                ControlReply::Ack(ReasonCode::SUCCESS)
            }
            Err(Dropped { code, why }) => {
                delivery.link.drops_inbound(&why);
                if let Some(record) = &traced {
                    crate::trace_steps::not_admitted(&delivery.config, record, &why);
                    crate::top::not_admitted(&delivery.config, record);
                }
                self.log_drop(&delivery.name, &why);
                match why {
                    DropCause::LinkDisabled => ControlReply::Disconnect(code),
                    _ => ControlReply::Ack(code),
                }
            }
        }
    }

    fn entered(
        &self,
        link: &LinkConfig,
        mut record: MessageRecord,
    ) -> Result<MessageRecord, Dropped> {
        if !link.prefixes.is_empty() || !record.properties.user_properties.is_empty() {
            let entered = crossing::enter(link, &mut record, &self.shared.registry.signature);
            entered.map_err(|why| Dropped { code: ReasonCode::NO_MATCHING_SUBSCRIBERS, why })?;
        }
        Ok(record)
    }

    /// Decides, once per batch, whether this client may send on behalf of a link's remote.
    fn admit(&mut self, name: Arc<str>, link: Arc<LinkState>) -> Deliveries {
        let holder = self.holder(&link, &name);
        let config = link.entry.read().config.clone();
        let admitted = inbound::admit(Some(facts(&config, holder.as_ref())), &self.client.identity);
        let refusal = admitted.err();
        if refusal.as_ref().is_some_and(|refusal| refusal.why == DropCause::IdentityMismatch) {
            link.refuses(identity_mismatch(&self.client.identity));
        }
        if refusal.is_none() && !self.spoke_for.iter().any(|known| Arc::ptr_eq(known, &link)) {
            self.speak_for(link.clone());
        }
        Deliveries {
            name,
            link,
            config,
            refusal,
            received: (0, 0),
            is_from_spanmq: false,
            places: Vec::new(),
            records: Vec::new(),
            ids: Vec::new(),
        }
    }

    /// The authenticated identity that may send for the remote if the link has no `inbound` rule:
    /// the one recorded in the replicated state, or else the first that connected to this node.
    pub(crate) fn holder(&mut self, link: &LinkState, cluster: &Arc<str>) -> Option<Principal> {
        if !self.holders.contains_key(cluster) {
            let text = self.shared.ports.leader.holder(cluster);
            let holder = text.and_then(|text| Principal::from_text(&text));
            self.holders.insert(cluster.clone(), holder);
        }
        let known = self.holders.get(cluster).cloned().flatten();
        known.or_else(|| link.speakers.lock().holder().map(|holder| holder.principal.clone()))
    }

    /// Updates the clock skew estimate from message timestamps, and logs a large skew (O-6).
    fn note_skew(&self, link: &LinkState, cluster: &str, records: &[MessageRecord]) {
        let (now, now_ms) = (Instant::now(), timestamp_ms());
        let mut estimate = link.skew.lock();
        for record in records {
            estimate.note(now, now_ms, record.timestamp_ms);
        }
        if let Some(remote_behind_ms) = estimate.to_log(now) {
            tracing::warn!(link = cluster, remote_behind_ms, "cluster_link_clock_skew");
        }
    }

    /// Records that this connection sends on behalf of the link's remote, until it closes.
    pub(crate) fn speak_for(&mut self, link: Arc<LinkState>) {
        let speaker = Speaker::of(&self.client.identity);
        link.speakers.lock().joined(speaker, self.client.connection);
        self.spoke_for.push(link);
    }

    fn log_drop(&self, cluster: &str, why: &DropCause) {
        let client_id = self.client.identity.client_id.as_str();
        let expected = matches!(
            why,
            DropCause::Filtered
                | DropCause::Duplicate
                | DropCause::Looped
                | DropCause::LinkDisabled
        );
        if expected {
            tracing::debug!(link = cluster, client_id, ?why, "forwarded message dropped");
            return;
        }
        let event = "unexpected_cluster_link_forwarded_msg_payload";
        let cause = format!("{why:?}");
        if let Some(omitted) = self.shared.log_limit.admit(event, cluster, why.into()) {
            let cause = spanmq_link_protocol::reason::bounded(&cause);
            let link = spanmq_link_protocol::reason::bounded(cluster);
            tracing::warn!(
                link,
                client_id,
                cause,
                omitted,
                "unexpected_cluster_link_forwarded_msg_payload"
            );
        }
    }
}

fn facts<'a>(config: &'a LinkConfig, holder: Option<&'a Principal>) -> InboundLink<'a> {
    InboundLink {
        enabled: config.enable && config.is_cluster_link(),
        prefixes: &config.prefixes,
        topics: &config.topics,
        rule: &config.inbound,
        holder,
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        for link in &self.spoke_for {
            link.speakers.lock().left(self.client.connection);
        }
    }
}

/// Records message IDs for deduplication, which must happen only after delivery (W-44).
fn settle(link: &LinkState, ids: &[Option<[u8; 16]>], delivered: &[Outcome]) {
    let mut seen = link.seen.lock();
    for (id, delivered) in ids.iter().zip(delivered) {
        if let (Some(id), Outcome::Held | Outcome::NoSubscribers | Outcome::Refused(NOT_RETAINED)) =
            (id, delivered)
        {
            seen.record(*id);
        }
    }
    let held = delivered.iter().filter(|delivered| **delivered == Outcome::Held).count();
    link.status.inbound.delivered.fetch_add(held as u64, Ordering::Relaxed);
}
