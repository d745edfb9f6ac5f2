//! The queue towards one peer: what is under way, what waits, what the spool holds.

mod bursts;
mod full;
mod spooling;

use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use spanmq_queue::{Admission, BUSY, Outcome, Overflow, Queue, Queued, Tier, Usage};

use crate::event::{Command, Event, Process, Token};
use crate::frame::{Answer, Item, Version};

/// A peer has one connection for messages.
const WIRE: usize = 0;

/// Bounds of one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Messages that wait or are under way. Default: 100,000.
    pub items_max: usize,
    /// Their bytes. Default: 64 MiB.
    pub bytes_max: usize,
    /// Bytes of one frame. Default: 256 KiB.
    pub frame_bytes_max: usize,
    /// An item without an answer for so long goes to the spool. Default: 500 ms.
    pub patience: Duration,
    /// While the wire is up, the spool's word counts for a sender that has time only after so long.
    /// Default: 5 s; a wire without signs of life is down before.
    pub patience_of_links: Duration,
    /// Pause after an answer [`BUSY`]. Default: 500 ms.
    pub pause: Duration,
    /// Default: drop the oldest. Shortly before the queue is full, the sessions with the most in it lose
    /// theirs ([`crate::eviction`]), so the oldest of all goes only in a burst.
    pub overflow: Overflow,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            items_max: 100_000,
            bytes_max: 64 << 20,
            frame_bytes_max: 256 << 10,
            patience: Duration::from_millis(500),
            patience_of_links: Duration::from_secs(5),
            pause: Duration::from_millis(500),
            overflow: Overflow::DropOldest,
        }
    }
}

/// Numbers for status and metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Messages that wait or are under way.
    pub waiting: usize,
    /// Their bytes.
    pub waiting_bytes: usize,
    /// Items that the spool holds.
    pub spooled: usize,
    /// QoS 0 items dropped because the peer is unreachable.
    pub dropped_unreachable: u64,
    /// Items refused because the queue is full.
    pub refused_full: u64,
    /// Items that gave way to newer ones.
    pub dropped_full: u64,
    /// Items sent again, after a broken wire or because the peer was busy.
    pub resent: u64,
}

#[derive(Debug)]
struct Unanswered<T> {
    item: Item,
    token: Option<T>,
    since: Instant,
    spool: SpoolState,
    elsewhere: bool,
    from_link: bool,
    /// Not for this peer any more; it stays until another member has it.
    leaves: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SpoolState {
    Not,
    Asked,
    Held,
}

/// The queue towards one peer.
#[derive(Debug)]
pub struct Sender<T> {
    limits: Limits,
    next: u64,
    queue: Queue<Unanswered<T>>,
    /// No publisher waits for an entry before this one, which saves walking a long queue.
    first_awaited: u64,
    /// The entries that came between the last two ticks; earlier ones have memory of their own.
    sharing: Range<u64>,
    /// No burst is before this entry; none if there is no burst at all.
    first_burst: Option<u64>,
    /// What the peer reads.
    version: Version,
    up: bool,
    /// Where the last wire led.
    receiver: Option<Process>,
    /// Since when a wire that was there has been down.
    down_since: Option<Instant>,
    /// The peer was busy: until then nothing is sent, so that the order holds.
    busy_until: Option<Instant>,
    /// What is evicted is being chosen.
    choosing_evictions: bool,
    /// See [`Sender::set_replicated`].
    replicated: bool,
    stats: Stats,
}

impl<T> Queued for Unanswered<T> {
    fn size(&self) -> usize {
        self.item.weight()
    }

    fn messages(&self) -> usize {
        self.item.messages()
    }

    fn lane(&self) -> u64 {
        self.item.lane
    }

