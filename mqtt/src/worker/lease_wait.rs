//! Holds QoS 1/2 messages back while the node has no lease (docs/guarantees.md), because its routes
//! may miss a subscription made on another node. They are routed when the lease returns, or handled
//! after one second as `cluster.minority` specifies. A node that has a majority and merely lags
//! never routes with its stale view, because it knows that a newer one exists.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::Message;

use super::Worker;
use super::source::Source;
use super::ticket::HOME_LEFT;
use crate::config::Minority;
use crate::ports::{NO_MAJORITY, Outcome};

/// How long a message waits for the lease.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a publish waits for the lease if this node knows that its view of routes is stale.
/// After that, the publish is refused.
const WAIT_BEHIND_MAX: Duration = Duration::from_secs(10);

/// The messages of one worker that wait for the lease.
#[derive(Default)]
pub(super) struct LeaseWait {
    waiting: VecDeque<AwaitingLease>,
    /// The tick in which the lease was last found to be held.
    leased_at: Option<Instant>,
}

/// A message that waits for the lease.
struct AwaitingLease {
    message: Arc<Message>,
    source: Source,
    ticket: u32,
    since: Instant,
}

/// The action to take for a message that waits for the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Wait,
    Route,
    Refuse,
}

fn next(waited: Duration, has_lease: bool, is_behind: bool, minority: Minority) -> Next {
    match minority {
        _ if has_lease => Next::Route,
        _ if waited < WAIT_MAX || is_behind && waited < WAIT_BEHIND_MAX => Next::Wait,
        Minority::Available if !is_behind => Next::Route,
        _ => Next::Refuse,
    }
}

impl Worker {
    /// Queues a QoS 1/2 message if this node has no lease, or if earlier messages are still queued,
    /// to preserve order. Returns false if it may be routed now.
    pub(super) fn wait_for_lease(
        &mut self,
        message: &Arc<Message>,
        source: &Source,
        ticket: u32,
    ) -> bool {
        if self.abandon_if_fenced(source, ticket) {
            return true;
        }
        // Read the clock once for all messages that had arrived by `self.cx.now`. A lease at a later
        // time proves that the routes include every subscription that was acknowledged before them.
        if self.lease_wait.waiting.is_empty()
            && (self.lease_wait.leased_at == Some(self.cx.now) || self.cx.routes.has_lease())
        {
            self.lease_wait.leased_at = Some(self.cx.now);
            return false;
        }
        let (message, since) = (message.clone(), self.cx.now);
        self.lease_wait.waiting.push_back(AwaitingLease {
            message,
            source: *source,
            ticket,
            since,
        });
        true
    }

    /// Leaves a message without an answer if its home is fenced. The next primary gets it from its
    /// publisher, or from the directory if it is a will.
    fn abandon_if_fenced(&mut self, source: &Source, ticket: u32) -> bool {
        let is_fenced = source.home.is_some_and(|it| self.homes.is_fenced(it));
        if is_fenced {
            self.release(ticket, HOME_LEFT);
        }
        is_fenced
    }

    /// Routes or refuses the queued messages if the lease is back or their wait has timed out.
    pub(super) fn recheck_lease(&mut self, now: Instant) {
        while let Some(first) = self.lease_wait.waiting.front() {
            let has_lease = self.cx.routes.has_lease();
            let is_behind = !has_lease && self.cx.routes.is_behind();
            let next =
                next(now - first.since, has_lease, is_behind, self.cx.shared.config.minority);
            if next == Next::Wait {
                return;
            }
            let Some(AwaitingLease { message, source, ticket, .. }) =
                self.lease_wait.waiting.pop_front()
            else {
                return;
            };
            tracing::debug!(from = ?message.from, id = ?message.id, worker = self.cx.id, has_lease, "the wait for the lease ended");
            if self.abandon_if_fenced(&source, ticket) {
                continue;
            }
            if next == Next::Route {
                self.route_and_release(&message, &source, Some(ticket));
                self.count_held(message.payload.len());
            } else {
                self.release(ticket, Outcome::Refused(NO_MAJORITY));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_millis(999);

    #[test]
    fn publish_that_times_out_waiting_for_a_lease_is_routed_or_refused_as_configured() {
        for (minority, then) in
            [(Minority::Available, Next::Route), (Minority::Strict, Next::Refuse)]
        {
            assert_eq!(next(SOON, true, false, minority), Next::Route);
            assert_eq!(next(SOON, false, false, minority), Next::Wait);
            assert_eq!(next(WAIT_MAX, false, false, minority), then);
        }
    }

    #[test]
    fn messages_are_never_routed_with_a_known_stale_view() {
        for minority in [Minority::Available, Minority::Strict] {
            assert_eq!(next(WAIT_MAX, false, true, minority), Next::Wait);
            assert_eq!(next(WAIT_BEHIND_MAX, false, true, minority), Next::Refuse);
        }
    }
}
