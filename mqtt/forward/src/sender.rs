//! The outbound queue for one peer: unsent, in-flight and spooled messages.

mod answers;
mod bursts;
mod limits;
mod overflow;
mod spooling;
mod stored;
mod surplus;

use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;
use spanmq_queue::loss::LossCounts;
use spanmq_queue::{BUSY, NO_SPACE, Outcome, Overflow, Queue, Queued, Tier, Usage};

pub use self::limits::{Limits, Stats};
use self::stored::{Stored, fits};
use crate::event::{Command, Event, Loss, Process, Token};
use crate::frame::Item;

/// Index of the queue's only connection: a peer has a single connection for messages.
const WIRE: usize = 0;

#[derive(Debug)]
struct Unanswered<T> {
    item: Item,
    token: Option<T>,
    since: Instant,
    spool: SpoolState,
    elsewhere: bool,
    from_link: bool,
    /// Whether this shared-subscription message is being reassigned to another member of its group.
    /// If so, it is no longer sent to this peer.
    reassigning: bool,
    /// Whether the peer has refused it in this pass, so that it waits for the next.
    is_refused: bool,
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
    /// The entries whose messages are in memory.
    queue: Queue<Unanswered<T>>,
    stored: Stored,
    /// The size for which the node has room.
    ceiling: Usage,
    /// Whether the last flush has left entries unsent; see [`Sender::sendable_below`].
    is_blocked: bool,
    /// No publisher waits for the outcome of an entry below this sequence number, so searches for
    /// waiting publishers start here.
    first_awaited: u64,
    /// The sequence numbers of the entries added between the last two ticks. Their messages are
    /// still slices of the buffer of the batch in which they were appended.
    sharing: Range<u64>,
    /// Lower bound on the sequence numbers of queued bursts; `None` if there are no bursts.
    first_burst: Option<u64>,
    up: bool,
    /// Identifies the peer's process on the most recent connection, to detect that the peer has
    /// restarted.
    receiver: Option<Process>,
    /// When the connection was lost; `None` while it is up, and before the first one.
    down_since: Option<Instant>,
    /// End of the pause after a `BUSY` answer. Nothing is sent until then, to preserve order.
    busy_until: Option<Instant>,
    /// The entries below this sequence number were sent in the previous pass, if that met a refusal.
    repeated_below: u64,
    /// Set if this pass goes on during the pause, up to this sequence number. Otherwise a session that
    /// keeps refusing would fill the window, and stop the messages for all others.
    pass_end: Option<u64>,
    /// Until when the peer counts as short of disk space.
    peer_full_until: Option<Instant>,
    /// Whether the peer has refused a message of this pass with `NO_SPACE`, and none that is retried.
    pauses_briefly: bool,
    /// Whether a `ChooseEvictions` command is awaiting its reply.
    choosing_evictions: bool,
    /// Whether the peer's sessions are replicated; see [`Sender::set_replicated`].
    replicated: bool,
    /// See [`Sender::set_cut_off`].
    is_cut_off: bool,
    stats: Stats,
    /// The acknowledged messages that were lost since the last [`Sender::take_losses`].
    lost: LossCounts,
    on_loss: fn(&Item, Loss),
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
    fn new(item: Item, since: Instant) -> Self {
        let (token, spool, elsewhere, from_link) = (None, SpoolState::Not, false, false);
        let (reassigning, is_refused) = (false, false);
        Self { item, token, since, spool, elsewhere, from_link, reassigning, is_refused }
    }

    /// Whether the message stays queued after this answer. If the peer has no disk space, only
    /// messages in the spool do, because their publishers are acknowledged from there.
    fn must_retry(&self, outcome: Outcome) -> bool {
        match outcome {
            Outcome::Refused(BUSY) => !self.elsewhere,
            Outcome::Refused(NO_SPACE) => self.spool != SpoolState::Not,
            _ => false,
        }
    }

    /// Whether the message is only for shared groups and is already acknowledged to its publisher.
    fn is_acked_for_groups_only(&self) -> bool {
        let for_groups = !self.item.plain && !self.item.groups.is_empty();
        for_groups && self.is_acked()
    }

    /// Whether the publisher has been acknowledged from the spool.
    fn is_acked(&self) -> bool {
        self.item.acknowledged && self.token.is_none()
    }
}

/// Each incarnation of a node owns 2^40 sequence numbers, a terabyte of the smallest items.
const SEQUENCE_BITS_PER_INCARNATION: u32 = 40;

/// Returns the first sequence number for this incarnation of the node.
///
/// A node that restores its spool continues the previous incarnation's stream, which may have
/// included items that were never spooled. Their sequence numbers must not be reused, or the
/// receiver would drop the new messages as duplicates.
#[must_use]
pub fn first_sequence(incarnation: u64) -> u64 {
    (incarnation << SEQUENCE_BITS_PER_INCARNATION) + 1
}

