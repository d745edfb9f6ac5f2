//! Holds QoS 1/2 messages back while the node has no lease (docs/guarantees.md), because its routes
//! may miss a subscription made on another node. They are routed when the lease returns, or after one
//! second if no newer routes can exist. Otherwise they are refused after ten seconds.
//! `cluster.minority` overrides that, except on a node that knows that it lags.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::Message;

use super::{Admission, Router};
use crate::config::Minority;
use crate::ports::{NO_MAJORITY, Outcome, RoutesReader};
use crate::worker::context::WorkerCx;
use crate::worker::partition::Partitions;
use crate::worker::source::Source;
use crate::worker::ticket::HOME_LEFT;

/// How long a message waits for the lease.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a publish waits for the lease if this node's view of routes may be stale.
/// After that, the publish is refused.
const WAIT_STALE_MAX: Duration = Duration::from_secs(10);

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

/// How far this node can trust its routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Freshness {
    Leased,
    /// It has no lease, but no majority can have changed them.
    Unchanged,
    /// A majority may be running without this node.
    CutOff,
    /// Its log has changes that it has not applied.
    Behind,
}

impl Freshness {
    fn of(routes: &dyn RoutesReader) -> Self {
        if routes.has_lease() {
            Self::Leased
        } else if routes.is_behind() {
            Self::Behind
        } else if routes.is_cut_off() {
            Self::CutOff
        } else {
            Self::Unchanged
        }
    }
}

fn next(waited: Duration, routes: Freshness, minority: Minority) -> Next {
    let (limit, then) = match (routes, minority) {
        (Freshness::Leased, _) => return Next::Route,
        (Freshness::Behind, _) | (Freshness::CutOff, Minority::Auto) => {
            (WAIT_STALE_MAX, Next::Refuse)
        }
        (_, Minority::Strict) => (WAIT_MAX, Next::Refuse),
        (_, Minority::Auto | Minority::Available) => (WAIT_MAX, Next::Route),
    };
    if waited < limit { Next::Wait } else { then }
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
        let routes = Freshness::of(&*worker.routes);
        let next = next(waited, routes, worker.shared.config.minority);
        let first = self.lease_wait.waiting.pop_front_if(|_| next != Next::Wait)?;
        let AwaitingLease { message, source, .. } = &first;
        tracing::debug!(from = ?message.from, id = ?message.id, worker = worker.id, ?routes, "the wait for the lease ended");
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

    const MODES: [Minority; 3] = [Minority::Auto, Minority::Available, Minority::Strict];

    /// After how many seconds a message stops waiting in each mode, and what happens to it.
    fn ends(routes: Freshness) -> [(u64, Next); 3] {
        MODES.map(|minority| {
            let mut all = (0..).map(|it| (it, next(Duration::from_secs(it), routes, minority)));
            all.find(|(_, next)| *next != Next::Wait).unwrap()
        })
    }

    #[test]
    fn lease_ends_the_wait_at_once() {
        assert_eq!(ends(Freshness::Leased), [(0, Next::Route); 3]);
    }

    #[test]
    fn last_routes_are_used_if_no_majority_can_have_changed_them() {
        let expected = [(1, Next::Route), (1, Next::Route), (1, Next::Refuse)];
        assert_eq!(ends(Freshness::Unchanged), expected);
    }

    #[test]
    fn node_that_is_cut_off_refuses_after_ten_seconds_unless_overridden() {
        let expected = [(10, Next::Refuse), (1, Next::Route), (1, Next::Refuse)];
        assert_eq!(ends(Freshness::CutOff), expected);
    }

    #[test]
    fn messages_are_never_routed_with_a_known_stale_view() {
        assert_eq!(ends(Freshness::Behind), [(10, Next::Refuse); 3]);
    }
}
