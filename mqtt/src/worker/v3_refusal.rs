//! MQTT 3.1.1 cannot report a refused publish. Without an acknowledgement, the client would stall
//! once its in-flight window is full. The broker therefore closes the connection, so that the
//! client reconnects and resends. The close is delayed until a reconnect would be accepted.

use spanmq_reason_code::ReasonCode;

use super::Worker;
use super::close_reason::Close;
use super::mail::HomeKey;
use super::mail::SlotKey;
use crate::ports::{NOT_RETAINED, Outcome};

/// An MQTT 3.x connection that must be closed because a refusal cannot be reported to it.
pub(super) struct V3Refusal {
    key: SlotKey,
    /// The connection number.
    number: u64,
    close: Close,
}

/// Whether an MQTT 3.1.1 client gets a normal acknowledgement for this outcome. That includes an
/// unauthorized publish [MQTT-3.3.5-2] and one that only failed to be retained, because the client
/// would otherwise resend them forever.
pub(super) fn is_answered(outcome: Outcome) -> bool {
    match outcome {
        Outcome::Held | Outcome::NoSubscribers => true,
        Outcome::Refused(code) => matches!(code, ReasonCode::NOT_AUTHORIZED | NOT_RETAINED),
    }
}

impl Worker {
    pub(super) fn refuse_v3(&mut self, key: SlotKey, outcome: Outcome) {
        let Some(conn) = self.homes.slot_mut(key).and_then(|slot| slot.conn.as_mut()) else {
            return;
        };
        if std::mem::replace(&mut conn.v3_refused, true) {
            return;
        }
        let Outcome::Refused(code) = outcome.for_publisher() else { return };
        let v3_refused = V3Refusal { key, number: conn.number, close: Close::v3_refused(code) };
        if let Some(partition) = self.homes.get_mut(key.home) {
            partition.v3_refused.push(v3_refused);
        }
        self.flusher.arm();
    }

    /// Closes the MQTT 3.x connections that had a publish refused, which that version cannot
    /// report. Waits until their clients could reconnect: the node has a lease, enough memory and a
    /// writable disk. Called in every tick.
    pub(super) fn close_v3_refused(&mut self, home: HomeKey) {
        let Some(partition) = self.homes.get_mut(home).filter(|it| !it.v3_refused.is_empty())
        else {
            return;
        };
        let memory_is_high = self.shared.config.connections.memory_is_high.is_high();
        let can_store = !partition.store.has_unsaved() && !partition.home.lacks_space();
        if !self.routes.has_lease() || memory_is_high || !can_store {
            return;
        }
        for V3Refusal { key, number, close } in std::mem::take(&mut partition.v3_refused) {
            self.guarded(key, |worker| worker.close_if(key, number, close));
        }
    }
}
