//! Paces the passing of *stranded* messages: those that are queued for an offline member while its
//! shared group has an online one.
//!
//! A message stays in its queue until another member holds it, so a refusal loses nothing. Each
//! queue is scanned in portions, and a portion follows only when the last one has its outcomes.

use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_hash::HashMap;
use spanmq_session::{InboxEntry, QoS, WaitingEntry};

use crate::worker::mail::SlotKey;

/// Number of queue entries that are inspected for one portion.
pub(crate) const LISTED_MAX: usize = 512;
/// The size of a queue's first portion, and of its largest, in messages.
const PORTION_FIRST: usize = 64;
const PORTION_MAX: usize = 256;
/// A portion ends with the message that reaches this size.
const PORTION_BYTES: u64 = 1 << 20;
/// Maximum number of queues that have a portion under way.
const QUEUES_MAX: usize = 8;
/// The pause after a refusal, and at the end of a queue.
const PAUSE: Duration = Duration::from_secs(1);
/// How long nothing is passed after a home has begun to stop or move. The move may be abandoned.
const SETTLE_PAUSE: Duration = Duration::from_secs(30);

/// Where a group's nearest online members are. A message goes only there. If a full member leaves
/// it to an offline neighbour, it has still come closer, so it cannot circle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Nearest {
    ThisWorker,
    OtherWorker,
    OtherHome,
}

impl Nearest {
    /// Whether the entry may go there. In-flight QoS 2 belongs to its client [MQTT-4.8.2-4]. Queued
    /// QoS 2 must change sessions in one journal write, or a crash could duplicate it.
    pub(crate) fn may_take(self, waiting: &WaitingEntry) -> bool {
        waiting.entry.qos != QoS::ExactlyOnce || self == Self::ThisWorker && !waiting.is_in_flight
    }
}

/// The progress through one offline member's queue.
struct Scan {
    /// The sequence number of the last entry inspected.
    after: Option<u64>,
    portion: usize,
    due: Instant,
    is_loading: bool,
    /// Number of its messages that await their outcome.
    open: usize,
}

impl Scan {
    fn is_busy(&self) -> bool {
        self.is_loading || self.open > 0
    }
}

#[derive(Default)]
pub(crate) struct Stranded {
    scans: HashMap<SlotKey, Scan>,
    open: slab::Slab<(SlotKey, InboxEntry)>,
    paused_until: Option<Instant>,
}

impl Stranded {
    /// Sets the members whose queues are scanned.
    pub(crate) fn set_members(&mut self, now: Instant, mut keys: Vec<SlotKey>) {
        keys.sort_unstable();
        self.scans.retain(|key, scan| scan.is_busy() || keys.binary_search(key).is_ok());
        for key in keys {
            let first =
                Scan { after: None, portion: PORTION_FIRST, due: now, is_loading: false, open: 0 };
            self.scans.entry(key).or_insert(first);
        }
    }

    /// The members whose next portion is due, longest wait first, each with its position.
    pub(crate) fn due(&self, now: Instant) -> Vec<(SlotKey, Option<u64>)> {
        let idle = self.scans.iter().filter(|(_, scan)| !scan.is_busy() && scan.due <= now);
        let mut idle = Vec::from_iter(idle.map(|(key, scan)| (scan.due, *key, scan.after)));
        idle.sort_unstable();
        idle.truncate(
            QUEUES_MAX.saturating_sub(self.scans.values().filter(|it| it.is_busy()).count()),
        );
        idle.into_iter().map(|(_, key, after)| (key, after)).collect()
    }

    /// Selects a member's next portion from the entries that follow its position.
    pub(crate) fn select(
        &mut self,
        now: Instant,
        key: SlotKey,
        listed: Vec<WaitingEntry>,
        mut is_wanted: impl FnMut(&WaitingEntry) -> bool,
    ) -> Vec<WaitingEntry> {
        let (mut portion, mut bytes) = (Vec::new(), 0);
        let Some(scan) = self.scans.get_mut(&key) else { return portion };
        (scan.after, scan.due) = (None, if listed.is_empty() { now + PAUSE } else { now });
        for waiting in listed {
            scan.after = Some(waiting.entry.seq);
            if is_wanted(&waiting) {
                bytes += u64::from(waiting.entry.size);
                portion.push(waiting);
            }
            if portion.len() >= scan.portion || bytes >= PORTION_BYTES {
                scan.portion = (scan.portion * 4).min(PORTION_MAX);
                break;
            }
        }
        portion
    }

