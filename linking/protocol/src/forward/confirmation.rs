//! Confirms that the remote's half of a link works, before a connection sends and after "no
//! matching subscribers" (W-37, decision 67).
//!
//! EMQX drops a message and answers 0x10 if its half is disabled, or while its node starts or stops.
//! A message without a subscriber gets the same answer. Such an *unmatched* message therefore stays
//! in the buffer until later evidence shows that the half works. It does not occupy the window.
//!
//! *Invariants*: nothing is sent before the first check has ended; at most one check is running.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::reason::Reason;
use crate::send::Answer;

/// How long an unmatched message waits for a delivered one behind it, which saves the check.
const GATHER: Duration = Duration::from_millis(200);
/// The pause between two checks. It doubles while no message finds a subscriber.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(4));
/// With this many unconfirmed messages or bytes, a check starts without a pause.
const BATCH_MAX: (u64, usize) = (4_096, 4 << 20);
/// How long the connection must outlive an unmatched message. A stopping EMQX node closes its
/// listeners last, and behind a load balancer another node may answer the check.
pub(super) const STOP_GRACE: Duration = Duration::from_secs(5);
/// How long a check waits for the replication actor to present a new incarnation. It covers the
/// actor's next attempt.
pub(super) const INCARNATION_WAIT: Duration = Duration::from_secs(10);
/// How long unmatched messages count as confirmed after the remote has not permitted a check.
const DENIED_FOR: Duration = Duration::from_secs(60);

/// How a remote treats messages while its half of the link does not work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemoteKind {
    /// It refuses them, and answers [`Check::Ping`].
    Spanmq,
    /// EMQX, or any remote that answers no pings. It may drop them and answer 0x10.
    Other,
}

/// A way to ask the remote node whether its half of the link works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// An empty carrier on this connection.
    Ping,
    /// A handshake on this connection. EMQX accepts only one on each.
    Handshake,
    /// A handshake on a temporary connection to the same socket address.
    SecondConnection,
}

/// The result of a [`Check`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Works,
    /// The remote's half is disabled or missing.
    Refused,
    /// The remote node could not be reached, or did not answer.
    Unanswered(Reason),
    /// The remote does not permit the check, so nothing is known about its half.
    Denied(Reason),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Gate {
    /// The half is not known to work. Unmatched messages are sent again.
    Closed,
    Open,
    /// A check got no answer, perhaps because messages fill the line. Sending waits for the next.
    Paused,
}

#[derive(Debug)]
struct Unmatched {
    seq: u64,
    at: Instant,
}

/// What one connection knows about the remote's half, from its CONNACK until it closes.
#[derive(Debug)]
pub(super) struct Confirmation {
    kind: RemoteKind,
    gate: Gate,
    may_handshake: bool,
    /// The unmatched messages that have no answer yet, oldest first.
    unmatched: VecDeque<Unmatched>,
    /// The number of unmatched messages so far, and how many of the first are confirmed.
    counted: u64,
    confirmed: u64,
    /// The size of the unmatched messages that no check covers yet.
    unchecked_bytes: usize,
    /// The running check, and the value of `counted` at its start.
    running: Option<(Check, u64)>,
    checked_at: Option<Instant>,
    pause: Duration,
    denied_until: Option<Instant>,
    /// No check starts before this time.
    held_until: Option<Instant>,
    is_hurried: bool,
}

impl Confirmation {
    pub(super) fn new(kind: RemoteKind, may_handshake: bool) -> Self {
        Self {
            kind,
            gate: Gate::Closed,
            may_handshake,
            unmatched: VecDeque::new(),
            counted: 0,
            confirmed: 0,
            unchecked_bytes: 0,
            running: None,
            checked_at: None,
            pause: PAUSES.0,
            denied_until: None,
            held_until: None,
            is_hurried: false,
        }
    }

    pub(super) fn may_send(&self) -> bool {
        self.gate == Gate::Open
    }

    /// The number of unmatched messages that have no answer yet.
    pub(super) fn waiting(&self) -> usize {
        self.unmatched.len()
    }

    pub(super) fn running(&self) -> Option<Check> {
        self.running.map(|(check, _)| check)
    }

    /// Notes that a message has found a subscriber, which confirms the unmatched ones before it.
    pub(super) fn delivered(&mut self, answers: &mut Vec<(u64, Answer)>) {
        if self.gate == Gate::Open && !self.unmatched.is_empty() {
            self.answer_all(&Answer::Delivered, answers);
        }
        self.pause = PAUSES.0;
    }

    /// Notes a 0x10, and returns the message's answer if that is known already.
    pub(super) fn unmatched(&mut self, now: Instant, seq: u64, bytes: usize) -> Option<Answer> {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::unmatched-is-final", |_| Some(Answer::Delivered));
        if self.kind == RemoteKind::Spanmq {
            return Some(Answer::Delivered);
        }
        if self.gate == Gate::Closed {
            return Some(Answer::Unanswered);
        }
        self.unmatched.push_back(Unmatched { seq, at: now });
        (self.counted, self.unchecked_bytes) = (self.counted + 1, self.unchecked_bytes + bytes);
        if self.denied_until.is_some_and(|until| now < until) {
            (self.confirmed, self.unchecked_bytes) = (self.counted, 0);
        }
        None
    }

