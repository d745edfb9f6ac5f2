//! The state machine of one forwarding connection.

use std::collections::VecDeque;
use std::time::Instant;

use spanmq_reason_code::ReasonCode;

use super::window::Window;
use super::{
    Command, ConnectionState, Event, ForwardCounters, ForwardSettings, RETRY_BASE, WATCHDOG_MIN,
};
use crate::Entropy;
use crate::line::Progress;
use crate::reason::{Reason, ReasonWord};
use crate::retry::Retry;
use crate::send::Answer;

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
    /// The unacknowledged messages, oldest first.
    flights: VecDeque<Flight>,
    /// Numbers the messages that are sent.
    sent: u64,
    /// The highest number of a message that the remote has answered.
    answered: u64,
    /// When the connection last made progress towards the acknowledgement of its oldest message,
    /// for example by getting the one before it acknowledged.
    moved_at: Option<Instant>,
    progress: Option<Progress>,
    /// The in-flight window has been full at some time since the last acknowledgement.
    is_full: bool,
    /// Whether the remote has answered nothing since the last acknowledgement timeout.
    is_silent: bool,
    /// A busy remote refuses a message by closing the connection. Only one is then sent until it takes
    /// that, because later ones would overtake it if the remote recovered between them.
    is_probing: bool,
    shown: (ConnectionState, Option<Reason>),
    counters: ForwardCounters,
}

enum State {
    Disconnected { retry_at: Instant },
    Connecting,
    Connected(Window),
    Stopped,
}

