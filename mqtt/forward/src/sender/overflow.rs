//! Overflow handling for a peer's queue: eviction or refusal.

use std::time::Instant;

use spanmq_queue::backlog::Size;
use spanmq_queue::loss::{LossCounts, LossReason};
use spanmq_queue::{BUSY, Outcome, Usage};
use spanmq_reason_code::ReasonCode;

use super::stored::{fits, prefix};
use super::{Overflow, Sender, SpoolState, Unanswered, WIRE};
use crate::event::{Command, Loss, Token};
use crate::frame::{Item, RangeOutcome};

impl<T: Token> Sender<T> {
    /// The overflow policy in effect. If the peer's sessions are replicated, it is always to refuse
    /// new messages, whatever is configured: publishers are not acknowledged while their messages
    /// are queued, so they can retry.
    pub(super) fn overflow(&self) -> Overflow {
        if self.replicated { Overflow::Refuse } else { self.limits.overflow }
    }

    /// Has `observer` called for each item that is dropped, unless its message may still take another way.
    pub fn observe_losses(&mut self, observer: fn(&Item, Loss)) {
        self.on_loss = observer;
    }

    /// Call it before the entry is removed.
    pub(super) fn report_loss(&mut self, sequence: u64, loss: Loss) {
        let is_final = |it: &&Unanswered<T>| it.item.plain || !it.elsewhere || it.token.is_none();
        if let Some(entry) = self.queue.get(sequence).filter(is_final) {
            (self.on_loss)(&entry.item, loss);
            let reason = match loss {
                // Its publisher is acknowledged even if it still waits.
                Loss::QueueFull if entry.item.acknowledged => LossReason::QueueFull,
                Loss::PeerRemoved if entry.is_acked() => LossReason::NodeRemoved,
                _ => return,
            };
            self.lost.add(reason, entry.item.sequences().count() as u64);
        }
    }

    /// Returns the acknowledged messages that were lost since the last call.
    pub fn take_losses(&mut self) -> LossCounts {
        std::mem::take(&mut self.lost)
    }

    /// Since when the oldest message has waited in this run of the node, and the fixed limits of the queue.
    /// `None` if nothing is in the spool.
    #[must_use]
    pub fn backlog(&self) -> Option<(Instant, Size)> {
        let bytes = self.limits.fixed_bytes.map_or(u64::MAX, |it| (it - self.spare().bytes) as u64);
        let since = self.queue.first().map(|it| it.since).into_iter().chain(self.stored.since());
        let since = since.min().filter(|_| self.stats.spooled > 0)?;
        Some((since, Size { messages: u64::MAX, bytes }))
    }

    /// Refuses an entry that does not fit into the queue.
    pub(super) fn refuse(&mut self, entry: Unanswered<T>, out: &mut Vec<Command<T>>) {
        self.stats.refused_full += 1;
        if !entry.item.acknowledged || entry.item.plain && !self.replicated {
            (self.on_loss)(&entry.item, Loss::QueueFull);
        }
        let code = if self.replicated { BUSY } else { ReasonCode::QUOTA_EXCEEDED };
        out.extend(entry.token.map(|token| Command::Done(token, Outcome::Refused(code))));
    }

    /// Drops the oldest message. Returns false if there is none.
    pub(super) fn evict_oldest(&mut self, out: &mut Vec<Command<T>>) -> bool {
        let oldest = self.queue.first_sequence().into_iter().chain(self.stored.first()).min();
        let Some(oldest) = oldest else { return false };
        if self.evict_stored(&[oldest]) {
            self.forget(out);
        } else {
            self.report_loss(oldest, Loss::QueueFull);
            self.stats.dropped_full += 1;
            self.end(oldest, Outcome::Refused(ReasonCode::QUOTA_EXCEEDED), out);
        }
        true
    }

    /// Drops those of the messages that are stored. Returns whether there were any.
    fn evict_stored(&mut self, sequences: &[u64]) -> bool {
        let count = self.stored.remove(sequences);
        if count > 0 {
            self.stats.spooled -= count;
            self.stats.dropped_full += count as u64;
            self.lost.add(LossReason::QueueFull, count as u64);
        }
        count > 0
    }

