//! Routes a message: matches it once against the node's routes, and adds it to a batch for each
//! destination.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use spanmq_queue::lane_of;
use spanmq_reason_code::ReasonCode;
use spanmq_session::Message;
use spanmq_state::{Epoch, Timing};
use spanmq_trace::Kind;

use super::handlers::answers;
use super::mail::HomeKey;
use super::outbox::CommandWaiter;
use super::source::Source;
use super::ticket::{HOME_LEFT, Matched, Owner};
use super::{Worker, trace};
use crate::ports::{
    BUSY, Done, HomeId, LinkForward, LinkOut, NO_MAJORITY, NO_SPACE, Outcome, Outcomes, UNCLAIMED,
};

impl Worker {
    /// Publishes one message. `owner` receives the outcome once all destinations have answered.
    /// `epoch` is that of the publisher's session, and matters only for a retained message.
    pub(crate) fn publish(
        &mut self,
        message: &Arc<Message>,
        epoch: Epoch,
        source: &Source,
        owner: Option<Owner>,
    ) {
        if super::retained_sync::is_initial(message) {
            return self.publish_initial(message, epoch, source, owner);
        }
        let ticket = owner.map(|owner| self.cx.tickets.open(owner));
        if spanmq_trace::is_on() {
            self.traced.received(message, ticket);
        }
        let links = &self.cx.shared.ports.link_out;
        if !message.properties.user.is_empty() && links.has_returned(message) {
            if spanmq_trace::is_on() {
                trace::message(message, Kind::Dropped, Some("looped"));
            }
            self.cx.shared.metrics.publishes_unmatched.inc();
            ticket.into_iter().for_each(|it| self.release(it, Outcome::NoSubscribers));
            return;
        }
        // Store a remote's retained message only if the link syncs retained messages. Otherwise
        // updates would stop arriving without subscribers, and the stored value would become stale.
        let should_store = || message.origin.link().is_none_or(|link| links.syncs_retained(link));
        if message.retain && should_store() && self.cx.shared.config.rules.retainer.keeps {
            self.keep_retained(message, epoch, source, ticket);
            if message.payload.is_empty() && self.cx.shared.config.rules.retainer.hides_clearing {
                if let Some(ticket) = ticket {
                    self.release(ticket, Outcome::NoSubscribers);
                }
                return;
            }
        }
        if let Some(ticket) = ticket
            && self.wait_for_lease(message, source, ticket)
        {
            return;
        }
        self.route_and_release(message, source, ticket);
    }

    pub(super) fn route_and_release(
        &mut self,
        message: &Arc<Message>,
        source: &Source,
        ticket: Option<u32>,
    ) {
        // If the journal lacks the ID of this QoS 2 message, a retry after a failover would get a
        // new one, and subscribers could not recognise it.
        if source.is_gated
            && source.publisher.and_then(|key| self.homes.slot(key)).is_some_and(|it| it.unsaved)
        {
            return ticket.into_iter().for_each(|it| self.release(it, Outcome::Refused(BUSY)));
        }
        if message.retain && message.id.is_backdated() && self.cx.is_too_late(message) {
            return ticket
                .into_iter()
                .for_each(|it| self.release(it, Outcome::Refused(NO_MAJORITY)));
        }
        let met = self.route(message, source, ticket);
        if let Some(ticket) = ticket {
            self.release(ticket, met.outcome());
        }
        if met == Matched::Nobody {
            self.cx.shared.metrics.publishes_unmatched.inc();
            if spanmq_trace::is_on() {
                trace::message(message, Kind::NoSubscriber, None);
            }
        }
        // Wills, events and API messages can come in bursts. `on_packets` counts those of clients.
        if source.publisher.is_none() {
            self.count_held(message.payload.len());
        }
    }

    /// Routes the message to all local subscribers, shared groups, peers and links.
    fn route(&mut self, message: &Arc<Message>, source: &Source, ticket: Option<u32>) -> Matched {
        let mut targets = self.cx.scratch.targets.take().unwrap_or_default();
        let known = self.cx.routes.targets(&message.topic, &mut targets);
        if !known {
            self.cx.tickets.refuse(ticket, ReasonCode::UNSPECIFIED_ERROR);
        }
        let mut met = Matched::of(self.route_near(message, &mut targets.nodes, source, ticket));
        let source =
            &Source { is_fanned_out: targets.nodes.len() + targets.groups.len() > 1, ..*source };
        if !targets.groups.is_empty() {
            met = met.max(self.route_groups(message, &targets.groups, source, ticket));
        }
        for home in &targets.nodes {
            met = met.max(self.send_to_home((*home, None), message, source, ticket));
        }
        let links = &*self.cx.shared.ports.link_out;
        links.choose(&message.topic, &mut *self.cx.routes, &mut targets.links);
        if !targets.links.is_empty() && may_cross(message, links) {
            met = Matched::Taken;
            self.cx.tickets.hold(ticket);
            let links = targets.links.drain(..).collect();
            self.cx
                .outbox
                .link(LinkForward { message: message.clone(), links, lane: source.lane }, ticket);
        }
        self.cx.scratch.targets = Some(targets);
        met
    }

