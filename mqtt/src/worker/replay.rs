//! Replays retained messages to new subscriptions, at the client's pace and in order with live
//! messages.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::codec::decode_message;
use spanmq_session::{MatchedOptions, Message, SubscriptionOptions};
use spanmq_state::Payload;
use spanmq_topic::{Subscription, TopicFilter};

use super::Worker;
use super::mail::{Mail, SlotKey};
use super::replay_order::{Ahead, LEAD_MAX, Verdict};
use super::replay_state::{DiskReads, Replay, Terms};
use super::slot::Slot;
use super::timers::Due;
use crate::clock::expiry_clock_ms_at;
use crate::ports::Retained;

/// Number of retained messages read from the replicated state at a time.
const PORTION: usize = 256;
/// Time budget per tick for one session's retained replays.
const FEED_TIME: Duration = Duration::from_millis(1);
/// How long a live message may wait for the lock on the retained store.
const LOCK_WAIT: Duration = Duration::from_millis(5);
/// Maximum number of a session's replays or subscriptions that a live message is compared with.
const COMPARED_MAX: usize = 64;
/// Maximum number of topics per session that are tracked as replayed early, and as sent ahead of
/// their live messages.
const REMEMBERED_MAX: usize = 100_000;

/// Decodes a stored retained message. `None` if it has expired or cannot be decoded.
fn read(retained: &Retained, now: Instant, now_ms: u64) -> Option<Message> {
    if retained.expiry_at_ms.is_some_and(|at| at <= now_ms) {
        return None;
    }
    let mut message = match decode_message(&retained.message.read(), now, Duration::ZERO) {
        Ok(message) => message,
        Err(error) => {
            tracing::warn!(topic = %retained.topic, %error, "a retained message cannot be read");
            return None;
        }
    };
    // Storage time counts towards expiry [MQTT-3.3.2-6]. Use wall time, as it spans nodes.
    let waited = Duration::from_millis(now_ms.saturating_sub(message.timestamp_ms));
    message.received = now.checked_sub(waited).unwrap_or(message.received);
    Some(message)
}

impl Slot {
    /// Whether a retained replay can continue. For an offline client, it fills the session's queue.
    pub(super) fn can_replay(&self) -> bool {
        let due = self.replays.as_ref().and_then(|replays| replays.due());
        due.is_some_and(|replay| self.session.has_replay_room(replay.terms.options.qos))
    }
}

impl Worker {
    /// Records a live retained message before it goes to this worker's plain subscribers.
    #[inline]
    pub(super) fn note_live(&mut self, message: &Message) {
        if message.retain {
            self.recent.note(self.now, message);
        }
    }

    /// Queues the retained replay for one filter of SUBSCRIBE number `subscribe`. It starts once
    /// the SUBACK is sent.
    pub(super) fn add_replay(
        &mut self,
        key: SlotKey,
        subscribe: u64,
        filter: &TopicFilter,
        options: SubscriptionOptions,
        is_new: bool,
    ) {
        let (Some(slot), Some(matched)) = (self.slots.get_mut(key), options.matched(false)) else {
            return;
        };
        let since = self.recent.since(expiry_clock_ms_at(self.now));
        let terms =
            Terms { options: matched.for_retained(), since, no_local: options.no_local, is_new };
        let mut replay = Replay::new(subscribe, filter.clone(), terms);
        replay
            .waiting
            .extend(self.shared.sys.retained(filter).into_iter().map(|it| (it.topic.clone(), it)));
        let (replays, session) = (slot.replays.get_or_insert_default(), &slot.session);
        replays.queue.push_back(replay);
        replays.merge(session.subscription_count(), |filter| {
            session.subscription(&Subscription::Plain(filter.clone())).is_some()
        });
    }

    /// Gives the session as many retained messages as it can send now.
    #[inline]
    pub(super) fn feed_replays(&mut self, key: SlotKey) {
        if self.slots.get(key).is_some_and(|slot| slot.replays.is_some()) {
            self.feed(key);
        }
    }

    /// Ends the replays on disconnect. A persistent session first queues as many of the retained
    /// messages as its memory limit allows.
    pub(super) fn end_replays(&mut self, key: SlotKey) {
        if let Some(replays) = self.slots.get_mut(key).and_then(|slot| slot.replays.as_mut()) {
            replays.disk_reads = DiskReads::Blocking;
        }
        self.feed_replays(key);
        if let Some(slot) = self.slots.get_mut(key) {
            slot.replays = None;
        }
    }

    fn feed(&mut self, key: SlotKey) {
        let until = Instant::now() + FEED_TIME;
        while self.slots.get(key).is_some_and(Slot::can_replay) && self.step(key, until).is_some() {
        }
        if let Some(slot) = self.slots.get_mut(key) {
            slot.replays.take_if(|replays| replays.is_empty());
        }
    }

    /// Sends one value, reads one page, or ends a replay. `None` means to continue in the next
    /// tick.
    fn step(&mut self, key: SlotKey, until: Instant) -> Option<()> {
        let slot = self.slots.get_mut(key)?;
        let replays = slot.replays.as_mut()?;
        let replay = replays.queue.front_mut()?;
        if replay.waiting.first_key_value().is_some_and(|(_, next)| next.message.is_on_disk()) {
            if replays.disk_reads != DiskReads::Blocking {
                replays.disk_reads = DiskReads::Pending;
                let on_disk = replay.next_on_disk();
                self.read_from_disk(key, on_disk);
                return None;
            } else if Instant::now() >= until {
                return None;
            }
        }
        if let Some((topic, retained)) = replay.waiting.pop_first() {
            if !replay.early.contains(&topic) {
                let terms = replay.terms.clone();
                self.send_stored(key, &retained, terms, true);
            }
        } else if let Some(cursor) = replay.cursor {
            let source = Some(&self.shared.ports.retained).filter(|_| Instant::now() < until)?;
            let (page, next) =
                source.page_for(&slot.client.client_id, &replay.filter, cursor, PORTION)?;
            replay.waiting.extend(page.into_iter().map(|it| (it.topic.clone(), it)));
            replay.cursor = next;
        } else {
            replays.end_first(self.recent.since(expiry_clock_ms_at(self.now)));
        }
        Some(())
    }

