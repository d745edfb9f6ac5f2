//! A connection inside an actor: opening, reading, pinging, and dropping what comes too late.

use std::rc::Rc;
use std::time::{Duration, Instant};

use actix::fut::wrap_future;
use actix::{Actor, ActorFutureExt, ActorStreamExt, AsyncContext, Context, fut::wrap_stream};
use futures_util::stream;
use ntex_io::IoBoxed;
use ntex_mqtt::v5::codec::{Codec, ConnectAck};
use ntex_util::future::Either;
use spanmq_link_protocol::reason::{Reason, ReasonWord};

use super::connect::{ConnectSpec, KEEP_ALIVE, Opened, open};
use super::{Incoming, Link, failure, incoming};

/// How often we look whether the remote still answers.
const PING_PERIOD: Duration = Duration::from_secs(20);

/// The connection of an actor, if it has one.
#[derive(Default)]
pub(crate) struct Wire {
    pub(crate) link: Option<Link>,
    /// Which attempt the present connection belongs to; events of others are dropped.
    attempt: u64,
    heard_at: Option<Instant>,
    /// The server of the last connection, and since when. The next one goes there first.
    home: Option<(usize, Instant)>,
}

/// A server that ends connections sooner than this is none to come back to first.
const HOME_AFTER: Duration = Duration::from_secs(5);

impl Wire {
    /// Closes the connection, politely when it works.
    pub(crate) fn close(&mut self) {
        if let Some(link) = self.link.take() {
            link.disconnect();
        }
    }
}

/// An actor with one connection to the remote.
pub(crate) trait Connected: Actor<Context = Context<Self>> {
    /// Its connection.
    fn wire(&mut self) -> &mut Wire;
    /// CONNACK 0.
    fn on_open(&mut self, connack: &ConnectAck, ctx: &mut Context<Self>);
    /// The attempt failed, or the connection is gone.
    fn on_lost(&mut self, reason: Reason, ctx: &mut Context<Self>);
    /// A packet.
    fn on_incoming(&mut self, packet: Incoming, ctx: &mut Context<Self>);
    /// Packets that came together.
    fn on_batch(&mut self, packets: Vec<Incoming>, ctx: &mut Context<Self>) {
        for packet in packets {
            // The actor may have given the connection up meanwhile.
            if self.wire().link.is_some() {
                self.on_incoming(packet, ctx);
            }
        }
    }
}

/// Opens a new connection; an older one is dropped.
pub(crate) fn connect<A: Connected>(
    actor: &mut A,
    ctx: &mut Context<A>,
    mut spec: ConnectSpec,
    attempt: u64,
    limit: Duration,
) {
    let wire = actor.wire();
    wire.link = None;
    wire.attempt = attempt;
    spec.home = wire.home.filter(|(_, since)| since.elapsed() > HOME_AFTER).map(|(at, _)| at);
    let opening = async move { open(&spec, limit).await };
    ctx.spawn(wrap_future(opening).map(move |result, actor: &mut A, ctx| {
        if actor.wire().attempt != attempt {
            return;
        }
        match result {
            Ok(opened) => opened_now(actor, ctx, opened, attempt),
            Err(failed) => actor.on_lost(failed.reason, ctx),
        }
    }));
}

fn opened_now<A: Connected>(actor: &mut A, ctx: &mut Context<A>, opened: Opened, attempt: u64) {
    let Opened { io, codec, connack, server, .. } = opened;
    let wire = actor.wire();
    wire.link = Some(Link::new(io.get_ref(), codec.clone()));
    wire.heard_at = Some(Instant::now());
    wire.home = Some((server, Instant::now()));
    let reading = wrap_stream::<_, A>(batches(io, codec));
    ctx.spawn(reading.map(move |item, actor, ctx| read(actor, ctx, item, attempt)).finish());
    watch(actor, ctx, attempt);
    actor.on_open(&connack, ctx);
}

