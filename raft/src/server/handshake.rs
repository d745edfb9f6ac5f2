//! Looks up members and join tokens for the cluster port during a handshake.

use std::sync::Arc;

use spanmq_port::{Hello, Known, Membership, NodeId as PortNodeId};
use spanmq_state::joining::TokenRecord;

use crate::lease::HeldLease;
use crate::lease_time::LeaseTime;
use crate::machine::Replica;
use crate::port::KnownMembers;
use crate::types::NodeId;

/// Answers the cluster port's questions about members and join tokens during handshakes.
pub(crate) struct PortMembership {
    pub(crate) known: Arc<KnownMembers>,
    pub(crate) lease: Arc<HeldLease>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) me: NodeId,
}

impl Membership for PortMembership {
    fn is_token_revoked(&self, serial: u32) -> bool {
        TokenRecord::is_void(&self.replica.read(), serial)
    }

    fn known(&self, node: PortNodeId) -> Known {
        self.known.lookup(node.0)
    }

    fn is_current(&self) -> bool {
        let has_lease = self.lease.is_held(LeaseTime::now());
        spanmq_membership::is_current(has_lease, &self.known.voters(), self.me)
    }

    fn sought(&self, by: &Hello) {
        self.known.sought_by(by);
    }
}
