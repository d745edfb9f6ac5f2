//! The replication actor of one link on this node. Executes the commands of its state machine
//! (docs/dev/link-protocol.md). It announces to the remote the subscriptions of this node's clients
//! and of all persistent sessions in the cluster.

use std::collections::HashMap;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use actix::fut::wrap_stream;
use actix::{Actor, ActorStreamExt, AsyncContext, Context, Handler, Message, MessageResult};
use futures_util::{StreamExt, stream};
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::ids::{NodeHash, routesync};
use spanmq_link_protocol::interest::{Interest, LocalSubscription, Source};
use spanmq_link_protocol::line::Progress;
use spanmq_link_protocol::message::RouteOp;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::{
    Command, Event, Packet, PacketToken, Phase, Replication, ReplicationCounters,
    ReplicationSettings,
};
use spanmq_link_protocol::retained::fetch;
use spanmq_reason_code::ReasonCode;
use spanmq_topic::Subscription;

use crate::client::{self, Connected, Login, OpenInfo, Purpose, Wire};
use crate::context::LinkContext;
use crate::demand;
use crate::ports::{InterestEvent, InterestStream};
use crate::timer::{self, Timed, Timers};

/// A source of subscriptions to announce to the remote.
#[derive(Clone, Copy)]
enum Feed {
    /// Clients of this node.
    Node,
    /// Persistent sessions of the whole cluster. Every node announces them, so that none is missing
    /// while a node is down. Each node uses its own actor name, because EMQX miscounts routes that
    /// two nodes announce as one actor.
    Persistent,
    /// Filters to request from the remote even without a local subscriber: to sync retained
    /// messages, or to pass messages on to other remotes.
    Unsubscribed,
}

/// A snapshot or change of subscriptions, converted to the link protocol's types.
type Wanted = InterestEvent<LocalSubscription>;

pub(crate) struct Replicator {
    context: Arc<LinkContext>,
    machine: Replication,
    /// The subscriptions of each `Feed`. An entry is `None` until its first snapshot, and the route
    /// bootstrap waits for all of them.
    interest: [Option<Interest>; 3],
    snapshot_wanted: bool,
    wire: Wire,
    waiting: HashMap<NonZeroU16, PacketToken>,
    next_id: u16,
    timers: Timers,
    /// The counter values last reported to the link's status.
    shown: ReplicationCounters,
}

impl Replicator {
    /// Builds all actor state from `context`, at start and after a panic.
    pub(crate) fn new(context: Arc<LinkContext>) -> Self {
        let LinkContext { common, link, .. } = &*context;
        let settings = ReplicationSettings {
            local_cluster: common.local_cluster.to_string(),
            remote_cluster: link.name.clone(),
            actor: common.node.to_string(),
            resync_interval: common.resync_interval,
            heartbeat_interval: common.heartbeat_interval,
            pending_keys_max: spanmq_link_protocol::replication::PENDING_KEYS_MAX,
        };
        let incarnation = next_incarnation(&context);
        let entropy = Box::new(rand::random::<u64>);
        Self {
            machine: Replication::new(settings, incarnation, entropy, Instant::now()),
            interest: [None, None, None],
            snapshot_wanted: false,
            wire: Wire::default(),
            waiting: HashMap::new(),
            next_id: 0,
            timers: Timers::default(),
            shown: ReplicationCounters::default(),
            context,
        }
    }

    fn step(&mut self, event: Event, ctx: &mut Context<Self>) {
        for command in self.machine.handle(Instant::now(), event) {
            tracing::trace!(link = %self.context.link.name, ?command, "replication command");
            self.perform(command, ctx);
        }
        let deadline = self.machine.next_deadline();
        timer::arm(self, ctx, deadline);
    }

    fn perform(&mut self, command: Command, ctx: &mut Context<Self>) {
        match command {
            Command::Connect { .. } => {
                self.waiting.clear();
                let LinkContext { common, link, state, .. } = &*self.context;
                let client_id = routesync(&link.clientid, &NodeHash::of(&common.node));
                let login = Login::link_protocol(link, state.status.server(), client_id);
                let login = login.reading_up_to(common.packet_bytes_max.load(Ordering::Relaxed));
                // Connect only once the incarnation number is on disk, as the remote gets it
                // (W-11).
                let incarnations = common.incarnations.clone();
                client::connect(self, ctx, login, async move { incarnations.saved().await });
            }
            Command::Subscribe { topic } => {
                let is_used = |id: &_| *id == fetch::PACKET_ID || self.waiting.contains_key(id);
                let id = client::free_id(&mut self.next_id, is_used);
                if let Some(connection) = &self.wire.connection {
                    connection.subscribe(id, &[topic], Purpose::Answers);
                }
            }
            Command::Publish(packet) => self.publish(packet, ctx),
            Command::TakeSnapshot => {
                self.snapshot_wanted = true;
                self.give_snapshot(ctx);
            }
            Command::RenewIncarnation => {
                self.step(Event::Incarnation(next_incarnation(&self.context)), ctx);
            }
            Command::Close => self.wire.close(),
            Command::Report { phase, reason, loud } => self.report(phase, reason, loud),
        }
    }

