//! The sending end of a journal's streams.
//!
//! A mirror that has been sent everything is *live*: the store's thread puts each round on its wire. One
//! that is behind, or whose wire is full, is fed from the files by its task, so it costs no memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_config::Durability;
use spanmq_mqtt::metrics::Metrics;
use spanmq_mqtt::{HomeJournal, Mirrors};
use spanmq_port::{WireSession, WireTx};
use spanmq_replica::{Append, History, Server};
use spanmq_segment::SegmentReader;
use spanmq_state::{Home, NodeId, Replica};
use tokio::sync::Notify;

use super::wire::{Answer, Hello, LAST, MORE, PIECE_BYTES, json};
use super::{Homes, blocking};
use crate::wiring::home_router::Lane;

/// Bytes read from the files at a time.
const READ_BYTES: u64 = 512 << 10;
/// Pauses before a mirror is tried again: the first one, and the longest.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// The streams of one home in one epoch.
pub(super) struct Feeds {
    homes: Arc<Homes>,
    home: Home,
    history: History,
    pub(super) journal: Arc<HomeJournal>,
    reader: SegmentReader,
    metrics: Arc<Metrics>,
    state: Mutex<State>,
    /// A mirror has come or gone.
    pub(super) changed: Notify,
}

struct State {
    server: Server,
    feeds: BTreeMap<NodeId, Feed>,
    /// Why the last stream to a node ended, until one works.
    problems: BTreeMap<NodeId, String>,
}

struct Feed {
    wire: WireTx,
    /// The records before this one are on the wire.
    sent: u64,
    is_live: bool,
    behind: Arc<Notify>,
}

impl Mirrors for Feeds {
    fn appended(&self, from: u64, records: Vec<&[u8]>) {
        let end = from + records.len() as u64;
        let append = Append { from, keep: self.reader.first(), records };
        let mut encoded = None;
        self.with(|state| {
            state.server.appended(end);
            for feed in state.feeds.values_mut().filter(|feed| feed.is_live) {
                let bytes = encoded.get_or_insert_with(|| Bytes::from(append.encode()));
                if feed.sent == from && feed.wire.try_send(LAST, bytes.clone()).is_ok() {
                    feed.sent = end;
                    self.metrics.home_bytes_copied.add(bytes.len() as u64);
                } else {
                    feed.is_live = false;
                    feed.behind.notify_one();
                }
            }
        });
    }

    fn needed_from(&self) -> u64 {
        self.state.lock().feeds.values().map(|feed| feed.sent).min().unwrap_or(u64::MAX)
    }
}

impl Feeds {
    /// From now on the journal's answers wait for the copies that `home` names.
    pub(super) fn attach(
        homes: Arc<Homes>,
        home: Home,
        history: History,
        journal: Arc<HomeJournal>,
    ) -> anyhow::Result<Arc<Self>> {
        let reader = journal.reader().context("there is no journal")?;
        let server = Server::new(Instant::now(), home.clone(), reader.next());
        let state = Mutex::new(State { server, feeds: BTreeMap::new(), problems: BTreeMap::new() });
        let metrics = homes.broker.metrics();
        let feeds = Arc::new(Self {
            homes,
            home,
            history,
            journal,
            reader,
            metrics,
            state,
            changed: Notify::new(),
        });
        feeds.journal.replicate(Arc::<Self>::downgrade(&feeds));
        // A broker that runs already may have written more in between.
        feeds.server(|server| server.appended(feeds.reader.next()));
        Ok(feeds)
    }

    /// Tells or asks the machine, and releases the answers that it has confirmed.
    pub(super) fn server<T>(&self, step: impl FnOnce(&mut Server) -> T) -> T {
        self.with(|state| step(&mut state.server))
    }

    fn with<T>(&self, step: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = step(&mut state);
        let confirmed = state.server.confirmed();
        drop(state);
        self.journal.confirm(confirmed);
        result
    }

    /// The part of the records that a mirror has, and what is wrong with it.
    pub(super) fn progress(&self, node: NodeId) -> (f64, Option<String>) {
        let (state, first) = (self.state.lock(), self.reader.first());
        let kept = |next: u64| next.saturating_sub(first) as f64 + 1.0;
        let part =
            state.server.acked_by(node).map_or(0.0, |acked| kept(acked) / kept(state.server.end()));
        let problem = if !self.homes.is_up(node) {
            Some("its node does not answer".to_owned())
        } else if state.server.is_slow(Instant::now(), node) {
            Some("its disk or network is too slow: it lagged by more than a second".to_owned())
        } else {
            state.problems.get(&node).cloned()
        };
        (part, problem)
    }

