//! The life of the one connection of an MQTT link.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::outbox::Outbox;
use super::subscriptions::Subscriptions;
use super::{Command, Event, Filters, Remote, SessionReport};
use crate::Entropy;
use crate::config::{LinkConfig, MqttOptions};
use crate::forward::{RETRY_BASE, WATCHDOG_MIN};
use crate::reason::{Reason, ReasonWord};
use crate::replication::Phase;
use crate::retry::Retry;

/// Added to the pause after a refusal, which takes a person to mend.
const REFUSED_PAUSE: Duration = Duration::from_secs(3);

/// An MQTT link on the node that runs it. Wants [`Event::Tick`] several times a second.
pub struct Session {
    link: Arc<LinkConfig>,
    options: MqttOptions,
    entropy: Entropy,
    state: State,
    /// Why the last connection or attempt ended.
    reason: Reason,
    retry: Retry,
    subscriptions: Subscriptions,
    outbox: Outbox,
}

enum State {
    Down { retry_at: Instant },
    Connecting,
    Up(Connection),
}

struct Connection {
    remote: Remote,
    heard_at: Instant,
    pinged_at: Instant,
    has_answered: bool,
    /// The subscriptions have been as wanted at least once.
    is_ready: bool,
}

impl Session {
    /// `recorded`: the last [`Command::Record`] of any node.
    pub fn new(link: Arc<LinkConfig>, recorded: Filters, entropy: Entropy, now: Instant) -> Self {
        let options = link.mqtt.clone().unwrap_or_default();
        let topics = link.prefixes.there(&link.topics);
        Self {
            subscriptions: Subscriptions::new(topics, options.max_subscriptions as usize, recorded),
            outbox: Outbox::new(link.inflight(), options.retain),
            state: State::Down { retry_at: now },
            reason: ReasonWord::Starting.into(),
            retry: Retry::new(RETRY_BASE),
            link,
            options,
            entropy,
        }
    }

    /// A link that is down stays so in the status while it tries again.
    pub fn phase(&self) -> (Phase, Option<Reason>) {
        let phase = match &self.state {
            State::Up(connection) if connection.is_ready => return (Phase::Online, None),
            State::Up(_) => return (Phase::Bootstrapping, None),
            _ if self.reason.word == ReasonWord::Starting => Phase::Connecting,
            _ if self.reason.word.is_refusal() => Phase::Rejected,
            _ => Phase::Disconnected,
        };
        (phase, Some(self.reason.clone()))
    }

    /// While connected: the session, and what it has to do without.
    pub fn report(&self, node: &str) -> Option<(SessionReport, Vec<Reason>)> {
        let State::Up(Connection { remote, .. }) = &self.state else { return None };
        let mut shortcomings = remote.shortcomings(&self.options, self.link.syncs_retained);
        shortcomings.extend(self.subscriptions.shortcomings());
        Some((remote.report(node, &self.options, self.subscriptions.count()), shortcomings))
    }

    /// Takes an event and returns what to do, in order.
    pub fn handle(&mut self, now: Instant, event: Event) -> Vec<Command> {
        let mut out = Vec::new();
        if let Some(reason) = self.take(now, event, &mut out) {
            self.disconnect(now, reason, &mut out);
        }
        if let State::Up(connection) = &mut self.state {
            self.subscriptions.pump(now, &mut out);
            connection.is_ready |= self.subscriptions.is_in_sync();
            let is_calm = connection.has_answered && self.subscriptions.waiting_since().is_none();
            // Not before the subscriptions stand: the replies to what has waited would be lost.
            if connection.is_ready {
                self.outbox.pump(now, &connection.remote, is_calm, &mut out);
            }
        }
        out
    }

