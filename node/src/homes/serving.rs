//! Runs a home's primary for one epoch: maintains the home's copies, and decides when to step down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_mqtt::HomeJournal;
use spanmq_replica::{Candidate, History, move_to, place};
use spanmq_state::{Home, NodeId};
use spanmq_supervisor::Critical;
use spanmq_transport::Served;
use tokio::task::{JoinHandle, JoinSet};

use super::feed::Feeds;
use super::launcher::Unregistered;
use super::role::HomeRole;
use super::{Homes, TICK, blocking};

/// A copy that has been unhealthy for this long is replaced, if another node is available. A normal
/// restart takes less time.
const REPLACE_AFTER: Duration = Duration::from_secs(30);
/// A primary that cannot write its journal or update the home's register for this long lets a
/// mirror take over.
const STUCK_AFTER: Duration = Duration::from_secs(3);
/// A disk that takes this long for one write counts as failed.
const DISK_LIMIT: Duration = Duration::from_secs(5);
/// How long a planned move of a home waits for wills to be published, and for the mirrors to
/// confirm the last journal records.
const FLUSH_LIMIT: Duration = Duration::from_millis(500);
/// With at least this many sessions, freeing the memory of a stopped broker instance keeps a core
/// busy, so the freeing is delayed until the home has moved to its next primary.
const MANY_SESSIONS: u64 = 10_000;
const FREE_AFTER: Duration = Duration::from_secs(1);

/// Why this node stops being the primary of a home.
enum End {
    Deposed,
    MoveTo(NodeId),
}

/// The state that a home's primary needs to replicate the journal to the mirrors.
struct Serving {
    homes: Arc<Homes>,
    feeds: Arc<Feeds>,
    streams: BTreeMap<NodeId, JoinHandle<()>>,
    /// For each node whose mirror of the journal is failing, the time at which it began to fail.
    unhealthy: BTreeMap<NodeId, Instant>,
    /// The pending proposal to change the home's register, if any.
    proposing: JoinSet<()>,
    /// The running search for the next primary, if any.
    searching: JoinSet<Option<NodeId>>,
    stuck_since: Option<Instant>,
    /// This home's contribution to the node's `home_copies_missing` gauge.
    missing: i64,
}

impl HomeRole {
    /// Starts replicating a journal that the running broker has so far written without copies.
    pub(super) async fn serve_first(&mut self, home: Home, first: Unregistered) {
        let Unregistered { served, journal } = first;
        // Check first that this node is still the primary, because the home's register may date
        // from this node's previous run.
        while self.is_primary(&home) {
            let copy = self.copy.clone();
            match blocking(move || copy.begin_first()).await {
                Ok(history) => return self.serve_epoch(home, history, journal, Some(served)).await,
                Err(error) => {
                    tracing::error!("cannot start replicating the session journal yet: {error:#}")
                }
            }
            tokio::time::sleep(STUCK_AFTER).await;
        }
        self.close(served, None).await;
        self.copy.end(&journal);
    }

    pub(super) async fn serve(&mut self, home: Home) {
        let (copy, epoch) = (self.copy.clone(), home.epoch);
        let Some(run) = home.in_sync.iter().copied().find(|it| it.node == home.server) else {
            return;
        };
        match blocking(move || copy.begin(epoch, run)).await {
            Ok((journal, history)) => self.serve_epoch(home, history, journal, None).await,
            Err(error) => self.fail(&home, &error),
        }
    }

    fn fail(&self, home: &Home, error: &anyhow::Error) {
        tracing::error!(home = %home.name, "this node cannot serve a home: {error:#}");
        self.copy.note_failure();
    }

