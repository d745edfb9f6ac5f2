//! One epoch of a home on the node that serves it: keeps its copies, and gives it up at the right time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_mqtt::HomeJournal;
use spanmq_replica::{Candidate, History, hand_over, place};
use spanmq_state::{Home, NodeId};
use spanmq_supervisor::Critical;
use tokio::task::{JoinHandle, JoinSet};

use super::feed::Feeds;
use super::launcher::Unregistered;
use super::role::HomeRole;
use super::{Homes, TICK, blocking};
use crate::wiring::home_router::Served;

/// A copy that has been out of order so long is replaced, if there is a node to spare. A restart is quicker.
const REPLACE_AFTER: Duration = Duration::from_secs(30);
/// A server that cannot write its journal or change its register for so long lets the others take over.
const STUCK_AFTER: Duration = Duration::from_secs(3);
/// A disk that takes so long for one write counts as failed.
const DISK_LIMIT: Duration = Duration::from_secs(5);
/// How long a hand-over waits for wills, and for the last records to be confirmed.
const FLUSH_LIMIT: Duration = Duration::from_millis(500);
/// Freeing so many sessions keeps a core busy, so it waits until the move is over.
const MANY_SESSIONS: u64 = 10_000;
const FREE_AFTER: Duration = Duration::from_secs(1);

/// Why an epoch ends.
enum End {
    Deposed,
    HandOver(NodeId),
}

/// The copies of a home, as its server keeps them.
struct Serving {
    homes: Arc<Homes>,
    feeds: Arc<Feeds>,
    streams: BTreeMap<NodeId, JoinHandle<()>>,
    /// Since when nodes have been unable to keep a copy.
    unwell: BTreeMap<NodeId, Instant>,
    /// At most one proposal.
    proposing: JoinSet<()>,
    /// At most one search for the next server.
    searching: JoinSet<Option<NodeId>>,
    stuck_since: Option<Instant>,
    /// What the node's gauge counts for this home.
    missing: i64,
}

