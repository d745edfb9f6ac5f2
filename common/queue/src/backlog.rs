//! Estimates when a backlog will begin to lose messages, and sums up a node's backlogs in bounded
//! memory (decision 95). Times are milliseconds of a monotonic clock.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::room::{Outlook, PerTier};
use crate::{Holder, HolderKind};

/// Messages that have waited for less than this are ordinary traffic.
pub const BACKLOG_AGE: Duration = Duration::from_secs(5);
/// Growth is measured over one to two such periods.
const PERIOD_MS: u64 = 600_000;
/// Growth is trusted once it has lasted for this long, or for as long as is left.
const TRUSTED_AFTER: Duration = Duration::from_secs(60);
/// How many of the largest backlogs a survey names, and how many of those that end first.
const NAMED_MAX: usize = 10;

/// What ends a backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    Messages,
    Bytes,
    Age,
    SessionExpiry,
    Disk,
    Memory,
}

impl Limit {
    /// The limit in words, for the alarm.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Messages => "its limit on messages",
            Self::Bytes => "its limit on bytes",
            Self::Age => "the maximum age of messages",
            Self::SessionExpiry => "the expiry of the session",
            Self::Disk => "the end of the node's room on disk",
            Self::Memory => "the end of the node's room in memory",
        }
    }
}

/// When a backlog begins to lose or refuse messages, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct End {
    pub after: Duration,
    pub limit: Limit,
}

impl End {
    /// The end of a lifetime, once half of it has passed. Otherwise a lifetime of an hour would raise the
    /// alarm for every message that waits.
    #[must_use]
    pub fn of_lifetime(limit: Limit, passed: Duration, lifetime: Duration) -> Option<Self> {
        let after = lifetime.saturating_sub(passed);
        (after <= passed).then_some(Self { after, limit })
    }

    /// Whether an estimate counts, if the growth behind it has lasted for `span`.
    #[must_use]
    pub fn is_trusted_after(self, span: Duration) -> bool {
        span >= self.after.min(TRUSTED_AFTER)
    }

    /// The earliest of some ends.
    pub fn first(ends: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        ends.into_iter().flatten().min()
    }
}

/// Measures how fast a size grows.
#[derive(Debug, Clone, Copy, Default)]
pub struct Growth {
    /// The time and the size at the beginning of the last period, and of the current one.
    starts: Option<[(u64, u64); 2]>,
}

impl Growth {
    /// Takes a sample, and estimates when `size` will have grown by `left`. `None` if it does not grow, or
    /// has not done so for long enough.
    pub fn end(&mut self, now_ms: u64, limit: Limit, size: u64, left: u64) -> Option<End> {
        let [older, newer] = self.starts.get_or_insert([(now_ms, size); 2]);
        if size < older.1 {
            (*older, *newer) = ((now_ms, size), (now_ms, size));
        } else if now_ms >= newer.0 + PERIOD_MS {
            (*older, *newer) = (*newer, (now_ms, size));
        }
        if left == 0 {
            return Some(End { after: Duration::ZERO, limit });
        }
        let (span_ms, grown) = (now_ms.saturating_sub(older.0), size.saturating_sub(older.1));
        let after_ms = (u128::from(span_ms) * u128::from(left)).checked_div(grown.into())?;
        let after = Duration::from_millis(u64::try_from(after_ms).ok().filter(|_| span_ms > 0)?);
        Some(End { after, limit }).filter(|it| it.is_trusted_after(Duration::from_millis(span_ms)))
    }
}

/// A number of messages and their bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    pub messages: u64,
    pub bytes: u64,
}

/// Measures a queue against its limits on messages and bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Filling {
    messages: Growth,
    bytes: Growth,
}

impl Filling {
    /// Takes a sample, and estimates when the queue is full. A limit of `u64::MAX` is none.
    pub fn end(&mut self, now_ms: u64, size: Size, max: Size) -> Option<End> {
        let messages_left = max.messages.saturating_sub(size.messages);
        // A queue is full if another message like its own does not fit.
        let bytes_left = max.bytes.saturating_sub(size.bytes);
        let bytes_left =
            if bytes_left < size.bytes / size.messages.max(1) { 0 } else { bytes_left };
        let by_messages = self.messages.end(now_ms, Limit::Messages, size.messages, messages_left);
        let by_bytes = self.bytes.end(now_ms, Limit::Bytes, size.bytes, bytes_left);
        End::first([
            by_messages.filter(|_| max.messages < u64::MAX),
            by_bytes.filter(|_| max.bytes < u64::MAX),
        ])
    }
}

/// Measures all backlogs together against their node's room.
#[derive(Debug, Clone, Copy, Default)]
pub struct Crowding(PerTier<Growth>);

