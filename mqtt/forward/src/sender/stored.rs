//! The messages that are only in the spool. Memory holds the oldest of a backlog, its *window*, and 16
//! bytes for each of the others. Those are read back as the window empties.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use spanmq_queue::loss::LossReason;
use spanmq_queue::{Queued, Usage};

use super::{Sender, SpoolState, Unanswered};
use crate::event::{Command, Token};
use crate::frame::Item;

/// The size of the window. It is refilled by halves.
const WINDOW: Usage = Usage { messages: 4_096, bytes: 1 << 20 };
const HALF_WINDOW: Usage = Usage { messages: WINDOW.messages / 2, bytes: WINDOW.bytes / 2 };
/// Up to this size, messages that seek another group member do not count towards the window.
const REASSIGNING_MAX: Usage = Usage { messages: 16 * WINDOW.messages, bytes: 16 * WINDOW.bytes };

#[derive(Debug, Clone, Copy)]
struct Entry {
    sequence: u64,
    size: u32,
    /// When it was queued, in seconds after [`Stored::origin`].
    since_s: u32,
}

/// The entries whose messages have left memory, in order. Their publishers are acknowledged.
#[derive(Debug, Default)]
pub(super) struct Stored {
    /// Those that the peer has refused in this pass. They are older than all in `ahead`.
    refused: VecDeque<Entry>,
    /// Those that this pass has yet to send.
    ahead: VecDeque<Entry>,
    bytes: usize,
    origin: Option<Instant>,
    /// The sequence numbers of the load that is under way.
    loading: Option<RangeInclusive<u64>>,
}

impl Stored {
    pub(super) fn usage(&self) -> Usage {
        Usage { messages: self.refused.len() + self.ahead.len(), bytes: self.bytes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.refused.is_empty() && self.ahead.is_empty()
    }

    pub(super) const fn is_loading(&self) -> bool {
        self.loading.is_some()
    }

    fn front(&self) -> Option<&Entry> {
        self.refused.front().or(self.ahead.front())
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.front().map(|it| it.sequence)
    }

    pub(super) fn next_to_send(&self) -> Option<u64> {
        self.ahead.front().map(|it| it.sequence)
    }

    pub(super) fn last(&self) -> Option<u64> {
        self.ahead.back().or(self.refused.back()).map(|it| it.sequence)
    }

    /// When the first entry was queued.
    pub(super) fn since(&self) -> Option<Instant> {
        Some(self.origin? + Duration::from_secs(self.front()?.since_s.into()))
    }

    /// The sequence number and size of each entry.
    pub(super) fn sizes(&self) -> impl Iterator<Item = (u64, usize)> {
        sizes(&self.refused).chain(sizes(&self.ahead))
    }

    /// Begins the next pass.
    pub(super) fn rewind(&mut self) {
        let refused = std::mem::take(&mut self.refused);
        refused.into_iter().rev().for_each(|it| self.ahead.push_front(it));
    }

    /// Adds entries, given in order by sequence number, size and time.
    fn add(&mut self, are_refused: bool, new: impl IntoIterator<Item = (u64, usize, Instant)>) {
        let (mut new, mut later) = (new.into_iter().peekable(), VecDeque::new());
        let Some(&(first, _, since)) = new.peek() else { return };
        let origin = *self.origin.get_or_insert(since);
        let entries = if are_refused { &mut self.refused } else { &mut self.ahead };
        while let Some(entry) = entries.pop_back_if(|it| it.sequence > first) {
            later.push_front(entry);
        }
        for (sequence, size, since) in new {
            while let Some(entry) = later.pop_front_if(|it| it.sequence < sequence) {
                entries.push_back(entry);
            }
            let since_s = since.saturating_duration_since(origin).as_secs() as u32;
            entries.push_back(Entry { sequence, size: size as u32, since_s });
            self.bytes += size;
        }
        entries.append(&mut later);
    }

    /// Removes the entries with these ascending sequence numbers, and returns how many there were.
    pub(super) fn remove(&mut self, sequences: &[u64]) -> usize {
        let (Some(first), Some(last)) = (sequences.first(), sequences.last()) else { return 0 };
        let before = self.usage().messages;
        for entries in [&mut self.refused, &mut self.ahead] {
            if entries.back().is_none_or(|it| it.sequence < *first) {
                continue;
            }
            let mut kept = Vec::new();
            while let Some(entry) = entries.pop_front_if(|it| it.sequence <= *last) {
                match sequences.binary_search(&entry.sequence) {
                    Ok(_) => self.bytes -= entry.size as usize,
                    Err(_) => kept.push(entry),
                }
            }
            kept.into_iter().rev().for_each(|it| entries.push_front(it));
            if entries.len() < entries.capacity() / 4 {
                entries.shrink_to(2 * entries.len());
            }
        }
        before - self.usage().messages
    }
}

fn sizes(entries: &VecDeque<Entry>) -> impl Iterator<Item = (u64, usize)> {
    entries.iter().map(|it| (it.sequence, it.size as usize))
}

/// The sequence numbers of the first entries, up to the one that reaches `limit`.
pub(super) fn prefix(
    entries: impl Iterator<Item = (u64, usize)>,
    limit: Usage,
) -> impl Iterator<Item = u64> {
    entries.take(limit.messages).scan(0, move |bytes, (sequence, size)| {
        (std::mem::replace(bytes, *bytes + size) < limit.bytes).then_some(sequence)
    })
}

impl<T: Token> Sender<T> {
    /// Requeues the messages that the spool has at a start, given in order by sequence number and size.
    /// Call it before any other method.
    pub fn restore(&mut self, now: Instant, spooled: impl IntoIterator<Item = (u64, usize)>) {
        self.stored.add(false, spooled.into_iter().map(|(sequence, size)| (sequence, size, now)));
        self.next = self.next.max(self.stored.last().map_or(0, |last| last + 1));
        self.stats.spooled = self.stored.usage().messages;
    }

