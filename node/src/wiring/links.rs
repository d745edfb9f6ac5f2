//! Adapters between `linking` and the rest of the node, in both directions.

pub(crate) mod cluster_port;
pub(crate) mod durable;
mod leader;
pub(crate) mod list;
mod meter;
mod overflow;
pub(crate) mod owners;
mod pacer;
pub(crate) mod policy;
pub(crate) mod records;
mod regions;
mod retained_sync;

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use spanmq_clock::Instant;
use spanmq_link_protocol::binding::ClientIdentity;
use spanmq_link_protocol::control::CONTROL_OFFER;
use spanmq_link_protocol::forward::PING_OFFER;
use spanmq_link_protocol::hub::HUB_OFFER;
use spanmq_link_protocol::ids::{is_forwarder, is_region};
use spanmq_link_protocol::message::{
    BUNDLE_OFFER, CODES, COMPACT_OFFER, MessageRecord, RECEIVE_MAXIMUM,
};
use spanmq_link_protocol::mqtt::NODE_PROPERTY;
use spanmq_link_protocol::retained::digest::DIGEST_OFFER;
use spanmq_link_protocol::retained::fetch::FETCH_OFFER;
use spanmq_link_protocol::retained::{READER_SUFFIX, initial};
use spanmq_link_protocol::skew::TIME_PROPERTY;
use spanmq_link_protocol::topics::site_of;
use spanmq_linking::ports::DurableSubscription;
use spanmq_linking::ports::{
    self, BoxFuture, InterestEvent, InterestStream, Learnt, LocalInterest, LocalPublish, NoQuorum,
    OnOutcomes,
};
use spanmq_linking::{ControlPublish, ControlReply, Fetching, InboundClient, Linking, Outbound};
use spanmq_mqtt::BrokerHandle;
use spanmq_mqtt::ports::{
    self as mqtt, ControlKind, Done, Keeping, LinkClient, LinkForward, LinkIn, LinkOffer, LinkOut,
    Outcome, Outcomes,
};
use spanmq_raft::RaftNode;
use spanmq_reason_code::ReasonCode;
use spanmq_session::Message;
use spanmq_state::{Command, Reply, Stamp};
use spanmq_topic::{Subscription, TopicFilter};

use cluster_port::ClusterPort;
use durable::DurableHub;
use pacer::Pacer;
use policy::LinkPolicy;

use crate::sessions::event_order::LinkBuffers;

/// Maximum number of messages held at startup until the links are ready. Further messages are
/// refused.
const EARLY_MESSAGES_MAX: usize = 10_000;
const VISIBLE_LIMIT: std::time::Duration = std::time::Duration::from_secs(1);

/// `linking`, which starts after the broker. Set once during startup.
pub(crate) type LinkingSlot = Arc<OnceLock<Arc<Linking>>>;

/// Implements the broker's traits for outbound and inbound link traffic.
pub(crate) struct LinkPort {
    linking: LinkingSlot,
    /// Traffic held at startup until the links are loaded and their buffers are open; `None`
    /// afterwards.
    early: Mutex<Option<Early>>,
    is_open: AtomicBool,
    pub(crate) policy: LinkPolicy,
    retained_sync: retained_sync::RetainedSync,
}

#[derive(Default)]
struct Early {
    /// Publishes of local clients, held until the links start. They can already match a link,
    /// because the remotes' routes are restored at startup.
    published: Vec<(Vec<LinkForward>, Done<Outcomes>)>,
    /// Publishes from remotes, held until the links are loaded. Processing them earlier would
    /// refuse them permanently (W-33).
    received: Vec<Received>,
    messages: usize,
}

impl Early {
    fn try_reserve(&mut self, messages: usize) -> bool {
        let fits = self.messages + messages <= EARLY_MESSAGES_MAX;
        self.messages += if fits { messages } else { 0 };
        fits
    }
}

/// A batch of link protocol publishes from one connection of a remote, with the callback for their
/// results.
struct Received {
    client: Arc<LinkClient>,
    batch: Vec<mqtt::ControlPublish>,
    done: Done<Vec<mqtt::Verdict>>,
}

impl LinkPort {
    pub(crate) fn new(linking: LinkingSlot, raft: &RaftNode) -> Self {
        let early = Mutex::new(Some(Early::default()));
        let retained_sync = retained_sync::RetainedSync::new(raft);
        Self {
            policy: LinkPolicy::new(raft, linking.clone()),
            linking,
            early,
            is_open: AtomicBool::new(false),
            retained_sync,
        }
    }

    /// Call this once the links are loaded and their buffers are open. Processes the held traffic
    /// ahead of any new traffic.
    pub(crate) fn open(&self) {
        let mut early = self.early.lock();
        let Early { published, received, .. } = early.take().unwrap_or_default();
        published.into_iter().for_each(|(batch, done)| self.pass_to_links(batch, done));
        received.into_iter().for_each(|received| self.serve(received));
        self.is_open.store(true, Ordering::Release);
    }

