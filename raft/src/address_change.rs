//! What the leader checks before it records a member's new address.
//!
//! A response from a member does not prove that it is still at its recorded address: a dial map or
//! a forwarded port may redirect that address to the new one. So the leader relies on the address
//! that the responding process advertises.

use std::time::Duration;

use spanmq_membership::{JoinRequest, MembershipRefusal};
use spanmq_port::{NodeId as PortNodeId, Peer, PeerState};

use crate::core::Core;
use crate::types::NodeId;

/// Refuses a member's address change while another process with the same identity responds at a
/// different address.
pub(crate) async fn check_vacated(
    core: &Core,
    request: &JoinRequest,
) -> Result<(), MembershipRefusal> {
    let Some(known) = core.members().remove(&request.node) else { return Ok(()) };
    if request.node == core.me {
        let here = core.info();
        return match request.info == here {
            true => Ok(()),
            false => Err(MembershipRefusal::AnswersElsewhere { name: here.name, addr: here.addr }),
        };
    }
    let Some(peer) = core.pool.get(PortNodeId(request.node)) else { return Ok(()) };
    if known.addr == request.info.addr || known.instance != request.info.instance {
        return Ok(());
    }
    let has_left =
        |state: &PeerState| !state.is_up() || state.advertised() == Some(&request.info.addr);
    match wait_for(core, &peer, has_left).await {
        true => Ok(()),
        false => Err(MembershipRefusal::AnswersElsewhere { name: known.name, addr: known.addr }),
    }
}

/// Returns the member that is recorded at the requested address but advertises a different one, if
/// any. Without this, two members that swapped addresses would block each other's address change.
pub(crate) async fn former_holder(core: &Core, request: &JoinRequest) -> Option<NodeId> {
    let (mut members, wanted) = (core.members(), request.info.addr.as_str());
    members.remove(&request.node)?;
    // A dial map that redirects this address would cut the member off after its move.
    if core.options.dial_map.rewrite(None, None, wanted) != wanted {
        return None;
    }
    let (holder, _) = members.into_iter().find(|(_, member)| member.addr == wanted)?;
    let is_elsewhere = match holder == core.me {
        true => core.info().addr != wanted,
        false => {
            let elsewhere = |state: &PeerState| state.advertised().is_some_and(|at| at != wanted);
            wait_for(core, &core.pool.get(PortNodeId(holder))?, elsewhere).await
        }
    };
    is_elsewhere.then_some(holder)
}

async fn wait_for(core: &Core, peer: &Peer, holds: impl FnMut(&PeerState) -> bool) -> bool {
    tokio::time::timeout(dead_peer_timeout(core), peer.state().wait_for(holds)).await.is_ok()
}

/// How long a connection can appear alive after the peer's machine has died.
pub(crate) fn dead_peer_timeout(core: &Core) -> Duration {
    core.options.port.dead_after + core.options.port.ping_every
}
