//! QoS 1/2 messages without a lease (docs/guarantees.md): the view may miss a subscription made
//! elsewhere, so they are matched again when the lease is back, or after a second as
//! `cluster.minority` says. A node that has a majority and is only slow does not go by an old view: it
//! knows that there is a newer one.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::Message;

use super::Worker;
use crate::config::Minority;
use crate::ports::Outcome;

/// How long a message waits for the lease.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// How long it waits for a view that is known to be old.
const WAIT_BEHIND_MAX: Duration = Duration::from_secs(10);

/// A message that waits for the lease.
pub(super) struct AwaitingLease {
    message: Arc<Message>,
    lane: u64,
    ticket: u32,
    since: Instant,
    /// Other nodes get it only once the journal has the beginning of its QoS 2 flow.
    only_when_stored: bool,
}

/// What becomes of a message that has waited.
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
    /// Keeps an acknowledged message back while this node holds no lease; behind one that waits,
    /// the others wait too, so that the order stays.
    pub(super) fn wait_for_lease(
        &mut self,
        message: &Arc<Message>,
        lane: u64,
        ticket: u32,
    ) -> bool {
        if self.awaiting_lease.is_empty() && self.routes.has_lease() {
            return false;
        }
        self.awaiting_lease.push_back(AwaitingLease {
            message: message.clone(),
            lane,
            ticket,
            since: self.now,
            only_when_stored: self.outbox.only_when_stored,
        });
        true
    }

    /// Looks at the lease again.
    pub(super) fn recheck_lease(&mut self, now: Instant) {
        while let Some(first) = self.awaiting_lease.front() {
            let has_lease = self.routes.has_lease();
            let is_behind = !has_lease && self.routes.is_behind();
            let next = next(now - first.since, has_lease, is_behind, self.shared.config.minority);
            if next == Next::Wait {
                return;
            }
            let Some(AwaitingLease { message, lane, ticket, only_when_stored, .. }) =
                self.awaiting_lease.pop_front()
            else {
                return;
            };
            tracing::debug!(from = ?message.from, id = ?message.id, worker = self.id, has_lease, "the wait for the lease ended");
            if next == Next::Route {
                self.outbox.only_when_stored = only_when_stored;
                self.route_and_release(&message, lane, Some(ticket));
                self.outbox.only_when_stored = false;
            } else {
                self.release(ticket, Outcome::Refused(0x83));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_millis(999);

    #[test]
    fn without_a_majority_a_message_goes_as_the_configuration_says() {
        for (minority, then) in
            [(Minority::Available, Next::Route), (Minority::Strict, Next::Refuse)]
        {
            assert_eq!(next(SOON, true, false, minority), Next::Route);
            assert_eq!(next(SOON, false, false, minority), Next::Wait);
            assert_eq!(next(WAIT_MAX, false, false, minority), then);
        }
    }

    #[test]
    fn nothing_goes_by_a_view_that_is_known_to_be_old() {
        for minority in [Minority::Available, Minority::Strict] {
            assert_eq!(next(WAIT_MAX, false, true, minority), Next::Wait);
            assert_eq!(next(WAIT_BEHIND_MAX, false, true, minority), Next::Refuse);
        }
    }
}
