//! Timers for the deadlines of an actor's state machine.
//!
//! Timers are never cancelled: actix removes a cancelled future with a linear scan, and an actor
//! that cancels one in the tick in which it terminates never stops (actix 0.13.5 loops in
//! `ContextFut::poll`). An obsolete timer only causes a tick, which the state machine ignores.

use std::collections::BTreeSet;
use std::time::Instant;

use actix::{Actor, AsyncContext, Context};

/// The deadlines of the timers that are currently running.
#[derive(Debug, Default)]
pub(crate) struct Timers(BTreeSet<Instant>);

/// An actor whose state machine has deadlines.
pub(crate) trait Timed: Actor<Context = Context<Self>> {
    fn timers(&mut self) -> &mut Timers;

    /// Called when a timer fires. The timer's deadline may be obsolete.
    fn tick(&mut self, ctx: &mut Context<Self>);
}

/// Starts a timer for `deadline`, unless a running timer fires at or before it.
pub(crate) fn arm<A: Timed>(actor: &mut A, ctx: &mut Context<A>, deadline: Option<Instant>) {
    let Some(deadline) = deadline else { return };
    let timers = actor.timers();
    if timers.0.first().is_some_and(|earliest| *earliest <= deadline) {
        return;
    }
    timers.0.insert(deadline);
    let delay = deadline.saturating_duration_since(Instant::now());
    ctx.run_later(delay, move |actor, ctx| {
        actor.timers().0.remove(&deadline);
        actor.tick(ctx);
    });
}
