//! The queued messages of a session: one queue for QoS 0, and one for QoS 1 and 2, which continues
//! with entries whose messages are spilled to the store.
//!
//! QoS 0 has its own queue because it must not wait for a full in-flight window, and is dropped
//! first. MQTT guarantees order only per topic and QoS [MQTT-4.6.0-6], but while the window has
//! space, both queues are still sent in overall arrival order.

pub(crate) mod browse;
mod halve;
mod parked;
mod restore;
mod spilled;
mod surplus;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bincode::Encode;
use serde::{Deserialize, Serialize};
use spanmq_clock::Instant;
use spanmq_topic::SharedFilter;

use self::spilled::Expiry;
pub(crate) use self::spilled::Spilled;
use crate::{Limits, Message, MessageId, QoS, SubscriptionIds};

/// Maximum capacity, in entries, that an inbox queue keeps allocated while it is empty.
const IDLE_CAPACITY: usize = 64;
/// An inbox with this many messages in memory never counts as short ([`Inbox::is_short`]), however
/// high its limits are.
const SHORT_MESSAGES: usize = 256;
/// Minimum interval between two scans of a full inbox for expired messages, for each 100,000 of them.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Inbox {
    qos0: VecDeque<Queued>,
    acked: VecDeque<Queued>,
    /// Entries whose messages are in the store, all newer than those in `acked`. While any exist,
    /// new QoS 1 and 2 messages are appended here.
    spilled: Spilled,
    /// How many entries at the front of `spilled` are being loaded from the store.
    loading: usize,
    bytes: u64,
    last_sweep: Option<Instant>,
}

/// Where the inbox put a new message, or that it had no space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Placement {
    Memory,
    Spilled,
    Surplus { is_spilled: bool },
    Full,
}

impl Inbox {
    /// Queues a message, and calls `evicted` for each message removed to make space. QoS 0 is
    /// evicted for QoS 1 and 2; with `drop_oldest`, the oldest message is also evicted for a newer
    /// one.
    pub(crate) fn push(
        &mut self,
        queued: Queued,
        (may_spill, may_grow): (bool, bool),
        drop_oldest: bool,
        limits: &Limits,
        mut evicted: impl FnMut(&InboxEntry),
    ) -> Placement {
        if !queued.entry.qos.is_acknowledged() {
            return self.push_qos0(queued, drop_oldest, limits, evicted);
        }
        loop {
            if self.spilled.is_empty() {
                self.evict_qos0_for(queued.size(), limits, &mut evicted);
                if self.fits(self.acked.len(), queued.size(), limits) {
                    self.put(queued);
                    return Placement::Memory;
                }
            }
            if may_spill && self.spill_fits(queued.size(), limits) {
                let expiry = queued.expiry(limits.message_expiry_max_s);
                self.spilled.push_back(queued.entry, expiry);
                return Placement::Spilled;
            }
            let spills = may_spill && limits.spill_messages_max > 0;
            if may_grow && self.can_grow(queued.size(), spills, limits) {
                return self.put_surplus(queued, spills, limits);
            }
            match drop_oldest.then(|| self.take_oldest()).flatten() {
                Some(oldest) => evicted(&oldest),
                None => return Placement::Full,
            }
        }
    }

    fn push_qos0(
        &mut self,
        queued: Queued,
        drop_oldest: bool,
        limits: &Limits,
        mut evicted: impl FnMut(&InboxEntry),
    ) -> Placement {
        while !self.fits(self.qos0.len(), queued.size(), limits) {
            let oldest = if drop_oldest { self.qos0.pop_front() } else { None };
            let Some(oldest) = oldest else {
                return Placement::Full;
            };
            self.bytes -= oldest.size();
            evicted(&oldest.entry);
        }
        self.put(queued);
        Placement::Memory
    }

    /// Removes the oldest QoS 1 or 2 entry. If its message is being loaded from the store, the
    /// loaded message will be ignored.
    fn take_oldest(&mut self) -> Option<InboxEntry> {
        if let Some(oldest) = self.acked.pop_front() {
            self.bytes -= oldest.size();
            return Some(oldest.entry);
        }
        let oldest = self.spilled.pop_front()?;
        self.loading = self.loading.saturating_sub(1);
        Some(oldest)
    }

    /// Whether the inbox uses at most one `part`-th of its message limits and of its byte limit.
    pub(crate) fn is_within(&self, part: u64, may_spill: bool, limits: &Limits) -> bool {
        let of_store = |max: u64| if may_spill { max } else { 0 };
        let memory_max = u64::from(limits.inbox_messages_max);
        let messages_max = memory_max + of_store(u64::from(limits.spill_messages_max));
        let bytes_max = limits.inbox_bytes_max.saturating_add(of_store(limits.spill_bytes_max));
        let waiting = self.acked.len() + self.spilled.len();
        self.qos0.len() as u64 <= memory_max / part
            && waiting as u64 <= messages_max / part
            && self.bytes + self.spilled.bytes() <= bytes_max / part
    }

