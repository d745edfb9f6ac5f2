//! The receiving side of route replication: handles a remote's handshakes, route batches and
//! heartbeats on one inbound connection.
//!
//! Decides the handshake checks and their order (W-21), protocol errors (W-25), valid response
//! topics (W-27) and identity. Remote actors and their routes live in the Raft state: a
//! command proposes a change, its outcome returns as an event, and only then is the packet
//! acknowledged.

mod machine;
#[cfg(test)]
mod tests;

pub use machine::UpstreamConnection;

use crate::binding::{InboundRule, Principal};
use crate::message::RouteOp;
use bytes::Bytes;
use spanmq_reason_code::ReasonCode;

/// Identifies the inbound PUBLISH that a command belongs to. The calling I/O code chooses the
/// value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublishToken(pub u64);

/// The state of the link named in a packet's topic, at the time that the packet arrives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkFacts {
    pub enabled: bool,
    pub inbound: InboundRule,
    /// The authenticated identity of the remote actors that are alive for this link, if there are
    /// any.
    pub holder: Option<Principal>,
}

/// A PUBLISH on `$LINK/cluster/route/<cluster>`. `Debug` shows the size of the payload only.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub struct RoutePublish {
    pub token: PublishToken,
    /// The cluster name in the topic. The publisher claims to belong to this cluster.
    pub cluster: String,
    /// The link to the cluster named in the topic; `None` if no link has this name.
    pub link: Option<LinkFacts>,
    #[debug("{} bytes", payload.len())]
    pub payload: Bytes,
    pub response_topic: Option<String>,
    #[debug(skip)]
    pub correlation_data: Option<Bytes>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "one event lives at a time")]
pub enum Event {
    Publish(RoutePublish),
    /// Outcome of [`Command::ActorInit`].
    InitDone {
        token: PublishToken,
        outcome: InitOutcome,
    },
    /// Outcome of [`Command::RouteOps`].
    RoutesDone {
        token: PublishToken,
        outcome: RoutesOutcome,
    },
}

/// The result of proposing a remote's handshake to the replicated state (W-13).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InitOutcome {
    Accepted {
        need_bootstrap: bool,
    },
    /// The replicated state already has a newer incarnation of this remote actor.
    Stale,
    /// The link was deleted or disabled before the handshake's Raft entry was applied.
    UnknownCluster,
    LinkDisabled,
    /// The remote has reached its limit on the number of actors (K6).
    TooManyActors,
    /// Actors of this remote are already registered under a different authenticated identity.
    HeldByOther,
    NoQuorum,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoutesOutcome {
    /// The batch was applied, except for `invalid` entries, which were not valid topic filters.
    Applied {
        invalid: u32,
    },
    /// The batch was refused: the remote actor's stored incarnation differs from the one in this
    /// connection's handshake (W-16).
    Stale,
    /// The batch was refused: the actor has expired, or its link was disabled or deleted.
    UnknownActor,
    /// The remote has reached its route limit; nothing was applied (K6).
    OverCap,
    NoQuorum,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Propose the handshake to Raft, and report the result with [`Event::InitDone`].
    ActorInit { token: PublishToken, actor: ActorKey, incarnation: u64, principal: Principal },
    /// Propose the route batch to Raft, and report the result with [`Event::RoutesDone`].
    RouteOps { token: PublishToken, actor: ActorKey, incarnation: u64, ops: Vec<RouteOp> },
    /// Record that the actor is alive. This node reports heartbeats to the leader in batches
    /// (W-28).
    Heartbeat { actor: ActorKey, incarnation: u64 },
    /// Publish the handshake response through the broker, with QoS 1 (W-2).
    Answer { topic: String, correlation_data: Bytes, payload: Bytes },
    /// Acknowledge the remote's PUBLISH: PUBACK or PUBREC, nothing for QoS 0.
    Ack { token: PublishToken, code: ReasonCode },
    /// Send DISCONNECT with this code; all further packets of the connection are ignored.
    Disconnect {
        code: ReasonCode,
        cause: String,
        /// Whether the remote has broken the protocol. Otherwise the cause lies in this cluster.
        is_violation: bool,
    },
    /// Count and log an incident, at most once a minute per link and reason.
    Note(Note),
}

/// An incident on an inbound link connection that is logged for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// A handshake was refused; logged as `cluster_link_actor_init_rejected` (O-4).
    InitRejected {
        cluster: String,
        word: String,
        known_as: String,
    },
    /// An unauthorized client tried to act as this remote.
    IdentityMismatch {
        cluster: String,
        holder: Option<Principal>,
    },
    /// A route batch had entries with invalid or forbidden topic filters.
    BadFilters {
        cluster: String,
        count: usize,
    },
    TrailingBytes {
        cluster: String,
        count: usize,
    },
    OverCap {
        cluster: String,
        what: &'static str,
    },
}

/// Identifies a remote's actor. Actor names are unique only within their remote cluster (K4).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ActorKey {
    pub cluster: String,
    pub actor: String,
}