    /// The sequence number behind the oldest entries in memory that reach `size`. `None` if a stored entry
    /// must be sent before that.
    fn end_of(&self, size: Usage) -> Option<u64> {
        let end = self.stored.next_to_send().unwrap_or(u64::MAX);
        let (mut used, mut reassigning) = (Usage::default(), Usage::default());
        let last = self.queue.iter_from(0).take_while(|it| it.item.sequence < end).find(|entry| {
            let is_aside = entry.reassigning && fits(reassigning, REASSIGNING_MAX);
            let sum = if is_aside { &mut reassigning } else { &mut used };
            *sum = *sum + Usage { messages: 1, bytes: entry.size() };
            used.messages >= size.messages || used.bytes >= size.bytes
        });
        last.map(|entry| entry.item.sequence + 1)
    }

    /// Entries from this sequence number on may not be sent yet. They would overtake a stored one, or
    /// stay in a memory that is full.
    pub(super) fn sendable_below(&self) -> u64 {
        let is_full = !fits(self.queue.total(), self.base());
        let window_end = is_full.then(|| self.end_of(WINDOW)).flatten();
        window_end.or(self.stored.next_to_send()).unwrap_or(u64::MAX)
    }

    /// The end of a pass that has as many messages as a queue of the base size. The peer remembers no more
    /// refusals than that.
    pub(super) fn end_of_base(&self) -> u64 {
        let (base, in_memory) = (self.base(), self.queue.total().messages);
        let left = Usage { messages: base.messages.saturating_sub(in_memory), ..base };
        let count = prefix(sizes(&self.stored.ahead), left).count();
        self.stored.ahead.get(count).map_or(self.next, |it| it.sequence)
    }

    /// Frees the spooled messages that this pass has left behind, and those beyond the window that the
    /// peer cannot answer.
    pub(super) fn unload(&mut self) {
        if self.stats.spooled == self.stored.usage().messages || self.stored.is_loading() {
            return;
        }
        if self.pass_end.is_some() {
            self.store(0, true);
        }
        if let Some(first) = self.end_of(WINDOW).or(self.stored.next_to_send()) {
            self.store(if self.up { first.max(self.sent_below()) } else { first }, false);
        }
    }

    fn store(&mut self, first: u64, are_refused: bool) {
        let is_idle = |it: &Unanswered<T>| {
            let is_done_with = it.is_acked() && !it.reassigning && (it.is_refused || !are_refused);
            it.spool == SpoolState::Held && is_done_with
        };
        let idle = self.select(first, is_idle).into_iter();
        let removed = idle.filter_map(|sequence| self.queue.remove(sequence));
        self.stored.add(are_refused, removed.map(|it| (it.item.sequence, it.size(), it.since)));
    }

    /// Requests the next stored messages, if they begin below `end` and the window is half empty.
    pub(super) fn load(&mut self, end: u64, out: &mut Vec<Command<T>>) {
        let Some(first) = self.stored.next_to_send().filter(|it| *it < end) else { return };
        if !self.stored.is_loading() && self.end_of(HALF_WINDOW).is_none() {
            let sequences = Vec::from_iter(prefix(sizes(&self.stored.ahead), HALF_WINDOW));
            self.stored.loading = sequences.last().map(|last| first..=*last);
            out.push(Command::Load(sequences));
        }
    }

    /// Queues the messages of a load. Those that it lacks are lost.
    pub(super) fn loaded(
        &mut self,
        now: Instant,
        items: Option<Vec<Item>>,
        out: &mut Vec<Command<T>>,
    ) {
        let (Some(asked), Some(mut items)) = (self.stored.loading.take(), items) else { return };
        let since = self.stored.since().unwrap_or(now);
        // Some may have been evicted meanwhile.
        let wanted = sizes(&self.stored.ahead).map(|(sequence, _)| sequence);
        let wanted = wanted.take_while(|it| it <= asked.end()).filter(|it| asked.contains(it));
        let wanted = Vec::from_iter(wanted);
        items.retain(|it| wanted.binary_search(&it.sequence).is_ok());
        let damaged = self.stored.remove(&wanted) - items.len();
        let spool = SpoolState::Held;
        let entry = |it: Item| (it.sequence, Unanswered { spool, ..Unanswered::new(it, since) });
        self.queue.insert(items.into_iter().map(entry));
        if damaged > 0 {
            self.stats.spooled -= damaged;
            self.lost.add(LossReason::Damaged, damaged as u64);
            self.forget(out);
        }
        if self.pass_end.is_some() {
            self.busy_until = Some(now + self.limits.pause);
        }
        self.unload();
        self.flush_into(out);
    }
}

/// Whether `used` is within `limit`.
pub(super) const fn fits(used: Usage, limit: Usage) -> bool {
    used.messages <= limit.messages && used.bytes <= limit.bytes
}
