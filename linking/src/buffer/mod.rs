//! The link buffer: this node's queue of messages for one remote.
//!
//! Each traffic class has one or a few [`Log`]s; a link without classes has one (decision 33). QoS
//! 1 and 2 messages are written to disk before they are acknowledged, unless the mode is `memory`.
//! QoS 0 messages stay in memory until a clean stop. The buffer owns the link's send [`Engine`].
//!
//! *Limits*: the link's `buffer` and `classes` settings limit the bytes in memory, the bytes on
//! disk and the message age. So does its [`Share`] of the node. Dropped messages are counted by reason.

mod append;
mod backlog;
mod browse;
mod class;
#[cfg(test)]
mod class_tests;
mod copied;
mod fetch;
mod latest;
mod log;
mod log_name;
mod record;
mod recovered;
mod sent_values;
mod settle;
mod share;
mod stats;
mod stuck;
mod surplus;
#[cfg(test)]
mod tests;
mod traced;

use std::collections::{HashMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use spanmq_clock::expiry_clock_ms;
use spanmq_link_protocol::config::{BufferConfig, BufferMode};
use spanmq_link_protocol::forward::Pace;
use spanmq_link_protocol::line::Drain;
use spanmq_link_protocol::send::{Engine, Protocol};
use spanmq_link_protocol::status::ClassMetrics;
use spanmq_queue::room::PerTier;
use spanmq_segment::SegmentError;

pub use browse::{Bookmarks, BufferEntry, BufferListing};
use class::Class;
pub use copied::{BufferProgress, CopiedBatch};
pub(crate) use fetch::{FetchLimits, Fetched, Hold, Target};
use log::Log;
pub use log::browse::Bookmark;
use log_name::LogName;
pub(crate) use log_name::{Origin, class_of, classes_dir};
pub(crate) use record::{Append, Appends, Head, decode, encode_like, is_late};
pub use recovered::Portion;
pub(crate) use recovered::Records;
use sent_values::SentValues;
pub(crate) use sent_values::{Landed, SentValue};
pub(crate) use settle::Settled;
pub(crate) use share::Share;
use share::{Growth, Limit};
pub use stats::BufferStats;
pub(crate) use stuck::Blocked;
pub use stuck::StuckMessages;
pub(crate) use surplus::BASE_BYTES;

/// Maximum number of deleted logs whose names are remembered, so that their copies on other nodes
/// can be released too.
const FINISHED_MAX: usize = 256;

/// Identifies one log of a link's buffer: the index of its traffic class, and the log's index
/// within that class.
type Place = (usize, usize);

/// The buffer of one link on this node.
#[derive(derive_more::Debug)]
pub(crate) struct LinkBuffer {
    /// The name of its link, for traces.
    pub(crate) link: Arc<str>,
    /// The folder of the default class's log.
    dir: PathBuf,
    /// Whether every append is synced to disk (`durability = local-fsync`).
    fsync: bool,
    config: BufferConfig,
    /// The default class comes first. A class removed from the configuration stays until its
    /// messages are sent.
    classes: Vec<Class>,
    share: Share,
    /// The limits of both tiers that follow from `share`.
    limits: [Limit; 2],
    /// The bytes that its node has room for, where no size is configured.
    ceiling: PerTier<u64>,
    growth: Growth,
    connections: usize,
    /// When each connection last fetched messages.
    fetched_at: Vec<Instant>,
    /// The number of connections that the lanes are spread over as soon as nothing is in flight.
    grows_to: Option<usize>,
    pub(crate) engine: Engine,
    #[debug(skip)]
    target: Option<Target>,
    /// Incremented when the connections are replaced. Those of an older generation can no longer fetch
    /// or settle messages.
    generation: u64,
    last_log_id: u16,
    finished: VecDeque<copied::Finished>,
    /// For traced messages, the cause of their last step if the send engine cannot know it.
    noted_causes: HashMap<u64, spanmq_trace::Cause>,
    /// Counts the fetches from the buffer, so that classes of equal priority take turns.
    turn: u64,
    /// The last time from which newer messages may overtake older ones, in Unix milliseconds: the
    /// buffer was opened, its classes changed, or a class began to send new messages first.
    reordered_ms: u64,
    /// When the newest message that was recovered from a lost buffer had been appended there.
    adopted_ms: u64,
    /// When messages of a lost buffer may have been added last: by recovering them, or by opening
    /// files that can contain some.
    pub(crate) recovered_ms: u64,
    holds: Vec<Hold>,
    pub(crate) sent_values: SentValues,
    /// Whether the last write failed. Consecutive failures are logged only once.
    is_failing: bool,
    pace: Pace,
    drain: Drain,
    /// Accumulated counters of the classes that were removed.
    counted: BufferStats,
}

fn engine(protocol: Protocol, connections: usize) -> Engine {
    Engine::new(protocol, connections, Box::new(rand::random::<u64>))
}

/// Why a message was dropped before it expired.
#[derive(Debug, Clone, Copy)]
enum Dropped {
    Evicted,
    Replaced,
}

impl LinkBuffer {
    /// Opens the buffer in `dir` and the class logs next to it, and loads their messages.
    ///
    /// # Errors
    /// A folder or file cannot be used. Corruption in the middle of a file is reported as an error;
    /// the file is not truncated.
    pub(crate) fn open(
        dir: &Path,
        config: BufferConfig,
        connections: usize,
        fsync: bool,
    ) -> Result<Self, SegmentError> {
        let mut buffer = Self {
            link: Arc::default(),
            dir: dir.to_owned(),
            fsync,
            classes: vec![Class::default()],
            connections,
            share: Share::UNLIMITED,
            limits: Default::default(),
            ceiling: PerTier { disk: u64::MAX, memory: u64::MAX },
            growth: Growth::default(),
            fetched_at: vec![Instant::now(); connections],
            grows_to: None,
            engine: engine(Protocol::Mqtt, connections),
            target: None,
            generation: 0,
            last_log_id: 0,
            finished: VecDeque::new(),
            noted_causes: HashMap::new(),
            turn: 0,
            reordered_ms: expiry_clock_ms(),
            adopted_ms: 0,
            recovered_ms: expiry_clock_ms(),
            holds: Vec::new(),
            sent_values: SentValues::default(),
            is_failing: false,
            pace: Pace::default(),
            drain: Drain::default(),
            counted: BufferStats::default(),
            config,
        };
        buffer.classes[0].logs.push(Log::new(0, None, dir.to_owned(), fsync, connections));
        if buffer.config.mode == BufferMode::Disk || dir.exists() {
            buffer.open_spool((0, 0))?;
        }
        for name in LogName::list(&classes_dir(dir))? {
            let class = buffer.class_named(&name.class);
            let log = buffer.add_log(class, name);
            buffer.open_spool((class, log))?;
        }
        buffer.apply_classes();
        Ok(buffer)
    }

    /// Frees old files with [`Log::reclaim`].
    pub(crate) fn reclaim(&mut self, mut copies: Option<&mut Vec<CopiedBatch>>) {
        self.logs_mut().for_each(|log| log.reclaim(copies.as_deref_mut()));
    }

    /// Limits the size of new files, because space is freed in whole files.
    fn limit_files(&mut self) {
        let bytes = self.share.file_bytes.min(self.config.disk_max_bytes.as_bytes() / 4);
        self.logs_mut().for_each(|log| log.file_bytes_max = bytes);
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        self.config.mode == BufferMode::Disk
    }

    fn open_spool(&mut self, place: Place) -> Result<(), SegmentError> {
        self.limit_files();
        self.sized_log(place).open()
    }

    fn logs(&self) -> impl Iterator<Item = &Log> {
        self.classes.iter().flat_map(|class| &class.logs)
    }

    fn logs_mut(&mut self) -> impl Iterator<Item = &mut Log> {
        self.classes.iter_mut().flat_map(|class| &mut class.logs)
    }

    /// Returns the index of the named class, adding the class if it is new.
    fn class_named(&mut self, name: &str) -> usize {
        self.classes.iter().position(|class| *class.name == *name).unwrap_or_else(|| {
            self.classes.push(Class { name: name.into(), ..Class::default() });
            self.classes.len() - 1
        })
    }

    /// The log of the default class for this node's own messages.
    fn default_place(&self) -> Place {
        (0, self.classes[0].logs.len() - 1)
    }

    /// Creates a name that no earlier log of the class has had.
    fn new_name(&self, class: usize, is_latest: bool, is_recovered: bool) -> LogName {
        let Class { name, logs, .. } = &self.classes[class];
        let last = logs.iter().filter_map(|log| Some(log.name.as_ref()?.number)).max().unwrap_or(0);
        let number = expiry_clock_ms().max(last + 1);
        LogName { class: name.clone(), number, is_latest, is_recovered }
    }

    /// Adds a log to a class and returns its index there. Its files are created by its first write.
    fn add_log(&mut self, class: usize, name: LogName) -> usize {
        let mut id = self.last_log_id;
        while id == self.last_log_id || self.logs().any(|log| log.id == id) {
            id = id.wrapping_add(1);
        }
        self.last_log_id = id;
        let dir = classes_dir(&self.dir).join(name.to_string());
        let logs = &mut self.classes[class].logs;
        let at =
            if name.is_recovered { logs.partition_point(Log::is_recovered) } else { logs.len() };
        logs.insert(at, Log::new(id, Some(name), dir, self.fsync, self.connections));
        self.limit_files();
        at
    }

    fn apply_classes(&mut self) {
        self.classes.iter_mut().for_each(|class| class.settings = None);
        for (position, settings) in (0..).zip(self.config.classes.clone().iter()) {
            let class = self.class_named(&settings.name);
            self.classes[class].settings = Some((position, settings.clone()));
        }
    }

    /// Starts over with new connections, and makes all unacknowledged messages available for sending
    /// again. Returns the generation number that these connections must pass to `fetch`.
    pub(crate) fn rewind(
        &mut self,
        connections: usize,
        (protocol, target): (Protocol, Option<Target>),
    ) -> u64 {
        (self.engine, self.target) = (engine(protocol, connections), target);
        self.spread_lanes(connections);
        self.sent_values.put_all_back();
        self.generation += 1;
        self.generation
    }

    /// Adds connections to the present ones, and returns their generation. Sending stops until
    /// everything in flight is answered, so that no message is repeated or overtaken.
    pub(crate) fn grow(&mut self, connections: usize) -> u64 {
        self.grows_to = Some(connections);
        self.engine.grow(connections);
        self.generation
    }

    fn spread_lanes(&mut self, connections: usize) {
        (self.connections, self.grows_to) = (connections, None);
        self.fetched_at = vec![Instant::now(); connections];
        self.logs_mut().for_each(|log| log.rewind(connections));
    }

    /// Applies new limits, overflow policy, mode and classes. Queued messages are not moved.
    pub(crate) fn configure(&mut self, config: BufferConfig) {
        if config.classes != self.config.classes {
            self.reordered_ms = expiry_clock_ms();
        }
        self.config = config;
        self.apply_classes();
        self.limit_files();
        if self.config.mode == BufferMode::Disk
            && self.classes[0].logs.last().is_some_and(|log| !log.is_open())
            && let Err(error) = self.open_spool(self.default_place())
        {
            let error = &error as &dyn std::error::Error;
            tracing::error!(error, dir = %self.dir.display(), "a link buffer cannot be switched to disk mode");
        }
    }

    /// Called when the link resumes sending after an outage. Each `live_first` class closes its log
    /// of delayed messages to further appends, so that new messages go to a new log and are sent
    /// first.
    pub(crate) fn resumed(&mut self) {
        let now_ms = expiry_clock_ms();
        self.fetched_at.fill(Instant::now());
        for class in &mut self.classes {
            if class.has_late_messages(now_ms) && class.put_backlog_last() {
                self.reordered_ms = now_ms;
            }
        }
    }

    /// Closes the files and discards all messages. Returns the final counters, in which the
    /// discarded messages count as dropped.
    pub(crate) fn close(&mut self) -> BufferStats {
        if spanmq_trace::is_on() {
            let logs = self.classes.iter().flat_map(|class| &class.logs);
            logs.for_each(|log| traced::closed(log, &self.link));
        }
        let stats = self.stats();
        self.generation += 1;
        // Switch to memory mode, so that a late append does not recreate the files.
        self.config = BufferConfig { mode: BufferMode::Memory, ..BufferConfig::default() };
        let logs = vec![Log::new(0, None, self.dir.clone(), self.fsync, 1)];
        self.classes = vec![Class { logs, ..Class::default() }];
        self.counted = BufferStats::default();
        BufferStats { dropped_other: stats.dropped_other + stats.messages, ..stats }
    }

    pub(crate) fn stats(&self) -> BufferStats {
        let mut total = self.counted;
        for stats in self.classes.iter().map(Class::stats) {
            total.add(&stats);
            total.add_gauges(&stats);
        }
        let (drain_s, (limit_bytes, full_in_s)) =
            (self.drain_s(0, &total, total.bytes), self.effective_limit());
        // The size of a buffer that keeps up changes by chance.
        let is_backlog = total.oldest_at_ms.is_some_and(|at| is_late(at, expiry_clock_ms()));
        let full_in_s = full_in_s.filter(|seconds| is_backlog || *seconds == 0);
        let end_by_age = self.end_by_age(expiry_clock_ms());
        BufferStats { drain_s, limit_bytes, full_in_s, end_by_age, ..total }
    }

    /// Per-class metrics, with the default class last; empty for a link without classes. The
    /// network byte counts are not known here and are left at zero.
    pub(crate) fn class_metrics(&self) -> Vec<ClassMetrics> {
        let mut classes: Vec<_> = self.classes.iter().filter(|_| self.classes.len() > 1).collect();
        classes.reverse();
        classes.sort_by_key(|class| class.tag().position.unwrap_or(u8::MAX));
        let metrics = |class: &&Class| {
            let (stats, priority) = (class.stats(), class.tag().priority);
            let ahead = classes.iter().filter(|other| other.tag().priority >= priority);
            let drain_s = self.drain_s(priority, &stats, ahead.map(|it| it.stats().bytes).sum());
            ClassMetrics {
                name: class.name.to_string(),
                priority,
                buffer: BufferStats { drain_s, ..stats }.gauges(expiry_clock_ms()),
                sent: class.sent,
                dropped_expired: stats.dropped_expired,
                dropped_queue_full: stats.dropped_queue_full + stats.rejected,
                dropped_replaced: stats.dropped_replaced,
                ..ClassMetrics::default()
            }
        };
        classes.iter().map(metrics).collect()
    }

    /// Estimated seconds to send a backlog, given the `bytes` queued at `priority` and above.
    fn drain_s(&self, priority: u8, stats: &BufferStats, bytes: u64) -> Option<u64> {
        let is_backlog = stats.oldest_at_ms.is_some_and(|at| is_late(at, expiry_clock_ms()));
        if is_backlog { self.drain.seconds(priority, bytes) } else { Some(0) }
    }

    /// Resets the counters. Gauges are not affected.
    pub(crate) fn reset(&mut self) {
        self.counted = BufferStats::default();
        for class in &mut self.classes {
            (class.counted, class.sent) = (BufferStats::default(), 0);
        }
    }

    /// Periodic maintenance, called every second and at shutdown: drops expired messages, saves
    /// each log's send position, and deletes finished logs.
    pub(crate) fn maintain(&mut self) {
        self.drain.sample(Instant::now());
        self.growth.sample(Instant::now(), self.own_usage(self.tier(true)).bytes as u64);
        if self.classes.len() > 1 {
            // Drop expired messages here and not only when sending, since a low-priority class may
            // not get to send for a long time.
            let (max_age, now_ms) = (&self.config.max_age, expiry_clock_ms());
            self.classes
                .iter_mut()
                .for_each(|class| class.drop_expired(&self.link, max_age, now_ms));
        }
        for log in self.classes.iter_mut().flat_map(|class| &mut class.logs) {
            log.settle_outdated(Instant::now(), |topic| self.sent_values.owes_repeat_of(topic));
            log.checkpoint();
        }
        self.logs_mut().for_each(|log| log.forget_interrupted(Instant::now()));
        let (classes, queued) =
            (&self.classes, self.logs().map(|it| it.queue.total().messages).sum());
        self.engine.forget(Instant::now(), queued, |seq| fetch::entry(classes, seq).is_some());
        for class in &mut self.classes {
            self.finished.extend(class.remove_finished_logs());
        }
        self.finished.drain(..self.finished.len().saturating_sub(FINISHED_MAX));
        let is_gone = |class: &mut Class| class.settings.is_none() && class.logs.is_empty();
        self.classes.extract_if(1.., is_gone).for_each(|class| self.counted.add(&class.counted));
    }

    /// Stores the QoS 0 messages, and marks the logs as cleanly closed. If such a log is truncated at
    /// the next start, that is reported as corruption instead of as a write interrupted by a crash.
    pub(crate) fn finish(&mut self) {
        self.maintain();
        if self.is_on_disk() {
            let may_repeat = self.engine.protocol().confirms(true);
            self.logs_mut().for_each(|log| log.store_qos0(may_repeat));
        }
        self.logs_mut().for_each(Log::close);
    }
}
