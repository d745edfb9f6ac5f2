//! The state machine of one forwarding connection.

use super::window::Window;
use super::{
    Command, ConnectionState, EXPIRED, Event, ForwardCounters, ForwardSettings, Item, Outcome,
    RETRY_BASE, SILENCES_MAX, UNACKNOWLEDGED, WATCHDOG_MIN,
};
use crate::Entropy;
use crate::line::Progress;
use crate::message::Qos;
use crate::reason::{Reason, ReasonWord};
use crate::retry::Retry;
use bytes::Bytes;
use spanmq_reason_code::ReasonCode;
use std::collections::VecDeque;
use std::time::Instant;

/// PUBLISH overhead beyond topic and payload: fixed header, lengths, packet ID, empty properties.
const PUBLISH_OVERHEAD_BYTES: usize = 12;

/// The state machine of one of the connections over which a node forwards a link's messages to the
/// remote.
pub struct Forwarder {
    settings: ForwardSettings,
    entropy: Entropy,
    state: State,
    retry: Retry,
    attempt: u64,
    /// Messages fetched from the link's buffer, in fetch order, from the oldest unsettled one on.
    queue: VecDeque<WindowSlot>,
    /// Number of entries at the front of `queue` that need not be sent: they are in flight on this
    /// connection, or already have their final outcome.
    cursor: usize,
    inflight: usize,
    /// Number of QoS 0 messages that were written to the socket and count as done, but that TCP has
    /// not yet acknowledged.
    departing: usize,
    /// When the connection last made progress towards the acknowledgement of its oldest message,
    /// for example by getting the one before it acknowledged.
    moved_at: Option<Instant>,
    progress: Option<Progress>,
    /// The in-flight window has been full at some time since the last acknowledgement.
    is_full: bool,
    /// The buffer may have items that were not fetched yet.
    more: bool,
    fetching: bool,
    paused: bool,
    shown: (ConnectionState, Option<Reason>),
    counters: ForwardCounters,
    #[cfg(feature = "mutants")]
    acknowledged: Vec<Item>,
}

enum State {
    Disconnected { retry_at: Instant },
    Connecting,
    Connected { window: Window, packet_bytes_max: usize },
    Stopped,
}

struct WindowSlot {
    item: Item,
    sent_before: bool,
    /// When the item was sent on this connection; `None` unless it is in flight.
    on_wire: Option<Instant>,
    settled: bool,
    /// Whether the remote acknowledged or refused the item. One that expired is only settled.
    answered: bool,
    /// Number of connections on which the remote read this item but did not acknowledge it.
    silences: u32,
}

impl WindowSlot {
    fn new(item: Item, sent_before: bool) -> Self {
        Self { item, sent_before, on_wire: None, settled: false, answered: false, silences: 0 }
    }
}

impl Forwarder {
    /// Creates a forwarder that connects at its first tick. `entropy` supplies the retry jitter.
    pub fn new(settings: ForwardSettings, entropy: Entropy, now: Instant) -> Forwarder {
        Forwarder {
            settings,
            entropy,
            state: State::Disconnected { retry_at: now },
            retry: Retry::new(RETRY_BASE),
            attempt: 0,
            queue: VecDeque::new(),
            cursor: 0,
            inflight: 0,
            departing: 0,
            moved_at: None,
            progress: None,
            is_full: false,
            more: true,
            fetching: false,
            paused: false,
            shown: (ConnectionState::Connecting, Some(ReasonWord::Starting.into())),
            counters: ForwardCounters::default(),
            #[cfg(feature = "mutants")]
            acknowledged: Vec::new(),
        }
    }

    pub fn state(&self) -> (ConnectionState, Option<&Reason>) {
        (self.shown.0, self.shown.1.as_ref())
    }

    pub fn counters(&self) -> ForwardCounters {
        self.counters
    }

    /// Number of items sent and not yet acknowledged (gauge `inflight`).
    pub fn inflight(&self) -> usize {
        self.inflight
    }

    /// Number of QoS 0 messages that have left the buffer but are not yet acknowledged by TCP.
    pub fn departing(&self) -> usize {
        self.departing
    }

    /// How many connections the link needs, given this one's round-trip time and window limit.
    pub fn connections_wanted(&self) -> u32 {
        if let State::Connected { window, .. } = self.state { window.connections() } else { 1 }
    }

