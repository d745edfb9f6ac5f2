//! What the leader checks before it records a member's new address.
//!
//! A response from a member does not prove that it is still at its recorded address: a dial map or
//! a forwarded port may redirect that address to the new one. So the leader relies on the address
//! that the responding process advertises.

use spanmq_membership::{JoinRequest, MembershipRefusal};
use spanmq_port::{Peer, PeerState};

use super::Reconfigurer;
use crate::types::NodeId;

impl Reconfigurer {
    /// Refuses a member's address change while another process with the same identity responds at a
    /// different address.
    pub(super) async fn check_vacated(
        &self,
        request: &JoinRequest,
    ) -> Result<(), MembershipRefusal> {
        let Some(known) = self.consensus.members().remove(&request.node) else { return Ok(()) };
        if request.node == self.consensus.me() {
            let here = self.port.info();
            return match request.info == here {
                true => Ok(()),
                false => {
                    Err(MembershipRefusal::AnswersElsewhere { name: here.name, addr: here.addr })
                }
            };
        }
        let Some(peer) = self.port.peer(request.node) else { return Ok(()) };
        if known.addr == request.info.addr || known.instance != request.info.instance {
            return Ok(());
        }
        let has_left =
            |state: &PeerState| !state.is_up() || state.advertised() == Some(&request.info.addr);
        match self.wait_for(&peer, has_left).await {
            true => Ok(()),
            false => {
                Err(MembershipRefusal::AnswersElsewhere { name: known.name, addr: known.addr })
            }
        }
    }

    /// Returns the member that is recorded at the requested address but advertises a different one,
    /// if any. Without this, two members that swapped addresses would block each other's address
    /// change.
    pub(super) async fn former_holder(&self, request: &JoinRequest) -> Option<NodeId> {
        let (mut members, wanted) = (self.consensus.members(), request.info.addr.as_str());
        members.remove(&request.node)?;
        // Do not treat the address as vacated if the dial map (the configured address redirections)
        // redirects it, because the member would be unreachable after moving there.
        if self.options.dial_map.rewrite(None, None, wanted) != wanted {
            return None;
        }
        let (holder, _) = members.into_iter().find(|(_, member)| member.addr == wanted)?;
        let is_elsewhere = match holder == self.consensus.me() {
            true => self.port.info().addr != wanted,
            false => {
                let elsewhere =
                    |state: &PeerState| state.advertised().is_some_and(|at| at != wanted);
                self.wait_for(&self.port.peer(holder)?, elsewhere).await
            }
        };
        is_elsewhere.then_some(holder)
    }

    async fn wait_for(&self, peer: &Peer, holds: impl FnMut(&PeerState) -> bool) -> bool {
        tokio::time::timeout(self.port.dead_peer_timeout(), peer.state().wait_for(holds))
            .await
            .is_ok()
    }
}
