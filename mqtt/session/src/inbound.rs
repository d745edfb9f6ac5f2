//! The QoS 1 and 2 PUBLISH packets of the client that are not finished.
//!
//! A QoS 2 id stays from its PUBLISH to its PUBREL, over reconnects, so that a repeat is not routed
//! twice. Quota (MQTT 5.0 §4.9): at most the receive maximum is routed at a time, as the shell reads
//! no further PUBLISH then (`Session::is_full`). Clients that send all that they have queued at once
//! thus lose nothing. Only QoS 2 ids that wait for a PUBREL cannot be waited for, since that lies
//! behind what is not read: one connection has at most `unreleased_max` of them. Ids left by earlier
//! connections, which a client that lost its state never releases, are at most as many again, and
//! the oldest of them is forgotten first.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use spanmq_clock::Instant;

use crate::{MessageId, QoS, reason};

#[derive(Debug, Clone, Copy)]
struct Flow {
    packet_id: u16,
    /// The connection that began it.
    begun: u32,
    /// The last connection that sent its PUBLISH; only that one gets an answer.
    asked: u32,
    qos2: bool,
    /// All destinations hold the message.
    held: bool,
    /// Since when its PUBREL is missed, on this connection.
    missed_since: Option<Instant>,
    /// The name under which it is routed, once the journal knows it.
    message: Option<MessageId>,
}

impl Flow {
    /// How far a client counts from this id to that one.
    const fn steps_to(&self, packet_id: u16) -> u16 {
        packet_id.wrapping_sub(self.packet_id)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Inbound {
    /// In order of first arrival; usually the front ends first.
    flows: VecDeque<Flow>,
    /// Their packet ids do not ascend from the first one's, so a search has to look at them all.
    is_unordered: bool,
    /// Number of the present connection.
    run: u32,
    /// How many of `flows` the present connection has sent.
    asked_now: usize,
    /// How many of `flows` are not held yet.
    routing: usize,
    /// QoS 2 publishes that were routed and never answered, by packet id: an earlier run of the node
    /// died, or they were refused and the client could not be told. Oldest first.
    unanswered: Vec<(u16, MessageId)>,
}

impl Inbound {
    /// A connection has begun. QoS 1 flows of earlier ones can no longer be answered.
    pub(crate) fn restart(&mut self) {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::qos2-forgotten", |_| {
            *self = Self { run: self.run.wrapping_add(1), ..Self::default() };
        });
        self.run = self.run.wrapping_add(1);
        self.asked_now = 0;
        self.flows.retain(|flow| flow.qos2);
        for flow in &mut self.flows {
            flow.missed_since = None;
        }
        self.routing = self.flows.iter().filter(|flow| !flow.held).count();
    }

    #[cfg(any(test, feature = "fuzz"))]
    pub(crate) fn len(&self) -> usize {
        self.flows.len()
    }

    pub(crate) const fn routing(&self) -> usize {
        self.routing
    }

