//! The state machine that sends one node's routes to a link's remote (docs/dev/link-protocol.md).

mod changes;
mod hints;
mod quota;

use super::bootstrap::Bootstrap;
use super::state::{Handshake, State, Sync};
use super::syncer::Syncer;
use super::{
    ANSWER_LIMIT, BATCH_ACK_LIMIT, Command, Event, Packet, PacketToken, Phase, RETRY_BASE,
    ReplicationCounters, ReplicationSettings,
};
use crate::Entropy;
use crate::ids::RequestId;
use crate::message::{
    ActorInit, BatchLimits, ControlOp, Heartbeat, InitResult, PROTOCOL_VERSION, RouteOp,
    encode_batch,
};
use crate::reason::{Reason, ReasonWord};
use crate::retry::Retry;
use crate::term::DecodeLimits;
use crate::topics;
use bytes::Bytes;
use spanmq_reason_code::ReasonCode;
use std::time::{Duration, Instant};

/// Decode limits for a handshake response, which is only a small map.
const ANSWER_LIMITS: DecodeLimits =
    DecodeLimits { depth: 16, terms: 256, inflated_bytes: 64 * 1024 };

/// The state machine that replicates the routes of one node to the remote of one link.
pub struct Replication {
    settings: ReplicationSettings,
    /// The actor's incarnation; `None` while the calling I/O code is persisting a new one.
    incarnation: Option<u64>,
    entropy: Entropy,
    state: State,
    retry: Retry,
    limits: BatchLimits,
    quota: quota::Quota,
    syncer: Syncer,
    /// Whether this incarnation has taken its route snapshot. From then on, route changes are
    /// recorded so that they can be sent to the remote.
    collecting: bool,
    /// The remote has acknowledged a complete bootstrap of this incarnation.
    bootstrapped: bool,
    /// When the last bootstrap began.
    bootstrap_at: Option<Instant>,
    /// When the remote last acknowledged a handshake or a route batch.
    acknowledged_at: Option<Instant>,
    heartbeat_at: Instant,
    /// The heartbeat that awaits its PUBACK, if any. The PUBACK's reason code shows whether the
    /// remote has revoked this cluster's access.
    heartbeat: Option<PacketToken>,
    /// Whether the actor is repeating its handshake after it was already online. Its reported phase
    /// stays online unless the handshake fails.
    is_rechecking: bool,
    resync_at: Option<Instant>,
    /// When the last request was sent.
    asked_at: Instant,
    answer_limit: Duration,
    next_token: u64,
    attempt: u64,
    shown: (Phase, Option<Reason>),
    counters: ReplicationCounters,
}

impl Replication {
    /// Creates an actor that connects at its first tick. `incarnation` must be persisted (W-11).
    pub fn new(
        settings: ReplicationSettings,
        incarnation: u64,
        entropy: Entropy,
        now: Instant,
    ) -> Replication {
        Replication {
            settings,
            incarnation: Some(incarnation),
            entropy,
            state: State::Disconnected { retry_at: now },
            retry: Retry::new(RETRY_BASE),
            limits: BatchLimits::default(),
            quota: quota::Quota::default(),
            syncer: Syncer::default(),
            collecting: false,
            bootstrapped: false,
            bootstrap_at: None,
            acknowledged_at: None,
            heartbeat_at: now,
            heartbeat: None,
            is_rechecking: false,
            resync_at: None,
            asked_at: now,
            answer_limit: ANSWER_LIMIT,
            next_token: 0,
            attempt: 0,
            shown: (Phase::Connecting, Some(Reason::new(ReasonWord::Starting))),
            counters: ReplicationCounters::default(),
        }
    }

    /// The actor's current phase, with the reason for the last failure.
    pub fn phase(&self) -> (Phase, Option<&Reason>) {
        (self.shown.0, self.shown.1.as_ref())
    }

    pub fn counters(&self) -> ReplicationCounters {
        ReplicationCounters { pending: self.syncer.len() as u64, ..self.counters }
    }

