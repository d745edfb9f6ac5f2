//! Applies the events of the session directory to the sessions of one home.

pub(crate) mod orphans;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use spanmq_mqtt::BrokerHandle;
use spanmq_raft::{Events, RaftNode, StateNotification};
use spanmq_state::command::Holder;
use spanmq_state::{Event, NodeId};
use spanmq_supervisor::Supervisor;
use spanmq_transport::Fence;
use tokio::runtime::Handle;
use tokio::task::coop::consume_budget;

use super::handover::{self, orphan};
use super::{presence, wills};

/// Delay before the read barrier is retried while the cluster has no quorum.
const BARRIER_RETRY: Duration = Duration::from_secs(2);
/// Delay before a home that has just moved is reconciled with the directory, so that its clients
/// can reconnect first.
const COMPARE_AFTER: Duration = Duration::from_millis(500);

/// Keeps the sessions of one home, and the broker that serves them, in sync with the session
/// directory.
#[derive(Clone)]
pub(crate) struct DirectoryFollower {
    pub(crate) raft: RaftNode,
    pub(crate) home: NodeId,
    pub(crate) broker: BrokerHandle,
    pub(crate) fence: Fence,
    pub(crate) runtime: Handle,
}

impl DirectoryFollower {
    /// Keeps the home's sessions in sync with the directory until this node stops being the home's
    /// primary. The first full comparison completes before this returns, so that no client finds a
    /// session that belongs to another home. `is_in_step` means that the sessions were mirrored
    /// from a primary that was already in sync; the comparison then runs later.
    pub(crate) async fn follow(
        self,
        lost_after: Duration,
        is_in_step: bool,
        supervisor: &Supervisor,
    ) {
        // Subscribe to directory events before reconciling, so that none is missed in between. If
        // the task restarts, it subscribes and reconciles again.
        let mut first = Some(self.events());
        if is_in_step {
            let follower = self.clone();
            self.spawn(async move {
                tokio::time::sleep(COMPARE_AFTER).await;
                follower.compare().await;
                follower.forget_ended().await;
            });
        } else {
            self.compare().await;
            self.forget_ended_later();
        }
        self.supervise(supervisor, "session directory", move |it| it.run(first.take()));
        self.supervise(supervisor, "sessions that left", |it| {
            handover::settle(it.raft, it.home, it.broker)
        });
        self.supervise(supervisor, "late messages", |it| {
            handover::forward_late(it.raft, it.broker)
        });
        self.supervise(supervisor, "presence sync", move |it| {
            presence::follow(it.raft, it.home, it.broker, lost_after)
        });
    }