    /// Asks the caller to choose messages to drop, if the queue is almost full and the policy is
    /// drop-oldest. The choice is among the oldest, up to the base size, because each must be read. If
    /// only memory is almost full, it is among those of QoS 0.
    pub(super) fn choose_evictions(&mut self, out: &mut Vec<Command<T>>) {
        if self.is_half_empty_with(0, 0) {
            return;
        }
        self.split_bursts();
        if self.choosing_evictions || self.overflow() != Overflow::DropOldest {
            return;
        }
        let (base, entries) = (self.base(), self.queue.iter_from(0).map(|it| &it.item));
        let (mut items, mut stored) = (Vec::new(), Vec::new());
        if !fits(self.usage() + self.spare(), self.limit()) {
            stored.extend(prefix(self.stored.sizes(), base));
            let is_partial = stored.len() < self.stored.usage().messages;
            let last = stored.last().copied().filter(|_| is_partial).unwrap_or(u64::MAX);
            items.extend(entries.take_while(|it| it.sequence < last).cloned());
        } else if !fits(self.queue.total() + self.spare(), base) {
            items.extend(entries.filter(|it| !it.acknowledged).cloned());
        }
        if !items.is_empty() || !stored.is_empty() {
            self.choosing_evictions = true;
            out.push(Command::ChooseEvictions(items, stored));
        }
    }

    /// Drops the queued messages with these sequence numbers, with the outcome "refused" (0x97,
    /// quota exceeded). The publisher is not told of this refusal, but it lets a shared-group
    /// message be rerouted to another member.
    pub(super) fn evict_all(&mut self, sequences: &[u64], out: &mut Vec<Command<T>>) {
        self.evict_stored(sequences);
        for &sequence in sequences {
            if self.queue.get(sequence).is_some_and(|entry| !entry.reassigning) {
                self.report_loss(sequence, Loss::QueueFull);
                self.stats.dropped_full += 1;
                self.remove(sequence, Outcome::Refused(ReasonCode::QUOTA_EXCEEDED), out);
            }
        }
        if !sequences.is_empty() {
            self.forget(out);
        }
    }

    /// Whether the queue still has this message in memory.
    #[must_use]
    pub fn has_in_memory(&self, sequence: u64) -> bool {
        self.queue.get(sequence).is_some()
    }

    /// Whether at least half of the queue's capacity is free, so that the queue no longer counts as
    /// overflowing.
    #[must_use]
    pub fn is_half_empty(&self) -> bool {
        let (all, in_memory) = (self.usage(), self.queue.total());
        fits(all + all, self.limit()) && fits(in_memory + in_memory, self.base())
    }

    /// Whether the queue has at most half of its base size, so that the node's room hardly matters to it.
    #[must_use]
    pub fn is_small(&self) -> bool {
        self.is_half_empty_with(0, 0)
    }

    /// Whether appending this much and flushing would yield nothing but [`Command::Send`], with only
    /// the new items.
    #[must_use]
    pub fn would_only_send(&self, messages: usize, bytes: usize) -> bool {
        self.up
            && self.busy_until.is_none()
            && !self.choosing_evictions
            && self.stored.is_empty()
            && self.queue.next_unsent(WIRE).is_none()
            && self.is_half_empty_with(messages, bytes)
    }

    /// Whether these answers would yield nothing but [`Command::Done`].
    #[must_use]
    pub fn would_only_finish(&self, outcomes: &[RangeOutcome]) -> bool {
        let is_plain = |(sequences, outcome): &RangeOutcome| {
            let entries = self.queue.iter_from(sequences.start);
            matches!(outcome, Outcome::Held | Outcome::NoSubscribers)
                && (entries.take_while(|it| it.item.sequence < sequences.end))
                    .all(|it| it.spool == SpoolState::Not && !it.is_acked_for_groups_only())
        };
        let has_backlog = self.is_blocked || !self.stored.is_empty();
        self.busy_until.is_none() && !has_backlog && outcomes.iter().all(is_plain)
    }