    /// New subscriptions miss messages until their routes arrive, so this connection does not wait for
    /// the usual timeouts.
    fn replace_if_cut_off(&mut self, ctx: &mut Context<Self>) {
        if self.wire.connection.as_ref().is_some_and(|it| it.is_cut_off()) {
            self.wire.close_and_move_on();
            let detail = "TCP acknowledges nothing, while the link's other connections work";
            client::lose(self, ctx, Reason::with_detail(ReasonWord::ConnectionLost, detail));
        }
    }

    fn give_snapshot(&mut self, ctx: &mut Context<Self>) {
        if self.snapshot_wanted && self.interest.iter().all(Option::is_some) {
            self.snapshot_wanted = false;
            let routes = self.interest.iter().flatten().flat_map(Interest::snapshot).collect();
            self.step(Event::Snapshot(routes), ctx);
        }
    }

    fn publish(&mut self, packet: Packet, ctx: &mut Context<Self>) {
        let id = packet.token.map(|token| {
            let id = client::free_id(&mut self.next_id, |id| self.waiting.contains_key(id));
            self.waiting.insert(id, token);
            id
        });
        let answer = packet.answer.as_ref().map(|(topic, id)| (topic.as_str(), id.as_str()));
        let Some(connection) = &self.wire.connection else { return };
        // On failure, send this actor a `Broken` message instead of handling it here, so that the
        // state machine's remaining commands run first.
        if let Err(reason) = connection.control(&packet.topic, id, &packet.payload, answer) {
            ctx.notify(Broken(reason));
        }
    }

    fn report(&mut self, phase: Phase, reason: Option<Reason>, loud: bool) {
        match (phase, &reason) {
            (Phase::Rejected, Some(reason)) => self.wire.refused(reason),
            (Phase::Disconnected, Some(Reason { word: ReasonWord::BatchTimeout, .. })) => {
                self.wire.close_and_move_on();
            }
            // Whatever the remote had against the forwarding connections is probably fixed too.
            (Phase::Online, _) => self.context.state.status.server().retry_now(),
            _ => {}
        }
        let state = &self.context.state;
        if self.context.unless_retired(|| state.remote_half.note(phase, reason.as_ref()))
            == Some(true)
        {
            state.wake();
        }
        let link = self.context.link.name.as_str();
        let actor = &*self.context.common.node;
        let why = reason.as_ref().map(ToString::to_string);
        let word = reason.as_ref().map_or("", |reason| reason.word.as_str());
        let admit = |event| self.context.common.log_limit.admit(event, link, word).is_some();
        match (phase, loud) {
            (Phase::Online, _) => tracing::info!(link, actor, "cluster_link_routerepl_online"),
            (Phase::Rejected, true) if admit("cluster_link_routerepl_handshake_rejected") => {
                tracing::warn!(
                    link,
                    actor,
                    reason = why,
                    "cluster_link_routerepl_handshake_rejected"
                );
            }
            (Phase::Disconnected, true) if admit("cluster_link_routerepl_connection_down") => {
                tracing::info!(
                    link,
                    actor,
                    reason = why,
                    word,
                    "cluster_link_routerepl_connection_down"
                );
            }
            (phase, _) => tracing::debug!(link, actor, ?phase, reason = why, "replication phase"),
        }
        self.show(phase, reason);
    }

    /// Updates the link's status, unless that belongs to a successor by now.
    fn show(&mut self, phase: Phase, reason: Option<Reason>) {
        self.context.clone().unless_retired(|| self.write_status(phase, reason));
    }

    fn write_status(&mut self, phase: Phase, reason: Option<Reason>) {
        let counters = self.machine.counters();
        let LinkContext { common, state, .. } = &*self.context;
        state.status.replication(&common.node, phase, reason, counters, &mut self.shown);
    }

