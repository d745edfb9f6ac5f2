//! A *tap* is an in-process subscriber, used by the web UI. It is an ordinary clean session at QoS
//! 0 whose socket is a callback. Routes, links and retained messages therefore treat it like any
//! client, and the publish path has no special case for it. The caller is responsible for
//! authorization.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use spanmq_topic::TopicFilter;
use tokio::io::ReadBuf;
use tokio::sync::oneshot;

use crate::broker::BrokerHandle;
use crate::codec::{self, Connect, Version, kind};
use crate::config::{ListenerConfig, Transport};
use crate::net::listener::ListenerState;
use crate::net::transport::Opened;
use crate::ports::{Client, Pipe};
use crate::worker::mail::Mail;
use crate::worker::shared::Shared;

/// The listener name that the client list shows for a tap.
const LISTENER: &str = "web-ui";

/// An event received by a tap, an in-process subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tapped<'a> {
    /// The result of the SUBSCRIBE: true if the whole cluster now routes messages to the tap, false
    /// if the subscription was refused.
    Subscribed(bool),
    /// A message that matches the tap's filter.
    Message {
        /// The message's topic.
        topic: &'a str,
        /// The message's payload.
        payload: &'a [u8],
        /// Whether the message comes from the retained store.
        retained: bool,
    },
}

/// The callback of a tap. It runs on a worker thread and must not block. Dropped when the session
/// ends.
pub type Sink = Box<dyn FnMut(Tapped<'_>) + Send>;

/// A handle to an in-process subscription, which ends when the handle is dropped.
#[derive(Debug)]
pub struct Tap {
    _open: oneshot::Sender<()>,
}

impl BrokerHandle {
    /// Subscribes to `filter` as a superuser. The client list shows the subscriber with the name
    /// `username` and the address `peer`.
    #[must_use]
    pub fn tap(&self, filter: &TopicFilter, username: &str, peer: SocketAddr, sink: Sink) -> Tap {
        let (open, closed) = oneshot::channel();
        let pipe =
            TapPipe { request: subscribe(filter), closed: Some(closed), partial: Vec::new(), sink };
        if let Some(worker) = self.shared().workers.last() {
            let opening = Opening { username: username.into(), peer, pipe };
            worker.send(Mail::Spawn(Box::new(|cell| {
                let opened = opening.open(&cell.borrow().cx.shared);
                crate::connection::spawn_tap(cell, opened);
            })));
        }
        Tap { _open: open }
    }
}

/// Encodes an MQTT 3.1.1 SUBSCRIBE with packet ID 1 and QoS 0.
fn subscribe(filter: &str) -> Vec<u8> {
    let mut packet = vec![kind::SUBSCRIBE << 4 | 2];
    codec::push_varint(&mut packet, filter.len() + 5);
    packet.extend([0, 1]);
    packet.extend(u16::try_from(filter.len()).unwrap_or(u16::MAX).to_be_bytes());
    packet.extend(filter.bytes().chain([0]));
    packet
}

/// The parameters of a tap, sent to the worker that opens its connection.
pub(crate) struct Opening {
    username: Arc<str>,
    peer: SocketAddr,
    pipe: TapPipe,
}

impl Opening {
    pub(crate) fn open(self, shared: &Shared) -> (Opened, Box<Connect>, Arc<Client>) {
        let Self { username, peer, pipe } = self;
        let config = ListenerConfig::new(LISTENER, peer, Transport::Tcp);
        let client_id = format!("{LISTENER}-{:016x}", rand::random::<u64>());
        let client = Client {
            client_id: client_id.as_str().into(),
            username: Some(username),
            cert_cn: None,
            peer: Some(peer),
            listener: config.name.clone(),
            zone: config.zone.clone(),
            version: Version::V311,
            principal: LISTENER.into(),
            is_superuser: true,
            cert_subject: None,
            listener_port: 0,
            grant: None,
            login: None,
        };
        let connect = Connect {
            version: Version::V311,
            is_bridge: false,
            clean_start: true,
            keep_alive: 0,
            client_id,
            username: None,
            password: None,
            will: None,
            session_expiry_secs: 0,
            receive_max: None,
            max_packet_size: None,
            topic_alias_max: 0,
            request_problem_info: false,
            request_response_info: false,
            has_auth_method: false,
        };
        let listener = Arc::new(ListenerState::new(config, None, &shared.limits()));
        let opened = Opened::over(Box::new(pipe), listener, peer, shared.metrics.clone());
        (opened, Box::new(connect), Arc::new(client))
    }
}

/// An in-memory pipe that acts as the client side of a tap's connection.
struct TapPipe {
    /// The bytes of the SUBSCRIBE that the broker has not read yet.
    request: Vec<u8>,
    closed: Option<oneshot::Receiver<()>>,
    /// The start of an incomplete packet from the broker, if any.
    partial: Vec<u8>,
    sink: Sink,
}

impl Pipe for TapPipe {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<()> {
        if !self.request.is_empty() {
            let count = self.request.len().min(into.remaining());
            into.put_slice(self.request.drain(..count).as_slice());
            return Poll::Ready(());
        }
        if self.closed.as_mut().is_some_and(|closed| Pin::new(closed).poll(cx).is_pending()) {
            return Poll::Pending;
        }
        self.closed = None;
        Poll::Ready(())
    }

    fn poll_room(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.partial.extend_from_slice(bytes);
        let mut rest = self.partial.as_slice();
        while let Some(frame) =
            codec::cut(Version::V311, rest, u32::MAX).map_err(io::Error::other)?
            && let Some((packet, after)) = rest.split_at_checked(frame.total)
        {
            let body = packet.get(frame.header..).unwrap_or_default();
            if frame.kind() == kind::SUBACK {
                (self.sink)(Tapped::Subscribed(body.last() == Some(&0)));
            } else if frame.kind() == kind::PUBLISH {
                let publish = codec::parse_publish(Version::V311, frame.first, body)
                    .map_err(io::Error::other)?;
                (self.sink)(Tapped::Message {
                    topic: publish.topic,
                    payload: publish.payload,
                    retained: publish.retain,
                });
            }
            rest = after;
        }
        let used = self.partial.len() - rest.len();
        self.partial.drain(..used);
        Ok(bytes.len())
    }
}