struct Flight {
    seq: u64,
    number: u64,
    at: Instant,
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
            flights: VecDeque::new(),
            sent: 0,
            answered: 0,
            moved_at: None,
            progress: None,
            is_full: false,
            is_silent: false,
            is_probing: false,
            shown: (ConnectionState::Connecting, Some(ReasonWord::Starting.into())),
            counters: ForwardCounters::default(),
        }
    }

    pub fn state(&self) -> (ConnectionState, Option<&Reason>) {
        (self.shown.0, self.shown.1.as_ref())
    }

    /// The reconnects and the late acknowledgements. The send engine counts the messages.
    pub fn counters(&self) -> ForwardCounters {
        self.counters
    }

    /// Number of messages sent and not yet acknowledged (gauge `inflight`).
    pub fn inflight(&self) -> usize {
        self.flights.len()
    }

    /// How many more QoS 1 messages may be sent; `None` unless connected.
    pub fn room(&self) -> Option<usize> {
        let State::Connected(window) = self.state else { return None };
        let size = if self.is_probing { 1 } else { window.size() };
        Some(size.saturating_sub(self.flights.len()))
    }

    /// How many connections the link needs, given this one's round-trip time and window limit.
    pub fn connections_wanted(&self) -> u32 {
        if let State::Connected(window) = self.state { window.connections() } else { 1 }
    }

    /// Notes that a message was sent at QoS 1.
    pub fn sent(&mut self, now: Instant, seq: u64) {
        self.sent += 1;
        self.flights.push_back(Flight { seq, number: self.sent, at: now });
        self.is_full |= self.room() == Some(0) && !self.is_probing;
    }

    /// Handles an event and returns the commands to perform, in order. An event that no longer
    /// applies, such as a duplicate acknowledgement, changes at most a counter.
    pub fn handle(&mut self, now: Instant, event: Event) -> Vec<Command> {
        let mut out = Vec::new();
        match (event, &self.state) {
            (Event::Tick, State::Disconnected { retry_at }) if now >= *retry_at => {
                self.retry.attempt_starts(now);
                self.attempt = self.attempt.wrapping_add(1);
                self.state = State::Connecting;
                out.push(Command::Connect { attempt: self.attempt });
                let reason = self.shown.1.clone();
                self.show(ConnectionState::Connecting, reason, false, &mut out);
            }
            (Event::Tick, State::Connected(_))
                if self.next_deadline().is_some_and(|at| now >= at) =>
            {
                self.time_out(&mut out);
                out.push(Command::Close);
                self.disconnect(now, ReasonWord::UnackedTooLong.into(), &mut out);
            }
            (Event::Connected { receive_maximum }, State::Connecting) => {
                self.counters.reconnects += u64::from(self.attempt > 1);
                self.retry.succeeded();
                self.state =
                    State::Connected(Window::new(self.settings.max_inflight, receive_maximum));
                self.show(ConnectionState::Connected, None, true, &mut out);
            }
            (Event::Lost(reason), State::Connecting | State::Connected(_)) => {
                self.disconnect(now, reason, &mut out)
            }
            (Event::Acks(acks), _) => self.acknowledged(now, acks, &mut out),
            (Event::Progress(progress), _) => {
                if self.flights.front().is_some_and(|oldest| progress.delays(oldest.at)) {
                    self.moved_at = Some(now);
                }
                self.progress = Some(progress);
            }
            (Event::Stop, state) => {
                out.extend(
                    matches!(state, State::Connecting | State::Connected(_))
                        .then_some(Command::Close),
                );
                self.state = State::Stopped;
                self.show(ConnectionState::Stopped, None, true, &mut out);
            }
            _ => {}
        }
        out
    }

    /// When [`Event::Tick`] is due next.
    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Disconnected { retry_at } => Some(*retry_at),
            State::Connected(_) => {
                let timeout = self.settings.retry_interval.max(WATCHDOG_MIN);
                self.flights.front().map(|it| it.at.max(self.moved_at.unwrap_or(it.at)) + timeout)
            }
            State::Connecting | State::Stopped => None,
        }
    }

    fn acknowledged(&mut self, now: Instant, acks: Vec<(u64, ReasonCode)>, out: &mut Vec<Command>) {
        let (mut answers, mut sent_at) = (Vec::with_capacity(acks.len()), None);
        for (seq, code) in acks {
            let place = self.flights.iter().position(|it| it.seq == seq);
            let Some(flight) = place.and_then(|place| self.flights.remove(place)) else {
                self.counters.late_reply += 1;
                continue;
            };
            self.moved_at = (place == Some(0)).then_some(now).or(self.moved_at);
            (self.answered, sent_at) = (self.answered.max(flight.number), Some(flight.at));
            answers.push((seq, classify(code)));
        }
        if let (Some(sent_at), State::Connected(window)) = (sent_at, &mut self.state) {
            let took = now.saturating_duration_since(sent_at);
            window.answered(answers.len(), took, std::mem::take(&mut self.is_full));
            (self.is_silent, self.is_probing) = (false, false);
            out.push(Command::Settle(answers));
        }
    }

    /// Classifies the messages in flight after an acknowledgement timeout. One that the remote has
    /// skipped counts as refused. If it has twice read messages and answered none, these make room for
    /// others. On a dead connection nothing is read, so no message is blamed.
    fn time_out(&mut self, out: &mut Vec<Command>) {
        let is_read = |it: &Flight| self.progress.is_some_and(|progress| !progress.delays(it.at));
        let is_skipped = |it: &Flight| it.number < self.answered;
        let blamed = self.flights.front().filter(|it| is_skipped(it) || is_read(it));
        out.extend(blamed.map(|it| Command::Unacknowledged { seq: it.seq }));
        let reason = || ReasonWord::PublishUnacknowledged.into();
        let answer = |flight: &Flight| match flight {
            _ if is_skipped(flight) => (flight.seq, Answer::Refused(reason())),
            _ if is_read(flight) && self.is_silent => {
                (flight.seq, Answer::Unavailable(reason(), None))
            }
            _ => (flight.seq, Answer::Unanswered),
        };
        out.push(Command::Settle(self.flights.iter().map(answer).collect()));
        self.flights.clear();
        self.is_silent = true;
    }

    fn disconnect(&mut self, now: Instant, reason: Reason, out: &mut Vec<Command>) {
        if !self.flights.is_empty() {
            self.is_probing |= reason.word == ReasonWord::ServerBusy;
            let lost = self.flights.drain(..).map(|it| (it.seq, Answer::Unanswered));
            out.push(Command::Settle(lost.collect()));
        }
        (self.is_full, self.progress) = (false, None);
        let reason = self.retry.judge_takeover(now, reason);
        let retry_at = self.retry.next_attempt(now, (self.entropy)());
        self.state = State::Disconnected { retry_at };
        let loud = self.retry.failed(reason.word);
        self.show(ConnectionState::Disconnected, Some(reason), loud, out);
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

/// Access rules apply to the carrier, which is the same for all messages (W-42). So "not authorized"
/// is never about one message.
fn classify(code: ReasonCode) -> Answer {
    match code {
        ReasonCode::NOT_AUTHORIZED => Answer::Down(ReasonWord::AclDenied.into(), None),
        code => Answer::of_puback(code, ReasonWord::from_ack(code)),
    }
}
