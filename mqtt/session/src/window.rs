//! The in-flight window: unacknowledged PUBLISH packets to the client, and their packet IDs.
//!
//! Flows may complete in any order, so each is looked up by packet ID. Matching by position would
//! disconnect clients that acknowledge out of order.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use crate::inbox::Queued;
use crate::{Limits, QoS, RegionRank};

const ALL_IDS: RangeInclusive<u16> = 1..=u16::MAX;

/// A PUBLISH that awaits its PUBACK or PUBREC.
#[derive(Debug)]
pub(crate) struct Flight {
    pub(crate) packet_id: u16,
    pub(crate) queued: Queued,
}

#[derive(Debug)]
pub(crate) struct Window {
    /// Unacknowledged publishes. Those to retransmit are in arrival order, which is the order in which
    /// they were first sent [MQTT-4.6.0-1], unless one was parked before that.
    unacked: VecDeque<Flight>,
    /// How many entries at the front of `unacked` were sent on the current connection.
    sent: usize,
    /// Publishes of earlier connections that the client may not read at present, oldest first. They
    /// keep their packet IDs, but take no room in the window.
    parked: Vec<Flight>,
    /// QoS 2 flows that await PUBCOMP, in the order of their PUBRECs [MQTT-4.6.0-4].
    released: VecDeque<Released>,
    /// How many entries at the front of `released` had their PUBREL sent on the current connection.
    released_sent: usize,
    bytes: u64,
    next_id: u16,
    /// The number of consecutive packet IDs from `next_id` that are known to be free.
    free_run: u16,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            unacked: VecDeque::new(),
            sent: 0,
            parked: Vec::new(),
            released: VecDeque::new(),
            released_sent: 0,
            bytes: 0,
            next_id: 1,
            free_run: u16::MAX,
        }
    }
}

