//! Routes a message: matches it once against the node's routes, and adds it to a batch for each
//! destination.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use spanmq_queue::lane_of;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{FlowId, Message, PublishAnswer, QoS};
use spanmq_state::{Epoch, Timing};
use spanmq_topic::SharedFilter;
use spanmq_trace::Kind;

use super::mail::HomeKey;
use super::mail::{Delivery, SlotKey, TicketAddress};
use super::outbox::CommandWaiter;
use super::slot::{PendingAck, ReadyAck};
use super::source::Source;
use super::ticket::HOME_LEFT;
use super::ticket::{Matched, Owner};
use super::{Worker, trace, v3_refusal};
use crate::codec::kind;
use crate::ports::HomeId;
use crate::ports::{
    BUSY, Done, LinkForward, LinkOut, NO_MAJORITY, NO_SPACE, Outcome, Outcomes, UNCLAIMED,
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
        let ticket = owner.map(|owner| self.tickets.open(owner));
        if spanmq_trace::is_on() {
            self.trace_received(message, ticket);
        }
        let links = &self.shared.ports.link_out;
        if !message.properties.user.is_empty() && links.has_returned(message) {
            if spanmq_trace::is_on() {
                trace::message(message, Kind::Dropped, Some("looped"));
            }
            self.shared.metrics.publishes_unmatched.inc();
            ticket.into_iter().for_each(|it| self.release(it, Outcome::NoSubscribers));
            return;
        }
        // Store a remote's retained message only if the link syncs retained messages. Otherwise
        // updates would stop arriving without subscribers, and the stored value would become stale.
        let should_store = || message.origin.link().is_none_or(|link| links.syncs_retained(link));
        if message.retain && should_store() && self.shared.config.rules.retainer.keeps {
            self.keep_retained(message, epoch, source, ticket);
            if message.payload.is_empty() && self.shared.config.rules.retainer.hides_clearing {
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
        if message.retain && message.id.is_backdated() && self.is_too_late(message) {
            return ticket
                .into_iter()
                .for_each(|it| self.release(it, Outcome::Refused(NO_MAJORITY)));
        }
        let met = self.route(message, source, ticket);
        if let Some(ticket) = ticket {
            self.release(ticket, met.outcome());
        }
        if met == Matched::Nobody {
            self.shared.metrics.publishes_unmatched.inc();
            if spanmq_trace::is_on() {
                trace::message(message, Kind::NoSubscriber, None);
            }
        }
    }

    /// Routes the message to all local subscribers, shared groups, peers and links.
    fn route(&mut self, message: &Arc<Message>, source: &Source, ticket: Option<u32>) -> Matched {
        let mut targets = self.scratch.targets.take().unwrap_or_default();
        let known = self.routes.targets(&message.topic, &mut targets);
        if !known && let Some(ticket) = ticket {
            self.tickets.hold(ticket);
            self.release(ticket, Outcome::Refused(ReasonCode::UNSPECIFIED_ERROR));
        }
        let source =
            &Source { is_fanned_out: targets.nodes.len() + targets.groups.len() > 1, ..*source };
        let mut met = Matched::of(self.route_near(message, &mut targets.nodes, source, ticket));
        if !targets.groups.is_empty() {
            met = met.max(self.route_groups(message, &targets.groups, source, ticket));
        }
        for home in &targets.nodes {
            met = met.max(self.send_to_home((*home, None), message, source, ticket));
        }
        let links = &*self.shared.ports.link_out;
        links.choose(&message.topic, &mut *self.routes, &mut targets.links);
        if !targets.links.is_empty() && may_cross(message, links) {
            met = Matched::Taken;
            self.tickets.hold(ticket);
            let links = targets.links.drain(..).collect();
            self.outbox
                .link(LinkForward { message: message.clone(), links, lane: source.lane }, ticket);
        }
        self.scratch.targets = Some(targets);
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
        let (key, id) = (near.key, near.id);
        if source.home.is_some() {
            homes.retain(|it| *it != id);
            return self.route_in(key, message, ticket);
        }
        if !homes.contains(&id) && near.view.workers(&message.topic) != 0 {
            homes.push(id);
        }
        false
    }

    /// Routes the message to a home's non-shared subscribers on all workers.
    pub(super) fn route_in(
        &mut self,
        home: HomeKey,
        message: &Arc<Message>,
        ticket: Option<u32>,
    ) -> bool {
        let workers = self.workers_for(home, &message.topic);
        self.route_to_workers((home, workers), message, ticket)
    }

    /// Bit mask of the workers that may have non-shared subscriptions that match `topic`.
    pub(super) fn workers_for(&mut self, home: HomeKey, topic: &str) -> u64 {
        if self.shared.workers.len() == 1 {
            return 1 << self.id;
        }
        self.homes.get_mut(home).map_or(0, |it| it.view.workers(topic))
    }

    pub(super) fn route_to_workers(
        &mut self,
        (home, workers): (HomeKey, u64),
        message: &Arc<Message>,
        ticket: Option<u32>,
    ) -> bool {
        let own = 1u64 << self.id;
        let mut matched = false;
        if workers & own != 0 {
            matched |= self.deliver_plain(home, message, ticket);
        }
        let mut others = workers & !own;
        while others != 0 {
            let worker = others.trailing_zeros() as u16;
            others &= others - 1;
            matched = true;
            self.deliver_to((worker, home), message, None, ticket);
        }
        matched
    }

    /// Sends a message to a home's sessions on another worker. `group` is the shared group that it is
    /// for, with the bit mask of the workers whose members have not accepted it.
    pub(super) fn deliver_to(
        &mut self,
        (worker, home): (u16, HomeKey),
        message: &Arc<Message>,
        group: Option<(Arc<SharedFilter>, u64)>,
        ticket: Option<u32>,
    ) {
        self.tickets.hold(ticket);
        let ticket = ticket.map(|ticket| TicketAddress { worker: self.id, ticket });
        let (group, passed) = group.map_or((None, 0), |(group, passed)| (Some(group), passed));
        self.outbox.deliver(
            worker,
            Delivery { home, message: message.clone(), group, passed, ticket, rest: None },
        );
    }

    /// Records one destination's outcome, and notifies the ticket's owner after the last one.
    pub(crate) fn release(&mut self, ticket: u32, outcome: Outcome) {
        let Some((owner, outcome)) = self.tickets.release(ticket, outcome) else { return };
        if !self.traced_tickets.is_empty() {
            self.trace_outcome(ticket, outcome);
        }
        match owner {
            Owner::Flow { .. } if outcome == HOME_LEFT => {}
            Owner::Flow { key, flow } => self.answer_flow(key, flow, outcome),
            Owner::Worker(address) => self.outbox.answer(address.worker, address.ticket, outcome),
            Owner::Batch { batch, index, .. } => {
                self.tickets.answer_batch(batch, index as usize, outcome)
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

    /// Acknowledges or refuses a QoS 1/2 publish from a client of this worker.
    pub(super) fn answer_flow(
        &mut self,
        key: SlotKey,
        flow: spanmq_session::FlowId,
        outcome: Outcome,
    ) {
        let Some(slot) = self.homes.slot_mut(key) else { return };
        let mut ops = std::mem::take(&mut self.scratch.ops);
        let is_v5 = slot.conn.as_ref().is_some_and(|conn| conn.version().is_v5());
        let can_report = is_v5 || v3_refusal::is_answered(outcome);
        let mut is_v3_refusal = false;
        let (answer, code) = match outcome.for_publisher() {
            Outcome::Held => (slot.session.publish_held(flow, &mut ops), ReasonCode::SUCCESS),
            Outcome::NoSubscribers => {
                (slot.session.publish_held(flow, &mut ops), ReasonCode::NO_MATCHING_SUBSCRIBERS)
            }
            Outcome::Refused(code) => {
                let answer = slot.session.publish_refused(flow, can_report, &mut ops);
                is_v3_refusal = answer.is_some() && !can_report;
                (answer.filter(|_| can_report), code)
            }
        };
        self.scratch.ops = ops;
        self.journal(key);
        if is_v3_refusal {
            self.refuse_v3(key, outcome);
        }
        let Some(slot) = self.homes.slot_mut(key) else { return };
        let is_full = slot.session.is_full();
        let Some(conn) = slot.conn.as_mut() else { return };
        if !is_full {
            conn.resume_reading();
        }
        let packet = answer.map(|answer| match answer {
            PublishAnswer::Puback => kind::PUBACK,
            PublishAnswer::Pubrec => kind::PUBREC,
        });
        let Some(id) = std::num::NonZeroU16::new(flow.packet_id) else { return };
        conn.answer(flow, ReadyAck { packet, id, code });
        self.send_later(key);
    }

    /// Publishes a batch from another component of this node.
    pub(super) fn publish_batch(
        &mut self,
        home: Option<HomeKey>,
        messages: Vec<Arc<Message>>,
        done: Done<Outcomes>,
    ) {
        let bytes = messages.iter().map(|message| message.payload.len()).sum();
        self.mailbox().release(messages.len(), bytes);
        let batch = self.tickets.open_batch(messages.len(), done);
        for (index, message) in messages.iter().enumerate() {
            let index = u32::try_from(index).unwrap_or(u32::MAX);
            let source = Source::new(home, lane_of(&message.from));
            let owner = Owner::Batch { batch, index, is_publisher: true };
            let dated = message.retain.then(|| self.date_relayed(message)).flatten();
            self.publish(dated.as_ref().unwrap_or(message), UNCLAIMED, &source, Some(owner));
        }
        self.tickets.close_batch(batch);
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
        let (rules, stamp) = (self.shared.config.rules.retainer, self.stamp_of(message, epoch));
        match super::retained::command(message, stamp, self.now, &self.limits, rules) {
            Ok(_) if !self.has_space_to_retain(message, source) => {
                self.refuse_with(ticket, NO_SPACE)
            }
            Ok(command) => {
                self.tickets.hold(ticket);
                self.shared.retained_in_flight.fetch_add(1, Ordering::SeqCst);
                let charge = source.publisher.and_then(|key| self.charge(key, message.weight()));
                let (id, is_local) = (message.id, message.origin.link().is_none());
                let may_defer = ticket.is_none() && stamp.1 == Timing::Prompt && !id.is_will();
                let waiter = CommandWaiter::Retained { ticket, charge, id, is_local, may_defer };
                self.propose(source.home, command, waiter);
            }
            Err(code) => {
                self.shared.metrics.retained_refused.inc();
                if let Some(ticket) = ticket {
                    self.tickets.hold(ticket);
                    self.release(ticket, Outcome::Refused(code));
                }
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

impl super::slot::Conn {
    /// Wakes a reader that is paused by backpressure, so that it checks its next packet again.
    pub(super) fn resume_reading(&mut self) {
        if std::mem::take(&mut self.is_backpressured) {
            self.backpressured_scans = 0;
            self.output.io.notify_dispatcher();
        }
    }

    /// Records the acknowledgement for a flow, and writes all that are ready in publish order.
    fn answer(&mut self, flow: spanmq_session::FlowId, ready: ReadyAck) {
        if self.answers.front().is_some_and(|first| first.flow == flow) {
            self.answers.pop_front();
            self.write_answer(ready);
            while let Some(ready) = self.answers.front().and_then(|answer| answer.ready) {
                self.answers.pop_front();
                self.write_answer(ready);
            }
        } else if let Some(answer) = self.answers.iter_mut().find(|answer| answer.flow == flow) {
            answer.ready = Some(ready);
        }
    }

    /// Sends an acknowledgement after all earlier pending ones [MQTT-4.6.0-3].
    pub(super) fn answer_in_order(&mut self, ready: ReadyAck) {
        if self.answers.is_empty() {
            self.write_answer(ready);
        } else {
            // Queue it under a placeholder flow ID, so that no real publish's answer replaces it.
            let flow = FlowId { packet_id: ready.id.get(), qos: QoS::ExactlyOnce, run: u32::MAX };
            self.answers.push_back(PendingAck { flow, ready: Some(ready) });
        }
    }

    fn write_answer(&mut self, ready: ReadyAck) {
        let ReadyAck { packet: Some(packet), id, code } = ready else { return };
        let encoder = self.encoder;
        let property_index = self.ack_properties.iter().position(|(known, _)| *known == id.get());
        if let Some(at) = property_index.filter(|_| packet == kind::PUBACK) {
            let (_, property) = self.ack_properties.swap_remove(at);
            return encoder.puback_with(id, &property, self.output.response_buffer());
        }
        let output = &mut self.output;
        let out = if packet == kind::PUBACK { output.response_buffer() } else { output.buffer() };
        encoder.ack(packet, id, code, out);
    }

    /// Reserves a place for this publish's PUBACK or PUBREC, so that acknowledgements are sent in
    /// the order of the publishes.
    pub(super) fn reserve_ack(&mut self, flow: spanmq_session::FlowId) {
        self.answers.push_back(PendingAck { flow, ready: None });
    }
}
