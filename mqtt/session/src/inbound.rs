//! Tracks the client's unfinished QoS 1 and 2 publishes.
//!
//! A QoS 2 packet ID is kept from PUBLISH to PUBREL, across reconnects, so that a duplicate is not
//! routed twice.
//!
//! Flow control (MQTT 5.0 §4.9): at most Receive Maximum publishes are routed at a time, because
//! the shell then stops reading (`Session::is_full`). A client that sends its whole queue at once
//! therefore loses nothing. Backpressure cannot limit the QoS 2 IDs that await PUBREL, because the
//! PUBREL may be behind the unread packets, so a connection may have at most `unreleased_max` of
//! them. Up to the same number may remain from earlier connections (a client that lost its state
//! never releases them); the oldest is forgotten first.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;

use crate::{MessageId, QoS};

#[derive(Debug, Clone, Copy)]
struct Flow {
    packet_id: u16,
    /// The connection on which the PUBLISH first arrived. A session numbers its connections in
    /// order.
    begun: u32,
    /// The sequence number of the client's last connection that sent this PUBLISH. The
    /// acknowledgement is sent only on that connection.
    asked: u32,
    qos2: bool,
    /// Whether all destinations have accepted the message.
    held: bool,
    /// Since when the flow has been waiting for PUBREL on the current connection.
    missed_since: Option<Instant>,
    /// The broker's own ID for this QoS 2 message, under which it is routed. `None` unless the ID
    /// is recorded in the journal.
    message: Option<MessageId>,
}

impl Flow {
    /// The wrapping distance from this flow's packet ID to `packet_id`.
    const fn steps_to(&self, packet_id: u16) -> u16 {
        packet_id.wrapping_sub(self.packet_id)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Inbound {
    /// Open flows in order of first arrival. The oldest usually completes first.
    flows: VecDeque<Flow>,
    /// Whether the packet IDs in `flows` are out of order, which rules out a binary search.
    is_unordered: bool,
    /// Number of the current connection, incremented on each reconnect.
    run: u32,
    /// How many of `flows` have a PUBLISH that the client sent or resent on the current connection.
    current_flows: usize,
    /// How many of `flows` are still being routed.
    routing: usize,
    /// QoS 2 publishes that were routed but never acknowledged, as (packet ID, message ID), oldest
    /// first. Either the node crashed, or it refused them.
    unanswered: Vec<(u16, MessageId)>,
}

impl Inbound {
    /// Resets the state for a new connection. Drops QoS 1 flows, which can no longer be
    /// acknowledged.
    pub(crate) fn restart(&mut self) {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::qos2-forgotten", |_| {
            *self = Self { run: self.run.wrapping_add(1), ..Self::default() };
        });
        self.run = self.run.wrapping_add(1);
        self.current_flows = 0;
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

    pub(crate) fn is_empty(&self) -> bool {
        self.flows.is_empty() && self.unanswered.is_empty()
    }

    pub(crate) const fn routing(&self) -> usize {
        self.routing
    }

    /// The QoS 2 packet IDs that await PUBREL, which must survive a restart.
    pub(crate) fn held_ids(&self) -> impl Iterator<Item = u16> + '_ {
        self.flows.iter().filter(|flow| flow.qos2 && flow.held).map(|flow| flow.packet_id)
    }

