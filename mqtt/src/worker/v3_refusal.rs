//! MQTT 3.1.1 cannot report a refused publish. Without an acknowledgement, the client would stall
//! once its in-flight window is full. The broker therefore closes the connection, so that the
//! client reconnects and resends. The close is delayed until a reconnect would be accepted.

use spanmq_reason_code::ReasonCode;

use super::Worker;
use super::close_reason::Close;
use super::mail::{HomeKey, SlotKey};
use crate::ports::{NOT_RETAINED, Outcome};

/// An MQTT 3.x connection that must be closed because a refusal cannot be reported to it.
pub(super) struct V3Refusal {
    pub(super) key: SlotKey,
    /// The connection number.
    pub(super) number: u64,
    pub(super) close: Close,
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
    /// Closes the MQTT 3.x connections that had a publish refused, which that version cannot
    /// report. Waits until their clients could reconnect: the node has a lease, enough memory and a
    /// writable disk. Called in every tick.
    pub(super) fn close_v3_refused(&mut self, home: HomeKey) {
        let Some(partition) = self.homes.get_mut(home).filter(|it| !it.cx.v3_refused.is_empty())
        else {
            return;
        };
        let memory_is_high = self.cx.shared.config.connections.memory_is_high.is_high();
        let can_store = !partition.cx.store.has_unsaved() && !partition.cx.shared.lacks_space();
        if !self.cx.routes.has_lease() || memory_is_high || !can_store {
            return;
        }
        for V3Refusal { key, number, close } in std::mem::take(&mut partition.cx.v3_refused) {
            self.guarded(key, |worker| worker.close_if(key, number, close));
        }
    }
}
