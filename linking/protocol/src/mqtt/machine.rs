//! The state machine for the single connection of an MQTT link.

use std::sync::Arc;
use std::time::Instant;

use spanmq_topic::TopicFilter;

use super::outbox::Outbox;
use super::state_topic::{Announcement, HangUps, STATE_ID};
use super::subscriptions::Subscriptions;
use super::{Allowance, Command, Event, Filters, Offer, Receipt, Remote, SessionReport, Variant};
use crate::Entropy;
use crate::config::{LinkConfig, MqttOptions};
use crate::forward::{RETRY_BASE, WATCHDOG_MIN};
use crate::reason::{Reason, ReasonWord};
use crate::replication::Phase;
use crate::retry::Retry;

/// The state machine of an MQTT link on the node that runs it. Needs [`Event::Tick`] several times
/// per second.
pub struct Session {
    link: Arc<LinkConfig>,
    options: MqttOptions,
    entropy: Entropy,
    state: State,
    /// Why the last connection or attempt ended.
    reason: Reason,
    retry: Retry,
    hang_ups: Option<HangUps>,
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
    has_answered: bool,
    /// Whether the subscriptions have been in sync at least once on this connection.
    is_ready: bool,
    announcement: Option<Announcement>,
}

impl Session {
    /// Creates the state machine. `recorded` holds the filters that the remote session may be
    /// subscribed to, as stored by the last [`Command::Record`] on any node.
    pub fn new(link: Arc<LinkConfig>, recorded: Filters, entropy: Entropy, now: Instant) -> Self {
        let options = link.mqtt.clone().unwrap_or_default();
        let mut topics = link.prefixes.there(&link.topics);
        topics.extend(crate::hub::demand_filter(&link));
        let mut outbox = Outbox::new(link.inflight(), options.retain);
        outbox.streams.has_classes = !link.buffer.classes.is_empty();
        Self {
            subscriptions: Subscriptions::new(topics, options.max_subscriptions as usize, recorded),
            outbox,
            state: State::Down { retry_at: now },
            reason: ReasonWord::Starting.into(),
            retry: Retry::new(RETRY_BASE),
            hang_ups: None,
            link,
            options,
            entropy,
        }
    }

    /// Returns the phase and reason for the link's status. A link that is down is still reported as
    /// down during reconnection attempts.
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

    /// While connected, returns the session's status and the limitations that the remote imposes.
    pub fn report(&self, node: &str, sees_echoes: bool) -> Option<(SessionReport, Vec<Reason>)> {
        let State::Up(Connection { remote, announcement, .. }) = &self.state else { return None };
        let mut report = remote.report(node, &self.options, self.subscriptions.count());
        let mut limitations = remote.limitations(&self.options, self.link.syncs_retained());
        limitations.extend(self.subscriptions.limitations());
        limitations.extend(announcement.as_ref().and_then(Announcement::warning));
        if sees_echoes && remote.variant == Variant::Bridge {
            "echo_filter".clone_into(&mut report.loop_prevention);
            limitations.push(ReasonWord::RemoteEchoes.into());
        }
        Some((report, limitations))
    }

    /// Queues a batch of messages from one node's link buffer. They are sent to the remote when the
    /// next event is handled.
    pub fn offer(&mut self, offer: Offer) -> Receipt {
        self.outbox.streams.offer(offer, matches!(self.state, State::Up(_)))
    }

    /// Adds to `receipt`, the response to `node`, the send results of that node's messages that
    /// have not been reported to it yet.
    pub fn collect(&mut self, node: u64, allowance: Allowance, receipt: &mut Receipt) {
        self.outbox.streams.collect(node, allowance, receipt);
    }

    /// Marks `filters` as wanted by a local client whose SUBACK is being delayed; the link
    /// subscribes to them at the remote when it handles the next event. Returns true if the SUBACK
    /// need not wait any longer.
    pub fn confirm(&mut self, now: Instant, filters: Vec<TopicFilter>) -> bool {
        let is_open = |filter: &TopicFilter| !self.subscriptions.pin(now, filter.clone());
        !matches!(self.state, State::Up(_)) || filters.into_iter().filter(is_open).count() == 0
    }

    /// Whether the link is subscribed to `topic`, so that an echoing remote would send it back.
    pub fn is_subscribed(&self, topic: &str) -> bool {
        self.subscriptions.matches(topic)
    }

