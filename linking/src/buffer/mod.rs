//! Messages that wait for one remote, on this node.
//!
//! Each traffic class has its own [`Log`], or a few; a link without classes has one (decision 33).
//! Messages of QoS 1 and 2 are on disk before they are acknowledged, unless the mode is `memory`. QoS 0
//! stays in memory.
//!
//! *Limits*: bytes in memory and on disk, age, by the link's `buffer` and `classes`; what is dropped is
//! counted by reason.

mod append;
mod class;
#[cfg(test)]
mod class_tests;
mod copied;
mod fetch;
mod latest;
mod log;
mod log_name;
mod record;
mod stats;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};
use std::path::{Path, PathBuf};
use std::time::Instant;

use spanmq_clock::wall_ms;
use spanmq_link_protocol::config::{BufferConfig, BufferMode};
use spanmq_link_protocol::forward::Pace;
use spanmq_link_protocol::line::Drain;
use spanmq_link_protocol::status::ClassMetrics;
use spanmq_segment::SegmentError;

use class::Class;
pub use copied::BufferProgress;
pub(crate) use fetch::Room;
pub use log::CopiedBatch;
use log::Log;
use log_name::LogName;
pub(crate) use log_name::classes_dir;
pub(crate) use record::{Append, Appends, Head, is_late};
pub use stats::BufferStats;

/// Names of removed logs that are remembered, until their copies are released too.
const FINISHED_MAX: usize = 256;

/// The buffer of one link on this node.
#[derive(Debug)]
pub(crate) struct LinkBuffer {
    /// Of the default class.
    dir: PathBuf,
    /// Every append is on disk, not only with the operating system (`durability = local-fsync`).
    fsync: bool,
    config: BufferConfig,
    /// The default class comes first. A class that was removed stays until its messages are sent.
    classes: Vec<Class>,
    connections: usize,
    /// Grows when the lanes are reassigned; connections of before get nothing more.
    generation: u64,
    last_log_id: u16,
    finished: VecDeque<LogName>,
    /// Dropped while a connection had them: when they arrive after all, they count as sent and not as
    /// dropped.
    dropped_on_the_way: HashMap<u64, Dropped>,
    /// Counts the fetches, so that classes of one priority take turns.
    turn: u64,
    /// When the order of sending last changed, in Unix milliseconds.
    reordered_ms: u64,
    pace: Pace,
    drain: Drain,
    /// Of classes that are gone.
    counted: BufferStats,
}

/// Why a message was dropped before it expired.
#[derive(Debug, Clone, Copy)]
enum Dropped {
    ForRoom,
    Replaced,
}

