//! One traffic class of a buffer, and its logs.
//!
//! A class usually has one log. With `live_first`, that log is sealed when an outage ends: new
//! messages go to a new log, and the newest log is sent first. Each log thus remains a plain queue
//! that is trimmed at the front, so messages sent ahead of the backlog are not sent again after a
//! restart or the loss of the node. Messages from the buffer of a failed node have logs of their own too.

use std::sync::Arc;
use std::time::Duration;

use spanmq_link_protocol::config::{DEFAULT_CLASS, DurationOrInfinity, TrafficClass};
use spanmq_link_protocol::forward::ClassTag;
use spanmq_queue::loss::LossReason;
use spanmq_queue::{Tier, Usage};
use spanmq_trace::Cause;

use super::copied::Finished;
use super::log::Log;
use super::share::Limit;
use super::stats::BufferStats;
use super::traced;

/// Maximum number of logs (separate message queues) per class. At this limit, new messages overtake
/// the backlog within the newest log. The loss of the node can then repeat them.
const LOGS_MAX: usize = 8;
/// The same if the newest log has a tail, which new messages cannot overtake. At this limit, they wait.
const LONG_LOGS_MAX: usize = 64;
/// Maximum number of expired messages removed from one log at a time, so that the buffer's lock is
/// not held long enough to delay appends.
const EXPIRED_MAX: usize = 100_000;

#[derive(Debug)]
pub(super) struct Class {
    pub(super) name: Arc<str>,
    /// The class's index in the link's `classes` setting, and its configuration. `None` for the
    /// default class and for a class that was removed from the configuration.
    pub(super) settings: Option<(u8, Arc<TrafficClass>)>,
    /// The logs of this class: those with recovered messages, and then its own, each oldest first.
    pub(super) logs: Vec<Log>,
    /// When messages were last taken from this class for sending, as the value of a counter. It
    /// lets classes take turns.
    pub(super) turn: u64,
    pub(super) counted: BufferStats,
    pub(super) sent: u64,
    /// Its part of the buffer's share, for each tier.
    pub(super) limits: [Limit; 2],
}

impl Default for Class {
    fn default() -> Self {
        let (name, counted) = (DEFAULT_CLASS.into(), BufferStats::default());
        Self {
            name,
            settings: None,
            logs: Vec::new(),
            turn: 0,
            counted,
            sent: 0,
            limits: Default::default(),
        }
    }
}

impl Class {
    fn setting<T>(&self, read: impl FnOnce(&TrafficClass) -> T) -> Option<T> {
        self.settings.as_ref().map(|(_, settings)| read(settings))
    }

    pub(super) fn tag(&self) -> ClassTag {
        let tag = |(at, it): &(u8, Arc<TrafficClass>)| ClassTag {
            position: Some(*at),
            priority: it.priority,
            is_deferred: false,
        };
        self.settings.as_ref().map(tag).unwrap_or_default()
    }

    pub(super) fn is_exempt(&self) -> bool {
        self.setting(|it| it.exempt) == Some(true)
    }

    pub(super) fn is_live_first(&self) -> bool {
        self.setting(|it| it.live_first && !it.latest) == Some(true)
    }

    pub(super) fn max_age(&self, of_buffer: &DurationOrInfinity) -> Option<Duration> {
        let own = self.settings.as_ref().and_then(|(_, settings)| settings.max_age.as_ref());
        own.unwrap_or(of_buffer).as_duration()
    }

    /// What this class holds in a tier. Recovered messages do not count, so that they never cause a drop.
    pub(super) fn usage(&self, tier: Tier) -> Usage {
        let own = self.logs.iter().filter(|log| !log.is_recovered());
        own.fold(Usage::default(), |sum, log| sum + log.usage(tier))
    }

    /// The part of the buffer's `limit` that this class may use.
    pub(super) fn part_of(&self, limit: usize) -> usize {
        let percent = self.setting(|it| it.buffer_share).filter(|percent| *percent < 100);
        percent.map_or(limit, |percent| limit / 100 * usize::from(percent))
    }

    /// Whether the newest log starts with a message that has been queued for long enough to count
    /// as late (`is_late`). New messages would have to wait behind it.
    pub(super) fn has_late_messages(&self, now_ms: u64) -> bool {
        let oldest = self.logs.last().and_then(|log| log.queue.first());
        oldest.is_some_and(|entry| entry.head.is_late(now_ms))
    }

    /// With `live_first`, lets new messages overtake the backlog. Returns whether they will.
    pub(super) fn put_backlog_last(&mut self) -> bool {
        let (is_live_first, logs) = (self.is_live_first(), self.logs.len());
        match self.logs.last_mut().filter(|_| is_live_first) {
            Some(log) if logs >= LOGS_MAX && !log.has_tail() => log.defer(),
            Some(log) if logs < LONG_LOGS_MAX => log.is_sealed = true,
            _ => return false,
        }
        true
    }

    pub(super) fn drop_expired(&mut self, link: &str, of_buffer: &DurationOrInfinity, now_ms: u64) {
        let max_age = self.max_age(of_buffer);
        for log in &mut self.logs {
            for _ in 0..EXPIRED_MAX {
                let is_expired =
                    log.queue.first().is_some_and(|it| it.head.is_expired(max_age, now_ms));
                let first =
                    log.queue.first_sequence().filter(|it| is_expired && !log.is_in_flight(*it));
                let Some(sequence) = first else { break };
                traced::step(log, sequence, link, traced::dropped(Cause::Expired));
                let is_lost = log.remove(sequence).is_some_and(|it| it.head.is_lost_to(max_age));
                self.counted.lost.add(LossReason::TooOld, is_lost.into());
                self.counted.dropped_expired += 1;
            }
        }
    }

    /// Deletes the empty logs that no longer accept messages.
    pub(super) fn remove_finished_logs(&mut self) -> Vec<Finished> {
        let lost = self.logs.iter_mut().map(|log| std::mem::take(&mut log.lost)).sum();
        self.counted.lost.add(LossReason::Damaged, lost);
        self.counted.dropped_other += lost;
        let is_in_use = |log: &&Log| log.name.is_none() || self.settings.is_some();
        let current = self.logs.last().filter(is_in_use).filter(|log| !log.is_recovered());
        let current = current.map(|log| log.id);
        let is_finished = |log: &mut Log| {
            let is_needed = !log.dropped_in_flight.is_empty() || log.keeps_outdated();
            log.is_empty() && !is_needed && Some(log.id) != current
        };
        self.logs.extract_if(.., is_finished).filter_map(Log::delete).collect()
    }

    pub(super) fn stats(&self) -> BufferStats {
        let mut stats = self.counted;
        for log in &self.logs {
            stats.add_gauges(&BufferStats {
                messages: log.total().messages as u64,
                bytes: log.total().bytes as u64,
                disk_bytes: log.usage(Tier::Disk).bytes as u64,
                memory_bytes: log.memory_bytes(),
                full_topics: log.full_topics(),
                oldest_at_ms: log
                    .queue
                    .first()
                    .map(|entry| spanmq_clock::corrected_ms(entry.head.at_ms)),
                ..BufferStats::default()
            });
        }
        stats
    }
}