impl Window {
    /// The number of QoS 1/2 flows that count against the client's Receive Maximum: those that are
    /// unfinished and were sent on this connection. To be safe, flows from earlier connections that
    /// await PUBCOMP count too.
    pub(crate) fn in_use(&self) -> usize {
        self.sent + self.released.len()
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn unacked(&self) -> &VecDeque<Flight> {
        &self.unacked
    }

    pub(crate) fn released(&self) -> &VecDeque<Released> {
        &self.released
    }

    /// The number of open flows, including those from earlier connections.
    pub(crate) fn len(&self) -> usize {
        self.unacked.len() + self.released.len() + self.parked.len()
    }

    pub(crate) fn parked(&self) -> &[Flight] {
        &self.parked
    }

    /// All unacknowledged publishes, parked or not, in no order.
    pub(crate) fn flights(&self) -> impl Iterator<Item = &Flight> {
        self.unacked.iter().chain(&self.parked)
    }

    /// The pending retransmissions, for changes that affect neither their order nor their size.
    pub(crate) fn unsent_mut(&mut self) -> impl Iterator<Item = &mut Queued> {
        self.unacked.range_mut(self.sent..).map(|it| &mut it.queued)
    }

    /// Parks the pending retransmissions that do not pass.
    pub(crate) fn park(&mut self, passes: impl Fn(&Queued) -> bool) {
        for flight in self.unacked.split_off(self.sent) {
            if passes(&flight.queued) {
                self.unacked.push_back(flight);
            } else {
                self.bytes -= flight.queued.size();
                self.parked.push(flight);
            }
        }
        self.parked.sort_by_key(|it| it.queued.entry.seq);
    }

    /// Makes the parked publishes pending retransmissions again.
    pub(crate) fn unpark(&mut self) {
        for Flight { packet_id, queued } in std::mem::take(&mut self.parked) {
            self.add(packet_id, queued);
        }
        self.sort_unsent();
    }

    /// Puts the pending retransmissions in arrival order.
    pub(crate) fn sort_unsent(&mut self) {
        if self.next_unsent().is_some() {
            self.unacked.make_contiguous()[self.sent..].sort_by_key(|it| it.queued.entry.seq);
        }
    }

    /// Returns a parked publish with this QoS to the window, and gives its index. The caller must end
    /// or release it, so that it is not sent.
    #[cold]
    pub(crate) fn recall(&mut self, packet_id: u16, qos: QoS) -> Option<usize> {
        let is_meant = |it: &Flight| it.packet_id == packet_id && it.queued.entry.qos == qos;
        let flight = self.parked.remove(self.parked.iter().position(is_meant)?);
        self.add(packet_id, flight.queued);
        Some(self.unacked.len() - 1)
    }

    /// Whether a packet ID is left. Parked flows can use up those of the largest window.
    #[inline]
    pub(crate) fn has_free_id(&self) -> bool {
        self.free_run > 0 || self.len() < ALL_IDS.len()
    }

    /// Marks all flows for retransmission. Called when a connection begins or ends.
    pub(crate) fn restart(&mut self) {
        self.sent = 0;
        self.released_sent = 0;
        self.unpark();
        if self.unacked.is_empty() && self.unacked.capacity() > 16 {
            self.unacked = VecDeque::new();
        }
    }

    /// Returns the packet ID of the next PUBREL to retransmit, and marks it as sent.
    pub(crate) fn next_pubrel(&mut self) -> Option<u16> {
        let packet_id = self.released.get(self.released_sent)?.packet_id;
        self.released_sent += 1;
        Some(packet_id)
    }

    /// The next PUBLISH to retransmit on this connection, if any.
    pub(crate) fn next_unsent(&self) -> Option<&Flight> {
        self.unacked.get(self.sent)
    }

    /// The index in `unacked` of the next PUBLISH to retransmit.
    pub(crate) const fn sent(&self) -> usize {
        self.sent
    }

    /// Records that the PUBLISH returned by `next_unsent` was retransmitted.
    pub(crate) const fn mark_sent(&mut self) {
        self.sent += 1;
    }

    /// Adds a message as sent, and returns its newly allocated packet ID [MQTT-2.2.1-4].
    pub(crate) fn launch(&mut self, queued: Queued, limits: &Limits, region: RegionRank) -> u16 {
        let block = (queued.entry.qos == QoS::ExactlyOnce).then(|| limits.qos2_packet_ids(region));
        // Only the window of a link can be larger than a block.
        let packet_id = self.take_id(block.filter(|it| self.len() < it.len()).unwrap_or(ALL_IDS));
        self.add(packet_id, queued);
        self.sent = self.unacked.len();
        packet_id
    }

    /// Adds a message with a known packet ID, marked as not yet sent on this connection.
    pub(crate) fn add(&mut self, packet_id: u16, queued: Queued) {
        self.bytes += queued.size();
        self.unacked.push_back(Flight { packet_id, queued });
    }

    /// Restores a QoS 2 flow whose PUBREC was already received.
    pub(crate) fn add_released(&mut self, released: Released) {
        self.released.push_back(released);
    }

    /// Invalidates the cached range of free packet IDs. Call it after restoring flows.
    pub(crate) const fn forget_free_run(&mut self) {
        self.free_run = 0;
    }

    /// Allocates an unused packet ID from `ids`, which must be more than the open flows.
    fn take_id(&mut self, ids: RangeInclusive<u16>) -> u16 {
        while self.free_run == 0 || !ids.contains(&self.next_id) {
            if !ids.contains(&self.next_id) {
                self.next_id = *ids.start();
            }
            self.free_run = self.run_from(self.next_id);
            if self.free_run == 0 {
                self.next_id = successor(self.next_id);
            }
        }
        let packet_id = self.next_id;
        self.next_id = successor(packet_id);
        self.free_run -= 1;
        packet_id
    }

    /// The number of consecutive free packet IDs starting at `id`.
    fn run_from(&self, id: u16) -> u16 {
        let unacked = self.flights().map(|flight| flight.packet_id);
        let used = unacked.chain(self.released.iter().map(|flow| flow.packet_id));
        used.map(|used| distance(id, used)).min().unwrap_or(u16::MAX)
    }

    pub(crate) fn find(&self, packet_id: u16) -> Option<usize> {
        // Packet IDs are usually consecutive, so try the computed index before scanning.
        let first = self.unacked.front()?.packet_id;
        let guess = usize::from(distance(first, packet_id));
        if self.unacked.get(guess).is_some_and(|flight| flight.packet_id == packet_id) {
            return Some(guess);
        }
        self.unacked.iter().position(|flight| flight.packet_id == packet_id)
    }

    /// Removes the unacknowledged PUBLISH at this index.
    pub(crate) fn remove(&mut self, index: usize) -> Option<Flight> {
        let flight = crate::remove_at(&mut self.unacked, index)?;
        // Acknowledgements come in batches, long after their messages were last used.
        crate::prefetch(self.unacked.iter().map(|it| &*it.queued.message));
        self.bytes -= flight.queued.size();
        if index < self.sent {
            self.sent -= 1;
        }
        Some(flight)
    }

    /// Handles the PUBREC for the flow at `index`; the caller sends PUBREL now. If earlier PUBRELs
    /// still await retransmission, this one is sent again after them, which is harmless.
    pub(crate) fn release(&mut self, index: usize) -> Option<Released> {
        let flight = self.remove(index)?;
        let released = Released { packet_id: flight.packet_id, seq: flight.queued.entry.seq };
        if self.released_sent == self.released.len() {
            self.released_sent += 1;
        }
        self.released.push_back(released);
        Some(released)
    }

    pub(crate) fn find_released(&self, packet_id: u16) -> Option<usize> {
        self.released.iter().position(|flow| flow.packet_id == packet_id)
    }

    pub(crate) fn remove_released(&mut self, index: usize) -> Option<Released> {
        let released = self.released.remove(index)?;
        if index < self.released_sent {
            self.released_sent -= 1;
        }
        Some(released)
    }
}

const fn successor(packet_id: u16) -> u16 {
    if packet_id == u16::MAX { 1 } else { packet_id + 1 }
}

/// The number of [`successor`] steps from one packet ID to another.
pub(crate) const fn distance(from: u16, to: u16) -> u16 {
    if to >= from { to - from } else { to.wrapping_sub(from).wrapping_sub(1) }
}

/// An outbound QoS 2 flow that has received its PUBREC and awaits PUBCOMP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Released {
    pub(crate) packet_id: u16,
    pub(crate) seq: u64,
}

