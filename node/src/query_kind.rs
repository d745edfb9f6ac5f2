//! The queries that nodes send to each other over the cluster port, apart from Raft's own.

use spanmq_raft::APPLICATION_KINDS;

/// The kind of a query, which selects its handler on the other node.
///
/// The numbers are part of the cluster protocol.
#[derive(Debug, Clone, Copy)]
#[repr(u16)]
pub(crate) enum QueryKind {
    /// Asks for data that only the other node has, to answer a REST API request.
    ApiQuestion = APPLICATION_KINDS + 2,
    /// Tells the leader which remote actors have sent this node a heartbeat, as JSON.
    Heartbeats = APPLICATION_KINDS + 3,
    /// Appends messages from an old journal to their session's queue.
    OldQueue = APPLICATION_KINDS + 6,
    /// Asks whether the session expiry and will delay timers of clients are still running.
    Countdown = APPLICATION_KINDS + 7,
    /// Asks for a node's `$SYS` values. The request is the version that the sender has, as JSON. The
    /// response is `null` if that is the latest.
    SysValues = APPLICATION_KINDS + 12,
    /// Asks for the status of a copy of a home. The request is the home ID, as JSON.
    HomeReport = APPLICATION_KINDS + 16,
    /// Stores a batch of a link buffer in the home of the requesting node. The response says
    /// whether the batch is safely stored.
    KeepLinkBatch = APPLICATION_KINDS + 17,
    /// Asks how far the messages in one log of a link's buffer have been forwarded. The request is
    /// the name of the log.
    LinkProgress = APPLICATION_KINDS + 18,
    /// Asks a mirror to start a standby for a home. The request is the home ID and
    /// the epoch to prepare for, as JSON. The response says whether the standby is ready.
    PrepareStandby = APPLICATION_KINDS + 19,
    /// Asks whether a node would serve more homes, and which home has its clean sessions.
    BalanceStatus = APPLICATION_KINDS + 20,
    /// Asks a primary to move a home. The request is the home ID and the next primary, as JSON.
    MoveHome = APPLICATION_KINDS + 21,
    /// A request to `linking` on another node, such as the owner of an MQTT link.
    Linking = APPLICATION_KINDS + 24,
    /// Asks a node to close a client's older connections, and to answer when their `disconnected`
    /// events are delivered. The request is the client ID and its new epoch, as JSON.
    FormerEvents = APPLICATION_KINDS + 26,
    /// An exchange of reports on the two nodes' health, as JSON.
    Health = APPLICATION_KINDS + 27,
    /// Asks for the next page of a node's cache of verified passwords.
    VerifiedPasswords = APPLICATION_KINDS + 32,
    /// Asks whether a member works with another leader than the asking node, as JSON.
    OtherLeader = APPLICATION_KINDS + 40,
}

impl From<QueryKind> for u16 {
    fn from(kind: QueryKind) -> Self {
        kind as Self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_kinds_keep_their_numbers_on_the_wire() {
        let pinned = [
            (QueryKind::ApiQuestion, 258),
            (QueryKind::Heartbeats, 259),
            (QueryKind::OldQueue, 262),
            (QueryKind::Countdown, 263),
            (QueryKind::SysValues, 268),
            (QueryKind::HomeReport, 272),
            (QueryKind::KeepLinkBatch, 273),
            (QueryKind::LinkProgress, 274),
            (QueryKind::PrepareStandby, 275),
            (QueryKind::BalanceStatus, 276),
            (QueryKind::MoveHome, 277),
            (QueryKind::Linking, 280),
            (QueryKind::FormerEvents, 282),
            (QueryKind::Health, 283),
            (QueryKind::VerifiedPasswords, 288),
            (QueryKind::OtherLeader, 296),
        ];
        for (kind, number) in pinned {
            assert_eq!(u16::from(kind), number, "{kind:?}");
        }
    }
}
