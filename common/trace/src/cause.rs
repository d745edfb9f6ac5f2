//! Every cause that a step can have, with its code for programs and its words for people.
//!
//! A step takes no other cause, so a new way for a message or connection to end compiles only once it
//! is listed here. Released codes stay. The web UI's tests read this list.

macro_rules! causes {
    ($($name:ident = $code:literal, $words:literal;)*) => {
        /// Why a step has happened.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Cause {
            $(#[doc = $words] $name,)*
        }

        impl Cause {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            #[must_use]
            pub const fn code(self) -> &'static str {
                match self {
                    $(Self::$name => $code,)*
                }
            }

            #[must_use]
            pub const fn words(self) -> &'static str {
                match self {
                    $(Self::$name => $words,)*
                }
            }
        }
    };
}

causes! {
    // A connection fails before its CONNACK.
    TooManyConnections = "too_many_connections", "the node or the listener has reached its limit of connections";
    TooManyPending = "too_many_pending", "too many connections have not logged in yet";
    TooManyFromAddress = "too_many_from_address", "its address has reached its limit of connections";
    SocketFailed = "socket_failed", "its socket cannot be set up";
    ProxyFailed = "proxy_failed", "there is no valid PROXY header";
    TlsFailed = "tls_failed", "the TLS handshake has failed";
    WebSocketFailed = "websocket_failed", "the WebSocket upgrade has failed";
    NoConnect = "no_connect", "no CONNECT has arrived in time";
    BadConnect = "bad_connect", "its first packet is not a valid CONNECT";
    ClosedEarly = "closed_early", "the client has closed the connection before CONNACK";

    // A connection ends.
    Normal = "normal", "the client has sent DISCONNECT";
    TcpClosed = "tcp_closed", "the connection has ended without DISCONNECT";
    SslClosed = "ssl_closed", "the TLS connection has ended without DISCONNECT";
    KeepAlive = "keepalive_timeout", "the client was silent for longer than its keep-alive or the idle timeout allows";
    TakenOver = "takenover", "another connection with the same client ID has taken over the session";
    ChangedRegion = "changed_region", "the client has connected to another region";
    TakenOverClean = "taken_over_clean", "another connection with the same client ID has taken over, with a new session";
    Kicked = "kicked", "an operator has disconnected it";
    Banned = "banned", "the client is banned";
    LoginExpired = "login_expired", "its login has expired";
    Revoked = "revoked", "its certificate was revoked";
    NotAuthorized = "not_authorized", "it has published something that it may not";
    ProtocolError = "protocol_error", "it has broken a rule of MQTT or of this broker";
    FrameTooLarge = "frame_too_large", "it has sent a packet above the size limit";
    Slow = "quota_exceeded", "the client does not read what it is sent";
    V3Refusal = "v3_refusal", "MQTT 3 has no other way to refuse a message or subscription";
    LinkBusy = "link_busy", "the node cannot take the messages of its link now";
    LinkRefused = "link_refused", "its link is disabled here, is not its own, or has broken the link protocol";
    Shutdown = "server_shutting_down", "the node is shutting down";
    Drained = "drained", "the node is drained for maintenance";
    ListenerChanged = "listener_changed", "a reload has changed its listener";
    HomeMoves = "home_moves", "another node takes over the work of this one";
    RelayClosed = "relay_closed", "the node that relays the client has closed it for a drain, reload or shutdown";
    Isolated = "isolated", "the node is cut off from the cluster";
    InternalError = "internal_error", "the broker has failed while it served the client; see the log";

    // A session or subscription ends.
    SessionExpired = "session_expired", "the client was away for longer than its session expiry interval";
    NoRoomForSession = "no_room_for_session", "sessions used up the node's memory, and this client had long been away";
    SessionDeleted = "session_deleted", "an operator has deleted it";
    SessionReplaced = "session_replaced", "the client ID has a new session, or the cluster has ended this one";
    Suspended = "suspended", "the subscription is suspended, because the rules no longer allow it";
    Resumed = "resumed", "the rules allow the subscription again";

    // A will.
    Will = "will", "it is the client's will";
    WillDenied = "will_denied", "the client may not publish it";
    WillCancelled = "will_cancelled", "the client has resumed its session";
    WillHandedOver = "will_handed_over", "the node is cut off, and leaves the will to the rest of the cluster";

    // A retained value.
    Cleared = "cleared", "the empty payload deletes the value";
    ClearHidden = "clear_hidden", "subscribers do not get deletions (retainer.stop_publish_clear_msg)";
    Superseded = "superseded", "its topic has a newer retained value";
    RetainerOff = "retainer_off", "the retainer is off";
    RetainedTooLarge = "retained_too_large", "it exceeds the size limit of retained messages";
    RetainedFull = "retained_full", "the store of retained messages is full";
    NotSynced = "not_synced", "its link does not sync retained messages";
    InitialKnown = "initial_known", "it is a value from before the site was linked, which this cluster does not need";

    // A message is refused.
    LowMemory = "low_memory", "the node is short of memory";
    DiskFull = "disk_full", "a disk is down to its reserve";
    Busy = "busy", "a node is overloaded or cannot write to its disk";
    NoMajority = "no_majority", "a majority of the cluster has not answered in time";
    Unconfirmed = "unconfirmed", "a destination has not confirmed it, so it may or may not have arrived";
    NotStored = "not_stored", "subscribers get it, but it could not be retained";
    SomeQueueFull = "some_queue_full", "a queue on its way is full";
    Unreadable = "unreadable", "it cannot be decoded";
    Reserved = "reserved", "only the broker publishes below $SYS";
    ControlCharacter = "control_character", "its topic has a control character, which would stop some subscribers";
    TooManyUnreleased = "too_many_unreleased", "the client has too many QoS 2 messages without PUBREL";

    // A message at a subscriber, or on its way there.
    Offline = "offline", "the client is not connected";
    QueueFull = "queue_full", "its queue is full";
    Evicted = "evicted", "its queue is full, and a newer message has taken the place";
    GroupFull = "group_full", "the queues of all members of a shared group are full";
    NoMember = "no_member", "no other member of its shared group can take it";
    Expired = "expired", "it has expired";
    TooLarge = "too_large", "it exceeds the client's maximum packet size";
    Lost = "lost", "it could not be read from disk";
    Moved = "moved", "the session has moved";
    SessionEnded = "session_ended", "the session has ended";
    Again = "again", "a retransmission";
    Rejected = "rejected", "the client has rejected it";
    MayNotReceive = "may_not_receive", "the rules do not let the client receive this topic";
    Parked = "parked", "it stays queued until the rules let the client receive this topic again";
    Reassigned = "reassigned", "its session has ended, so the message goes back to its shared group";
    NoLocal = "no_local", "its subscription excludes its own messages";
    SubscriberLeft = "subscriber_left", "the subscription has ended while the message was on its way";
    PeerQueueFull = "peer_queue_full", "the queue for the subscriber's node is full";
    PeerUnreachable = "peer_unreachable", "the connection to the subscriber's node is down, and QoS 0 is not repeated";
    PeerRemoved = "peer_removed", "the subscriber's node was removed from the cluster";
    ExceptAbove = "except_above", "apart from the above";

    // A message at a link.
    Looped = "looped", "it has been in this cluster before";
    Duplicate = "duplicate", "it has arrived before";
    BufferFull = "buffer_full", "the link's buffer is full";
    BufferRefused = "buffer_refused", "a link's buffer is full or cannot be written";
    BufferClosed = "buffer_closed", "the link was deleted, which discards its buffer";
    Replaced = "replaced", "a newer value of its topic has replaced it";
    Discarded = "discarded", "an operator has discarded it";
    GivenUp = "given_up", "it was given up";
    NotWanted = "not_wanted", "the remote has no subscriber, or the message has been there";
    NoTransit = "no_transit", "it came over a link without transit";
    Paused = "paused", "the link is paused";
    LinkDown = "link_down", "the link is down";
    LinkDisabled = "link_disabled", "the link is disabled";
    RemoteDisabled = "remote_disabled", "the remote's half of the link is disabled or missing";
    VolumeUsedUp = "volume_used_up", "the link's volume cap is used up";
    Qos0 = "qos0", "QoS 0 has no acknowledgement";
    Unanswered = "unanswered", "the remote has not confirmed it";
    RemoteUnmatched = "remote_unmatched", "no subscriber there has got it";
    UnknownLink = "unknown_link", "this cluster has no such link";
    IdentityMismatch = "identity_mismatch", "the sender may not act as the remote of this link";
    BadTopic = "bad_topic", "its topic is invalid, or never crosses a link";
    OldRetained = "old_retained", "it is an old retained value, which the remote sends for each subscription";
    LinkFilter = "link_filter", "it has a subscriber here, but the link's topics exclude it";
    NotListed = "not_listed", "the link's topics exclude it";
    NotInSend = "not_in_send", "the link's send excludes it";
    NoSubscriber = "no_subscriber", "no client here subscribes to it";
}

impl Cause {
    /// The cause with this code, unless only a newer version knows it.
    #[must_use]
    pub fn of_code(code: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.code() == code)
    }
}
