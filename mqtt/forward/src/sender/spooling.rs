//! Decides when messages that the peer has not answered are written to the spool on disk.

use std::time::Instant;

use spanmq_queue::{BUSY, Outcome, UNREACHABLE};

use super::{Sender, SpoolState, Unanswered};
use crate::event::{Command, Token};

impl<T: Token> Sender<T> {
    /// Sets whether the peer's sessions are replicated. If so, a copy in this node's spool is not
    /// durable enough to acknowledge a message: publishers wait for the peer's own answer, and a
    /// full queue refuses new messages.
    pub fn set_replicated(&mut self, replicated: bool) {
        self.replicated = replicated;
    }

    /// Sets whether this node is cut off from a majority of the voters. If so, a link may be about to
    /// continue through another node, so its remote must keep what has reached only this node's spool.
    pub fn set_cut_off(&mut self, is_cut_off: bool) {
        self.is_cut_off = is_cut_off;
    }

    pub(super) fn spooled(&mut self, now: Instant, upto: u64, out: &mut Vec<Command<T>>) {
        let awaited = self.queue.iter_mut_from(self.first_awaited);
        for entry in awaited.take_while(|e| e.item.sequence <= upto) {
            if entry.spool == SpoolState::Asked {
                entry.spool = SpoolState::Held;
                self.stats.spooled += 1;
            }
        }
        self.answer_spooled(now, out);
    }

    /// Acknowledges spooled messages to their publishers. Messages from links wait longer; see
    /// `Limits::link_ack_delay`.
    pub(super) fn answer_spooled(&mut self, now: Instant, out: &mut Vec<Command<T>>) {
        if self.stats.spooled == 0 {
            return;
        }
        let (up, delay) = (self.up, self.limits.link_ack_delay);
        let is_recent = |since| now.saturating_duration_since(since) < delay;
        let may_fail_over = self.is_cut_off && self.down_since.is_some_and(is_recent);
        let keeps_waiting = |entry: &Unanswered<T>| {
            entry.from_link && (may_fail_over || up && is_recent(entry.since))
        };
        for entry in self.queue.iter_mut_from(self.first_awaited) {
            if entry.spool == SpoolState::Held && !keeps_waiting(entry) {
                out.extend(entry.token.take().map(|token| Command::Done(token, Outcome::Held)));
            }
        }
        let awaited = self.queue.iter_from(self.first_awaited).find(|entry| entry.token.is_some());
        self.first_awaited = awaited.map_or(self.next, |entry| entry.item.sequence);
        self.unload();
    }

    /// Refuses the items of a failed spool write. Items that the peer may still answer stay queued,
    /// because a retry by the publisher would duplicate them.
    pub(super) fn spool_failed(&mut self, now: Instant, upto: u64, out: &mut Vec<Command<T>>) {
        let is_open = self.up && self.busy_until.is_none();
        let failed = |e: &Unanswered<T>| e.item.sequence <= upto && e.spool == SpoolState::Asked;
        for sequence in self.select(self.first_awaited, failed) {
            if is_open
                && self.queue.is_sent(sequence)
                && let Some(entry) = self.queue.get_mut(sequence)
            {
                (entry.spool, entry.since) = (SpoolState::Not, now);
            } else {
                self.remove(sequence, Outcome::Refused(BUSY), out);
            }
        }
    }

    /// Spools the QoS 1 and 2 entries up to the last overdue one, so that the spool holds a gapless
    /// prefix of the queue. Drops overdue QoS 0 entries if the peer is disconnected.
    pub(super) fn tick(&mut self, now: Instant, out: &mut Vec<Command<T>>) {
        let late =
            |e: &Unanswered<T>| now.saturating_duration_since(e.since) >= self.limits.spool_delay;
        let Some(last) = self.queue.iter_from(0).rfind(|e| late(e)) else { return };
        self.spool_through(last.item.sequences().end - 1, out);
        if !self.up {
            // Drop QoS 0 messages only after `spool_delay`, so that they survive a quick reconnect
            // but do not pile up while the peer stays unreachable.
            let spool_delay = self.limits.spool_delay;
            self.drop_qos_0(|entry| now.saturating_duration_since(entry.since) >= spool_delay);
        }
    }

    /// Requests a spool write of the QoS 1 and 2 entries up to sequence number `last`.
    pub(super) fn spool_through(&mut self, last: u64, out: &mut Vec<Command<T>>) {
        self.split_bursts();
        // Scan only the entries after the last one whose spool write was already requested.
        let first = self.stored.last().map_or(0, |it| it + 1);
        let asked = self.queue.iter_from(first).rfind(|e| e.spool != SpoolState::Not);
        let first = asked.map_or(first, |entry| entry.item.sequence + 1);
        if !self.up {
            // The peer is down: refuse unsent messages that a shared group member on another node
            // can take, instead of spooling them.
            let can_reroute =
                |entry: &Unanswered<T>| entry.elsewhere && entry.item.sequence <= last;
            for sequence in self.select(first.max(self.sent_below()), can_reroute) {
                self.remove(sequence, Outcome::Refused(UNREACHABLE), out);
            }
        }
        if self.replicated {
            return;
        }
        let mut to_spool = Vec::new();
        for entry in self.queue.iter_mut_from(first).take_while(|e| e.item.sequence <= last) {
            if entry.item.acknowledged {
                entry.spool = SpoolState::Asked;
                to_spool.push(entry.item.clone());
            }
        }
        if !to_spool.is_empty() {
            out.push(Command::Spool(to_spool));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{append, item, sent};
    use crate::{Event, Limits, Process};

    fn qos_0(byte: u8) -> Event<u8> {
        Event::Append { item: item(byte), token: None, elsewhere: false, from_link: false }
    }

    #[test]
    fn failover_resends_qos_1_to_the_new_primary_but_not_qos_0() {
        let now = Instant::now();
        let mut sender = Sender::new(Limits::default(), 1);
        sender.set_replicated(true);
        sender.handle(now, Event::Up);
        append(&mut sender, now, 1);
        sender.handle(now, qos_0(2));
        assert_eq!(sent(&sender.flush(now)), [1, 2]);
        sender.handle(now, Event::Down);
        sender.handle(now, qos_0(3));
        assert_eq!(sent(&sender.handle(now, Event::Up)), [1, 3]);
    }

    #[test]
    fn qos_0_is_resent_after_a_reconnect_only_if_the_peer_process_is_the_same() {
        let now = Instant::now();
        let mut sender = Sender::new(Limits::default(), 1);
        let reach = |sender: &mut Sender<u8>, node, incarnation| {
            sender.handle(now, Event::Down);
            sender.handle(now, Event::Reached(Some(Process { node, incarnation })));
            sent(&sender.handle(now, Event::Up))
        };
        sender.handle(now, qos_0(1));
        append(&mut sender, now, 2);
        assert_eq!(reach(&mut sender, 7, 1), [1, 2]);
        assert_eq!(reach(&mut sender, 7, 1), [1, 2]);
        sender.handle(now, qos_0(3));
        assert_eq!(reach(&mut sender, 7, 2), [2, 3], "the node has restarted");
        assert_eq!(reach(&mut sender, 8, 2), [2], "another node serves the home");
    }
}