    fn tier(&self) -> Tier {
        Tier::Memory
    }
}

impl<T> Unanswered<T> {
    /// Its publisher was told that it is held, and it is for members of shared groups only.
    fn is_promised_to_a_group(&self) -> bool {
        let for_groups = !self.item.plain && !self.item.groups.is_empty();
        for_groups && self.item.acknowledged && self.token.is_none()
    }
}

/// Sequence numbers that one run of a node may use; a terabyte of the smallest items.
const OF_ONE_RUN: u32 = 40;

/// The first sequence number of a run of the node.
///
/// A run that restores its spool goes on with the stream of the run before, which has perhaps sent
/// items that it never spooled. Their numbers are known to the receiver and must not come again
/// with other messages, or it takes these for repeats and drops them.
#[must_use]
pub fn first_sequence(incarnation: u64) -> u64 {
    (incarnation << OF_ONE_RUN) + 1
}

impl<T: Token> Sender<T> {
    /// An empty queue whose first item gets sequence number `first`, see [`first_sequence`].
    #[must_use]
    pub fn new(limits: Limits, first: u64) -> Self {
        Self {
            limits,
            next: first,
            queue: Queue::new(1),
            first_awaited: first,
            sharing: first..first,
            first_burst: None,
            version: Version::Singles,
            up: false,
            receiver: None,
            down_since: None,
            busy_until: None,
            choosing_evictions: false,
            replicated: false,
            stats: Stats::default(),
        }
    }

    /// Takes back what the spool held when the node started, in order, before anything else.
    pub fn restore(&mut self, now: Instant, items: Vec<Item>) {
        for item in items {
            self.next = self.next.max(item.sequence + 1);

            self.stats.spooled += 1;
            self.queue.push(
                item.sequence,
                Unanswered {
                    item,
                    token: None,
                    since: now,
                    spool: SpoolState::Held,
                    elsewhere: false,
                    from_link: false,
                    leaves: false,
                },
            );
        }
    }

    /// The number of the next item.
    #[must_use]
    pub fn next_sequence(&self) -> u64 {
        self.next
    }

    /// Numbers of this moment.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let Usage { messages, bytes } = self.queue.total();
        Stats { waiting: messages, waiting_bytes: bytes, ..self.stats }
    }

    /// Moves on and says what to do. [`Event::Append`] only queues: call [`Sender::flush`] at the
    /// end of a batch, so that one frame carries all of it.
    pub fn handle(&mut self, now: Instant, event: Event<T>) -> Vec<Command<T>> {
        let mut out = Vec::new();
        match event {
            Event::Append { item, token, elsewhere, from_link } => {
                let elsewhere = elsewhere && token.is_some();
                let (since, spool, leaves) = (now, SpoolState::Not, false);
                let entry = Unanswered { item, token, since, spool, elsewhere, from_link, leaves };
                if entry.item.rest.is_some() {
                    self.append_burst(entry, &mut out);
                } else {
                    self.append(entry, &mut out);
                }
            }
            Event::Up => {
                (self.up, self.down_since) = (true, None);
                self.send_again(&mut out);
            }
            Event::Down => {
                self.up = false;
                self.down_since = Some(now);
                if self.replicated {
                    // The next server cannot know which of them were delivered.
                    self.drop_sent_qos_0();
                }
            }
            Event::Reached(process) => {
                if std::mem::replace(&mut self.receiver, process) != process {
                    self.drop_sent_qos_0();
                }
            }
            Event::Answers(outcomes) => self.answers(now, outcomes, &mut out),
            Event::Chosen(settled) => {
                settled
                    .into_iter()
                    .for_each(|sequence| self.end(sequence, Outcome::Held, &mut out));
            }
            Event::Evict(sequences) => {
                self.choosing_evictions = false;
                self.evict_all(&sequences, &mut out);
            }
            Event::Spooled(upto) => self.spooled(now, upto, &mut out),
            Event::SpoolFailed(upto) => self.spool_failed(now, upto, &mut out),
            Event::Tick => {
                if self.up && self.busy_until.is_some_and(|until| now >= until) {
                    self.send_again(&mut out);
                }
                self.unshare();
                self.tick(now, &mut out);
                self.answer_spooled(now, &mut out);
                self.choose_evictions(&mut out);
            }
        }
        out
    }

