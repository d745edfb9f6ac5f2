//! Why a connection ends.

use spanmq_reason_code::ReasonCode;
use spanmq_session::CloseCause;
use spanmq_trace::Cause;

use crate::codec::BadPacket;
use crate::ports::NO_MAJORITY;

/// The DISCONNECT text for a link's control message that is not accepted.
pub(super) const LINK_REFUSED: &str = "cluster link protocol error";

/// Why a connection ended, as counted in the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseReason {
    /// The client sent DISCONNECT.
    Disconnect,
    /// The socket was closed or failed.
    Gone,
    Protocol,
    TooLarge,
    KeepAlive,
    Slow,
    TakenOver,
    Kicked,
    Banned,
    /// The client's token or HTTP login has expired.
    Expired,
    /// A message or subscription was refused, which the client's MQTT version cannot report.
    V3Refusal,
    /// Another node has taken over the client's home.
    Deposed,
    /// This node has been cut off from the cluster for `cluster.lost_after`.
    Isolated,
    /// A drain, move, reload or shutdown, after which the client is expected to reconnect.
    Planned,
    /// The broker has panicked while it served the client.
    Panic,
}

/// Why the broker closes a connection, and the DISCONNECT that the client receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Close {
    /// The DISCONNECT reason code, or `None` to send no packet.
    pub(crate) code: Option<ReasonCode>,
    pub(crate) text: &'static str,
    pub(crate) reason: CloseReason,
    pub(crate) cause: CloseCause,
}

impl Close {
    pub(super) fn new(
        code: Option<ReasonCode>,
        text: &'static str,
        reason: CloseReason,
        cause: CloseCause,
    ) -> Self {
        Self { code, text, reason, cause }
    }

    /// Whether the client only has to reconnect, so that its will would be a false alarm. A restart of
    /// another node can cause a refusal that is over by now, but a full queue may last.
    pub(super) fn expects_reconnect(self) -> bool {
        match self.reason {
            CloseReason::Planned => true,
            CloseReason::V3Refusal => self.code != Some(ReasonCode::QUOTA_EXCEEDED),
            _ => false,
        }
    }

    /// The cause for a trace, and what its words leave out.
    pub(super) fn traced(self) -> (Cause, &'static str) {
        let cause = match (self.reason, self.code) {
            (CloseReason::Disconnect, _) if self.cause == CloseCause::Broken => {
                return (Cause::Normal, "its reason code reports an error");
            }
            (CloseReason::Disconnect, _) => Cause::Normal,
            (CloseReason::Gone, _) => Cause::TcpClosed,
            (CloseReason::Protocol, _) if self.text == LINK_REFUSED => Cause::LinkRefused,
            (CloseReason::Protocol, Some(ReasonCode::NOT_AUTHORIZED)) => Cause::NotAuthorized,
            (CloseReason::Protocol, Some(ReasonCode::SERVER_BUSY)) => Cause::LinkBusy,
            (CloseReason::Protocol, _) => return (Cause::ProtocolError, self.text),
            (CloseReason::TooLarge, _) => Cause::FrameTooLarge,
            (CloseReason::KeepAlive, _) => Cause::KeepAlive,
            (CloseReason::Slow, Some(ReasonCode::SERVER_BUSY)) => Cause::VolumeUsedUp,
            (CloseReason::Slow, _) if self == Self::out_of_room() => {
                return (Cause::Slow, self.text);
            }
            (CloseReason::Slow, _) => Cause::Slow,
            (CloseReason::TakenOver, _) if self == Self::taken_over(true) => Cause::TakenOverClean,
            (CloseReason::TakenOver, _) if self == Self::changed_region() => Cause::ChangedRegion,
            (CloseReason::TakenOver, _) => Cause::TakenOver,
            (CloseReason::Kicked, _) if self == Self::user_removed() => {
                return (Cause::Kicked, self.text);
            }
            (CloseReason::Kicked, _) => Cause::Kicked,
            (CloseReason::Banned, _) => Cause::Banned,
            (CloseReason::Expired, _) => Cause::LoginExpired,
            (CloseReason::V3Refusal, _) => return (Cause::V3Refusal, self.text),
            (CloseReason::Isolated, _) => Cause::Isolated,
            (CloseReason::Planned, _) if self == Self::shutdown() => Cause::Shutdown,
            (CloseReason::Planned, _) if self == Self::elsewhere() => Cause::Drained,
            (CloseReason::Planned, _) if self == Self::listener_changed() => Cause::ListenerChanged,
            (CloseReason::Planned | CloseReason::Deposed, _) => Cause::HomeMoves,
            (CloseReason::Panic, _) => Cause::InternalError,
        };
        (cause, "")
    }

    pub(crate) fn code(code: ReasonCode, text: &'static str) -> Self {
        Self::new(Some(code), text, CloseReason::Protocol, CloseCause::Broken)
    }

    pub(crate) fn protocol(text: &'static str) -> Self {
        Self::code(ReasonCode::PROTOCOL_ERROR, text)
    }

    pub(crate) fn topic(text: &'static str) -> Self {
        Self::code(ReasonCode::TOPIC_NAME_INVALID, text)
    }