    /// Ids that a restart must know.
    pub(crate) fn held_ids(&self) -> impl Iterator<Item = u16> + '_ {
        self.flows.iter().filter(|flow| flow.qos2 && flow.held).map(|flow| flow.packet_id)
    }

    /// Decides on a PUBLISH; `forgotten` hears which old id had to make room.
    pub(crate) fn on_publish(
        &mut self,
        packet_id: u16,
        qos: QoS,
        max: u16,
        awaiting_max: u32,
        mut forgotten: impl FnMut(u16),
    ) -> InboundDecision {
        let run = self.run;
        let awaiting_max = awaiting_max as usize;
        let unreleased_max = awaiting_max.max(usize::from(max));
        let qos2 = qos == QoS::ExactlyOnce;
        if let Some(index) = self.find(packet_id, qos2) {
            return self.on_repeat(index, unreleased_max);
        }
        if qos2 && self.has_unreleased(unreleased_max) {
            return InboundDecision::Close(reason::RECEIVE_MAXIMUM_EXCEEDED);
        }
        if self.flows.len() >= 2 * unreleased_max {
            self.forget_oldest(&mut forgotten);
        }
        while qos2 && self.flows.len() >= awaiting_max && self.qos2() >= awaiting_max {
            if !self.forget_oldest(&mut forgotten) {
                return InboundDecision::Refuse(reason::QUOTA_EXCEEDED);
            }
        }
        self.asked_now += 1;
        self.routing += 1;
        let (begun, asked, held, message, missed_since) = (run, run, false, None, None);
        self.push(Flow { packet_id, begun, asked, qos2, held, message, missed_since });
        InboundDecision::Route(FlowId { packet_id, qos, run })
    }

    fn on_repeat(&mut self, index: usize, unreleased_max: usize) -> InboundDecision {
        let run = self.run;
        let is_new_here = self.flows.get(index).is_some_and(|flow| flow.asked != run);
        if is_new_here && self.has_unreleased(unreleased_max) {
            return InboundDecision::Close(reason::RECEIVE_MAXIMUM_EXCEEDED);
        }
        let Some(flow) = self.flows.get_mut(index) else { return InboundDecision::Pending };
        if is_new_here {
            flow.asked = run;
            self.asked_now += 1;
        }
        if flow.held { InboundDecision::Repeat } else { InboundDecision::Pending }
    }

    /// Whether the present connection has `max` QoS 2 ids in use.
    fn has_unreleased(&self, max: usize) -> bool {
        let run = self.run;
        // The sum of both kinds is at hand: they are counted only when there may be too many.
        self.asked_now >= max
            && self.flows.iter().filter(|flow| flow.qos2 && flow.asked == run).count() >= max
    }

    /// Forgets an id of an earlier connection, if there is one.
    fn forget_oldest(&mut self, mut forgotten: impl FnMut(u16)) -> bool {
        let run = self.run;
        let Some(index) = self.flows.iter().position(|flow| flow.asked != run) else {
            return false;
        };
        if let Some(flow) = self.remove(index).filter(|flow| flow.held) {
            forgotten(flow.packet_id);
        }
        true
    }

    fn qos2(&self) -> usize {
        self.flows.iter().filter(|flow| flow.qos2).count()
    }

    /// Whether there are ids whose PUBREL has not come.
    pub(crate) fn awaits_release(&self) -> bool {
        self.flows.iter().any(|flow| flow.held)
    }

    /// Forgets the ids that the client has left for too long while it was connected.
    pub(crate) fn forget_missed(
        &mut self,
        now: Instant,
        time: Duration,
        mut forgotten: impl FnMut(u16),
    ) {
        let mut index = 0;
        while let Some(flow) = self.flows.get_mut(index) {
            let held = flow.held;
            let missed = held.then(|| *flow.missed_since.get_or_insert(now));
            if missed.is_some_and(|since| now.saturating_duration_since(since) >= time) {
                if let Some(flow) = self.remove(index) {
                    forgotten(flow.packet_id);
                }
            } else {
                index += 1;
            }
        }
    }

    /// All destinations hold the message: QoS 1 is over, a QoS 2 id is kept until PUBREL.
    pub(crate) fn on_held(&mut self, flow: FlowId) -> Option<(PublishAnswer, bool)> {
        let index = self.find_flow(flow)?;
        let found = self.flows.get_mut(index)?;
        let (qos2, asked) = (found.qos2, found.asked == self.run);
        if qos2 {
            found.held = true;
            self.routing -= 1;
        } else {
            self.remove(index);
        }
        let answer = if qos2 { PublishAnswer::Pubrec } else { PublishAnswer::Puback };
        Some((answer, asked))
    }

    /// Names the message of a QoS 2 flow that is about to be routed: `fresh`, or, for the repeat of
    /// one that was left unanswered, the name it had then. True: the name is new.
    ///
    /// Without DUP it is no repeat [MQTT-3.3.1-1]: the client has lost its state and means
    /// another message.
    pub(crate) fn name(&mut self, id: FlowId, is_dup: bool, fresh: MessageId) -> (MessageId, bool) {
        let earlier = self.unanswered.iter().position(|(of, _)| *of == id.packet_id);
        let earlier = earlier.map(|at| self.unanswered.swap_remove(at).1).filter(|_| is_dup);
        let message = earlier.unwrap_or(fresh);
        if let Some(flow) = self.find_flow(id).and_then(|index| self.flows.get_mut(index)) {
            flow.message = Some(message);
        }
        (message, earlier.is_none())
    }

    /// QoS 2 flows that are named and not held: a restart must know them.
    pub(crate) fn named(&self) -> impl Iterator<Item = (u16, MessageId)> + '_ {
        let routing = self.flows.iter().filter(|flow| !flow.held);
        let routing = routing.filter_map(|flow| Some((flow.packet_id, flow.message?)));
        self.unanswered.iter().copied().chain(routing)
    }

    /// A flow that the journal leaves unanswered.
    pub(crate) fn add_unanswered(&mut self, packet_id: u16, message: MessageId) {
        self.forget_unanswered(packet_id);
        self.unanswered.push((packet_id, message));
    }

    /// The journal goes on: it was answered or given up.
    /// True: there was such a flow.
    pub(crate) fn forget_unanswered(&mut self, packet_id: u16) -> bool {
        let before = self.unanswered.len();
        self.unanswered.retain(|(of, _)| *of != packet_id);
        self.unanswered.len() < before
    }

    /// The message was refused: its id is free, a repeat will be routed. A client that is not told
    /// of it may repeat it, so its name is kept, for `max` of them; `over` hears which packet ids
    /// nobody can repeat any more.
    pub(crate) fn on_refused(
        &mut self,
        flow: FlowId,
        told: bool,
        max: u16,
        mut over: impl FnMut(u16),
    ) -> Option<PublishAnswer> {
        let index = self.find_flow(flow)?;
        let refused = self.remove(index)?;
        let asked = refused.asked == self.run;
        if let Some(message) = refused.message {
            self.unanswered.push((flow.packet_id, message));
        }
        if told && asked && refused.qos2 && self.forget_unanswered(flow.packet_id) {
            over(flow.packet_id);
        }
        if self.unanswered.len() > usize::from(max) {
            over(self.unanswered.remove(0).0);
        }
        let answer = if refused.qos2 { PublishAnswer::Pubrec } else { PublishAnswer::Puback };
        asked.then_some(answer)
    }

    /// PUBREL: true if it ended a flow.
    pub(crate) fn on_pubrel(&mut self, packet_id: u16) -> bool {
        match self.find(packet_id, true) {
            Some(index) if self.flows.get(index).is_some_and(|flow| flow.held) => {
                self.remove(index).is_some()
            }
            _ => false,
        }
    }

    /// An id that the journal knows.
    pub(crate) fn add_held(&mut self, packet_id: u16) {
        let begun = self.run.wrapping_sub(1);
        let asked = begun;
        let (qos2, held, message, missed_since) = (true, true, None, None);
        self.push(Flow { packet_id, begun, asked, qos2, held, message, missed_since });
    }

    fn push(&mut self, flow: Flow) {
        let is_behind = |(first, last): (&Flow, &Flow)| {
            first.steps_to(flow.packet_id) <= first.steps_to(last.packet_id)
        };
        let ends = self.flows.front().zip(self.flows.back());
        self.is_unordered = ends.is_some_and(|ends| self.is_unordered || is_behind(ends));
        self.flows.push_back(flow);
    }

    /// Where flows with this id can be. Nearly all clients count up: then a new id lies behind the last
    /// flow, and any other has one place.
    fn places(&self, packet_id: u16) -> Range<usize> {
        let ends = self.flows.front().zip(self.flows.back());
        let Some((first, last)) = ends.filter(|_| !self.is_unordered) else {
            return 0..self.flows.len();
        };
        match first.steps_to(packet_id) {
            0 => 0..1,
            steps if steps > first.steps_to(last.packet_id) => 0..0,
            steps => {
                let at = self.flows.partition_point(|flow| first.steps_to(flow.packet_id) < steps);
                at..at + 1
            }
        }
    }

    fn position(&self, packet_id: u16, which: impl Fn(&Flow) -> bool) -> Option<usize> {
        let places = self.places(packet_id);
        let mut flows = self.flows.range(places.clone());
        Some(places.start + flows.position(|flow| flow.packet_id == packet_id && which(flow))?)
    }

    fn find(&self, packet_id: u16, qos2: bool) -> Option<usize> {
        self.position(packet_id, |flow| flow.qos2 == qos2)
    }

    /// The flow that is still being routed for this connection's PUBLISH.
    fn find_flow(&self, id: FlowId) -> Option<usize> {
        let qos2 = id.qos == QoS::ExactlyOnce;
        self.position(id.packet_id, |flow| flow.begun == id.run && flow.qos2 == qos2 && !flow.held)
    }

    fn remove(&mut self, index: usize) -> Option<Flow> {
        let flow = self.flows.remove(index)?;
        if flow.asked == self.run {
            self.asked_now -= 1;
        }
        if !flow.held {
            self.routing -= 1;
        }
        Some(flow)
    }
}

