//! The cluster port: how nodes of one cluster reach each other. It knows nothing of Raft or MQTT.
//!
//! This crate decides which connections are authenticated (mutual TLS with the cluster CA, join
//! tokens, or plain text between `--dev` nodes on loopback), whether the peer is the expected node
//! (the handshake), the frame format, when a silent connection is dead, when to redial, and when to
//! connect through a third member. It
//! leaves to other crates the meaning of requests, retransmission after a loss, and whether a
//! member is *alive* (decided by leases and Raft).
//!
//! Invariants: no request is served before the handshake is complete (C1); a frame's length is
//! checked before memory is allocated for it (C3); every queue is bounded in items and bytes; raft,
//! query and each kind of wire use separate sockets, so that a flood on one does not delay the others.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod ca;
mod codec;
mod connection;
mod context;
mod counters;
mod credentials;
mod dial;
mod dial_map;
mod enrol;
mod error;
mod frame;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod handler;
mod handshake;
mod hello;
mod identity;
mod incarnations;
mod listen;
mod listener;
mod peer;
mod peer_info;
mod pipes;
mod pool;
mod queue;
mod refused;
mod request;
mod secret;
mod serve;
mod target;
mod task;
mod tls;
mod token;
mod trunk;
mod tuning;
mod tunnel;
mod wire;

pub use ca::ClusterCa;
pub use context::{PortContext, Security};
pub use counters::{Counters, CountersSnapshot};
pub use credentials::{Credentials, GivenFiles};
pub use dial_map::{DialMap, DialMapError};
pub use enrol::{EnrolError, enrol};
pub use error::{CaError, DialError, ListenError, RequestError, WireClosed, WireSendError};
pub use frame::{FRAME_BYTES_MAX, FRAME_VERSION, Frame, FrameDecoder, FrameError, FrameKind};
pub use handler::{Acceptor, RequestHandler, WireHandler};
pub use hello::{Details, Hello, PROTOCOL_VERSION, Purpose, Refusal, Side, Sought, check};
pub use identity::{ClusterId, Identity, InstanceId, Known, NodeId};
pub use listen::Port;
pub use peer::{Peer, PeerState};
pub use peer_info::{Membership, PeerId, PeerInfo};
pub use pipes::{Pipe, Pipes, serve_pipes};
pub use pool::PeerPool;
pub use refused::{Meaning, Refused};
pub use secret::ClusterSecret;
pub use token::{CaFingerprint, JoinToken, TokenError};
pub use trunk::{WIRE_KINDS, WireFrame};
pub use tuning::PortTuning;
pub use wire::{Marked, Wire, WireInbound, WireSession, WireTx};
