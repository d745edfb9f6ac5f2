//! The ports to linking: messages that leave over links, and what the clients of remote links send.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{Message, QoS};
use spanmq_topic::{Subscription, TopicFilter};
use tokio::sync::mpsc;

use super::regions::{NoRegions, Regions};
use super::{BoxFuture, Client, DigestQuery, Done, FetchQuery, Outcomes, RoutesReader};

/// A message to send over links.
#[derive(Debug, Clone)]
pub struct LinkForward {
    pub message: Arc<Message>,
    /// Names of the links that each get a copy; rarely more than one.
    pub links: SmallVec<Arc<str>, 1>,
    /// The hash of the publisher's client ID, within which order is kept (W-31).
    pub lane: u64,
}

/// Whether the retained messages that a link receives are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keeping {
    Never,
    /// As the last known value. Each new subscription fetches the current one, so nothing waits for it.
    LastKnown,
    Synced,
}

/// The fetch of the retained messages of one SUBSCRIBE from the remotes of links.
pub struct Fetch {
    /// Yields true once the replay need not wait any longer, or false after a timeout.
    pub awaited: BoxFuture<bool>,
    /// Closes when all values are stored. Dropping it cancels the fetch.
    pub pending: mpsc::Receiver<()>,
}

/// The outbound link buffers. They take only messages published in this cluster (W-30), and
/// messages received over a transit link, which is one whose messages may be forwarded again.
pub trait LinkOut: Send + Sync + 'static {
    /// Appends a batch. `done` is called once it is buffered, without waiting for a remote.
    fn append(&self, batch: Vec<LinkForward>, done: Done<Outcomes>);

    /// Decides which links send a message. `links` initially holds the links whose
    /// remotes have a matching route, and is changed in place.
    fn choose(
        &self,
        _message: &Message,
        _routes: &mut dyn RoutesReader,
        _links: &mut Vec<Arc<str>>,
    ) {
    }

    /// Returns a future that yields true once the remotes know these subscriptions, or false after
    /// a timeout. Returns `None` if no link carries any of their topics. `session` is the client ID
    /// if the session is persistent.
    fn announced(
        &self,
        _session: Option<&str>,
        _filters: &[Subscription],
    ) -> Option<BoxFuture<bool>> {
        None
    }

    /// Starts to fetch the retained messages of new subscriptions, unless no link has any for them.
    fn fetch(
        &self,
        _session: Option<&str>,
        _filters: &mut dyn Iterator<Item = &TopicFilter>,
    ) -> Option<Fetch> {
        None
    }

    /// The names of the links that forward client events with this topic.
    fn of_event(&self, _topic: &str) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// The disabled links that could otherwise send a message on this topic. Only a trace asks.
    fn disabled_for(&self, _topic: &str) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Whether messages received over this link may be forwarded over other links.
    fn is_transit(&self, _link: &str) -> bool {
        false
    }

    fn keeping(&self, _link: &str) -> Keeping {
        Keeping::Never
    }

    /// Whether a message has looped back after leaving this cluster over a link.
    fn has_returned(&self, _message: &Message) -> bool {
        false
    }

    /// The user property that tells another cluster's MQTT link the date of a retained message, unless
    /// the message has it already.
    fn date_property(&self, _message: &Message) -> Option<UserProperty> {
        None
    }

    fn regions(&self) -> &dyn Regions {
        &NoRegions
    }

    /// The date that another cluster's MQTT link has reported for a retained message.
    fn reported_date(&self, _message: &Message) -> Option<u64> {
        None
    }
}

/// The client that sent a PUBLISH to a link control topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkClient {
    /// Connection number, unique in this run of the node. A link handshake is bound to it.
    pub connection: u64,
    /// When the client connected, by the expiry clock.
    pub connected_at_ms: u64,
    /// Client id.
    pub client_id: Arc<str>,
    /// User name, if it logged in with one.
    pub username: Option<Arc<str>>,
    /// Common name of the client certificate.
    pub cert_cn: Option<Arc<str>>,
    /// The client's network address.
    pub peer: Option<SocketAddr>,
    /// The lane to pass to [`BrokerHandle::publish_in`] so that the messages received from this
    /// client are published on the worker that owns its connection.
    ///
    /// [`BrokerHandle::publish_in`]: crate::BrokerHandle::publish_in
    pub lane: u64,
}

/// The kind of an intercepted link control topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlKind {
    /// A remote's route update, published to `$LINK/cluster/route/C`.
    Route,
    /// A message that a remote forwards, published to `$LINK/cluster/msg/C`.
    Msg,
    /// A site's report to its hub, published to `$LINK/cluster/site/NAME`.
    Site,
}

