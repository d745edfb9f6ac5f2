//! Handles link protocol publishes from remotes, in order per connection. Messages are handled on
//! the thread that read them (`inbound`). Route publishes must wait for the Raft log, so a
//! connection that sends one gets its own task (docs/dev/link-protocol.md).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use spanmq_clock::wall_ms;
use spanmq_link_protocol::binding::may_act_as;
use spanmq_link_protocol::control::Control;
use spanmq_link_protocol::ids::is_region;
use spanmq_link_protocol::message::{RouteAction, RouteOp};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_link_protocol::upstream::{
    ActorKey, Command, Event, InitOutcome, LinkFacts, Note, PublishToken, RoutePublish,
    RoutesOutcome, UpstreamConnection,
};
use spanmq_reason_code::ReasonCode;
use spanmq_sites::Invitee;
use spanmq_state::command::{RemoteCommand, RemoteOp, RemoteReply};
use spanmq_state::{Command as StateCommand, Reply, portions};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use crate::counterpart;
use crate::heartbeats::{Heartbeats, Sign};
use crate::inbound::{
    Caller, ControlPublish, ControlReply, InboundClient, OnReplies, Shared, identity_mismatch,
};
use crate::log_limit::LogLimit;
use crate::ports::Ports;
use crate::region::Receiver;
use crate::registry::{LinkState, Registry};

/// Maximum number of batches of publishes that wait for the task of one inbound link connection. A
/// batch is what a worker read in one tick, so the remote's in-flight window also bounds the queue.
const BATCHES_WAITING_MAX: usize = 64;

/// A route batch with more bytes of filters and IDs than this may not fit in one 8 MiB Raft entry.
const WHOLE_BATCH_BYTES_MAX: usize = 7 << 20;

struct Batch {
    publishes: Vec<ControlPublish>,
    answer: OnReplies,
}

/// Receives the routes and messages that remote clusters send to this node over links.
pub(crate) struct Upstream {
    connections: Mutex<HashMap<u64, Inbound>>,
    shared: Arc<Shared>,
    runtime: Handle,
}

struct Inbound {
    caller: Arc<Mutex<Caller>>,
    /// The queue of the task that handles this connection's publishes in order. `None` until the
    /// connection sends a route publish.
    task: Option<mpsc::Sender<Batch>>,
}

impl Upstream {
    pub(crate) fn new(
        local_cluster: Arc<str>,
        node_id: u64,
        registry: Arc<Registry>,
        ports: Ports,
        heartbeats: Arc<Heartbeats>,
        runtime: Handle,
        packet_bytes_max: usize,
    ) -> Self {
        // A low packet size limit for clients must not lower the decompression limit below 1 MiB.
        let message_bytes_max = packet_bytes_max.max(1 << 20).into();
        let log_limit = LogLimit::default();
        let shared = Shared {
            local_cluster,
            node_id,
            registry,
            ports,
            heartbeats,
            message_bytes_max,
            log_limit,
        };
        let shared = Arc::new(shared);
        Self { connections: Mutex::default(), shared, runtime }
    }

    /// Raises the decompression limit. It never falls, because an open connection keeps the packet
    /// limit of its CONNACK.
    pub(crate) fn allow_packets_of(&self, bytes: usize) {
        self.shared.message_bytes_max.fetch_max(bytes, Ordering::Relaxed);
    }

    /// Handles a batch of publishes from a remote, after the earlier batches of the same
    /// connection. If the connection's queue is full, it is disconnected: the remote then resends,
    /// whereas a negative acknowledgement would be final (W-33).
    pub(crate) fn receive(
        &self,
        client: &InboundClient,
        publishes: Vec<ControlPublish>,
        answer: OnReplies,
    ) {
        let mut connections = self.connections.lock();
        let connection = connections.entry(client.connection).or_insert_with(|| {
            let caller = Caller::new(self.shared.clone(), client.clone());
            Inbound { caller: Arc::new(Mutex::new(caller)), task: None }
        });
        if connection.task.is_none() && publishes.iter().all(|publish| publish.is_message) {
            let caller = connection.caller.clone();
            let mut caller = caller.lock();
            if caller.begin_now(&publishes) {
                drop(connections);
                return caller.messages(publishes, answer);
            }
        }
        let sender = connection.task.get_or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(BATCHES_WAITING_MAX);
            let (shared, caller) = (self.shared.clone(), connection.caller.clone());
            self.runtime.spawn(serve(shared, client.clone(), caller, receiver));
            sender
        });
        if let Err(refused) = sender.try_send(Batch { publishes, answer }) {
            let batch = refused.into_inner();
            let busy = ControlReply::Disconnect(ReasonCode::SERVER_BUSY);
            (batch.answer)(vec![busy; batch.publishes.len()]);
        }
    }

    pub(crate) fn closed(&self, connection: u64) {
        self.connections.lock().remove(&connection);
    }
}