/// The limit that has filled a session's window, so that queued messages wait for acknowledgements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WindowLimit {
    /// [`Limits::in_flight_max`].
    InFlightMax,
    /// The client's Receive Maximum, which is lower than that.
    ReceiveMaximum,
    /// [`Limits::inbox_bytes_max`], which also applies to the messages in flight.
    Bytes,
}

/// The result of handling a PUBACK or PUBCOMP from the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckOutcome {
    /// The flow is complete and the in-flight window has space again, so call `Session::pump` to
    /// send more queued messages.
    Done,
    /// The packet ID is unknown. This is harmless, for example a late duplicate.
    Unknown,
    /// The acknowledgement does not fit the flow's QoS or state: protocol error, close with 0x82.
    WrongFlow,
}

/// How to respond to a PUBREC from the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PubrecOutcome {
    /// Send PUBREL 0x00 [MQTT-4.3.3-4], also to a repeated PUBREC.
    Release,
    /// The client refused the message, which ends the flow. Send no PUBREL, but call
    /// `Session::pump` to send more queued messages.
    Ended,
    /// The packet ID is unknown: send PUBREL 0x92 (plain PUBREL in 3.1.1), unless the PUBREC was a
    /// refusal.
    Unknown,
    /// The packet id belongs to a QoS 1 flow: protocol error, close with 0x82.
    WrongFlow,
}