/// A PUBLISH under `$LINK/cluster/route|msg|site/…`. The broker authorizes it and passes it to the
/// link code instead of routing it to subscribers (W-1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlPublish {
    /// The kind of control topic.
    pub kind: ControlKind,
    /// The sender's cluster name, as it appears in the topic. Not verified.
    pub cluster: Arc<str>,
    /// An Erlang term from an untrusted remote.
    pub payload: Bytes,
    /// QoS of the PUBLISH packet.
    pub qos: QoS,
    /// The MQTT 5.0 Response Topic property.
    pub response_topic: Option<Box<str>>,
    /// The MQTT 5.0 Correlation Data property.
    pub correlation_data: Option<Bytes>,
}

/// An MQTT 5.0 user property: name and value.
pub type UserProperty = (&'static str, String);

/// The link protocol extensions that the broker announces in the CONNACK of a link's connection.
#[derive(Debug, Clone)]
pub struct LinkOffer {
    /// The user properties to add to the CONNACK.
    pub properties: Vec<UserProperty>,
    /// The Receive Maximum for the CONNACK. A long-distance link needs more messages in flight than
    /// an ordinary client.
    pub receive_max: u16,
}

/// The response to a PUBLISH on a link control topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// PUBACK or PUBREC with this code (W-24).
    Ack(ReasonCode),
    /// A successful PUBACK with this user property.
    AckWith(UserProperty),
    /// DISCONNECT with this code, no PUBACK (W-25).
    Disconnect(ReasonCode),
}

/// Decides how fast one connection of a link or bridge is read.
pub trait LinkPacer: Send + Sync + 'static {
    /// Waits until more messages may be read, and yields how many. `taken` is the number read since
    /// the last call.
    fn next_portion(self: Arc<Self>, taken: usize) -> BoxFuture<usize>;

    /// The number of messages in the payload of a cluster link's PUBLISH.
    fn messages_in(&self, payload: &[u8]) -> usize;
}

/// The cap of the link to which a connection from another cluster belongs.
pub trait LinkMeter {
    /// Adds TCP payload of the connection. Returns false if the link no longer exists.
    fn count(&self, sent: u64, received: u64) -> bool;

    /// The bytes that the connection may be sent now; `None` if nothing limits it.
    fn allowance(&self) -> Option<usize>;

    /// Whether the cap allows no such connection until its next period.
    fn is_used_up(&self) -> bool;
}

/// Handles the publishes that remotes send to the link control topics under `$LINK/cluster/`.
pub trait LinkIn: Send + Sync + 'static {
    /// Handles the link control publishes that one connection sent in one tick, in order, and
    /// passes one verdict per publish to `done`. Called on the worker's thread, and may call `done`
    /// immediately.
    fn receive(
        &self,
        client: Arc<LinkClient>,
        batch: Vec<ControlPublish>,
        done: Done<Vec<Verdict>>,
    );

    /// Reports that a connection has ended, so any link handshake made on it is no longer valid.
    fn closed(&self, connection: u64);

    /// The protocol extensions to offer in CONNACK, if the client is a link.
    fn offer(&self, _client_id: &str, _is_bridge: bool) -> Option<LinkOffer> {
        None
    }

    /// The pacer for a new connection of `source`, which is a link's name or a bridge's client ID.
    /// After `None`, the broker asks again at the next PUBLISH.
    fn pacer(&self, _source: &str) -> Option<Arc<dyn LinkPacer>> {
        None
    }

    /// Whether a client ID has the form that links use.
    fn is_link(&self, _client_id: &str) -> bool {
        false
    }

    /// The cap of the link whose remote has opened this client's connection, if that is known.
    fn meter(&self, _client: &Client) -> Option<Box<dyn LinkMeter>> {
        None
    }

    /// Computes the answer to a digest query on another thread. `None` refuses the query.
    fn digest(&self, _query: DigestQuery) -> BoxFuture<Option<Vec<u8>>> {
        Box::pin(std::future::ready(None))
    }

    /// Like [`Self::digest`], for the retained messages themselves.
    fn answer_fetch(&self, _query: FetchQuery) -> BoxFuture<Option<Vec<u8>>> {
        Box::pin(std::future::ready(None))
    }

    /// Whether this cluster lacks a retained message that a new site had before its link.
    fn wants_initial(&self, _message: &Message) -> bool {
        false
    }
}
