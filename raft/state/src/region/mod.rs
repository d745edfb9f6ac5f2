//! What a cluster stores so that devices can change region (decision 81). `sessions/stamps.rs` orders
//! their connections, and `access/copies.rs` keeps the copies of another region's logins.

pub mod logins;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::logins::LoginSource;
use crate::types::Millis;

/// A region's report of a client's latest connection there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionClaim {
    pub client_id: Arc<str>,
    /// The authenticated identity. Clients with different ones are different devices.
    pub principal: Arc<str>,
    /// Orders the client's connections in all regions. 0 if the connection has no stamp.
    pub stamp: Millis,
    /// The stamp of the last connection that asked for a clean start, or 0.
    pub clean_stamp: Millis,
    /// Whether the sender's directory shows that the connection is over. In a stored stamp, it is set
    /// only once the client has neither a session nor a will.
    pub has_ended: bool,
}

/// Why a selected client's session is claimed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Arrival {
    /// The client has connected without asking for a clean start.
    Resuming,
    /// The client has asked for a clean start, which also ends its sessions in other regions.
    Clean,
    /// An open connection is registered again. It keeps its stamp.
    Again,
}

/// The result of the commands for claims and for copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionReply {
    Claims {
        /// This region's connections that are later than the claimed ones.
        later: Vec<RegionClaim>,
        /// The first client ID that belongs to another identity here.
        collision: Option<Arc<str>>,
    },
    Copied {
        /// The number of new records that did not fit.
        omitted: u32,
    },
    /// Nothing was copied, because this stored source does not admit the command's.
    Refused(LoginSource),
}

/// The stamp of a selected client's latest connection to this cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionStamp {
    pub claim: RegionClaim,
    /// Set once the client has connected to another region.
    pub departure: Option<Departure>,
}

/// A client's later connection to another region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    pub region: Arc<str>,
    /// The stamp of that connection, which is close to its time.
    pub stamp: Millis,
    /// Whether the client has asked for a clean start there, which ends its session here.
    pub ends_session: bool,
}
