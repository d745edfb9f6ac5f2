//! The state machine of one inbound route replication connection from a remote.

use super::{
    ActorKey, Command, Event, InitOutcome, LinkFacts, Note, PublishToken, RoutePublish,
    RoutesOutcome,
};
use crate::binding::{ClientIdentity, Principal, may_act_as};
use crate::message::{
    ActorInit, ActorInitAck, ControlOp, Heartbeat, InitResult, RouteBatch, RouteOp,
};
use crate::reason::bounded;
use crate::term::DecodeLimits;
use crate::topics;
use bytes::Bytes;
use spanmq_reason_code::ReasonCode;
use std::collections::BTreeMap;

/// Maximum number of handshakes and batches per connection that await their Raft entry. A
/// well-behaved remote has one, but Receive Maximum does not limit a remote that uses QoS 0.
const OUTSTANDING_MAX: usize = 64;
const LINK_GONE: &str = "the link was disabled or deleted";

/// The receiving side of one route replication connection. Lives as long as the connection.
#[derive(Debug)]
pub struct UpstreamConnection {
    local_cluster: String,
    client: ClientIdentity,
    limits: DecodeLimits,
    session: Option<Session>,
    /// Handshakes whose Raft entry has not been applied yet.
    waiting: BTreeMap<PublishToken, PendingRequest>,
    /// Number of Raft proposals whose outcome is still pending.
    outstanding: usize,
    closed: bool,
}

/// The remote actor that sent a handshake on this connection.
#[derive(Debug)]
struct Session {
    actor: ActorKey,
    incarnation: u64,
    accepted: bool,
}

#[derive(Debug)]
struct PendingRequest {
    actor: ActorKey,
    reply_to: ReplyTo,
    /// The incarnation that the remote actor announced in this handshake.
    incarnation: u64,
}

#[derive(Debug)]
struct ReplyTo {
    topic: String,
    correlation_data: Bytes,
}

impl UpstreamConnection {
    pub fn new(
        local_cluster: &str,
        client: ClientIdentity,
        limits: DecodeLimits,
    ) -> UpstreamConnection {
        UpstreamConnection {
            local_cluster: local_cluster.to_owned(),
            client,
            limits,
            session: None,
            waiting: BTreeMap::new(),
            outstanding: 0,
            closed: false,
        }
    }

    /// Handles an event and returns the commands to perform, in order; none after a disconnect.
    pub fn handle(&mut self, event: Event) -> Vec<Command> {
        if self.closed {
            return Vec::new();
        }
        match event {
            Event::Publish(publish) => self.publish(publish),
            Event::InitDone { token, outcome } => {
                self.outstanding = self.outstanding.saturating_sub(1);
                self.init_done(token, outcome)
            }
            Event::RoutesDone { token, outcome } => {
                self.outstanding = self.outstanding.saturating_sub(1);
                self.routes_done(token, outcome)
            }
        }
    }

    /// The connection's remote actor and its incarnation, once its handshake is accepted.
    #[cfg(test)]
    pub fn actor(&self) -> Option<(&ActorKey, u64)> {
        let session = self.session.as_ref().filter(|session| session.accepted)?;
        Some((&session.actor, session.incarnation))
    }

    /// Counts a new Raft proposal. Returns false if too many are outstanding.
    fn may_propose(&mut self) -> bool {
        self.outstanding += 1;
        self.outstanding <= OUTSTANDING_MAX
    }

    fn publish(&mut self, publish: RoutePublish) -> Vec<Command> {
        let RoutePublish { token, cluster, link, payload, .. } = &publish;
        let cluster = cluster.clone();
        if let Some(link) = link
            && !may_act_as(&self.client, &link.inbound, link.holder.as_ref())
        {
            let note = Note::IdentityMismatch { cluster, holder: link.holder.clone() };
            let ack = Command::Ack { token: *token, code: ReasonCode::NOT_AUTHORIZED };
            return vec![Command::Note(note), ack];
        }
        let received = match ControlOp::decode(payload.clone(), self.limits) {
            Ok(received) => received,
            Err(error) => return self.protocol_error(&error.to_string()),
        };
        let mut out = Vec::new();
        if received.trailing_bytes > 0 {
            let count = received.trailing_bytes;
            out.push(Command::Note(Note::TrailingBytes { cluster, count }));
        }
        out.extend(match received.message {
            ControlOp::ActorInit(init) => self.init(publish, init),
            ControlOp::Route(batch) => self.routes(&publish, batch),
            ControlOp::Heartbeat(heartbeat) => self.heartbeat(&publish, &heartbeat),
            ControlOp::ActorInitAck(_) => self.protocol_error("a response instead of a request"),
        });
        out
    }

