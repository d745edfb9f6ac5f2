//! Keeps queued messages from a client that has lost the right to read them (decision 83).
//!
//! After a possible change of rights, the queue is *in doubt*: nothing is sent until the shell has
//! screened the messages in memory, and later each portion that is read back from the store. Those
//! that the client may not read are *parked* in a second inbox, so that the others pass.
//!
//! Only a connected session has parked messages, and the journal does not know of them. They return to
//! their places when the connection ends, and at the next doubt.

use std::ops::Range;

use super::Session;
use crate::inbox::{Inbox, Queued};
use crate::window::Released;
use crate::{DropReason, InboxEntry, JournalOp, Message, QoS};

#[derive(Debug, Default)]
pub(super) struct Screening {
    /// The sequence numbers of the entries that are still to be screened.
    doubted: Range<u64>,
    /// Whether some of them are in memory.
    is_due: bool,
    pub(super) parked: Inbox,
}

impl Screening {
    /// Notes that messages were read back from the store.
    pub(super) fn on_loaded(&mut self) {
        self.is_due |= !self.doubted.is_empty();
    }
}

impl Session {
    /// Notes that the client's rights may have changed, so that all its waiting messages need
    /// screening. Call it also for each new connection.
    pub fn doubt_queue(&mut self) {
        self.unpark();
        let has_waiting =
            self.inbox.messages() + self.inbox.spilled() > 0 || self.window.next_unsent().is_some();
        if has_waiting && self.is_connected() {
            let (doubted, parked) = (0..self.next_seq, Inbox::default());
            self.screening = Some(Box::new(Screening { doubted, is_due: true, parked }));
        }
    }

    /// Has the message that was queued last screened, without doubting the parked ones again.
    #[cold]
    pub(super) fn doubt_newest(&mut self) {
        if !self.is_connected() {
            return;
        }
        let screening = self.screening.get_or_insert_default();
        if screening.doubted.is_empty() {
            screening.doubted.start = self.next_seq - 1;
        }
        (screening.doubted.end, screening.is_due) = (self.next_seq, true);
    }

    /// Whether nothing is sent until [`Self::park`] is called.
    #[inline]
    #[must_use]
    pub fn needs_screening(&self) -> bool {
        self.screening.as_ref().is_some_and(|it| it.is_due)
    }

    /// The messages to screen now, each with its sequence number and the QoS of its delivery. A flow
    /// past its PUBREC is not among them: it has no message any more, and must be completed.
    pub fn doubted(&self) -> impl Iterator<Item = (u64, &Message, QoS)> {
        let doubted = self.screening.as_ref().map_or(0..0, |it| it.doubted.clone());
        let repeats = self.window.unacked().range(self.window.sent()..).map(|it| &it.queued);
        let all = repeats.chain(self.inbox.in_memory());
        let all = all.filter(move |it| doubted.contains(&it.entry.seq));
        all.map(|it| (it.entry.seq, &*it.message, it.entry.qos))
    }

    /// Ends a screening: parks those of [`Self::doubted`] that are `denied`, and lets the others pass. A
    /// parked retransmission keeps its packet ID, because the client may have got the first copy.
    pub fn park(&mut self, mut denied: Vec<u64>, ops: &mut Vec<JournalOp>) {
        let Some(mut screening) = self.screening.take() else { return };
        let Screening { doubted, parked, .. } = &mut *screening;
        denied.sort_unstable();
        let passes = |it: &Queued| denied.binary_search(&it.entry.seq).is_err();
        self.window.park(passes);
        let (may_spill, limits, drops) = (self.may_spill(), &self.limits, &mut self.drops);
        self.inbox.retain(|queued| {
            let stays = passes(queued);
            if !stays {
                let evicted = |it: &InboxEntry| {
                    drops.add_queued(it, DropReason::Evicted);
                };
                parked.park(queued.clone(), may_spill, limits, evicted);
            }
            stays
        });
        let next = self.inbox.spilled_entries().next();
        doubted.start = next.map_or(doubted.end, |it| it.seq).max(doubted.start);
        screening.is_due = false;
        let is_needed = !screening.doubted.is_empty() || !screening.parked.is_empty();
        self.screening = is_needed.then_some(screening);
        self.limit_parked_flights(ops);
    }

    /// The number of queued messages that wait for the client's right to read them.
    #[must_use]
    pub fn parked_messages(&self) -> usize {
        self.parked().map_or(0, |it| it.messages() + it.spilled())
    }

    /// Whether any queued or unacknowledged message is parked.
    #[must_use]
    pub fn has_parked(&self) -> bool {
        self.parked_messages() > 0 || !self.window.parked().is_empty()
    }

    /// The inbox of the parked messages.
    pub(super) fn parked(&self) -> Option<&Inbox> {
        self.screening.as_ref().map(|it| &it.parked)
    }

    /// Returns the parked messages to their places. The caller must doubt the queue, or end the
    /// connection.
    pub(super) fn unpark(&mut self) {
        self.window.unpark();
        if let Some(screening) = self.screening.take() {
            self.inbox.merge(screening.parked, self.limits.message_expiry_max_s);
        }
    }

    /// Drops the oldest parked messages until `queued` fits. They count against the limits of the
    /// queue, and must not keep a readable message out.
    #[cold]
    pub(super) fn evict_parked_for(&mut self, queued: &Queued, ops: &mut Vec<JournalOp>) {
        let (may_spill, is_journaled) = (self.may_spill(), self.is_persistent());
        let Some(screening) = &mut self.screening else { return };
        while let Some(entry) =
            screening.parked.yield_room(&self.inbox, queued, may_spill, &self.limits)
        {
            self.drops.add_queued(&entry, DropReason::Evicted);
            if is_journaled && entry.qos.is_acknowledged() {
                ops.push(JournalOp::Dropped { seq: entry.seq });
            }
        }
    }

    /// Gives up the oldest parked retransmissions beyond two windows, because each holds a packet ID
    /// and its message. QoS 2 needs a PUBREL, for a client that has got the first copy.
    fn limit_parked_flights(&mut self, ops: &mut Vec<JournalOp>) {
        while self.window.parked().len() > 2 * usize::from(self.limits.in_flight_max) {
            let flight = &self.window.parked()[0];
            let (packet_id, entry) = (flight.packet_id, flight.queued.entry.clone());
            let Some(index) = self.window.recall(packet_id, entry.qos) else { return };
            self.drops.add_queued(&entry, DropReason::Evicted);
            if entry.qos == QoS::ExactlyOnce {
                self.window.remove(index);
                self.window.add_released(Released { packet_id, seq: entry.seq });
                self.log(ops, || JournalOp::Released { seq: entry.seq, packet_id });
            } else {
                self.end_flight(index, ops);
            }
        }
    }
}
