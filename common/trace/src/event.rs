//! The steps that the broker and the links report, and the events that a trace keeps of them.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};

use crate::Cause;

/// Longer topics, client IDs and details are truncated.
const TEXT_BYTES_MAX: usize = 512;
const PAYLOAD_BYTES_MAX: usize = 1_024;

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Kind {
    Connected,
    ConnectRefused,
    /// A connection has ended before it was accepted or refused.
    ConnectFailed,
    Disconnected,
    SessionEnded,
    WillDelayed,
    WillDropped,
    Subscribed,
    SubscribeRefused,
    Unsubscribed,
    /// A client or link has published the message.
    Received,
    /// The access rules do not let the client publish or receive the message.
    Denied,
    /// The publisher was told that the message is not accepted.
    Refused,
    /// The message has replaced or deleted the retained value of its topic.
    Retained,
    NotRetained,
    NoSubscriber,
    /// A subscriber or link is left out. Unlike a drop, this is intended, or the sender may try again.
    NotSent,
    /// The message was passed to another node or home.
    Forwarded,
    Queued,
    Delivered,
    Acknowledged,
    Dropped,
    /// The message is in a link's buffer.
    Buffered,
    /// The link with a buffered message has stopped or resumed sending.
    LinkChanged,
    /// The remote has not accepted the message, which stays in the buffer.
    Retrying,
    /// The remote has acknowledged the message, or it was written at QoS 0.
    Sent,
    /// This cluster does not ask a remote for a topic that was published there.
    NotRequested,
    /// A kind that only a newer remote knows.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A client.
#[derive(Debug, Clone, Copy)]
pub struct Who<'a> {
    pub id: &'a str,
    pub ip: Option<IpAddr>,
}

/// What a trace needs to know about a message.
#[derive(Debug, Clone, Copy)]
pub struct Message<'a> {
    pub id: [u8; 16],
    pub topic: &'a str,
    pub publisher: Who<'a>,
    pub qos: u8,
    pub retain: bool,
    pub payload: &'a [u8],
    /// The value of [`crate::MARK_PROPERTY`], if the message came from a site or hub.
    pub mark: Option<&'a str>,
}

/// One thing that happens to a client or message.
#[derive(Clone, Copy, Default)]
pub struct Step<'a> {
    pub kind: Kind,
    pub client: Option<Who<'a>>,
    pub link: Option<&'a str>,
    pub cause: Option<Cause>,
    /// A text for people. It is built only if a trace keeps the step.
    pub detail: Option<&'a dyn Fn() -> String>,
}

impl<'a> Step<'a> {
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        Self { kind, ..Self::default() }
    }

    #[must_use]
    pub fn client(self, client: Who<'a>) -> Self {
        Self { client: Some(client), ..self }
    }

    #[must_use]
    pub fn link(self, link: impl Into<Option<&'a str>>) -> Self {
        Self { link: link.into(), ..self }
    }

    #[must_use]
    pub fn cause(self, cause: impl Into<Option<Cause>>) -> Self {
        Self { cause: cause.into(), ..self }
    }

    #[must_use]
    pub fn detail(self, detail: &'a dyn Fn() -> String) -> Self {
        Self { detail: Some(detail), ..self }
    }
}

/// A recorded step. Nodes and remotes exchange it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    /// Unix microseconds, by the clock of the node that recorded it.
    pub at_us: u64,
    pub kind: Kind,
    /// The message's ID in the cluster where it was published.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The message's topic, or the filter of a subscription.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// The code of a [`Cause`], perhaps that of another version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// QoS, retain flag and payload size, in a node's first event of a message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish: Option<(u8, bool, usize)>,
    /// The start of the payload, and whether it is in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<(String, bool)>,
    /// The remote and its node, if the event is not from this cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote: Option<(String, String)>,
}

impl Event {
    pub(crate) fn of(step: &Step<'_>, topic: Option<&str>) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            at_us: now.as_micros() as u64,
            kind: step.kind,
            topic: topic.map(bounded),
            client: step.client.map(|it| bounded(it.id)),
            link: step.link.map(bounded),
            cause: step.cause.map(|it| it.code().to_owned()),
            detail: step.detail.map(|it| bounded(&it())).filter(|it| !it.is_empty()),
            ..Self::default()
        }
    }

    /// Applies this cluster's limits to an event of a remote.
    pub(crate) fn received(mut self, remote: &str, node: &str) -> Self {
        let Self { message, topic, client, link, cause, detail, .. } = &mut self;
        for text in [message, topic, client, link, cause, detail].into_iter().flatten() {
            *text = bounded(text);
        }
        Self { payload: None, remote: Some((remote.to_owned(), bounded(node))), ..self }
    }

    /// The approximate size in memory.
    pub(crate) fn bytes(&self) -> usize {
        let Self { message, topic, client, link, cause, detail, payload, remote, .. } = self;
        let texts = [message, topic, client, link, cause, detail].into_iter().flatten();
        let more = payload.iter().map(|it| &it.0).chain(remote.iter().map(|it| &it.1));
        size_of::<Self>() + texts.chain(more).map(String::len).sum::<usize>()
    }
}

pub(crate) fn bounded(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

/// The start of a payload as text, and whether that is base64.
pub(crate) fn excerpt(payload: &[u8]) -> (String, bool) {
    let start = payload.get(..PAYLOAD_BYTES_MAX).unwrap_or(payload);
    let text = match str::from_utf8(start) {
        // The cut may have split a character.
        Err(error) if error.error_len().is_none() && start.len() < payload.len() => {
            str::from_utf8(&start[..error.valid_up_to()])
        }
        text => text,
    };
    text.map_or_else(|_| (BASE64_STANDARD.encode(start), true), |text| (text.to_owned(), false))
}

#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 2);
    bytes.iter().for_each(|byte| _ = write!(text, "{byte:02x}"));
    text
}
