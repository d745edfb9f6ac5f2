//! A simulated EMQX cluster in the upstream role: SpanMQ's links connect to it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::Mutex;
use std::thread;

use anyhow::Context;
use spanmq_link_protocol::message::{
    ActorInitAck, ControlOp, InitResult, MessageRecord, RouteAction,
};
use spanmq_link_protocol::term::DecodeLimits;

use super::Profile;
use super::wire::{self, Request};
use crate::client::Property;

/// The property IDs of Response-Topic and Correlation-Data.
const RESPONSE_TOPIC: u8 = 0x08;
const CORRELATION_DATA: u8 = 0x09;

/// Everything that the simulated remote has received so far.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// The client ID and clean start flag of each CONNECT.
    pub clients: Vec<(String, bool)>,
    /// The (actor, incarnation, target cluster) of each handshake, in order.
    pub handshakes: Vec<(String, u64, String)>,
    /// The current routes of all actors, as (filter, route ID).
    pub routes: BTreeSet<(String, String)>,
    pub heartbeats: u32,
    /// Forwarded messages, each with the QoS at which it crossed the link.
    pub messages: Vec<(MessageRecord, u8)>,
    /// Descriptions of the link protocol violations that the simulated remote has detected.
    pub errors: Vec<String>,
}

struct Shared {
    profile: Profile,
    name: String,
    seen: Mutex<Seen>,
    /// The latest incarnation of each actor, as EMQX stores it (W-13).
    actors: Mutex<BTreeMap<String, u64>>,
    open: Mutex<Vec<TcpStream>>,
    /// The reason for refusing handshakes while the remote's end of the link is deleted or
    /// disabled.
    refusal: Mutex<Option<String>>,
}

/// A simulated EMQX cluster that accepts link connections. Each connection has its own thread.
pub struct Upstream {
    address: SocketAddr,
    shared: Arc<Shared>,
}

