//! The primary's side of journal replication: one stream to each mirror.
//!
//! A mirror that has been sent all records is *live*: the journal's task writes each new
//! batch directly to its wire. A mirror that is behind, or whose wire is full, is fed from the
//! files by its own task, so its backlog needs no memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_config::Durability;
use spanmq_host::blocking;
use spanmq_mqtt::metrics::Metrics;
use spanmq_mqtt::{HomeJournal, Mirrors};
use spanmq_port::{WireSession, WireTx};
use spanmq_queue::room::{JournalUse, MirrorLimit};
use spanmq_replica::{Append, History, Primary};
use spanmq_segment::{Room, SegmentReader};
use spanmq_state::{Home, NodeId, Replica};
use spanmq_transport::Channel;
use tokio::sync::Notify;

use super::Homes;
use super::mirror_disks::{self, MirrorDisk};
use super::wire::{Hello, LAST, MORE, MirrorReply, PIECE_BYTES, REPORT, UseReport, json};

/// Bytes read from the files at a time.
const READ_BYTES: u64 = 512 << 10;
/// Initial and maximum backoff before reconnecting to a mirror.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// The replication streams of one home during one epoch.
pub(super) struct Feeds {
    homes: Arc<Homes>,
    home: Home,
    history: History,
    pub(super) journal: Arc<HomeJournal>,
    reader: SegmentReader,
    metrics: Arc<Metrics>,
    /// Held during writes to the sockets, so it is separate from `state`, which acknowledgements
    /// need. Lock it before `state`.
    feeds: Mutex<BTreeMap<NodeId, Feed>>,
    state: Mutex<State>,
    /// Notified when a mirror connects or disconnects.
    pub(super) changed: Notify,
}

struct State {
    primary: Primary,
    /// The last stream error of each node, kept until replication to that node works again.
    problems: BTreeMap<NodeId, String>,
    /// The present stream to each mirror whose disk has ample space. Workers record the plain
    /// acknowledgements of these streams as they read them.
    healthy: BTreeMap<NodeId, StreamId>,
}

/// Tells a stream from earlier ones to the same mirror, whose acknowledgements no longer count.
type StreamId = u64;

impl State {
    fn acked(&mut self, node: NodeId, next: u64) {
        self.problems.remove(&node);
        self.primary.acked(node, next);
    }
}

struct Feed {
    wire: WireTx,
    /// All records before this number have been sent.
    sent: u64,
    is_live: bool,
    behind: Arc<Notify>,
    /// The free disk space in the mirror's last answer.
    room: Room,
    /// The first needed record that the last poll has told the mirror.
    polled_keep: u64,
    /// The last report on the journal, and the mirror's last answer to one.
    reported: Option<JournalUse>,
    limit: Option<MirrorLimit>,
}

impl Mirrors for Feeds {
    fn appended(&self, from: u64, records: Vec<&[u8]>) {
        let end = from + records.len() as u64;
        let append = Append { from, keep: self.reader.first(), records };
        let mut encoded = None;
        let mut feeds = self.feeds.lock();
        self.primary(|primary| {
            debug_assert_eq!(from, primary.end(), "the mirrors are told of every record");
            primary.appended(end);
        });
        for feed in feeds.values_mut().filter(|feed| feed.is_live) {
            let bytes = encoded.get_or_insert_with(|| Bytes::from(append.encode()));
            if feed.sent == from && feed.wire.try_send_now(LAST, bytes.clone()).is_ok() {
                feed.sent = end;
                self.metrics.home_bytes_copied.add(bytes.len() as u64);
            } else {
                feed.is_live = false;
                feed.behind.notify_one();
            }
        }
    }

    fn needed_from(&self) -> u64 {
        self.feeds.lock().values().map(|feed| feed.sent).min().unwrap_or(u64::MAX)
    }

    fn can_take_over(&self) -> bool {
        self.state.lock().primary.has_mirrors()
    }
}

