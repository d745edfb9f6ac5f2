//! Routes a message: matches it once against the node's routes, and adds it to a batch for each
//! destination.
//!
//! The router completes only the tickets that it has opened itself. The caller keeps the message's
//! own ticket open, and releases it with the outcome that the router returns.

mod group_delivery;
mod lease_wait;
mod local_homes;
mod redelivery;
pub(super) mod retained_sync;
mod stranded;
mod to_homes;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use spanmq_reason_code::ReasonCode;
use spanmq_session::Message;
use spanmq_state::{Epoch, Timing};
use spanmq_trace::{Cause, Kind};

use self::group_delivery::GroupRouter;
use self::lease_wait::LeaseWait;
use self::local_homes::LocalHomes;
use self::to_homes::RouteCx;
use super::context::WorkerCx;
use super::outbox::CommandWaiter;
use super::partition::Partitions;
use super::proposals::{self, FollowUp};
use super::shared::Shared;
use super::source::Source;
use super::ticket::Matched;
use super::{disk_space, retained, trace};
use crate::ports::{BUSY, LinkForward, LinkOut, NO_MAJORITY, NO_SPACE, NOT_RETAINED, Outcome};

pub(super) use local_homes::Question;
pub(super) use to_homes::Waited;

/// The state with which one worker chooses the destinations of its messages.
pub(crate) struct Router {
    local: LocalHomes,
    groups: GroupRouter,
    lease_wait: LeaseWait,
}

/// What happens next to a published message.
pub(super) enum Admission {
    /// It is routed now.
    Route,
    /// It waits for the lease, until [`Router::next_after_lease`] returns it.
    Wait,
    /// It is not routed, and its ticket gets this outcome.
    End(Outcome),
}

impl Router {
    pub(super) fn new(shared: &Shared) -> Self {
        Self {
            local: LocalHomes::default(),
            groups: GroupRouter::new(shared.balancers.clone()),
            lease_wait: LeaseWait::default(),
        }
    }

    /// Stores a published message if it is retained, and decides whether it is routed.
    #[inline]
    pub(super) fn admit(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        (message, epoch): (&Arc<Message>, Epoch),
        source: &Source,
        ticket: Option<u32>,
    ) -> Admission {
        let links = &worker.shared.ports.link_out;
        if !message.properties.user.is_empty() && links.has_returned(message) {
            trace::message(message, Kind::Dropped, Some(Cause::Looped));
            worker.shared.metrics.publishes_unmatched.inc();
            return Admission::End(Outcome::NoSubscribers);
        }
        if message.retain
            && let Some(is_awaited) = retained::storing(&worker.shared, message)
        {
            self.keep_retained(
                worker,
                homes,
                (message, epoch),
                source,
                ticket.filter(|_| is_awaited),
            );
            if message.payload.is_empty() && worker.shared.config.rules.retainer.hides_clearing {
                trace::message(message, Kind::NotSent, Some(Cause::ClearHidden));
                return Admission::End(Outcome::NoSubscribers);
            }
        } else if message.retain && spanmq_trace::is_on() {
            let keeps = worker.shared.config.rules.retainer.keeps;
            let cause = if keeps { Cause::NotSynced } else { Cause::RetainerOff };
            trace::message(message, Kind::NotRetained, Some(cause));
        }
        match ticket {
            Some(ticket) => self.lease_wait.admit(worker, homes, message, source, ticket),
            None => Admission::Route,
        }
    }

