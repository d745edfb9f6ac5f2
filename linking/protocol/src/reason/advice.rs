//! The advice shown to users with each reason for a link problem, including configuration lines
//! that they can paste.

use super::{CLOSED_EARLY, NO_CONNACK, OWNS_LINK, Reason, ReasonWord as W};
use serde_json::json;

/// The link's settings that advice texts refer to.
#[derive(Debug, Clone, Copy)]
pub struct AdviceContext<'a> {
    /// Name of this cluster.
    pub local_cluster: &'a str,
    /// Name of the link, which is the name of the remote cluster.
    pub remote_cluster: &'a str,
    /// Client id prefix of the link.
    pub clientid: &'a str,
    pub username: Option<&'a str>,
    /// The link's `server`, masked.
    pub server: &'a str,
    /// The authenticated identity that this cluster currently accepts as the remote cluster. Used
    /// in the advice for [`super::ReasonWord::PeerNotBound`].
    pub holder: Option<&'a crate::binding::Principal>,
    /// The client ID prefix of the connections that this cluster currently accepts as coming from
    /// the remote cluster.
    pub holder_prefix: Option<&'a str>,
}

impl Reason {
    /// Whether the detail ends with the reason code Topic Filter Invalid.
    fn is_invalid_filter(&self) -> bool {
        self.detail.as_deref().is_some_and(|it| it.ends_with(" 0x8f") || it.ends_with(" 0x8F"))
    }

