//! The limits that follow from a buffer's share of its node's memory and disk (decision 74). They apply
//! besides the configured ones. A share that gets smaller stops the buffer's growth, and drops nothing.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use spanmq_link_protocol::config::BufferMode;
use spanmq_queue::{Tier, Usage};

use super::log::{Log, Window};
use super::record::ENTRY_BYTES;
use super::{LinkBuffer, Place};

/// The least number of messages in a window.
const WINDOW_MIN: usize = 4;
/// The header of a record on disk.
const FRAME_BYTES: usize = 20;
/// The period over which the growth of a backlog is measured.
const GROWTH_PERIOD: Duration = Duration::from_secs(60);

/// What one link's buffer may take from its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) memory_bytes: u64,
    /// By how much its messages on disk may still grow.
    pub(crate) disk_room: u64,
    /// The size that it is sure of. Below that, it may grow by `assured_room` if that is more.
    pub(crate) assured_bytes: u64,
    pub(crate) assured_room: u64,
    /// The same for the size that sessions cannot take, which may use all space above the reserve.
    pub(crate) kept_bytes: u64,
    pub(crate) kept_room: u64,
    /// What it may hold on disk even without room, so that a link that keeps up goes on.
    pub(crate) disk_bytes_min: u64,
    /// The size of a file. That much can be refilled after its delivery, because it is not free yet.
    pub(crate) file_bytes: u64,
}

impl Share {
    pub(crate) const UNLIMITED: Self = Self {
        memory_bytes: u64::MAX,
        disk_room: u64::MAX,
        assured_bytes: 0,
        assured_room: 0,
        kept_bytes: 0,
        kept_room: 0,
        disk_bytes_min: 0,
        file_bytes: u64::MAX,
    };
}

/// The space that messages take in a tier, including their overhead.
pub(super) fn weight(tier: Tier, Usage { messages, bytes }: Usage) -> usize {
    bytes + messages * if tier == Tier::Disk { FRAME_BYTES } else { ENTRY_BYTES }
}

/// A limit on a [`weight`] that does not fall below what is already held.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limit {
    pub(super) bytes: usize,
    /// The most that was held within the limit, unless much of that has left since.
    peak: usize,
}

impl Default for Limit {
    fn default() -> Self {
        Self { bytes: usize::MAX, peak: 0 }
    }
}

impl Limit {
    fn set(&mut self, share: usize, held: usize, slack: usize) {
        // One batch can exceed the limit, and must not raise it.
        self.peak = self.peak.max(held.min(self.bytes)).min(held.saturating_add(slack));
        self.bytes = share.max(self.peak);
    }
}

/// Recent sizes of a backlog.
#[derive(Debug, Default)]
pub(super) struct Growth(VecDeque<(Instant, u64)>);

impl Growth {
    pub(super) fn sample(&mut self, now: Instant, bytes: u64) {
        // The time before a backlog began says nothing about its rate.
        if bytes == 0 {
            self.0.clear();
        }
        self.0.push_back((now, bytes));
        while self.0.pop_front_if(|(at, _)| *at + GROWTH_PERIOD < now).is_some() {}
    }

    /// Estimated seconds until the backlog has grown by `bytes`. `None` if it does not grow.
    fn seconds(&self, bytes: u64) -> Option<u64> {
        let ((began, first), (ended, last)) = (self.0.front()?, self.0.back()?);
        let grown = last.checked_sub(*first).filter(|grown| *grown > 0)?;
        Some((ended.duration_since(*began).as_secs_f64() * bytes as f64 / grown as f64) as u64)
    }
}

fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

impl LinkBuffer {
    pub(crate) fn set_share(&mut self, mut share: Share) {
        let held = self.own_usage(Tier::Disk).bytes as u64;
        let assured = share.assured_room.min(share.assured_bytes.saturating_sub(held));
        let kept = share.kept_room.min(share.kept_bytes.saturating_sub(held));
        share.disk_room = share.disk_room.max(assured).max(kept);
        if std::mem::replace(&mut self.share, share).file_bytes != share.file_bytes {
            self.limit_files();
        }
        for tier in [Tier::Memory, Tier::Disk] {
            let held = weight(tier, self.own_usage(tier));
            let bytes = match tier {
                Tier::Memory => self.memory_tier(share.memory_bytes),
                Tier::Disk if share.disk_room == 0 => size(share.disk_bytes_min),
                Tier::Disk => {
                    held.saturating_add(size(share.disk_room)).max(size(share.disk_bytes_min))
                }
            };
            let slack = if tier == Tier::Disk { size(share.file_bytes) } else { bytes / 8 };
            self.limits[tier as usize].set(bytes, held, slack);
            let all = self.limits[tier as usize].bytes;
            for class in &mut self.classes {
                let (part, held) = (class.part_of(all), weight(tier, class.usage(tier)));
                class.limits[tier as usize].set(part, held, slack);
            }
        }
    }