    /// Stops sending until a new check succeeds, and returns the unmatched messages to the buffer.
    pub(super) fn close(&mut self, answers: &mut Vec<(u64, Answer)>) {
        self.gate = Gate::Closed;
        self.answer_all(&Answer::Unanswered, answers);
    }

    /// Ends the pause before the next check, because the half has probably been enabled.
    pub(super) fn retry(&mut self) {
        if self.gate == Gate::Closed {
            (self.checked_at, self.pause) = (None, PAUSES.0);
        }
    }

    /// Holds checks back while the remote does not know the replication actor's incarnation. EMQX
    /// deletes the node's routes at the first handshake with it, and only the actor sends them again.
    pub(super) fn follow_incarnation(&mut self, now: Instant, is_new: bool) {
        let until = self.held_until.unwrap_or(now + INCARNATION_WAIT);
        self.held_until = (is_new && self.kind == RemoteKind::Other).then_some(until);
    }

    /// Skips all delays for the present unmatched messages, because other work waits for them.
    pub(super) fn hurry(&mut self) {
        self.is_hurried = !self.unmatched.is_empty();
    }

    fn answer_all(&mut self, answer: &Answer, answers: &mut Vec<(u64, Answer)>) {
        answers.extend(self.unmatched.drain(..).map(|it| (it.seq, answer.clone())));
        (self.confirmed, self.unchecked_bytes, self.is_hurried) = (self.counted, 0, false);
    }

    fn unconfirmed(&self) -> usize {
        usize::try_from(self.counted - self.confirmed).unwrap_or(usize::MAX)
    }

    /// When the next check is due. `is_idle` says that no message is in flight, without which a
    /// closed gate could open between two of their answers.
    pub(super) fn check_at(&self, now: Instant, is_idle: bool) -> Option<Instant> {
        let after_pause = self.checked_at.map(|at| at + self.pause);
        let due = match self.gate {
            _ if self.running.is_some() => None,
            Gate::Closed | Gate::Paused => is_idle.then(|| after_pause.unwrap_or(now)),
            Gate::Open => {
                let oldest = self.unmatched.get(self.waiting() - self.unconfirmed())?;
                let is_urgent = self.is_hurried
                    || self.counted - self.confirmed >= BATCH_MAX.0
                    || self.unchecked_bytes >= BATCH_MAX.1;
                Some(
                    (oldest.at + GATHER)
                        .max(after_pause.filter(|_| !is_urgent).unwrap_or(oldest.at)),
                )
            }
        };
        due.map(|at| at.max(self.held_until.unwrap_or(at)))
    }

    /// Starts a check, and returns its kind.
    pub(super) fn start_check(&mut self, now: Instant) -> Check {
        let check = match self.kind {
            RemoteKind::Spanmq => Check::Ping,
            RemoteKind::Other if std::mem::take(&mut self.may_handshake) => Check::Handshake,
            RemoteKind::Other => Check::SecondConnection,
        };
        if self.checked_at.replace(now).is_some() {
            self.pause = PAUSES.1.min(self.pause * 2);
        }
        (self.running, self.unchecked_bytes) = (Some((check, self.counted)), 0);
        check
    }

    /// Takes the result of the running check.
    ///
    /// # Errors
    /// The reason for which the connection must be replaced.
    pub(super) fn checked(
        &mut self,
        now: Instant,
        verdict: &Verdict,
        answers: &mut Vec<(u64, Answer)>,
    ) -> Result<(), Reason> {
        let Some((check, covered)) = self.running.take() else { return Ok(()) };
        match verdict {
            Verdict::Refused => self.close(answers),
            Verdict::Unanswered(_) if self.gate == Gate::Open => self.gate = Gate::Paused,
            Verdict::Unanswered(reason) => return Err(reason.clone()),
            Verdict::Works | Verdict::Denied(_) => {
                self.retry();
                (self.gate, self.confirmed) = (Gate::Open, self.confirmed.max(covered));
                if *verdict != Verdict::Works && check == Check::SecondConnection {
                    // They still wait for `STOP_GRACE`: a drained node gets no new connection either.
                    self.denied_until = Some(now + DENIED_FOR);
                    (self.confirmed, self.unchecked_bytes) = (self.counted, 0);
                }
            }
        }
        Ok(())
    }

    /// Forgets the running check, whose result may be outdated.
    pub(super) fn cancel_check(&mut self) {
        self.running = None;
    }

    fn grace(&self) -> Duration {
        if self.is_hurried { Duration::ZERO } else { STOP_GRACE }
    }

    /// When [`Self::release`] has work next. It is a little late, so that it takes many at once.
    pub(super) fn release_at(&self) -> Option<Instant> {
        let oldest = self.unmatched.front().filter(|_| self.waiting() > self.unconfirmed())?;
        Some(oldest.at + self.grace() + GATHER)
    }

    /// Answers the confirmed messages whose grace period has ended.
    pub(super) fn release(&mut self, now: Instant, answers: &mut Vec<(u64, Answer)>) {
        let grace = self.grace();
        while self.waiting() > self.unconfirmed()
            && let Some(oldest) = self.unmatched.pop_front_if(|it| it.at + grace <= now)
        {
            answers.push((oldest.seq, Answer::Delivered));
        }
        self.is_hurried &= !self.unmatched.is_empty();
    }
}