    /// Notes whether a member's portion is being read from the store.
    pub(crate) fn set_loading(&mut self, key: SlotKey, is_loading: bool) {
        self.scans.get_mut(&key).into_iter().for_each(|scan| scan.is_loading = is_loading);
    }

    /// Records that a copy of an entry's message is on its way. Returns the index for [`Self::end`].
    pub(crate) fn begin(&mut self, key: SlotKey, entry: InboxEntry) -> u32 {
        self.scans.get_mut(&key).into_iter().for_each(|scan| scan.open += 1);
        u32::try_from(self.open.insert((key, entry))).expect("fewer than 2^32 messages")
    }

    /// Ends the way of a copy that has its outcome.
    pub(crate) fn end(&mut self, index: u32) -> Option<(SlotKey, InboxEntry)> {
        let (key, entry) = self.open.try_remove(index as usize)?;
        self.scans.get_mut(&key).into_iter().for_each(|scan| scan.open -= 1);
        Some((key, entry))
    }

    /// Slows a member's scan down, because the group has not taken a message.
    pub(crate) fn on_refused(&mut self, now: Instant, key: SlotKey) {
        if let Some(scan) = self.scans.get_mut(&key) {
            (scan.portion, scan.due) = (1, now + PAUSE);
        }
    }

    /// Pauses while the home stops or moves: its next primary would repeat messages on their way.
    pub(crate) fn pause(&mut self, now: Instant) {
        self.paused_until = Some(now + SETTLE_PAUSE);
    }

    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    pub(crate) fn has_any_pending(&self) -> bool {
        !self.open.is_empty()
    }

    pub(crate) fn has_pending(&self, key: SlotKey) -> bool {
        self.scans.get(&key).is_some_and(|scan| scan.open > 0)
    }
}

#[cfg(test)]
mod tests {
    use spanmq_session::{MessageId, SubscriptionIds};

    use super::*;

    fn waiting(seq: u64, qos: QoS) -> WaitingEntry {
        let (message, ids) = (MessageId([0; 16]), SubscriptionIds::One(1));
        let entry = InboxEntry { seq, message, size: 1, qos, retain: false, ids, shared: None };
        WaitingEntry { entry, message: None, is_in_flight: false }
    }

    #[test]
    fn qos2_moves_only_within_a_worker_and_only_before_it_is_sent() {
        let all = [Nearest::ThisWorker, Nearest::OtherWorker, Nearest::OtherHome];
        let takers = |qos, is_in_flight| {
            all.map(|it| it.may_take(&WaitingEntry { is_in_flight, ..waiting(0, qos) }))
        };
        assert_eq!(takers(QoS::AtLeastOnce, true), [true; 3]);
        assert_eq!(takers(QoS::ExactlyOnce, false), [true, false, false]);
        assert_eq!(takers(QoS::ExactlyOnce, true), [false; 3]);
    }

    #[test]
    fn next_portion_waits_for_outcomes_and_shrinks_after_a_refusal() {
        let (now, key, mut stranded) = (Instant::now(), SlotKey::default(), Stranded::default());
        let from = |first| Vec::from_iter((first..500).map(|seq| waiting(seq, QoS::AtLeastOnce)));
        stranded.set_members(now, vec![key]);
        let portion = stranded.select(now, key, from(0), |it| it.entry.seq >= 100);
        assert_eq!(portion.len(), PORTION_FIRST);
        let index = stranded.begin(key, portion[0].entry.clone());
        stranded.set_members(now, Vec::new());
        assert!(stranded.has_pending(key) && stranded.due(now).is_empty());
        stranded.end(index).unwrap();
        stranded.on_refused(now, key);
        assert!(stranded.due(now).is_empty());
        assert_eq!(stranded.due(now + PAUSE), [(key, Some(163))]);
        assert_eq!(stranded.select(now + PAUSE, key, from(164), |_| true).len(), 1);
        stranded.select(now + PAUSE, key, Vec::new(), |_| true);
        assert_eq!(stranded.due(now + PAUSE * 2), [(key, None)], "the scan starts again");
    }
}
