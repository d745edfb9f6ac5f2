//! Overflow handling for a peer's queue: eviction or refusal.

use std::time::Instant;

use spanmq_queue::Outcome;
use spanmq_queue::backlog::Size;
use spanmq_queue::loss::{LossCounts, LossReason};
use spanmq_reason_code::ReasonCode;

use super::{Limits, Overflow, Sender, SpoolState, Unanswered, WIRE};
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

    /// Since when the oldest message has waited in this run of the node, and the limits of the queue.
    /// `None` if nothing is in the spool.
    #[must_use]
    pub fn backlog(&self) -> Option<(Instant, Size)> {
        let Limits { items_max, bytes_max, .. } = self.limits;
        // Evictions begin when less than an eighth is free.
        let spare =
            |max: usize| if self.overflow() == Overflow::DropOldest { max.div_ceil(8) } else { 0 };
        let [messages, bytes] = [items_max, bytes_max].map(|max| (max - spare(max)) as u64);
        let oldest = self.queue.first().filter(|_| self.stats.spooled > 0)?;
        Some((oldest.since, Size { messages, bytes }))
    }

    /// Counts an item that does not fit into the queue.
    pub(super) fn count_refusal(&mut self, item: &Item) {
        self.stats.refused_full += 1;
        if !item.acknowledged || item.plain && !self.replicated {
            (self.on_loss)(item, Loss::QueueFull);
        }
    }

    pub(super) fn evict(&mut self, sequence: u64, out: &mut Vec<Command<T>>) {
        self.report_loss(sequence, Loss::QueueFull);
        self.stats.dropped_full += 1;
        self.end(sequence, Outcome::Refused(ReasonCode::QUOTA_EXCEEDED), out);
    }

    /// Asks the caller to choose queued messages to drop, when less than an eighth of the queue is
    /// free and the policy is drop-oldest.
    pub(super) fn choose_evictions(&mut self, out: &mut Vec<Command<T>>) {
        if !self.is_half_empty() {
            self.split_bursts();
        }
        let Limits { items_max, bytes_max, .. } = self.limits;
        let is_almost_full = self.stats().waiting > items_max - items_max.div_ceil(8)
            || self.stats().waiting_bytes > bytes_max - bytes_max.div_ceil(8);
        if is_almost_full && !self.choosing_evictions && self.overflow() == Overflow::DropOldest {
            self.choosing_evictions = true;
            out.push(Command::ChooseEvictions(
                self.queue.iter_from(0).map(|e| e.item.clone()).collect(),
            ));
        }
    }

    /// Drops the queued messages with these sequence numbers, with the outcome "refused" (0x97,
    /// quota exceeded). The publisher is not told of this refusal, but it lets a shared-group
    /// message be rerouted to another member.
    pub(super) fn evict_all(&mut self, sequences: &[u64], out: &mut Vec<Command<T>>) {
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

    /// The items that must remain in the spool, in order.
    pub fn spooled_items(&self) -> impl Iterator<Item = &Item> {
        let spooled = self.queue.iter_from(0).filter(|entry| entry.spool != SpoolState::Not);
        spooled.map(|entry| &entry.item)
    }

    /// Whether at least half of the queue's capacity is free, so that the queue no longer counts as
    /// overflowing.
    #[must_use]
    pub fn is_half_empty(&self) -> bool {
        self.is_half_empty_with(0, 0)
    }

    /// Whether appending this much and flushing would yield nothing but [`Command::Send`], with only
    /// the new items.
    #[must_use]
    pub fn would_only_send(&self, messages: usize, bytes: usize) -> bool {
        self.up
            && self.busy_until.is_none()
            && !self.choosing_evictions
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
        self.busy_until.is_none() && outcomes.iter().all(is_plain)
    }

    pub(super) fn is_half_empty_with(&self, messages: usize, bytes: usize) -> bool {
        let (used, Limits { items_max, bytes_max, .. }) = (self.queue.total(), self.limits);
        used.messages + messages <= items_max / 2 && used.bytes + bytes <= bytes_max / 2
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::event::Event;

    fn append(sender: &mut Sender<u8>, now: Instant, byte: u8) -> Vec<Command<u8>> {
        let item = crate::tests::item(byte);
        let event = Event::Append { item, token: Some(byte), elsewhere: false, from_link: false };
        sender.handle(now, event)
    }

    fn asked(commands: &[Command<u8>]) -> Option<Vec<u64>> {
        commands.iter().find_map(|command| match command {
            Command::ChooseEvictions(items) => {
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
        let kept: Vec<u64> = sender.spooled_items().map(|item| item.sequence).collect();
        assert_eq!((kept, sender.stats().spooled), (vec![2, 4], 2));
        let Command::Send(items) = &sender.handle(now, Event::Up)[0] else { panic!() };
        assert_eq!(items.iter().map(|item| item.sequence).collect::<Vec<_>>(), [2, 4]);
    }
}
