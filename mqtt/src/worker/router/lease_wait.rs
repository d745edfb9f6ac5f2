//! Holds QoS 1/2 messages back while the node has no lease (docs/guarantees.md), because its routes
//! may miss a subscription made on another node. They are routed when the lease returns, or handled
//! after one second as `cluster.minority` specifies. A node that has a majority and merely lags
//! never routes with its stale view, because it knows that a newer one exists.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::Message;

use super::{Admission, Router};
use crate::config::Minority;
use crate::ports::{NO_MAJORITY, Outcome};
use crate::worker::context::WorkerCx;
use crate::worker::partition::Partitions;
use crate::worker::source::Source;
use crate::worker::ticket::HOME_LEFT;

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
pub(crate) struct AwaitingLease {
    pub(crate) message: Arc<Message>,
    pub(crate) source: Source,
    pub(crate) ticket: u32,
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

impl LeaseWait {
    /// Queues a QoS 1/2 message if this node has no lease, or if earlier messages are still queued,
    /// to preserve order.
    #[inline]
    pub(super) fn admit(
        &mut self,
        worker: &mut WorkerCx,
        homes: &Partitions,
        message: &Arc<Message>,
        source: &Source,
        ticket: u32,
    ) -> Admission {
        if is_abandoned(homes, source) {
            return Admission::End(HOME_LEFT);
        }
        // Read the clock once for all messages that had arrived by `worker.now`. A lease at a later
        // time proves that the routes include every subscription that was acknowledged before them.
        if self.waiting.is_empty()
            && (self.leased_at == Some(worker.now) || worker.routes.has_lease())
        {
            self.leased_at = Some(worker.now);
            return Admission::Route;
        }
        let (message, since) = (message.clone(), worker.now);
        self.waiting.push_back(AwaitingLease { message, source: *source, ticket, since });
        Admission::Wait
    }
}

impl Router {
    /// Takes the oldest queued message if the lease is back or its wait has timed out. It comes with
    /// the outcome for its ticket if it must not be routed.
    pub(crate) fn next_after_lease(
        &mut self,
        worker: &mut WorkerCx,
        homes: &Partitions,
        now: Instant,
    ) -> Option<(AwaitingLease, Option<Outcome>)> {
        let waited = now - self.lease_wait.waiting.front()?.since;
        let has_lease = worker.routes.has_lease();
        let is_behind = !has_lease && worker.routes.is_behind();
        let next = next(waited, has_lease, is_behind, worker.shared.config.minority);
        let first = self.lease_wait.waiting.pop_front_if(|_| next != Next::Wait)?;
        let AwaitingLease { message, source, .. } = &first;
        tracing::debug!(from = ?message.from, id = ?message.id, worker = worker.id, has_lease, "the wait for the lease ended");
        let refusal = match next {
            _ if is_abandoned(homes, source) => Some(HOME_LEFT),
            Next::Route => None,
            Next::Wait | Next::Refuse => Some(Outcome::Refused(NO_MAJORITY)),
        };
        Some((first, refusal))
    }
}

/// Whether a message gets no answer, because its home is fenced. The next primary gets it from its
/// publisher, or from the directory if it is a will.
#[inline]
fn is_abandoned(homes: &Partitions, source: &Source) -> bool {
    source.home.is_some_and(|it| homes.is_fenced(it))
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