    fn init(&mut self, publish: RoutePublish, init: ActorInit) -> Vec<Command> {
        let RoutePublish { token, cluster, link, response_topic, correlation_data, .. } = publish;
        let (Some(topic), Some(correlation_data)) = (response_topic, correlation_data) else {
            return self.protocol_error("a handshake without Response-Topic or Correlation-Data");
        };
        if !is_response_topic(&topic, &cluster) {
            return self.protocol_error("a Response-Topic outside the cluster's prefix");
        }
        let reply_to = ReplyTo { topic, correlation_data };
        let actor = ActorKey { cluster, actor: init.actor };
        if self.session.as_ref().is_some_and(|session| session.actor != actor) {
            return self.protocol_error("a second handshake for another actor");
        }
        if let Some(word) = self.refusal(link.as_ref(), &init.target_cluster) {
            self.session = None;
            return self.refuse(token, &actor, reply_to, word, &init.target_cluster);
        }
        if !self.may_propose() {
            return self.too_many_requests();
        }
        let incarnation = init.incarnation;
        self.session = Some(Session { actor: actor.clone(), incarnation, accepted: false });
        self.waiting.insert(token, PendingRequest { actor: actor.clone(), reply_to, incarnation });
        let principal = Principal::of(&self.client);
        vec![Command::ActorInit { token, actor, incarnation, principal }]
    }

