//! MQTT 3.1.1 has no word for a refused message. A client that waits for an acknowledgement which never
//! comes is stuck as soon as it has as many of them as it allows itself. So its connection ends: it comes
//! again, and sends the message again. That waits until it would be let in again.

use spanmq_session::reason::NOT_AUTHORIZED;

use super::Worker;
use super::close_reason::Close;
use super::mail::SlotKey;
use crate::ports::{NOT_RETAINED, Outcome};

/// A connection that is owed an answer which it cannot be given.
pub(super) struct V3Refusal {
    key: SlotKey,
    /// Of the connection.
    number: u64,
    close: Close,
}

/// Whether a 3.1.1 client is answered all the same. Without the right to publish it would send again
/// and again [MQTT-3.3.5-2]; so it would where only the retained copy found no room.
pub(super) fn is_answered(outcome: Outcome) -> bool {
    match outcome {
        Outcome::Held | Outcome::NoSubscribers => true,
        Outcome::Refused(code) => matches!(code, NOT_AUTHORIZED | NOT_RETAINED),
    }
}

impl Worker {
    pub(super) fn refuse_v3(&mut self, key: SlotKey, outcome: Outcome) {
        let Some(conn) = self.slots.get_mut(key).and_then(|slot| slot.conn.as_mut()) else {
            return;
        };
        if std::mem::replace(&mut conn.v3_refused, true) {
            return;
        }
        let Outcome::Refused(code) = outcome.for_publisher() else { return };
        let v3_refused = V3Refusal { key, number: conn.number, close: Close::v3_refused(code) };
        self.v3_refused.push(v3_refused);
        self.flusher.arm();
    }

    /// Ends these connections, if their clients can connect again: not without a majority, without
    /// memory, or while a disk is full. Looked at with each tick.
    pub(super) fn close_v3_refused(&mut self) {
        let can_return = |worker: &mut Self| {
            let memory_is_high = worker.shared.config.connections.memory_is_high.is_high();
            worker.routes.has_lease() && !memory_is_high && worker.unsaved.is_empty()
        };
        if self.v3_refused.is_empty() || !can_return(self) {
            return;
        }
        for V3Refusal { key, number, close } in std::mem::take(&mut self.v3_refused) {
            self.guarded(key, |worker| worker.close_if(key, number, close));
        }
    }
}
