//! Runs a home's primary for one epoch, and carries out the plans of its [`Steward`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_config::Durability;
use spanmq_host::blocking;
use spanmq_replica::{Change, Condition, Departure, Steward, is_spare};
use spanmq_segment::Room;
use spanmq_state::command::{ClusterCommand, RouteCommand};
use spanmq_state::{Command, Home, NodeId};
use spanmq_supervisor::Critical;
use spanmq_transport::Served;
use tokio::task::{JoinHandle, JoinSet};

use super::Homes;
use super::feed::Feeds;
use super::role::HomeRole;
use crate::disk::is_no_space;
use crate::home_records::{has_leftovers, put_leftovers};

/// How long a deposed home with `durability = memory` waits for its queues to be written.
const DISK_LIMIT: Duration = Duration::from_secs(5);
/// A journal whose write takes this long has failed, even if its node may not step aside.
const HANG_LIMIT: Duration = Duration::from_secs(10);
/// How long a planned move of a home waits for wills to be published, and for the mirrors to
/// confirm the last journal records.
const FLUSH_LIMIT: Duration = Duration::from_millis(500);
/// How much longer it waits for a successor that confirms nothing.
const HANDOVER_STALL_LIMIT: Duration = Duration::from_secs(2);
/// With at least this many sessions, freeing the memory of a stopped home keeps a core
/// busy, so the freeing is delayed until the home has moved to its next primary.
const MANY_SESSIONS: u64 = 10_000;
const FREE_AFTER: Duration = Duration::from_secs(1);
/// Interval at which the intake gets the home's size from the directory. In between it counts the
/// sessions that it has placed, which the directory does not have yet.
const RECOUNT_EVERY: Duration = Duration::from_secs(2);

/// A node that is willing to serve the home, and whether it has loaded the sessions.
type Successor = (NodeId, bool);

/// The state that a home's primary needs to replicate the journal to the mirrors.
struct Serving {
    homes: Arc<Homes>,
    feeds: Arc<Feeds>,
    steward: Steward,
    streams: BTreeMap<NodeId, JoinHandle<()>>,
    /// The pending proposal to change the home's register, if any.
    proposing: JoinSet<()>,
    /// The pending proposal to record whether the home has leftovers, if any.
    recording: JoinSet<()>,
    /// The running search for the next primary, if any.
    searching: JoinSet<Option<Successor>>,
    /// When the last search began.
    searched_at: Option<Instant>,
    /// This home's contribution to the node's `home_copies_missing` gauge.
    missing: i64,
}

impl HomeRole {
    pub(super) async fn serve(&mut self, home: Home) {
        if let Err(error) = self.serve_epoch(&home).await {
            tracing::error!(home = %home.name, "this node cannot serve a home: {error:#}");
            self.copy.note_failure();
            // A full disk does not prevent the start: the home is served once there is space.
            if !home.has_mirrors() && !is_no_space(error.as_ref()) {
                *self.homes.failure.lock() = Some(error);
            }
        }
        self.former = None;
    }