    /// Whether the in-memory backlog is small: within a quarter of the limits, and few enough
    /// messages for one socket write.
    pub(crate) fn is_short(&self, limits: &Limits) -> bool {
        self.messages() < (limits.inbox_messages_max as usize / 4).clamp(1, SHORT_MESSAGES)
            && self.bytes <= limits.inbox_bytes_max / 4
    }

    /// The number of queued QoS 1 and 2 messages, in memory and in the store.
    pub(crate) fn acknowledged(&self) -> usize {
        self.acked.len() + self.spilled.len()
    }

    pub(crate) fn spilled_entries(&self) -> impl Iterator<Item = InboxEntry> {
        self.spilled.iter()
    }

    /// Whether a message fits into a queue of length `len`. An empty inbox accepts any size.
    fn fits(&self, len: usize, size: u64, limits: &Limits) -> bool {
        let empty = self.bytes == 0;
        len < limits.inbox_messages_max as usize
            && (empty || self.bytes.saturating_add(size) <= limits.inbox_bytes_max)
    }

    /// Evicts the oldest QoS 0 messages until a message of `size` bytes fits.
    fn evict_qos0_for(&mut self, size: u64, limits: &Limits, mut evicted: impl FnMut(&InboxEntry)) {
        while self.bytes.saturating_add(size) > limits.inbox_bytes_max {
            let Some(oldest) = self.qos0.pop_front() else { return };
            self.bytes -= oldest.size();
            evicted(&oldest.entry);
        }
    }

    /// Whether one more entry may be spilled to the store. Memory and store count against their
    /// combined limits, so that a queue holds as much after it has left memory.
    fn spill_fits(&self, size: u64, limits: &Limits) -> bool {
        let messages_max =
            u64::from(limits.spill_messages_max) + u64::from(limits.inbox_messages_max);
        let bytes = self.bytes.saturating_add(self.spilled.bytes()).saturating_add(size);
        limits.spill_messages_max > 0
            && (self.acknowledged() as u64) < messages_max
            && bytes <= limits.spill_bytes_max.saturating_add(limits.inbox_bytes_max)
    }

    fn put(&mut self, queued: Queued) {
        self.bytes += queued.size();
        let acked = queued.entry.qos.is_acknowledged();
        let queue = if acked { &mut self.acked } else { &mut self.qos0 };
        queue.push_back(queued);
    }

    /// Removes a queued or spilled entry. Must not be called while a load from the store is
    /// pending.
    pub(crate) fn remove(&mut self, seq: u64) {
        if self.spilled.remove(seq).is_some() {
            return;
        }
        for queue in [&mut self.acked, &mut self.qos0] {
            if let Ok(index) = queue.binary_search_by_key(&seq, |it| it.entry.seq) {
                self.bytes -= crate::remove_at(queue, index).map_or(0, |it| it.size());
                return;
            }
        }
    }

    pub(crate) fn put_spilled(&mut self, entry: InboxEntry) {
        self.spilled.push_back(entry, None);
    }

    /// Whether the queue has reached the limits for memory, wherever its messages are.
    pub(crate) fn is_full(&self, limits: &Limits) -> bool {
        self.qos0.len().max(self.acknowledged()) >= limits.inbox_messages_max as usize
            || self.bytes + self.spilled.bytes() > limits.inbox_bytes_max
    }

    /// Whether there are QoS 1 or 2 messages in memory, and no load from the store is pending.
    pub(crate) fn can_unload(&self) -> bool {
        !self.acked.is_empty() && self.loading == 0
    }

    /// Spills the QoS 1 and 2 messages that are in memory. Requires [`Self::can_unload`].
    pub(crate) fn unload(&mut self, cap_s: Option<u32>) {
        let acked = std::mem::take(&mut self.acked);
        let older = self.spill(acked, cap_s);
        self.spilled.prepend(older);
    }

    /// Releases the messages of entries that were taken from `acked`.
    fn spill(&mut self, taken: VecDeque<Queued>, cap_s: Option<u32>) -> Spilled {
        let mut spilled = Spilled::default();
        for queued in taken {
            self.bytes -= queued.size();
            let expiry = queued.expiry(cap_s);
            spilled.push_back(queued.entry, expiry);
        }
        spilled
    }