    /// Handles an event and returns the commands to perform, in order. An event that no longer
    /// applies, such as a duplicate acknowledgement, changes at most a counter.
    pub fn handle(&mut self, now: Instant, event: Event) -> Vec<Command> {
        let mut out = Vec::new();
        match event {
            Event::Tick => self.tick(now, &mut out),
            Event::Connected { receive_maximum, maximum_packet_size } => {
                if matches!(self.state, State::Connecting) {
                    self.connected(receive_maximum, maximum_packet_size, &mut out);
                    self.pump(now, &mut out);
                }
            }
            Event::Lost(reason) => {
                if matches!(self.state, State::Connecting | State::Connected { .. }) {
                    self.disconnect(now, reason, &mut out);
                }
            }
            Event::Available => {
                self.more = true;
                self.pump(now, &mut out);
            }
            Event::Fetched(items) => self.fetched(now, items, &mut out),
            Event::Acks(acks) => self.answered(now, acks, &mut out),
            Event::Progress(progress) => {
                if self.oldest().is_some_and(|at| progress.delays(at)) {
                    self.moved_at = Some(now);
                }
                self.progress = Some(progress);
            }
            Event::Departed(count) => {
                let count = count.min(self.departing);
                self.departing -= count;
                self.counters.success += count as u64;
            }
            Event::Pause => self.paused = true,
            Event::Resume => {
                self.paused = false;
                self.pump(now, &mut out);
            }
            Event::Stop => self.stop(&mut out),
        }
        out
    }

    /// Re-encodes the payloads of the fetched items, because the next connection may reach a remote
    /// that needs another encoding. Call it before [`Event::Connected`].
    pub fn rewrite(&mut self, rewrite: impl Fn(&Bytes) -> Option<Bytes>) {
        for WindowSlot { item, .. } in &mut self.queue {
            if let Some(payload) = rewrite(&item.payload) {
                item.payload = payload;
            }
        }
    }