    async fn serve_epoch(&mut self, home: &Home) -> anyhow::Result<()> {
        let (homes, copy, epoch, run) =
            (self.homes.clone(), self.copy.clone(), home.epoch, self.copy.status().copy);
        anyhow::ensure!(home.in_sync.contains(&run), "the copy was closed meanwhile");
        let (journal, history) = blocking(move || copy.begin(epoch, run)).await?;
        let feeds = Feeds::attach(homes.clone(), home.clone(), history, journal.clone())?;
        *self.copy.feeds.lock() = Arc::downgrade(&feeds);
        let mut serving = Serving::new(homes.clone(), feeds);
        // Start replication now, so that the mirrors connect while the journal is being loaded.
        serving.tick(home, None).await;
        let (copy, former) = (self.copy.clone(), self.former.map(|(_, run)| run));
        let prepared = blocking(move || copy.preparation.take()).await;
        let served =
            homes.launcher.serve(&homes.broker, (home, former), journal.clone(), prepared).await;
        let mut successor = None;
        if let Ok(served) = &served {
            // The home may have got another primary while it was loading.
            if self.register_of(epoch).is_some() {
                homes.launcher.links.read_marks();
                served.home.open().await;
            }
            homes.router.start_serving(self.id, served.clone());
            tracing::info!(home = %home.name, epoch, "this node serves a home");
            successor = self.until_end(epoch, &mut serving, served).await;
            tracing::info!(home = %home.name, successor, "this node no longer serves a home");
            self.close(served.clone(), successor.map(|_| &serving)).await;
        }
        serving.end().await;
        self.copy.end(&journal);
        let now = homes.router.register(self.id).filter(|now| now.epoch == epoch);
        let moved = |(now, to)| Steward::moved(&now, to, &homes.view(self.id).facts());
        if let Some(next) = now.zip(successor).and_then(moved)
            && homes.propose(ClusterCommand::PutHome(next)).await
        {
            homes.broker.metrics().home_moves.inc();
        }
        self.copy.wishes.lock().moving_to = None;
        served.map(drop)
    }

    /// The home's register, unless this node knows of a primary after that of `epoch`.
    fn register_of(&self, epoch: u64) -> Option<Home> {
        let is_current = |home: &Home| home.epoch == epoch && self.copy.handshake_epoch() <= epoch;
        self.homes.router.register(self.id).filter(is_current)
    }

    /// Serves until the home is ready to move to the returned node, or until this node is deposed.
    async fn until_end(
        &mut self,
        epoch: u64,
        serving: &mut Serving,
        served: &Served,
    ) -> Option<NodeId> {
        let (homes, mut counted_at) = (self.homes.clone(), None::<Instant>);
        loop {
            let Some(home) = self.register_of(epoch) else {
                #[cfg(feature = "mutants")]
                if fail::eval("mutant::old-server-answers", |_| ()).is_some() {
                    serving.feeds.journal.confirm(u64::MAX);
                    tokio::time::sleep(super::TICK).await;
                }
                return None;
            };
            // A new home takes sessions once it can store their messages on two disks.
            let is_ready = home.id == home.server
                || home.has_mirrors()
                || homes.copies_kept().min(homes.members().len()) == 1;
            if is_ready && counted_at.is_none_or(|at| at.elapsed() >= RECOUNT_EVERY) {
                self.offer(&home);
                counted_at = Some(Instant::now());
            }
            if let Some(to) = self.copy.wishes.lock().requested.take() {
                serving.steward.request_move(Instant::now(), to);
            }
            let is_active = serving.tick(&home, Some(served)).await;
            self.copy.set_active_in(if is_active { epoch } else { 0 });
            self.copy.wishes.lock().moving_to = serving.steward.moving_to();
            if !served.home.keeps() {
                self.copy.note_failure();
            }
            tokio::select! {
                () = self.pause(true) => {}
                () = serving.feeds.changed.notified() => {}
                Some(Ok(found)) = serving.searching.join_next() => match found {
                    Some((node, true)) if serving.steward.moving_to() == Some(node) => return Some(node),
                    found => serving.chose(found.map(|(node, _)| node)),
                }
            }
        }
    }

    /// Tells the intake that the home takes new sessions.
    fn offer(&self, home: &Home) {
        let (launcher, sessions) = (&self.homes.launcher, self.homes.sessions_in(home.id));
        if !is_spare(home) {
            launcher.placer.with_intake(|intake| intake.offer(home.id, sessions));
        } else if home.origin() == &*launcher.name {
            launcher.placer.with_intake(|intake| intake.offer_spare(home.id));
        }
    }