    /// Frames for what was appended since the last call. For a peer that is known to be unreachable the
    /// spool takes it at once: patience is for a peer that may still answer, and would otherwise
    /// delay each acknowledgement of a publisher that waits for the one before.
    pub fn flush(&mut self, now: Instant) -> Vec<Command<T>> {
        let mut out = Vec::new();
        self.flush_into(&mut out);
        let patience = self.limits.patience;
        let gone = |since| now.saturating_duration_since(since) >= patience;
        let is_unreachable =
            !self.up && (self.stats.spooled > 0 || self.down_since.is_some_and(gone));
        if (is_unreachable || self.busy_until.is_some()) && !self.replicated {
            self.spool_through(u64::MAX, &mut out);
        }
        self.choose_evictions(&mut out);
        out
    }

    /// Copies what has waited for a whole tick. Otherwise one message could keep the memory of all
    /// others of its batch, which the limit of bytes does not count.
    fn unshare(&mut self) {
        let Range { start, end } = self.sharing;
        for entry in self.queue.iter_mut_from(start).take_while(|it| it.item.sequence < end) {
            let Item { message, rest, .. } = &mut entry.item;
            for bytes in [message].into_iter().chain(rest.as_mut().map(|rest| &mut rest.bytes)) {
                *bytes = Bytes::copy_from_slice(bytes);
            }
        }
        self.sharing = end..self.next;
    }

    /// Everything that is not answered, from the oldest on; the peer knows repeats.
    fn send_again(&mut self, out: &mut Vec<Command<T>>) {
        self.split_bursts();
        let again = self.queue.iter_from(0).take_while(|e| e.item.sequence < self.sent_below());
        self.stats.resent += again.count() as u64;
        self.queue.rewind(1);
        self.busy_until = None;
        self.flush_into(out);
    }

    fn append(&mut self, entry: Unanswered<T>, out: &mut Vec<Command<T>>) {
        let limit = Usage { messages: self.limits.items_max, bytes: self.limits.bytes_max };
        loop {
            match self.queue.admit(entry.size(), Tier::Memory, limit, self.overflow()) {
                Admission::Fits => break,
                Admission::Evict(_) | Admission::Full if self.first_burst.is_some() => {
                    self.split_bursts();
                }
                Admission::Evict(oldest) => self.evict(oldest, out),
                Admission::Full => {
                    self.stats.refused_full += 1;
                    let code = if self.replicated { BUSY } else { 0x97 };
                    out.extend(
                        entry.token.map(|token| Command::Done(token, Outcome::Refused(code))),
                    );
                    return;
                }
            }
        }
        self.push(entry);
    }

    fn push(&mut self, mut entry: Unanswered<T>) {
        entry.item.sequence = self.next;
        entry.item.acknowledged = entry.token.is_some();
        self.next = entry.item.sequences().end;
        self.queue.push(entry.item.sequence, entry);
    }

    /// Entries before this one were sent on the present wire.
    fn sent_below(&self) -> u64 {
        self.queue.next_unsent(WIRE).unwrap_or(self.next)
    }

    /// The sequence numbers of some entries from `first` on.
    fn select(&self, first: u64, which: impl Fn(&Unanswered<T>) -> bool) -> Vec<u64> {
        self.queue.iter_from(first).filter(|e| which(e)).map(|e| e.item.sequence).collect()
    }

    fn flush_into(&mut self, out: &mut Vec<Command<T>>) {
        if !self.up || self.busy_until.is_some() {
            return;
        }
        if self.version == Version::Singles {
            self.split_bursts();
        }
        let (mut frame, mut bytes) = (Vec::with_capacity(self.queue.unsent(WIRE).min(1_024)), 0);
        while let Some(sequence) = self.queue.next_unsent(WIRE) {
            self.queue.mark_sent(WIRE);
            let Some(entry) = self.queue.get(sequence).filter(|entry| !entry.leaves) else {
                continue;
            };
            let size = entry.item.weight() + 64;
            if bytes + size > self.limits.frame_bytes_max && !frame.is_empty() {
                out.push(Command::Send(std::mem::take(&mut frame)));
                bytes = 0;
            }
            bytes += size;
            frame.push(entry.item.clone());
        }
        if !frame.is_empty() {
            out.push(Command::Send(frame));
        }
    }