    /// When [`Event::Tick`] is due next.
    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Disconnected { retry_at } => Some(*retry_at),
            State::Connected { .. } => {
                let timeout = self.settings.retry_interval.max(WATCHDOG_MIN);
                self.oldest().map(|at| at.max(self.moved_at.unwrap_or(at)) + timeout)
            }
            State::Connecting | State::Stopped => None,
        }
    }

    /// When the oldest unacknowledged message was sent. It is the first in the queue, because
    /// finished messages are removed from the front at once.
    fn oldest(&self) -> Option<Instant> {
        self.queue.front().and_then(|entry| entry.on_wire)
    }

    fn tick(&mut self, now: Instant, out: &mut Vec<Command>) {
        match &self.state {
            State::Disconnected { retry_at } if now >= *retry_at => {
                self.retry.attempt_starts(now);
                self.attempt = self.attempt.wrapping_add(1);
                self.state = State::Connecting;
                out.push(Command::Connect { attempt: self.attempt });
                let reason = self.shown.1.clone();
                self.show(ConnectionState::Connecting, reason, false, out);
            }
            State::Connected { .. } => {
                if self.next_deadline().is_some_and(|deadline| now >= deadline) {
                    self.strike_unanswered(out);
                    out.push(Command::Close);
                    return self.disconnect(now, ReasonWord::UnackedTooLong.into(), out);
                }
                self.pump(now, out);
            }
            _ => {}
        }
    }

    fn connected(
        &mut self,
        receive_maximum: Option<u16>,
        packet_size: Option<u32>,
        out: &mut Vec<Command>,
    ) {
        let window = Window::new(self.settings.max_inflight, receive_maximum);
        let packet_bytes_max =
            packet_size.and_then(|size| usize::try_from(size).ok()).unwrap_or(usize::MAX);
        if self.attempt > 1 {
            self.counters.reconnects += 1;
        }
        self.retry.succeeded();
        self.more |= self.settings.has_classes;
        #[cfg(feature = "mutants")]
        self.send_acknowledged_again();
        self.state = State::Connected { window, packet_bytes_max };
        self.show(ConnectionState::Connected, None, true, out);
    }

    fn fetched(&mut self, now: Instant, items: Vec<Item>, out: &mut Vec<Command>) {
        self.fetching = false;
        self.more = !items.is_empty();
        self.queue.extend(items.into_iter().map(|item| WindowSlot::new(item, false)));
        self.pump(now, out);
    }

    fn answered(&mut self, now: Instant, acks: Vec<(u64, ReasonCode)>, out: &mut Vec<Command>) {
        let (before, mut sent, mut last) = (self.inflight, None, 0);
        for (seq, code) in acks {
            // Start the search at the previously acknowledged message, as acknowledgements mostly
            // arrive in order.
            let mut positions = (last..self.queue.len()).chain(0..last);
            let position = positions.find(|at| self.queue[*at].item.seq == seq);
            last = position.unwrap_or(last);
            sent = self.acknowledged(position, code, out).or(sent);
        }
        if let (Some(sent), State::Connected { window, .. }) = (sent, &mut self.state) {
            let (count, took) = (before - self.inflight, now.saturating_duration_since(sent));
            window.answered(count, took, std::mem::take(&mut self.is_full));
            if self.queue.front().is_some_and(|oldest| oldest.settled) {
                self.moved_at = Some(now);
            }
            self.pop_settled();
            self.pump(now, out);
        }
    }

    /// Records the remote's reason code as the final outcome of the message at `position`. Returns
    /// its send time if it was in flight.
    fn acknowledged(
        &mut self,
        position: Option<usize>,
        code: ReasonCode,
        out: &mut Vec<Command>,
    ) -> Option<Instant> {
        let entry = position.and_then(|position| self.queue.get_mut(position));
        let Some(entry) = entry.filter(|entry| entry.on_wire.is_some()) else {
            self.counters.late_reply += 1;
            return None;
        };
        let (seq, sent) = (entry.item.seq, entry.on_wire.take());
        (entry.settled, entry.answered) = (true, true);
        self.inflight -= 1;
        let outcome = if code.is_failure() { Outcome::Refused(code) } else { Outcome::Held };
        self.count(outcome);
        out.push(Command::Settle { seq, outcome });
        sent
    }

    /// Sends as many items as the window allows, oldest first, and fetches more from the buffer.
    fn pump(&mut self, now: Instant, out: &mut Vec<Command>) {
        let State::Connected { window, packet_bytes_max } = self.state else { return };
        if self.paused {
            return;
        }
        let payload_max = payload_max(packet_bytes_max, &self.settings.topic);
        while let Some(entry) = self.queue.get(self.cursor) {
            if !entry.settled {
                let refused = refusal(&entry.item, now, payload_max);
                let uses_window =
                    refused.is_none() && entry.item.qos.on_carrier() == Qos::AtLeastOnce;
                if uses_window && self.inflight >= window.size() {
                    break;
                }
                if refused == Some(Outcome::Refused(ReasonCode::PACKET_TOO_LARGE)) {
                    out.push(Command::TooLarge { item: entry.item.clone(), payload_max });
                }
                match refused {
                    Some(outcome) => self.settle(outcome, out),
                    None => self.send(now, out),
                }
            }
            self.cursor += 1;
        }
        self.is_full |= self.inflight >= window.size();
        self.pop_settled();
        let held = if self.settings.has_classes { window.size() } else { window.held() };
        let count = held.saturating_sub(self.queue.len());
        if self.more && !self.fetching && count > 0 {
            self.fetching = true;
            out.push(Command::Fetch { count });
        }
    }

    /// Sends the message at `cursor`. A QoS 0 message gets its final outcome as soon as it is sent
    /// (W-33).
    fn send(&mut self, now: Instant, out: &mut Vec<Command>) {
        let Some(entry) = self.queue.get_mut(self.cursor) else { return };
        let resend = std::mem::replace(&mut entry.sent_before, true);
        let carrier_qos = entry.item.qos.on_carrier();
        let payload = match carrier_qos {
            Qos::AtMostOnce => std::mem::take(&mut entry.item.payload),
            _ => entry.item.payload.clone(),
        };
        let item = Item { payload, ..entry.item };
        self.counters.bytes += item.payload.len() as u64;
        self.counters.retried += u64::from(resend);
        out.push(Command::Publish { item, carrier_qos, resend });
        if carrier_qos == Qos::AtMostOnce {
            (entry.settled, self.departing) = (true, self.departing + 1);
            return out.push(Command::Settle { seq: entry.item.seq, outcome: Outcome::Held });
        }
        entry.on_wire = Some(now);
        self.inflight += 1;
    }

    /// Gives the entry at `cursor` its final outcome without sending it.
    fn settle(&mut self, outcome: Outcome, out: &mut Vec<Command>) {
        let Some(entry) = self.queue.get_mut(self.cursor) else { return };
        entry.settled = true;
        let seq = entry.item.seq;
        self.count(outcome);
        out.push(Command::Settle { seq, outcome });
    }

    /// Removes the messages that have their final outcome from the front of the queue.
    fn pop_settled(&mut self) {
        while let Some(_entry) = self.queue.pop_front_if(|entry| entry.settled) {
            #[cfg(feature = "mutants")]
            if _entry.item.qos != Qos::AtMostOnce {
                self.acknowledged.push(_entry.item);
            }
            self.cursor = self.cursor.saturating_sub(1);
        }
    }

    /// Deliberate bug for mutation tests: a new connection resends items that were acknowledged.
    #[cfg(feature = "mutants")]
    fn send_acknowledged_again(&mut self) {
        let items = std::mem::take(&mut self.acknowledged);
        fail::fail_point!("mutant::link-resends", |_| {
            for item in items.into_iter().rev() {
                self.queue.push_front(WindowSlot::new(item, true));
            }
        });
    }

    fn count(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Held | Outcome::NoSubscribers => self.counters.success += 1,
            Outcome::Refused(EXPIRED) => self.counters.expired += 1,
            Outcome::Refused(_) => self.counters.failed += 1,
        }
    }

    /// After an acknowledgement timeout, counts a miss for each message that the remote skipped:
    /// one that is unacknowledged although a later one was acknowledged. Drops a message after
    /// `SILENCES_MAX` misses. On a dead connection nothing is skipped, so nothing is counted.
    fn strike_unanswered(&mut self, out: &mut Vec<Command>) {
        let overtaken = self.queue.iter().rposition(|it| it.answered).unwrap_or(0);
        let is_read = |at| self.progress.is_some_and(|progress| !progress.delays(at));
        if let Some(oldest) =
            self.queue.front().filter(|it| overtaken > 0 || it.on_wire.is_some_and(is_read))
        {
            out.push(Command::Unacknowledged { item: oldest.item.clone() });
        }
        for entry in self.queue.iter_mut().take(overtaken).filter(|it| it.on_wire.is_some()) {
            entry.silences += 1;
            if entry.silences >= SILENCES_MAX {
                entry.settled = true;
                self.counters.failed += 1;
                let outcome = Outcome::Refused(UNACKNOWLEDGED);
                out.push(Command::Settle { seq: entry.item.seq, outcome });
            }
        }
        self.pop_settled();
    }

    /// Counts the QoS 0 messages that TCP has not acknowledged as failed, because they are never
    /// resent.
    fn fail_departing(&mut self) {
        self.counters.failed += std::mem::take(&mut self.departing) as u64;
    }

    fn disconnect(&mut self, now: Instant, reason: Reason, out: &mut Vec<Command>) {
        for entry in &mut self.queue {
            entry.on_wire = None;
        }
        (self.cursor, self.inflight, self.is_full, self.progress) = (0, 0, false, None);
        self.fail_departing();
        // On a link with classes, return the unacknowledged messages to the buffer, unless that
        // would lose the count of how often the remote failed to acknowledge one of them.
        if self.settings.has_classes
            && reason.word != ReasonWord::UnackedTooLong
            && self.queue.iter().all(|entry| entry.silences == 0)
        {
            let open: Vec<_> = self.queue.drain(..).filter(|entry| !entry.settled).collect();
            self.counters.retried += open.iter().filter(|entry| entry.sent_before).count() as u64;
            out.push(Command::GiveBack(open.iter().map(|entry| entry.item.seq).collect()));
        }
        let reason = self.retry.judge_takeover(now, reason);
        let retry_at = self.retry.next_attempt(now, (self.entropy)());
        self.state = State::Disconnected { retry_at };
        let loud = self.retry.failed(reason.word);
        self.show(ConnectionState::Disconnected, Some(reason), loud, out);
    }

    fn stop(&mut self, out: &mut Vec<Command>) {
        if matches!(self.state, State::Connecting | State::Connected { .. }) {
            out.push(Command::Close);
        }
        self.fail_departing();
        self.state = State::Stopped;
        self.show(ConnectionState::Stopped, None, true, out);
    }

    fn show(
        &mut self,
        state: ConnectionState,
        reason: Option<Reason>,
        loud: bool,
        out: &mut Vec<Command>,
    ) {
        if self.shown.0 == state && self.shown.1 == reason {
            return;
        }
        self.shown = (state, reason.clone());
        out.push(Command::Report { state, reason, loud });
    }
}

/// The largest payload, in bytes, that fits into a PUBLISH of `packet_max` bytes to `topic`.
pub fn payload_max(packet_max: usize, topic: &str) -> usize {
    packet_max.saturating_sub(PUBLISH_OVERHEAD_BYTES.saturating_add(topic.len()))
}

/// The outcome of an item that must not be sent because it is too large or has expired.
fn refusal(item: &Item, now: Instant, payload_max: usize) -> Option<Outcome> {
    if item.payload.len() > payload_max {
        Some(Outcome::Refused(ReasonCode::PACKET_TOO_LARGE))
    } else if item.expires_at.is_some_and(|at| now >= at) {
        Some(Outcome::Refused(EXPIRED))
    } else {
        None
    }
}
