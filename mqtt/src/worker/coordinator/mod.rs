//! The methods of [`Worker`]. They call its parts in the right order, and perform what those return.
//!
//! A step is here if it may end the tick, close a connection or complete a ticket of any owner,
//! because each of those involves several parts. So are the panic guards, which end a session.

mod announcements;
mod deliveries;
mod flush;
mod housekeeping;
mod lifecycle;
mod logins;
mod packets;
mod publish;
mod replies;

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::context::SlotCx;
use super::handlers::control;
use super::mail::{Mail, SlotKey};
use super::{Close, Worker, from_peer};

impl Worker {
    /// Runs a handler for a session, unless its slot has ended.
    #[inline]
    pub(crate) fn handle<R>(
        &mut self,
        key: SlotKey,
        handler: impl FnOnce(&mut SlotCx<'_>) -> R,
    ) -> Option<R> {
        self.homes.handle(&mut self.cx, key, handler)
    }

    /// Like [`Self::handle`], and closes the connection if the handler asks for that.
    fn handle_or_close(
        &mut self,
        key: SlotKey,
        handler: impl FnOnce(&mut SlotCx<'_>) -> Result<(), Close>,
    ) {
        if let Some(Err(close)) = self.handle(key, handler) {
            self.close(key, close);
        }
    }

    /// Runs `handle` for one session; a panic in it ends that session only (L11).
    pub(crate) fn guarded<R>(
        &mut self,
        key: SlotKey,
        handle: impl FnOnce(&mut Self) -> R,
    ) -> Option<R> {
        match catch_unwind(AssertUnwindSafe(|| handle(self))) {
            Ok(result) => Some(result),
            Err(_) => {
                self.cx.shared.metrics.closed_panic.inc();
                let client_id = self.homes.slot(key).map(|slot| slot.client.client_id.clone());
                tracing::error!(?client_id, "a connection ended by a panic");
                // The session's state may be inconsistent, so discard it.
                let _ = catch_unwind(AssertUnwindSafe(|| self.end_after_panic(key)));
                None
            }
        }
    }

    /// Runs work that belongs to no particular session. A panic is caught and counted, and the
    /// worker continues (L11).
    pub(super) fn catch_panic(&mut self, handle: impl FnOnce(&mut Self)) {
        if catch_unwind(AssertUnwindSafe(|| handle(self))).is_err() {
            self.cx.shared.metrics.closed_panic.inc();
            tracing::error!(worker = self.cx.id, "a panic was caught outside of any connection");
        }
    }

    pub(super) fn on_mail(&mut self, mail: Mail) {
        match mail {
            // Do nothing: `run` handles this mail, because the worker must not be borrowed while
            // the task is spawned.
            Mail::Spawn(_) => {}
            Mail::Deliver(batch) => self.on_deliveries(batch),
            Mail::Answers(answers) => {
                for (ticket, outcome) in answers {
                    self.release(ticket, outcome);
                }
            }
            Mail::Publish { home, messages, done } => self.publish_batch(home, messages, done),
            Mail::FromPeer { home, batch, done, unrouted } => {
                self.on_peer_batch(home, batch, done);
                self.cx.outbox.unrouted.push(unrouted);
            }
            Mail::DeliverAlone { home, message, pass, done } => {
                self.cx.mailbox().release(1, message.payload.len());
                let Some(partition) = self.homes.get_mut(home) else { return };
                from_peer::deliver_alone(&mut self.cx, partition, &message, pass, done);
                self.count_mail(1, message.payload.len());
            }
            Mail::External { tickets, outcomes } => self.on_external(&tickets, outcomes.as_ref()),
            Mail::Verdicts { connection, key, flows, verdicts } => {
                let answer =
                    |cx: &mut SlotCx<'_>| control::on_verdicts(cx, connection, flows, verdicts);
                self.guarded(key, |worker| worker.handle_or_close(key, answer));
            }
            Mail::Routes { home, batch, outcome } => self.on_routes(home, batch, outcome),
            Mail::Stored(home, stored) => self.on_stored(home, stored),
            Mail::Task(task) => task(self),
        }
    }
}
