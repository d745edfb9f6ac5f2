//! Leases: each member renews its lease with the leader. The leader tracks the grants and removes
//! the routes of members whose lease has expired. The decisions are in `rules`. The renewals also
//! distribute the cluster clock (`clock`).

mod clock;
mod route_gc;
mod rules;

use std::sync::atomic::{AtomicBool, Ordering};
use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spanmq_clock::{Source, Steps};
use spanmq_port::RequestError;
use spanmq_state::{Incarnation, Millis};
use tokio::sync::Notify;

use crate::consensus::Consensus;
use crate::identity::Identity;
use crate::leader::{Leadership, not_leader};
use crate::lease_time::LeaseTime;
use crate::options::RaftOptions;
use crate::port::ClusterPort;
use crate::types::NodeId;
use crate::{codec, kinds};
use clock::{Clock, Report};
use rules::{Grantor, Visibility, held_for};

pub use rules::HeldLease;

/// A member's lease renewal request, which also reports its applied index.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeaseRequest {
    /// Index of the next entry to be applied.
    applied: u64,
    incarnation: Incarnation,
    /// The member's copy of the cluster clock, if a leader has set it.
    date_ms: Option<Millis>,
}

/// The leader's response to a lease request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeaseAnswer {
    /// `None` means denied: the member must catch up first, or no quorum has confirmed the leader
    /// recently.
    granted_ms: Option<u64>,
    clock: Report,
    /// The [`Steps`] of the leader's clock.
    steps: Vec<u64>,
}

/// This node lost its leadership while waiting for the lease holders to apply a change.
#[derive(Debug)]
pub(crate) struct NotLeader;

/// The lease bookkeeping that the leader keeps for one Raft term.
struct LeaderState {
    term: u64,
    grantor: Grantor,
}

/// This node's lease and, while it leads, the leases that it has granted.
pub(crate) struct Leases {
    options: Arc<RaftOptions>,
    consensus: Arc<Consensus>,
    port: Arc<ClusterPort>,
    leadership: Arc<Leadership>,
    identity: Arc<Identity>,
    held: Arc<HeldLease>,
    /// Whether this node asks for no lease, so that nothing waits for it.
    is_given_up: AtomicBool,
    clock: Mutex<Clock>,
    /// Whether the cluster clock has set the expiry clock since the start.
    is_clock_set: AtomicBool,
    /// Notified when the expiry clock jumps forwards.
    pub(crate) clock_stepped: Notify,
    started_at: LeaseTime,
    /// The newest date that this node had stored when it started, if any.
    date_at_start_ms: Option<Millis>,
    leader_state: Mutex<Option<LeaderState>>,
    /// Notified when a member reports its applied index, or when leadership changes.
    leader_state_changed: Notify,
}

impl Leases {
    pub(crate) fn new(
        options: &Arc<RaftOptions>,
        consensus: &Arc<Consensus>,
        port: &Arc<ClusterPort>,
        leadership: &Arc<Leadership>,
        identity: &Arc<Identity>,
        held: Arc<HeldLease>,
    ) -> Self {
        Self {
            options: options.clone(),
            consensus: consensus.clone(),
            port: port.clone(),
            leadership: leadership.clone(),
            identity: identity.clone(),
            held,
            is_given_up: AtomicBool::new(false),
            clock: Mutex::new(Clock::new(LeaseTime::now(), spanmq_clock::wall_ms())),
            is_clock_set: AtomicBool::new(false),
            clock_stepped: Notify::new(),
            started_at: LeaseTime::now(),
            date_at_start_ms: Some(consensus.replica().newest_date_ms()).filter(|it| *it > 0),
            leader_state: Mutex::new(None),
            leader_state_changed: Notify::new(),
        }
    }

    /// This node's own lease.
    pub(crate) fn held(&self) -> &Arc<HeldLease> {
        &self.held
    }

    /// Stops or resumes asking the leader for a lease.
    pub(crate) fn give_up(&self, is_given_up: bool) {
        self.is_given_up.store(is_given_up, Ordering::Relaxed);
    }

    /// Whether this node leads, and another member has stopped asking it for a lease.
    pub(crate) fn has_silent_member(&self) -> bool {
        let (members, me, now) = (self.consensus.members(), self.consensus.me(), LeaseTime::now());
        let is_silent = |it: &LeaderState, id| id != me && it.grantor.is_silent(now, id);
        let leader_state = self.leader_state.lock();
        leader_state.as_ref().is_some_and(|it| members.into_keys().any(|id| is_silent(it, id)))
    }

    /// The current date by the cluster clock.
    pub(crate) fn date_ms(&self) -> Millis {
        let mut clock = self.clock.lock();
        let now = LeaseTime::now();
        clock.advance_to(now, self.consensus.replica().newest_date_ms());
        clock.date_ms(now)
    }

    /// The date of the last lease that `node` had before it failed; for this node, before it started.
    /// If no leader remembers it, this is the newest date that this node had stored when it started.
    pub(crate) fn last_lease_ms(&self, node: NodeId) -> Option<Millis> {
        let clock = self.clock.lock();
        match node == self.consensus.me() {
            true => clock.lease_before_return_ms(node),
            false => clock.last_lease_ms(LeaseTime::now(), node),
        }
        .or(self.date_at_start_ms)
    }