    /// The [`weight`] that any class can add to a tier without reaching a limit.
    pub(super) fn room(&self, tier: Tier) -> usize {
        let left = |usage: Usage, configured: usize, limit: Limit| {
            configured
                .saturating_sub(usage.bytes)
                .min(limit.bytes.saturating_sub(weight(tier, usage)))
        };
        let (at, configured) = (tier as usize, self.configured_limit(tier));
        let classes = self
            .classes
            .iter()
            .map(|it| left(it.usage(tier), it.part_of(configured), it.limits[at]));
        classes.fold(left(self.own_usage(tier), configured, self.limits[at]), usize::min)
    }

    /// The messages that count towards the limits of a tier.
    pub(super) fn own_usage(&self, tier: Tier) -> Usage {
        self.classes.iter().map(|class| class.usage(tier)).fold(Usage::default(), |a, b| a + b)
    }

    /// The part of `memory` for messages that are not on disk. In disk mode it is half, so a QoS 0 flood
    /// never evicts a message that was acknowledged to its publisher.
    fn memory_tier(&self, memory: u64) -> usize {
        size(if self.config.mode == BufferMode::Disk { memory / 2 } else { memory })
    }

    pub(super) fn configured_limit(&self, tier: Tier) -> usize {
        match tier {
            Tier::Disk => size(self.size_limit(tier)),
            Tier::Memory => self.memory_tier(self.size_limit(tier)),
        }
    }

    /// Divides the other half of the memory, and returns a log with its part: a quarter is for the
    /// entries of on-disk messages, and the rest caches their records.
    pub(super) fn sized_log(&mut self, (class, log): Place) -> &mut Log {
        let half = size(self.size_limit(Tier::Memory).min(self.share.memory_bytes) / 2);
        let id = self.classes[class].logs[log].id;
        let (mut logs, mut cached, mut entries) = (1, 0, 0);
        for other in self.logs().filter(|it| it.id != id) {
            logs += usize::from(!other.is_empty());
            cached += other.cached_bytes();
            entries += other.queue.usage(Tier::Disk).messages;
        }
        let messages = (half / 4 / ENTRY_BYTES / logs).max(WINDOW_MIN);
        let messages_max = size(self.share.memory_bytes / 2) / ENTRY_BYTES;
        let log = &mut self.classes[class].logs[log];
        // A log with `latest` needs an entry for each topic, whatever waits in other classes.
        let entries = if log.is_latest() { 0 } else { entries };
        log.window = Window {
            messages,
            messages_max: messages_max.saturating_sub(entries).max(messages),
            cache_bytes: (half / 4 * 3).saturating_sub(cached),
        };
        log
    }

    /// The bytes of acknowledged messages that the buffer can hold, if new ones are like those that it
    /// has, and the estimated seconds until then.
    pub(super) fn effective_limit(&self) -> (u64, Option<u64>) {
        let tier = self.tier(true);
        let usage = self.own_usage(tier);
        let part = (usage.bytes + 1) as f64 / (weight(tier, usage) + 1) as f64;
        let limit = (self.limits[tier as usize].bytes as f64 * part) as usize;
        let limit = limit.min(self.configured_limit(tier));
        let (left, average) =
            (limit.saturating_sub(usage.bytes), usage.bytes / usage.messages.max(1));
        let is_full = left < average.max(limit / 100);
        (limit as u64, if is_full { Some(0) } else { self.growth.seconds(left as u64) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_stays_at_what_is_held_and_follows_it_down() {
        let mut limit = Limit::default();
        let mut after = |share, held| {
            limit.set(share, held, 10);
            limit.bytes
        };
        assert_eq!([after(500, 100), after(20, 100), after(20, 130)], [500, 100, 100]);
        assert_eq!([after(20, 95), after(20, 50), after(20, 0)], [100, 60, 20]);
    }

    #[test]
    fn growth_is_measured_from_the_beginning_of_the_backlog() {
        let (mut growth, start) = (Growth::default(), Instant::now());
        for (second, bytes) in (0..).zip([0, 0, 0, 100, 200]) {
            growth.sample(start + Duration::from_secs(second), bytes);
        }
        assert_eq!(growth.seconds(1_000), Some(10));
    }
}