    /// Handles an event and returns the commands to execute, in order.
    pub fn handle(&mut self, now: Instant, event: Event) -> Vec<Command> {
        let mut out = Vec::new();
        if let Some(reason) = self.take(now, event, &mut out) {
            self.disconnect(now, reason, &mut out);
        }
        if let State::Up(connection) = &mut self.state {
            self.subscriptions.pump(now, &mut out);
            if !connection.is_ready && self.subscriptions.is_in_sync() {
                let announce = |topic| {
                    Announcement::new(now, topic, self.options.retain, &connection.remote)
                        .after(self.hang_ups.as_ref())
                };
                connection.announcement = self.link.state_topic().map(announce);
                connection.is_ready = true;
            }
            let pump = |it: &mut Announcement| it.pump(now, self.outbox.is_idle(), &mut out);
            let is_announcing = connection.announcement.as_mut().is_some_and(pump);
            connection.announcement.take_if(|it| it.is_done());
            let is_stable = connection.has_answered && self.subscriptions.waiting_since().is_none();
            // Send queued messages only once the link has subscribed at the remote. Otherwise the
            // replies that they trigger there would be lost.
            if connection.is_ready && !is_announcing {
                self.outbox.pump(now, &connection.remote, is_stable, &mut out);
            }
        }
        out
    }

    /// Applies an event. Returns a reason if the connection must end.
    fn take(&mut self, now: Instant, event: Event, out: &mut Vec<Command>) -> Option<Reason> {
        match (event, &mut self.state) {
            (Event::Wanted(as_of, filters), _) => self.subscriptions.want(as_of, filters),
            (Event::Recorded(filters), _) => self.subscriptions.recorded(filters),
            (Event::Tick, State::Down { retry_at }) if now >= *retry_at => {
                self.retry.attempt_starts(now);
                self.state = State::Connecting;
                out.push(Command::Connect);
            }
            (Event::Tick, State::Up(_)) => return self.watch(now, out),
            (Event::Connected(remote), State::Connecting) => return self.connected(remote, out),
            (Event::Lost(reason), State::Connecting | State::Up(_)) => return Some(reason),
            (Event::Line { send_capacity, departed }, State::Up(_)) => {
                self.outbox.line(send_capacity, departed)
            }
            (Event::Progress(progress), State::Up(_)) => {
                self.subscriptions.progress(now, progress);
                self.outbox.progress(now, progress);
            }
            (Event::Pong, State::Up(connection)) => connection.has_answered = true,
            (Event::Answered { id, codes }, State::Up(_)) => {
                self.subscriptions.answered(now, id, &codes, out)
            }
            (Event::PubAck { id: STATE_ID, code }, State::Up(connection)) => {
                self.hang_ups = None;
                connection.announcement.take_if(|_| !code.is_failure());
                connection.announcement.iter_mut().for_each(|it| it.refused(now, code));
            }
            (Event::PubAck { id, code }, State::Up(_)) => {
                return self.outbox.acknowledged(now, id, code);
            }
            _ => {}
        }
        None
    }

    fn connected(&mut self, remote: Remote, out: &mut Vec<Command>) -> Option<Reason> {
        if self.subscriptions.connected(&remote) && self.options.session_expiry.as_ms() > 0 {
            out.push(Command::Warn(ReasonWord::SessionLost.into()));
        }
        let objection = remote.objection(&self.options, &self.link.topics);
        if objection.is_none() {
            self.outbox.connected(&remote);
            self.state = State::Up(Connection {
                remote,
                has_answered: false,
                is_ready: false,
                announcement: None,
            });
            out.push(Command::Ping);
        }
        objection
    }

    fn watch(&mut self, now: Instant, out: &mut Vec<Command>) -> Option<Reason> {
        let timeout = self.link.retry_interval.as_duration().max(WATCHDOG_MIN);
        if self.subscriptions.waiting_since().is_some_and(|since| now >= since + timeout) {
            return Some(Reason::with_detail(ReasonWord::BatchTimeout, "no SUBACK or UNSUBACK"));
        }
        self.outbox.is_overdue(now, timeout, out).then(|| ReasonWord::UnackedTooLong.into())
    }

    fn disconnect(&mut self, now: Instant, reason: Reason, out: &mut Vec<Command>) {
        out.push(Command::Close);
        let was_subscribing = self.subscriptions.lost(now, reason.word);
        let hung_up = reason.word.is_hang_up() && !was_subscribing;
        self.outbox.lost(now, hung_up);
        if let State::Up(Connection { announcement: Some(announcement), .. }) = &self.state
            && hung_up
            && announcement.awaits_answer()
        {
            self.hang_ups = Some(HangUps::add(self.hang_ups.take(), now, reason.clone()));
        }
        self.reason = self.retry.judge_takeover(now, reason);
        match self.reason.word {
            // Replace these two reasons with a generic one, because their advice to the operator is
            // about `$LINK/#`, which MQTT links do not use.
            ReasonWord::AclDenied | ReasonWord::RemoteProtocolError => {
                self.reason.word = ReasonWord::SessionEnded
            }
            // Warn explicitly: with a client ID conflict, the link is often up and looks healthy.
            ReasonWord::ClientIdConflict => out.push(Command::Warn(self.reason.clone())),
            _ => {}
        }
        self.state = State::Down { retry_at: self.retry.next_attempt(now, (self.entropy)()) };
    }
}