    /// Advice for the user on how to fix the problem; empty if no action is needed.
    pub fn advice(&self, context: &AdviceContext<'_>) -> String {
        let AdviceContext { local_cluster, remote_cluster, clientid, server, .. } = *context;
        match self.word {
            W::NameNotFound => format!("Check the host in server = \"{server}\" and the DNS configuration of this node."),
            W::ConnectionRefused => format!("Check that {remote_cluster} is running and listens on {server}, and that the port is correct."),
            W::ConnectTimeout if self.detail.as_deref().is_some_and(|it| it.contains(NO_CONNACK)) => format!("Check that {server} is an MQTT listener, and check the remote's load and log. If it is a proxy, check the broker behind it."),
            W::ConnectTimeout | W::Unreachable if self.detail.as_deref().is_some_and(|it| it.ends_with(OWNS_LINK)) => format!("Check routes and firewalls between the node in the status message and {server}. If other nodes reach the remote, drain that node to move the link."),
            W::ConnectTimeout | W::Unreachable => format!("Check routes and firewalls between this node and {server}."),
            word @ (W::TlsUntrusted | W::TlsNameMismatch | W::TlsVersion1 | W::TlsNoNames | W::TlsExpired | W::TlsClientCertificate | W::NotTls | W::TlsFailed | W::LocalTlsFiles | W::VerifyNone) => about_tls(word).to_owned(),
            W::SecretUnreadable => "Check that each file://… path in the link's settings exists on every node and is readable.".to_owned(),
            W::LoginRefused => format!("Check the link's username and password. The remote must accept them for client IDs that begin with {clientid}."),
            W::ClientIdRefused => "Choose another clientid for the link.".to_owned(),
            W::Banned => "Remove the ban at the remote.".to_owned(),
            W::PeerNotMqtt5 => "Set the link's server to a listener that supports MQTT 5.".to_owned(),
            W::ConnectRefused | W::BatchRefused | W::Refused => "Check the details in the status message, and the remote's log.".to_owned(),
            W::AclDenied => format!("If you have just changed this link's user or certificate, wait: the remote accepts the new one after the old one has been inactive for 30 seconds. Otherwise, check whether the remote's link to this cluster has an `inbound` rule; that rule must match this link's user, certificate or client IDs. If it has none, add this line to the remote's acl.conf, above any rule that denies{}", acl_advice(context)),
            W::RespSubscriptionDenied if self.is_invalid_filter() => format!("The remote finds the topic filter invalid. Raise its limit on topic levels (mqtt.max_topic_levels) or topic length, so that it accepts $LINK/cluster/resp/{local_cluster}/NODE."),
            W::SubscriptionDenied if self.is_invalid_filter() => "The remote finds the topic filter invalid. Check its limits on topic levels and topic length, and which characters it allows; or change the link's `topics` or remote_prefix. Some brokers also answer so if their access rules deny the filter.".to_owned(),
            W::RespSubscriptionDenied => format!("Add this line to the remote's acl.conf, above any rule that denies{}", acl_advice(context)),
            W::UnknownCluster => format!("Create a link named \"{local_cluster}\" at {remote_cluster}; for example with this body: {}", counterpart_link(context)),
            W::BadRemoteClusterName => "The link's name must equal the remote's cluster.name. Use that name for the link, or set server to the address of the intended cluster.".to_owned(),
            W::LinkDisabledAtRemote => format!("Enable the link \"{local_cluster}\" at {remote_cluster}."),
            W::RemoteSilent => format!("Check the status of the link \"{local_cluster}\" at {remote_cluster}; it shows why that link cannot connect. Its server setting must point to an MQTT listener of this cluster, and this cluster's authentication and access rules must admit it."),
            W::ClientIdConflict => format!("Two clusters use the client ID prefix {clientid} at this remote. Give each link its own clientid."),
            W::QuotaExceeded => "Raise the quota at the remote, or send less.".to_owned(),
            W::PacketTooLarge => "Raise the maximum packet size of the remote's listener, or publish smaller messages.".to_owned(),
            W::LinkUnconfirmed => format!("Let the remote accept one more connection from each node, with a client ID that begins with {clientid} and the same access to $LINK/# as the others."),
            W::SendNarrowed => "If these topics should still leave, add them to the link's `send`; otherwise no action is needed.".to_owned(),
            W::BufferFull => "Find out why the remote is slow or unreachable. For a larger buffer, raise buffer.disk_max_bytes or buffer.memory_max_bytes, and give the node the disk space or the memory for it.".to_owned(),
            W::BacklogNotShrinking => "The status message names the cause. Send less over this link, or remove the bottleneck; otherwise the buffer will fill up.".to_owned(),
            W::BacklogStalled => "If the status message names another node, start that node or look at its status. If it names this node's disk, check that. Otherwise check the remote's load, disks and log, and any proxy between this node and the remote.".to_owned(),
            W::MessagesStuck => format!("Remove the cause at the remote. `spanmq link stuck {remote_cluster}` shows these messages and can discard them, and `spanmq link resume {remote_cluster}` retries them at once."),
            W::VolumeUsedUp => "Wait until the volume resets with the next period, or raise cap.volume.".to_owned(),
            W::SingleAddress => format!("List the addresses of all the remote's nodes in the link's server setting, separated by commas. If {server} is a load balancer, no action is needed."),
            W::BufferUnusable => "Repair the folder named in the status message, or move it away. The link retries every second.".to_owned(),
            W::ClockSkew => "Synchronize the clocks of both clusters, for example with NTP. Message expiry across the link depends on both clocks.".to_owned(),
            W::ProtocolError | W::RemoteProtocolError => "Check that the remote runs a compatible version, and check the logs of both sides.".to_owned(),
            W::PeerNotBound => format!("Add an inbound rule to the link: {}", inbound_rule(context)),
            W::IdentityMismatch => "Identify the client in the status message. If it is legitimate, allow it in the link's inbound rule.".to_owned(),
            W::NoQuorum => "Restart or reconnect nodes of this cluster until a majority of its voting members is available.".to_owned(),
            W::ClusterBusy => "Check this cluster's alarms for a full disk, a slow node or overload.".to_owned(),
            W::DeliveryTimeout => "Check whether a disk of this cluster is slow, and whether all its nodes are reachable.".to_owned(),
            W::NodeUnreachable => "Check that this node is running and that its cluster port is reachable.".to_owned(),
            W::InvitationExpired | W::InvitationUsed | W::InvitationRevoked => "Run `spanmq link invite NAME --replace` at the hub and accept the new token.".to_owned(),
            W::InvitationOfOtherCluster => "Check the hub's address. If the hub was rebuilt, restore its backup. If that is done, the hub has revoked this site and must invite it again.".to_owned(),
            W::Disabled => "Enable the link.".to_owned(),
            W::Paused => "Resume the link.".to_owned(),
            W::ConnectionLost if self.detail.as_deref() == Some(CLOSED_EARLY) => format!("This often means that only one side uses TLS. Check whether the listener at {server} uses TLS, and set the link's ssl.enable to match. Otherwise, check the remote's log."),
            W::HandshakeTimeout => "If this lasts, check in the remote's log that its cluster linking runs, and that its listener has no mountpoint. In EMQX, the link's server setting must be a single address.".to_owned(),
            W::ConnectionLost | W::KeepAliveTimeout | W::ServerBusy | W::BatchTimeout | W::UnackedTooLong | W::SessionEnded | W::SyncOverflow | W::Starting => String::new(),
            word @ (W::RegionUnsupported | W::RegionMismatch | W::RegionInterrupted | W::LoginsStale | W::LoginSourceRefused | W::LoginConflict | W::ClientIdCollision | W::StatusNotSynced) => about_regions(word).to_owned(),
            word => about_any_broker(word, clientid),
        }
    }
}

