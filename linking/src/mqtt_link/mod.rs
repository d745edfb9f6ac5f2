//! A link with `protocol = mqtt`: one actor on every node, one connection for the cluster.
//!
//! The actor on the *runner* (the link's owner) holds the connection and executes the commands of
//! [`Session`]. Every node, including the runner, offers it the messages of its own buffer
//! (`feeder`), and shows the runner's link state in its own status (`relay`).

mod feeder;
pub(crate) mod probe;
mod read_ahead;
mod reader;
mod record;
pub(crate) mod runner_requests;
pub(crate) mod site;
mod ticks;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use actix::fut::{wrap_future, wrap_stream};
use actix::{
    Actor, ActorContext, ActorStreamExt, AsyncContext, Context, Handler, Message, MessageResult,
};
use futures_util::{Stream, stream};
use spanmq_link_protocol::control::SUBSCRIBE_ID;
use spanmq_link_protocol::forward::{ConnectionState, ForwardCounters};
use spanmq_link_protocol::line::Progress;
use spanmq_link_protocol::mqtt::{
    Allowance, Command, Echoes, Event, Receipt, Session, UNSENT_BYTES_MAX, Variant,
};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::{Phase, ReplicationCounters};
use spanmq_link_protocol::retained::fetch;
use spanmq_link_protocol::topics::{site_control, site_of, site_report};
use tokio::sync::oneshot;

use crate::client::{self, Connected, Connection, OpenInfo, Packet, Purpose, Task, Wire};
use crate::context::LinkContext;
use crate::demand;
use crate::mqtt_handle::{Confirm, Exchange};
use crate::registry::Wake;
use crate::retained::Ping;
use feeder::Feed;
use reader::Reader;
pub(crate) use record::resumes;

const TICK: Duration = Duration::from_millis(100);
/// Maximum bytes sent in one step, so that the thread's other actors are not starved.
const STEP_BYTES_MAX: usize = 256 * 1024;
/// The number under which the link's only connection appears in its status.
pub(crate) const CONNECTION: u32 = 1;

pub(crate) struct MqttLink {
    context: Arc<LinkContext>,
    feed: Rc<Feed>,
    echoes: Rc<RefCell<Echoes>>,
    wire: Wire,
    /// The session state, present only while this node is the runner and holds the connection.
    run: Option<Run>,
    /// Present while this node is the runner, but waits for the previous one to disconnect.
    takeover: Option<Task>,
    shown: Option<(Phase, Option<Reason>)>,
    /// The revision of the list of topic filters that the hub wants from this site, as currently
    /// applied on this node.
    demand_revision: Option<u64>,
}

struct Run {
    machine: Session,
    was_connected: bool,
    recording: Option<Task>,
    _demand: Task,
    /// A waiter to notify once the count of answered pings reaches the given number.
    awaited_ping: Option<(u64, oneshot::Sender<()>)>,
    /// Whether this site still has to start reporting its buffer's backlog to the hub on this
    /// connection. Always false if the remote is not a hub.
    is_report_due: bool,
    reporting: Option<Task>,
    /// The size of the largest packet that the remote accepts.
    packet_bytes_max: usize,
}

impl MqttLink {
    pub(crate) fn new(context: Arc<LinkContext>) -> Self {
        let (feed, wire) = Default::default();
        *context.state.hub_demand.write() = None;
        let demand_revision = site::follow_demand(&context, None);
        Self {
            context,
            feed,
            echoes: Rc::default(),
            wire,
            run: None,
            takeover: None,
            shown: None,
            demand_revision,
        }
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        self.demand_revision = site::follow_demand(&self.context, self.demand_revision);
        if !self.context.is_runner() {
            return self.resign();
        }
        if self.run.is_none() && self.takeover.is_none() {
            self.take_over(ctx);
        }
        client::check(self, ctx);
        self.step(Event::Tick, ctx);
        self.poll_line(ctx);
        if let Some(run) = &self.run {
            self.show(run.machine.phase());
        }
    }

    /// Begins to run the link, once no other node can hold its connection.
    fn take_over(&mut self, ctx: &mut Context<Self>) {
        let Some(fence) = self.context.common.ports.cluster.fence() else { return self.begin(ctx) };
        self.show((Phase::Connecting, Some(ReasonWord::Starting.into())));
        let fenced = stream::once(async {
            let is_fenced = fence.await;
            // The previous runner disconnects at its next tick.
            tokio::time::sleep(TICK * 2).await;
            is_fenced
        });
        self.takeover = Some(Task::of(fenced, ctx, |is_fenced, link, ctx| {
            link.takeover = None;
            if is_fenced {
                link.begin(ctx);
                link.tick(ctx);
            }
        }));
    }