    pub(crate) fn predates_start(&self, date_ms: Millis) -> bool {
        let uptime_ms = LeaseTime::now().since(self.started_at).as_millis() as Millis;
        spanmq_clock::corrected_ms(date_ms) <= self.date_ms().saturating_sub(uptime_ms)
    }

    /// Sets the cluster clock by this leader's wall clock.
    fn lead_clock(&self) {
        let (members, mut clock) = (self.consensus.members(), self.clock.lock());
        let now = LeaseTime::now();
        clock.advance_to(now, self.consensus.replica().newest_date_ms());
        clock.lead(now, spanmq_clock::wall_ms());
        let source = if members.len() > 1 { Source::Leading } else { Source::Alone };
        self.set_expiry_clock(&clock, now, source);
        clock.heard(now, self.consensus.me(), self.identity.incarnation());
        clock.keep_members(|node| members.contains_key(&node));
    }

    fn set_expiry_clock(&self, clock: &Clock, now: LeaseTime, source: Source) {
        if let Some(ms) = spanmq_clock::follow(clock.date_ms(now), clock.wall_ms(now), source) {
            let seconds = ms / 1_000;
            tracing::info!(
                seconds,
                "the clock has jumped forwards; running deadlines keep their time"
            );
            self.clock_stepped.notify_one();
        }
        self.is_clock_set.store(true, Ordering::Release);
    }

    /// Whether the expiry clock still shows what this machine believed at the start.
    pub(crate) fn awaits_clock(&self) -> bool {
        !self.is_clock_set.load(Ordering::Acquire)
    }

    /// The pause between two renewals. A start waits for the first, so that is repeated sooner.
    fn renewal_pause(&self) -> Duration {
        self.options.lease / if self.awaits_clock() { 100 } else { 10 }
    }

    /// Task that resets the leader's lease state whenever this node gains or loses leadership.
    pub(crate) async fn follow_leadership(&self) {
        let mut topology = self.consensus.watch_topology();
        loop {
            let leader_state = topology.borrow_and_update().leads_in;
            {
                let mut known = self.leader_state.lock();
                if known.as_ref().map(|known| known.term) != leader_state {
                    *known = leader_state.map(|term| LeaderState { term, grantor: self.grantor() });
                    self.leader_state_changed.notify_waiters();
                }
            }
            if topology.changed().await.is_err() {
                return;
            }
        }
    }

    /// Creates the lease state for a newly elected leader.
    fn grantor(&self) -> Grantor {
        let (now, options) = (LeaseTime::now(), &self.options);
        let mut others = self.port.known().ids();
        others.extend(self.consensus.members().into_keys());
        others.remove(&self.consensus.me());
        // Treat the set of lease holders as known only if there are no other nodes, or the list of
        // nodes has been complete for a whole lease period. Before that, a removed member that is
        // missing from the list may still hold a lease.
        let is_known =
            others.is_empty() || now.since(self.port.known().complete_since()) >= options.lease;
        let last = self.consensus.metrics().last_log_index.unwrap_or(0);
        let others = is_known.then_some(others);
        Grantor::new(self.consensus.me(), now, options.lease, options.lag_max, others)
            .requiring_applied(last)
    }

    /// Task that periodically confirms this node's leadership with a quorum, and renews its own
    /// lease.
    pub(crate) async fn confirm_leadership(&self) {
        loop {
            if self.leader_state.lock().is_some() && self.leadership.takes_changes() {
                let sent = LeaseTime::now();
                if self.leadership.read_index().await.is_ok() {
                    self.lead_clock();
                    let mut leader_state = self.leader_state.lock();
                    if let Some(leader_state) = leader_state.as_mut() {
                        leader_state.grantor.confirm(sent);
                        self.held.granted(sent, held_for(self.options.lease));
                    }
                }
                tokio::time::sleep(self.renewal_pause()).await;
            } else {
                // Wait for a leadership change, but with a timeout: the notification is missed if
                // the node became leader between the check above and this wait.
                let pause = self.renewal_pause();
                let _ = tokio::time::timeout(pause, self.leader_state_changed.notified()).await;
            }
        }
    }

    /// Task that renews this node's lease with the leader, which also reports what it has applied.
    /// Changes of routes and configuration are reported at once, because others wait for them.
    pub(crate) async fn renew_lease(&self) {
        let replica = self.consensus.replica();
        let (mut configured, mut routed) = (replica.configured(), replica.routed());
        let mut topology = self.consensus.watch_topology();
        loop {
            // Report the next log index to apply. Take the largest counter, because the other
            // two are updated before the applied index.
            let next = *routed.borrow_and_update();
            let next = next.max(*configured.borrow_and_update());
            let next = next.max(replica.next_index());
            let leader = topology.borrow_and_update().leader;
            #[cfg(feature = "testing")]
            fail::fail_point!("raft::lease");
            if let Some(leader) = leader.filter(|leader| *leader != self.consensus.me())
                && !self.is_given_up.load(Ordering::Relaxed)
            {
                self.ask_for_lease(leader, next).await;
            }
            tokio::select! {
                biased;
                changed = routed.changed() => if changed.is_err() { return },
                changed = topology.wait_for(|now| now.leader != leader) => if changed.is_err() {
                    return;
                },
                Ok(()) = configured.changed() => {}
                () = tokio::time::sleep(self.renewal_pause()) => {}
            }
        }
    }