    /// Reads payloads on another thread, and then continues the session's replay.
    fn read_from_disk(&self, key: SlotKey, payloads: Vec<(Arc<str>, Payload)>) {
        let mailbox = self.mailbox().clone();
        self.shared.ports.retained.read_in_background(Box::new(move || {
            let read =
                Vec::from_iter(payloads.into_iter().map(|(topic, it)| (topic, it.read(), it)));
            mailbox.send(Mail::Task(Box::new(move |worker| {
                if let Some(replays) = worker.slots.get_mut(key).and_then(|it| it.replays.as_mut())
                {
                    replays.on_read(read);
                    worker.mark_dirty(key);
                }
            })));
        }));
    }

    fn send_stored(
        &mut self,
        key: SlotKey,
        retained: &Retained,
        terms: Terms,
        may_wait: bool,
    ) -> Option<()> {
        let (now, now_ms) = (self.now, expiry_clock_ms_at(self.now));
        let message = read(retained, now, now_ms)?;
        let Slot { session, replays, .. } = self.slots.get_mut(key)?;
        let replays = replays.as_mut()?;
        let gets_live = !(terms.no_local && message.from == *session.client_id());
        let verdict = self.recent.judge((now, now_ms), &message, terms.since, gets_live);
        match verdict {
            Verdict::Send => {}
            Verdict::Skip => return None,
            Verdict::Wait if !may_wait => return None,
            Verdict::Wait => drop(replays.postponed.insert(message.topic.clone(), terms.clone())),
            Verdict::SendAhead if replays.ahead.len() >= REMEMBERED_MAX => {}
            Verdict::SendAhead => {
                let matching =
                    session.subscriptions().filter(|(it, _)| it.filter().matches(&message.topic));
                let is_only = terms.is_new
                    && session.subscription_count() <= COMPARED_MAX
                    && matching.count() == 1;
                let ahead = Ahead::new(&message, terms.since, is_only);
                replays.ahead.insert(message.topic.clone(), (ahead, now + LEAD_MAX));
            }
        }
        if verdict != Verdict::Send && !std::mem::replace(&mut replays.has_timer, true) {
            self.timers.add(now, key, Due::Replay);
        }
        if verdict != Verdict::Wait {
            self.deliver_one(key.index, &Arc::new(message), &terms.options, None);
        }
        Some(())
    }

    pub(super) fn on_replay_timer(&mut self, key: SlotKey) {
        let Some(replays) = self.slots.get_mut(key).and_then(|slot| slot.replays.as_mut()) else {
            return;
        };
        replays.on_timer(self.now);
        if !replays.ahead.is_empty() {
            replays.has_timer = true;
            self.timers.add(self.now + Duration::from_millis(1), key, Due::Replay);
        }
        self.mark_dirty(key);
    }

    /// Orders a live message against the session's pending replays, before it is delivered. Returns
    /// false if it must be skipped because the session already received a newer value.
    #[cold]
    pub(super) fn precede_live(
        &mut self,
        key: SlotKey,
        live: &Message,
        options: &MatchedOptions,
    ) -> bool {
        let Some(replays) = self.slots.get_mut(key).and_then(|slot| slot.replays.as_mut()) else {
            return true;
        };
        if options.shared.is_some() {
            return true;
        }
        let is_acknowledged = live.qos.min(options.qos).is_acknowledged();
        let ahead = replays.ahead.get(&live.topic).filter(|_| live.retain);
        if ahead.is_some_and(|(ahead, _)| ahead.replaces(live, is_acknowledged)) {
            return false;
        }
        replays.postponed.remove(&live.topic);
        // A live retained message supersedes the stored value (see `RecentValues::judge`).
        if !live.retain {
            for at in 0..replays.queue.len().min(COMPARED_MAX) {
                self.send_early(key, at, live);
            }
        }
        true
    }

    /// Sends the stored value of a live message's topic first, if replay number `at` has not
    /// reached that topic yet. A payload on disk is read here, because the live message cannot wait.
    fn send_early(&mut self, key: SlotKey, at: usize, live: &Message) -> Option<()> {
        let slot = self.slots.get_mut(key)?;
        let replays = slot.replays.as_mut().filter(|it| it.early_count < REMEMBERED_MAX)?;
        let replay = replays.queue.get_mut(at).filter(|it| it.filter.matches(&live.topic))?;
        if !replay.early.insert(live.topic.clone().into()) {
            return None;
        }
        replays.early_count += 1;
        let waiting = replay.waiting.remove(live.topic.as_str());
        let unread = || {
            let (cursor, topic) = (replay.cursor?, TopicFilter::new(live.topic.as_str()).ok()?);
            let until = Instant::now() + LOCK_WAIT;
            loop {
                match self.shared.ports.retained.page_for(&slot.client.client_id, &topic, cursor, 1)
                {
                    Some((mut page, _)) => return page.pop(),
                    None if Instant::now() < until => std::thread::yield_now(),
                    None => break,
                }
            }
            // The store stayed locked. Let the normal replay send the value, even if out of order.
            replay.early.remove(live.topic.as_str());
            None
        };
        let retained = waiting.or_else(unread)?;
        let terms = replay.terms.clone();
        self.send_stored(key, &retained, terms, false)
    }
}