    fn begin(&mut self, ctx: &mut Context<Self>) {
        let context = &self.context;
        self.run = Some(Run {
            machine: Session::new(
                context.link.clone(),
                record::read(context),
                Box::new(rand::random::<u64>),
                Instant::now(),
            ),
            was_connected: false,
            recording: None,
            _demand: Task::of(
                demand::of_mqtt_link(context.clone()),
                ctx,
                |(as_of, filters), link, ctx| {
                    link.step(Event::Wanted(as_of, filters), ctx);
                },
            ),
            awaited_ping: None,
            is_report_due: false,
            reporting: None,
            packet_bytes_max: 0,
        });
    }

    fn resign(&mut self) {
        self.takeover = None;
        if self.run.take().is_some() {
            self.wire.close();
            self.context.state.warnings.lock().session = None;
            *self.context.state.status.server().answers_fetches.lock() = None;
        }
    }

    /// Tells the link's state machine which messages TCP has acknowledged and how many more bytes
    /// the connection can take, so that it sends more.
    fn poll_line(&mut self, ctx: &mut Context<Self>) {
        let is_paused = self.context.state.entry.read().paused;
        while let Some(connection) = &self.wire.connection {
            let send_capacity = if is_paused { 0 } else { connection.room().min(STEP_BYTES_MAX) };
            let has_sent =
                self.step(Event::Line { send_capacity, departed: connection.departed() }, ctx);
            // With traffic classes or a cap, one call of the state machine may send only a little,
            // so repeat until a call sends nothing.
            if !(has_sent && self.context.link.has_budget()) {
                break;
            }
        }
    }

    /// Passes an event to the state machine and executes its commands. Returns whether a message
    /// was sent.
    fn step(&mut self, event: Event, ctx: &mut Context<Self>) -> bool {
        let Some(run) = &mut self.run else { return false };
        let commands = run.machine.handle(Instant::now(), event);
        let phase = run.machine.phase();
        // Start reporting the buffer's backlog to the hub only once the link is online, because the
        // hub's reply needs the link's subscription.
        if phase.0 == Phase::Online && std::mem::take(&mut run.is_report_due) {
            let reports = site::reports(self.context.clone());
            run.reporting = Some(Task::of(reports, ctx, |(topic, report), link, _| {
                // Ignore a packet-too-large error: the backlog report is far smaller than any
                // packet size limit.
                link.wire
                    .connection
                    .iter()
                    .for_each(|it| _ = it.control(&topic, None, &report, None));
            }));
        }
        let has_sent = commands.iter().any(|it| matches!(it, Command::Publish { .. }));
        let is_tracked = |it: &&Command| matches!(it, Command::Publish { is_tracked: true, .. });
        let tracked = commands.iter().filter(is_tracked).count();
        commands.into_iter().for_each(|command| self.perform(command, ctx));
        self.wire.connection.iter().for_each(|connection| connection.track(tracked));
        if self.shown.as_ref() != Some(&phase) {
            self.show(phase);
        }
        has_sent
    }

    fn perform(&mut self, command: Command, ctx: &mut Context<Self>) {
        let Some(run) = &mut self.run else { return };
        let batch = ReplicationCounters { batches: 1, ..Default::default() };
        match (command, &self.wire.connection) {
            (Command::Connect, _) => {
                client::connect(self, ctx, self.context.login().with_state_will(), async {})
            }
            (Command::Close, _) => {
                (run.awaited_ping, run.reporting, run.is_report_due) = (None, None, false);
                self.wire.close();
            }
            (Command::Record(filters), _) => {
                let writing = stream::once(record::write(self.context.clone(), filters));
                run.recording = Some(Task::of(writing, ctx, |filters, link, ctx| {
                    // If the link has moved meanwhile, the next runner may not know this record, so
                    // its filters must not be subscribed to.
                    if !link.context.is_runner() {
                        return link.resign();
                    }
                    link.step(Event::Recorded(filters), ctx);
                }));
            }
            (Command::Warn(reason), _) => self.context.warn(reason),
            (_, None) => {}
            (Command::Ping, Some(connection)) => connection.ping(),
            (Command::Publish { id, mut record, class, .. }, Some(connection)) => {
                if spanmq_trace::is_on() && site_of(&self.context.link.clientid).is_some() {
                    crate::trace_steps::mark(&self.context.link, &mut record, run.packet_bytes_max);
                }
                if connection.variant == Variant::Bridge && run.machine.is_subscribed(&record.topic)
                {
                    self.echoes.borrow_mut().sent(Instant::now(), &record.topic, &record.payload);
                }
                crate::retained::sent(&self.context, &record);
                connection.count_for(Some(class));
                connection.publish(id, &record);
            }
            (Command::Subscribe { id, filters }, Some(connection)) => {
                connection.subscribe(id, &filters, Purpose::Live);
                self.count(ReplicationCounters { sent_adds: filters.len() as u64, ..batch });
            }
            (Command::Unsubscribe { id, filters }, Some(connection)) => {
                connection.unsubscribe(id, &filters);
                self.count(ReplicationCounters { sent_deletes: filters.len() as u64, ..batch });
            }
        }
    }