    /// Routes the message to all local subscribers, shared groups, peers and links.
    ///
    /// # Errors
    /// The code with which the message is refused instead.
    #[inline]
    pub(super) fn route(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        message: &Arc<Message>,
        source: &Source,
        ticket: Option<u32>,
    ) -> Result<Matched, ReasonCode> {
        // If the journal lacks the ID of this QoS 2 message, a retry after a failover would get a
        // new one, and subscribers could not recognise it.
        if source.is_gated
            && source.publisher.and_then(|key| homes.slot(key)).is_some_and(|it| it.unsaved)
        {
            return Err(BUSY);
        }
        if message.retain
            && message.id.is_backdated()
            && !source.is_late
            && worker.is_too_late(message)
        {
            trace::message(message, Kind::NotSent, Some(Cause::Superseded));
            return Err(NO_MAJORITY);
        }
        let mut targets = worker.scratch.targets.take().unwrap_or_default();
        let known = worker.routes.targets(&message.topic, &mut targets);
        if !known {
            worker.tickets.refuse(ticket, ReasonCode::UNSPECIFIED_ERROR);
        }
        let cx = &mut RouteCx { worker, homes, local: &mut self.local };
        let mut met = Matched::of(cx.route_near(message, &mut targets.nodes, source, ticket));
        let source =
            &Source { is_fanned_out: targets.nodes.len() + targets.groups.len() > 1, ..*source };
        if !targets.groups.is_empty() {
            met = met.max(self.groups.route_groups(cx, message, &targets.groups, source, ticket));
        }
        for home in &targets.nodes {
            met = met.max(cx.send_to_home((*home, None), message, source, ticket));
        }
        let links = &*worker.shared.ports.link_out;
        if message.retain {
            targets.widen_for_retained();
        }
        links.choose(message, &mut *worker.routes, &mut targets.links);
        if spanmq_trace::is_on() {
            trace::skipped_links(message, (links, &targets.links), may_forward(message, links));
        }
        if !targets.links.is_empty() && may_forward(message, links) {
            met = Matched::Taken;
            worker.tickets.hold(ticket);
            let links = targets.links.drain(..).collect();
            let forward = LinkForward { message: message.clone(), links, lane: source.lane };
            worker.outbox.link(forward, ticket);
        }
        worker.scratch.targets = Some(targets);
        Ok(met)
    }

    /// Proposes the message through Raft as its topic's retained message. The `ticket`
    /// also waits for this write.
    fn keep_retained(
        &self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        (message, epoch): (&Arc<Message>, Epoch),
        source: &Source,
        ticket: Option<u32>,
    ) {
        let (rules, stamp) = (worker.shared.config.rules.retainer, worker.stamp_of(message, epoch));
        let near = self.local.near(source).and_then(|it| homes.get(it)).map(|it| &*it.cx.shared);
        match retained::command(message, stamp, worker.now, &worker.limits, rules) {
            Ok(_) if retained::lacks_memory(&worker.shared, message) => {
                worker.shared.metrics.retained_refused.inc();
                trace::message(message, Kind::NotRetained, Some(Cause::RetainedFull));
                worker.tickets.refuse(ticket, NOT_RETAINED)
            }
            Ok(_) if !disk_space::may_retain(&worker.shared, near, message) => {
                trace::message(message, Kind::NotRetained, Some(Cause::DiskFull));
                worker.tickets.refuse(ticket, NO_SPACE)
            }
            Ok(command) => {
                worker.tickets.hold(ticket);
                worker.shared.retained_in_flight.fetch_add(1, Ordering::SeqCst);
                let charge = source.publisher.and_then(|key| {
                    worker.proposed.charge(key, homes.slot_mut(key)?, message.weight())
                });
                let (id, is_local) = (message.id, message.origin.link().is_none());
                let is_in_time = matches!(stamp.1, Timing::Prompt | Timing::Remote);
                let may_defer = ticket.is_none() && is_in_time && !id.is_will();
                let is_deletion = message.payload.is_empty();
                let waiter = CommandWaiter::Retained {
                    ticket,
                    charge,
                    id,
                    is_local,
                    is_deletion,
                    may_defer,
                };
                let failed = proposals::propose(worker, homes, source.home, command, waiter);
                if let Some(FollowUp::Release(ticket, outcome)) = failed {
                    worker.tickets.record(ticket, outcome);
                }
            }
            Err(code) => {
                worker.shared.metrics.retained_refused.inc();
                trace::message(message, Kind::NotRetained, Some(Cause::RetainedTooLarge));
                worker.tickets.refuse(ticket, code);
            }
        }
    }
}

/// Whether a message may be sent over links. One that arrived over a link may only if that link
/// allows transit (docs/ARCHITECTURE.md).
fn may_forward(message: &Message, links: &dyn LinkOut) -> bool {
    #[cfg(feature = "mutants")]
    fail::fail_point!("mutant::forwarded-again", |_| true);
    message.origin.link().is_none_or(|link| links.is_transit(link))
}
