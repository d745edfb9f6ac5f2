//! Applies the events of the session directory to the sessions of one home.

use std::sync::Arc;
use std::time::Duration;

use spanmq_mqtt::{HomeHandle, HomeJournal};
use spanmq_raft::{Events, RaftNode, StateNotification};
use spanmq_state::command::Holder;
use spanmq_state::{Event, NodeId, portions};
use spanmq_supervisor::Supervisor;

use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;

use super::presence::{self, FormerPrimary};
use super::{migration, wills};

/// Delay before the read barrier is retried while the cluster has no quorum.
const BARRIER_RETRY: Duration = Duration::from_secs(2);
/// Delay before a home that has just moved is reconciled with the directory, so that its clients
/// can reconnect first.
const COMPARE_AFTER: Duration = Duration::from_millis(500);

/// Maximum number of recovered sessions that are registered in the directory concurrently.
const REGISTERED_AT_ONCE: usize = 256;

/// Where a home got its sessions from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Journal,
    Standby,
}

/// Keeps the sessions of one home, and the broker that serves them, in sync with the session
/// directory.
#[derive(Clone)]
pub(crate) struct DirectoryFollower {
    pub(crate) raft: RaftNode,
    pub(crate) home: NodeId,
    pub(crate) handle: HomeHandle,
    pub(crate) journal: Arc<HomeJournal>,
    /// Present for this node's first home, whose journal may be that of 0.1.0 or 0.2.0.
    pub(crate) upgrading: Option<migration::Marker>,

    pub(crate) runtime: Handle,
}

impl DirectoryFollower {
    /// Keeps the home's sessions in sync with the directory until this node stops being the home's
    /// primary. The first full comparison completes before this returns, so that no client finds a
    /// session that belongs to another home. If the sessions were mirrored from a primary that was
    /// already in sync, the comparison runs later.
    pub(crate) async fn follow(
        self,
        origin: Origin,
        former: FormerPrimary,
        supervisor: &Supervisor,
    ) {
        // Subscribe to directory events before reconciling, so that none is missed in between. If
        // the task restarts, it subscribes and reconciles again.
        let mut first = Some(self.events());
        if origin == Origin::Standby {
            let follower = self.clone();
            self.spawn(async move {
                tokio::time::sleep(COMPARE_AFTER).await;
                follower.compare(Some(origin)).await;
            });
        } else {
            self.register_unlisted().await;
            self.compare(Some(origin)).await;
        }
        self.supervise(supervisor, "session directory", move |it| it.run(first.take()));
        self.supervise(supervisor, "presence sync", move |it| {
            presence::follow(it.raft, it.home, it.handle, former.clone())
        });
    }

    /// Registers the recovered sessions whose claims were in a lost part of a single node's Raft log.
    async fn register_unlisted(&self) {
        if !self.raft.is_alone() {
            return;
        }
        let mut unlisted = self.handle.recovered_sessions().await;
        unlisted.retain(|(client_id, epoch)| {
            let state = self.raft.state();
            let is_behind =
                state.sessions().get(client_id).is_none_or(|it| it.owner.epoch < *epoch);
            let is_lost =
                self.raft.was_repaired() || !state.sessions().has_issued(client_id, *epoch);
            is_behind
                && is_lost
                && !migration::is_left_over(self.home, (client_id, *epoch), None, false)
        });
        if !unlisted.is_empty() {
            let count = unlisted.len();
            tracing::warn!(count, "the Raft log lacks sessions of the journal; registering them");
        }
        for portion in unlisted.chunks(REGISTERED_AT_ONCE) {
            let mut registering = JoinSet::new();
            for (client_id, _) in portion {
                let (handle, client_id) = (self.handle.clone(), client_id.clone());
                registering.spawn(async move { handle.register_recovered(client_id).await });
            }
            registering.join_all().await;
        }
        self.raft.finish_repair();
    }

