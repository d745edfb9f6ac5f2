//! Performs the checks of the remote's half that a forwarding connection asks for (W-37).

use std::num::NonZeroU16;

use actix::Context;
use futures_util::stream;
use spanmq_link_protocol::forward::{Check, Event, PING_REFUSED, Verdict};
use spanmq_link_protocol::reason::ReasonWord;

use super::ForwardActor;
use crate::client::{self, Packet, Task};
use crate::half_check::{self, CheckHandshake};

/// A check that has no verdict yet.
pub(super) enum Running {
    Ping(NonZeroU16),
    Handshake(Box<CheckHandshake>),
    /// A second connection, or the wait for the incarnation. Dropping the task aborts it.
    Task {
        _task: Task,
    },
}

impl ForwardActor {
    pub(super) fn start_check(&mut self, check: Check, ctx: &mut Context<Self>) {
        let Some(connection) = self.wire.connection.clone() else { return };
        let (context, number) = (self.outlet.context.clone(), self.outlet.number);
        let id = client::free_id(&mut self.next_id, |id| self.waiting.contains_key(id));
        self.check = Some(match check {
            Check::Ping => {
                connection.forward(&self.topic, Some(id), &[]);
                Running::Ping(id)
            }
            Check::Handshake => {
                let saved =
                    async move { context.common.incarnations.current(&context.link.name).await };
                let begin = move |incarnation, actor: &mut Self, _: &mut _| {
                    let context = &actor.outlet.context;
                    let handshake =
                        CheckHandshake::begin(context, &connection, (number, id), incarnation);
                    actor.check = Some(Running::Handshake(Box::new(handshake)));
                };
                Running::Task { _task: Task::of(stream::once(saved), ctx, begin) }
            }
            Check::SecondConnection => {
                let (position, peer) = connection.peer;
                let verdict = stream::once(half_check::check(context, position, peer));
                let done = |verdict, actor: &mut Self, ctx: &mut _| actor.checked(verdict, ctx);
                Running::Task { _task: Task::of(verdict, ctx, done) }
            }
        });
    }

    /// Offers a packet to the running check, and returns the verdict if the packet completes it.
    pub(super) fn verdict(&mut self, packet: &Packet) -> Option<Verdict> {
        let connection = self.wire.connection.as_ref()?;
        match (self.check.as_mut()?, packet) {
            (Running::Ping(ping), Packet::PubAck { id, code, .. }) if id == ping => {
                Some(match *code {
                    PING_REFUSED => Verdict::Refused,
                    code if code.is_failure() => Verdict::Denied(ReasonWord::from_ack(code).into()),
                    _ => Verdict::Works,
                })
            }
            (Running::Handshake(it), _) => it.receive(&self.outlet.context, connection, packet),
            _ => None,
        }
    }

    pub(super) fn checked(&mut self, verdict: Verdict, ctx: &mut Context<Self>) {
        self.check = None;
        self.outlet.context.state.remote_half.note_check(&verdict);
        self.step(Event::Checked(verdict), ctx);
    }

    /// Tells the state machine if the replication actor has a new result.
    pub(super) fn follow_replication(&mut self, ctx: &mut Context<Self>) {
        let (results, actor) = self.outlet.context.state.remote_half.replication();
        if std::mem::replace(&mut self.replication_results, results) != results {
            self.step(Event::Replication(actor), ctx);
        }
    }
}
