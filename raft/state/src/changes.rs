//! What an apply changed, for those who act on it: operations for the publishers' view, and events
//! for the shell. Every node applies every entry, so every node sees every event.

use std::sync::Arc;

use crate::route_entry::RouteEntry;
use crate::types::Holder;

/// Gathered by [`State::apply`](crate::State::apply); the caller empties it after each apply.
#[derive(Debug, Default)]
pub struct Changes {
    /// For [`ViewWriter::absorb`](crate::view::ViewWriter::absorb), in order.
    pub view: Vec<ViewOp>,
    /// For the shell, in order.
    pub events: Vec<Event>,
}

/// Something a node may have to act on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A client id was claimed. The previous owner closes the connection (0x8E) and, unless
    /// `installed`, keeps the state frozen for the claimant.
    SessionClaimed {
        /// Client id.
        client_id: Arc<str>,
        /// The claimant.
        claim: Holder,
        /// Who was installed before.
        previous: Option<Holder>,
        /// Whether the claim is the owner already.
        installed: bool,
        /// Whether the previous state is needed; if not, its owner deletes it.
        session_present: bool,
    },
    /// The claimant holds the state. The previous owner deletes its copy after a complete
    /// hand-over; after one without owner it owes the new owner its queue.
    SessionInstalled {
        /// Client id.
        client_id: Arc<str>,
        /// Who owns it now.
        owner: Holder,
        /// Who owned it before.
        previous: Holder,
        /// Whether `previous` gave the state itself.
        complete: bool,
    },
    /// A claim was given up: the owner goes on.
    SessionReturned {
        /// Client id.
        client_id: Arc<str>,
        /// Who owns it.
        owner: Holder,
    },
    /// The session is over; whoever holds state of it deletes that.
    SessionEnded {
        /// Client id.
        client_id: Arc<str>,
        /// The last owner.
        owner: Holder,
    },
    /// A persistent session's subscriptions changed (`ps-routes-v1`, W-12). The present
    /// set is in the state.
    PersistentSubscribed {
        /// Client id.
        client_id: Arc<str>,
        /// The filter.
        filter: Arc<str>,
        /// Whether it is there now.
        present: bool,
    },
    /// The actors or the hold of a remote changed.
    Remote {
        /// The remote.
        peer: Arc<str>,
    },
    /// A ban may have been added, changed or deleted.
    Ban {
        /// The name of its record.
        name: Arc<str>,
    },
    /// Members, settings or homes may have changed.
    Cluster,
}

/// One change of the view, made by `State::apply`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ViewOp {
    /// Who wants a filter inside the cluster; none = nobody.
    Route {
        /// The filter.
        filter: Arc<str>,
        /// The whole entry.
        entry: Option<Arc<RouteEntry>>,
    },
    /// A remote wants a filter, or no more.
    Learnt {
        /// The filter.
        filter: Arc<str>,
        /// The remote's number.
        slot: u16,
        /// Whether it wants it.
        present: bool,
    },
    /// A remote has this number; its routes count or not (disabled link).
    Link {
        /// The number.
        slot: u16,
        /// The link's name.
        name: Arc<str>,
        /// Whether messages go there.
        matched: bool,
    },
    /// The number is free again; its filters were removed before.
    LinkGone {
        /// The number.
        slot: u16,
    },
}
