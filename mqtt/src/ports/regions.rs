//! The port through which the broker learns about clients that may change region (decision 81).

use std::sync::Arc;

use spanmq_session::RegionRank;
use spanmq_state::{Epoch, Millis, Stamp};

use super::BoxFuture;

/// What becomes of a will that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WillFate {
    Publish,
    /// Its client has connected to this cluster again, and that connection waits for it.
    Returned,
    /// Its client has connected to another region since.
    Drop,
    /// Its client may have connected to another region, so a retained will gets an early date.
    Backdate {
        /// When its connection began, by the cluster clock.
        connected_ms: Millis,
        /// Whether all regions have just answered that they know no later connection.
        is_confirmed: bool,
    },
}

/// The result of [`Regions::check_will`].
pub enum WillCheck {
    Done(WillFate),
    /// Other regions are being asked. It ends at once if the client connects to this cluster.
    Pending(BoxFuture<WillFate>),
}

/// The defaults are those of a cluster without regions.
pub trait Regions: Send + Sync + 'static {
    /// Whether a link's `region.clients` selects this client.
    fn selects(&self, _client_id: &str) -> bool {
        false
    }

    /// This cluster's position among the regions whose links select this client.
    fn rank(&self, _client_id: &str) -> RegionRank {
        RegionRank::ONLY
    }

    /// Whether retained sync has copied this value from another region, without the ID of its author.
    fn is_synced(&self, _value: &Stamp) -> bool {
        false
    }

    /// The stamp for a selected client that connects now.
    fn next_stamp(&self) -> Millis {
        0
    }

    /// Decides about the will of the connection `epoch`, which is due.
    fn check_will(&self, _client_id: &Arc<str>, _epoch: Epoch) -> WillCheck {
        WillCheck::Done(WillFate::Publish)
    }

    /// Whether the inherited wills of this client must wait, because this node has just started and
    /// has not reached the other regions yet.
    fn is_awaited(&self, _client_id: &str) -> bool {
        false
    }
}

pub(super) struct NoRegions;

impl Regions for NoRegions {}