    pub(crate) fn bad_packet(bad: BadPacket) -> Self {
        tracing::debug!(error = %bad, "a packet was refused");
        let (text, reason) = match bad {
            BadPacket::Malformed(text) | BadPacket::Protocol(text) => (text, CloseReason::Protocol),
            BadPacket::TooLarge { .. } => ("packet too large", CloseReason::TooLarge),
            BadPacket::TopicName(text) | BadPacket::ClientId(text) => (text, CloseReason::Protocol),
            _ => ("protocol error", CloseReason::Protocol),
        };
        Self::new(Some(bad.code()), text, reason, CloseCause::Broken)
    }

    /// Closes the connection without sending DISCONNECT.
    pub(crate) fn reason(reason: CloseReason) -> Self {
        Self::new(None, "", reason, CloseCause::Broken)
    }

    pub(crate) fn keep_alive() -> Self {
        let code = ReasonCode::KEEP_ALIVE_TIMEOUT;
        Self::new(Some(code), "keep alive", CloseReason::KeepAlive, CloseCause::Broken)
    }

    pub(crate) fn slow() -> Self {
        let code = ReasonCode::QUOTA_EXCEEDED;
        Self::new(Some(code), "the client does not read", CloseReason::Slow, CloseCause::Broken)
    }

    /// Ends a clean session with the largest queue, which would otherwise get a gap that it cannot see.
    pub(crate) fn out_of_room() -> Self {
        Self { text: "the node has no memory for the client's queue", ..Self::slow() }
    }

    pub(crate) fn taken_over(clean: bool) -> Self {
        let cause = if clean { CloseCause::TakenOverClean } else { CloseCause::TakenOver };
        Self::new(Some(ReasonCode::SESSION_TAKEN_OVER), "taken over", CloseReason::TakenOver, cause)
    }

    pub(crate) fn changed_region() -> Self {
        let (code, text) = (ReasonCode::SESSION_TAKEN_OVER, "connected to another region");
        Self::new(Some(code), text, CloseReason::TakenOver, CloseCause::Broken)
    }

    pub(crate) fn kicked() -> Self {
        let code = ReasonCode::ADMINISTRATIVE_ACTION;
        Self::new(Some(code), "administrative", CloseReason::Kicked, CloseCause::Broken)
    }

    pub(crate) fn user_removed() -> Self {
        Self { text: "the user was removed", ..Self::kicked() }
    }

    /// Uses 0x98 (Administrative action), because DISCONNECT has no reason code for a ban.
    pub(crate) fn banned() -> Self {
        let code = ReasonCode::ADMINISTRATIVE_ACTION;
        Self::new(Some(code), "banned", CloseReason::Banned, CloseCause::Broken)
    }

    pub(crate) fn expired() -> Self {
        let code = ReasonCode::NOT_AUTHORIZED;
        Self::new(Some(code), "the login has expired", CloseReason::Expired, CloseCause::Broken)
    }

    pub(crate) fn v3_refused(code: ReasonCode) -> Self {
        let text = match code {
            NO_MAJORITY => "a majority of the cluster did not answer in time",
            ReasonCode::QUOTA_EXCEEDED => "a queue, a disk or the memory is full",
            _ => "it may have been lost on its way",
        };
        Self::new(Some(code), text, CloseReason::V3Refusal, CloseCause::Broken)
    }

    pub(crate) fn elsewhere() -> Self {
        let text = "maintenance";
        let code = ReasonCode::USE_ANOTHER_SERVER;
        Self::new(Some(code), text, CloseReason::Planned, CloseCause::Broken)
    }

    /// Closes a connection because its home moves. It sends no DISCONNECT: the client may reconnect to
    /// the same address, and some clients, such as `mosquitto_sub`, do so only after a plain close.
    pub(crate) fn moved() -> Self {
        Self::reason(CloseReason::Planned)
    }

    /// Closes a connection after a reload. Like [`Self::moved`], it sends no DISCONNECT.
    pub(crate) fn listener_changed() -> Self {
        Self::new(None, "the listener has changed", CloseReason::Planned, CloseCause::Broken)
    }

    pub(crate) fn shutdown() -> Self {
        let code = ReasonCode::SERVER_SHUTTING_DOWN;
        Self::new(Some(code), "shutting down", CloseReason::Planned, CloseCause::Broken)
    }
}

impl From<BadPacket> for Close {
    fn from(bad: BadPacket) -> Self {
        Self::bad_packet(bad)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_way_to_close_has_its_own_cause_in_a_trace() {
        let closes = [
            Close::protocol("a rule"),
            Close::protocol(LINK_REFUSED),
            Close::code(ReasonCode::NOT_AUTHORIZED, ""),
            Close::code(ReasonCode::SERVER_BUSY, ""),
            Close::bad_packet(BadPacket::TooLarge { announced: 2, limit: 1 }),
            Close::reason(CloseReason::Gone),
            Close::keep_alive(),
            Close::slow(),
            Close::taken_over(false),
            Close::taken_over(true),
            Close::changed_region(),
            Close::kicked(),
            Close::banned(),
            Close::expired(),
            Close::v3_refused(NO_MAJORITY),
            Close::elsewhere(),
            Close::moved(),
            Close::listener_changed(),
            Close::shutdown(),
        ];
        let codes = std::collections::BTreeSet::from_iter(closes.map(|it| it.traced().0.code()));
        assert_eq!(codes.len(), closes.len(), "{codes:?}");
        let mut blamed = closes.into_iter().filter(|it| it.traced().0.words().contains("operator"));
        assert_eq!((blamed.next(), blamed.next()), (Some(Close::kicked()), None));
    }
}
