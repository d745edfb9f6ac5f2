//! The reason codes of a link's status, and their messages.
//!
//! The dashboard recognises a message by its full text, so change its copy in
//! `dashboard/src/i18n/reasons*.ts` together with the message.

use spanmq_reason_code::ReasonCode;

macro_rules! words {
    ($($variant:ident = $word:literal, $sentence:literal;)*) => {
        /// A reason in a link's status. Its code is stable, because scripts and tests compare it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum ReasonWord { $(#[doc = $sentence] $variant),* }

        impl ReasonWord {
            pub const ALL: &'static [ReasonWord] = &[$(ReasonWord::$variant),*];

            /// The machine-readable reason code.
            pub const fn as_str(self) -> &'static str {
                match self { $(ReasonWord::$variant => $word),* }
            }

            /// The human-readable message.
            pub const fn sentence(self) -> &'static str {
                match self { $(ReasonWord::$variant => $sentence),* }
            }
        }
    };
}

words! {
    NameNotFound = "name_not_found", "The host name of the remote cluster cannot be resolved.";
    ConnectionRefused = "connection_refused", "The remote host refuses TCP connections on this port.";
    ConnectTimeout = "connect_timeout", "The remote did not answer the connection attempt in time.";
    Unreachable = "unreachable", "There is no network path to the remote host.";
    ConnectionLost = "connection_lost", "The connection to the remote was lost.";
    KeepAliveTimeout = "keep_alive_timeout", "The remote stopped answering pings.";
    TlsUntrusted = "tls_untrusted", "The certificate of the remote is not signed by a trusted authority.";
    TlsNameMismatch = "tls_name_mismatch", "The certificate of the remote is for another host name.";
    TlsVersion1 = "tls_version_1", "The certificate of the remote uses X.509 version 1, which cannot be verified.";
    TlsNoNames = "tls_no_names", "The certificate of the remote names no host: it has no subjectAltName.";
    TlsExpired = "tls_expired", "The certificate of the remote is expired or not yet valid.";
    TlsClientCertificate = "tls_client_certificate", "The remote asks for a client certificate, or refuses ours.";
    TlsFailed = "tls_failed", "The TLS handshake failed.";
    NotTls = "not_tls", "The remote port does not speak TLS.";
    LocalTlsFiles = "local_tls_files", "A certificate or key file of the link cannot be read.";
    SecretUnreadable = "secret_unreadable", "A file with a secret of the link cannot be read.";
    LoginRefused = "login_refused", "The remote refuses the user name or password.";
    ClientIdRefused = "client_id_refused", "The remote refuses the client id of the link.";
    Banned = "banned", "The remote has banned this client or address.";
    PeerNotMqtt5 = "peer_not_mqtt5", "The remote port does not speak MQTT 5.";
    ServerBusy = "server_busy", "The remote is busy or shutting down.";
    ConnectRefused = "connect_refused", "The remote refuses the MQTT connection.";
    AclDenied = "acl_denied", "The remote's access rules forbid the link's control topics.";
    RespSubscriptionDenied = "resp_subscription_denied", "The remote refuses the subscription to the link's response topic.";
    UnknownCluster = "unknown_cluster", "The remote has no link for the name of this cluster.";
    BadRemoteClusterName = "bad_remote_cluster_link_name", "The name of the remote cluster differs from the name of this link.";
    LinkDisabledAtRemote = "cluster_link_disabled", "The remote has a link for this cluster, but it is disabled.";
    RemoteSilent = "remote_silent", "The remote accepts this link, but none of its nodes connects back to this cluster, so no messages or routes arrive from it.";
    Refused = "handshake_refused", "The remote refuses the link handshake.";
    HandshakeTimeout = "handshake_timeout", "The remote did not answer the link handshake within 5 seconds.";
    ProtocolError = "protocol_error", "The remote sent data that violates the link protocol.";
    RemoteProtocolError = "remote_protocol_error", "The remote closed the connection because of a link protocol error.";
    BatchRefused = "batch_refused", "The remote refuses a batch of routes.";
    BatchTimeout = "batch_timeout", "The remote did not acknowledge a batch of routes in time.";
    ClientIdConflict = "clientid_conflict", "Another client uses the client id of this link at the remote.";
    QuotaExceeded = "quota_exceeded", "The remote's quota for this link is used up.";
    PacketTooLarge = "packet_too_large", "A message is larger than the remote accepts.";
    UnackedTooLong = "unacked_too_long", "The remote left a forwarded message unacknowledged for too long.";
    LinkUnconfirmed = "link_unconfirmed", "The remote does not permit the check of its half of the link, so messages would be lost if that half were disabled.";
    BufferFull = "buffer_full", "The buffer of the link is full.";
    BacklogNotShrinking = "backlog_not_shrinking", "The backlog of the link does not shrink.";
    BacklogStalled = "backlog_stalled", "The link is connected, but its queued messages do not move.";
    MessagesStuck = "messages_stuck", "The remote does not accept some messages, so they wait. Other messages are sent.";
    VolumeUsedUp = "volume_used_up", "The link has used up its data volume (cap.volume). Only exempt classes are sent; other messages stay queued.";
    SingleAddress = "single_address", "The link has only one address of a remote with several nodes, so it fails whenever that node is down.";
    BufferUnusable = "buffer_unusable", "The buffer of the link cannot be opened on this node; QoS 1 and 2 messages for it are refused.";
    ClockSkew = "clock_skew", "The clocks of this node and of the remote differ.";
    SessionEnded = "session_ended", "The remote ended the connection.";
    PeerNotBound = "peer_not_bound", "The link has no inbound rule, so the first client that claimed to be the remote is trusted as the remote.";
    IdentityMismatch = "identity_mismatch", "An unauthorized client claims to be the remote cluster.";
    VerifyNone = "tls_verify_none", "The certificate of the remote is not verified.";
    SyncOverflow = "sync_overflow", "Too many route changes accumulated while the remote was unreachable; all routes are sent again.";
    NoQuorum = "no_quorum", "This cluster has no quorum and cannot store what the remote sends.";
    ClusterBusy = "cluster_busy", "This cluster has a quorum, but cannot store what the remote sends for now.";
    DeliveryTimeout = "delivery_timeout", "This cluster did not store the remote's messages in time, so the link reconnects.";
    NodeUnreachable = "node_unreachable", "This node did not answer.";
    NotMqtt = "not_mqtt", "The remote port accepts none of the MQTT versions that the link may use.";
    WebsocketRefused = "websocket_refused", "The remote refuses the WebSocket upgrade.";
    LoopRisk = "loop_risk", "The remote supports neither MQTT 5 nor the bridge bit, so it would send the link's own messages back.";
    PublishRefused = "publish_refused", "The remote refuses a message.";
    PublishUnacknowledged = "publish_unacknowledged", "The remote has received a message but does not acknowledge it.";
    RemoteEchoes = "remote_echoes", "The remote accepts the bridge bit, but sends the link's own messages back. The link drops these copies.";
    InboundUnusable = "inbound_unusable", "A message from the remote was too large or malformed, and was dropped.";
    SubscriptionDenied = "subscription_denied", "The remote refuses a subscription, so its messages do not arrive.";
    SubscriptionsWidened = "subscriptions_widened", "The link cannot subscribe to each needed filter at the remote. It uses the broader filters of its topics setting instead, so it also receives unwanted messages.";
    QosDowngraded = "qos_downgraded", "The remote grants only QoS 0, so messages can be lost when the connection breaks.";
    RetainUnavailable = "retain_unavailable", "The remote does not support retained messages, so messages are sent to it without the retain flag.";
    SessionShortened = "session_shortened", "The remote keeps the session for less time than mqtt.session_expiry. Messages published there during a longer outage are lost.";
    SessionLost = "session_lost", "The remote did not keep the session. Messages published there while the link was down are lost.";
    ClientIdShared = "clientid_shared", "The remote allows one session per login, regardless of the client id, so a second connection disconnects the link.";
    RetainedSyncFailed = "retained_sync_failed", "The retained messages could not be compared with the remote's.";
    StateTopicRefused = "state_topic_refused", "The remote has not accepted the link's state message, so the link does not appear as connected there.";
    RetainedSyncUnconfirmed = "retained_sync_unconfirmed", "The remote is either busy or has no retained messages for some topics, so the local values are kept for now.";
    RetainedSyncIncomplete = "retained_sync_incomplete", "The remote has left out some of its retained messages, so values may be missing here.";
    RetainedWildcardsIgnored = "retained_wildcards_ignored", "The remote sends no retained messages for filters with wildcards, so only topics that are known here are synced.";
    RetainedSyncLimited = "retained_sync_limited", "The remote does not mark live messages as retained, so retained messages are updated only by the periodic comparison.";
    RetainedFetchFailed = "retained_fetch_failed", "Retained messages could not be fetched from the remote, so new subscribers get the last known ones.";
    RetainedNotSynced = "retained_not_synced", "Retained messages in this cluster match the link's topics, but the link does not sync retained messages.";
    EditNeedsApproval = "edit_needs_approval", "The hub asks for topics beyond this site's ceiling. That direction keeps its former filters until you approve.";
    RegionUnsupported = "region_unsupported", "The remote does not support regions, so this is a plain link.";
    RegionMismatch = "region_mismatch", "The two halves of the link have different region settings, and only what both have takes effect.";
    RegionInterrupted = "region_interrupted", "Changes of logins, or the connections of selected clients, are not reaching the other region.";
    LoginsStale = "logins_stale", "The copied logins have not been compared with their source lately, and may be outdated.";
    LoginSourceRefused = "login_source_refused", "The source of the logins is new, or has been rebuilt, restored or recovered, so the copies are kept as they are.";
    LoginConflict = "login_conflict", "Local users, rules or bans hide those of the source, or were written while this cluster was a source that could not share them.";
    ClientIdCollision = "clientid_collision", "A selected client ID has different logins in the two regions, so both connections stay open.";
    StatusNotSynced = "status_not_synced", "A selected client's will has a retained topic that the link does not sync, so a region that the client leaves keeps its old status.";
    NotHttp = "not_http", "The remote port does not speak HTTP/1.1, or does not match the URL's scheme (http or https).";
    RequestTimeout = "request_timeout", "The receiver did not answer a request in time. Messages stay queued.";
    HttpUnavailable = "http_unavailable", "The receiver is temporarily unavailable. Messages stay queued.";
    HttpDenied = "http_denied", "The receiver refuses the credentials of the link. Messages stay queued.";
    HttpWrongTarget = "http_wrong_target", "The receiver does not accept this URL, method or content type. Messages stay queued.";
    HttpRedirected = "http_redirected", "The receiver answers with a redirect, which the link does not follow. Messages stay queued.";
    KafkaUnavailable = "kafka_unavailable", "Kafka is unreachable or temporarily not accepting records. Messages stay queued.";
    SaslRefused = "sasl_refused", "Kafka refuses the user name, the password or the SASL mechanism.";
    KafkaTopicMissing = "kafka_topic_missing", "The Kafka topic does not exist. Messages stay queued.";
    KafkaTopicDenied = "kafka_topic_denied", "Kafka does not allow the link to write to the topic. Messages stay queued.";
    KafkaRecordTooLarge = "kafka_record_too_large", "A message is too large for Kafka.";
    MessageRefused = "message_refused", "The receiver refuses a message.";
    SendNarrowed = "send_narrowed", "Buffered messages were dropped, because their topics may no longer leave over this link.";
    MessageUnsendable = "message_unsendable", "A message cannot be put into the format that the link sends.";
    DeadLetterRefused = "dead_letter_refused", "A dead letter was lost, because a subscriber of the dead-letter topic could not accept it.";
    InvitationExpired = "invitation_expired", "The invitation expired before this site accepted it.";
    InvitationUsed = "invitation_used", "The invitation was accepted by another site, or by this one before it lost its data.";
    InvitationRevoked = "invitation_revoked", "The hub has revoked or replaced the invitation.";
    InvitationOfOtherCluster = "invitation_of_other_cluster", "The cluster at this address does not know the invitation.";
    Disabled = "disabled", "The link is disabled here.";
    Paused = "paused", "The link is paused here: messages are buffered, not sent.";
    Starting = "starting", "The link is starting.";
}