async fn serve(
    shared: Arc<Shared>,
    client: InboundClient,
    caller: Arc<Mutex<Caller>>,
    mut batches: mpsc::Receiver<Batch>,
) {
    let identity = client.identity.clone();
    let machine =
        UpstreamConnection::new(&shared.local_cluster, identity, DecodeLimits::for_routes());
    let notes = Receiver::default();
    let mut task = Connection { shared, client, caller, machine, notes, next_token: 0 };
    while let Some(batch) = batches.recv().await {
        let verdicts = task.batch(batch.publishes).await;
        (batch.answer)(verdicts);
    }
}

struct Connection {
    shared: Arc<Shared>,
    client: InboundClient,
    caller: Arc<Mutex<Caller>>,
    machine: UpstreamConnection,
    notes: Receiver,
    next_token: u64,
}

impl Connection {
    async fn batch(&mut self, publishes: Vec<ControlPublish>) -> Vec<ControlReply> {
        self.caller.lock().begin();
        let mut verdicts = Vec::with_capacity(publishes.len());
        let mut messages = Vec::new();
        for publish in publishes {
            if publish.is_message {
                messages.push(publish);
                continue;
            }
            verdicts.extend(self.messages(std::mem::take(&mut messages)).await);
            verdicts.push(self.route(publish).await);
        }
        verdicts.extend(self.messages(messages).await);
        verdicts
    }

    /// Delivers forwarded messages that arrived on a connection that also sends route updates.
    /// Waits for their outcomes, so that the connection's publishes are handled in order.
    async fn messages(&self, publishes: Vec<ControlPublish>) -> Vec<ControlReply> {
        if publishes.is_empty() {
            return Vec::new();
        }
        let refused = vec![ControlReply::Disconnect(ReasonCode::SERVER_BUSY); publishes.len()];
        let (sender, receiver) = oneshot::channel();
        // Ignore a send error: the receiver is dropped only when the node stops.
        let answer = Box::new(move |verdicts| drop(sender.send(verdicts)));
        self.caller.lock().messages(publishes, answer);
        receiver.await.unwrap_or(refused)
    }

    /// The cluster link with this name, if the client may act as its remote.
    fn link_of(&self, cluster: &Arc<str>) -> Option<Arc<LinkState>> {
        let link = self.shared.registry.get(cluster)?;
        let holder = self.caller.lock().holder(&link, cluster);
        let config = link.entry.read().config.clone();
        let is_remote = may_act_as(&self.client.identity, &config.inbound, holder.as_ref());
        (config.is_cluster_link() && is_remote).then_some(link)
    }

    /// Handles a control message of another SpanMQ cluster. One of a later version is ignored.
    async fn control(&self, ControlPublish { cluster, payload, .. }: ControlPublish) -> ReasonCode {
        let (Shared { registry, ports, .. }, client) = (&*self.shared, &self.client.identity);
        match Control::parse(&payload) {
            Some(Control::Counterpart(token)) => {
                counterpart::accept(ports, client, &cluster, &token).await
            }
            Some(Control::Renew(renewal))
                if Invitee::of_login(&client.client_id) == Some((Invitee::Cluster, &cluster)) =>
            {
                if let Some(link) = registry.get(&cluster) {
                    *link.renewal.lock() = Some(renewal);
                }
                ReasonCode::SUCCESS
            }
            Some(Control::Trace { id, news }) if self.link_of(&cluster).is_some() => {
                registry.inbox.push(&cluster, id, news);
                ReasonCode::SUCCESS
            }
            _ => ReasonCode::NOT_AUTHORIZED,
        }
    }