    /// Nodes that are being sent the journal, or were until something went wrong.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        let state = self.state.lock();
        state.feeds.keys().chain(state.problems.keys()).copied().collect()
    }

    /// A node is not tried any more.
    pub(super) fn forget(&self, node: NodeId) {
        self.lose(node);
        self.state.lock().problems.remove(&node);
    }

    fn lose(&self, node: NodeId) {
        self.with(|state| {
            state.feeds.remove(&node);
            state.server.lost(node);
        });
    }

    /// Keeps the copy on `node` up to date, until this is dropped.
    pub(super) async fn feed(self: Arc<Self>, node: NodeId) {
        let mut pause = PAUSES.0;
        loop {
            let began = Instant::now();
            let Err(error) = self.stream(node).await;
            self.lose(node);
            self.changed.notify_one();
            let problem = format!("{error:#}");
            if self.state.lock().problems.insert(node, problem.clone()).is_none() {
                tracing::info!(home = %self.home.name, node, problem, "a copy does not follow");
            }
            pause = if began.elapsed() > PAUSES.1 { PAUSES.0 } else { PAUSES.1.min(pause * 2) };
            tokio::time::sleep(pause).await;
        }
    }

    async fn stream(&self, node: NodeId) -> anyhow::Result<std::convert::Infallible> {
        let wire = self.homes.raft.peers().wire(node, Lane::Journal.of_home(self.home.number));
        let mut session = wire.context("its node is no member")?.connect().await?;
        let wire = session.tx().clone();
        let records = self.reader.first()..self.server(|server| server.end());
        let (backlog, fsync) = (records.end, self.homes.durability == Durability::LocalFsync);
        let hello = Hello { home: self.home.id, history: self.history.clone(), records, fsync };
        wire.send(LAST, json(&hello)).await?;
        let (run, next) = answer(&session.ack().await?.body)?;
        let behind = Arc::new(Notify::new());
        let is_in_sync = self.with(|state| {
            state.server.connected(Instant::now(), Replica { node, run }, next);
            state.feeds.insert(
                node,
                Feed { wire: wire.clone(), sent: next, is_live: false, behind: behind.clone() },
            );
            if next >= backlog {
                state.problems.remove(&node);
            }
            state.server.is_in_sync(node)
        });
        self.changed.notify_one();
        let sending = async {
            loop {
                // Publishers wait for a copy that is in sync, so no limit holds for that.
                self.catch_up(node, &wire, if is_in_sync { 0 } else { backlog }).await?;
                behind.notified().await;
            }
        };
        tokio::select! {
            ended = sending => ended,
            ended = self.take_acks(node, &mut session) => ended,
        }
    }

    async fn take_acks(
        &self,
        node: NodeId,
        session: &mut WireSession,
    ) -> anyhow::Result<std::convert::Infallible> {
        loop {
            let ack = session.ack().await?;
            if !ack.body.is_empty() {
                answer(&ack.body)?;
            }
            self.with(|state| {
                state.problems.remove(&node);
                state.server.acked(node, ack.seq);
            });
        }
    }

    /// Sends from the files until the mirror is live. Records before `backlog` go at `session.copy_rate`;
    /// newer ones do not, or a busy home would never be caught up with.
    async fn catch_up(&self, node: NodeId, wire: &WireTx, backlog: u64) -> anyhow::Result<()> {
        loop {
            let keep = self.reader.first();
            let (from, end) = self
                .with(|state| {
                    let (feed, end) = (state.feeds.get_mut(&node)?, state.server.end());
                    feed.is_live = feed.sent >= end;
                    Some((feed.sent, end))
                })
                .context("the stream was ended")?;
            if from >= end {
                return Ok(());
            }
            let (reader, began) = (self.reader.clone(), tokio::time::Instant::now());
            let records = blocking(move || reader.read_range(from, end, READ_BYTES)).await?;
            ensure!(!records.is_empty(), "it fell behind the oldest record, and starts over");
            let sent = from + records.len() as u64;
            let keep = if sent == end { keep } else { 0 };
            let records = records.iter().map(Vec::as_slice).collect();
            let mut bytes = Bytes::from(Append { from, keep, records }.encode());
            let time = Duration::from_secs_f64(bytes.len() as f64 / self.homes.copy_rate as f64);
            self.metrics.home_bytes_copied.add(bytes.len() as u64);
            while bytes.len() > PIECE_BYTES {
                wire.send(MORE, bytes.split_to(PIECE_BYTES)).await?;
            }
            wire.send(LAST, bytes).await?;
            self.state.lock().feeds.entry(node).and_modify(|feed| feed.sent = sent);
            if sent < backlog {
                tokio::time::sleep_until(began + time).await;
            }
        }
    }
}

fn answer(body: &[u8]) -> anyhow::Result<(u64, u64)> {
    match serde_json::from_slice(body)? {
        Answer::Follows { run, next } => Ok((run, next)),
        Answer::Failed(why) => bail!(why),
    }
}
