//! The state machine of one forwarding connection.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use spanmq_reason_code::ReasonCode;

use super::confirmation::Confirmation;
use super::window::Window;
use super::{
    ActorState, Check, Command, ConnectionState, Event, ForwardCounters, ForwardSettings,
    RETRY_BASE, Verdict, WATCHDOG_MIN,
};
use crate::Entropy;
use crate::line::Progress;
use crate::reason::{Reason, ReasonWord};
use crate::replication::ANSWER_LIMIT;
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
    actor: ActorState,
    /// Whether the remote has closed a connection because its access rules forbid the handshake.
    skips_handshake: bool,
    shown: (ConnectionState, Option<Reason>),
    counters: ForwardCounters,
}

enum State {
    Disconnected { retry_at: Instant },
    Connecting,
    Connected(Box<Open>),
    Stopped,
}

struct Open {
    window: Window,
    confirmation: Confirmation,
    round_trip: Duration,
    /// When the next check is due.
    check_at: Option<Instant>,
    /// For a check on this connection: its start, and when the connection last made progress towards
    /// its answer.
    asked: Option<(Instant, Instant)>,
}

impl Open {
    fn check_deadline(&self) -> Option<Instant> {
        let limit = match self.confirmation.running()? {
            Check::Handshake => ANSWER_LIMIT + self.round_trip * 6,
            Check::Ping => WATCHDOG_MIN,
            Check::SecondConnection => return None,
        };
        Some(self.asked?.1 + limit)
    }
}

struct Flight {
    seq: u64,
    number: u64,
    bytes: usize,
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
            actor: ActorState::default(),
            skips_handshake: false,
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

    /// Number of messages that were sent and have no final answer yet (gauge `inflight`).
    pub fn inflight(&self) -> usize {
        self.flights.len() + self.unconfirmed()
    }

    /// Number of messages whose 0x10 is not final yet.
    pub fn unconfirmed(&self) -> usize {
        self.open().map_or(0, |open| open.confirmation.waiting())
    }

    pub fn is_connected(&self) -> bool {
        self.open().is_some()
    }

    fn open(&self) -> Option<&Open> {
        if let State::Connected(open) = &self.state { Some(open) } else { None }
    }

    /// How many more QoS 1 messages may be sent; `None` if no message of any QoS may.
    pub fn room(&self) -> Option<usize> {
        let open = self.open().filter(|open| open.confirmation.may_send())?;
        let size = if self.is_probing { 1 } else { open.window.size() };
        Some(size.saturating_sub(self.flights.len()))
    }

    /// How many connections the link needs, given this one's round-trip time and window limit.
    pub fn connections_wanted(&self) -> u32 {
        self.open().map_or(1, |open| open.window.connections())
    }

    /// Notes that a message of this size was sent at QoS 1.
    pub fn sent(&mut self, now: Instant, seq: u64, bytes: usize) {
        self.sent += 1;
        self.flights.push_back(Flight { seq, number: self.sent, bytes, at: now });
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
            (Event::Tick, State::Connected(_)) => self.check_timeouts(now, &mut out),
            (Event::Connected { receive_maximum, kind, round_trip }, State::Connecting) => {
                self.counters.reconnects += u64::from(self.attempt > 1);
                let window = Window::new(self.settings.max_inflight, receive_maximum);
                let confirmation = Confirmation::new(kind, !self.skips_handshake);
                let open = Open { window, confirmation, round_trip, check_at: None, asked: None };
                self.state = State::Connected(Box::new(open));
            }
            (Event::Checked(verdict), _) => self.checked(now, verdict, &mut out),
            (Event::Replication(actor), _) => self.replication(actor, &mut out),
            (Event::Draining, _) => {
                if let State::Connected(open) = &mut self.state {
                    open.confirmation.hurry();
                }
            }
            (Event::Lost(reason), State::Connecting | State::Connected(_)) => {
                self.disconnect(now, reason, &mut out)
            }
            (Event::Acks(acks), _) => self.acknowledged(now, acks, &mut out),
            (Event::Progress(progress), _) => self.progressed(now, progress),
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
        self.confirm(now, &mut out);
        out
    }