    async fn route(&mut self, publish: ControlPublish) -> ControlReply {
        if Control::is_json(&publish.payload) {
            return ControlReply::Ack(self.control(publish).await);
        }
        if spanmq_region::is_frame(&publish.payload) && is_region(&self.client.identity.client_id) {
            let link = self.link_of(&publish.cluster);
            return self.notes.receive(&self.shared, link, &publish.payload).await;
        }
        self.next_token += 1;
        let link = self.shared.registry.get(&publish.cluster);
        if link.is_none() && self.shared.ports.leader.has_link(&publish.cluster) {
            return ControlReply::Disconnect(ReasonCode::SERVER_BUSY);
        }
        let holder =
            link.as_ref().and_then(|link| self.caller.lock().holder(link, &publish.cluster));
        // A link with `protocol = mqtt` or a sink accepts no routes, so treat it as unknown.
        let facts =
            link.as_ref().filter(|link| link.entry.read().config.is_cluster_link()).map(|link| {
                let entry = link.entry.read();
                let (enabled, inbound) = (entry.config.enable, entry.config.inbound.clone());
                LinkFacts { enabled, inbound, holder }
            });
        let event = Event::Publish(RoutePublish {
            token: PublishToken(self.next_token),
            cluster: publish.cluster.to_string(),
            link: facts,
            payload: publish.payload,
            response_topic: publish.response_topic,
            correlation_data: publish.correlation_data,
        });
        let mut verdict = ControlReply::Ack(ReasonCode::SUCCESS);
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            for command in self.machine.handle(event) {
                match command {
                    Command::Ack { code, .. } => verdict = ControlReply::Ack(code),
                    Command::Disconnect { code, cause, is_violation } => {
                        if let Some(link) = link.as_ref().filter(|_| is_violation) {
                            link.refuses(Reason::with_detail(ReasonWord::ProtocolError, &cause));
                        }
                        self.log_disconnect(&cause, is_violation);
                        return ControlReply::Disconnect(code);
                    }
                    // The remote actor has expired and its routes were deleted. Disconnect, so that
                    // it sends all its routes again.
                    Command::Heartbeat { actor, incarnation }
                        if !self.shared.ports.leader.is_stored(&actor, incarnation) =>
                    {
                        self.log_disconnect("received a heartbeat from an expired actor", false);
                        return ControlReply::Disconnect(ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR);
                    }
                    other => events.extend(self.perform(other, link.as_ref()).await),
                }
            }
        }
        verdict
    }

    async fn perform(&mut self, command: Command, link: Option<&Arc<LinkState>>) -> Option<Event> {
        match command {
            Command::ActorInit { token, actor, incarnation, principal } => {
                let is_bound = link.is_some_and(|l| !l.entry.read().config.inbound.is_empty());
                let by = (!is_bound).then(|| principal.to_text());
                let outcome = self.actor_init(&actor, incarnation, by).await;
                if let (InitOutcome::Accepted { .. }, Some(link)) = (outcome, link) {
                    self.caller.lock().speak_for(link.clone());
                }
                Some(Event::InitDone { token, outcome })
            }
            Command::RouteOps { token, actor, incarnation, ops } => {
                let outcome = self.route_ops(&actor, incarnation, ops).await;
                Some(Event::RoutesDone { token, outcome })
            }
            Command::Heartbeat { actor, incarnation } => {
                self.shared.heartbeats.note(&actor, incarnation, Sign::Heartbeat);
                None
            }
            Command::Answer { topic, correlation_data, payload } => {
                drop(self.shared.ports.publish.answer(topic, correlation_data, payload));
                None
            }
            Command::Note(note) => {
                if let (Note::IdentityMismatch { .. }, Some(link)) = (&note, link) {
                    link.refuses(identity_mismatch(&self.client.identity));
                }
                self.log_note(&note);
                None
            }
            Command::Ack { .. } | Command::Disconnect { .. } => None,
        }
    }

    fn log_disconnect(&self, cause: &str, is_violation: bool) {
        let client_id = self.client.identity.client_id.as_str();
        let event = match is_violation {
            true => "cluster_link_protocol_error",
            false => "cluster_link_remote_disconnected",
        };
        if let Some(omitted) = self.shared.log_limit.admit(event, client_id, cause) {
            tracing::warn!(client_id, cause, omitted, "{event}");
        }
    }

    fn log_note(&self, note: &Note) {
        let local_cluster = &*self.shared.local_cluster;
        let (event, from_cluster, reason, known_as) = match note {
            Note::InitRejected { cluster, word, known_as } => {
                ("cluster_link_actor_init_rejected", cluster, word.as_str(), known_as.as_str())
            }
            Note::IdentityMismatch { cluster, .. } => {
                ("cluster_link_identity_mismatch", cluster, "identity_mismatch", "")
            }
            Note::BadFilters { cluster, .. } => {
                ("cluster_link_bad_filters", cluster, "bad_filters", "")
            }
            Note::TrailingBytes { cluster, .. } => {
                ("cluster_link_trailing_bytes", cluster, "trailing_bytes", "")
            }
            Note::OverCap { cluster, what } => ("cluster_link_over_cap", cluster, *what, ""),
        };
        let Some(omitted) = self.shared.log_limit.admit(event, from_cluster, reason) else {
            return;
        };
        let client_id = self.client.identity.client_id.as_str();
        tracing::warn!(
            event,
            from_cluster,
            local_cluster,
            local_known_as = known_as,
            reason,
            client_id,
            omitted,
            "{event}"
        );
    }

    async fn propose(&self, command: RemoteCommand) -> Option<RemoteReply> {
        let proposal = self.shared.ports.learnt.propose(vec![StateCommand::Remote(command)]);
        match proposal.await.ok()?.pop()? {
            Reply::Remote(reply) => Some(reply),
            _ => None,
        }
    }

    /// Registers a remote actor through Raft. `by` is set if the link has no `inbound` rule: it is
    /// the authenticated identity that asks to be accepted as this remote cluster.
    async fn actor_init(
        &self,
        key: &ActorKey,
        incarnation: u64,
        by: Option<String>,
    ) -> InitOutcome {
        let (peer, actor) = (key.cluster.as_str().into(), key.actor.as_str().into());
        let at_ms = wall_ms();
        let init = match by.map(Arc::from) {
            None => RemoteCommand::ActorInit { peer, actor, incarnation, at_ms },
            Some(principal) => {
                RemoteCommand::ActorInitBy { peer, actor, incarnation, at_ms, principal }
            }
        };
        match self.propose(init).await {
            Some(RemoteReply::Accepted { need_bootstrap, .. }) => {
                self.shared.heartbeats.note(key, incarnation, Sign::Handshake);
                InitOutcome::Accepted { need_bootstrap }
            }
            Some(RemoteReply::UnknownCluster) => InitOutcome::UnknownCluster,
            Some(RemoteReply::LinkDisabled) => InitOutcome::LinkDisabled,
            Some(RemoteReply::TooManyActors { .. }) => InitOutcome::TooManyActors,
            Some(RemoteReply::HeldBy { .. }) => InitOutcome::HeldByOther,
            Some(_) => InitOutcome::Stale,
            None => InitOutcome::NoQuorum,
        }
    }

    async fn route_ops(
        &self,
        key: &ActorKey,
        incarnation: u64,
        ops: Vec<RouteOp>,
    ) -> RoutesOutcome {
        self.shared.heartbeats.note(key, incarnation, Sign::BatchReceived);
        let has_adds = ops.iter().any(|op| op.action == RouteAction::Add);
        let outcome = self.store_routes(key, incarnation, ops).await;
        if has_adds && matches!(outcome, RoutesOutcome::Applied { .. }) {
            // Wait until all nodes see the new routes before acknowledging them. The remote then
            // sends its client a SUBACK, and a message for that client may be published on any node
            // here.
            self.shared.ports.learnt.routes_visible().await;
        }
        self.shared.heartbeats.note(key, incarnation, Sign::BatchDone);
        outcome
    }

    /// Proposes the route operations, stopping at the first Raft entry that fails. Repeating the
    /// whole batch is safe.
    async fn store_routes(
        &self,
        key: &ActorKey,
        incarnation: u64,
        ops: Vec<RouteOp>,
    ) -> RoutesOutcome {
        let mut invalid = 0;
        for ops in entries(ops) {
            let (peer, actor) = (key.cluster.as_str().into(), key.actor.as_str().into());
            match self.propose(RemoteCommand::RouteOps { peer, actor, incarnation, ops }).await {
                Some(RemoteReply::Done { invalid: more, .. }) => invalid += more,
                Some(RemoteReply::TooManyRoutes { .. }) => return RoutesOutcome::OverCap,
                Some(RemoteReply::ProtocolError { stored: Some(_) }) => {
                    return RoutesOutcome::Stale;
                }
                Some(_) => return RoutesOutcome::UnknownActor,
                None => return RoutesOutcome::NoQuorum,
            }
        }
        RoutesOutcome::Applied { invalid }
    }
}

/// Splits a route batch into Raft entries. It stays one entry if it fits, so that the route limit
/// refuses all of its additions or none (K6).
fn entries(ops: Vec<RouteOp>) -> Vec<Vec<RemoteOp>> {
    let bytes: usize = ops.iter().map(|op| op.key.filter.len() + op.key.id.len()).sum();
    let ops = ops.into_iter().map(remote_op).collect();
    if bytes <= WHOLE_BATCH_BYTES_MAX { vec![ops] } else { portions(ops).collect() }
}

fn remote_op(op: RouteOp) -> RemoteOp {
    let (filter, id) = (op.key.filter, op.key.id);
    match op.action {
        RouteAction::Add => RemoteOp::Add { filter, id },
        RouteAction::Delete => RemoteOp::Delete { filter, id },
    }
}