impl Feeds {
    /// Attaches replication to the journal. From then on, its acknowledgements wait for the in-sync
    /// copies of `home`.
    pub(super) fn attach(
        homes: Arc<Homes>,
        home: Home,
        history: History,
        journal: Arc<HomeJournal>,
    ) -> anyhow::Result<Arc<Self>> {
        let reader = journal.reader().context("there is no journal")?;
        let primary = Primary::new(Instant::now(), home.clone(), reader.next());
        let state =
            Mutex::new(State { primary, problems: BTreeMap::new(), healthy: BTreeMap::new() });
        let metrics = homes.broker.metrics();
        let feeds = Arc::new(Self {
            homes,
            home,
            history,
            journal,
            reader,
            metrics,
            feeds: Mutex::default(),
            state,
            changed: Notify::new(),
        });
        feeds.journal.replicate(Arc::<Self>::downgrade(&feeds));
        // Pass on what is confirmed already: everything, if the home has no mirrors.
        feeds.primary(|_| ());
        Ok(feeds)
    }

    /// Runs `step` on the primary's state machine, then releases the acknowledgements of confirmed
    /// records.
    pub(super) fn primary<T>(&self, step: impl FnOnce(&mut Primary) -> T) -> T {
        self.with(|state| step(&mut state.primary))
    }

    fn with<T>(&self, step: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = step(&mut state);
        let confirmed = state.primary.confirmed();
        drop(state);
        self.journal.confirm(confirmed);
        result
    }

    /// Sends an empty append to the mirrors that an idle journal would leave uninformed: it lets
    /// them delete purged records, and makes them report their disk space while any is short.
    pub(super) fn poll(&self) {
        let (mut feeds, keep) = (self.feeds.lock(), self.reader.first());
        let is_tight = self.homes.launcher.space.room() > Room::Ample;
        for feed in feeds.values_mut().filter(|feed| feed.is_live) {
            if is_tight || feed.room > Room::Ample || feed.polled_keep != keep {
                let append = Append { from: feed.sent, keep, records: Vec::new() };
                if feed.wire.try_send(LAST, append.encode().into()).is_ok() {
                    feed.polled_keep = keep;
                }
            }
        }
        let limit = mirror_disks::limit(&self.update_disks(&feeds));
        drop(feeds);
        self.set_limit(limit);
        self.report_use();
    }

    /// Tells the mirrors what the journal holds, so that they can count it in the room on their disks.
    fn report_use(&self) {
        let space = &self.homes.launcher.space;
        let used = space.ledger().journal_use(self.home.id, || self.journal.live_bytes());
        for feed in self.feeds.lock().values_mut() {
            // A copy that is being filled grows although the journal does not.
            let reported = feed.reported.as_ref().filter(|_| feed.is_live);
            if mirror_disks::is_report_due(&used, reported, feed.limit)
                && feed.wire.try_send(REPORT, json(&UseReport::from(&used))).is_ok()
            {
                feed.reported = feed.is_live.then(|| used.clone());
            }
        }
    }

    /// Records the limit that a mirror has answered with.
    fn note_limit(&self, node: NodeId, limit: MirrorLimit) {
        let mut feeds = self.feeds.lock();
        feeds.entry(node).and_modify(|feed| feed.limit = Some(limit));
        let limit = mirror_disks::limit(&self.update_disks(&feeds));
        drop(feeds);
        self.set_limit(limit);
    }

    fn set_limit(&self, limit: Option<MirrorLimit>) {
        self.journal.set_crowded_mirror(limit.is_some_and(|it| it.is_crowded));
        self.homes.launcher.space.ledger().copies.set_limit(self.home.id, limit);
    }

    /// Tells the journal about its mirrors' disks, and returns them. While no mirror in sync is
    /// connected, their last state stays: a primary that gives up its home disconnects them itself.
    fn update_disks(&self, feeds: &BTreeMap<NodeId, Feed>) -> Vec<MirrorDisk> {
        let state = self.state.lock();
        let disk = |(&node, feed): (&NodeId, &Feed)| MirrorDisk {
            node,
            room: feed.room,
            limit: feed.limit,
            is_in_sync: state.primary.is_in_sync(node),
        };
        let disks = Vec::from_iter(feeds.iter().map(disk));
        let range = mirror_disks::range(&disks);
        if range.is_some() || !state.primary.has_mirrors() {
            self.journal.set_mirror_disks(range);
        }
        disks
    }