    /// Disconnects the home's clients and releases the journal's files. A planned move first
    /// finishes the work in flight, to minimise duplicates.
    async fn close(&self, served: Served, moving: Option<&Serving>) {
        let homes = &self.homes;
        homes.launcher.placer.with_intake(|intake| intake.withdraw(self.id));
        homes.router.stop_serving(self.id);
        if moving.is_none() {
            served.home.raise_fence();
            if homes.durability == Durability::Memory {
                // The home may have been adopted, and its queues are then delivered from the journal.
                let _ = tokio::time::timeout(DISK_LIMIT, served.home.start_journal()).await;
            }
        }
        served.home.release(moving.map(|_| FLUSH_LIMIT)).await;
        if let Some(serving) = moving {
            tokio::join!(serving.flush(), homes.mark_link_backlogs(self.id));
            // The fence closes the wires, and their unanswered messages are then sent again.
            let _ = tokio::time::timeout(FLUSH_LIMIT, served.home.send_answers()).await;
        }
        served.home.raise_fence();
        let is_large = homes.sessions_in(self.id) >= MANY_SESSIONS;
        homes.launcher.retire(served.home, if is_large { FREE_AFTER } else { Duration::ZERO });
    }
}

impl Serving {
    fn new(homes: Arc<Homes>, feeds: Arc<Feeds>) -> Self {
        homes.broker.metrics().homes_served.add(1);
        Self {
            homes,
            feeds,
            steward: Steward::default(),
            streams: BTreeMap::new(),
            proposing: JoinSet::new(),
            recording: JoinSet::new(),
            searching: JoinSet::new(),
            searched_at: None,
            missing: 0,
        }
    }

    /// Carries out the steward's next plan. Returns false if this primary has given up the home.
    async fn tick(&mut self, home: &Home, served: Option<&Served>) -> bool {
        let (homes, view) = (self.homes.clone(), self.homes.view(home.id));
        self.feeds.poll();
        let failing = view.members.iter().filter(|it| self.feeds.progress(it.node).1.is_some());
        let condition = Condition {
            departure: match homes.is_stopping() {
                true => Departure::Stopping,
                false if homes.broker.is_drained() => Departure::Drained,
                // Without mirrors, only a planned move can take a home off a slow node.
                false if homes.is_aside(home.server) && homes.copies_kept() == 1 => {
                    Departure::Drained
                }
                false => Departure::Staying,
            },
            is_anchor: homes.launcher.placer.anchor() == Some(home.id),
            is_in_use: served
                .is_none_or(|it| it.home.has_sessions() || !it.home.link_buffers().is_empty()),
            cannot_write: served.is_some_and(|it| !it.home.keeps())
                || homes.broker.journal_busy_for() >= HANG_LIMIT
                || homes.is_low() && self.feeds.journal.best_mirror() == Some(Room::Ample),
            failing: failing.map(|it| it.node).collect(),
        };
        let plan = self.feeds.primary(|primary| {
            self.steward.tick(Instant::now(), home, primary, &condition, &view.facts())
        });
        self.count_missing(plan.missing);
        self.feed(&plan.feed).await;
        self.proposing.try_join_next();
        if let Some(change) = plan.change.filter(|_| self.proposing.is_empty()) {
            self.proposing.spawn(homes.change(home.id, change));
        }
        if let Some(served) = served {
            self.record_leftovers(home, served);
            self.search(home, served, plan.successors);
        }
        plan.is_active
    }

    /// Lets the mirrors know whether they must take the home over even without sessions (decision 100). If
    /// the proposal fails, the next tick repeats it.
    fn record_leftovers(&mut self, home: &Home, served: &Served) {
        self.recording.try_join_next();
        let has_any = home.has_mirrors() && served.home.has_leftovers();
        let is_recorded = has_leftovers(self.homes.raft.state().cluster(), home.id) == has_any;
        if is_recorded || !self.recording.is_empty() {
            return;
        }
        let (homes, id, name) = (self.homes.clone(), home.id, home.name.clone());
        self.recording.spawn(async move {
            if homes.propose(put_leftovers(id, has_any)).await && has_any {
                tracing::info!(home = %name, "a home passes on the queue of an ended group member");
            }
        });
    }