    /// The home whose own view of its subscribers is used besides the replicated routes, which may lag
    /// or be withheld: the source's, or else the one that this node has served for the longest time.
    pub(super) fn near(&self, source: &Source) -> Option<HomeKey> {
        source.home.or_else(|| self.local.first())
    }

    /// Routes the message to the non-shared subscriptions of its own home, and removes that from `homes`.
    /// Without one, adds the [near](Self::near) home if it has such subscriptions.
    fn route_near(
        &mut self,
        message: &Arc<Message>,
        homes: &mut Vec<HomeId>,
        source: &Source,
        ticket: Option<u32>,
    ) -> bool {
        let Some(near) = self.near(source).and_then(|it| self.homes.get_mut(it)) else {
            return false;
        };
        let id = near.cx.id;
        if source.home.is_some() {
            homes.retain(|it| *it != id);
            return near.route(&mut self.cx, message, ticket);
        }
        if !homes.contains(&id) && near.cx.view.workers(&message.topic) != 0 {
            homes.push(id);
        }
        false
    }

    /// Records one destination's outcome, and notifies the ticket's owner after the last one.
    pub(crate) fn release(&mut self, ticket: u32, outcome: Outcome) {
        let Some((owner, outcome)) = self.cx.tickets.release(ticket, outcome) else { return };
        self.traced.end(ticket, outcome);
        match owner {
            Owner::Nobody => {}
            Owner::Flow { .. } if outcome == HOME_LEFT => {}
            Owner::Flow { key, flow } => {
                _ = self.handle(key, |cx| answers::answer_flow(cx, flow, outcome))
            }
            Owner::Worker(address) => {
                self.cx.outbox.answer(address.worker, address.ticket, outcome)
            }
            Owner::Batch { batch, index, .. } => {
                self.cx.tickets.answer_batch(batch, index as usize, outcome)
            }
            Owner::Direct { index } => {
                if let Some(ticket) = self.local.confirm(index) {
                    self.release(ticket, outcome);
                }
            }
            Owner::GroupDispatch { index } => self.on_dispatched(index, outcome),
            Owner::Redelivery { home, index } => self.on_redelivered(home, index, outcome),
            Owner::Leftover { home } => self.on_leftover_routed(home, outcome),
            Owner::Will { index } => self.on_will_published(index, outcome),
        }
    }

    /// Publishes a batch from another component of this node.
    pub(super) fn publish_batch(
        &mut self,
        home: Option<HomeKey>,
        messages: Vec<Arc<Message>>,
        done: Done<Outcomes>,
    ) {
        let bytes = messages.iter().map(|message| message.payload.len()).sum();
        self.cx.mailbox().release(messages.len(), bytes);
        let batch = self.cx.tickets.open_batch(messages.len(), done);
        for (index, message) in messages.iter().enumerate() {
            let index = u32::try_from(index).unwrap_or(u32::MAX);
            let source = Source::new(home, lane_of(&message.from));
            let owner = Owner::Batch { batch, index, is_publisher: true };
            let dated = message.retain.then(|| self.cx.date_relayed(message)).flatten();
            self.publish(dated.as_ref().unwrap_or(message), UNCLAIMED, &source, Some(owner));
        }
        self.cx.tickets.close_batch(batch);
    }

    /// Proposes the message through Raft as its topic's retained message. The publisher's
    /// acknowledgement also waits for this write.
    fn keep_retained(
        &mut self,
        message: &Arc<Message>,
        epoch: Epoch,
        source: &Source,
        ticket: Option<u32>,
    ) {
        let (rules, stamp) =
            (self.cx.shared.config.rules.retainer, self.cx.stamp_of(message, epoch));
        match super::retained::command(message, stamp, self.cx.now, &self.cx.limits, rules) {
            Ok(_) if !self.has_space_to_retain(message, source) => {
                self.cx.tickets.refuse(ticket, NO_SPACE)
            }
            Ok(command) => {
                self.cx.tickets.hold(ticket);
                self.cx.shared.retained_in_flight.fetch_add(1, Ordering::SeqCst);
                let charge = source.publisher.and_then(|key| {
                    self.cx.proposed.charge(key, self.homes.slot_mut(key)?, message.weight())
                });
                let (id, is_local) = (message.id, message.origin.link().is_none());
                let may_defer = ticket.is_none() && stamp.1 == Timing::Prompt && !id.is_will();
                let waiter = CommandWaiter::Retained { ticket, charge, id, is_local, may_defer };
                self.propose(source.home, command, waiter);
            }
            Err(code) => {
                self.cx.shared.metrics.retained_refused.inc();
                self.cx.tickets.refuse(ticket, code);
            }
        }
    }
}

/// Whether a message may be sent over links. One that arrived over a link may only if that link
/// allows transit (docs/ARCHITECTURE.md).
fn may_cross(message: &Message, links: &dyn LinkOut) -> bool {
    #[cfg(feature = "mutants")]
    fail::fail_point!("mutant::forwarded-again", |_| true);
    // Never forward `$SYS/brokers/` messages, such as client events, even if a remote subscribes.
    message.origin.link().is_none_or(|link| links.is_transit(link))
        && !message.topic.starts_with("$SYS/brokers/")
}