/// Names one QoS 1 or 2 PUBLISH of the client while it is being routed.
///
/// A packet id alone would not do: the answer of a slow destination may come after a reconnect, when
/// the client uses the same id for something else.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FlowId {
    /// The client's packet id.
    pub packet_id: u16,
    /// QoS of the PUBLISH: 1 or 2.
    pub qos: QoS,
    /// Which connection of this session began it.
    pub run: u32,
}

/// What to do with a QoS 1 or 2 PUBLISH from the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InboundDecision {
    /// Route it. Then tell the session with [`crate::Session::publish_held`] or
    /// [`crate::Session::publish_refused`].
    Route(FlowId),
    /// It was routed before [MQTT-4.3.3-10]: answer PUBREC 0x00 now, route nothing.
    Repeat,
    /// It is being routed; the answer follows when that ends. Route nothing.
    Pending,
    /// Too many QoS 2 ids wait for their PUBREL: answer PUBREC with this code (0x97); 3.1.1 has none
    /// and is closed.
    Refuse(u8),
    /// End the connection with this code (0x93).
    Close(u8),
}

/// Under which name a flow is routed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Begun {
    /// The id of its message.
    pub message: MessageId,
    /// It was routed before under this id, see [`crate::Message::repeated`].
    pub repeated: bool,
    /// The journal knows it.
    pub noted: bool,
}

/// The packet that answers a PUBLISH of the client, on its present connection. The reason code is
/// the shell's: 0x00, 0x10 (nobody subscribed) or the refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishAnswer {
    /// For QoS 1.
    Puback,
    /// For QoS 2.
    Pubrec,
}

/// What to answer to a PUBREL of the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PubrelOutcome {
    /// PUBCOMP 0x00.
    Complete,
    /// PUBCOMP 0x92 (3.1.1: plain PUBCOMP).
    Unknown,
}