    /// Starts and stops replication streams so that exactly `nodes` have one.
    async fn feed(&mut self, nodes: &[NodeId]) {
        let ended: Vec<_> = self.streams.extract_if(.., |node, _| !nodes.contains(node)).collect();
        for (node, stream) in ended {
            stream.abort();
            let _ = stream.await;
            self.feeds.forget(node);
        }
        for node in nodes {
            let stream =
                || Critical::of("the stream of a session journal", self.feeds.clone().feed(*node));
            self.streams.entry(*node).or_insert_with(|| tokio::spawn(stream()));
        }
    }

    fn chose(&mut self, successor: Option<NodeId>) {
        if successor != self.steward.moving_to() {
            self.searched_at = None;
        }
        self.steward.chose(successor);
    }

    /// Starts to look for the first of `successors` that is willing to serve the home. If that is the
    /// chosen one and it is in sync, it is also asked to load the sessions.
    fn search(&mut self, home: &Home, served: &Served, successors: Vec<NodeId>) {
        let is_too_soon = self.searched_at.is_some_and(|at| at.elapsed() < super::TICK / 2);
        if successors.is_empty()
            || !self.searching.is_empty()
            || is_too_soon
            || !self.homes.raft.lease_held()
        {
            return;
        }
        self.searched_at = Some(Instant::now());
        let in_sync = self
            .steward
            .moving_to()
            .filter(|it| self.feeds.primary(|primary| primary.is_in_sync(*it)));
        let (homes, home, broker) = (self.homes.clone(), home.clone(), served.home.clone());
        self.searching.spawn(async move {
            for node in successors {
                let report = homes.ask(node, home.id).await;
                if !report.is_ok_and(|it| it.is_willing && (!it.is_low || homes.is_low())) {
                    continue;
                }
                if homes.durability == Durability::Memory && !broker.start_journal().await {
                    return None;
                }
                // Require a working Raft leader, or clients would wait for an election during the move.
                let can_move = in_sync == Some(node) && homes.raft.read_barrier().await.is_ok();
                return Some((node, can_move && homes.prepare_on(node, &home).await));
            }
            None
        });
    }

    async fn flush(&self) {
        let flushed = async {
            while self.feeds.primary(|primary| primary.confirmed() < primary.end()) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let _ = tokio::time::timeout(FLUSH_LIMIT, flushed).await;
        // The hand-over can be large, so wait for the successor as long as it makes progress.
        let (to, mut progress) = (self.steward.moving_to(), (0, Instant::now()));
        let lagging = || self.feeds.primary(|it| it.acked_by(to?).filter(|at| *at < it.end()));
        while let Some(acked) = lagging().filter(|_| progress.1.elapsed() < HANDOVER_STALL_LIMIT) {
            if acked > progress.0 {
                progress = (acked, Instant::now());
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    fn count_missing(&mut self, missing: usize) {
        let before = std::mem::replace(&mut self.missing, missing as i64);
        self.homes.broker.metrics().home_copies_missing.add(self.missing - before);
    }

    async fn end(mut self) {
        self.feed(&[]).await;
        self.count_missing(0);
        self.homes.broker.metrics().homes_served.add(-1);
    }
}

impl Homes {
    /// Proposes a change of a home's register. If that fails, the next plan repeats it.
    async fn change(self: Arc<Self>, id: NodeId, change: Change) {
        match change {
            Change::Put(next) => {
                let (name, nodes) =
                    (next.name.clone(), Vec::from_iter(next.in_sync.iter().map(|it| it.node)));
                if self.propose(ClusterCommand::PutHome(next)).await {
                    tracing::info!(home = %name, ?nodes, "the copies in sync have changed");
                }
            }
            Change::Remove => {
                let routes = RouteCommand::NodeGone { node: id, incarnation: u64::MAX };
                let commands = vec![
                    Command::Cluster(ClusterCommand::RemoveHome { id }),
                    Command::Route(routes),
                ];
                let _ = self.raft.propose(commands).await;
            }
        }
    }
}