    fn answers(&mut self, now: Instant, outcomes: Vec<Answer>, out: &mut Vec<Command<T>>) {
        let mut reassigned = Vec::new();
        for (mut sequences, outcome) in outcomes {
            while let Some(sequence) = self.next_whole(&mut sequences) {
                let Some(entry) = self.queue.get_mut(sequence).filter(|entry| !entry.leaves) else {
                    continue;
                };
                if outcome == Outcome::Refused(BUSY) && !entry.elsewhere {
                    self.busy_until = Some(now + self.limits.pause);
                } else if outcome != Outcome::Held && entry.is_promised_to_a_group() {
                    entry.leaves = true;
                    reassigned.push(entry.item.clone());
                } else {
                    self.end(sequence, outcome, out);
                }
            }
        }
        if !reassigned.is_empty() {
            out.push(Command::ChooseAgain(reassigned));
        }
        if self.busy_until.is_some() {
            self.spool_through(u64::MAX, out);
        }
    }

    /// Removes an entry, tells its publisher, and lets the spool forget it.
    fn end(&mut self, sequence: u64, outcome: Outcome, out: &mut Vec<Command<T>>) {
        if self.remove(sequence, outcome, out) {
            self.forget(sequence, out);
        }
    }

    /// Removes an entry and tells its publisher. Returns whether the spool may have it.
    fn remove(&mut self, sequence: u64, outcome: Outcome, out: &mut Vec<Command<T>>) -> bool {
        let Some(entry) = self.queue.remove(sequence) else { return false };
        out.extend(entry.token.map(|token| Command::Done(token, outcome)));
        self.stats.spooled -= usize::from(entry.spool == SpoolState::Held);
        entry.spool != SpoolState::Not
    }

    /// The spool may drop all that lies before the oldest entry that still needs it.
    fn forget(&mut self, answered: u64, out: &mut Vec<Command<T>>) {
        let oldest = self.queue.iter_from(0).find(|e| e.spool != SpoolState::Not);
        let upto = oldest.map_or(answered, |e| e.item.sequence - 1);
        match out.last_mut() {
            Some(Command::Forget(last)) => *last = (*last).max(upto),
            _ => out.push(Command::Forget(upto)),
        }
    }

    fn drop_sent_qos_0(&mut self) {
        let sent_below = self.sent_below();
        self.drop_qos_0(|entry| entry.item.sequence < sent_below);
    }

    fn drop_qos_0(&mut self, which: impl Fn(&Unanswered<T>) -> bool) {
        self.split_bursts();
        for sequence in self.select(0, |entry| !entry.item.acknowledged && which(entry)) {
            self.queue.remove(sequence);
            self.stats.dropped_unreachable += 1;
        }
    }

    /// The peer is gone for good (removed from the cluster): everything is answered, and what was held
    /// for members of shared groups goes to others.
    pub fn abandon(&mut self) -> Vec<Command<T>> {
        self.up = false;
        let (mut out, mut reassigned) = (Vec::new(), Vec::new());
        let ended = self.select(0, |entry| !entry.is_promised_to_a_group());
        for sequence in &ended {
            self.remove(*sequence, Outcome::NoSubscribers, &mut out);
        }
        for entry in self.queue.iter_mut_from(0).filter(|entry| !entry.leaves) {
            entry.leaves = true;
            reassigned.push(entry.item.clone());
        }
        if !reassigned.is_empty() {
            out.push(Command::ChooseAgain(reassigned));
        }
        if !ended.is_empty() {
            self.forget(self.next - 1, &mut out);
        }
        out
    }
}
