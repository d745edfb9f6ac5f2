//! Proposes a worker's commands to Raft, and handles the replies.

use std::sync::atomic::Ordering;

use futures_util::FutureExt as _;
use spanmq_state::{Command, Reply};
use tokio::sync::oneshot;

use super::context::WorkerCx;
use super::handlers::directory;
use super::mail::{HomeKey, Mail};
use super::outbox::CommandWaiter;
use super::partition::Partitions;
use super::retained;
use super::throttle::Charge;
use crate::ports::{Outcome, ProposeError};

/// What the caller must do after a command has its reply.
pub(super) enum FollowUp {
    /// Release the ticket of a retained message with the outcome of its write.
    Release(u32, Outcome),
    /// Stop tracking the will with this index.
    FinishWill(u32),
}

/// Queues a command for the end of the tick. One of a fenced home fails at once, and only then is
/// there a follow-up.
pub(super) fn propose(
    worker: &mut WorkerCx,
    homes: &mut Partitions,
    home: impl Into<Option<HomeKey>>,
    command: Command,
    waiter: CommandWaiter,
) -> Option<FollowUp> {
    if home.into().is_some_and(|it| homes.is_fenced(it)) {
        return on_reply(worker, homes, &waiter, Err(Some(&ProposeError::Stopping)));
    }
    worker.outbox.command(command, waiter);
    None
}

impl WorkerCx {
    /// Queues a command for the session directory, to be proposed at the end of the tick.
    pub(crate) fn ask_directory(
        &mut self,
        command: Command,
    ) -> oneshot::Receiver<Result<Reply, ProposeError>> {
        self.flusher.arm();
        self.outbox.claim(command)
    }

    /// Proposes the queued commands.
    #[inline]
    pub(super) fn send_commands(&mut self) {
        if self.outbox.has_commands() {
            for (commands, waiters) in self.outbox.take_proposals() {
                self.propose_commands(commands, waiters);
            }
        }
    }

    fn propose_commands(&self, commands: Vec<Command>, waiters: Vec<CommandWaiter>) {
        let may_defer = |it: &_| {
            matches!(it, CommandWaiter::Retained { may_defer: true, .. } | CommandWaiter::Later)
        };
        let mut replies = match waiters.iter().all(may_defer) {
            true => self.shared.ports.propose.propose_deferred(commands),
            false => self.shared.ports.propose.propose(commands),
        };
        // Poll the future once, so that the commands are submitted to Raft before this function
        // returns.
        let known = (&mut replies).now_or_never();
        let mailbox = self.mailbox().clone();
        tokio::task::spawn_local(async move {
            let replies = match known {
                Some(replies) => replies,
                None => replies.await,
            };
            mailbox.send(Mail::Task(Box::new(move |worker| worker.on_replies(&waiters, replies))));
        });
    }
}

pub(super) fn on_reply(
    worker: &mut WorkerCx,
    homes: &mut Partitions,
    waiter: &CommandWaiter,
    reply: Result<&Reply, Option<&ProposeError>>,
) -> Option<FollowUp> {
    match waiter {
        CommandWaiter::WillDate(home) if reply.is_err() => {
            homes.get(*home).into_iter().for_each(|it| it.cx.shared.wills.note_stale())
        }
        CommandWaiter::Nobody
        | CommandWaiter::Later
        | CommandWaiter::WillDate(_)
        | CommandWaiter::Shutdown { .. } => {}
        CommandWaiter::Subscriptions(charge, key) => {
            refund(worker, homes, *charge);
            if let Err(Some(error)) = reply
                && !matches!(error, ProposeError::TooLarge | ProposeError::Stopping)
            {
                homes.handle(worker, *key, directory::store_subscriptions_later);
            }
        }
        CommandWaiter::Retained { ticket, charge, id, is_local, is_deletion, .. } => {
            refund(worker, homes, *charge);
            worker.shared.retained_in_flight.fetch_sub(1, Ordering::SeqCst);
            if spanmq_trace::is_on() {
                spanmq_trace::tracer().followed(&id.0, retained::traced(reply, *is_deletion));
            }
            let outcome = retained::outcome(&worker.shared.metrics, *id, *is_local, reply);
            return ticket.map(|it| FollowUp::Release(it, outcome));
        }
        CommandWaiter::Will { index } => return Some(FollowUp::FinishWill(*index)),
    }
    None
}

fn refund(worker: &mut WorkerCx, homes: &mut Partitions, charge: Option<Charge>) {
    if let Some(charge) = charge {
        worker.proposed.refund(charge, homes.slot_mut(charge.key));
    }
}