    fn wanted(&mut self, feed: Feed, wanted: Wanted, ctx: &mut Context<Self>) {
        let LinkConfig { topics, prefixes, .. } = &*self.context.link;
        let Some(interest) = self.interest.get_mut(feed as usize) else { return };
        let interest = interest
            .get_or_insert_with(|| Interest::with_prefixes(topics.clone(), prefixes.clone()));
        let ops: Vec<RouteOp> = match wanted {
            Wanted::Snapshot(all) => interest.replace_all(&all),
            Wanted::Changes(changes) => {
                changes.iter().flat_map(|(one, wanted)| interest.set(one, *wanted)).collect()
            }
        };
        if !ops.is_empty() {
            self.step(Event::Routes(ops), ctx);
        }
        self.give_snapshot(ctx);
    }

    fn follow(&self, ctx: &mut Context<Self>) {
        let interest = &self.context.common.ports.interest;
        let node =
            events(interest.follow(), |one| local(one, None)).map(|wanted| (Feed::Node, wanted));
        let persistent =
            events(interest.follow_durable(), |one| local(&one.filter, Some(&one.session)))
                .map(|wanted| (Feed::Persistent, wanted));
        let unsubscribed = match self.context.link.syncs_retained() || self.context.link.transit {
            true => demand::of_cluster_link(self.context.clone())
                .filter_map(|(_, changed)| async { changed })
                .boxed(),
            false => stream::iter([Vec::new()]).boxed(),
        };
        let unsubscribed = unsubscribed.map(|all| (Feed::Unsubscribed, Wanted::Snapshot(all)));
        for feed in [node.boxed(), persistent.boxed(), unsubscribed.boxed()] {
            let feed = wrap_stream::<_, Self>(feed);
            ctx.spawn(
                feed.map(|(feed, wanted), actor, ctx| actor.wanted(feed, wanted, ctx)).finish(),
            );
        }
    }
}

fn next_incarnation(context: &LinkContext) -> u64 {
    context.unless_retired(|| context.state.remote_half.note_incarnation());
    context.state.wake();
    context.common.incarnations.next(&context.link.name)
}

fn events<T: 'static>(
    feed: Box<dyn InterestStream<T>>,
    convert: fn(&T) -> LocalSubscription,
) -> impl stream::Stream<Item = Wanted> {
    stream::unfold(feed, move |mut feed| async move {
        let wanted = match feed.next().await {
            InterestEvent::Snapshot(all) => Wanted::Snapshot(all.iter().map(convert).collect()),
            InterestEvent::Changes(changes) => {
                Wanted::Changes(changes.iter().map(|(one, is)| (convert(one), *is)).collect())
            }
        };
        Some((wanted, feed))
    })
}

/// Converts a subscription to its link protocol form. `session` is the client ID if it belongs to a
/// persistent session.
pub(crate) fn local(subscription: &Subscription, session: Option<&str>) -> LocalSubscription {
    let source = match (subscription.group().map(str::to_owned), session.map(str::to_owned)) {
        (None, None) => Source::Plain,
        (Some(group), None) => Source::Shared { group },
        (None, Some(session)) => Source::Durable { session },
        (Some(group), Some(session)) => Source::DurableShared { group, session },
    };
    LocalSubscription { filter: subscription.filter().to_string(), source }
}

impl Actor for Replicator {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.follow(ctx);
        ctx.run_interval(Duration::from_secs(1), |actor, ctx| {
            client::check(actor, ctx);
            actor.replace_if_cut_off(ctx);
            if let Some(at) = actor.context.state.remote_half.take_forgotten() {
                actor.step(Event::Forgotten(at), ctx);
            }
            let (phase, reason) = actor.machine.phase();
            let reason = reason.cloned();
            actor.show(phase, reason);
        });
        // Overwrite the status left by the previous actor, which may have used another server.
        let (phase, reason) = self.machine.phase();
        let reason = reason.cloned();
        self.show(phase, reason);
        self.step(Event::Tick, ctx);
    }
}

impl Timed for Replicator {
    fn timers(&mut self) -> &mut Timers {
        &mut self.timers
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        self.step(Event::Tick, ctx);
    }
}

impl Connected for Replicator {
    fn wire(&mut self) -> &mut Wire {
        &mut self.wire
    }

    fn on_open(&mut self, info: OpenInfo, ctx: &mut Context<Self>) {
        let state = self.context.state.clone();
        client::send_queries(self, ctx, (&state.status.server(), &state.fetches), &info);
        let OpenInfo { remote, offers, round_trip, .. } = info;
        let topic = spanmq_link_protocol::topics::route(&self.context.common.local_cluster);
        client::send_control(self, ctx, topic, self.context.state.control.open());
        let maximum_packet_size = remote.maximum_packet_size;
        self.step(Event::Connected { maximum_packet_size, round_trip }, ctx);
        if offers.node.is_some() {
            self.step(Event::RemoteIsSpanmq, ctx);
        }
    }

