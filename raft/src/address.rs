//! Keeps this member's address up to date in the cluster. A moved data directory brings its node up
//! at a new address. A copied one yields two processes with the same identity, of which only one
//! may run.
//!
//! This is the member's side. The leader decides, in `moves`.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use spanmq_membership::{JoinRequest, NotJoined};
use spanmq_port::{NodeId as PortNodeId, Purpose, RequestError};

use crate::core::{Core, Phase};
use crate::leader::{self, LeaderAnswer, LeaderRequest};
use crate::propose::ProposeError;
use crate::stage::{JoinError, fail};
use crate::types::NodeId;
use crate::{codec, kinds};

/// Interval between checks that the cluster has this node's current address.
const PAUSE: Duration = Duration::from_secs(1);
const ASK_TIMEOUT: Duration = Duration::from_secs(12);

/// Task that re-announces this node's address while it has no leader, and fails the node if another
/// process has announced a newer incarnation of it.
pub(crate) async fn keep_registered(core: Arc<Core>) {
    loop {
        tokio::time::sleep(PAUSE).await;
        if *core.phase.borrow() != Phase::Member {
            continue;
        }
        let run = core.identity.lock().incarnation;
        // The incarnation is not final yet: the initial announcement is still in progress.
        if !core.run.initialized() {
            continue;
        }
        if announced(&core) > run {
            // Another copy has a newer incarnation, so the cluster ignores our writes as stale.
            return fail(&core, &JoinError::OtherCopy);
        }
        if core.leader().is_none() {
            report_address(&core).await;
        }
    }
}

/// The latest incarnation of this node in the replicated state, or 0.
fn announced(core: &Core) -> u64 {
    core.replica.read().cluster().member(core.me).map_or(0, |member| member.incarnation)
}

/// Waits until this node has applied everything committed before the call. The first call also
/// fixes this run's incarnation above any that the cluster knows, because another copy of the data
/// directory may have run.
pub(crate) async fn read_barrier(core: &Arc<Core>) -> Result<u64, ProposeError> {
    let limit = core.options.propose_timeout;
    let answer = leader::ask(core, LeaderRequest::ReadIndex, limit).await;
    let Ok(LeaderAnswer::Index(index)) = answer else { return Err(ProposeError::NoQuorum) };
    if tokio::time::timeout(limit, core.applied(index)).await != Ok(true) {
        return Err(ProposeError::NoQuorum);
    }
    core.run.get_or_init(|| async { assign_incarnation(core) }).await;
    Ok(index)
}

/// Raises this run's incarnation above the last announced one. Returns true if the cluster knows a
/// run that the data directory does not, which means that the directory is an older copy.
fn assign_incarnation(core: &Core) -> bool {
    let next = announced(core) + 1;
    let was_restored = next > core.identity.lock().incarnation;
    let stored =
        core.update_identity(|identity| identity.incarnation = identity.incarnation.max(next));
    if let Err(error) = stored {
        tracing::error!(%error, "the identity file cannot be written");
    }
    let run = core.identity.lock().incarnation;
    core.context.update_identity(|identity| identity.incarnation = run);
    was_restored
}

/// Sends this node's address to the cluster unless it is known to have it. Returns true once the
/// cluster has the address.
///
/// The local log alone does not prove that: another copy of the data directory may have registered
/// a different address since.
pub(crate) async fn report_address(core: &Arc<Core>) -> bool {
    let info = core.info();
    let members = core.members();
    match members.get(&core.me) {
        // A leader that can reach us has our current address.
        Some(known) if *known == info && has_leader(core).await => return true,
        Some(_) => {}
        // The log entry that admits this node has not arrived yet.
        None => return false,
    }
    let request = JoinRequest { node: core.me, info };
    let body = Bytes::from(codec::encode(&request));
    for (id, member) in members.iter().filter(|(id, _)| **id != core.me) {
        match ask(core, *id, &member.addr, &body).await {
            Ok(_) => return true,
            Err(RequestError::Failed { code: kinds::REFUSED, message }) => {
                fail(core, &NotJoined::Refused { reason: message }.into());
                return false;
            }
            Err(error) => {
                tracing::debug!(node = %member.name, %error, "cannot report the new address yet");
            }
        }
    }
    // No other member took the request, or there is none: ask the leader directly.
    leader::ask(core, LeaderRequest::Move(request), core.options.propose_timeout).await.is_ok()
}

/// Sends the address change to one member. It uses a join connection, the only kind that a node
/// suspected of being a copy may open.
async fn ask(core: &Core, id: NodeId, addr: &str, body: &Bytes) -> Result<Bytes, RequestError> {
    let asked = core.pool.ask(addr, Purpose::Join, kinds::MOVED, body.clone(), ASK_TIMEOUT).await;
    match (asked, core.pool.get(PortNodeId(id))) {
        // Older versions accept this request only on query connections.
        (Err(RequestError::UnknownKind { .. }), Some(peer)) => {
            peer.query(kinds::MOVED, body.clone(), ASK_TIMEOUT).await
        }
        (asked, _) => asked.map(|(_, answer)| answer),
    }
}

/// Whether a leader is heard of within the time that an election may take.
async fn has_leader(core: &Core) -> bool {
    core.metrics_until(core.options.election * 2, |now| now.current_leader.is_some()).await
}