fn read<A: Connected>(
    actor: &mut A,
    ctx: &mut Context<A>,
    batch: Result<Vec<Incoming>, Reason>,
    attempt: u64,
) {
    let wire = actor.wire();
    if wire.attempt != attempt || wire.link.is_none() {
        return;
    }
    wire.heard_at = Some(Instant::now());
    match batch {
        Err(reason) => lose(actor, ctx, reason),
        Ok(mut packets) => {
            // Nothing comes after it.
            let end = packets.pop_if(|last| matches!(last, Incoming::Disconnect(_)));
            actor.on_batch(packets, ctx);
            if let Some(Incoming::Disconnect(reason)) = end {
                lose(actor, ctx, reason);
            }
        }
    }
}

/// Ends the present connection for `reason`.
pub(crate) fn lose<A: Connected>(actor: &mut A, ctx: &mut Context<A>, reason: Reason) {
    actor.wire().link = None;
    actor.on_lost(reason, ctx);
}

/// Pings, and gives the connection up after 1.5 × keep-alive without a packet.
fn watch<A: Connected>(_: &mut A, ctx: &mut Context<A>, attempt: u64) {
    ctx.run_later(PING_PERIOD, move |actor, ctx| {
        let wire = actor.wire();
        if wire.attempt != attempt {
            return;
        }
        let silent = wire.heard_at.map_or(Duration::ZERO, |at| at.elapsed());
        let Some(link) = &wire.link else { return };
        if silent > KEEP_ALIVE * 3 / 2 {
            return lose(actor, ctx, ReasonWord::KeepAliveTimeout.into());
        }
        if let Err(reason) = link.ping() {
            return lose(actor, ctx, reason);
        }
        watch(actor, ctx, attempt);
    });
}

/// Packets that one step takes at most, so that the other actors of the thread get their turns.
const BATCH_PACKETS_MAX: usize = 1_024;

/// Everything that arrives, and at the end why it ended.
pub(crate) fn packets(
    io: IoBoxed,
    codec: Rc<Codec>,
) -> impl futures_util::Stream<Item = Result<Incoming, Reason>> {
    stream::unfold(Some((io, codec)), |state| async move {
        let (io, codec) = state?;
        match receive(&io, &codec).await {
            Ok(packet) => Some((Ok(packet), Some((io, codec)))),
            Err(reason) => Some((Err(reason), None)),
        }
    })
}

/// The same, with everything that was read together in one batch.
fn batches(
    io: IoBoxed,
    codec: Rc<Codec>,
) -> impl futures_util::Stream<Item = Result<Vec<Incoming>, Reason>> {
    stream::unfold((Some((io, codec)), None), |(state, failed)| async move {
        if let Some(reason) = failed {
            return Some((Err(reason), (None, None)));
        }
        let (io, codec) = state?;
        let mut batch = match receive(&io, &codec).await {
            Ok(packet) => vec![packet],
            Err(reason) => return Some((Err(reason), (None, None))),
        };
        while batch.len() < BATCH_PACKETS_MAX {
            match io.decode(&*codec) {
                Ok(Some(item)) => batch.push(incoming(item)),
                Ok(None) => break,
                Err(error) => {
                    // After what came before it.
                    return Some((Ok(batch), (Some((io, codec)), Some(not_mqtt(&error)))));
                }
            }
        }
        Some((Ok(batch), (Some((io, codec)), None)))
    })
}

async fn receive(io: &IoBoxed, codec: &Codec) -> Result<Incoming, Reason> {
    match io.recv(codec).await {
        Ok(Some(item)) => Ok(incoming(item)),
        Ok(None) => Err(ReasonWord::ConnectionLost.into()),
        Err(Either::Left(error)) => Err(not_mqtt(&error)),
        Err(Either::Right(error)) => Err(failure::broken(&error)),
    }
}

fn not_mqtt(error: &ntex_mqtt::error::DecodeError) -> Reason {
    Reason::with_detail(ReasonWord::ProtocolError, &format!("{error:?}"))
}