    fn on_progress(&mut self, progress: Progress, ctx: &mut Context<Self>) {
        self.step(Event::Progress(progress), ctx);
    }

    fn on_lost(&mut self, reason: Reason, ctx: &mut Context<Self>) {
        self.waiting.clear();
        self.step(Event::Lost(reason), ctx);
    }

    fn on_packets(&mut self, packets: Vec<client::Packet>, ctx: &mut Context<Self>) {
        for packet in packets {
            // Stop if the connection is gone; handling an earlier packet may have closed it.
            let Some(connection) = &self.wire.connection else { return };
            let event = match packet {
                client::Packet::PubAck { id, code, .. } => {
                    self.waiting.remove(&id).map(|token| Event::PubAck { token, code })
                }
                client::Packet::SubAck { id: fetch::PACKET_ID, .. } => None,
                client::Packet::Publish(Ok(it), None) if &*it.topic == fetch::ANSWER_TOPIC => {
                    self.context.state.fetches.answered(&it.payload);
                    None
                }
                client::Packet::SubAck { codes, .. } => {
                    let code = codes.first().copied().unwrap_or(ReasonCode::UNSPECIFIED_ERROR);
                    Some(Event::SubAck { code })
                }
                client::Packet::Publish(message, acknowledgement) => {
                    acknowledgement.into_iter().for_each(|it| connection.acknowledge(it));
                    message.ok().map(|answer| Event::Answer {
                        correlation_data: answer.properties.correlation_data.unwrap_or_default(),
                        payload: answer.payload,
                    })
                }
                _ => None,
            };
            event.into_iter().for_each(|event| self.step(event, ctx));
        }
    }
}

/// Asks, for each subscription, whether its SUBACK may be sent. It may once the remote has the
/// subscription's routes, or if the link is offline.
#[derive(Message)]
#[rtype(result = "Vec<bool>")]
pub(crate) struct Confirm(pub(crate) Vec<LocalSubscription>);

impl Handler<Confirm> for Replicator {
    type Result = MessageResult<Confirm>;

    fn handle(&mut self, Confirm(subscriptions): Confirm, ctx: &mut Context<Self>) -> Self::Result {
        self.step(Event::Awaited, ctx);
        let is_announced = |subscription: &LocalSubscription| {
            let mut feeds = self.interest.iter().flatten();
            let routes = feeds.find_map(|interest| interest.routes_of(subscription));
            routes.is_some_and(|routes| routes.iter().all(|it| self.machine.has_announced(it)))
        };
        let is_online = self.machine.phase().0 == Phase::Online;
        MessageResult(subscriptions.iter().map(|it| !is_online || is_announced(it)).collect())
    }
}

/// Reports that a packet could not be sent, so the connection must be dropped.
#[derive(Message)]
#[rtype(result = "()")]
struct Broken(Reason);

impl Handler<Broken> for Replicator {
    type Result = ();

    fn handle(&mut self, Broken(reason): Broken, ctx: &mut Context<Self>) {
        client::lose(self, ctx, reason);
    }
}

/// Reports that the remote has completed a handshake with this cluster, so a retry may succeed.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct RemoteSpoke;

impl Handler<RemoteSpoke> for Replicator {
    type Result = ();

    fn handle(&mut self, _: RemoteSpoke, ctx: &mut Context<Self>) {
        self.context.state.status.server().retry_now();
        self.step(Event::RemoteSpoke, ctx);
    }
}

/// Asks the actor to repeat the link handshake, because the link shows as online but may no longer
/// work.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Doubt;

impl Handler<Doubt> for Replicator {
    type Result = ();

    fn handle(&mut self, _: Doubt, ctx: &mut Context<Self>) {
        self.step(Event::Doubt, ctx);
    }
}

/// Disconnects and stops the actor, because the link was disabled, reconfigured or deleted.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Stop(pub(crate) ReasonWord);

impl Handler<Stop> for Replicator {
    type Result = ();

    fn handle(&mut self, Stop(word): Stop, ctx: &mut Context<Self>) {
        self.wire.close();
        // Write the status only for a disabled link, so as not to overwrite a successor's status.
        if word == ReasonWord::Disabled {
            self.write_status(Phase::Disabled, Some(word.into()));
        }
        use actix::ActorContext;
        ctx.stop();
    }
}