    async fn serve_epoch(
        &mut self,
        home: Home,
        history: History,
        journal: Arc<HomeJournal>,
        running: Option<Served>,
    ) {
        let homes = self.homes.clone();
        let feeds = match Feeds::attach(homes.clone(), home.clone(), history, journal.clone()) {
            Ok(feeds) => feeds,
            Err(error) => return self.fail(&home, &error),
        };
        *self.copy.feeds.lock() = Arc::downgrade(&feeds);
        let mut serving = Serving::new(homes.clone(), feeds);
        // Start replication now, so that the mirrors connect while the journal is being loaded.
        serving.reconcile(&home, None).await;
        let served = match running {
            Some(served) => Ok(served),
            None => {
                let copy = self.copy.clone();
                let prepared = blocking(move || copy.preparation.take()).await;
                homes.launcher.serve(&homes.broker, &home, journal.clone(), prepared).await
            }
        };
        let mut successor = None;
        match served {
            Ok(served) => {
                tracing::info!(home = %home.name, epoch = home.epoch, "this node serves a home");
                match self.until_end(&home, &mut serving, &served).await {
                    End::Deposed => served.fence.raise(),
                    End::MoveTo(node) => successor = Some(node),
                }
                tracing::info!(home = %home.name, successor, "this node no longer serves a home");
                self.close(served, successor.map(|_| &serving)).await;
            }
            Err(error) => self.fail(&home, &error),
        }
        serving.end().await;
        self.copy.end(&journal);
        // Propose the successor as the next primary. If the proposal fails, the mirrors notice that
        // there is no primary, and one takes over.
        if let Some((successor, now)) = successor.zip(homes.router.register(self.id))
            && now.epoch == home.epoch
            && now.is_on(successor)
        {
            homes.put(move_to(&now, successor)).await;
        }
    }

    async fn until_end(&mut self, begun: &Home, serving: &mut Serving, served: &Served) -> End {
        loop {
            let home = self.homes.router.register(self.id).filter(|home| home.epoch == begun.epoch);
            let Some(home) = home.filter(|home| self.copy.handshake_epoch() <= home.epoch) else {
                #[cfg(feature = "mutants")]
                if fail::eval("mutant::old-server-answers", |_| ()).is_some() {
                    serving.feeds.journal.confirm(u64::MAX);
                    tokio::time::sleep(TICK).await;
                }
                return End::Deposed;
            };
            let continues = serving.reconcile(&home, Some(served)).await;
            self.copy.set_active_in(if continues { home.epoch } else { 0 });
            if cannot_write(served) {
                self.copy.note_failure();
            }
            serving.search_successor(&home);
            tokio::select! {
                () = self.pause(TICK) => {}
                () = serving.feeds.changed.notified() => {}
                Some(Ok(Some(successor))) = serving.searching.join_next() => return End::MoveTo(successor),
            }
        }
    }

    /// Disconnects the home's clients and releases the journal's files. A planned move first
    /// finishes the work in flight, to minimise duplicates.
    async fn close(&self, served: Served, moving: Option<&Serving>) {
        let homes = &self.homes;
        homes.router.stop_serving(self.id);
        if self.id == homes.raft.id() {
            let accepts_after = if homes.is_stopping() { Duration::MAX } else { Duration::ZERO };
            if let Err(error) = homes.launcher.gateway(&homes.broker, accepts_after).await {
                Critical("the node").end(&format!("has nothing behind its listeners: {error:#}"));
            }
        }
        served.broker.release(moving.map_or(Duration::ZERO, |_| FLUSH_LIMIT)).await;
        if let Some(serving) = moving {
            serving.flush().await;
        }
        served.fence.raise();
        let is_large = homes.raft.state().sessions().persistent_in(self.id) >= MANY_SESSIONS;
        homes.launcher.retire(served.broker, if is_large { FREE_AFTER } else { Duration::ZERO });
    }
}

fn cannot_write(served: &Served) -> bool {
    !served.broker.keeps() || served.broker.journal_busy_for() >= DISK_LIMIT
}

impl Serving {
    fn new(homes: Arc<Homes>, feeds: Arc<Feeds>) -> Self {
        homes.broker.metrics().homes_served.add(1);
        Self {
            homes,
            feeds,
            streams: BTreeMap::new(),
            unhealthy: BTreeMap::new(),
            proposing: JoinSet::new(),
            searching: JoinSet::new(),
            stuck_since: None,
            missing: 0,
        }
    }