    async fn ask_for_lease(&self, leader: NodeId, applied: u64) {
        #[cfg(feature = "testing")]
        fail::fail_point!("raft::lease_request", |_| ());
        let Some(peer) = self.port.peer(leader) else { return };
        let (sent, limit) = (LeaseTime::now(), self.options.lag_max);
        let date_ms = self.clock.lock().shared_date_ms(sent);
        let request = LeaseRequest { applied, incarnation: self.identity.incarnation(), date_ms };
        let answer = peer.raft(kinds::LEASE, codec::encode(&request).into(), limit).await;
        let answer = answer.ok().and_then(|bytes| codec::decode(&bytes).ok());
        let Some(LeaseAnswer { granted_ms, clock, steps }) = answer else { return };
        {
            let (mut own, now) = (self.clock.lock(), LeaseTime::now());
            own.follow(sent, now, clock);
            self.set_expiry_clock(&own, now, Source::Leader(Steps::from_numbers(&steps)));
        }
        if let Some(ms) = granted_ms {
            self.held.granted(sent, Duration::from_millis(ms));
        }
    }

    /// Members whose lease expired at least `RaftOptions::gone_after` ago. Empty except on the
    /// leader.
    pub(crate) fn without_lease(&self) -> Vec<NodeId> {
        let leader_state = self.leader_state.lock();
        let Some(leader_state) = leader_state.as_ref() else { return Vec::new() };
        let (now, after) = (LeaseTime::now(), self.options.gone_after);
        let (state, me) = (self.consensus.state(), self.consensus.me());
        let others = state.cluster().members().map(|member| member.id).filter(|id| *id != me);
        others.filter(|id| leader_state.grantor.without_lease(now, *id) >= after).collect()
    }

    /// The leader's answer to [`Self::ask_for_lease`]. Notes that both nodes are alive.
    pub(crate) fn answer_lease(
        &self,
        from: NodeId,
        request: &LeaseRequest,
    ) -> Result<LeaseAnswer, RequestError> {
        let granted = match request.applied.checked_sub(1) {
            Some(index) => self.grant(from, index)?,
            None => None,
        };
        let (mut clock, now) = (self.clock.lock(), LeaseTime::now());
        if request.date_ms.is_some_and(|date_ms| clock.continue_from(now, from, date_ms)) {
            self.set_expiry_clock(&clock, now, Source::Leading);
        }
        clock.heard(now, self.consensus.me(), self.identity.incarnation());
        clock.heard(now, from, request.incarnation);
        Ok(LeaseAnswer {
            granted_ms: granted.map(|granted| granted.as_millis() as u64),
            clock: clock.report(now),
            steps: spanmq_clock::steps().to_numbers(),
        })
    }

    /// Renews the lease of a member that has applied the entry at `index`, if the rules allow it.
    fn grant(&self, to: NodeId, index: u64) -> Result<Option<Duration>, RequestError> {
        let granted = {
            let mut leader_state = self.leader_state.lock();
            let leader_state = leader_state.as_mut().ok_or_else(not_leader)?;
            leader_state.grantor.renew(LeaseTime::now(), to, index)
        };
        self.leader_state_changed.notify_waiters();
        Ok(granted)
    }

    /// On the leader, waits until every lease holder has applied the change at `index`. Does not
    /// wait for the member `without` if it has stopped sending lease requests.
    pub(crate) async fn await_visible(
        &self,
        index: u64,
        without: Option<NodeId>,
    ) -> Result<(), NotLeader> {
        let term = self.leader_state.lock().as_ref().map(|leader_state| leader_state.term);
        // First wait until this node has applied the change itself. It may not have yet, if the
        // previous leader committed it.
        let applied =
            tokio::time::timeout(self.options.propose_timeout, self.consensus.applied(index));
        if applied.await != Ok(true) {
            return Err(NotLeader);
        }
        loop {
            let progress = self.leader_state_changed.notified();
            let visibility = {
                let mut leader_state = self.leader_state.lock();
                let leader_state = leader_state
                    .as_mut()
                    .filter(|known| Some(known.term) == term)
                    .ok_or(NotLeader)?;
                leader_state.grantor.visible(LeaseTime::now(), index, without)
            };
            match visibility {
                Visibility::Yes => return Ok(()),
                Visibility::NotBefore(then) => {
                    let wait = then.since(LeaseTime::now()) + Duration::from_millis(1);
                    // Wait for a member's next report, or until `then`. A report that arrived after
                    // the check above is not missed, because `progress` was created before the
                    // check.
                    let _ = tokio::time::timeout(wait, progress).await;
                }
            }
        }
    }
}
