//! Test implementations of the interfaces (ports) through which the broker and the linking
//! subsystem reach the cluster. They use the rig's shared state instead of Raft.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_linking::ports as linking;
use spanmq_mqtt::ports::{
    Action, Authenticate, Authenticated, Authorize, BoxFuture, Client, ControlPublish, Credentials,
    Directory, Done, FormerConnections, Forward, KnownSession, LinkClient, LinkForward, LinkIn,
    LinkOut, OrphanedWill, Outcome, Outcomes, Peers, Placement, Propose, ProposeError, Retained,
    RetainedPage, RetainedSource, Routes, RoutesReader, Verdict,
};
use spanmq_state::view::{ViewReaderFactory, ViewWriter};
use spanmq_state::{Batch, Changes, Command, Epoch, NodeId, Reply, State};
use spanmq_topic::TopicFilter;

/// The cluster's shared state, and a flag that simulates having a quorum.
pub struct Replicated {
    inner: Mutex<(State, ViewWriter, u64)>,
    readers: ViewReaderFactory,
    pub quorum: AtomicBool,
}

impl Replicated {
    pub fn new() -> Arc<Self> {
        let writer = ViewWriter::new();
        let readers = writer.factory();
        let inner = Mutex::new((State::default(), writer, 0));
        Arc::new(Self { inner, readers, quorum: true.into() })
    }

    pub fn has_quorum(&self) -> bool {
        self.quorum.load(Ordering::SeqCst)
    }

    pub fn apply(&self, commands: Vec<Command>) -> Option<(u64, Vec<Reply>)> {
        if !self.has_quorum() {
            return None;
        }
        let (state, writer, index) = &mut *self.inner.lock();
        *index += 1;
        let mut changes = Changes::default();
        let replies = state.apply(*index, &Batch::new(commands), &mut changes);
        writer.absorb(changes.view, *index);
        Some((*index, replies))
    }

    pub fn look<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&self.inner.lock().0)
    }
}

/// Implements every interface through which the broker reaches the cluster.
pub struct BrokerPort(pub Arc<Replicated>, pub NodeId);

impl Directory for BrokerPort {
    fn sessions_here(&self) -> Vec<Arc<str>> {
        Vec::new()
    }

    fn session_here(&self, _: &Arc<str>) -> Option<KnownSession> {
        None
    }
}

impl Propose for BrokerPort {
    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Vec<Reply>, ProposeError>> {
        let applied = self.0.apply(commands).map(|(_, replies)| replies);
        Box::pin(async move { applied.ok_or(ProposeError::NoQuorum) })
    }

    fn routes_visible(&self) -> BoxFuture<Result<(), ProposeError>> {
        Box::pin(async { Ok(()) })
    }

    fn is_alone(&self) -> bool {
        false
    }

    fn has_session(&self, _: &str) -> bool {
        true
    }

    fn owner_of(&self, _: &str) -> Option<(Arc<str>, spanmq_state::Epoch)> {
        None
    }
}

impl Routes for BrokerPort {
    fn reader(&self) -> Box<dyn RoutesReader> {
        Box::new(self.0.readers.reader())
    }
}

impl RetainedSource for BrokerPort {
    fn page(&self, filter: &TopicFilter, cursor: usize, limit: usize) -> Option<RetainedPage> {
        let page = self.0.look(|state| state.retained().page(filter, cursor, limit));
        let retained = page.0.into_iter().map(|(topic, retained)| Retained {
            fetched_at: retained.fetched_at(),
            topic: topic.as_str().into(),
            message: retained.message.clone(),
            expiry_at_ms: retained.expiry_at_ms,
        });
        Some((retained.collect(), page.1))
    }
}

impl Peers for BrokerPort {
    fn place(&self, _: &str, _: bool, _: bool) -> Placement {
        Placement::Local(self.1)
    }

    fn forward(&self, _: NodeId, _: Vec<Forward>, _: spanmq_clock::Instant, done: Done<Outcomes>) {
        done.answer(Outcomes::All(Outcome::Held));
    }
}

impl FormerConnections for BrokerPort {
    fn wills(&self, _: Arc<str>, _: Epoch) -> BoxFuture<Vec<OrphanedWill>> {
        Box::pin(async { Vec::new() })
    }
}

impl LinkOut for BrokerPort {
    fn append(&self, _: Vec<LinkForward>, done: Done<Outcomes>) {
        done.answer(Outcomes::All(Outcome::Held));
    }
}

impl LinkIn for BrokerPort {
    fn receive(&self, _: Arc<LinkClient>, batch: Vec<ControlPublish>, done: Done<Vec<Verdict>>) {
        done.answer(vec![Verdict::Ack(0x10.into()); batch.len()]);
    }

    fn closed(&self, _: u64) {}
}

impl Authenticate for BrokerPort {
    fn authenticate(&self, credentials: Credentials) -> BoxFuture<Authenticated> {
        let principal = credentials.username.unwrap_or_else(|| "anonymous".into());
        Box::pin(async {
            Authenticated::Allowed {
                principal,
                is_superuser: false,
                login: None,
                has_unverified_username: false,
            }
        })
    }

    fn username(&self, principal: &str) -> Option<Arc<str>> {
        Some(principal.into())
    }
}

impl Authorize for BrokerPort {
    fn allows(&self, _: &Client, _: Action, _: &str) -> bool {
        true
    }