    pub(super) fn is_half_empty_with(&self, messages: usize, bytes: usize) -> bool {
        let used = self.usage() + Usage { messages, bytes };
        fits(used + used, self.base())
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::{Event, Limits};

    fn append(sender: &mut Sender<u8>, now: Instant, byte: u8) -> Vec<Command<u8>> {
        let item = crate::tests::item(byte);
        let event = Event::Append { item, token: Some(byte), elsewhere: false, from_link: false };
        sender.handle(now, event)
    }

    fn asked(commands: &[Command<u8>]) -> Option<Vec<u64>> {
        commands.iter().find_map(|command| match command {
            Command::ChooseEvictions(items, _) => {
                Some(items.iter().map(|item| item.sequence).collect())
            }
            _ => None,
        })
    }

    #[test]
    fn append_only_sends_while_the_peer_takes_messages_and_the_queue_is_half_empty() {
        let now = Instant::now();
        let mut sender =
            Sender::new(Limits { items_max: 8, bytes_max: 100, ..Limits::default() }, 1);
        assert!(!sender.would_only_send(1, 1), "not connected");
        sender.handle(now, Event::Up);
        assert!(!sender.would_only_send(1, 51), "too many bytes");
        for byte in 1..=4 {
            assert!(sender.would_only_send(1, 1));
            assert_eq!(append(&mut sender, now, byte), []);
            assert!(!sender.would_only_send(0, 0), "not flushed");
            assert!(matches!(&sender.flush(now)[..], [Command::Send(items)] if items.len() == 1));
        }
        assert!(!sender.would_only_send(1, 1), "too many messages");
        sender.handle(now, Event::Answers(vec![(1..4, Outcome::Held)]));
        assert!(sender.would_only_send(1, 1));
        sender.handle(now, Event::Answers(vec![(4..5, Outcome::Refused(crate::BUSY))]));
        assert!(!sender.would_only_send(1, 1), "the peer is busy");
    }

    #[test]
    fn almost_full_queue_asks_once_which_messages_to_drop_and_reports_them_as_refused() {
        let now = Instant::now();
        let mut sender = Sender::new(Limits { items_max: 16, ..Limits::default() }, 1);
        for byte in 1..=14 {
            append(&mut sender, now, byte);
            assert_eq!(asked(&sender.flush(now)), None, "{byte}");
        }
        append(&mut sender, now, 15);
        assert_eq!(asked(&sender.flush(now)), Some((1..=15).collect()));
        append(&mut sender, now, 16);
        assert_eq!(asked(&sender.flush(now)), None);
        let commands = sender.handle(now, Event::Evict(vec![2, 4]));
        let refused = |byte| Command::Done(byte, Outcome::Refused(0x97.into()));
        assert_eq!(commands[..2], [refused(2), refused(4)]);
        assert_eq!((sender.stats().waiting, sender.stats().dropped_full), (14, 2));
        assert_eq!(sender.take_losses(), LossCounts::of(LossReason::QueueFull, 2));
        assert!(!sender.is_half_empty());
    }

    #[test]
    fn completely_full_queue_drops_its_oldest_message_immediately() {
        let now = Instant::now();
        let mut sender = Sender::new(Limits { items_max: 2, ..Limits::default() }, 1);
        append(&mut sender, now, 1);
        append(&mut sender, now, 2);
        assert_eq!(append(&mut sender, now, 3), [Command::Done(1, Outcome::Refused(0x97.into()))]);
        assert_eq!((sender.stats().waiting, sender.stats().dropped_full), (2, 1));
    }

    #[test]
    fn eviction_trims_the_spool_and_the_remaining_items_are_sent() {
        let now = Instant::now();
        let mut sender = Sender::new(Limits { items_max: 4, ..Limits::default() }, 1);
        (1..=4).for_each(|byte| drop(append(&mut sender, now, byte)));
        sender.handle(now + Duration::from_secs(1), Event::Tick);
        sender.handle(now, Event::Spooled(4));
        assert_eq!(sender.handle(now, Event::Evict(vec![1, 3])), [Command::Forget(1)]);
        let kept = Vec::from_iter((1..=4).filter(|it| sender.has_in_memory(*it)));
        assert_eq!((kept, sender.stats().spooled), (vec![2, 4], 2));
        let Command::Send(items) = &sender.handle(now, Event::Up)[0] else { panic!() };
        assert_eq!(items.iter().map(|item| item.sequence).collect::<Vec<_>>(), [2, 4]);
    }
}
