//! Where a member is. A data directory that was moved speaks for its node from another address; one
//! that was copied does so twice, and only one of the two may.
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

/// Between two looks whether the cluster has this node where it is.
const PAUSE: Duration = Duration::from_secs(1);
const ASK_TIMEOUT: Duration = Duration::from_secs(12);

/// Sees to it that the cluster has this node where it is, and takes no other process for it.
pub(crate) async fn hold(core: Arc<Core>) {
    loop {
        tokio::time::sleep(PAUSE).await;
        if *core.phase.borrow() != Phase::Member {
            continue;
        }
        let run = core.identity.lock().incarnation;
        // Before that the announcement goes on.
        if !core.run.initialized() {
            continue;
        }
        if announced(&core) > run {
            // What we say is taken for old.
            return fail(&core, &JoinError::OtherCopy);
        }
        if core.leader().is_none() {
            tell(&core).await;
        }
    }
}

/// The last run of this node that the cluster has heard of.
fn announced(core: &Core) -> u64 {
    core.replica.read().cluster().member(core.me).map_or(0, |member| member.incarnation)
}

/// Waits until all is applied that was committed anywhere before. The first time this run gets its
/// number: behind all that the cluster has heard of, as another copy of the directory may have run.
pub(crate) async fn read_barrier(core: &Arc<Core>) -> Result<u64, ProposeError> {
    let limit = core.options.propose_timeout;
    let answer = leader::ask(core, LeaderRequest::ReadIndex, limit).await;
    let Ok(LeaderAnswer::Index(index)) = answer else { return Err(ProposeError::NoQuorum) };
    if tokio::time::timeout(limit, core.applied(index)).await != Ok(true) {
        return Err(ProposeError::NoQuorum);
    }
    core.run.get_or_init(|| async { number_run(core) }).await;
    Ok(index)
}

/// Returns whether the cluster has heard of a run that the data folder knows nothing of.
fn number_run(core: &Core) -> bool {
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

/// Tells where this node is, if the cluster may not know. True: it does.
///
/// Our own log does not say so: another copy of the directory may have moved since.
pub(crate) async fn tell(core: &Arc<Core>) -> bool {
    let info = core.info();
    let members = core.members();
    match members.get(&core.me) {
        // A leader that reaches us knows where we are.
        Some(known) if *known == info && has_leader(core).await => return true,
        Some(_) => {}
        // Our own admission has not reached us yet.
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
                tracing::debug!(node = %member.name, %error, "the new address is not told yet");
            }
        }
    }
    // Alone there is nobody else to tell.
    leader::ask(core, LeaderRequest::Move(request), core.options.propose_timeout).await.is_ok()
}

/// A node that is taken for a copy may open no other connection than to join.
async fn ask(core: &Core, id: NodeId, addr: &str, body: &Bytes) -> Result<Bytes, RequestError> {
    let asked = core.pool.ask(addr, Purpose::Join, kinds::MOVED, body.clone(), ASK_TIMEOUT).await;
    match (asked, core.pool.get(PortNodeId(id))) {
        // An older version.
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
