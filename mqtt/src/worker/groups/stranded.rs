//! Paces the passing of *stranded* messages: those that are queued for an offline member while its
//! shared group has an online one.
//!
//! A message stays in its queue until another member holds it, so a refusal loses nothing. Each
//! queue is scanned in portions, and a portion follows only when the last one has its outcomes.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_hash::HashMap;
use spanmq_session::{InboxEntry, QoS, WaitingEntry};
use spanmq_state::subgroup;
use spanmq_topic::SharedFilter;

use crate::ports::HomeId;
use crate::routing::group::whole_group;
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

/// How long a queue with nothing to move is left alone, unless its nearest members change.
const REST: Duration = Duration::from_secs(30);
/// Maximum number of such queues that are being scanned again.
const RECHECKS_MAX: usize = 4;
/// Maximum number of members on one worker that a message is offered to.
pub(crate) const TRIES_MAX: usize = 16;
/// Takes the place of a subgroup's node in [`marked`]. No node can have this name.
const MARK: &str = "\0stranded";

/// Addresses the copy of a stranded message, which only a member with spare room may take. The address
/// is a subgroup without members.
pub(crate) fn marked(filter: &SharedFilter) -> Arc<SharedFilter> {
    let group = subgroup::name(&filter.group, MARK);
    Arc::new(SharedFilter { group, filter: filter.filter.clone() })
}

/// The group, if `filter` is [`marked`].
pub(crate) fn unmarked(filter: &SharedFilter) -> Option<Arc<SharedFilter>> {
    subgroup::node_of(&filter.group).filter(|node| *node == MARK)?;
    whole_group(filter).map(Arc::new)
}

/// Where a group's nearest online members are. A message goes only there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Nearest {
    ThisWorker,
    OtherWorker,
    OtherHome,
}

impl Nearest {
    /// Whether the entry may go there. In-flight QoS 2 belongs to its client [MQTT-4.8.2-4]. Queued
    /// QoS 2 must change sessions in one journal write, or a crash could duplicate it.
    /// QoS 0 stays in its home, because another node does not report whether a member took it.
    pub(crate) fn may_take(self, waiting: &WaitingEntry) -> bool {
        match waiting.entry.qos {
            QoS::AtMostOnce => self != Self::OtherHome,
            QoS::AtLeastOnce => true,
            QoS::ExactlyOnce => self == Self::ThisWorker && !waiting.is_in_flight,
        }
    }
}

/// A digest of where the nearest online members of a session's groups are.
type Reach = u64;

/// The progress through one offline member's queue.
struct Scan {
    /// The sequence number of the last entry inspected.
    after: Option<u64>,
    portion: usize,
    due: Instant,
    is_loading: bool,
    /// Number of its messages that await their outcome.
    open: usize,
    reach: Reach,
    /// The number of messages selected since the start of the queue, except those without a reader.
    selected: usize,
    /// Whether the queue had nothing to move before, and has had nothing since.
    is_recheck: bool,
}

impl Scan {
    fn new(due: Instant, reach: Reach, is_recheck: bool) -> Self {
        Self {
            after: None,
            portion: PORTION_FIRST,
            due,
            is_loading: false,
            open: 0,
            reach,
            selected: 0,
            is_recheck,
        }
    }

    fn is_busy(&self) -> bool {
        self.is_loading || self.open > 0
    }
}

#[derive(Default)]
pub(crate) struct Stranded {
    scans: HashMap<SlotKey, Scan>,
    /// The queues that had nothing to move, with the end of their rest. They take no turns.
    resting: HashMap<SlotKey, (Instant, Reach)>,
    /// The copies on their way, each with the other home that it has gone to.
    open: slab::Slab<(SlotKey, InboxEntry, Option<HomeId>)>,
    /// The homes that have declined their last copy, and until when others are preferred.
    declining: HashMap<HomeId, Instant>,
    paused_until: Option<Instant>,
}

impl Stranded {
    /// Sets the members whose queues are scanned. Each is listed once for each group that is online.
    pub(crate) fn set_members(&mut self, now: Instant, mut members: Vec<(SlotKey, Nearest)>) {
        members.sort_unstable();
        let is_listed = |key: &SlotKey| members.binary_search_by_key(key, |it| it.0).is_ok();
        self.scans.retain(|key, scan| scan.is_busy() || is_listed(key));
        self.resting.retain(|key, _| is_listed(key));
        let mut rested = Vec::new();
        for groups in members.chunk_by(|one, next| one.0 == next.0) {
            let add =
                |sum: Reach, it: &(SlotKey, Nearest)| sum.rotate_left(2) ^ (it.1 as Reach + 1);
            let (key, reach) = (groups[0].0, groups.iter().fold(0, add));
            if let Some(&(until, _)) = self.resting.get(&key).filter(|it| it.1 == reach) {
                rested.extend((until <= now).then_some((until, key, reach)));
            } else {
                self.resting.remove(&key);
                self.scans.entry(key).or_insert_with(|| Scan::new(now, reach, false));
            }
        }
        let rechecks = self.scans.values().filter(|it| it.is_recheck).count();
        for (_, key, reach) in smallest(rested, RECHECKS_MAX.saturating_sub(rechecks)) {
            self.resting.remove(&key);
            self.scans.insert(key, Scan::new(now, reach, true));
        }
    }