    /// The code with which to refuse a handshake, if any, checked in the order of W-21.
    fn refusal(&self, link: Option<&LinkFacts>, target: &str) -> Option<&'static str> {
        match link {
            None => Some("unknown_cluster"),
            Some(link) if link.enabled && target != self.local_cluster => {
                Some("bad_remote_cluster_link_name")
            }
            Some(link) if !link.enabled => Some("cluster_link_disabled"),
            Some(_) => None,
        }
    }

    fn refuse(
        &self,
        token: PublishToken,
        actor: &ActorKey,
        reply_to: ReplyTo,
        word: &str,
        known_as: &str,
    ) -> Vec<Command> {
        let note = Note::InitRejected {
            cluster: actor.cluster.clone(),
            word: word.to_owned(),
            known_as: bounded(known_as),
        };
        let result = InitResult::Refused { reason: word.to_owned() };
        let mut out = vec![Command::Note(note)];
        out.extend(answer(token, &actor.actor, reply_to, result));
        out
    }

    fn init_done(&mut self, token: PublishToken, outcome: InitOutcome) -> Vec<Command> {
        let Some(PendingRequest { actor, reply_to, incarnation }) = self.waiting.remove(&token)
        else {
            return Vec::new();
        };
        let word = match outcome {
            InitOutcome::Accepted { need_bootstrap } => {
                if let Some(session) = &mut self.session
                    && session.incarnation == incarnation
                {
                    session.accepted = true;
                }
                let result = InitResult::Accepted { need_bootstrap };
                return answer(token, &actor.actor, reply_to, result);
            }
            InitOutcome::Stale => return self.protocol_error("an older incarnation"),
            InitOutcome::NoQuorum => return self.no_quorum(),
            InitOutcome::HeldByOther => {
                self.session = None;
                let note = Note::IdentityMismatch { cluster: actor.cluster, holder: None };
                let ack = Command::Ack { token, code: ReasonCode::NOT_AUTHORIZED };
                return vec![Command::Note(note), ack];
            }
            InitOutcome::UnknownCluster => "unknown_cluster",
            InitOutcome::LinkDisabled => "cluster_link_disabled",
            InitOutcome::TooManyActors => "too_many_actors",
        };
        self.session = None;
        let known_as = self.local_cluster.clone();
        self.refuse(token, &actor, reply_to, word, &known_as)
    }

    fn routes(&mut self, publish: &RoutePublish, batch: RouteBatch) -> Vec<Command> {
        let token = publish.token;
        let (actor, incarnation) = match self.sender_of(publish, &batch.actor, batch.incarnation) {
            Ok(Some(_)) if !has_enabled_link(publish) => return self.require_handshake(LINK_GONE),
            Ok(Some(sender)) => sender,
            Ok(None) => return self.protocol_error("an operation before the handshake"),
            Err(cause) => return self.protocol_error(cause),
        };
        let given = batch.ops.len();
        let ops: Vec<RouteOp> = batch.ops.into_iter().filter(is_learnable).collect();
        let mut out = Vec::new();
        if ops.len() < given {
            let count = given.saturating_sub(ops.len());
            out.push(Command::Note(Note::BadFilters { cluster: actor.cluster.clone(), count }));
        }
        if ops.is_empty() {
            out.push(Command::Heartbeat { actor, incarnation });
            out.push(Command::Ack { token, code: ReasonCode::NO_MATCHING_SUBSCRIBERS });
        } else if !self.may_propose() {
            return self.too_many_requests();
        } else {
            out.push(Command::RouteOps { token, actor, incarnation, ops });
        }
        out
    }

    fn routes_done(&mut self, token: PublishToken, outcome: RoutesOutcome) -> Vec<Command> {
        let cluster = || self.session.as_ref().map(|s| s.actor.cluster.clone()).unwrap_or_default();
        match outcome {
            RoutesOutcome::Applied { invalid } => {
                let mut out = Vec::new();
                if invalid > 0 {
                    let count = usize::try_from(invalid).unwrap_or(usize::MAX);
                    out.push(Command::Note(Note::BadFilters { cluster: cluster(), count }));
                }
                out.push(Command::Ack { token, code: ReasonCode::NO_MATCHING_SUBSCRIBERS });
                out
            }
            RoutesOutcome::OverCap => vec![
                Command::Note(Note::OverCap { cluster: cluster(), what: "routes" }),
                Command::Ack { token, code: ReasonCode::QUOTA_EXCEEDED },
            ],
            RoutesOutcome::Stale => self.protocol_error("an older incarnation"),
            RoutesOutcome::UnknownActor => self.require_handshake("the actor is no longer stored"),
            RoutesOutcome::NoQuorum => self.no_quorum(),
        }
    }

    fn heartbeat(&mut self, publish: &RoutePublish, heartbeat: &Heartbeat) -> Vec<Command> {
        let ack = Command::Ack { token: publish.token, code: ReasonCode::NO_MATCHING_SUBSCRIBERS };
        match self.sender_of(publish, &heartbeat.actor, heartbeat.incarnation) {
            Ok(Some(_)) if !has_enabled_link(publish) => self.require_handshake(LINK_GONE),
            Ok(Some((actor, incarnation))) => {
                vec![Command::Heartbeat { actor, incarnation }, ack]
            }
            // Before the handshake a heartbeat is ignored (W-25).
            Ok(None) => vec![ack],
            Err(cause) => self.protocol_error(cause),
        }
    }

    /// Checks that an operation names this connection's actor and incarnation, and returns them.
    /// `None` before the handshake is accepted.
    fn sender_of(
        &self,
        publish: &RoutePublish,
        actor: &str,
        incarnation: u64,
    ) -> Result<Option<(ActorKey, u64)>, &'static str> {
        let Some(session) = self.session.as_ref().filter(|session| session.accepted) else {
            return Ok(None);
        };
        if session.actor.cluster != publish.cluster || session.actor.actor != actor {
            return Err("an operation whose actor differs from the handshake's");
        }
        if session.incarnation != incarnation {
            return Err("an operation whose incarnation differs from the handshake's");
        }
        Ok(Some((session.actor.clone(), incarnation)))
    }

    fn protocol_error(&mut self, cause: &str) -> Vec<Command> {
        self.disconnect(ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR, cause, true)
    }

    fn too_many_requests(&mut self) -> Vec<Command> {
        self.disconnect(ReasonCode::RECEIVE_MAXIMUM_EXCEEDED, "too many pending requests", true)
    }

    /// Disconnects a remote whose handshake no longer holds. Its next handshake learns why.
    fn require_handshake(&mut self, cause: &str) -> Vec<Command> {
        self.disconnect(ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR, cause, false)
    }

    fn no_quorum(&mut self) -> Vec<Command> {
        self.disconnect(ReasonCode::SERVER_BUSY, "this cluster cannot store it now", false)
    }

    fn disconnect(&mut self, code: ReasonCode, cause: &str, is_violation: bool) -> Vec<Command> {
        self.closed = true;
        self.session = None;
        self.waiting.clear();
        vec![Command::Disconnect { code, cause: bounded(cause), is_violation }]
    }
}

fn has_enabled_link(publish: &RoutePublish) -> bool {
    publish.link.as_ref().is_some_and(|link| link.enabled)
}

fn answer(token: PublishToken, actor: &str, reply_to: ReplyTo, result: InitResult) -> Vec<Command> {
    let payload = ActorInitAck::new(actor, result).encode();
    let ReplyTo { topic, correlation_data } = reply_to;
    vec![
        Command::Ack { token, code: ReasonCode::NO_MATCHING_SUBSCRIBERS },
        Command::Answer { topic, correlation_data, payload },
    ]
}

/// Whether `topic` is a valid topic name below the requesting cluster's own response prefix (W-27).
fn is_response_topic(topic: &str, cluster: &str) -> bool {
    let prefix = topics::response(cluster, "");
    topic.strip_prefix(prefix.as_str()).is_some_and(|rest| !rest.is_empty())
        && spanmq_topic::check_name(topic).is_ok()
}

/// Whether a remote may have this route. Invalid, shared and `$LINK` filters are never accepted.
fn is_learnable(op: &RouteOp) -> bool {
    let filter = &*op.key.filter;
    spanmq_topic::check_filter(filter).is_ok() && filter != "$LINK" && !filter.starts_with("$LINK/")
}