impl Upstream {
    /// Listens on a free port as cluster `name`.
    ///
    /// # Errors
    /// When no port can be bound.
    pub fn start(name: &str, profile: Profile) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared {
            profile,
            name: name.to_owned(),
            seen: Mutex::default(),
            actors: Mutex::default(),
            open: Mutex::default(),
            refusal: Mutex::default(),
        });
        let accepting = shared.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = accepting.clone();
                thread::spawn(move || serve(&shared, stream));
            }
        });
        Ok(Self { address, shared })
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// A copy of everything that the simulated remote has received so far.
    ///
    /// # Panics
    /// When a thread of the simulator has panicked, which is a bug in the simulator.
    #[must_use]
    pub fn seen(&self) -> Seen {
        self.shared.seen.lock().expect("lock is not poisoned").clone()
    }

    /// With `Some(reason)`, acts as if this end of the link were deleted or disabled, and refuses
    /// handshakes with that reason. `None` restores the link. Like EMQX, it still acknowledges
    /// messages on open connections meanwhile, but discards them.
    ///
    /// # Panics
    /// As [`Self::seen`].
    pub fn set_refusal(&self, reason: Option<&str>) {
        *self.shared.refusal.lock().expect("lock is not poisoned") = reason.map(str::to_owned);
    }

    /// Simulates a restart of the remote: closes all connections, and forgets actors and routes.
    ///
    /// # Panics
    /// As [`Self::seen`].
    pub fn forget(&self) {
        self.shared.actors.lock().expect("lock is not poisoned").clear();
        self.shared.seen.lock().expect("lock is not poisoned").routes.clear();
        for stream in self.shared.open.lock().expect("lock is not poisoned").drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

fn serve(shared: &Shared, mut stream: TcpStream) {
    if let Ok(copy) = stream.try_clone() {
        shared.open.lock().expect("lock is not poisoned").push(copy);
    }
    let mut next_id = 0_u16;
    while let Ok(Some(request)) = wire::read(&mut stream) {
        if let Err(error) = answer(shared, &mut stream, request, &mut next_id) {
            let mut seen = shared.seen.lock().expect("lock is not poisoned");
            seen.errors.push(format!("{error:#}"));
            if shared.profile.disconnects_on_errors() {
                let _ = wire::write(&mut stream, 0xe0, &[0x83, 0]);
                return;
            }
        }
    }
}

fn answer(
    shared: &Shared,
    stream: &mut TcpStream,
    request: Request,
    next_id: &mut u16,
) -> anyhow::Result<()> {
    let seen = || shared.seen.lock().expect("lock is not poisoned");
    match request {
        Request::Connect { client_id, clean_start } => {
            seen().clients.push((client_id, clean_start));
            // Send a CONNACK with Receive Maximum 32, as EMQX does.
            wire::write(stream, 0x20, &[0, 0, 3, 0x21, 0, 32])
        }
        Request::Subscribe { id, filter } => {
            anyhow::ensure!(filter.starts_with("$LINK/cluster/resp/"), "subscribed {filter}");
            let [high, low] = id.to_be_bytes();
            wire::write(stream, 0x90, &[high, low, 0, 1])
        }
        Request::Publish { qos, id, topic, properties, payload } => {
            let mut code = 0;
            let refusal = shared.refusal.lock().expect("lock is not poisoned").clone();
            let reply = match topic.strip_prefix("$LINK/cluster/") {
                Some(rest) if rest.starts_with("msg/") && refusal.is_some() => {
                    code = 0x10;
                    None
                }
                Some(rest) if rest.starts_with("msg/") => {
                    // EMQX accepts only Erlang terms, which start with byte 131.
                    anyhow::ensure!(payload.first() == Some(&131), "not a term: {payload:?}");
                    let limits = DecodeLimits::default();
                    let record = MessageRecord::decode(payload.into(), limits)?.message;
                    seen().messages.push((record, qos));
                    None
                }
                Some(rest) if rest.starts_with("route/") => control(shared, payload, &properties)?,
                _ => anyhow::bail!("published to {topic}"),
            };
            let [high, low] = id.to_be_bytes();
            // Send the handshake reply before the PUBACK, as EMQX does.
            if let Some((topic, correlation, payload)) = reply {
                *next_id += 1;
                let with = [Property::Binary(CORRELATION_DATA, correlation)];
                let body = wire::publish(&topic, *next_id, &with, &payload);
                wire::write(stream, 0x32, &body)?;
            }
            match qos {
                0 => Ok(()),
                1 => wire::write(stream, 0x40, &[high, low, code]),
                _ => wire::write(stream, 0x50, &[high, low, code]),
            }
        }
        Request::PubRel { id } => {
            let [high, low] = id.to_be_bytes();
            wire::write(stream, 0x70, &[high, low])
        }
        Request::Ping => wire::write(stream, 0xd0, &[]),
        Request::Acknowledged | Request::Disconnect => Ok(()),
    }
}

type Reply = (String, Vec<u8>, bytes::Bytes);

fn control(
    shared: &Shared,
    payload: Vec<u8>,
    properties: &[Property],
) -> anyhow::Result<Option<Reply>> {
    let mut seen = shared.seen.lock().expect("lock is not poisoned");
    match ControlOp::decode(payload.into(), DecodeLimits::default())?.message {
        ControlOp::ActorInit(init) => {
            let topic = properties.iter().find_map(|property| match property {
                Property::Text(RESPONSE_TOPIC, topic) => Some(topic.clone()),
                _ => None,
            });
            let correlation = properties.iter().find_map(|property| match property {
                Property::Binary(CORRELATION_DATA, data) => Some(data.clone()),
                _ => None,
            });
            let mut actors = shared.actors.lock().expect("lock is not poisoned");
            let stored = actors.get(&init.actor).copied();
            anyhow::ensure!(stored.is_none_or(|s| s <= init.incarnation), "stale incarnation");
            let refusal = shared.refusal.lock().expect("lock is not poisoned").clone();
            let result = if let Some(reason) = refusal {
                InitResult::Refused { reason }
            } else if init.target_cluster == shared.name {
                actors.insert(init.actor.clone(), init.incarnation);
                let need = stored != Some(init.incarnation);
                let need_bootstrap = need && shared.profile.asks_for_bootstrap();
                InitResult::Accepted { need_bootstrap }
            } else {
                InitResult::Refused { reason: "bad_remote_cluster_link_name".to_owned() }
            };
            let payload = ActorInitAck::new(&init.actor, result).encode();
            seen.handshakes.push((init.actor, init.incarnation, init.target_cluster));
            let topic = topic.context("no Response-Topic")?;
            Ok(Some((topic, correlation.context("no Correlation-Data")?, payload)))
        }
        ControlOp::Route(batch) => {
            for op in batch.ops {
                let key = (op.key.filter.to_string(), op.key.id.to_string());
                match op.action {
                    RouteAction::Add => drop(seen.routes.insert(key)),
                    RouteAction::Delete => drop(seen.routes.remove(&key)),
                }
            }
            Ok(None)
        }
        ControlOp::Heartbeat(_) => {
            seen.heartbeats += 1;
            Ok(None)
        }
        ControlOp::ActorInitAck(_) => anyhow::bail!("a handshake reply instead of a request"),
    }
}
