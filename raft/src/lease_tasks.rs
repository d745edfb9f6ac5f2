//! The lease tasks: each member renews its lease with the leader, and the leader tracks the grants.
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

/// Minimum interval between progress reports to the leader for entries that change no route.
const REPORT_GAP: Duration = Duration::from_millis(20);

/// A member's lease renewal request, which also reports its applied index.
#[derive(Debug, Serialize, Deserialize)]
struct LeaseRequest {
    /// Index of the next entry to be applied.
    applied: u64,
}

/// The leader's response to a lease request. `None` means denied: the member must catch up first,
/// or no quorum has confirmed the leader recently.
#[derive(Debug, Serialize, Deserialize)]
struct LeaseAnswer {
    granted_ms: Option<u64>,
}

/// This node lost its leadership during the wait.
#[derive(Debug)]
pub(crate) struct NotLeader;

/// Task that resets the leader's lease state whenever this node gains or loses leadership.
pub(crate) async fn follow_leadership(core: Arc<Core>) {
    let mut topology = core.topology.clone();
    loop {
        let leader_state = topology.borrow_and_update().leads_in;
        {
            let mut known = core.leader_state.lock();
            if known.as_ref().map(|known| known.term) != leader_state {
                *known = leader_state.map(|term| LeaderState { term, grantor: grantor(&core) });
                core.leader_state_changed.notify_waiters();
            }
        }
        if topology.changed().await.is_err() {
            return;
        }
    }
}

/// Creates the lease state for a newly elected leader.
fn grantor(core: &Core) -> Grantor {
    let (now, options) = (LeaseTime::now(), &core.options);
    let mut others = core.known.ids();
    others.extend(core.members().into_keys());
    others.remove(&core.me);
    // A recently removed member may still hold a lease, so the set of holders may be unknown.
    let is_known = others.is_empty() || now.since(core.known.complete_since()) >= options.lease;
    let last = core.metrics.borrow().last_log_index.unwrap_or(0);
    let others = is_known.then_some(others);
    Grantor::new(core.me, now, options.lease, options.lag_max, others).requiring_applied(last)
}

/// Task that periodically confirms this node's leadership with a quorum, and renews its own lease.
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
            // Use a timeout: the node may have become leader between the check above and this wait.
            let _ = tokio::time::timeout(pause, core.leader_state_changed.notified()).await;
        }
    }
}

/// Task that renews this node's lease with the leader, periodically and whenever it has applied
/// more entries. Route changes are reported immediately, because subscribers wait for them; other
/// entries wait for [`REPORT_GAP`].
pub(crate) async fn renew_lease(core: Arc<Core>) {
    let pause = core.options.lease / 10;
    let (mut applied, mut routed) = (core.replica.applied(), core.replica.routed());
    let mut topology = core.topology.clone();
    loop {
        // `routed` is updated before `applied`, so take the maximum of both.
        let next = *routed.borrow_and_update();
        let next = next.max(*applied.borrow_and_update());
        let (leader, asked) = (topology.borrow_and_update().leader, Instant::now());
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
            changed = topology.wait_for(|now| now.leader != leader) => if changed.is_err() { return },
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

/// Members that have been without a lease for at least `gone_after`. Empty except on the leader.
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
        let leader_state = leader_state.as_mut().ok_or_else(|| {
            RequestError::failed(kinds::NOT_LEADER, "this node is not the leader")
        })?;
        leader_state.grantor.renew(LeaseTime::now(), from, index)
    };
    core.leader_state_changed.notify_waiters();
    let granted_ms = granted.map(|granted| granted.as_millis() as u64);
    Ok(codec::encode(&LeaseAnswer { granted_ms }).into())
}

/// On the leader, waits until every lease holder has applied the change at `index`. The member
/// `without` is skipped once it is silent.
pub(crate) async fn await_visible(
    core: &Core,
    index: u64,
    without: Option<NodeId>,
) -> Result<(), NotLeader> {
    let term = core.leader_state.lock().as_ref().map(|leader_state| leader_state.term);
    // The previous leader may have committed the change, so it may not be applied here yet.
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
                // Progress reported after the check above is not missed, because `progress` was
                // created before the check.
                let _ = tokio::time::timeout(wait, progress).await;
            }
        }
    }
}