    /// Records the disk space that a mirror has reported.
    ///
    /// # Errors
    /// The stream must end, to leave the mirror the rest of its reserve.
    fn note_room(&self, node: NodeId, room: Room) -> anyhow::Result<()> {
        let mut feeds = self.feeds.lock();
        feeds.entry(node).and_modify(|feed| feed.room = room);
        let disks = self.update_disks(&feeds);
        ensure!(!mirror_disks::must_spare(node, &disks), "its disk has almost no space left");
        Ok(())
    }

    /// Returns the fraction of the journal that a mirror has, and its current problem, if any.
    pub(super) fn progress(&self, node: NodeId) -> (f64, Option<String>) {
        let (state, first) = (self.state.lock(), self.reader.first());
        let kept = |next: u64| next.saturating_sub(first) as f64 + 1.0;
        let part = state
            .primary
            .acked_by(node)
            .map_or(0.0, |acked| kept(acked) / kept(state.primary.end()));
        let problem = if !self.homes.is_up(node) {
            Some("its node does not answer".to_owned())
        } else if self.homes.is_aside(node) {
            Some("its node is slow, and has stepped aside".to_owned())
        } else if state.primary.is_slow(Instant::now(), node) {
            Some("its disk or network is too slow: it lagged by more than a second".to_owned())
        } else {
            state.problems.get(&node).cloned()
        };
        (part, problem)
    }