impl Crowding {
    /// Takes a sample, and estimates when the largest backlog stops growing.
    pub fn end(&mut self, now_ms: u64, outlook: PerTier<Outlook>) -> Option<End> {
        let end = |growth: &mut Growth, limit, it: Outlook| {
            // A backlog that is held stays about one margin from the end, and may be a little below that.
            let left = it.left().saturating_sub(2 * it.margin());
            // Below their base sizes, backlogs need no room.
            let can_end = it.room < u64::MAX && (left > 0 || it.surplus > 0);
            growth.end(now_ms, limit, it.used, left).filter(|_| can_end)
        };
        End::first([
            end(&mut self.0.disk, Limit::Disk, outlook.disk),
            end(&mut self.0.memory, Limit::Memory, outlook.memory),
        ])
    }
}

/// The messages that wait in one queue, including those in flight.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backlog {
    pub holder: Holder,
    pub size: Size,
    /// What it takes of the node's room in memory.
    pub memory_bytes: u64,
    /// How long the oldest message has waited, if that is known.
    pub age: Option<Duration>,
    pub end: Option<End>,
}

/// The sum of all backlogs of one kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Total {
    pub queues: u64,
    pub size: Size,
    pub age: Duration,
    pub end: Option<End>,
}

impl Total {
    fn join(&mut self, other: Self) {
        self.queues += other.queues;
        self.size.messages += other.size.messages;
        self.size.bytes += other.size.bytes;
        self.age = self.age.max(other.age);
        self.end = End::first([self.end, other.end]);
    }
}

/// The totals of any number of backlogs, with the largest ones and those that end first.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    totals: BTreeMap<HolderKind, Total>,
    largest: Vec<Backlog>,
    ending: Vec<Backlog>,
    /// The backlog that takes the most memory.
    heaviest: Option<Backlog>,
}

impl Survey {
    pub fn add(&mut self, backlog: Backlog) {
        let Backlog { size, age, end, .. } = backlog;
        let is_late = age.is_none_or(|age| age >= BACKLOG_AGE);
        let (age, end) = (age.unwrap_or_default(), end.filter(|_| is_late));
        let total = Total { queues: u64::from(size.messages > 0), size, age, end };
        self.totals.entry(backlog.holder.kind).or_default().join(total);
        if is_late && size.messages > 0 {
            self.rank_by_end(&backlog);
            self.rank_by_size(&backlog);
            self.rank_by_memory(&backlog);
        }
    }

    pub fn join(&mut self, other: &Self) {
        other.totals.iter().for_each(|(kind, it)| self.totals.entry(*kind).or_default().join(*it));
        other.largest.iter().for_each(|it| self.rank_by_size(it));
        other.ending.iter().for_each(|it| self.rank_by_end(it));
        other.heaviest.iter().for_each(|it| self.rank_by_memory(it));
    }

    fn rank_by_size(&mut self, new: &Backlog) {
        rank(&mut self.largest, new, |it| Reverse(it.size.bytes));
    }

    fn rank_by_memory(&mut self, new: &Backlog) {
        if new.memory_bytes > self.heaviest.as_ref().map_or(0, |it| it.memory_bytes) {
            self.heaviest = Some(new.clone());
        }
    }

    fn rank_by_end(&mut self, new: &Backlog) {
        if new.end.is_some() {
            rank(&mut self.ending, new, |it| it.end);
        }
    }

    /// The size of the largest backlog.
    #[must_use]
    pub fn largest_bytes(&self) -> u64 {
        self.largest.first().map_or(0, |it| it.size.bytes)
    }

    /// Notes when the node's room ends. The backlog that takes most of it loses its messages then.
    pub fn end_room(&mut self, end: End) {
        let largest = match end.limit {
            Limit::Memory => self.heaviest.as_ref(),
            _ => self.largest.first(),
        };
        let Some(mut largest) = largest.cloned() else { return };
        largest.end = End::first([largest.end, Some(end)]);
        for same in self.largest.iter_mut().filter(|it| it.holder == largest.holder) {
            same.end = largest.end;
        }
        let total = Total { end: Some(end), ..Total::default() };
        self.totals.entry(largest.holder.kind).or_default().join(total);
        self.ending.retain(|it| it.holder != largest.holder);
        self.rank_by_end(&largest);
    }

    #[must_use]
    pub fn total(&self, kind: HolderKind) -> Total {
        self.totals.get(&kind).copied().unwrap_or_default()
    }

    /// The largest backlogs and those that end first, each holder once.
    pub fn named(&self) -> impl Iterator<Item = &Backlog> {
        let all = self.largest.iter().chain(&self.ending).map(|it| (&it.holder, it));
        BTreeMap::from_iter(all).into_values()
    }

    /// The first backlogs that end within `horizon`.
    pub fn ending_within(&self, horizon: Duration) -> impl Iterator<Item = (&Holder, End)> {
        let ends = self.ending.iter().filter_map(|it| Some((&it.holder, it.end?)));
        ends.filter(move |(_, end)| end.after <= horizon)
    }
}

/// Keeps the backlogs with the lowest keys in `list`, in order.
fn rank<K: Ord>(list: &mut Vec<Backlog>, new: &Backlog, key: impl Fn(&Backlog) -> K) {
    let at = list.partition_point(|it| key(it) <= key(new));
    if at < NAMED_MAX {
        list.insert(at, new.clone());
        list.truncate(NAMED_MAX);
    }
}