impl ReasonWord {
    /// Whether the remote responded with a refusal, which needs a configuration change on one side.
    pub const fn is_refusal(self) -> bool {
        use ReasonWord as W;
        matches!(
            self,
            W::UnknownCluster
                | W::BadRemoteClusterName
                | W::LinkDisabledAtRemote
                | W::Refused
                | W::AclDenied
                | W::RespSubscriptionDenied
                | W::LoginRefused
                | W::ClientIdRefused
                | W::Banned
                | W::PeerNotMqtt5
                | W::ConnectRefused
                | W::BatchRefused
                | W::QuotaExceeded
                | W::NotMqtt
                | W::WebsocketRefused
                | W::LoopRisk
        ) || self.is_about_invitation()
    }

    /// Whether this reason means that the remote closed the connection, possibly in reaction to the
    /// last packet that the link sent.
    pub const fn is_hang_up(self) -> bool {
        use ReasonWord as W;
        matches!(
            self,
            W::ConnectionLost
                | W::SessionEnded
                | W::AclDenied
                | W::PacketTooLarge
                | W::RemoteProtocolError
        )
    }

    /// Whether this is an invitation error, which a hub sends as the reason string of its CONNACK.
    pub const fn is_about_invitation(self) -> bool {
        use ReasonWord as W;
        matches!(
            self,
            W::InvitationExpired
                | W::InvitationUsed
                | W::InvitationRevoked
                | W::InvitationOfOtherCluster
        )
    }

    /// Looks up a reason by its code.
    pub fn parse(word: &str) -> Option<ReasonWord> {
        Self::ALL.iter().copied().find(|known| known.as_str() == word)
    }

    /// The reason for an acknowledgement with an error code (0x80 or higher).
    pub const fn from_ack(code: ReasonCode) -> ReasonWord {
        match code {
            ReasonCode::NOT_AUTHORIZED => ReasonWord::AclDenied,
            ReasonCode::PACKET_TOO_LARGE => ReasonWord::PacketTooLarge,
            ReasonCode::QUOTA_EXCEEDED => ReasonWord::QuotaExceeded,
            _ => ReasonWord::BatchRefused,
        }
    }
}
