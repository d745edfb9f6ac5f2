//! A link with `protocol = mqtt`: one actor on every node, one connection for the cluster.
//!
//! The actor on the *runner* (the Raft leader) performs what [`Session`] decides. Every node, the
//! runner too, offers it the messages of its own buffer (`feeder`) and shows its state (`relay`).

mod feeder;
pub(crate) mod probe;
mod reader;
mod record;
pub(crate) mod relay;

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use actix::fut::{wrap_future, wrap_stream};
use actix::{
    Actor, ActorContext, ActorFutureExt, ActorStreamExt, AsyncContext, Context, Handler, Message,
};
use futures_util::future::{AbortHandle, abortable};
use futures_util::{Stream, StreamExt, stream};
use spanmq_link_protocol::forward::{ConnectionState, ForwardCounters};
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::mqtt::{Command, Event, SendResult, Session};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::{Phase, ReplicationCounters};
use tokio::sync::oneshot;

use crate::client::ordinary::{self, Connection, Opened, Purpose};
use crate::context::LinkContext;
use crate::demand;
use crate::forwarder::Wake;
use crate::retained::Ping;
use feeder::Feed;

const TICK: Duration = Duration::from_millis(100);
/// Number of the link's one connection on the status.
const CONNECTION: u32 = 1;

pub(crate) struct MqttLink {
    context: Arc<LinkContext>,
    feed: Rc<Feed>,
    /// While this node is the runner.
    run: Option<Run>,
    shown: Option<(Phase, Option<Reason>)>,
}

struct Run {
    machine: Session,
    connection: Option<Rc<Connection>>,
    was_connected: bool,
    /// Opens the connection, then reads it.
    reading: Option<Task>,
    recording: Option<Task>,
    _demand: Task,
    offers: HashMap<u64, oneshot::Sender<Vec<SendResult>>>,
    last_offer: u64,
    /// For each ping that is not answered yet, whom to tell.
    pings: VecDeque<Option<oneshot::Sender<()>>>,
}