    fn why_not(&self, _: &Client, _: Action, _: &str) -> String {
        String::new()
    }

    fn revision(&self) -> u64 {
        0
    }
}

/// Implements the cluster interfaces of the linking subsystem, as if there were no subscribers.
/// That suffices, because these tests cover only the API's requests and responses.
pub struct LinkingPort(pub Arc<Replicated>);

impl LinkingPort {
    pub fn ports(self) -> linking::Ports {
        let port = Arc::new(self);
        linking::Ports {
            interest: port.clone(),
            publish: port.clone(),
            learnt: port.clone(),
            cluster: port.clone(),
            leader: port,
        }
    }
}

/// A stream that yields one event and then stays pending forever.
struct Once<T>(Option<T>);

impl linking::InterestStream for Once<linking::InterestEvent> {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = linking::InterestEvent> + Send + '_>> {
        match self.0.take() {
            Some(event) => Box::pin(std::future::ready(event)),
            None => Box::pin(std::future::pending()),
        }
    }
}

impl linking::InterestStream<linking::DurableSubscription> for Once<linking::DurableEvent> {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = linking::DurableEvent> + Send + '_>> {
        match self.0.take() {
            Some(event) => Box::pin(std::future::ready(event)),
            None => Box::pin(std::future::pending()),
        }
    }
}

impl linking::LocalInterest for LinkingPort {
    fn follow(&self) -> Box<dyn linking::InterestStream> {
        Box::new(Once(Some(linking::InterestEvent::Snapshot(Vec::new()))))
    }

    fn follow_durable(&self) -> Box<dyn linking::InterestStream<linking::DurableSubscription>> {
        Box::new(Once(Some(linking::DurableEvent::Snapshot(Vec::new()))))
    }
}

impl linking::LocalPublish for LinkingPort {
    fn deliver(
        &self,
        _: Arc<str>,
        _: u64,
        records: Vec<spanmq_link_protocol::message::MessageRecord>,
        done: linking::OnOutcomes,
    ) {
        done(vec![linking::Outcome::NoSubscribers; records.len()]);
    }

    fn keep(
        &self,
        _: Arc<str>,
        values: Vec<(MessageRecord, Option<spanmq_state::Stamp>)>,
    ) -> BoxFuture<Result<usize, linking::NoQuorum>> {
        Box::pin(async move { Ok(values.len()) })
    }

    fn is_behind(&self, _: Arc<str>) -> BoxFuture<bool> {
        Box::pin(async { false })
    }

    fn answer(&self, _: String, _: bytes::Bytes, _: bytes::Bytes) -> BoxFuture<()> {
        Box::pin(async {})
    }
}

impl linking::Learnt for LinkingPort {
    fn propose(
        &self,
        commands: Vec<Command>,
    ) -> linking::BoxFuture<Result<Vec<Reply>, linking::NoQuorum>> {
        let applied = self.0.apply(commands).map(|(_, replies)| replies);
        Box::pin(async move { applied.ok_or(linking::NoQuorum) })
    }

    fn routes_visible(&self) -> BoxFuture<()> {
        Box::pin(async {})
    }
}

/// No node runs MQTT links in this rig. `cluster-tests/tests/mqtt_links` tests them with real
/// nodes.
impl linking::Cluster for LinkingPort {
    fn has_quorum(&self) -> bool {
        true
    }

    fn date_ms(&self) -> u64 {
        spanmq_clock::wall_ms()
    }

    fn is_current(&self) -> bool {
        true
    }

    fn read(&self, look: &mut dyn FnMut(&State)) {
        self.0.look(look);
    }

    fn applied(&self) -> tokio::sync::watch::Receiver<u64> {
        tokio::sync::watch::channel(0).1
    }

    fn configured(&self) -> tokio::sync::watch::Receiver<u64> {
        self.applied()
    }

    fn subscription_events(&self) -> linking::SubscriptionEvents {
        Box::new(|| None)
    }

    fn runner(&self, _: &spanmq_link_protocol::config::LinkConfig) -> Option<NodeId> {
        None
    }

    fn fence(&self) -> Option<BoxFuture<bool>> {
        None
    }

    fn ask(
        &self,
        _: NodeId,
        _: bytes::Bytes,
        _: std::time::Duration,
    ) -> BoxFuture<Option<bytes::Bytes>> {
        Box::pin(async { None })
    }

    fn decode(
        &self,
        _: &spanmq_state::RetainedMessage,
    ) -> Option<(MessageRecord, Option<Arc<str>>)> {
        None
    }
}

impl linking::Leader for LinkingPort {
    fn leading(&self) -> bool {
        false
    }

    fn stored_actors(&self) -> Vec<spanmq_link_protocol::expiry::StoredActor> {
        Vec::new()
    }

    fn is_stored(&self, _: &spanmq_link_protocol::upstream::ActorKey, _: u64) -> bool {
        false
    }

    fn active_alarms(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    fn holder(&self, _: &str) -> Option<Arc<str>> {
        None
    }

    fn has_link(&self, _: &str) -> bool {
        false
    }

    fn holder_now(&self, _: &str) -> Option<Option<Arc<str>>> {
        Some(None)
    }

    fn is_heard(&self, _: &str) -> bool {
        false
    }

    fn remote_nodes(&self, _: &str) -> usize {
        0
    }

    fn held_remotes(&self) -> Vec<String> {
        Vec::new()
    }
}