    /// When [`Event::Tick`] is due next.
    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Disconnected { retry_at } => Some(*retry_at),
            State::Connected(open) => {
                let check = [open.check_at, open.check_deadline(), open.confirmation.release_at()];
                check.into_iter().chain([self.ack_deadline()]).flatten().min()
            }
            State::Connecting | State::Stopped => None,
        }
    }

    fn ack_deadline(&self) -> Option<Instant> {
        let timeout = self.settings.retry_interval.max(WATCHDOG_MIN);
        self.flights.front().map(|it| it.at.max(self.moved_at.unwrap_or(it.at)) + timeout)
    }

    fn check_timeouts(&mut self, now: Instant, out: &mut Vec<Command>) {
        let word = if self.ack_deadline().is_some_and(|at| now >= at) {
            self.time_out(out);
            ReasonWord::UnackedTooLong
        } else if self.open().and_then(Open::check_deadline).is_some_and(|at| now >= at) {
            ReasonWord::HandshakeTimeout
        } else {
            return;
        };
        out.push(Command::Close);
        self.disconnect(now, word.into(), out);
    }

    fn progressed(&mut self, now: Instant, progress: Progress) {
        if self.flights.front().is_some_and(|oldest| progress.delays(oldest.at)) {
            self.moved_at = Some(now);
        }
        if let State::Connected(open) = &mut self.state {
            open.asked.iter_mut().filter(|it| progress.delays(it.0)).for_each(|it| it.1 = now);
        }
        self.progress = Some(progress);
    }

    /// Answers the confirmed messages, and starts a check if one is due.
    fn confirm(&mut self, now: Instant, out: &mut Vec<Command>) {
        let State::Connected(open) = &mut self.state else { return };
        if open.confirmation.release_at().is_some_and(|at| now >= at) {
            settle(out, |answers| open.confirmation.release(now, answers));
        }
        open.confirmation.follow_incarnation(now, self.actor.is_incarnation_new);
        let check_at = open.confirmation.check_at(now, self.flights.is_empty());
        open.check_at = check_at.filter(|_| !self.actor.is_refused);
        if open.check_at.take_if(|at| now >= *at).is_some() {
            open.asked = Some((now, now));
            out.push(Command::Check(open.confirmation.start_check(now)));
        }
        if self.actor.is_refused {
            self.show_connected(out);
        }
    }

    fn checked(&mut self, now: Instant, verdict: Verdict, out: &mut Vec<Command>) {
        let State::Connected(open) = &mut self.state else { return };
        let Some(check) = open.confirmation.running() else { return };
        if let Err(reason) = settle(out, |it| open.confirmation.checked(now, &verdict, it)) {
            out.push(Command::Close);
            return self.disconnect(now, reason, out);
        }
        if let (Check::SecondConnection, Verdict::Denied(reason)) = (check, verdict) {
            out.push(Command::Unconfirmed(reason));
        }
        self.show_connected(out);
    }

    fn replication(&mut self, actor: ActorState, out: &mut Vec<Command>) {
        self.actor = actor;
        let State::Connected(open) = &mut self.state else { return };
        if actor.is_refused {
            open.confirmation.cancel_check();
            settle(out, |answers| open.confirmation.close(answers));
        } else {
            open.confirmation.retry();
        }
    }

    /// A connection counts as established once the remote has said whether its half works.
    fn show_connected(&mut self, out: &mut Vec<Command>) {
        self.retry.succeeded();
        self.show(ConnectionState::Connected, None, true, out);
    }

    fn acknowledged(&mut self, now: Instant, acks: Vec<(u64, ReasonCode)>, out: &mut Vec<Command>) {
        let (mut answers, mut sent_at) = (Vec::with_capacity(acks.len()), None);
        let State::Connected(open) = &mut self.state else {
            return self.counters.late_reply += acks.len() as u64;
        };
        let mut count = 0;
        for (seq, code) in acks {
            let place = self.flights.iter().position(|it| it.seq == seq);
            let Some(flight) = place.and_then(|place| self.flights.remove(place)) else {
                self.counters.late_reply += 1;
                continue;
            };
            self.moved_at = (place == Some(0)).then_some(now).or(self.moved_at);
            (self.answered, sent_at) = (self.answered.max(flight.number), Some(flight.at));
            count += 1;
            if code == ReasonCode::NO_MATCHING_SUBSCRIBERS {
                let answer = open.confirmation.unmatched(now, seq, flight.bytes);
                answers.extend(answer.map(|answer| (seq, answer)));
                continue;
            }
            if code == ReasonCode::SUCCESS {
                open.confirmation.delivered(&mut answers);
            }
            answers.push((seq, classify(code)));
        }
        if let Some(sent_at) = sent_at {
            let took = now.saturating_duration_since(sent_at);
            open.window.answered(count, took, std::mem::take(&mut self.is_full));
            (self.is_silent, self.is_probing) = (false, false);
            // The window has room even if no answer is final, so the list may be empty.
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
        if let State::Connected(open) = &mut self.state {
            let was_handshaking = open.confirmation.running() == Some(Check::Handshake);
            self.skips_handshake |= was_handshaking && reason.word == ReasonWord::AclDenied;
            settle(out, |answers| open.confirmation.close(answers));
        }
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

/// Runs `step`, and passes any answers that it produces to the send engine.
fn settle<T>(out: &mut Vec<Command>, step: impl FnOnce(&mut Vec<(u64, Answer)>) -> T) -> T {
    let mut answers = Vec::new();
    let result = step(&mut answers);
    out.extend((!answers.is_empty()).then_some(Command::Settle(answers)));
    result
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