    /// Decides whether a QoS 1 or 2 PUBLISH is routed, is a duplicate, or exceeds a limit. To make
    /// room, it may evict flows of earlier connections, and calls `forgotten` with their packet
    /// IDs.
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
            return InboundDecision::Close(ReasonCode::RECEIVE_MAXIMUM_EXCEEDED);
        }
        if self.flows.len() >= 2 * unreleased_max {
            self.forget_oldest(&mut forgotten);
        }
        while qos2 && self.flows.len() >= awaiting_max && self.qos2() >= awaiting_max {
            if !self.forget_oldest(&mut forgotten) {
                return InboundDecision::Refuse(ReasonCode::QUOTA_EXCEEDED);
            }
        }
        self.current_flows += 1;
        self.routing += 1;
        let (begun, asked, held, message, missed_since) = (run, run, false, None, None);
        self.push(Flow { packet_id, begun, asked, qos2, held, message, missed_since });
        InboundDecision::Route(FlowId { packet_id, qos, run })
    }

    fn on_repeat(&mut self, index: usize, unreleased_max: usize) -> InboundDecision {
        let run = self.run;
        let is_new_here = self.flows.get(index).is_some_and(|flow| flow.asked != run);
        if is_new_here && self.has_unreleased(unreleased_max) {
            return InboundDecision::Close(ReasonCode::RECEIVE_MAXIMUM_EXCEEDED);
        }
        let Some(flow) = self.flows.get_mut(index) else { return InboundDecision::Pending };
        if is_new_here {
            flow.asked = run;
            self.current_flows += 1;
        }
        if flow.held { InboundDecision::Repeat } else { InboundDecision::Pending }
    }

    /// Whether the current connection has at least `max` QoS 2 packet IDs in use.
    fn has_unreleased(&self, max: usize) -> bool {
        let run = self.run;
        // Scan the flows only if `current_flows`, which also counts QoS 1, has reached `max`.
        self.current_flows >= max
            && self.flows.iter().filter(|flow| flow.qos2 && flow.asked == run).count() >= max
    }

    /// Removes the oldest flow left by an earlier connection. Returns false if there is none.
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

    /// Whether any QoS 2 flow is waiting for its PUBREL.
    pub(crate) fn awaits_release(&self) -> bool {
        self.flows.iter().any(|flow| flow.held)
    }

    /// Removes the QoS 2 flows whose PUBREL has been outstanding for `time` on this connection.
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

    /// Records that all destinations accepted the message: a QoS 1 flow ends, and a QoS 2 flow
    /// waits for PUBREL. Returns the acknowledgement, and whether the current connection expects
    /// it.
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

    /// Assigns the message ID of a QoS 2 flow before routing: `fresh`, or the earlier ID if this is
    /// a retransmission of an unacknowledged publish. Returns the ID, and whether it is new.
    ///
    /// Without DUP it is no retransmission [MQTT-3.3.1-1]: the client has lost its state and reuses
    /// the packet ID for another message. With other content it is none either: the client has got a
    /// refusal, and its first PUBLISH of the next message was lost.
    pub(crate) fn name(&mut self, id: FlowId, is_dup: bool, fresh: MessageId) -> (MessageId, bool) {
        let earlier = self.unanswered.iter().position(|(of, _)| *of == id.packet_id);
        let earlier = earlier.map(|at| self.unanswered.swap_remove(at).1);
        let earlier = earlier.filter(|it| is_dup && !it.has_other_content(fresh));
        let message = earlier.unwrap_or(fresh);
        if let Some(flow) = self.find_flow(id).and_then(|index| self.flows.get_mut(index)) {
            flow.message = Some(message);
        }
        (message, earlier.is_none())
    }

    /// The packet ID and message ID of each unacknowledged QoS 2 publish that has a message ID.
    /// These pairs must survive a restart, so that a retransmission gets the same message ID.
    pub(crate) fn named(&self) -> impl Iterator<Item = (u16, MessageId)> + '_ {
        let routing = self.flows.iter().filter(|flow| !flow.held);
        let routing = routing.filter_map(|flow| Some((flow.packet_id, flow.message?)));
        self.unanswered.iter().copied().chain(routing)
    }

    /// Restores from the journal a QoS 2 publish that was routed but not acknowledged.
    pub(crate) fn add_unanswered(&mut self, packet_id: u16, message: MessageId) {
        self.forget_unanswered(packet_id);
        self.unanswered.push((packet_id, message));
    }

    /// Removes an unacknowledged QoS 2 publish once it is acknowledged or abandoned.
    pub(crate) fn forget_unanswered(&mut self, packet_id: u16) {
        self.unanswered.retain(|(of, _)| *of != packet_id);
    }

    pub(crate) fn take_unanswered(&mut self) -> impl Iterator<Item = u16> + use<> {
        std::mem::take(&mut self.unanswered).into_iter().map(|(packet_id, _)| packet_id)
    }

    /// Ends the flow of a refused PUBLISH, so that a retransmission is routed again. Some destinations
    /// may have the message, and the refusal may be lost, so the message IDs of up to `max` such
    /// publishes are kept for reuse. Calls `discard` with each packet ID whose message ID is not kept.
    pub(crate) fn on_refused(
        &mut self,
        flow: FlowId,
        max: u16,
        mut discard: impl FnMut(u16),
    ) -> Option<PublishAnswer> {
        let index = self.find_flow(flow)?;
        let refused = self.remove(index)?;
        let asked = refused.asked == self.run;
        if let Some(message) = refused.message {
            self.unanswered.push((flow.packet_id, message));
        }
        if self.unanswered.len() > usize::from(max) {
            discard(self.unanswered.remove(0).0);
        }
        let answer = if refused.qos2 { PublishAnswer::Pubrec } else { PublishAnswer::Puback };
        asked.then_some(answer)
    }

    /// Handles a PUBREL, and returns whether it ended a flow.
    pub(crate) fn on_pubrel(&mut self, packet_id: u16) -> bool {
        match self.find(packet_id, true) {
            Some(index) if self.flows.get(index).is_some_and(|flow| flow.held) => {
                self.remove(index).is_some()
            }
            _ => false,
        }
    }

    /// Restores from the journal a QoS 2 packet ID that awaits PUBREL.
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

    /// The index range of `flows` that can contain this packet ID. Nearly all clients use ascending
    /// IDs, for which the range is empty or has one element.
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

    /// Returns the index of the flow with this ID, if it is still being routed.
    fn find_flow(&self, id: FlowId) -> Option<usize> {
        let qos2 = id.qos == QoS::ExactlyOnce;
        self.position(id.packet_id, |flow| flow.begun == id.run && flow.qos2 == qos2 && !flow.held)
    }

    fn remove(&mut self, index: usize) -> Option<Flow> {
        let flow = crate::remove_at(&mut self.flows, index)?;
        if flow.asked == self.run {
            self.current_flows -= 1;
        }
        if !flow.held {
            self.routing -= 1;
        }
        Some(flow)
    }
}

