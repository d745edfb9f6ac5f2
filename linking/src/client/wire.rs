//! Runs a client connection inside an actor: opens, reads and checks it, and discards events from
//! earlier connections.

use std::rc::Rc;
use std::time::{Duration, Instant};

use actix::fut::wrap_stream;
use actix::{Actor, ActorStreamExt, AsyncContext, Context};
use futures_util::future::AbortHandle;
use futures_util::{Stream, stream};
use spanmq_link_protocol::backoff::Backoff;
use spanmq_link_protocol::line::Progress;
use spanmq_link_protocol::mqtt::Remote;
use spanmq_link_protocol::reason::Reason;
use spanmq_link_protocol::skew::RemoteTime;

use super::connection::Connection;
use super::decode::{Offers, Packet};
use super::login::Login;
use super::open::{Opened, open};
use super::server::Server;
use super::stages::Stage;
use crate::fetch_state::Fetches;

/// A reconnect tries the remote address of the previous connection first, but only if that
/// connection was opened at least this long ago.
const STABLE_AFTER: Duration = Duration::from_secs(5);

/// Feeds a stream's items to an actor. Dropping it aborts the stream, so no stale item arrives.
pub(crate) struct Task(AbortHandle);

impl Task {
    pub(crate) fn of<A: Actor<Context = Context<A>>, T>(
        items: impl Stream<Item = T> + 'static,
        ctx: &mut Context<A>,
        handle: impl FnMut(T, &mut A, &mut Context<A>) + 'static,
    ) -> Self {
        let (items, task) = stream::abortable(items);
        ctx.spawn(wrap_stream::<_, A>(items).map(handle).finish());
        Self(task)
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The connection of an actor, if it has one.
#[derive(Default)]
pub(crate) struct Wire {
    pub(crate) connection: Option<Rc<Connection>>,
    /// The task that opens the connection, or reads from it once it is open.
    task: Option<Task>,
    /// The task that sends control messages on the connection.
    control: Option<Task>,
    /// The task that sends queries for retained messages on it.
    queries: Option<Task>,
    /// The address index and start time of the last connection. A reconnect tries that address
    /// first.
    preferred: Option<(usize, Instant)>,
    backoff: Backoff,
}

impl Wire {
    /// Records that the connection has failed at the remote, which postpones the next attempt.
    pub(crate) fn refused(&mut self, reason: &Reason) {
        self.backoff.failed(reason, true, rand::random());
    }

    /// Closes a connection that does not work. The next attempt may go to another address.
    pub(crate) fn close_and_move_on(&mut self) {
        self.preferred = None;
        self.close();
    }

    /// Closes the connection with DISCONNECT, or aborts the attempt to open one.
    pub(crate) fn close(&mut self) {
        (self.task, self.control, self.queries) = (None, None, None);
        self.connection.take().into_iter().for_each(|connection| connection.disconnect());
    }
}

/// The contents of the remote's CONNACK, and how long it took to arrive.
pub(crate) struct OpenInfo {
    pub(crate) remote: Remote,
    pub(crate) offers: Offers,
    pub(crate) round_trip: Duration,
    pub(crate) time: Option<RemoteTime>,
}

/// An actor with one connection to the remote.
pub(crate) trait Connected: Actor<Context = Context<Self>> {
    fn wire(&mut self) -> &mut Wire;
    fn on_open(&mut self, info: OpenInfo, ctx: &mut Context<Self>);
    /// Handles a batch of received packets.
    fn on_packets(&mut self, packets: Vec<Packet>, ctx: &mut Context<Self>);
    fn on_progress(&mut self, progress: Progress, ctx: &mut Context<Self>);
    /// Called when the connection attempt fails or the connection is lost.
    fn on_lost(&mut self, reason: Reason, ctx: &mut Context<Self>);

    /// Returns the stream of received packet batches. Override it to wait between two reads.
    fn read(
        &self,
        connection: Rc<Connection>,
    ) -> impl Stream<Item = Result<Vec<Packet>, Reason>> + 'static {
        stream::unfold(connection, |it| async { Some((it.receive(usize::MAX).await, it)) })
    }
}

/// Closes any existing connection, and opens a new one after `ready` completes. During the pause
/// after a refusal, it reports that refusal again instead.
pub(crate) fn connect<A: Connected>(
    actor: &mut A,
    ctx: &mut Context<A>,
    mut login: Login,
    ready: impl Future<Output = ()> + 'static,
) {
    let wire = actor.wire();
    wire.close();
    let hurried_at = *login.server.hurried_at.lock();
    if let Err(reason) = wire.backoff.begin(Instant::now(), hurried_at) {
        let refusal = stream::iter([reason]);
        wire.task = Some(Task::of(refusal, ctx, |it, actor: &mut A, ctx| actor.on_lost(it, ctx)));
        return;
    }
    login.preferred =
        wire.preferred.filter(|(_, since)| since.elapsed() > STABLE_AFTER).map(|(at, _)| at);
    let opening = stream::once(async move {
        ready.await;
        open(&login).await
    });
    wire.task = Some(Task::of(opening, ctx, |result, actor: &mut A, ctx| match result {
        Ok(opened) => opened_now(actor, ctx, opened),
        Err(failed) => {
            let has_reached_remote = !matches!(failed.stage, Stage::Dns | Stage::Tcp);
            actor.wire().backoff.failed(&failed.reason, has_reached_remote, rand::random());
            actor.on_lost(failed.reason, ctx);
        }
    }));
}

fn opened_now<A: Connected>(actor: &mut A, ctx: &mut Context<A>, opened: Opened) {
    let Opened { connection, remote, offers, round_trip, time, .. } = opened;
    let connection = Rc::new(connection);
    let reading =
        Task::of(actor.read(connection.clone()), ctx, |read, actor: &mut A, ctx| match read {
            Ok(packets) => actor.on_packets(packets, ctx),
            Err(reason) => lose(actor, ctx, reason),
        });
    let preferred = Some((connection.peer.0, Instant::now()));
    let wire = actor.wire();
    (wire.connection, wire.task, wire.preferred) = (Some(connection), Some(reading), preferred);
    actor.on_open(OpenInfo { remote, offers, round_trip, time }, ctx);
}

/// Drops the current connection for `reason`. During `on_lost`, the actor can still query it for
/// the QoS 0 messages that TCP has acknowledged.
pub(crate) fn lose<A: Connected>(actor: &mut A, ctx: &mut Context<A>, reason: Reason) {
    let wire = actor.wire();
    (wire.task, wire.control, wire.queries) = (None, None, None);
    actor.on_lost(reason, ctx);
    actor.wire().connection = None;
}

/// Runs the connection's keep-alive check. Call at least once a second.
pub(crate) fn check<A: Connected>(actor: &mut A, ctx: &mut Context<A>) {
    match actor.wire().connection.as_ref().map(|connection| connection.check()) {
        Some(Ok(Some(progress))) => actor.on_progress(progress, ctx),
        Some(Err(reason)) => lose(actor, ctx, reason),
        None | Some(Ok(None)) => {}
    }
}

/// Publishes each of `payloads` on `topic` at QoS 0, for as long as the current connection lasts.
pub(crate) fn send_control<A: Connected>(
    actor: &mut A,
    ctx: &mut Context<A>,
    topic: String,
    payloads: impl Stream<Item = Vec<u8>> + 'static,
) {
    actor.wire().control = Some(Task::of(payloads, ctx, move |payload, actor: &mut A, _| {
        // One that exceeds the remote's packet size is lost, like any other at QoS 0.
        actor.wire().connection.iter().for_each(|it| _ = it.control(&topic, None, &payload, None));
    }));
}

/// Sends the link's queries for retained messages for as long as the current connection lasts, if the
/// remote answers them.
pub(crate) fn send_queries<A: Connected>(
    actor: &mut A,
    ctx: &mut Context<A>,
    (server, fetches): (&Server, &Fetches),
    info: &OpenInfo,
) {
    *server.answers_fetches.lock() = Some(info.offers.answers_fetches);
    let bytes_max = info.remote.maximum_packet_size.map_or(usize::MAX, |it| it as usize);
    actor.wire().queries = info.offers.answers_fetches.then(|| {
        Task::of(fetches.open(bytes_max), ctx, |query, actor: &mut A, _| {
            actor.wire().connection.iter().for_each(|it| it.fetch(&query.filters, &query.text));
        })
    });
}