fn about_tls(word: W) -> &'static str {
    match word {
        W::TlsUntrusted => {
            "Set ssl.cacertfile to the certificate of the CA that signed the remote's certificate."
        }
        W::TlsNameMismatch => {
            "Set ssl.server_name_indication to a name in the remote's certificate, or use that name in the link's server setting."
        }
        W::TlsVersion1 => {
            "Reissue the remote's certificate with extensions: `openssl x509 -req … -extfile FILE`, where FILE contains subjectAltName=DNS:NAME-OF-THE-REMOTE. With ssl.verify = verify_none the link accepts the current certificate, but anyone on the network path could then impersonate the remote."
        }
        W::TlsNoNames => {
            "Reissue the remote's certificate with subjectAltName=DNS:NAME-OF-THE-REMOTE (openssl: -addext or -extfile). Or set ssl.server_name_indication = disable: the link then verifies the certificate's issuer, but not the host name."
        }
        W::TlsExpired => "Renew the remote's certificate, and compare the clocks of both sides.",
        W::TlsClientCertificate => {
            "Set ssl.certfile and ssl.keyfile to a certificate that the remote trusts."
        }
        W::NotTls => "Use the TLS port of the remote, or set ssl.enable = false.",
        W::TlsFailed => {
            "Check that both sides have a TLS version and a cipher in common. The status message names the TLS alert."
        }
        W::LocalTlsFiles => {
            "Check that the files in the link's ssl settings exist on every node and are readable."
        }
        W::VerifyNone => {
            "Set ssl.verify = verify_peer, and set ssl.cacertfile to the certificate of the remote's CA."
        }
        _ => "",
    }
}

fn about_regions(word: W) -> &'static str {
    match word {
        W::RegionUnsupported => {
            "Upgrade all nodes of the remote to SpanMQ 0.5.0 or later, or remove region from the link."
        }
        W::RegionMismatch => {
            "Give both halves of the link the same region.clients and region.logins_from."
        }
        W::RegionInterrupted => {
            "The link tries again. Check its status in both clusters, and that both have a quorum."
        }
        W::LoginsStale => {
            "Check the link's status at the source, and that its half has the same region.logins_from. If the source is lost, set region.logins_from to another cluster."
        }
        W::LoginSourceRefused => {
            "Check that the source has all users, rules and bans. To accept it, remove region.logins_from in the cluster that copies, and set it again a few seconds later; copies that the source lacks are then deleted."
        }
        W::LoginConflict => {
            "Delete the local ones to use those of the source, which appear within a minute. To keep one that the source lacks, save it again."
        }
        W::StatusNotSynced => {
            "Set retained = sync on both halves of the link, and include the status topics in their topics."
        }
        W::ClientIdCollision => {
            "Give each device its own client ID and the same login in both regions, or narrow region.clients."
        }
        _ => "",
    }
}

