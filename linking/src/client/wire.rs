//! A connection inside an actor: opening, reading, checking, and dropping what comes too late.

use std::rc::Rc;
use std::time::{Duration, Instant};

use actix::fut::wrap_stream;
use actix::{Actor, ActorStreamExt, AsyncContext, Context};
use futures_util::future::AbortHandle;
use futures_util::{Stream, stream};
use spanmq_link_protocol::line::Progress;
use spanmq_link_protocol::mqtt::Remote;
use spanmq_link_protocol::reason::Reason;

use super::connection::Connection;
use super::decode::{Offers, Packet};
use super::login::Login;
use super::open::{Opened, open};

/// A server that ends connections sooner than this is none to come back to first.
const HOME_AFTER: Duration = Duration::from_secs(5);

/// Passes the items of a stream to an actor until it is dropped, so that none arrives late.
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
    /// Opens the connection, then reads it.
    task: Option<Task>,
    /// The address of the last connection, and since when. The next one goes there first.
    home: Option<(usize, Instant)>,
}

impl Wire {
    /// Ends the connection with DISCONNECT, or the attempt to open one.
    pub(crate) fn close(&mut self) {
        self.task = None;
        self.connection.take().into_iter().for_each(|connection| connection.disconnect());
    }
}

/// What the remote has answered the login with, and after how long.
pub(crate) struct Greeting {
    pub(crate) remote: Remote,
    pub(crate) offers: Offers,
    pub(crate) round_trip: Duration,
}

/// An actor with one connection to the remote.
pub(crate) trait Connected: Actor<Context = Context<Self>> {
    fn wire(&mut self) -> &mut Wire;
    fn on_open(&mut self, greeting: Greeting, ctx: &mut Context<Self>);
    /// Packets that came together.
    fn on_packets(&mut self, packets: Vec<Packet>, ctx: &mut Context<Self>);
    fn on_progress(&mut self, progress: Progress, ctx: &mut Context<Self>);
    /// The attempt failed, or the connection is gone.
    fn on_lost(&mut self, reason: Reason, ctx: &mut Context<Self>);

    /// Reads the next packets. An actor that has to wait for something between two reads does it here.
    fn read(
        &self,
        connection: Rc<Connection>,
    ) -> impl Stream<Item = Result<Vec<Packet>, Reason>> + 'static {
        stream::unfold(connection, |it| async { Some((it.receive(usize::MAX).await, it)) })
    }
}

/// Opens a new connection once `ready` has ended; an older one is closed.
pub(crate) fn connect<A: Connected>(
    actor: &mut A,
    ctx: &mut Context<A>,
    mut login: Login,
    ready: impl Future<Output = ()> + 'static,
) {
    let wire = actor.wire();
    wire.close();
    login.home = wire.home.filter(|(_, since)| since.elapsed() > HOME_AFTER).map(|(at, _)| at);
    let opening = stream::once(async move {
        ready.await;
        open(&login).await
    });
    wire.task = Some(Task::of(opening, ctx, |result, actor: &mut A, ctx| match result {
        Ok(opened) => opened_now(actor, ctx, opened),
        Err(failed) => actor.on_lost(failed.reason, ctx),
    }));
}

fn opened_now<A: Connected>(actor: &mut A, ctx: &mut Context<A>, opened: Opened) {
    let Opened { connection, remote, offers, address, round_trip, .. } = opened;
    let connection = Rc::new(connection);
    let reading =
        Task::of(actor.read(connection.clone()), ctx, |read, actor: &mut A, ctx| match read {
            Ok(packets) => actor.on_packets(packets, ctx),
            Err(reason) => lose(actor, ctx, reason),
        });
    let home = Some((address, Instant::now()));
    *actor.wire() = Wire { connection: Some(connection), task: Some(reading), home };
    actor.on_open(Greeting { remote, offers, round_trip }, ctx);
}

/// Ends the present connection for `reason`. The actor can still ask it what has departed.
pub(crate) fn lose<A: Connected>(actor: &mut A, ctx: &mut Context<A>, reason: Reason) {
    actor.wire().task = None;
    actor.on_lost(reason, ctx);
    actor.wire().connection = None;
}

/// To be called at least once a second.
pub(crate) fn check<A: Connected>(actor: &mut A, ctx: &mut Context<A>) {
    match actor.wire().connection.as_ref().map(|connection| connection.check()) {
        Some(Ok(Some(progress))) => actor.on_progress(progress, ctx),
        Some(Err(reason)) => lose(actor, ctx, reason),
        None | Some(Ok(None)) => {}
    }
}