    /// Makes the other nodes wait for this node's link backlogs, in a planned move. Returns false if
    /// the buffers are not open yet.
    pub(crate) async fn mark_backlogs(&self) -> bool {
        let linking = self.linking.get().filter(|_| self.is_open.load(Ordering::Acquire));
        let Some(linking) = linking else { return false };
        linking.mark_backlogs().await;
        true
    }

    /// Makes new messages wait for the backlogs that are marked now. Call it before a home is served.
    pub(crate) fn read_marks(&self) {
        self.linking.get().into_iter().for_each(|linking| linking.settings_changed());
    }

    fn pass_to_links(&self, mut batch: Vec<LinkForward>, done: Done<Outcomes>) {
        let Some(linking) = self.linking.get() else {
            return done.answer(Outcomes::All(Outcome::Refused(mqtt::BUSY)));
        };
        let (reserved, dropped) = overflow::reserve(linking, &mut batch);
        let messages = batch.len();
        let crossings = self.policy.crossings.load_full();
        let outbound = move |forward: LinkForward| Outbound {
            came_over: forward.message.origin.link().filter(|it| crossings.is_transit(it)).cloned(),
            links: forward.links,
            lane: forward.lane,
            record: records::to_live_record(&forward.message),
            stored_ms: None,
            is_repeat: false,
        };
        let batch = Box::new(move |all: &mut Vec<_>| {
            all.extend(batch.into_iter().map(outbound));
            drop(reserved);
        });
        let answer = move |outcomes| done.answer(Outcomes::Each(dropped.complete(outcomes)));
        linking.append(messages, batch, Box::new(answer));
    }

    fn serve(&self, Received { client, batch, done }: Received) {
        let Some(linking) = self.linking.get() else {
            // Links have not started: disconnect, so that the remote resends these messages later.
            let busy = mqtt::Verdict::Disconnect(ReasonCode::SERVER_BUSY);
            return done.answer(vec![busy; batch.len()]);
        };
        let identity = ClientIdentity {
            client_id: client.client_id.to_string(),
            username: client.username.as_deref().map(str::to_owned),
            cert_cn: client.cert_cn.as_deref().map(str::to_owned),
        };
        let LinkClient { connection, connected_at_ms, lane, .. } = *client;
        let inbound = InboundClient { connection, connected_at_ms, lane, identity };
        if batch.iter().any(|publish| publish.kind == ControlKind::Site) {
            let report = |it: mqtt::ControlPublish| {
                let is_taken = it.kind == ControlKind::Site
                    && linking.site_reported(&inbound, &it.cluster, &it.payload);
                if is_taken {
                    mqtt::Verdict::Ack(ReasonCode::SUCCESS)
                } else {
                    mqtt::Verdict::Disconnect(ReasonCode::NOT_AUTHORIZED)
                }
            };
            return done.answer(batch.into_iter().map(report).collect());
        }
        let publishes = batch.into_iter().map(|publish| ControlPublish {
            is_message: publish.kind == ControlKind::Msg,
            cluster: publish.cluster,
            payload: publish.payload,
            response_topic: publish.response_topic.map(String::from),
            correlation_data: publish.correlation_data,
        });
        let answer = move |verdicts: Vec<ControlReply>| {
            let verdict = |verdict| match verdict {
                ControlReply::Ack(code) => mqtt::Verdict::Ack(code),
                ControlReply::AckEach(codes) => mqtt::Verdict::AckWith((CODES, codes)),
                ControlReply::Disconnect(code) => mqtt::Verdict::Disconnect(code),
            };
            done.answer(verdicts.into_iter().map(verdict).collect());
        };
        linking.receive(&inbound, publishes.collect(), Box::new(answer));
    }
}

impl LinkOut for LinkPort {
    fn append(&self, batch: Vec<LinkForward>, done: Done<Outcomes>) {
        if !self.is_open.load(Ordering::Acquire) {
            let mut early = self.early.lock();
            if let Some(early) = early.as_mut() {
                if !early.try_reserve(batch.len()) {
                    return done.answer(Outcomes::All(Outcome::Refused(mqtt::BUSY)));
                }
                return early.published.push((batch, done));
            }
        }
        self.pass_to_links(batch, done);
    }

    fn choose(
        &self,
        message: &Message,
        routes: &mut dyn mqtt::RoutesReader,
        links: &mut Vec<Arc<str>>,
    ) {
        self.policy.choose(message, routes, links);
    }

    fn announced(
        &self,
        session: Option<&str>,
        filters: &[Subscription],
    ) -> Option<BoxFuture<bool>> {
        self.linking.get()?.announced(session, filters)
    }