    /// Returns why the connection ends, if it does.
    fn take(&mut self, now: Instant, event: Event, out: &mut Vec<Command>) -> Option<Reason> {
        match (event, &mut self.state) {
            (Event::Wanted(filters), _) => self.subscriptions.want(filters),
            (Event::Recorded(filters), _) => self.subscriptions.recorded(filters),
            (Event::Offered { batch, records }, state) => {
                self.outbox.offer(batch, records, matches!(state, State::Up(_)), out)
            }
            (Event::Tick, State::Down { retry_at }) if now >= *retry_at => {
                self.retry.attempt_starts(now);
                self.state = State::Connecting;
                out.push(Command::Connect);
            }
            (Event::Tick, State::Up(_)) => return self.watch(now, out),
            (Event::Connected(remote), State::Connecting) => {
                return self.connected(now, remote, out);
            }
            (Event::Lost(reason), State::Connecting | State::Up(_)) => return Some(reason),
            (Event::Heard, State::Up(connection)) => connection.heard_at = now,
            (Event::Pong, State::Up(connection)) => connection.has_answered = true,
            (Event::Answered { id, codes }, State::Up(_)) => {
                self.subscriptions.answered(now, id, &codes, out)
            }
            (Event::PubAck { id, code }, State::Up(_)) => {
                return self.outbox.acknowledged(now, id, code, out);
            }
            _ => {}
        }
        None
    }

    fn connected(
        &mut self,
        now: Instant,
        remote: Remote,
        out: &mut Vec<Command>,
    ) -> Option<Reason> {
        if self.subscriptions.connected(&remote) && self.options.session_expiry.as_ms() > 0 {
            out.push(Command::Warn(ReasonWord::SessionLost.into()));
        }
        let objection = remote.objection(&self.options, &self.link.topics);
        if objection.is_none() {
            self.outbox.connected(&remote);
            self.state = State::Up(Connection {
                remote,
                heard_at: now,
                pinged_at: now,
                has_answered: false,
                is_ready: false,
            });
            out.push(Command::Ping);
        }
        objection
    }

    fn watch(&mut self, now: Instant, out: &mut Vec<Command>) -> Option<Reason> {
        let State::Up(connection) = &mut self.state else { return None };
        let ours = self.options.keepalive.as_duration();
        let theirs =
            connection.remote.keepalive_s.filter(|s| *s > 0).map(|s| Duration::from_secs(s.into()));
        if now >= connection.heard_at + ours * 3 / 2 {
            return Some(ReasonWord::KeepAliveTimeout.into());
        }
        if now >= connection.pinged_at + theirs.map_or(ours, |theirs| theirs.min(ours)) / 2 {
            connection.pinged_at = now;
            out.push(Command::Ping);
        }
        let patience = self.link.retry_interval.as_duration().max(WATCHDOG_MIN);
        let is_overdue = |since: Option<Instant>| {
            since.is_some_and(|since| now.saturating_duration_since(since) >= patience)
        };
        if is_overdue(self.subscriptions.waiting_since()) {
            return Some(Reason::with_detail(ReasonWord::BatchTimeout, "no SUBACK or UNSUBACK"));
        }
        is_overdue(self.outbox.waiting_since()).then(|| ReasonWord::UnackedTooLong.into())
    }

    fn disconnect(&mut self, now: Instant, reason: Reason, out: &mut Vec<Command>) {
        out.push(Command::Close);
        self.subscriptions.lost(now, out);
        self.outbox.lost(now, reason.word, out);
        self.reason = self.retry.judge_takeover(now, reason);
        match self.reason.word {
            // Its advice is about `$LINK/#`, which this link does not use.
            ReasonWord::AclDenied | ReasonWord::RemoteProtocolError => {
                self.reason.word = ReasonWord::SessionEnded
            }
            // Half of the time the link is up, and would look well.
            ReasonWord::ClientIdConflict => out.push(Command::Warn(self.reason.clone())),
            _ => {}
        }
        let pause = if self.reason.word.is_refusal() { REFUSED_PAUSE } else { Duration::ZERO };
        self.state =
            State::Down { retry_at: self.retry.next_attempt(now, (self.entropy)()) + pause };
    }
}