    fn supervise<W: Future<Output = ()> + Send + 'static>(
        &self,
        supervisor: &Supervisor,
        name: &str,
        mut make: impl FnMut(Self) -> W + Send + 'static,
    ) {
        let follower = self.clone();
        supervisor.spawn(name, move || follower.fence.clone().guard(make(follower.clone())));
    }

    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(self.fence.clone().guard(work));
    }

    /// Subscribes to the directory events that affect this home. In a connection storm nearly all
    /// events concern new clients, and the filter avoids waking the task for them.
    fn events(&self) -> Events {
        let (me, broker) = (self.home, self.broker.clone());
        self.raft.events(move |event| match event {
            // Ignore another node's claim for a new client, which has no session or will here.
            Event::SessionClaimed { client_id, claim, previous, .. } => {
                claim.node != me && (previous.is_some() || broker.has_session(client_id))
            }
            Event::SessionInstalled { owner, .. } => owner.node != me,
            Event::SessionReturned { owner, .. } => owner.node == me,
            Event::SessionEnded { .. } => true,
            Event::PersistentSubscribed { .. }
            | Event::Remote { .. }
            | Event::Ban { .. }
            | Event::Cluster => false,
        })
    }

    async fn run(self, events: Option<Events>) {
        let mut events = match events {
            Some(events) => events,
            None => {
                let events = self.events();
                self.compare().await;
                self.forget_ended_later();
                events
            }
        };
        loop {
            match events.next().await {
                StateNotification::Events(events) => {
                    #[cfg(feature = "testing")]
                    fail::fail_point!("sessions::event");
                    events.iter().for_each(|event| self.on_event(event));
                }
                StateNotification::Missed => {
                    self.compare().await;
                    self.forget_ended_later();
                }
            }
        }
    }

    /// Handles an event that passed the filter in [`Self::events`]. Handling may wait for CONNECTs
    /// in progress, so each event gets its own task. Epochs make their order irrelevant.
    fn on_event(&self, event: &Event) {
        let me = self.home;
        let broker = self.broker.clone();
        match event {
            Event::SessionClaimed { client_id, claim, previous, session_present, .. } => {
                let (client_id, epoch) = (client_id.clone(), claim.epoch);
                let (frozen, previous) = (*session_present, *previous);
                if frozen && previous.is_none_or(|previous| previous.node != me) {
                    return;
                }
                let raft = self.raft.clone();
                self.spawn(async move {
                    if frozen {
                        return broker.claimed_elsewhere(client_id, epoch).await;
                    }
                    let end = broker.forget_session(client_id.clone(), epoch, false);
                    match previous {
                        Some(of) => {
                            wills::end_former(&raft, me, &broker, &client_id, of, end).await
                        }
                        None => end.await,
                    }
                });
            }
            Event::SessionInstalled { client_id, owner, previous, complete } => {
                if !complete && previous.node == me {
                    self.drain(client_id.clone(), *previous);
                } else if previous.node == me || orphan(&self.raft, me, client_id).is_none() {
                    let (client_id, epoch, previous) = (client_id.clone(), owner.epoch, *previous);
                    let raft = self.raft.clone();
                    self.spawn(async move {
                        let end = broker.forget_session(client_id.clone(), epoch, true);
                        wills::end_former(&raft, me, &broker, &client_id, previous, end).await;
                    });
                }
            }
            Event::SessionReturned { client_id, .. } => {
                let client_id = client_id.clone();
                self.spawn(async move { broker.claim_returned(client_id).await });
            }
            Event::SessionEnded { client_id, owner } => {
                let (follower, client_id, owner) = (self.clone(), client_id.clone(), *owner);
                self.spawn(async move { follower.ended(client_id, owner).await });
            }
            _ => {}
        }
    }

    async fn ended(&self, client_id: Arc<str>, owner: Holder) {
        let is_ours = owner.node == self.home;
        if is_ours && self.broker.is_connected(&client_id, owner.epoch).await {
            let is_taken = self.raft.state().sessions().get(&client_id).is_some();
            if !is_taken {
                // The directory dropped this connected client because the cluster wrongly
                // considered this node lost, so register the client again.
                return self.broker.confirm_presence(client_id, owner.epoch).await;
            }
        }
        self.broker.stop_following(&client_id);
        self.broker.session_ended(client_id, owner.epoch).await;
    }

    /// Reconciles all local sessions with the directory. Runs at startup and after missed events.
    async fn compare(&self) {
        let me = self.home;
        let held = self.broker.held_sessions().await;

        let mut owed: HashMap<_, _> =
            self.raft.state().sessions().owed_by(me).into_iter().collect();
        for (client_id, epoch) in held {
            consume_budget().await;
            owed.remove(&client_id);
            let found = {
                let state = self.raft.state();
                state.sessions().get(&client_id).map(|session| {
                    let claim = session.claim.as_ref().map(|claim| claim.holder);
                    (session.owner, claim)
                })
            };
            // Skip sessions that are not in the directory. They are non-persistent or have ended,
            // and `forget_ended` handles them.
            let Some((owner, claim)) = found else { continue };
            if owner.node != me && owner.epoch > epoch {
                match orphan(&self.raft, me, &client_id) {
                    Some(orphan) => self.drain(client_id, orphan),
                    None => self.broker.forget_session(client_id, owner.epoch, true).await,
                }
            } else if let Some(claim) = claim.filter(|claim| claim.node != me) {
                self.broker.claimed_elsewhere(client_id, claim.epoch).await;
            }
        }
        // Finish the hand-overs that a previous run of this node did not record as complete.
        owed.into_iter().for_each(|(client_id, orphan)| self.drain(client_id, orphan));
    }

    fn forget_ended_later(&self) {
        let follower = self.clone();
        self.spawn(async move { follower.forget_ended().await });
    }

    /// Drops recovered sessions that ended while this node was down. Only an up-to-date directory
    /// can decide that: the clock may have been changed since, and a lagging state may not know a
    /// session yet.
    async fn forget_ended(&self) {
        let waiting = self.broker.recovered_sessions().await;
        if waiting.is_empty() {
            return;
        }
        while self.raft.read_barrier().await.is_err() {
            tokio::time::sleep(BARRIER_RETRY).await;
        }
        let mut ended = Vec::new();
        for (client_id, epoch) in waiting {
            consume_budget().await;
            if self.raft.state().sessions().get(&client_id).is_none() {
                ended.push((client_id, epoch));
            }
        }
        if !ended.is_empty() {
            tracing::info!(count = ended.len(), "sessions have ended while this node was down");
        }
        for (client_id, epoch) in ended {
            self.broker.forget_session(client_id, epoch.saturating_add(1), false).await;
        }
    }
}