    /// The members whose next portion is due, longest wait first, each with its position.
    pub(crate) fn due(&self, now: Instant) -> Vec<(SlotKey, Option<u64>)> {
        let idle = self.scans.iter().filter(|(_, scan)| !scan.is_busy() && scan.due <= now);
        let idle = Vec::from_iter(idle.map(|(key, scan)| (scan.due, *key, scan.after)));
        let busy = self.scans.values().filter(|it| it.is_busy()).count();
        let first = smallest(idle, QUEUES_MAX.saturating_sub(busy));
        first.into_iter().map(|(_, key, after)| (key, after)).collect()
    }

    /// Postpones the scan of a member whose queue may not change at present.
    pub(crate) fn postpone(&mut self, now: Instant, key: SlotKey) {
        self.scans.get_mut(&key).into_iter().for_each(|scan| scan.due = now + PAUSE);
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
        let (is_last, had_selected) = (listed.len() < LISTED_MAX, scan.selected > 0);
        if listed.is_empty() {
            scan.selected = 0;
        }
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
        if !portion.is_empty() {
            (scan.selected, scan.is_recheck) = (scan.selected + portion.len(), false);
        } else if is_last && !had_selected && !scan.is_busy() {
            self.resting.insert(key, (now + REST, scan.reach));
            self.scans.remove(&key);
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
        u32::try_from(self.open.insert((key, entry, None))).expect("fewer than 2^32 messages")
    }

    /// Notes that the copy `index` goes to another home.
    pub(crate) fn goes_to(&mut self, index: u32, home: HomeId) {
        self.open.get_mut(index as usize).into_iter().for_each(|it| it.2 = Some(home));
    }

    /// The homes that get a copy only if no other has an online member.
    pub(crate) fn declining(&mut self, now: Instant) -> impl Iterator<Item = HomeId> {
        self.declining.retain(|_, until| now < *until);
        self.declining.keys().copied()
    }

    /// Ends the way of a copy that has its outcome.
    pub(crate) fn end(
        &mut self,
        now: Instant,
        index: u32,
        is_held: bool,
    ) -> Option<(SlotKey, InboxEntry)> {
        let (key, entry, home) = self.open.try_remove(index as usize)?;
        match home {
            Some(home) if is_held => _ = self.declining.remove(&home),
            Some(home) => _ = self.declining.insert(home, now + REST),
            None => {}
        }
        self.scans.get_mut(&key).into_iter().for_each(|scan| scan.open -= 1);
        Some((key, entry))
    }

    /// Ends the way of a copy that no member in its home may read. Unless other homes have yet to be
    /// preferred to that one, the message gives no reason to scan its queue again soon.
    pub(crate) fn end_unread(&mut self, now: Instant, index: u32, own: HomeId) {
        let Some((key, _, home)) = self.open.try_remove(index as usize) else { return };
        self.scans.get_mut(&key).into_iter().for_each(|scan| scan.open -= 1);
        let home = home.unwrap_or(own);
        if self.declines(home, now) {
            self.on_unread(key);
        } else {
            self.declining.insert(home, now + REST);
        }
    }

    /// Whether a home has lately declined a copy.
    pub(crate) fn declines(&self, home: HomeId, now: Instant) -> bool {
        self.declining.get(&home).is_some_and(|until| now < *until)
    }

    /// Notes that a selected message has nowhere to go. It does not slow the scan down.
    pub(crate) fn on_unread(&mut self, key: SlotKey) {
        if let Some(scan) = self.scans.get_mut(&key) {
            scan.selected = scan.selected.saturating_sub(1);
        }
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

/// The `count` smallest items in order, in linear time.
fn smallest<T: Ord>(mut items: Vec<T>, count: usize) -> Vec<T> {
    if count < items.len() {
        items.select_nth_unstable(count);
        items.truncate(count);
    }
    items.sort_unstable();
    items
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
    fn qos0_stays_in_its_home_and_qos2_moves_only_unsent_within_a_worker() {
        let all = [Nearest::ThisWorker, Nearest::OtherWorker, Nearest::OtherHome];
        let takers = |qos, is_in_flight| {
            all.map(|it| it.may_take(&WaitingEntry { is_in_flight, ..waiting(0, qos) }))
        };
        assert_eq!(takers(QoS::AtMostOnce, false), [true, true, false]);
        assert_eq!(takers(QoS::AtLeastOnce, true), [true; 3]);
        assert_eq!(takers(QoS::ExactlyOnce, false), [true, false, false]);
        assert_eq!(takers(QoS::ExactlyOnce, true), [false; 3]);
    }

    #[test]
    fn only_a_marked_address_counts_as_stranded() {
        let (_, filter) = crate::worker::groups::sample();
        let local = SharedFilter { group: subgroup::name("g", "stranded"), ..(*filter).clone() };
        assert_eq!(unmarked(&marked(&filter)), Some(filter.clone()));
        assert_eq!((unmarked(&filter), unmarked(&local)), (None, None));
    }

    #[test]
    fn queues_with_nothing_to_move_rest_until_their_group_comes_nearer() {
        let (now, mut stranded) = (Instant::now(), Stranded::default());
        let key = |index| SlotKey { index, ..SlotKey::default() };
        let mut members = Vec::from_iter((0..100).map(|it| (key(it), Nearest::OtherHome)));
        stranded.set_members(now, members.clone());
        assert_eq!(stranded.due(now).len(), QUEUES_MAX);
        for (key, _) in &members {
            stranded.select(now, *key, vec![waiting(0, QoS::ExactlyOnce)], |_| false);
        }
        members[99].1 = Nearest::ThisWorker;
        stranded.set_members(now + PAUSE, members.clone());
        assert_eq!(stranded.due(now + PAUSE), [(key(99), None)]);
        stranded.set_members(now + REST, members.clone());
        stranded.set_members(now + REST, members);
        assert_eq!(stranded.due(now + REST).len(), 1 + RECHECKS_MAX);
    }

    #[test]
    fn next_portion_waits_for_outcomes_and_shrinks_after_a_refusal() {
        let (now, key, mut stranded) = (Instant::now(), SlotKey::default(), Stranded::default());
        let from = |first| Vec::from_iter((first..500).map(|seq| waiting(seq, QoS::AtLeastOnce)));
        stranded.set_members(now, vec![(key, Nearest::ThisWorker)]);
        let portion = stranded.select(now, key, from(0), |it| it.entry.seq >= 100);
        assert_eq!(portion.len(), PORTION_FIRST);
        let index = stranded.begin(key, portion[0].entry.clone());
        stranded.set_members(now, Vec::new());
        assert!(stranded.has_pending(key) && stranded.due(now).is_empty());
        stranded.end(Instant::now(), index, false).unwrap();
        stranded.on_refused(now, key);
        assert!(stranded.due(now).is_empty());
        assert_eq!(stranded.due(now + PAUSE), [(key, Some(163))]);
        assert_eq!(stranded.select(now + PAUSE, key, from(164), |_| true).len(), 1);
        stranded.select(now + PAUSE, key, Vec::new(), |_| true);
        assert_eq!(stranded.due(now + PAUSE * 2), [(key, None)], "the scan starts again");
    }

    #[test]
    fn queue_whose_messages_have_no_reader_is_scanned_at_full_speed_and_then_rests() {
        let (now, key, mut stranded) = (Instant::now(), SlotKey::default(), Stranded::default());
        stranded.set_members(now, vec![(key, Nearest::ThisWorker)]);
        stranded.select(now, key, vec![waiting(0, QoS::AtLeastOnce)], |_| true);
        stranded.on_unread(key);
        assert_eq!(stranded.due(now), [(key, Some(0))]);
        stranded.select(now, key, Vec::new(), |_| true);
        assert_eq!(stranded.due(now + PAUSE), []);
    }

    #[test]
    fn home_that_has_declined_is_avoided_for_a_while_or_until_it_takes_a_copy() {
        let (mut stranded, now) = (Stranded::default(), Instant::now());
        let mut send = |home, is_held| {
            let index = stranded.begin(SlotKey::default(), waiting(0, QoS::AtLeastOnce).entry);
            stranded.goes_to(index, home);
            stranded.end(now, index, is_held).unwrap();
        };
        [(1, false), (2, false), (2, true)]
            .into_iter()
            .for_each(|(home, is_held)| send(home, is_held));
        assert_eq!(Vec::from_iter(stranded.declining(now)), [1]);
        assert_eq!(stranded.declining(now + REST).count(), 0);
    }
}