    /// At a site, begins to exchange control messages if the hub offers that. Returns whether it does.
    fn open_control(&mut self, is_offered: bool, ctx: &mut Context<Self>) -> bool {
        let context = self.context.clone();
        let site = site_of(&context.link.clientid).filter(|_| is_offered);
        context.state.control.set_supported(site.is_some());
        let Some((site, connection)) = site.zip(self.wire.connection.as_ref()) else {
            return false;
        };
        connection.subscribe(SUBSCRIBE_ID, &[site_control(site)], Purpose::Control);
        client::send_control(self, ctx, site_report(site), context.state.control.open());
        true
    }

    /// Updates the link's replication status, unless that belongs to a successor by now.
    fn count(&self, growth: ReplicationCounters) {
        let Some((phase, reason)) = self.shown.clone() else { return };
        let LinkContext { common, state, .. } = &*self.context;
        self.context.unless_retired(|| {
            state.status.replication(&common.node, phase, reason, growth, &mut Default::default())
        });
    }

    fn show(&mut self, (phase, reason): (Phase, Option<Reason>)) {
        let LinkContext { common, link, state, .. } = &*self.context;
        let has_changed =
            self.shown.as_ref().is_none_or(|(was, why)| (*was, why) != (phase, &reason));
        if let Some(run) = &self.run {
            state.warnings.lock().session =
                run.machine.report(&common.node, self.echoes.borrow().are_seen());
            let (event, word) = (
                "cluster_link_mqtt_state",
                reason.as_ref().map_or(phase.as_str(), |it| it.word.as_str()),
            );
            if has_changed && common.log_limit.admit(event, &link.name, word).is_some() {
                tracing::info!(
                    link = link.name,
                    state = phase.as_str(),
                    reason = reason.as_ref().map(ToString::to_string),
                    "{event}"
                );
            }
        }
        let connection = match phase {
            Phase::Online => ConnectionState::Connected,
            Phase::Connecting | Phase::Handshaking | Phase::Bootstrapping => {
                ConnectionState::Connecting
            }
            Phase::Rejected | Phase::Disconnected | Phase::Disabled => {
                ConnectionState::Disconnected
            }
        };
        let (why, inflight) = (reason.clone(), self.feed.inflight.get());
        self.context
            .unless_retired(|| state.status.connection(CONNECTION, connection, why, inflight));
        self.shown = Some((phase, reason));
        self.count(ReplicationCounters::default());
    }
}

impl Actor for MqttLink {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.show((Phase::Connecting, Some(ReasonWord::Starting.into())));
        ctx.spawn(wrap_future(feeder::run(
            self.context.clone(),
            self.feed.clone(),
            ctx.address().recipient(),
        )));
        let elsewhere = wrap_stream::<_, Self>(runner_requests::phases(self.context.clone()));
        ctx.spawn(
            elsewhere
                .map(|phase, link, _| {
                    if link.run.is_none() {
                        link.show(phase)
                    }
                })
                .finish(),
        );
        let ticks = wrap_stream::<_, Self>(ticks::ticks(TICK));
        ctx.spawn(ticks.map(|(), link, ctx| link.tick(ctx)).finish());
    }
}

impl Connected for MqttLink {
    fn wire(&mut self) -> &mut Wire {
        &mut self.wire
    }