    fn fetch(
        &self,
        session: Option<&str>,
        filters: &mut dyn Iterator<Item = &TopicFilter>,
    ) -> Option<mqtt::Fetch> {
        let Fetching { awaited, pending } = self.linking.get()?.fetch(session, filters)?;
        Some(mqtt::Fetch { awaited, pending })
    }

    fn of_event(&self, topic: &str) -> Vec<Arc<str>> {
        self.policy.of_event(topic)
    }

    fn disabled_for(&self, topic: &str) -> Vec<Arc<str>> {
        self.policy.crossings.load().disabled_for(topic)
    }

    fn is_transit(&self, link: &str) -> bool {
        self.policy.crossings.load().is_transit(link)
    }

    fn keeping(&self, link: &str) -> Keeping {
        match self.policy.crossings.load().syncs_retained(link) {
            true => Keeping::Synced,
            false if self.linking.get().is_some_and(|it| it.follows(link)) => Keeping::LastKnown,
            false => Keeping::Never,
        }
    }

    fn has_returned(&self, message: &Message) -> bool {
        self.policy.has_returned(message)
    }

    fn date_property(&self, message: &Message) -> Option<mqtt::UserProperty> {
        policy::date_property(message)
    }

    fn regions(&self) -> &dyn mqtt::Regions {
        &self.policy.regions
    }

    fn reported_date(&self, message: &Message) -> Option<u64> {
        policy::trail(message)?.written_ms
    }
}

impl LinkBuffers for LinkPort {
    fn oldest_buffered_ms(&self, link: &str) -> Option<u64> {
        self.linking.get()?.oldest_waiting_ms(link)
    }
}

impl LinkIn for LinkPort {
    fn receive(
        &self,
        client: Arc<LinkClient>,
        batch: Vec<mqtt::ControlPublish>,
        done: Done<Vec<mqtt::Verdict>>,
    ) {
        let received = Received { client, batch, done };
        if !self.is_open.load(Ordering::Acquire) {
            let mut early = self.early.lock();
            if let Some(early) = early.as_mut() {
                if !early.try_reserve(received.batch.len()) {
                    let busy = mqtt::Verdict::Disconnect(ReasonCode::SERVER_BUSY);
                    return received.done.answer(vec![busy; received.batch.len()]);
                }
                return early.received.push(received);
            }
        }
        self.serve(received);
    }

    fn offer(&self, client_id: &str, is_bridge: bool) -> Option<LinkOffer> {
        let forms = match is_forwarder(client_id) {
            true => &[COMPACT_OFFER, BUNDLE_OFFER, PING_OFFER, spanmq_compress::OFFER][..],
            false if is_bridge => &[spanmq_compress::OFFER][..],
            false => self.is_link(client_id).then_some(&[][..])?,
        };
        let is_site = site_of(client_id).is_some();
        let forms = forms.iter().chain(is_site.then_some(&HUB_OFFER));
        let forms = forms.chain(is_site.then_some(&initial::OFFER));
        let forms = forms.chain(client_id.ends_with(READER_SUFFIX).then_some(&DIGEST_OFFER));
        let forms = forms.chain((is_site || is_forwarder(client_id)).then_some(&CONTROL_OFFER));
        let forms = forms.chain((!is_forwarder(client_id)).then_some(&FETCH_OFFER));
        let forms = forms.chain(is_region(client_id).then_some(&spanmq_region::OFFER));
        let forms = forms.map(|(name, value)| (*name, (*value).to_owned()));
        let time = (TIME_PROPERTY, spanmq_clock::timestamp_ms().to_string());
        let properties = forms.chain([(NODE_PROPERTY, self.policy.node()), time]).collect();
        Some(LinkOffer { properties, receive_max: RECEIVE_MAXIMUM })
    }

    fn pacer(&self, source: &str) -> Option<Arc<dyn mqtt::LinkPacer>> {
        Some(Arc::new(Pacer(self.linking.get()?.pacer(source))))
    }

    fn is_link(&self, client_id: &str) -> bool {
        spanmq_link_protocol::ids::base_of(client_id).is_some()
    }

    fn meter(&self, client: &mqtt::Client) -> Option<Box<dyn mqtt::LinkMeter>> {
        meter::of(self.linking.get()?, client)
    }

    fn digest(&self, query: mqtt::DigestQuery) -> BoxFuture<Option<Vec<u8>>> {
        self.retained_sync.digest(query)
    }

    fn answer_fetch(&self, query: mqtt::FetchQuery) -> BoxFuture<Option<Vec<u8>>> {
        Box::pin(retained_sync::answer_fetch(self.linking.clone(), query))
    }

    fn wants_initial(&self, message: &Message) -> bool {
        self.retained_sync.wants_initial(message)
    }