    /// Updates the replication streams and the home's register to match the nodes that should hold
    /// a copy. Returns false if this primary has been unable to write its journal or the register
    /// for too long, and has closed its streams so that a mirror takes over.
    async fn reconcile(&mut self, home: &Home, served: Option<&Served>) -> bool {
        let (homes, now) = (self.homes.clone(), Instant::now());
        let members = homes.members();
        let copies = homes.copies_asked().min(members.len());
        self.feeds.primary(|primary| primary.registered(home));
        let healthy = 1 + self
            .feeds
            .primary(|primary| members.iter().filter(|node| primary.is_in_sync(**node)).count());
        self.count_missing(copies.saturating_sub(healthy));
        let usable = self.usable(&members, now, healthy == 1);
        let wanted = homes.place(home, &usable);
        // Also try to replicate to unhealthy nodes, so that they become mirrors again on recovery.
        let mut fed = [wanted.clone(), homes.place(home, &members)].concat();
        fed.extend(home.in_sync.iter().map(|copy| copy.node));
        fed.retain(|node| *node != home.server);
        let change = self.feeds.primary(|primary| {
            let dead = |node: &&NodeId| primary.acked_by(**node).is_none() && !homes.is_up(**node);
            let dead: Vec<_> = fed.iter().filter(dead).collect();
            dead.into_iter().for_each(|node| primary.lost(*node));
            primary.plan(now, &wanted, copies)
        });
        let is_stuck =
            change.is_some() && !homes.raft.lease_held() || served.is_some_and(cannot_write);
        let could_move = home.in_sync.len() > 1 && homes.has_sessions(home.id);
        self.stuck_since = (is_stuck && could_move).then(|| self.stuck_since.unwrap_or(now));
        let continues = self.stuck_since.is_none_or(|since| now - since < STUCK_AFTER);
        self.feed(if continues { &fed } else { &[] }).await;
        self.proposing.try_join_next();
        if self.proposing.is_empty() {
            let id = home.id;
            let is_empty = !homes.has_sessions(id)
                && served.is_some_and(|it| it.broker.link_buffers().is_empty());
            if !members.contains(&id) && is_empty {
                self.proposing.spawn(async move { homes.remove(id).await });
            } else if let Some(next) = change {
                self.proposing.spawn(async move {
                    let (name, nodes) = (
                        next.name.clone(),
                        next.in_sync.iter().map(|it| it.node).collect::<Vec<_>>(),
                    );
                    if homes.put(next).await {
                        tracing::info!(home = %name, ?nodes, "the copies in sync have changed");
                    }
                });
            }
        }
        continues
    }

    /// Returns the members that can hold a copy. A member whose replication failed only recently
    /// still counts, because it may be restarting, unless a working copy is needed `at_once`.
    fn usable(&mut self, members: &[NodeId], now: Instant, at_once: bool) -> Vec<NodeId> {
        let unhealthy = members.iter().filter(|node| self.feeds.progress(**node).1.is_some());
        self.unhealthy = unhealthy
            .map(|node| (*node, self.unhealthy.get(node).copied().unwrap_or(now)))
            .collect();
        let is_usable = |node: &NodeId| {
            self.unhealthy.get(node).is_none_or(|since| !at_once && now - *since < REPLACE_AFTER)
        };
        members.iter().copied().filter(is_usable).collect()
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

    /// Starts a search for a mirror to move the home to. Normally only the node that the home
    /// originally belongs to qualifies; if this node is stopping or drained, any in-sync mirror
    /// does.
    fn search_successor(&mut self, home: &Home) {
        let (homes, id) = (self.homes.clone(), home.id);
        let leaves = (homes.is_stopping() || homes.broker.is_drained())
            && (id != home.server || homes.has_sessions(id));
        let mut successors: Vec<_> = home.in_sync.iter().map(|copy| copy.node).collect();
        successors.retain(|node| {
            (leaves || *node == id) && self.feeds.primary(|it| it.is_in_sync(*node))
        });
        successors.sort_by_key(|node| node.wrapping_sub(id));
        if successors.is_empty() || !self.searching.is_empty() || !homes.raft.lease_held() {
            return;
        }
        let home = home.clone();
        self.searching.spawn(async move {
            // Require a working Raft leader, or clients would wait for an election during the move.
            homes.raft.read_barrier().await.ok()?;
            for node in successors {
                if homes.ask(node, id).await.is_ok_and(|report| report.is_willing) {
                    return homes.prepare_on(node, &home).await.then_some(node);
                }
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
    /// Chooses which of `nodes` should hold a copy of a home.
    pub(super) fn place(&self, home: &Home, nodes: &[NodeId]) -> Vec<NodeId> {
        let candidate =
            |node: &NodeId| Candidate { node: *node, zone: self.zone_of(*node).map(Arc::from) };
        place(
            home.id,
            home.server,
            &nodes.iter().map(candidate).collect::<Vec<_>>(),
            self.copies_asked(),
        )
    }
}
