//! Decides whether a message enters a session's queue, is a duplicate, or must be refused.

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{Delivered, JournalOp, MatchedOptions, Message, QoS};

use super::partition::Partition;
use super::ticket::Tickets;
use crate::ports::BUSY;

impl Partition {
    /// Gives a message to the session in slot `index`, or returns the code of its refusal. `None` if
    /// the session has had it before; `ticket` then waits until that copy is replicated.
    #[inline]
    pub(super) fn admit(
        &mut self,
        (now, index): (Instant, u32),
        (message, options): (&Arc<Message>, &MatchedOptions),
        (ticket, tickets): (Option<u32>, &mut Tickets),
        ops: &mut Vec<JournalOp>,
    ) -> Option<Result<Delivered, ReasonCode>> {
        let slot = self.slots.at_mut(index)?;
        // Check for duplicates only on non-shared subscriptions. A message for a shared group takes
        // a single path, so moving the session cannot duplicate it; if it arrives again, it is a
        // deliberate redelivery.
        let plain = options.shared.is_none();
        if plain && slot.seen.as_ref().is_some_and(|seen| seen.contains(&message.id)) {
            self.store.await_copies(ticket, tickets);
            return None;
        }
        let qos = message.qos.min(options.qos);
        if slot.unsaved && qos.is_acknowledged() && ticket.is_some() {
            return Some(Err(BUSY));
        }
        let (once, client_id) = (plain && qos == QoS::ExactlyOnce, slot.session.client_id());
        // Skip the journal's duplicate check for retained messages (they have no ticket), because
        // each new subscription must get them.
        let is_journaled = || ticket.is_some() && self.home.has_received(message.id, client_id);
        if once
            && (self.qos2_history.had(message.id, message.repeated, client_id) || is_journaled())
        {
            // If the first delivery was spilled and its write failed, the queue has no body for it.
            if slot.session.spilled_messages() > 0 && self.store.is_enabled() {
                self.store.journal_body(message, None, tickets);
                self.qos2_history.bodies_rewritten += 1;
            }
            self.store.await_copies(ticket, tickets);
            return None;
        }
        let is_stored = ticket.is_some() && qos.is_acknowledged() && slot.session.is_persistent();
        if is_stored
            && self.store.is_enabled()
            && let Some(code) = self.home.space_refusal(message, !plain)
        {
            return Some(Err(code));
        }
        let delivered = slot.session.deliver(now, message, options, ops);
        if once && !matches!(delivered, Delivered::Dropped(_)) {
            self.qos2_history.note(message.id, message.repeated, slot.session.client_id());
        }
        if plain && slot.residence.is_frozen() && !matches!(delivered, Delivered::Dropped(_)) {
            slot.residence.note_received(message.id);
        }
        Some(Ok(delivered))
    }
}