/// Ends when it is dropped, so that no event of an earlier connection or run arrives late.
struct Task(AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Task {
    fn of(events: impl Stream<Item = Event> + 'static, ctx: &mut Context<MqttLink>) -> Self {
        let (events, handle) = stream::abortable(events);
        ctx.spawn(
            wrap_stream::<_, MqttLink>(events)
                .map(|event, link, ctx| link.step(event, ctx))
                .finish(),
        );
        Self(handle)
    }
}

impl Run {
    fn ping(&mut self, tell: Option<oneshot::Sender<()>>) {
        if let Some(connection) = &self.connection {
            connection.ping();
            self.pings.push_back(tell);
        }
    }

    fn close(&mut self) {
        self.reading = None;
        self.pings.clear();
        if let Some(connection) = self.connection.take() {
            actix::spawn(async move { connection.disconnect().await });
        }
    }
}

impl MqttLink {
    pub(crate) fn new(context: Arc<LinkContext>) -> Self {
        Self { context, feed: Rc::default(), run: None, shown: None }
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        if !self.context.is_runner() {
            return self.resign();
        }
        let context = &self.context;
        self.run.get_or_insert_with(|| Run {
            machine: Session::new(
                context.link.clone(),
                record::read(context),
                Box::new(rand::random::<u64>),
                Instant::now(),
            ),
            connection: None,
            was_connected: false,
            reading: None,
            recording: None,
            _demand: Task::of(demand::follow(context.clone(), demand::all).map(Event::Wanted), ctx),
            offers: HashMap::new(),
            last_offer: 0,
            pings: VecDeque::new(),
        });
        self.step(Event::Tick, ctx);
        if let Some(run) = &self.run {
            self.show(run.machine.phase());
        }
    }

    fn resign(&mut self) {
        if let Some(mut run) = self.run.take() {
            run.close();
            self.context.state.warnings.lock().session = None;
        }
    }

    fn step(&mut self, event: Event, ctx: &mut Context<Self>) {
        let Some(run) = &mut self.run else { return };
        if matches!(event, Event::Pong)
            && let Some(Some(tell)) = run.pings.pop_front()
        {
            let _ = tell.send(());
        }
        let commands = run.machine.handle(Instant::now(), event);
        let phase = run.machine.phase();
        commands.into_iter().for_each(|command| self.perform(command, ctx));
        if self.shown.as_ref() != Some(&phase) {
            self.show(phase);
        }
    }

    fn perform(&mut self, command: Command, ctx: &mut Context<Self>) {
        let Some(run) = &mut self.run else { return };
        let batch = ReplicationCounters { batches: 1, ..Default::default() };
        match (command, &run.connection) {
            (Command::Connect, _) => {
                let login = self.context.login();
                let (opening, handle) = abortable(async move { ordinary::open(&login).await });
                run.reading = Some(Task(handle));
                ctx.spawn(wrap_future::<_, Self>(opening).map(|result, link, ctx| match result {
                    Ok(Ok(opened)) => link.opened(opened, ctx),
                    Ok(Err(failed)) => link.step(Event::Lost(failed.reason), ctx),
                    Err(_aborted) => {}
                }));
            }
            (Command::Close, _) => run.close(),
            (Command::Record(filters), _) => {
                let writing = stream::once(record::write(self.context.clone(), filters));
                run.recording = Some(Task::of(writing.map(Event::Recorded), ctx));
            }
            (Command::Return { batch, fates }, _) => {
                drop(run.offers.remove(&batch).map(|tell| tell.send(fates)))
            }
            (Command::Warn(reason), _) => self.context.warn(reason),
            (_, None) => {}
            (Command::Ping, _) => run.ping(None),
            (Command::Publish { id, record }, Some(connection)) => {
                crate::retained::sent(&self.context, &record);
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

    fn opened(&mut self, Opened { connection, remote, .. }: Opened, ctx: &mut Context<Self>) {
        let Some(run) = &mut self.run else { return };
        let connection = run.connection.insert(Rc::new(connection)).clone();
        run.reading = Some(Task::of(reader::events(self.context.clone(), connection), ctx));
        let reconnects = std::mem::replace(&mut run.was_connected, true).into();
        let counters = ForwardCounters { reconnects, ..Default::default() };
        self.context.state.status.counted(CONNECTION, &counters, &mut Default::default());
        self.count(ReplicationCounters { bootstraps: 1, ..Default::default() });
        self.step(Event::Connected(remote), ctx);
    }

    fn count(&self, growth: ReplicationCounters) {
        let Some((phase, reason)) = self.shown.clone() else { return };
        self.context.state.status.replication(
            &self.context.common.node,
            phase,
            reason,
            growth,
            &mut Default::default(),
        );
    }

    fn show(&mut self, (phase, reason): (Phase, Option<Reason>)) {
        let LinkContext { common, link, state } = &*self.context;
        let is_news = self.shown.as_ref().is_none_or(|(was, why)| (*was, why) != (phase, &reason));
        if let Some(run) = &self.run {
            state.warnings.lock().session = run.machine.report(&common.node);
            let (event, word) = (
                "cluster_link_mqtt_state",
                reason.as_ref().map_or(phase.as_str(), |it| it.word.as_str()),
            );
            if is_news && common.log_limit.admit(event, &link.name, word).is_some() {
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
        state.status.connection(CONNECTION, connection, reason.clone(), self.feed.inflight.get());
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
        let elsewhere = wrap_stream::<_, Self>(relay::phases(self.context.clone()));
        ctx.spawn(
            elsewhere
                .map(|phase, link, _| {
                    if link.run.is_none() {
                        link.show(phase)
                    }
                })
                .finish(),
        );
        ctx.run_interval(TICK, Self::tick);
    }
}

impl Handler<Wake> for MqttLink {
    type Result = ();

    fn handle(&mut self, _: Wake, _: &mut Context<Self>) {
        self.feed.woken.store(false, Ordering::Release);
        self.feed.more.notify_one();
    }
}

/// Messages of one node's buffer, and where to tell their fates.
#[derive(Message)]
#[rtype(result = "()")]
struct Offer(Vec<MessageRecord>, oneshot::Sender<Vec<SendResult>>);

impl Handler<Offer> for MqttLink {
    type Result = ();

    fn handle(&mut self, Offer(records, tell): Offer, ctx: &mut Context<Self>) {
        // QoS 0 has no window. While the socket is full it stays in the buffers, which have limits.
        let has_room = |run: &&mut Run| run.connection.as_ref().is_some_and(|it| !it.is_full());
        let Some(run) = self.run.as_mut().filter(has_room) else {
            return drop(tell.send(vec![SendResult::Unsent; records.len()]));
        };
        run.last_offer += 1;
        let batch = run.last_offer;
        run.offers.insert(batch, tell);
        self.step(Event::Offered { batch, records }, ctx);
    }
}

impl Handler<Ping> for MqttLink {
    type Result = ();

    fn handle(&mut self, Ping(tell): Ping, _: &mut Context<Self>) {
        if let Some(run) = &mut self.run {
            run.ping(Some(tell));
        }
    }
}

/// The link has changed, or ends.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Stop {
    /// Nobody will resume the session, so the remote should not go on queueing for it.
    pub(crate) ends_session: bool,
}

impl Handler<Stop> for MqttLink {
    type Result = ();

    fn handle(&mut self, Stop { ends_session }: Stop, ctx: &mut Context<Self>) {
        if ends_session && self.run.is_some() {
            actix::spawn(record::end_session(self.context.clone()));
        }
        self.resign();
        ctx.stop();
    }
}