impl<T: Token> Sender<T> {
    /// Creates an empty queue whose sequence numbers start at `first`; see [`first_sequence`].
    #[must_use]
    pub fn new(limits: Limits, first: u64) -> Self {
        Self {
            limits,
            next: first,
            queue: Queue::new(1),
            stored: Stored::default(),
            ceiling: Usage::default(),
            is_blocked: false,
            first_awaited: first,
            sharing: first..first,
            first_burst: None,
            up: false,
            receiver: None,
            down_since: None,
            busy_until: None,
            repeated_below: 0,
            pass_end: None,
            peer_full_until: None,
            pauses_briefly: false,
            choosing_evictions: false,
            replicated: false,
            is_cut_off: false,
            stats: Stats::default(),
            lost: LossCounts::default(),
            on_loss: |_, _| {},
        }
    }

    /// The sequence number that the next item will get.
    #[must_use]
    pub fn next_sequence(&self) -> u64 {
        self.next
    }

    /// Returns the current queue size and counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let Usage { messages, bytes } = self.usage();
        Stats { waiting: messages, waiting_bytes: bytes, ..self.stats }
    }

    /// Handles an event and returns the commands to perform. [`Event::Append`] only queues: call
    /// [`Sender::flush`] at the end of a batch, so that the batch is sent as one frame.
    pub fn handle(&mut self, now: Instant, event: Event<T>) -> Vec<Command<T>> {
        let mut out = Vec::new();
        match event {
            Event::Append { item, token, elsewhere, from_link } => {
                let elsewhere = elsewhere && token.is_some();
                let entry =
                    Unanswered { token, elsewhere, from_link, ..Unanswered::new(item, now) };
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
                (self.down_since, self.pass_end) = (Some(now), None);
                self.stored.rewind();
                if self.replicated {
                    // Drop the QoS 0 messages already sent instead of resending them, because after
                    // a failover the new primary could not recognize them as duplicates.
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
                settled.into_iter().for_each(|it| self.end(it, Outcome::Held, &mut out));
            }
            Event::Evict(sequences) => {
                self.choosing_evictions = false;
                self.evict_all(&sequences, &mut out);
            }
            Event::Loaded(items) => self.loaded(now, items, &mut out),
            Event::Spooled(upto) => self.spooled(now, upto, &mut out),
            Event::SpoolFailed(upto) => self.spool_failed(now, upto, &mut out),
            Event::Tick => {
                let is_due = self.busy_until.is_some_and(|until| now >= until);
                if self.up && is_due && !self.stored.is_loading() {
                    self.send_again(&mut out);
                }
                self.peer_full_until.take_if(|until| now >= *until);
                self.unshare();
                self.tick(now, &mut out);
                self.answer_spooled(now, &mut out);
                self.resume(&mut out);
                self.choose_evictions(&mut out);
            }
        }
        out
    }

    /// Sends the items appended since the last call. If they cannot be sent now, they are spooled
    /// immediately: the spool delay would otherwise slow every acknowledgement of a publisher that
    /// sends one message at a time.
    pub fn flush(&mut self, now: Instant) -> Vec<Command<T>> {
        let mut out = Vec::new();
        self.flush_into(&mut out);
        let spool_delay = self.limits.spool_delay;
        let gone = |since| now.saturating_duration_since(since) >= spool_delay;
        let is_unreachable =
            !self.up && (self.stats.spooled > 0 || self.down_since.is_some_and(gone));
        if (is_unreachable || self.is_in_long_pause() || self.is_blocked) && !self.replicated {
            self.spool_through(u64::MAX, &mut out);
        }
        self.choose_evictions(&mut out);
        out
    }

    /// Gives each message that has been queued for a whole tick its own allocation. Otherwise one
    /// message could keep the shared buffer of its whole batch in memory, which the queue's byte
    /// limit does not count.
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

    /// Resends all unanswered items, oldest first. The peer drops duplicates.
    fn send_again(&mut self, out: &mut Vec<Command<T>>) {
        self.split_bursts();
        let again = self.queue.iter_from(0).take_while(|e| e.item.sequence < self.sent_below());
        self.stats.resent += again.count() as u64;
        let reached = self.sent_below().min(self.stored.next_to_send().unwrap_or(u64::MAX));
        self.repeated_below = self.busy_until.map_or(0, |_| reached);
        self.queue.rewind(1);
        self.stored.rewind();
        self.queue.iter_mut_from(0).for_each(|it| it.is_refused = false);
        (self.busy_until, self.pauses_briefly, self.pass_end) = (None, false, None);
        self.flush_into(out);
    }

    fn append(&mut self, entry: Unanswered<T>, out: &mut Vec<Command<T>>) {
        let (new, limit) = (Usage { messages: 1, bytes: entry.size() }, self.limit());
        while !fits(self.usage() + new, limit) {
            let may_evict = self.overflow() == Overflow::DropOldest && fits(new, limit);
            if self.first_burst.is_some() {
                self.split_bursts();
            } else if !(may_evict && self.evict_oldest(out)) {
                return self.refuse(entry, out);
            }
        }
        // QoS 0 is never spooled, so it stays within the base size.
        if entry.token.is_none() && !fits(self.queue.total() + new, self.base()) {
            return self.refuse(entry, out);
        }
        self.push(entry);
    }

    fn push(&mut self, mut entry: Unanswered<T>) {
        entry.item.sequence = self.next;
        entry.item.acknowledged = entry.token.is_some();
        self.next = entry.item.sequences().end;
        self.queue.push(entry.item.sequence, entry);
    }

    /// Entries below the returned sequence number have been sent on the current connection.
    fn sent_below(&self) -> u64 {
        self.queue.next_unsent(WIRE).unwrap_or(self.next)
    }

    /// Returns the sequence numbers of the entries from `first` on that match the predicate.
    fn select(&self, first: u64, which: impl Fn(&Unanswered<T>) -> bool) -> Vec<u64> {
        self.queue.iter_from(first).filter(|e| which(e)).map(|e| e.item.sequence).collect()
    }

    fn flush_into(&mut self, out: &mut Vec<Command<T>>) {
        let pass_end = if self.busy_until.is_some() { self.pass_end } else { Some(u64::MAX) };
        let Some(pass_end) = pass_end.filter(|_| self.up) else { return };
        let (mut frame, mut bytes) = (Vec::with_capacity(self.queue.unsent(WIRE).min(1_024)), 0);
        let end = self.sendable_below().min(pass_end);
        while let Some(sequence) = self.queue.next_unsent(WIRE).filter(|it| *it < end) {
            self.queue.mark_sent(WIRE);
            let Some(entry) = self.queue.get(sequence).filter(|entry| !entry.reassigning) else {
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
        self.is_blocked = !self.stored.is_empty() || self.queue.next_unsent(WIRE).is_some();
        self.load(pass_end, out);
    }

    /// Continues to send a backlog, because its window may have room again.
    fn resume(&mut self, out: &mut Vec<Command<T>>) {
        if self.is_blocked || !self.stored.is_empty() {
            self.unload();
            self.flush_into(out);
        }
    }

    /// Removes an entry, reports the outcome to its publisher, and trims the spool.
    fn end(&mut self, sequence: u64, outcome: Outcome, out: &mut Vec<Command<T>>) {
        if self.remove(sequence, outcome, out) {
            self.forget(out);
        }
    }

    /// Removes an entry and reports the outcome. Returns whether the entry may be in the spool.
    fn remove(&mut self, sequence: u64, outcome: Outcome, out: &mut Vec<Command<T>>) -> bool {
        let Some(entry) = self.queue.remove(sequence) else { return false };
        out.extend(entry.token.map(|token| Command::Done(token, outcome)));
        self.stats.spooled -= usize::from(entry.spool == SpoolState::Held);
        entry.spool != SpoolState::Not
    }

    /// Deletes from the spool everything before the oldest queued entry that is spooled, or
    /// everything if there is none.
    fn forget(&mut self, out: &mut Vec<Command<T>>) {
        let oldest = self.queue.iter_from(0).find(|e| e.spool != SpoolState::Not);
        let oldest = oldest.map(|it| it.item.sequence).into_iter().chain(self.stored.first());
        let upto = oldest.min().unwrap_or(self.next) - 1;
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
            self.report_loss(sequence, Loss::Unreachable);
            self.queue.remove(sequence);
            self.stats.dropped_unreachable += 1;
        }
    }

    /// Empties the queue of a peer that was removed from the cluster. Already acknowledged messages
    /// for shared groups are reassigned to other members; all others end as `NoSubscribers`. Call it
    /// again after each [`Event::Loaded`].
    pub fn abandon(&mut self) -> Vec<Command<T>> {
        self.up = false;
        let (mut out, mut reassigned) = (Vec::new(), Vec::new());
        let ended = self.select(0, |entry| !entry.is_acked_for_groups_only());
        for sequence in &ended {
            self.report_loss(*sequence, Loss::PeerRemoved);
            self.remove(*sequence, Outcome::NoSubscribers, &mut out);
        }
        for entry in self.queue.iter_mut_from(0).filter(|entry| !entry.reassigning) {
            entry.reassigning = true;
            reassigned.push(entry.item.clone());
        }
        if !reassigned.is_empty() {
            out.push(Command::ChooseAgain(reassigned));
        }
        if !ended.is_empty() {
            self.forget(&mut out);
        }
        self.load(u64::MAX, &mut out);
        out
    }
}