impl HomeRole {
    /// Begins to make copies of a journal that the broker has been writing all along.
    pub(super) async fn serve_first(&mut self, home: Home, first: Unregistered) {
        let Unregistered { served, journal } = first;
        // Otherwise an earlier run of the node has asked for this register.
        while self.is_server(&home) {
            let copy = self.copy.clone();
            match blocking(move || copy.begin_first()).await {
                Ok(history) => return self.serve_epoch(home, history, journal, Some(served)).await,
                Err(error) => tracing::error!("the session journal gets no copies yet: {error:#}"),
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
        // The mirrors connect while the journal is read.
        serving.look(&home, None).await;
        let served = match running {
            Some(served) => Ok(served),
            None => {
                let copy = self.copy.clone();
                let prepared = blocking(move || copy.preparation.take()).await;
                homes.launcher.serve(&homes.broker, &home, journal.clone(), prepared).await
            }
        };
        let mut heir = None;
        match served {
            Ok(served) => {
                tracing::info!(home = %home.name, epoch = home.epoch, "this node serves a home");
                match self.until_end(&home, &mut serving, &served).await {
                    End::Deposed => served.fence.raise(),
                    End::HandOver(node) => heir = Some(node),
                }
                tracing::info!(home = %home.name, heir, "this node no longer serves a home");
                self.close(served, heir.map(|_| &serving)).await;
            }
            Err(error) => self.fail(&home, &error),
        }
        serving.end().await;
        self.copy.end(&journal);
        // If this fails, the copies see that nobody serves, and one takes over.
        if let Some((heir, now)) = heir.zip(homes.router.register(self.id))
            && now.epoch == home.epoch
            && now.is_on(heir)
        {
            homes.put(hand_over(&now, heir)).await;
        }
    }

    async fn until_end(&mut self, begun: &Home, serving: &mut Serving, served: &Served) -> End {
        loop {
            let home = self.homes.router.register(self.id).filter(|home| home.epoch == begun.epoch);
            let Some(home) = home.filter(|home| self.copy.greeted_in() <= home.epoch) else {
                #[cfg(feature = "mutants")]
                if fail::eval("mutant::old-server-answers", |_| ()).is_some() {
                    serving.feeds.journal.confirm(u64::MAX);
                    tokio::time::sleep(TICK).await;
                }
                return End::Deposed;
            };
            let goes_on = serving.look(&home, Some(served)).await;
            self.copy.set_active_in(if goes_on { home.epoch } else { 0 });
            if cannot_write(served) {
                self.copy.note_failure();
            }
            serving.search_heir(&home);
            tokio::select! {
                () = self.pause(TICK) => {}
                () = serving.feeds.changed.notified() => {}
                Some(Ok(Some(heir))) = serving.searching.join_next() => return End::HandOver(heir),
            }
        }
    }

    /// Sends the clients away, and frees the journal's files. A hand-over first finishes what is under way, so
    /// that little comes twice.
    async fn close(&self, served: Served, handing_over: Option<&Serving>) {
        let homes = &self.homes;
        homes.router.served.send_modify(|all| drop(all.remove(&self.id)));
        if self.id == homes.raft.id() {
            let accepts_after = if homes.is_stopping() { Duration::MAX } else { Duration::ZERO };
            if let Err(error) = homes.launcher.gateway(&homes.broker, accepts_after).await {
                Critical("the node").end(&format!("has nothing behind its listeners: {error:#}"));
            }
        }
        served.broker.release(handing_over.map_or(Duration::ZERO, |_| FLUSH_LIMIT)).await;
        if let Some(serving) = handing_over {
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
            unwell: BTreeMap::new(),
            proposing: JoinSet::new(),
            searching: JoinSet::new(),
            stuck_since: None,
            missing: 0,
        }
    }

    /// Brings streams and register into line with where copies should be. False: this node is stuck, and
    /// has ended its streams so that the mirrors take over.
    async fn look(&mut self, home: &Home, served: Option<&Served>) -> bool {
        let (homes, now) = (self.homes.clone(), Instant::now());
        let members = homes.members();
        let copies = homes.copies_asked().min(members.len());
        self.feeds.server(|server| server.registered(home));
        let well = 1 + self
            .feeds
            .server(|server| members.iter().filter(|node| server.is_in_sync(**node)).count());
        self.count_missing(copies.saturating_sub(well));
        let usable = self.usable(&members, now, well == 1);
        let wanted = homes.place(home, &usable);
        // Those that are out of order are tried on, and get their place back.
        let mut fed = [wanted.clone(), homes.place(home, &members)].concat();
        fed.extend(home.in_sync.iter().map(|copy| copy.node));
        fed.retain(|node| *node != home.server);
        let change = self.feeds.server(|server| {
            let dead = |node: &&NodeId| server.acked_by(**node).is_none() && !homes.is_up(**node);
            let dead: Vec<_> = fed.iter().filter(dead).collect();
            dead.into_iter().for_each(|node| server.lost(*node));
            server.plan(now, &wanted, copies)
        });
        let is_stuck =
            change.is_some() && !homes.raft.lease_held() || served.is_some_and(cannot_write);
        let could_move = home.in_sync.len() > 1 && homes.has_sessions(home.id);
        self.stuck_since = (is_stuck && could_move).then(|| self.stuck_since.unwrap_or(now));
        let goes_on = self.stuck_since.is_none_or(|since| now - since < STUCK_AFTER);
        self.feed(if goes_on { &fed } else { &[] }).await;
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
        goes_on
    }

    /// Members that can keep a copy, or are expected to again soon unless one is needed `at_once`.
    fn usable(&mut self, members: &[NodeId], now: Instant, at_once: bool) -> Vec<NodeId> {
        let unwell = members.iter().filter(|node| self.feeds.progress(**node).1.is_some());
        self.unwell =
            unwell.map(|node| (*node, self.unwell.get(node).copied().unwrap_or(now))).collect();
        let is_usable = |node: &NodeId| {
            self.unwell.get(node).is_none_or(|since| !at_once && now - *since < REPLACE_AFTER)
        };
        members.iter().copied().filter(is_usable).collect()
    }

    /// Runs streams to these nodes, and to no others.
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

    /// Asks who would take the home: its own node, or anybody if this one is about to stop.
    fn search_heir(&mut self, home: &Home) {
        let (homes, id) = (self.homes.clone(), home.id);
        let leaves = (homes.is_stopping() || homes.broker.is_drained())
            && (id != home.server || homes.has_sessions(id));
        let mut heirs: Vec<_> = home.in_sync.iter().map(|copy| copy.node).collect();
        heirs
            .retain(|node| (leaves || *node == id) && self.feeds.server(|it| it.is_in_sync(*node)));
        heirs.sort_by_key(|node| node.wrapping_sub(id));
        if heirs.is_empty() || !self.searching.is_empty() || !homes.raft.lease_held() {
            return;
        }
        let home = home.clone();
        self.searching.spawn(async move {
            // Clients would wait for as long as an election takes.
            homes.raft.read_barrier().await.ok()?;
            for node in heirs {
                if homes.ask(node, id).await.is_ok_and(|report| report.is_willing) {
                    return homes.prepare_on(node, &home).await.then_some(node);
                }
            }
            None
        });
    }

    async fn flush(&self) {
        let flushed = async {
            while self.feeds.server(|server| server.confirmed() < server.end()) {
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
    /// Those of `nodes` that should have a copy of a home.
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
