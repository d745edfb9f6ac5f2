//! Leases at work: each member asks the leader for its own, the leader keeps account.
//! The decisions are in `lease`.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_port::{NodeId as PortNodeId, RequestError};
use tokio::time::Instant;

use crate::core::LeaderState;
use crate::leader_log;
use crate::{
    codec,
    core::Core,
    kinds,
    lease::{Grantor, LeaseTime, Visibility, held_for},
    types::NodeId,
};

/// The least time between two reports of entries that change no route.
const REPORT_GAP: Duration = Duration::from_millis(20);

/// A member tells how far it has applied, and asks for its lease.
#[derive(Debug, Serialize, Deserialize)]
struct LeaseRequest {
    /// Index of the next entry to be applied.
    applied: u64,
}

/// `None`: catch up first, or the leader does not know a quorum behind it.
#[derive(Debug, Serialize, Deserialize)]
struct LeaseAnswer {
    granted_ms: Option<u64>,
}

/// The leader has stepped down while we waited.
#[derive(Debug)]
pub(crate) struct NotLeader;

/// Follows the leadership: a new account for each new term.
pub(crate) async fn follow_leadership(core: Arc<Core>) {
    let mut standing = core.standing.clone();
    loop {
        let leader_state = standing.borrow_and_update().leads_in;
        {
            let mut known = core.leader_state.lock();
            if known.as_ref().map(|known| known.term) != leader_state {
                *known = leader_state.map(|term| LeaderState { term, grantor: grantor(&core) });
                core.leader_state_changed.notify_waiters();
            }
        }
        if standing.changed().await.is_err() {
            return;
        }
    }
}

/// The account of a leader that was elected just now.
fn grantor(core: &Core) -> Grantor {
    let (now, options) = (LeaseTime::now(), &core.options);
    let mut others = core.known.ids();
    others.extend(core.members().into_keys());
    others.remove(&core.me);
    // Who has left a moment ago may still hold a lease.
    let is_known = others.is_empty() || now.since(core.known.complete_since()) >= options.lease;
    let last = core.metrics.borrow().last_log_index.unwrap_or(0);
    let others = is_known.then_some(others);
    Grantor::new(core.me, now, options.lease, options.lag_max, others).behind(last)
}

/// While we lead, asks a quorum again and again whether we still do.
pub(crate) async fn confirm_leadership(core: Arc<Core>) {
    let pause = core.options.lease / 10;
    loop {
        if core.leader_state.lock().is_some() && core.takes_changes() {
            let sent = LeaseTime::now();
            if leader_log::read_index(&core).await.is_ok() {
                let mut leader_state = core.leader_state.lock();
                if let Some(leader_state) = leader_state.as_mut() {
                    leader_state.grantor.confirm(sent);
                    core.lease.granted(sent, held_for(core.options.lease));
                }
            }
            tokio::time::sleep(pause).await;
        } else {
            // Leadership may have come between the look and the wait.
            let _ = tokio::time::timeout(pause, core.leader_state_changed.notified()).await;
        }
    }
}

