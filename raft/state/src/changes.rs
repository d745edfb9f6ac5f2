//! The effects of applying a log entry: operations for the routing view, and events for the I/O
//! layer. Every node applies every entry, so every node sees every event.

use std::sync::Arc;

use crate::payload::MovablePayload;
use crate::route_entry::RouteEntry;
use crate::types::{Holder, Millis, Revision};

/// The effects collected by [`State::apply`](crate::State::apply). The caller drains them after
/// each apply.
#[derive(Debug, Default)]
pub struct Changes {
    /// Updates of the routing view, in order, for
    /// [`ViewWriter::absorb`](crate::view::ViewWriter::absorb).
    pub view: Vec<ViewOp>,
    /// Events for the node's I/O layer, in order.
    pub events: Vec<Event>,
    /// New retained payloads that the node may move to disk.
    pub payloads: Vec<MovablePayload>,
    /// The newest date of this cluster's clock that was stored, or 0.
    pub newest_date_ms: Millis,
}

/// A state change that a node may have to act on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A client ID was claimed. If `installed` is set, the previous owner closes its connection
    /// (reason 0x8E).
    SessionClaimed {
        client_id: Arc<str>,
        /// The claiming node and its epoch.
        claim: Holder,
        /// The owner before this claim, if the session existed.
        previous: Option<Holder>,
        /// Whether the claimant is the owner. False only for a [hand-over](crate::old_forms).
        installed: bool,
    },
    /// The session has ended. Any node that has state for it deletes that state.
    SessionEnded {
        client_id: Arc<str>,
        /// The last owner.
        owner: Holder,
    },
    /// The connection of a client that a region selects has got its stamp.
    Stamped(crate::region::RegionClaim),
    /// A client has connected to another region. The primary of its home closes its connection here.
    Departed { client_id: Arc<str>, owner: Holder, departure: crate::region::Departure },
    /// A persistent session added or removed a subscription (`ps-routes-v1`, W-12). The full
    /// current set is in the state.
    PersistentSubscribed {
        client_id: Arc<str>,
        filter: Arc<str>,
        /// True if the subscription was added or resumed, false if it was removed or suspended.
        present: bool,
    },
    /// The route of a filter has changed. The node makes this event from [`ViewOp::Route`], and only
    /// while somebody listens for it.
    Route { filter: Arc<str> },
    /// A remote cluster's actors changed, or all of them went silent or were heard from again.
    Remote {
        /// The remote cluster's name.
        peer: Arc<str>,
    },
    /// An MQTT user may have been added, changed or deleted.
    User {
        /// The name of the user's access record.
        name: Arc<str>,
    },
    /// A built-in user may have been removed, or may no longer be a superuser.
    Revoked { user: Arc<str> },
    /// A ban may have been added, changed or deleted.
    Ban {
        /// The name of the ban's access record.
        name: Arc<str>,
    },
    /// Access rules may have been added, changed or deleted.
    Rules {
        /// The name of their access record.
        name: Arc<str>,
    },
    /// A retained message was written or deleted, or such a write was superseded.
    Retained(StoredWrite),
    /// Members, settings or homes may have changed.
    Cluster,
}

/// The effect of a retained write on its topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredWrite {
    pub topic: Arc<str>,
    /// The date of the topic's value after this write.
    pub at_ms: Millis,
    /// The Raft index of the write.
    pub revision: Revision,
    /// Whether two writes came out of order, so that a subscriber may have the wrong one.
    pub is_contested: bool,
    /// Whether the write took effect although a linked cluster may have a newer value: it is backdated,
    /// or a link has delivered it after a later write of its client.
    pub needs_comparison: bool,
    /// Whether it was [fetched](crate::Stamp::is_fetched) from a remote.
    pub is_fetched: bool,
}

/// Which of the messages that match a filter a remote wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    Retained,
    All,
}

/// One update of the routing view, produced by `State::apply`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ViewOp {
    /// Sets the nodes and shared groups of this cluster that subscribe to a filter.
    Route {
        filter: Arc<str>,
        /// The filter's complete new entry; `None` if no subscriber is left.
        entry: Option<Arc<RouteEntry>>,
    },
    /// A remote cluster added, changed or removed its interest in a filter.
    Learnt {
        filter: Arc<str>,
        /// The number that identifies the remote's link in the view.
        slot: u16,
        /// `None` if the remote no longer wants the filter.
        wanted: Option<Wanted>,
    },
    /// Assigns a link its number in the view, and sets whether messages are routed to it.
    Link {
        slot: u16,
        /// The link's name.
        name: Arc<str>,
        /// Whether messages are routed to the link; false while it is disabled.
        matched: bool,
    },
    /// Frees a deleted link's number in the view. Earlier operations have removed its filters.
    LinkGone { slot: u16 },
}
