//! Health check for a connected link: detects that it has stopped working at the remote.
//!
//! A remote does not report that its side of the link was deleted, disabled, renamed or pointed at
//! another cluster. EMQX keeps acknowledging messages on open connections and discards them; only
//! the response to a new handshake gives the reason. This module decides when to repeat the
//! handshake, and which fault to report for a link that the remote still accepts. The shell
//! collects the signals and performs the handshake.

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

/// How long the remote may take to open its own link connection to this cluster before a fault is
/// reported. The remote tries to connect every 5 s.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Minimum interval between the handshakes that follow refusals of the forwarding connections.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);
/// Delay before the remote's "not authorized" PUBACK is reported as a fault. Meanwhile the link
/// repeats its handshake, whose response may give a more precise reason.
const FORBIDDEN_MAX: Duration = Duration::from_secs(5);
/// How long a "not authorized" fault is shown after the last refused message, unless the remote
/// accepts a message earlier.
const FORBIDDEN_SHOWN: Duration = Duration::from_secs(60);
/// Minimum interval between the handshakes that the health check repeats to diagnose a link. The
/// interval doubles while they find no problem, because each may make the link resend all routes.
const PAUSE_MIN: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Forwarded messages, counted by the remote's acknowledgement code. The counters may be reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AckCounts {
    /// Messages that the remote delivered to a subscriber.
    pub taken: u64,
    /// Messages that matched a route announced by the remote, but found no subscriber there.
    pub unwanted: u64,
    /// Messages that the remote refused as not authorized.
    pub forbidden: u64,
}

/// The inputs of one health check of a link.
#[derive(Debug, Clone, Copy)]
pub struct HealthSignals {
    /// Whether this node's connection for sending routes to the remote is up, and the remote has
    /// accepted its handshake.
    pub online: bool,
    /// At least one actor of the remote is alive in this cluster, so the reverse direction works.
    pub heard: bool,
    /// Whether a forwarding connection has found the remote's half disabled or missing (W-37).
    pub refused: bool,
    /// Whether the clocks differed at the last connect. Only a new connection shows a correction.
    pub skewed: bool,
    pub answers: AckCounts,
}

/// A fault of a link whose handshake the remote accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// None of the remote's nodes connects to this cluster.
    Silent,
    /// The remote refuses our forwarded messages as not authorized.
    Forbidden,
}

/// The result of one health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Finding {
    /// Whether to repeat the handshake with the remote.
    pub ask: bool,
    pub fault: Option<Fault>,
}

/// The health check state of one link on one node.
#[derive(Debug, Default)]
pub struct Checkup {
    before: AckCounts,
    silent_since: Option<Instant>,
    /// Times of the first and the last "not authorized" PUBACK since the remote last accepted a
    /// message.
    forbidden: Option<(Instant, Instant)>,
    asked_at: Option<Instant>,
    pause: Duration,
}

impl Checkup {
    /// Runs one health check. Call it about once a second.
    pub fn look(&mut self, now: Instant, signs: HealthSignals) -> Finding {
        let HealthSignals { online, heard, refused, skewed, answers } = signs;
        let before = std::mem::replace(&mut self.before, answers);
        if !online {
            // Reset the check and report no fault while the link is offline, because its connection
            // attempts report a more precise reason.
            *self = Checkup { before: answers, asked_at: Some(now), ..Checkup::default() };
            return Finding::default();
        }
        let (was_silent, was_forbidden) = (self.silent_since.is_some(), self.forbidden.is_some());
        self.silent_since = (!heard).then(|| self.silent_since.unwrap_or(now));
        self.note(now, before, answers);
        let begins = (!heard && !was_silent) || (self.forbidden.is_some() && !was_forbidden);
        if begins || (heard && !skewed && answers.taken > before.taken) {
            self.pause = PAUSE_MIN;
        }
        Finding { ask: self.wants_handshake(now, refused, skewed), fault: self.fault(now) }
    }

    fn note(&mut self, now: Instant, before: AckCounts, answers: AckCounts) {
        if answers.taken > before.taken {
            self.forbidden = None;
            return;
        }
        if answers.forbidden > before.forbidden {
            self.forbidden = Some((self.forbidden.map_or(now, |(first, _)| first), now));
        }
        self.forbidden = self.forbidden.filter(|(_, last)| now - *last < FORBIDDEN_SHOWN);
    }

    fn wants_handshake(&mut self, now: Instant, is_refused: bool, is_skewed: bool) -> bool {
        let is_suspect =
            is_refused || is_skewed || self.silent_since.is_some() || self.forbidden.is_some();
        let pause = if is_refused { REFUSED_PAUSE } else { self.pause.max(PAUSE_MIN) };
        if !is_suspect || self.asked_at.is_some_and(|at| now - at < pause) {
            return false;
        }
        self.asked_at = Some(now);
        self.pause = (self.pause.max(PAUSE_MIN) * 2).min(PAUSE_MAX);
        true
    }

    fn fault(&self, now: Instant) -> Option<Fault> {
        if self.silent_since.is_some_and(|since| now - since >= SILENCE_MAX) {
            return Some(Fault::Silent);
        }
        let forbidden = self.forbidden.is_some_and(|(first, _)| now - first >= FORBIDDEN_MAX);
        forbidden.then_some(Fault::Forbidden)
    }
}