/// Asks the leader for our lease: regularly, and whenever we have applied more. Subscribers wait for
/// the word of new routes, so that goes at once; other entries wait for [`REPORT_GAP`].
pub(crate) async fn renew_lease(core: Arc<Core>) {
    let pause = core.options.lease / 10;
    let (mut applied, mut routed) = (core.replica.applied(), core.replica.routed());
    let mut standing = core.standing.clone();
    loop {
        // It moves before `applied` does.
        let next = *routed.borrow_and_update();
        let next = next.max(*applied.borrow_and_update());
        let (leader, asked) = (standing.borrow_and_update().leader, Instant::now());
        #[cfg(feature = "testing")]
        fail::fail_point!("raft::lease");
        if let Some(leader) = leader.filter(|leader| *leader != core.me) {
            ask_for_lease(&core, leader, next).await;
        }
        let applied_more = async {
            if applied.changed().await.is_ok() {
                tokio::time::sleep_until(asked + REPORT_GAP).await;
            }
        };
        tokio::select! {
            biased;
            changed = routed.changed() => if changed.is_err() { return },
            changed = standing.wait_for(|now| now.leader != leader) => if changed.is_err() { return },
            () = applied_more => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

pub(crate) fn lease_request(applied: u64) -> Bytes {
    codec::encode(&LeaseRequest { applied }).into()
}

async fn ask_for_lease(core: &Core, leader: NodeId, applied: u64) {
    let Some(peer) = core.pool.get(PortNodeId(leader)) else { return };
    let request = lease_request(applied);
    let sent = LeaseTime::now();
    let answer = peer.raft(kinds::LEASE, request, core.options.lag_max).await;
    let granted = answer.ok().and_then(|bytes| codec::decode::<LeaseAnswer>(&bytes).ok());
    if let Some(ms) = granted.and_then(|answer| answer.granted_ms) {
        core.lease.granted(sent, Duration::from_millis(ms));
    }
}

/// Members without a lease for longer than a moment; only the leader knows.
pub(crate) fn without_lease(core: &Core) -> Vec<NodeId> {
    let leader_state = core.leader_state.lock();
    let Some(leader_state) = leader_state.as_ref() else { return Vec::new() };
    let (now, after) = (LeaseTime::now(), core.options.gone_after);
    let state = core.replica.read();
    let others = state.cluster().members().map(|member| member.id).filter(|id| *id != core.me);
    others.filter(|id| leader_state.grantor.without_lease(now, *id) >= after).collect()
}

/// The leader's answer to [`ask_for_lease`].
pub(crate) fn answer_lease(core: &Core, from: NodeId, body: &[u8]) -> Result<Bytes, RequestError> {
    let request: LeaseRequest = codec::decode(body)
        .map_err(|error| RequestError::failed(kinds::BAD_BODY, error.to_string()))?;
    let Some(index) = request.applied.checked_sub(1) else {
        return Ok(codec::encode(&LeaseAnswer { granted_ms: None }).into());
    };
    let granted = {
        let mut leader_state = core.leader_state.lock();
        let leader_state = leader_state
            .as_mut()
            .ok_or_else(|| RequestError::failed(kinds::NOT_LEADER, "this node does not lead"))?;
        leader_state.grantor.renew(LeaseTime::now(), from, index)
    };
    core.leader_state_changed.notify_waiters();
    let granted_ms = granted.map(|granted| granted.as_millis() as u64);
    Ok(codec::encode(&LeaseAnswer { granted_ms }).into())
}

/// Waits, on the leader, until the change at `index` is applied on every member with a lease, but
/// for `without`.
pub(crate) async fn await_visible(
    core: &Core,
    index: u64,
    without: Option<NodeId>,
) -> Result<(), NotLeader> {
    let term = core.leader_state.lock().as_ref().map(|leader_state| leader_state.term);
    // It was committed by the leader before us, perhaps, and is still on its way into our view.
    let applied = tokio::time::timeout(core.options.propose_timeout, core.applied(index));
    if applied.await != Ok(true) {
        return Err(NotLeader);
    }
    loop {
        let progress = core.leader_state_changed.notified();
        let visibility = {
            let mut leader_state = core.leader_state.lock();
            let leader_state =
                leader_state.as_mut().filter(|known| Some(known.term) == term).ok_or(NotLeader)?;
            leader_state.grantor.visible(LeaseTime::now(), index, without)
        };
        match visibility {
            Visibility::Yes => return Ok(()),
            Visibility::NotBefore(then) => {
                let wait = then.since(LeaseTime::now()) + Duration::from_millis(1);
                // Progress that comes after the look above is not lost: the notification was
                // asked for before it.
                let _ = tokio::time::timeout(wait, progress).await;
            }
        }
    }
}