    fn read(
        &self,
        connection: Rc<Connection>,
    ) -> impl Stream<Item = Result<Vec<Packet>, Reason>> + 'static {
        Reader::new(self.context.clone(), self.echoes.clone(), connection).batches()
    }

    fn on_open(&mut self, info: OpenInfo, ctx: &mut Context<Self>) {
        let state = self.context.state.clone();
        client::send_queries(self, ctx, (&state.status.server(), &state.fetches), &info);
        let OpenInfo { remote, offers, .. } = info;
        let has_control = self.open_control(offers.takes_control, ctx);
        let Some(run) = &mut self.run else { return };
        // The hub may answer a report with a control message, so wait for that subscription.
        run.is_report_due = offers.reads_reports && !has_control;
        run.packet_bytes_max = remote.maximum_packet_size.map_or(usize::MAX, |it| it as usize);
        if !remote.session_present {
            self.context.state.doubts.lock().suspect_remote();
        }
        let reconnects = std::mem::replace(&mut run.was_connected, true).into();
        let counters = ForwardCounters { reconnects, ..Default::default() };
        self.context.state.status.counted(CONNECTION, &counters, &mut Default::default());
        self.count(ReplicationCounters { bootstraps: 1, ..Default::default() });
        self.step(Event::Connected(remote), ctx);
        if let Some((Phase::Rejected, Some(reason))) = &self.shown {
            self.wire.refused(reason);
        }
    }

    fn on_packets(&mut self, packets: Vec<Packet>, ctx: &mut Context<Self>) {
        for packet in packets {
            let event = match packet {
                Packet::PubAck { id, code, .. } => Event::PubAck { id, code },
                Packet::SubAck { id: SUBSCRIBE_ID, .. } => {
                    self.run.iter_mut().for_each(|run| run.is_report_due = true);
                    continue;
                }
                Packet::SubAck { id: fetch::PACKET_ID, .. } => continue,
                Packet::SubAck { id, codes } => Event::Answered { id, codes },
                Packet::Pong => Event::Pong,
                _ => continue,
            };
            self.step(event, ctx);
        }
        let (Some(run), Some(connection)) = (&mut self.run, &self.wire.connection) else { return };
        if let Some((_, waiter)) =
            run.awaited_ping.take_if(|(ping, _)| *ping <= connection.pings().0)
        {
            let _ = waiter.send(());
        }
        self.poll_line(ctx);
    }

    fn on_progress(&mut self, progress: Progress, ctx: &mut Context<Self>) {
        self.step(Event::Progress(progress), ctx);
    }

    fn on_lost(&mut self, reason: Reason, ctx: &mut Context<Self>) {
        let departed = self.wire.connection.as_ref().map_or(0, |it| it.departed());
        self.step(Event::Line { send_capacity: 0, departed }, ctx);
        self.step(Event::Lost(reason), ctx);
    }
}

impl Handler<Wake> for MqttLink {
    type Result = ();

    fn handle(&mut self, _: Wake, _: &mut Context<Self>) {
        self.feed.woken.store(false, Ordering::Release);
        self.feed.more.notify_one();
    }
}

impl Handler<Exchange> for MqttLink {
    type Result = Option<Receipt>;

    fn handle(&mut self, Exchange(offer): Exchange, ctx: &mut Context<Self>) -> Option<Receipt> {
        let node = offer.node;
        let mut receipt = self.run.as_mut()?.machine.offer(offer);
        self.poll_line(ctx);
        let (connection, state) = (self.wire.connection.as_ref(), &self.context.state);
        let has_volume = state.volume.lock().is_some();
        let allowance = Allowance {
            unsent_bytes: connection.map_or(UNSENT_BYTES_MAX, |it| it.unsent_bytes_max()),
            volume: has_volume.then(|| state.status.server().meter.volume_left()),
        };
        self.run.as_mut()?.machine.collect(node, allowance, &mut receipt);
        Some(Receipt { line: self.context.state.status.line(false), ..receipt })
    }
}

impl Handler<Confirm> for MqttLink {
    type Result = MessageResult<Confirm>;

    fn handle(&mut self, Confirm(filters): Confirm, ctx: &mut Context<Self>) -> Self::Result {
        let (link, now) = (&self.context.link, Instant::now());
        let confirm = |filter: &String| {
            let asked = link.prefixes.requested_filters(&link.topics, filter);
            self.run.as_mut().is_none_or(|run| run.machine.confirm(now, asked))
        };
        let confirmed = filters.iter().map(confirm).collect();
        self.poll_line(ctx);
        MessageResult(confirmed)
    }
}

impl Handler<Ping> for MqttLink {
    type Result = ();

    fn handle(&mut self, Ping(waiter): Ping, _: &mut Context<Self>) {
        if let (Some(run), Some(connection)) = (&mut self.run, &self.wire.connection) {
            connection.ping();
            run.awaited_ping = Some((connection.pings().1, waiter));
        }
    }
}

/// Ends the session of a link that has no actor, because it is disabled. Without recorded subscriptions, the
/// link may never have connected, and a session with its client ID is left alone.
pub(crate) fn end_kept_session(context: Arc<LinkContext>) {
    if !record::read(&context).is_empty() {
        actix::spawn(record::end_session(context.clone()));
    }
    actix::spawn(site::forget_demand(context));
}

/// Stops the actor because the link was reconfigured, disabled or deleted, or the node is stopping.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Stop {
    /// Whether to end the session at the remote, so that it stops queueing for a client that will
    /// not return.
    pub(crate) ends_session: bool,
}

impl Handler<Stop> for MqttLink {
    type Result = ();

    fn handle(&mut self, Stop { ends_session }: Stop, ctx: &mut Context<Self>) {
        if ends_session && (self.run.is_some() || self.takeover.is_some()) {
            actix::spawn(record::end_session(self.context.clone()));
            actix::spawn(site::forget_demand(self.context.clone()));
        }
        self.resign();
        ctx.stop();
    }
}
