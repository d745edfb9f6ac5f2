//! Commands for the actors and routes that remote clusters announce over links.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::{Incarnation, Millis};

/// One incarnation of one actor of a remote cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ActorRef {
    /// The actor's name, scoped to its remote cluster (K4).
    pub actor: Arc<str>,
    /// The actor's incarnation.
    pub incarnation: Incarnation,
}

/// One route operation from a remote's actor (W-15).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemoteOp {
    /// Adds a route for the actor; a no-op if the actor already has it.
    Add {
        /// The topic filter that the remote wants.
        filter: Arc<str>,
        /// The route ID: an opaque name for the route's source (docs/dev/link-protocol.md#routes).
        id: Arc<str>,
    },
    /// Removes a route of the actor; a no-op if the actor does not have it.
    Delete {
        /// The topic filter of the route.
        filter: Arc<str>,
        /// The route ID, as given when the route was added.
        id: Arc<str>,
    },
}

/// A change to a remote's actors or learnt routes. `peer` is the remote cluster's name, which is
/// also the name of its link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemoteCommand {
    /// Registers an actor after its handshake (W-13, W-21).
    ActorInit {
        /// The remote cluster's name.
        peer: Arc<str>,
        /// The actor's name.
        actor: Arc<str>,
        /// The actor's incarnation.
        incarnation: Incarnation,
        /// The time of the handshake by the proposer's clock; for display only.
        at_ms: Millis,
    },
    /// Applies a batch of route operations from an actor (W-16).
    RouteOps {
        /// The remote cluster's name.
        peer: Arc<str>,
        /// The actor's name.
        actor: Arc<str>,
        /// The incarnation from the handshake of the actor's connection.
        incarnation: Incarnation,
        /// The operations, applied in order.
        ops: Vec<RemoteOp>,
    },
    /// Removes the routes of an actor's earlier incarnations that it has not announced again.
    /// Proposed once the actor has stopped sending its initial full route set.
    Sweep {
        /// The remote cluster's name.
        peer: Arc<str>,
        /// The actor's name.
        actor: Arc<str>,
        /// The incarnation whose bootstrap has ended.
        incarnation: Incarnation,
    },
    /// Records the remote actors' heartbeats that the leader has collected. If `Hold` had marked
    /// the remote's routes as stale, they count as current again.
    ActorsSeen {
        /// The remote cluster's name.
        peer: Arc<str>,
        /// The actors that sent a heartbeat.
        actors: Vec<ActorRef>,
        /// The time of the heartbeats, by the leader's clock.
        at_ms: Millis,
    },
    /// Removes actors that were silent past their TTL while others of the same remote are alive,
    /// together with their routes. An actor whose stored incarnation differs is skipped.
    Expire {
        /// The remote cluster's name.
        peer: Arc<str>,
        /// The actors to remove.
        actors: Vec<ActorRef>,
    },
    /// All actors of the remote are silent: keep the routes, marked stale.
    Hold {
        /// The remote cluster's name.
        peer: Arc<str>,
        /// Since when all actors have been silent, by the leader's clock.
        since_ms: Millis,
    },
    /// Removes all actors and routes of the remote, after `links.route_hold` has passed or on an
    /// operator's request.
    PeerForget {
        /// The remote cluster's name.
        peer: Arc<str>,
    },
    /// Like `ActorInit`, but refused while another authenticated identity has live actors for this
    /// remote.
    ActorInitBy {
        /// The remote cluster's name.
        peer: Arc<str>,
        /// The actor's name.
        actor: Arc<str>,
        /// The actor's incarnation.
        incarnation: Incarnation,
        /// The time of the handshake by the proposer's clock; for display only.
        at_ms: Millis,
        /// The authenticated identity of the actor's connection, as text.
        principal: Arc<str>,
    },
}

/// The result of a [`RemoteCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemoteReply {
    /// Handshake accepted.
    Accepted {
        /// Whether the actor must send its full route set, because this incarnation is new (W-13).
        need_bootstrap: bool,
        /// Whether routes of the actor's earlier incarnation are still stored. They stay until a
        /// `Sweep` command removes those that the actor has not announced again.
        sweep_pending: bool,
    },
    /// No link of that name: `unknown_cluster` (W-21).
    UnknownCluster,
    /// The link is disabled: `cluster_link_disabled` (W-21).
    LinkDisabled,
    /// The actor is unknown, or its incarnation conflicts with the stored one (W-13, W-16, W-25).
    ProtocolError {
        /// The stored incarnation, if the actor is known.
        stored: Option<Incarnation>,
    },
    /// The remote already has the maximum number of actors (K6).
    TooManyActors { limit: u32 },
    /// The batch would exceed the route limit; none of it was applied (K6).
    TooManyRoutes { limit: u64 },
    /// The command was applied.
    Done {
        /// Number of (filter, ID) routes that were created.
        added: u32,
        /// Number of (filter, ID) routes that were removed.
        removed: u32,
        /// Number of operations skipped because of an invalid topic filter.
        invalid: u32,
    },
    /// No such remote, actor or incarnation; nothing changed.
    Unknown,
    /// Another authenticated identity has live actors for this remote.
    HeldBy {
        /// The authenticated identity that is currently connected as the remote.
        principal: Arc<str>,
    },
}