    /// Handles an event and returns the commands to perform, in order. Late events are ignored.
    pub fn handle(&mut self, now: Instant, event: Event) -> Vec<Command> {
        let mut out = Vec::new();
        match event {
            Event::Tick => self.tick(now, &mut out),
            Event::Connected { maximum_packet_size, round_trip } => {
                self.answer_limit = ANSWER_LIMIT + round_trip * 3;
                self.connected(now, maximum_packet_size, &mut out);
            }
            Event::Progress(progress) if progress.delays(self.asked_at) => {
                self.state.postpone(now, self.answer_limit);
            }
            Event::Progress(_) => {}
            Event::RemoteIsSpanmq => self.quota.is_route_cap = true,
            Event::Awaited => self.hurry(now, &mut out),
            Event::SubAck { code } => self.subscribed(now, code, &mut out),
            Event::PubAck { token, code } => self.acknowledged(now, token, code, &mut out),
            Event::Answer { correlation_data, payload } => {
                self.answered(now, &correlation_data, payload, &mut out);
            }
            Event::Lost(reason) => self.lost(now, reason, &mut out),
            Event::Routes(ops) => self.changed(now, ops, &mut out),
            Event::Snapshot(routes) => {
                if let State::Bootstrapping { work } = &mut self.state {
                    work.begin(routes, &self.settings.actor, self.limits);
                    self.continue_bootstrap(now, &mut out);
                }
            }
            Event::Incarnation(incarnation) => {
                if self.incarnation.is_none() {
                    self.incarnation = Some(incarnation);
                    self.tick(now, &mut out);
                }
            }
            Event::RemoteSpoke => self.remote_spoke(now, &mut out),
            Event::Doubt => self.recheck(now, &mut out),
            Event::Forgotten(at) => self.forgotten(now, at),
            Event::Stop => self.stop(&mut out),
        }
        out
    }