    /// Pops the next message in arrival order, or only QoS 0 if `window_has_room` is false.
    pub(crate) fn pop(&mut self, window_has_room: bool) -> Option<Queued> {
        let next_acked = self.acked.front().filter(|_| window_has_room);
        let acked_first = match (next_acked, self.qos0.front()) {
            (Some(acked), Some(qos0)) => acked.entry.seq < qos0.entry.seq,
            (None, Some(qos0)) if qos0.message.retain && self.has_older_value(qos0) => return None,
            (next, _) => next.is_some(),
        };
        let queue = if acked_first { &mut self.acked } else { &mut self.qos0 };
        let queued = queue.pop_front()?;
        // A message that has waited for the window is no longer in the CPU cache.
        if acked_first {
            crate::prefetch(queue.iter().map(|it| &*it.message));
        }
        self.bytes -= queued.size();
        if queue.is_empty() && queue.capacity() > IDLE_CAPACITY {
            *queue = VecDeque::new();
        }
        Some(queued)
    }

    /// Whether an earlier retained message on the same topic may be queued at QoS 1 or 2. Overtaking
    /// it would leave the client with the older value (decision 48). The topics of spilled messages are
    /// unknown.
    #[inline(never)]
    fn has_older_value(&self, newer: &Queued) -> bool {
        let mut earlier = self.acked.iter().take_while(|it| it.entry.seq < newer.entry.seq);
        earlier.any(|it| it.message.retain && it.message.topic == newer.message.topic)
            || self.spilled.iter().next().is_some_and(|it| it.seq < newer.entry.seq)
    }

    /// Whether a load of up to `bytes_max` is due: memory holds no more than that, and is at most
    /// half full, unless that is because QoS 0 waits for the load.
    pub(crate) fn wants_refill(&self, limits: &Limits, bytes_max: u64) -> bool {
        let is_awaited = || self.qos0.front().is_some_and(|it| it.message.retain);
        !self.spilled.is_empty()
            && self.loading == 0
            && self.acked.len() <= (limits.inbox_messages_max as usize / 2).max(1)
            && (self.bytes <= limits.inbox_bytes_max / 2 || self.acked.is_empty() && is_awaited())
            && (self.bytes <= bytes_max || self.acked.is_empty())
    }

    /// If a load is due, appends to `out` the IDs of the messages to load, and returns their size.
    /// That is at least one message, and otherwise within `bytes_max` and half of the limits.
    pub(crate) fn refill(
        &mut self,
        limits: &Limits,
        bytes_max: u64,
        out: &mut Vec<MessageId>,
    ) -> u64 {
        if !self.wants_refill(limits, bytes_max) {
            return 0;
        }
        let messages_max = (limits.inbox_messages_max as usize / 2).max(1);
        let (bytes_max, mut bytes) = (bytes_max.min(limits.inbox_bytes_max / 2), 0);
        for (message, size) in self.spilled.messages().take(messages_max) {
            if self.loading > 0 && bytes + u64::from(size) > bytes_max {
                break;
            }
            bytes += u64::from(size);
            out.push(message);
            self.loading += 1;
        }
        bytes
    }

    pub(crate) const fn is_loading(&self) -> bool {
        self.loading > 0
    }

    /// The size of the messages that are being loaded from the store.
    pub(crate) fn loading_bytes(&self) -> u64 {
        self.spilled.messages().take(self.loading).map(|(_, size)| u64::from(size)).sum()
    }

    /// Moves a message loaded from the store into memory. If the store lost it (`None`), returns
    /// its entry. Messages that were not requested are ignored.
    pub(crate) fn load(
        &mut self,
        id: MessageId,
        message: Option<Arc<Message>>,
    ) -> Option<InboxEntry> {
        if self.loading == 0 || self.spilled.messages().next()?.0 != id {
            return None;
        }
        let entry = self.spilled.pop_front()?;
        self.loading -= 1;
        let Some(message) = message else { return Some(entry) };
        self.bytes += u64::from(entry.size);
        self.acked.push_back(Queued { entry, message });
        None
    }

    /// Moves the spilled entries before `seq` into memory, while they fit and `find` has their
    /// messages. Must not be called while a load from the store is pending.
    pub(crate) fn load_before(
        &mut self,
        seq: u64,
        limits: &Limits,
        find: impl Fn(MessageId) -> Option<Arc<Message>>,
    ) {
        while let Some(next) = self.next_spilled().filter(|it| it.seq < seq)
            && self.fits(self.acked.len(), next.size.into(), limits)
            && let Some(message) = find(next.message)
            && let Some(entry) = self.spilled.pop_front()
        {
            self.put(Queued { entry, message });
        }
    }

    fn next_spilled(&self) -> Option<InboxEntry> {
        self.spilled.iter().next()
    }

    /// Ends a load from the store. Messages that it did not return are requested again later.
    pub(crate) fn end_of_load(&mut self) {
        self.loading = 0;
    }