    /// Returns the nodes with an active or a failed replication stream.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        let (feeds, state) = (self.feeds.lock(), self.state.lock());
        feeds.keys().chain(state.problems.keys()).copied().collect()
    }

    /// Drops all state of a node that is no longer a replication target.
    pub(super) fn forget(&self, node: NodeId) {
        self.lose(node);
        self.state.lock().problems.remove(&node);
    }

    fn lose(&self, node: NodeId) {
        self.feeds.lock().remove(&node);
        self.with(|state| {
            state.healthy.remove(&node);
            state.primary.lost(node);
        });
    }

    /// Replicates the journal to `node` and reconnects after errors, until the future is dropped.
    pub(super) async fn feed(self: Arc<Self>, node: NodeId) {
        let mut pause = BACKOFF.0;
        loop {
            let began = Instant::now();
            let Err(error) = self.stream(node).await;
            self.lose(node);
            self.changed.notify_one();
            let problem = format!("{error:#}");
            if self.state.lock().problems.insert(node, problem.clone()).is_none() {
                tracing::info!(home = %self.home.name, node, problem, "replication to a mirror failed");
            }
            pause = if began.elapsed() > BACKOFF.1 { BACKOFF.0 } else { BACKOFF.1.min(pause * 2) };
            tokio::time::sleep(pause).await;
        }
    }

    async fn stream(self: &Arc<Self>, node: NodeId) -> anyhow::Result<!> {
        let wire = self.homes.raft.peers().wire(node, Channel::Journal.of_home(self.home.number));
        // One worker reads the acknowledgements of all mirrors, because they tend to arrive together.
        let reader = self.homes.broker.reader_for(self.homes.raft.id());
        let mut session =
            wire.context("its node is not a member")?.read_on(reader).connect().await?;
        let wire = session.tx().clone();
        let records = self.reader.first()..self.primary(|primary| primary.end());
        let (backlog, fsync) = (records.end, self.homes.durability == Durability::LocalFsync);
        let hello = Hello { home: self.home.id, history: self.history.clone(), records, fsync };
        wire.send(LAST, json(&hello)).await?;
        let Reply::Follows(run, next, room) = parse_reply(&session.ack().await?.body)? else {
            bail!("it has not answered the handshake");
        };
        let behind = Arc::new(Notify::new());
        let is_in_sync = self.with(|state| {
            state.primary.connected(Instant::now(), Replica { node, run }, next);
            if next >= backlog && room < Room::Critical {
                state.problems.remove(&node);
            }
            state.primary.is_in_sync(node)
        });
        let feed = Feed {
            wire: wire.clone(),
            sent: next,
            is_live: false,
            behind: behind.clone(),
            room,
            polled_keep: 0,
            reported: None,
            limit: None,
        };
        self.feeds.lock().insert(node, feed);
        self.note_room(node, room)?;
        self.changed.notify_one();
        let sending = async {
            loop {
                // Skip the rate limit for an in-sync mirror, because publishers wait for it.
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
        self: &Arc<Self>,
        node: NodeId,
        session: &mut WireSession,
    ) -> anyhow::Result<!> {
        let (feeds, stream) = (Arc::downgrade(self), rand::random());
        session.on_ack(move |ack| {
            let acked = |state: &mut State| {
                let is_healthy = state.healthy.get(&node) == Some(&stream);
                is_healthy.then(|| state.acked(node, ack.seq)).is_some()
            };
            ack.body.is_empty() && feeds.upgrade().is_some_and(|feeds| feeds.with(acked))
        });
        loop {
            let ack = session.ack().await?;
            let room = match (!ack.body.is_empty()).then(|| parse_reply(&ack.body)).transpose()? {
                None => Room::Ample,
                Some(Reply::Follows(.., room)) => room,
                Some(Reply::Limit(limit)) => {
                    self.note_limit(node, limit);
                    continue;
                }
            };
            self.note_room(node, room)?;
            self.with(|state| {
                match room {
                    Room::Ample => state.healthy.insert(node, stream),
                    _ => state.healthy.remove(&node),
                };
                state.acked(node, ack.seq);
            });
        }
    }

    /// Sends records from the files until the mirror has caught up. Records before `backlog` are
    /// limited to `session.copy_rate`. Newer ones are not, or a mirror of a busy home would never
    /// catch up.
    async fn catch_up(&self, node: NodeId, wire: &WireTx, backlog: u64) -> anyhow::Result<()> {
        loop {
            let keep = self.reader.first();
            let (from, end) = {
                let mut feeds = self.feeds.lock();
                let feed = feeds.get_mut(&node).context("the stream was ended")?;
                let end = self.primary(|primary| primary.end());
                feed.is_live = feed.sent >= end;
                (feed.sent, end)
            };
            if from >= end {
                return Ok(());
            }
            let reader = self.reader.clone();
            let records = blocking(move || reader.read_range(from, end, READ_BYTES)).await?;
            ensure!(!records.is_empty(), "it fell behind the oldest record, and starts over");
            let sent = from + records.len() as u64;
            let keep = if sent == end { keep } else { 0 };
            let records = records.iter().map(Vec::as_slice).collect();
            let mut bytes = Bytes::from(Append { from, keep, records }.encode());
            let next_at = (sent < backlog).then(|| self.homes.pace(bytes.len()));
            self.metrics.home_bytes_copied.add(bytes.len() as u64);
            while bytes.len() > PIECE_BYTES {
                wire.send(MORE, bytes.split_to(PIECE_BYTES)).await?;
            }
            wire.send(LAST, bytes).await?;
            self.feeds.lock().entry(node).and_modify(|feed| feed.sent = sent);
            if let Some(at) = next_at {
                tokio::time::sleep_until(at).await;
            }
        }
    }
}

impl Drop for Feeds {
    fn drop(&mut self) {
        // If this node already serves the next epoch, its next poll sets the limit again.
        self.set_limit(None);
    }
}

/// A [`MirrorReply`] that lets the stream go on.
enum Reply {
    Follows(u64, u64, Room),
    Limit(MirrorLimit),
}

fn parse_reply(body: &[u8]) -> anyhow::Result<Reply> {
    match serde_json::from_slice(body)? {
        MirrorReply::Follows { run, next, room } => {
            Ok(Reply::Follows(run, next, Room::from_number(room)))
        }
        MirrorReply::Limit(limit) => Ok(Reply::Limit(limit)),
        MirrorReply::Failed(why) => bail!(why),
    }
}