    fn closed(&self, connection: u64) {
        if let Some(early) = self.early.lock().as_mut() {
            early.received.retain(|received| received.client.connection != connection);
        }
        if let Some(linking) = self.linking.get() {
            linking.closed(connection);
        }
    }
}

/// Implements the traits through which `linking` uses the broker and the replicated state.
pub(crate) struct LinkingPorts {
    pub(crate) broker: BrokerHandle,
    pub(crate) raft: RaftNode,
    pub(crate) durable: Arc<DurableHub>,
    pub(crate) node: Arc<str>,
}

impl LinkingPorts {
    /// Returns the set of ports for `linking`, backed by this object.
    pub(crate) fn ports(self: &Arc<Self>) -> ports::Ports {
        ports::Ports {
            interest: self.clone(),
            publish: self.clone(),
            learnt: self.clone(),
            leader: self.clone(),
            cluster: Arc::new(ClusterPort::new(&self.raft)),
        }
    }
}

struct Interest(spanmq_mqtt::InterestStream);

impl InterestStream for Interest {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = InterestEvent> + Send + '_>> {
        Box::pin(async {
            match self.0.next().await {
                spanmq_mqtt::InterestEvent::Snapshot(all) => InterestEvent::Snapshot(all),
                spanmq_mqtt::InterestEvent::Changes(changes) => InterestEvent::Changes(
                    changes.into_iter().map(|change| (change.filter, change.wanted)).collect(),
                ),
            }
        })
    }
}

impl LocalInterest for LinkingPorts {
    fn follow(&self) -> Box<dyn InterestStream> {
        Box::new(Interest(self.broker.local_interest()))
    }

    fn follow_durable(&self) -> Box<dyn InterestStream<DurableSubscription>> {
        self.durable.follow()
    }
}

impl LocalPublish for LinkingPorts {
    fn deliver(&self, link: Arc<str>, lane: u64, records: Vec<MessageRecord>, done: OnOutcomes) {
        let (now, charset) =
            ((spanmq_clock::expiry_clock_ms(), Instant::now()), self.broker.charset());
        let messages: Vec<_> = records
            .into_iter()
            .map(|record| records::to_message(link.clone(), record, now, charset).map(Arc::new))
            .collect();
        let is_message: Vec<bool> = messages.iter().map(Option::is_some).collect();
        let done = Done::new(move |outcomes: Option<Outcomes>| {
            let outcomes =
                outcomes.unwrap_or(Outcomes::All(Outcome::Refused(ReasonCode::UNSPECIFIED_ERROR)));
            let mut places = 0..;
            let each = |is_message| match is_message {
                true => outcomes.get(places.next().unwrap_or_default()),
                false => Outcome::Refused(ReasonCode::TOPIC_NAME_INVALID),
            };
            done(is_message.into_iter().map(each).collect());
        });
        self.broker.publish_in(lane, messages.into_iter().flatten().collect(), done);
    }

    fn keep(
        &self,
        link: Arc<str>,
        values: Vec<(MessageRecord, Option<Stamp>)>,
    ) -> BoxFuture<Result<usize, NoQuorum>> {
        let (broker, now) =
            (self.broker.clone(), (spanmq_clock::expiry_clock_ms(), Instant::now()));
        let convert = |(record, seen)| {
            Some((records::to_message(link.clone(), record, now, broker.charset())?, seen))
        };
        let messages = values.into_iter().filter_map(convert).collect();
        Box::pin(async move { broker.keep_fetched(messages).await.map_err(|_| NoQuorum) })
    }

    fn is_behind(&self, source: Arc<str>) -> BoxFuture<bool> {
        let broker = self.broker.clone();
        Box::pin(async move { broker.is_behind(source).await })
    }

    fn answer(
        &self,
        topic: String,
        correlation_data: bytes::Bytes,
        payload: bytes::Bytes,
    ) -> BoxFuture<()> {
        let (done, is_done) = tokio::sync::oneshot::channel::<()>();
        if let Some(message) = records::answer(&topic, correlation_data, payload, &self.node) {
            self.broker.publish(vec![Arc::new(message)], Done::new(move |_| drop(done)));
        }
        Box::pin(async { _ = is_done.await })
    }
}

impl Learnt for LinkingPorts {
    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Vec<Reply>, NoQuorum>> {
        let raft = self.raft.clone();
        Box::pin(async move { raft.propose(commands).await.map_err(|_| NoQuorum) })
    }

    fn routes_visible(&self) -> BoxFuture<()> {
        let raft = self.raft.clone();
        Box::pin(async move {
            // Wait until all nodes use the remote's new routes. Ignore a timeout: the routes are
            // stored anyway, and the remote no longer delays its client's SUBACK for them by then.
            let _ = tokio::time::timeout(VISIBLE_LIMIT, raft.routes_visible()).await;
        })
    }
}
