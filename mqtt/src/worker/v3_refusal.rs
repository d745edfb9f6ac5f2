//! MQTT 3.1.1 cannot report a refused publish. Without an acknowledgement, the client would stall
//! once its in-flight window is full. The broker therefore closes the connection, so that the
//! client reconnects and resends. The close is delayed until a reconnect would be accepted.

use spanmq_reason_code::ReasonCode;

use super::close_reason::Close;
use super::mail::SlotKey;
use crate::ports::{NOT_RETAINED, Outcome};

/// An MQTT 3.x connection that must be closed because a refusal cannot be reported to it.
pub(crate) struct V3Refusal {
    pub(super) key: SlotKey,
    /// The connection number.
    pub(super) number: u64,
    pub(super) close: Close,
}

/// Whether an MQTT 3.1.1 client gets a normal acknowledgement for this outcome. That includes an
/// unauthorized publish [MQTT-3.3.5-2], one with a refused topic, and one that only failed to be
/// retained, because the client would otherwise resend them forever.
pub(super) fn is_answered(outcome: Outcome) -> bool {
    match outcome {
        Outcome::Held | Outcome::NoSubscribers => true,
        Outcome::Refused(code) => matches!(
            code,
            ReasonCode::NOT_AUTHORIZED | ReasonCode::TOPIC_NAME_INVALID | NOT_RETAINED
        ),
    }
}