/// Advice for problems of links with `protocol = mqtt`, and for problems with synchronising
/// retained messages.
fn about_any_broker(word: W, clientid: &str) -> String {
    match word {
        W::NotMqtt => "Check the port, mqtt.version, and whether the listener expects TLS (ssl.enable) or WebSocket (mqtt.websocket_path).".to_owned(),
        W::WebsocketRefused => "Check mqtt.websocket_path and ssl.enable, and that the link's server setting points to a WebSocket listener.".to_owned(),
        W::LoopRisk => "Change the link's `topics` or `send` filters so that no topic matches both.".to_owned(),
        W::PublishRefused => "Check that the remote's access rules allow the topics in `send`, and check its quotas and message size limit. If it does not support retained messages, set mqtt.retain = false.".to_owned(),
        W::PublishUnacknowledged => "Check that the remote is healthy and, if it is a cluster, has its quorum. Then check its access rules and limits for this topic. Some brokers silently drop a refused message instead of acknowledging it.".to_owned(),
        W::RemoteEchoes => "Set mqtt.version = 5.0 if the remote supports it, or change the link's `topics` or `send` filters so that no topic matches both.".to_owned(),
        W::InboundUnusable => "Raise mqtt.max_packet_size in this cluster, or fix the client that publishes the message at the remote.".to_owned(),
        W::SubscriptionDenied => "Allow the subscription in the remote's access rules, or narrow the link's `topics` filters. If the remote limits the number of subscriptions, lower mqtt.max_subscriptions.".to_owned(),
        W::SubscriptionsWidened => "If the extra traffic matters, narrow the link's `topics` filters. Or fix the cause in the status message: raise mqtt.max_subscriptions and the remote's subscription limit, or allow the refused filter at the remote.".to_owned(),
        W::QosDowngraded => "Allow QoS 1 at the remote.".to_owned(),
        W::RetainUnavailable => "Enable retained messages at the remote, or set mqtt.retain = false to accept this and clear the warning.".to_owned(),
        W::SessionShortened => "Raise the remote's session expiry limit, or lower mqtt.session_expiry to match.".to_owned(),
        W::SessionLost => "Enable session persistence at the remote, and set mqtt.session_expiry to longer than the outages that you expect.".to_owned(),
        W::ClientIdShared => "To use retained = sync or run a full link test, configure the remote to use the client ID that each client sends (mosquitto: use_username_as_clientid false).".to_owned(),
        W::RetainedSyncFailed => format!("The status message names the cause. If the remote refuses the login or a subscription, allow the link's user to connect with the client ID {clientid}:retained and to subscribe to the link's `topics` filters."),
        W::StateTopicRefused => "Allow the link's user to publish retained messages to mqtt.state_topic at the remote. The link publishes its state again when it reconnects.".to_owned(),
        W::RetainedSyncUnconfirmed => "Wait: the link asks again, and believes a silent remote after ten minutes. Any retained message at the remote that matches the link's `topics` avoids this wait.".to_owned(),
        W::RetainedSyncIncomplete => "Raise the remote's queue limit above its number of retained messages (mosquitto: max_queued_messages), or split the link's `topics` into narrower filters.".to_owned(),
        W::RetainedWildcardsIgnored => "Add each retained topic to the link's `topics` by its full name, without wildcards.".to_owned(),
        W::RetainedSyncLimited => "Use a remote that supports MQTT 5, or lower links.resync_interval to compare more often.".to_owned(),
        W::EditNeedsApproval => "If the hub may use these topics, approve them. Otherwise ask its operator to take the edit back.".to_owned(),
        W::RetainedFetchFailed => "The status message names the cause. If the remote refuses, set retained = follow on its half of a cluster link, or allow an MQTT link's user to subscribe to the filter.".to_owned(),
        W::RetainedNotSynced => "Live messages cross as usual. If subscribers should get the remote's retained messages, set retained = follow, or retained = sync if the remote is another broker; otherwise no action is needed.".to_owned(),
        word => about_sinks(word).to_owned(),
    }
}