/// Identifies one QoS 1 or 2 PUBLISH from the client while it is being routed.
///
/// The packet ID alone is ambiguous: a slow destination may answer after a reconnect, when the
/// client has reused the ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FlowId {
    /// The client's packet id.
    pub packet_id: u16,
    /// QoS of the PUBLISH: 1 or 2.
    pub qos: QoS,
    /// The connection on which the PUBLISH first arrived. A session numbers its connections in
    /// order.
    pub run: u32,
}

/// What to do with a QoS 1 or 2 PUBLISH from the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InboundDecision {
    /// Route the message, then report the result with [`crate::Session::publish_held`] or
    /// [`crate::Session::publish_refused`].
    Route(FlowId),
    /// A duplicate of a routed message [MQTT-4.3.3-10]: send PUBREC 0x00 now, and do not route it.
    Repeat,
    /// A duplicate of a message still being routed: do nothing, it is acknowledged when routing
    /// ends.
    Pending,
    /// Too many QoS 2 packet IDs await PUBREL: send PUBREC with this reason code (0x97). MQTT 3.1.1
    /// has no reason codes, so close the connection instead.
    Refuse(ReasonCode),
    /// Too many QoS 2 packet IDs await PUBREL, in violation of the announced Receive Maximum: close
    /// the connection with this reason code (0x93).
    Close(ReasonCode),
}

/// The result of `Session::begin_routing`: the message ID to use for routing a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Begun {
    /// The ID to give the message.
    pub message: MessageId,
    /// Whether the message was routed before under this ID; see [`crate::Message::repeated`].
    pub repeated: bool,
    /// Whether the message ID is recorded in the journal.
    pub noted: bool,
}

/// The packet type that acknowledges a client's PUBLISH on its current connection. The shell sets
/// the reason code: 0x00, 0x10 (no matching subscribers) or a failure code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishAnswer {
    /// PUBACK, which acknowledges a QoS 1 PUBLISH.
    Puback,
    /// PUBREC, which acknowledges a QoS 2 PUBLISH.
    Pubrec,
}

/// How to respond to a PUBREL from the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PubrelOutcome {
    /// The flow is complete: send PUBCOMP 0x00.
    Complete,
    /// The packet ID is unknown: send PUBCOMP 0x92 (a plain PUBCOMP in MQTT 3.1.1).
    Unknown,
}