    /// Removes the in-memory messages for which `keep` returns false.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&Queued) -> bool) {
        let bytes = &mut self.bytes;
        let mut check = |queued: &Queued| {
            let kept = keep(queued);
            if !kept {
                *bytes -= queued.size();
            }
            kept
        };
        self.qos0.retain(&mut check);
        self.acked.retain(&mut check);
    }

    /// Whether a full inbox is due for another scan for expired messages, which visits all of them.
    pub(crate) fn sweep_is_due(&self, now: Instant) -> bool {
        let interval = SWEEP_INTERVAL * (self.acknowledged() / 100_000).max(1) as u32;
        self.last_sweep.is_none_or(|last| now.saturating_duration_since(last) >= interval)
    }

    /// Removes expired messages, and calls `expired` for each, with whether that expiry was its own.
    /// The expiry of a restored spilled entry is known only once its message is loaded.
    pub(crate) fn expire(
        &mut self,
        now: Instant,
        cap_s: Option<u32>,
        mut expired: impl FnMut(&InboxEntry, bool),
    ) {
        self.last_sweep = Some(now);
        self.retain(|queued| {
            let gone = queued.is_expired(now, cap_s);
            if gone {
                expired(&queued.entry, queued.message.is_expired(now));
            }
            !gone
        });
        if self.loading == 0 {
            self.spilled.expire(now, expired);
        }
    }

    /// Drops all QoS 0 messages and returns their number.
    pub(crate) fn clear_qos0(&mut self) -> usize {
        let queue = std::mem::take(&mut self.qos0);
        self.bytes -= queue.iter().map(Queued::size).sum::<u64>();
        queue.len()
    }

    /// The queued QoS 1 and 2 entries in arrival order, including those spilled to the store.
    pub(crate) fn acked_entries(&self) -> impl Iterator<Item = InboxEntry> {
        self.acked.iter().map(|queued| queued.entry.clone()).chain(self.spilled.iter())
    }

    /// Whether this message is spilled to the store.
    pub(crate) fn is_spilled(&self, id: MessageId) -> bool {
        self.spilled.messages().any(|(message, _)| message == id)
    }

    /// The queued messages that are in memory.
    pub(crate) fn in_memory(&self) -> impl Iterator<Item = &Queued> {
        self.acked.iter().chain(&self.qos0)
    }

    /// The queued QoS 0 entries in arrival order.
    pub(crate) fn qos0_entries(&self) -> impl Iterator<Item = &InboxEntry> {
        self.qos0.iter().map(|queued| &queued.entry)
    }

    pub(crate) fn fronts(&self) -> impl Iterator<Item = &Queued> {
        self.acked.front().into_iter().chain(self.qos0.front())
    }

    pub(crate) fn messages(&self) -> usize {
        self.qos0.len() + self.acked.len()
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn spilled(&self) -> usize {
        self.spilled.len()
    }

    pub(crate) const fn spilled_bytes(&self) -> u64 {
        self.spilled.bytes()
    }
}

/// A session's queue entry for one message. The journal stores an entry per session, and the
/// message body once for all sessions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode)]
pub struct InboxEntry {
    /// Increasing sequence number, unique among the session's queued and in-flight messages.
    pub seq: u64,
    /// The ID of the queued message.
    pub message: MessageId,
    /// The size of the message in bytes, as given by [`crate::Message::weight`].
    pub size: u32,
    /// QoS of this delivery.
    #[bincode(with_serde)]
    pub qos: QoS,
    /// Retain flag of this delivery.
    pub retain: bool,
    /// Subscription identifiers to send.
    #[bincode(with_serde)]
    pub ids: SubscriptionIds,
    /// The shared subscription for which this session was picked, if any.
    #[bincode(with_serde)]
    pub shared: Option<Arc<SharedFilter>>,
}

/// An entry whose message is in memory.
#[derive(Debug, Clone)]
pub(crate) struct Queued {
    pub(crate) entry: InboxEntry,
    pub(crate) message: Arc<Message>,
}

impl Queued {
    pub(crate) fn size(&self) -> u64 {
        u64::from(self.entry.size)
    }

    /// The time from which [`Self::is_expired`] holds.
    fn expiry(&self, cap_s: Option<u32>) -> Option<Expiry> {
        let cap = cap_s.filter(|_| !self.entry.retain).map(|it| Duration::from_secs(it.into()));
        let capped = cap.and_then(|cap| self.message.arrived().checked_add(cap));
        let own = self.message.deadline();
        own.into_iter().chain(capped).min().map(|at| Expiry { at, is_own: own == Some(at) })
    }

    /// Whether the message has expired, by its own interval [MQTT-3.3.2-5] or the configured
    /// maximum (L8). The maximum exempts retained messages, which may be old before they are
    /// queued.
    pub(crate) fn is_expired(&self, now: Instant, cap_s: Option<u32>) -> bool {
        let waited = || now.saturating_duration_since(self.message.arrived());
        self.message.is_expired(now)
            || !self.entry.retain
                && cap_s.is_some_and(|cap| waited() >= Duration::from_secs(u64::from(cap)))
    }
}