    /// When [`Event::Tick`] is due next; `None` when only other events can move the machine.
    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Disconnected { .. } if self.incarnation.is_none() => None,
            state => state.deadline(self.heartbeat_at, self.resync_at),
        }
    }

    fn tick(&mut self, now: Instant, out: &mut Vec<Command>) {
        match &self.state {
            State::Disconnected { retry_at } if now >= *retry_at => self.connect(now, out),
            State::Subscribing { deadline } if now >= *deadline => {
                self.fail(now, ReasonWord::HandshakeTimeout.into(), out);
            }
            State::Handshaking(handshake) if now >= handshake.deadline => {
                self.fail(now, ReasonWord::HandshakeTimeout.into(), out);
            }
            State::Bootstrapping { work } => {
                if work.deadline().is_some_and(|deadline| now >= deadline) {
                    return self.fail(now, ReasonWord::BatchTimeout.into(), out);
                }
                self.heartbeat_when_due(now, out);
                self.continue_bootstrap(now, out);
            }
            State::Online(sync) => {
                if sync.outstanding.is_some_and(|(_, deadline)| now >= deadline) {
                    return self.fail(now, ReasonWord::BatchTimeout.into(), out);
                }
                self.heartbeat_when_due(now, out);
                self.send_changes(now, out);
                self.resync_when_due(now, out);
            }
            _ => {}
        }
    }

    fn connect(&mut self, now: Instant, out: &mut Vec<Command>) {
        if self.incarnation.is_none() {
            return;
        }
        self.retry.attempt_starts(now);
        self.attempt = self.attempt.wrapping_add(1);
        self.heartbeat = None;
        self.state = State::Connecting;
        out.push(Command::Connect { attempt: self.attempt });
        self.show_quietly(Phase::Connecting, out);
    }

    fn connected(&mut self, now: Instant, packet_size: Option<u32>, out: &mut Vec<Command>) {
        if !matches!(self.state, State::Connecting) {
            return;
        }
        self.limits = BatchLimits::for_packet_size(packet_size);
        self.quota = quota::Quota::default();
        (self.state, self.asked_at) =
            (State::Subscribing { deadline: now + self.answer_limit }, now);
        out.push(Command::Subscribe { topic: self.response_topic() });
        self.show_quietly(Phase::Handshaking, out);
    }

    fn subscribed(&mut self, now: Instant, code: ReasonCode, out: &mut Vec<Command>) {
        let State::Subscribing { .. } = self.state else { return };
        if code.is_failure() {
            let detail = format!("SUBACK {code:#04x}");
            let reason = Reason::with_detail(ReasonWord::RespSubscriptionDenied, &detail);
            return self.fail(now, reason, out);
        }
        let Some(incarnation) = self.incarnation else { return };
        let request = RequestId::from_random((self.entropy)().to_be_bytes());
        let token = self.token();
        let init = ActorInit {
            actor: self.settings.actor.clone(),
            incarnation,
            target_cluster: self.settings.remote_cluster.clone(),
            protocol_version: PROTOCOL_VERSION,
        };
        let answer = Some((self.response_topic(), request.as_str().to_owned()));
        out.push(self.packet(Some(token), init.encode(), answer));
        self.asked_at = now;
        self.state = State::Handshaking(Handshake {
            request,
            token,
            deadline: now + self.answer_limit,
            acknowledged: false,
            answer: None,
        });
    }

    fn answered(&mut self, now: Instant, id: &[u8], payload: Bytes, out: &mut Vec<Command>) {
        let State::Handshaking(handshake) = &mut self.state else { return };
        if !handshake.request.answered_by(id) {
            return;
        }
        match ControlOp::decode(payload, ANSWER_LIMITS).map(|received| received.message) {
            Ok(ControlOp::ActorInitAck(ack)) if ack.actor == self.settings.actor => {
                match ack.result {
                    InitResult::Accepted { need_bootstrap } => {
                        handshake.answer = Some(need_bootstrap);
                        self.accept_when_complete(now, out);
                    }
                    InitResult::Refused { reason } => {
                        self.fail(now, Reason::from_refusal(&reason), out);
                    }
                }
            }
            Ok(_) => {
                let detail = "the handshake got an unexpected response";
                self.fail(now, Reason::with_detail(ReasonWord::ProtocolError, detail), out);
            }
            Err(error) => {
                let detail = error.to_string();
                self.fail(now, Reason::with_detail(ReasonWord::ProtocolError, &detail), out);
            }
        }
    }

    fn acknowledged(
        &mut self,
        now: Instant,
        token: PacketToken,
        code: ReasonCode,
        out: &mut Vec<Command>,
    ) {
        if self.waits_for_quota(now, token, code) {
            return;
        }
        let refused = code.is_failure().then(|| {
            let detail = format!("PUBACK {code:#04x}");
            Reason::with_detail(ReasonWord::from_ack(code), &detail)
        });
        if self.heartbeat == Some(token) {
            self.heartbeat = None;
            if let Some(reason) = refused {
                self.fail(now, reason, out);
            }
            return;
        }
        match &mut self.state {
            State::Handshaking(handshake) if handshake.token == token => match refused {
                Some(reason) => self.fail(now, reason, out),
                None => {
                    handshake.acknowledged = true;
                    self.accept_when_complete(now, out);
                }
            },
            State::Bootstrapping { work } if work.awaits(token) => match refused {
                Some(reason) => self.fail(now, reason, out),
                None => {
                    self.counters.sent_adds += work.acknowledged();
                    self.acknowledged_at = Some(now);
                    self.continue_bootstrap(now, out);
                }
            },
            State::Online(sync) if sync.outstanding.is_some_and(|(t, _)| t == token) => {
                sync.outstanding = None;
                match refused {
                    None => {
                        sync.errors = 0;
                        let (adds, deletes) = self.syncer.acknowledged();
                        self.counters.sent_adds += adds;
                        self.counters.sent_deletes += deletes;
                        self.acknowledged_at = Some(now);
                        sync.send_at = self.syncer.has_work().then_some(now);
                        self.send_changes(now, out);
                    }
                    Some(reason) => self.batch_refused(now, reason, out),
                }
            }
            _ => {}
        }
    }

    /// Completes the handshake once both its PUBACK and its response have arrived (W-7).
    fn accept_when_complete(&mut self, now: Instant, out: &mut Vec<Command>) {
        let State::Handshaking(Handshake { acknowledged: true, answer: Some(need), .. }) =
            self.state
        else {
            return;
        };
        let stale = self
            .acknowledged_at
            .is_none_or(|at| now.duration_since(at) > self.settings.heartbeat_interval);
        self.acknowledged_at = Some(now);
        self.heartbeat_at = now + self.settings.heartbeat_interval;
        if need || !self.bootstrapped || stale {
            // Report the phase first: `TakeSnapshot` may complete the bootstrap synchronously.
            self.show_quietly(Phase::Bootstrapping, out);
            self.start_bootstrap(now, out);
        } else {
            self.go_online(now, out);
        }
    }

    fn start_bootstrap(&mut self, now: Instant, out: &mut Vec<Command>) {
        // Drop the unsent route additions, because the snapshot includes them. Keep the unsent
        // deletions, which a snapshot cannot express.
        self.syncer.forget_adds();
        self.collecting = true;
        (self.bootstrapped, self.bootstrap_at) = (false, Some(now));
        self.state = State::Bootstrapping { work: Bootstrap::new(now) };
        out.push(Command::TakeSnapshot);
    }

    fn continue_bootstrap(&mut self, now: Instant, out: &mut Vec<Command>) {
        let State::Bootstrapping { work } = &mut self.state else { return };
        if let Some(batch) = work.next_batch(now, self.quota.lower(self.limits)) {
            let token = self.token();
            let packet = self.route_packet(token, &batch);
            if let State::Bootstrapping { work } = &mut self.state {
                work.sent(token, now + BATCH_ACK_LIMIT, batch);
            }
            (self.counters.batches, self.asked_at) = (self.counters.batches + 1, now);
            out.push(packet);
            return;
        }
        if work.is_done() {
            let took = now.duration_since(work.started());
            self.counters.bootstraps += 1;
            self.counters.last_bootstrap_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
            self.bootstrapped = true;
            self.go_online(now, out);
        }
    }

    fn go_online(&mut self, now: Instant, out: &mut Vec<Command>) {
        let send_at = self.syncer.has_work().then_some(now);
        self.resync_at = self.settings.resync_interval.map(|interval| now + interval);
        self.state = State::Online(Sync { send_at, ..Sync::default() });
        self.retry.succeeded();
        self.is_rechecking = false;
        self.show(Phase::Online, None, true, out);
        self.heartbeat_at = now;
        self.heartbeat_when_due(now, out);
        self.send_changes(now, out);
    }

    fn resync_when_due(&mut self, now: Instant, out: &mut Vec<Command>) {
        let State::Online(sync) = &self.state else { return };
        if sync.outstanding.is_none() && self.resync_at.is_some_and(|at| now >= at) {
            self.start_bootstrap(now, out);
        }
    }

    fn heartbeat_when_due(&mut self, now: Instant, out: &mut Vec<Command>) {
        let Some(incarnation) = self.incarnation.filter(|_| now >= self.heartbeat_at) else {
            return;
        };
        self.heartbeat_at = now + self.settings.heartbeat_interval;
        let heartbeat = Heartbeat { actor: self.settings.actor.clone(), incarnation };
        // While a heartbeat is unacknowledged, send the next at QoS 0, so only one is in flight.
        let token = self.heartbeat.is_none().then(|| self.token());
        self.heartbeat = self.heartbeat.or(token);
        out.push(self.packet(token, heartbeat.encode(), None));
    }

    fn lost(&mut self, now: Instant, reason: Reason, out: &mut Vec<Command>) {
        if !matches!(self.state, State::Disconnected { .. } | State::Stopped) {
            self.disconnect(now, reason, out);
        }
    }

    /// Closes the connection from our side and schedules a retry.
    fn fail(&mut self, now: Instant, reason: Reason, out: &mut Vec<Command>) {
        if !matches!(self.state, State::Disconnected { .. } | State::Stopped) {
            out.push(Command::Close);
        }
        self.disconnect(now, reason, out);
    }

    fn disconnect(&mut self, now: Instant, reason: Reason, out: &mut Vec<Command>) {
        self.syncer.unsent();
        self.is_rechecking = false;
        let reason = self.retry.judge_takeover(now, reason);
        let retry_at = self.retry.next_attempt(now, (self.entropy)());
        self.state = State::Disconnected { retry_at };
        let phase = if reason.word.is_refusal() { Phase::Rejected } else { Phase::Disconnected };
        let loud = self.retry.failed(reason.word);
        self.show(phase, Some(reason), loud, out);
    }

    fn stop(&mut self, out: &mut Vec<Command>) {
        if matches!(self.state, State::Stopped) {
            return;
        }
        if !matches!(self.state, State::Disconnected { .. }) {
            out.push(Command::Close);
        }
        self.state = State::Stopped;
        self.show(Phase::Disabled, Some(ReasonWord::Disabled.into()), true, out);
    }

    /// Reports a phase on the way to online, and logs it only at debug level. The link's status
    /// keeps the reason for the last failure.
    fn show_quietly(&mut self, phase: Phase, out: &mut Vec<Command>) {
        if self.is_rechecking {
            return;
        }
        let reason = self.shown.1.clone();
        self.show(phase, reason, false, out);
    }

    fn show(&mut self, phase: Phase, reason: Option<Reason>, loud: bool, out: &mut Vec<Command>) {
        if self.shown.0 == phase && self.shown.1 == reason {
            return;
        }
        self.shown = (phase, reason.clone());
        out.push(Command::Report { phase, reason, loud });
    }

    fn token(&mut self) -> PacketToken {
        self.next_token = self.next_token.wrapping_add(1);
        PacketToken(self.next_token)
    }

    fn response_topic(&self) -> String {
        topics::response(&self.settings.local_cluster, &self.settings.actor)
    }

    fn packet(
        &self,
        token: Option<PacketToken>,
        payload: Bytes,
        answer: Option<(String, String)>,
    ) -> Command {
        let topic = topics::route(&self.settings.local_cluster);
        Command::Publish(Packet { token, topic, payload, answer })
    }

    fn route_packet(&mut self, token: PacketToken, batch: &[RouteOp]) -> Command {
        let incarnation = self.incarnation.unwrap_or_default();
        let payload = encode_batch(&self.settings.actor, incarnation, batch.iter());
        self.quota.sent(payload.len());
        self.packet(Some(token), payload, None)
    }
}