    fn supervise<W: Future<Output = ()> + Send + 'static>(
        &self,
        supervisor: &Supervisor,
        name: &str,
        mut make: impl FnMut(Self) -> W + Send + 'static,
    ) {
        let follower = self.clone();
        supervisor
            .spawn(name, move || follower.handle.fence().clone().guard(make(follower.clone())));
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(self.handle.fence().clone().guard(work));
    }

    /// Subscribes to the directory events that affect this home. In a connection storm nearly all
    /// events concern new clients, and the filter avoids waking the task for them.
    fn events(&self) -> Events {
        let (me, handle) = (self.home, self.handle.clone());
        self.raft.events(move |event| match event {
            Event::SessionClaimed { client_id, claim, previous, installed: true, .. } => {
                claim.node != me
                    && (previous.is_some_and(|it| it.node == me) || handle.has_session(client_id))
            }
            Event::SessionEnded { client_id, .. } => handle.may_have_session(client_id),
            Event::Departed { owner, .. } => owner.node == me,
            _ => false,
        })
    }

    async fn run(self, events: Option<Events>) {
        let mut events = match events {
            Some(events) => events,
            None => {
                let events = self.events();
                self.compare(None).await;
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
                StateNotification::Missed => self.compare(None).await,
            }
        }
    }

    /// Handles an event that passed the filter in [`Self::events`]. Handling may wait for CONNECTs
    /// in progress, so each event gets its own task. Epochs make their order irrelevant.
    fn on_event(&self, event: &Event) {
        match event {
            // Keep what a hand-over has left here until its queue is delivered.
            Event::SessionClaimed { previous: Some(previous), .. }
                if previous.node != self.home
                    && self.upgrading.as_ref().is_some_and(migration::Marker::is_set) => {}
            Event::SessionClaimed { client_id, claim, previous, .. } => {
                let (Self { raft, home, handle, .. }, client_id) =
                    (self.clone(), client_id.clone());
                let (epoch, previous) = (claim.epoch, *previous);
                self.spawn(async move {
                    let end = handle.forget_session(client_id.clone(), epoch);
                    match previous {
                        Some(of) => {
                            wills::end_former(&raft, home, &handle, &client_id, of, end).await
                        }
                        None => end.await,
                    }
                });
            }
            Event::SessionEnded { client_id, owner } => {
                let (follower, client_id, owner) = (self.clone(), client_id.clone(), *owner);
                self.spawn(async move { follower.ended(client_id, owner).await });
            }
            Event::Departed { client_id, owner, departure } => {
                let (handle, client_id) = (self.handle.clone(), client_id.clone());
                let (epoch, departure) = (owner.epoch, departure.clone());
                self.spawn(async move { handle.depart(client_id, epoch, departure).await });
            }
            _ => {}
        }
    }

    async fn ended(&self, client_id: Arc<str>, owner: Holder) {
        let is_ours = owner.node == self.home;
        if is_ours && self.handle.is_connected(&client_id, owner.epoch).await {
            let is_taken = self.raft.state().sessions().get(&client_id).is_some();
            if !is_taken {
                // The directory dropped this connected client because the cluster wrongly
                // considered this node lost, so register the client again.
                return self.handle.confirm_presence(client_id, owner.epoch).await;
            }
        }
        self.handle.session_ended(client_id, owner.epoch).await;
    }

    /// Reconciles all local sessions with the directory: once with their `origin`, and again after
    /// missed events.
    async fn compare(&self, origin: Option<Origin>) {
        let (mut left_over, mut abandoned) = (Vec::new(), Vec::new());
        let is_upgraded = self.upgrading.as_ref().is_some_and(migration::Marker::is_set);
        for (client_id, epoch) in self.handle.held_sessions().await {
            consume_budget().await;
            let (owner, departure) = {
                let state = self.raft.state();
                let entry = state.sessions().get(&client_id);
                if migration::is_left_over(self.home, (&client_id, epoch), entry, is_upgraded) {
                    left_over.push((client_id, epoch));
                    continue;
                }
                abandoned.extend(entry.and_then(|entry| migration::abandon(&client_id, entry)));
                (entry.map(|entry| entry.owner), state.sessions().departure(&client_id).cloned())
            };
            // Skip sessions that are not in the directory. They are non-persistent or have ended,
            // and `reconcile_recovered` handles them.
            if let Some(owner) = owner.filter(|it| it.node != self.home) {
                match origin {
                    Some(Origin::Journal) => {
                        self.handle.forget_replaced(client_id, owner.epoch).await;
                    }
                    _ => self.handle.forget_session(client_id, owner.epoch).await,
                }
            } else if let Some((owner, departure)) = owner.zip(departure) {
                let handle = self.handle.clone();
                self.spawn(async move { handle.depart(client_id, owner.epoch, departure).await });
            }
        }
        if origin.is_some() {
            let (node, upgrading) =
                ((self.raft.clone(), self.handle.clone()), self.upgrading.clone());
            let finishing = migration::finish(node, (self.home, self.journal.clone()), left_over);
            self.spawn(async move {
                finishing.await;
                upgrading.iter().for_each(migration::Marker::clear);
            });
        }
        let follower = self.clone();
        self.spawn(async move {
            for commands in portions(abandoned) {
                // Ignore a failure: the client's next connection replaces the claim.
                let _ = follower.raft.propose(commands).await;
            }
            follower.reconcile_recovered().await;
        });
    }

    /// Drops recovered sessions that ended while the home was not served. Only an up-to-date
    /// directory can decide that: the clock may have been changed since, and a lagging state may not
    /// know a session yet. Then repairs the subscriptions of the others.
    async fn reconcile_recovered(&self) {
        let waiting = self.handle.recovered_sessions().await;
        if waiting.is_empty() {
            return;
        }
        while self.raft.read_barrier().await.is_err() {
            tokio::time::sleep(BARRIER_RETRY).await;
        }
        let mut ended = Vec::new();
        for (client_id, epoch) in waiting {
            consume_budget().await;
            let is_gone = self.raft.state().sessions().get(&client_id).is_none();
            if is_gone && !migration::is_left_over(self.home, (&client_id, epoch), None, false) {
                ended.push((client_id, epoch));
            }
        }
        if !ended.is_empty() {
            tracing::info!(count = ended.len(), "sessions have ended while this node was down");
        }
        for (client_id, epoch) in ended {
            self.handle.session_ended(client_id, epoch).await;
        }
        self.handle.repair_recovered_subscriptions().await;
    }
}
