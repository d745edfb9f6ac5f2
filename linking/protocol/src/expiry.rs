//! Expiry of a remote's replication actors and their routes (W-14).
//!
//! Runs on the leader, using the monotonic time at which packets were received. Decides which
//! actors expire, when the old routes of a restarted actor are removed ("swept"), and when the
//! routes of a completely silent remote are kept as stale ("held"). The replicated state machine
//! applies these decisions.

mod machine;
#[cfg(test)]
mod tests;

pub use machine::Expiry;

use crate::upstream::ActorKey;
use std::time::Duration;

/// An actor may expire after this long without a heartbeat or route batch.
pub const ACTOR_TTL: Duration = Duration::from_secs(30);
/// Default of `links.gc_interval`: the interval between two expiry checks.
pub const GC_INTERVAL: Duration = Duration::from_secs(1);
/// A live actor's route bootstrap counts as finished after this long without a batch.
pub const BOOTSTRAP_QUIET: Duration = Duration::from_secs(10);
/// A received route batch that has not been applied after this long is assumed lost.
pub(crate) const SWEEP_WAIT_MAX: Duration = Duration::from_secs(30);
/// A remote actor's initial full set of routes counts as complete early if the actor sends a
/// heartbeat at least this long after its last route batch.
pub const BATCH_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpirySettings {
    pub ttl: Duration,
    /// How long to keep the routes of a completely silent remote. Default: as long as its link
    /// exists. Zero: expire each actor by its TTL alone, as EMQX does.
    pub route_hold: Duration,
    /// Minimum interval between two expiry checks; ticks in between do nothing.
    pub gc_interval: Duration,
}

impl Default for ExpirySettings {
    fn default() -> Self {
        ExpirySettings { ttl: ACTOR_TTL, route_hold: Duration::MAX, gc_interval: GC_INTERVAL }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// This node has become the leader. `actors` are the stored actors, each of which gets a fresh
    /// TTL. Those marked `sweeping` still have routes of an older incarnation.
    Lead {
        actors: Vec<StoredActor>,
        /// The silent remotes whose routes are currently kept as stale.
        held: Vec<String>,
    },
    /// Another node is the leader, so this node expires nothing.
    Follow,
    /// A remote actor's handshake was applied to the replicated state. `replaced` is true if the
    /// routes of its previous incarnation were marked for removal once it has sent its full set of
    /// routes.
    Init {
        actor: ActorKey,
        incarnation: u64,
        replaced: bool,
    },
    /// A route batch of this remote actor was received. The caller must also report `BatchApplied`
    /// once the batch is applied (see [`Expiry`]).
    BatchReceived {
        actor: ActorKey,
        incarnation: u64,
    },
    BatchApplied {
        actor: ActorKey,
        incarnation: u64,
    },
    /// A heartbeat was received, here or at another node.
    Heartbeat {
        actor: ActorKey,
        incarnation: u64,
    },
    /// The remote actor was removed from the replicated state for a reason other than expiry.
    ActorRemoved(ActorKey),

    Tick,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredActor {
    pub actor: ActorKey,
    pub incarnation: u64,
    pub sweeping: bool,
    /// Timestamp of the remote actor's latest handshake. It changes even if the incarnation stays
    /// the same.
    pub seen_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Remove the remote actor and its routes, but not those of other actors, if `incarnation` is
    /// still the stored one.
    Expire { actor: ActorKey, incarnation: u64 },
    /// Remove the routes that older incarnations of this actor added and this one did not.
    Sweep { actor: ActorKey, incarnation: u64 },
    /// All actors of the remote are silent: keep its routes, but mark them as stale.
    Hold { cluster: String },
    /// An actor of a silent remote is alive again: the remote's routes are no longer stale.
    Release { actor: ActorKey, incarnation: u64 },
    /// The remote has been silent for `route_hold`: remove all its actors and routes.
    Forget { cluster: String },
}