/// Advice for problems of links with `protocol = http` or `kafka`.
fn about_sinks(word: W) -> &'static str {
    match word {
        W::NotHttp => "Check the port, and whether the URL must begin with https://.",
        W::RequestTimeout => {
            "Make the receiver respond before it does slow work, or raise http.timeout."
        }
        W::HttpUnavailable => {
            "Check the receiver's log. For a message that it will never accept, it must respond with 422, not 500."
        }
        W::HttpDenied => {
            "Check the link's username and password, the authorization header in http.headers, and http.hmac_secret."
        }
        W::HttpWrongTarget => {
            "Check the URL path in the link's server setting, http.method, and the content-type in http.headers."
        }
        W::HttpRedirected => {
            "Set the link's server to the final URL. It often differs only by https:// or a trailing slash."
        }
        W::KafkaUnavailable => {
            "The status message names the cause. This node must be able to reach every address in Kafka's advertised.listeners, and ssl.enable and username must match the Kafka listener. If Kafka is slow to respond, raise kafka.timeout."
        }
        W::SaslRefused => "Check username, password and kafka.sasl.",
        W::KafkaTopicMissing => "Create the topic, or correct kafka.topic.",
        W::KafkaTopicDenied => {
            "Allow the link's user to write to and describe the topic: kafka-acls.sh --add --producer --topic TOPIC --allow-principal User:NAME."
        }
        W::KafkaRecordTooLarge => {
            "Raise max.message.bytes of the Kafka topic, and kafka.max_record_bytes to the same size. Set dead_letter_topic to keep such messages."
        }
        W::MessageRefused => {
            "Check the receiver's log. If it refuses all messages, check whether the URL must begin with https://, and whether it needs a client certificate. Set dead_letter_topic to keep such messages together with the receiver's response."
        }
        W::MessageUnsendable => {
            "The status message names the cause. Change the published messages, or the link's template or prefixes. On an HTTP or Kafka link, set dead_letter_topic to keep such messages."
        }
        W::DeadLetterRefused => {
            "Consume the dead-letter topic faster, or raise the queue and packet size limits of its subscriber."
        }
        _ => "",
    }
}

/// Ends a sentence with the rule that the link needs at the remote.
fn acl_advice(context: &AdviceContext<'_>) -> String {
    match context.username {
        Some(username) => format!(": {}", acl_rule(username)),
        None => format!(
            ". USERNAME is the common name of this link's certificate, or a user that you create there and set in this link: {}",
            acl_rule("USERNAME")
        ),
    }
}

/// The rule that the remote's `acl.conf` needs for this link's clients. It grants by username,
/// because any device may choose a link's client ID.
pub(super) fn acl_rule(username: &str) -> String {
    let quoted = username.replace('\\', "\\\\").replace('"', "\\\"");
    format!("{{allow, {{username, \"{quoted}\"}}, all, [\"$LINK/#\"]}}.")
}

/// The link that the remote needs, as a body for its `POST /cluster/links`. `server` is a
/// placeholder, because this module does not know the address at which the remote reaches us.
pub(super) fn counterpart_link(context: &AdviceContext<'_>) -> String {
    json!({
        "name": context.local_cluster,
        "enable": true,
        "server": "ADDRESS-OF-THIS-CLUSTER:1883",
        "clientid": format!("{}-", context.remote_cluster),
        "topics": [],
    })
    .to_string()
}

fn inbound_rule(context: &AdviceContext<'_>) -> String {
    use crate::binding::Principal;
    match context.holder {
        Some(Principal::User(name)) => json!({"inbound": {"username": name}}).to_string(),
        Some(Principal::Certificate(name)) => json!({"inbound": {"cert_cn": name}}).to_string(),
        _ => {
            let own = format!("{}-", context.remote_cluster);
            let prefix = context.holder_prefix.unwrap_or(&own);
            json!({"inbound": {"clientid_prefix": prefix}}).to_string()
        }
    }
}