impl LinkBuffer {
    /// Opens the buffer in `dir`, and the classes beside it, and takes back what they held.
    ///
    /// # Errors
    /// When a folder or a file cannot be used; damage in the middle of a file is named, not cut.
    pub(crate) fn open(
        dir: &Path,
        config: BufferConfig,
        connections: usize,
        fsync: bool,
    ) -> Result<Self, SegmentError> {
        let mut buffer = Self {
            dir: dir.to_owned(),
            fsync,
            classes: vec![Class::default()],
            connections,
            generation: 0,
            last_log_id: 0,
            finished: VecDeque::new(),
            dropped_on_the_way: HashMap::new(),
            turn: 0,
            reordered_ms: wall_ms(),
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

    fn open_spool(&mut self, (class, log): (usize, usize)) -> Result<(), SegmentError> {
        let cache_room = self.cache_room();
        self.classes[class].logs[log].open(cache_room)
    }

    /// In mode `disk`, half of the memory holds copies of what is on disk.
    fn cache_room(&self) -> u64 {
        let cached = self.logs().map(Log::cached_bytes).sum();
        (self.config.memory_max_bytes.as_bytes() / 2).saturating_sub(cached)
    }

    fn logs(&self) -> impl Iterator<Item = &Log> {
        self.classes.iter().flat_map(|class| &class.logs)
    }

    fn logs_mut(&mut self) -> impl Iterator<Item = &mut Log> {
        self.classes.iter_mut().flat_map(|class| &mut class.logs)
    }

    /// The position of a class, which is added if it is new.
    fn class_named(&mut self, name: &str) -> usize {
        self.classes.iter().position(|class| *class.name == *name).unwrap_or_else(|| {
            self.classes.push(Class { name: name.into(), ..Class::default() });
            self.classes.len() - 1
        })
    }

    /// Returns its position in the class. Its files are made with its first write.
    fn add_log(&mut self, class: usize, name: LogName) -> usize {
        let mut id = self.last_log_id;
        while id == self.last_log_id || self.logs().any(|log| log.id == id) {
            id = id.wrapping_add(1);
        }
        self.last_log_id = id;
        let dir = classes_dir(&self.dir).join(name.to_string());
        let logs = &mut self.classes[class].logs;
        logs.push(Log::new(id, Some(name), dir, self.fsync, self.connections));
        logs.len() - 1
    }

    fn apply_classes(&mut self) {
        self.classes.iter_mut().for_each(|class| class.settings = None);
        for (position, settings) in (0..).zip(self.config.classes.clone().iter()) {
            let class = self.class_named(&settings.name);
            self.classes[class].settings = Some((position, settings.clone()));
        }
    }

    /// Reassigns all lanes to `connections`; everything counts as not fetched. Gives the
    /// generation that the new connections name.
    pub(crate) fn rewind(&mut self, connections: usize) -> u64 {
        self.connections = connections;
        self.logs_mut().for_each(|log| log.queue.rewind(connections));
        self.dropped_on_the_way.clear();
        self.generation += 1;
        self.generation
    }

    /// Limits, policy, mode and classes from now on. What waits stays where it is.
    pub(crate) fn configure(&mut self, config: BufferConfig) {
        if config.classes != self.config.classes {
            self.reordered_ms = wall_ms();
        }
        self.config = config;
        self.apply_classes();
        if self.config.mode == BufferMode::Disk
            && self.classes[0].logs.first().is_some_and(|log| !log.is_open())
            && let Err(error) = self.open_spool((0, 0))
        {
            let error = &error as &dyn std::error::Error;
            tracing::error!(error, dir = %self.dir.display(), "a link buffer cannot go to disk");
        }
    }

    /// The link sends again after an outage. In classes with `live_first`, what waits becomes a backlog.
    pub(crate) fn resumed(&mut self) {
        let now_ms = wall_ms();
        for class in &mut self.classes {
            if class.has_late_messages(now_ms) && class.seal() {
                self.reordered_ms = now_ms;
            }
        }
    }

    /// Lets go of files and messages; returns the counters, the messages counted as dropped.
    pub(crate) fn close(&mut self) -> BufferStats {
        let stats = self.stats();
        self.generation += 1;
        // An append that comes late must not make files again.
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
        BufferStats { drain_s: self.drain_s(0, &total, total.bytes), ..total }
    }

    /// Of a link with classes; the default class comes last. The bytes on the line are not known here.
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
                buffer: BufferStats { drain_s, ..stats }.gauges(wall_ms()),
                sent: class.sent,
                dropped_expired: stats.dropped_expired,
                dropped_queue_full: stats.dropped_queue_full + stats.rejected,
                dropped_replaced: stats.dropped_replaced,
                ..ClassMetrics::default()
            }
        };
        classes.iter().map(metrics).collect()
    }

    /// For messages that leave when `bytes` of `priority` and above have.
    fn drain_s(&self, priority: u8, stats: &BufferStats, bytes: u64) -> Option<u64> {
        let is_backlog = stats.oldest_at_ms.is_some_and(|at| is_late(at, wall_ms()));
        if is_backlog { self.drain.seconds(priority, bytes) } else { Some(0) }
    }

    /// Counters begin anew; gauges stay.
    pub(crate) fn reset(&mut self) {
        self.counted = BufferStats::default();
        for class in &mut self.classes {
            (class.counted, class.sent) = (BufferStats::default(), 0);
        }
    }

    /// Called every second, and at the end: drops what has expired, marks what is done, and removes
    /// the logs that are finished.
    pub(crate) fn rest(&mut self) {
        self.drain.sample(Instant::now());
        if self.classes.len() > 1 {
            // A class of low priority may not be fetched from for a long time.
            let (max_age, now_ms) = (&self.config.max_age, wall_ms());
            self.classes.iter_mut().for_each(|class| class.drop_expired(max_age, now_ms));
        }
        self.logs_mut().for_each(Log::rest);
        for class in self.classes.iter_mut().skip(1) {
            self.finished.extend(class.remove_finished_logs());
        }
        self.finished.drain(..self.finished.len().saturating_sub(FINISHED_MAX));
        let is_gone = |class: &mut Class| class.settings.is_none() && class.logs.is_empty();
        self.classes.extract_if(1.., is_gone).for_each(|class| self.counted.add(&class.counted));
    }

    /// The node stops: whatever is missing of the files at the next start is damage.
    pub(crate) fn finish(&mut self) {
        self.rest();
        self.logs_mut().for_each(Log::close);
    }
}
