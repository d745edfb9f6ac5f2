//! What to do about a reason, with lines to paste at the other side.

use super::{CLOSED_EARLY, Reason, ReasonWord as W};
use serde_json::json;

/// What the advice texts need to know about the link.
#[derive(Debug, Clone, Copy)]
pub struct AdviceContext<'a> {
    /// Name of this cluster.
    pub local_cluster: &'a str,
    /// Name of the link, which is the name of the remote cluster.
    pub remote_cluster: &'a str,
    /// Client id prefix of the link.
    pub clientid: &'a str,
    pub server: &'a str,
    /// Principal that holds the remote's name now, for [`super::ReasonWord::PeerNotBound`].
    pub holder: Option<&'a crate::binding::Principal>,
    /// What the client ids begin with that speak for the remote now.
    pub holder_prefix: Option<&'a str>,
}

impl Reason {
    /// What to do, in plain words; empty when nothing needs to be done.
    pub fn advice(&self, context: &AdviceContext<'_>) -> String {
        let AdviceContext { local_cluster, remote_cluster, clientid, server, .. } = *context;
        match self.word {
            W::NameNotFound => format!("Check the host in server = \"{server}\" and the name service of this node."),
            W::ConnectionRefused => format!("Check that {remote_cluster} listens at {server} and that the port is right."),
            W::ConnectTimeout | W::Unreachable => format!("Check routes and firewalls between this node and {server}."),
            W::TlsUntrusted => "Set ssl.cacertfile to the authority that signed the remote's certificate.".to_owned(),
            W::TlsNameMismatch => "Set ssl.server_name_indication to a name in the remote's certificate, or use that name in server.".to_owned(),
            W::TlsVersion1 => "Make the remote's certificate again with extensions: `openssl x509 -req … -extfile FILE`, where FILE says subjectAltName=DNS:NAME-OF-THE-REMOTE. With ssl.verify = verify_none the link takes it as it is, and anybody on the way could stand in for the remote.".to_owned(),
            W::TlsNoNames => "Make the remote's certificate again with subjectAltName=DNS:NAME-OF-THE-REMOTE (openssl: -addext or -extfile), or set ssl.server_name_indication = disable: the link then verifies who signed it, but no name.".to_owned(),
            W::TlsExpired => "Renew the remote's certificate, and compare the clocks of both sides.".to_owned(),
            W::TlsClientCertificate => "Set ssl.certfile and ssl.keyfile to a certificate that the remote trusts.".to_owned(),
            W::NotTls => "Use the TLS port of the remote, or set ssl.enable = false.".to_owned(),
            W::TlsFailed => "Compare TLS versions and ciphers of both sides; the detail names the alert.".to_owned(),
            W::LocalTlsFiles => "Check that the ssl files of the link exist on every node and are readable.".to_owned(),
            W::SecretUnreadable => "Check that each file that the link names by file://… exists on every node and is readable.".to_owned(),
            W::LoginRefused => format!("Check username and password of the link; the remote must know them for client ids beginning with {clientid}."),
            W::ClientIdRefused => "Choose another clientid for the link.".to_owned(),
            W::Banned => "Remove the ban at the remote.".to_owned(),
            W::PeerNotMqtt5 => "Point server to a listener that speaks MQTT 5.".to_owned(),
            W::ConnectRefused | W::BatchRefused | W::Refused => "See the detail, and the log of the remote.".to_owned(),
            W::AclDenied => format!("If this link has just got another user or certificate, wait: the remote lets go of the former one 30 seconds after it last heard of it. Else see whether the remote's link for this cluster has an `inbound` rule: it must name this link's user, certificate or client ids. Without one, add this line to the remote's acl.conf, above any rule that denies: {}", acl_rule(clientid)),
            W::RespSubscriptionDenied => format!("Add this line to the remote's acl.conf, above any rule that denies: {}", acl_rule(clientid)),
            W::UnknownCluster => format!("Create a link named \"{local_cluster}\" at {remote_cluster}; for example with this body: {}", counterpart_link(context)),
            W::BadRemoteClusterName => "Name this link exactly like cluster.name of the remote, or point server to the cluster that was meant.".to_owned(),
            W::LinkDisabledAtRemote => format!("Enable the link \"{local_cluster}\" at {remote_cluster}."),
            W::RemoteSilent => format!("Look at the status of the link \"{local_cluster}\" at {remote_cluster}: it says why that does not get through. Its server must lead to an MQTT listener of this cluster, whose logins and rules must let it in."),
            W::ClientIdConflict => format!("Two clusters use the client id prefix {clientid} at this remote: give each link its own clientid."),
            W::QuotaExceeded => "Raise the quota at the remote, or send less.".to_owned(),
            W::PacketTooLarge => "Raise the packet limit of the remote's listener, or publish smaller messages.".to_owned(),
            W::BufferFull => "Raise buffer.disk_max_bytes, or find out why the remote takes so long.".to_owned(),
            W::BacklogNotShrinking => "See the detail for the cause. Send less over this link, or remove what limits it; otherwise the buffer fills up.".to_owned(),
            W::BacklogStalled => "Check the load, the disks and the log of the remote, and any proxy on the way.".to_owned(),
            W::VolumeUsedUp => "Wait for the next period, or raise cap.volume.".to_owned(),
            W::SingleAddress => format!("List the addresses of all its nodes in server, separated by commas. If {server} is a load balancer, nothing needs to be done."),
            W::BufferUnusable => "See the detail: mend or move away the folder that it names; the link tries again every second.".to_owned(),
            W::ClockSkew => "Run a time service on the nodes of both clusters: message expiry across the link counts by both clocks.".to_owned(),
            W::ProtocolError | W::RemoteProtocolError => "Check that the remote is a compatible version; see the log of both sides.".to_owned(),
            W::PeerNotBound => format!("Add an inbound rule to the link: {}", inbound_rule(context)),
            W::IdentityMismatch => "Find out who this client is. If it is right, name it in the link's inbound rule.".to_owned(),
            W::VerifyNone => "Set ssl.verify = verify_peer and ssl.cacertfile.".to_owned(),
            W::NoQuorum => "Bring back enough nodes of this cluster.".to_owned(),
            W::NodeUnreachable => "Check this node and the cluster port.".to_owned(),
            W::InvitationExpired | W::InvitationUsed | W::InvitationRevoked => "Run `spanmq link invite NAME --replace` at the hub and accept the new token.".to_owned(),
            W::InvitationOfOtherCluster => "Check the address. If the hub was rebuilt, restore its backup or invite this site again.".to_owned(),
            W::Disabled => "Enable the link.".to_owned(),
            W::Paused => "Resume the link.".to_owned(),
            W::ConnectionLost if self.detail.as_deref() == Some(CLOSED_EARLY) => format!("Often one side speaks TLS and the other does not: see whether the listener at {server} does, and set ssl.enable of the link like that. Else see the log of the remote."),
            W::ConnectionLost | W::KeepAliveTimeout | W::ServerBusy | W::HandshakeTimeout | W::BatchTimeout | W::UnackedTooLong | W::SessionEnded | W::SyncOverflow | W::Starting => String::new(),
            word => about_any_broker(word, clientid),
        }
    }
}

/// For links with `protocol = mqtt`, and for retained sync.
fn about_any_broker(word: W, clientid: &str) -> String {
    match word {
        W::NotMqtt => "Check the port, mqtt.version, and whether the listener expects TLS (ssl.enable) or WebSocket (mqtt.websocket_path).".to_owned(),
        W::WebsocketRefused => "Check mqtt.websocket_path, ssl.enable, and that server names a WebSocket listener.".to_owned(),
        W::LoopRisk => "Change topics or send so that no topic matches both.".to_owned(),
        W::PublishRefused => "Check the remote's access rules for the topics of send, its quotas and its size limit. If it cannot retain messages, set mqtt.retain = false.".to_owned(),
        W::PublishUnacknowledged => "Check the remote's access rules and limits for this topic: some brokers drop a message that they refuse without an answer.".to_owned(),
        W::RemoteEchoes => "Use mqtt.version = 5.0 if the remote has it, or change topics or send so that no topic matches both.".to_owned(),
        W::InboundUnusable => "Raise mqtt.max_packet_size of this cluster, or correct the publisher at the remote.".to_owned(),
        W::SubscriptionDenied => "Allow it in the remote's access rules, or narrow topics. If the remote limits subscriptions, lower mqtt.max_subscriptions.".to_owned(),
        W::SubscriptionsWidened => "If that traffic matters, narrow topics. Or see the detail, and raise mqtt.max_subscriptions and the remote's limit, or allow the filter there.".to_owned(),
        W::QosDowngraded => "Allow QoS 1 at the remote.".to_owned(),
        W::RetainUnavailable => "Enable retained messages at the remote, or accept this with mqtt.retain = false.".to_owned(),
        W::SessionShortened => "Raise the remote's session expiry limit, or lower mqtt.session_expiry to match.".to_owned(),
        W::SessionLost => "Turn on persistence at the remote, and make its sessions outlast an outage (mqtt.session_expiry).".to_owned(),
        W::ClientIdShared => "For retained = sync and a full link test, let the remote use the client id that it is sent (mosquitto: use_username_as_clientid false).".to_owned(),
        W::RetainedSyncFailed => format!("See the detail. If the remote refuses the login or a subscription, let the link's user connect with the client id {clientid}:retained and subscribe to the filters of topics."),
        W::RetainedSyncIncomplete => "Raise the remote's queue limit above its number of retained messages (mosquitto: max_queued_messages), or split topics into narrower filters.".to_owned(),
        W::RetainedWildcardsIgnored => "List the retained topics in topics by name.".to_owned(),
        W::RetainedSyncLimited => "Use a remote with MQTT 5, or lower links.resync_interval.".to_owned(),
        word => about_sinks(word).to_owned(),
    }
}

/// For links with `protocol = http` or `kafka`.
fn about_sinks(word: W) -> &'static str {
    match word {
        W::NotHttp => "Check the port, and whether the URL must begin with https://.",
        W::RequestTimeout => {
            "Make the receiver answer before it does slow work, or raise http.timeout."
        }
        W::HttpUnavailable => {
            "See the log of the receiver. It must answer 400 or 422, not 500, for a message that it will never take."
        }
        W::HttpDenied => {
            "Check username and password, the authorization in http.headers, and http.hmac_secret."
        }
        W::HttpWrongTarget => {
            "Check the path of the URL in server, http.method, and the content-type in http.headers."
        }
        W::HttpRedirected => {
            "Put the final URL into server; often it has https:// or a slash at the end."
        }
        W::KafkaUnavailable => {
            "See the detail. This node must reach every address in advertised.listeners, and ssl.enable and username must fit the listener. On a slow line, raise kafka.timeout."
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
            "See the log of the receiver. Set dead_letter_topic to keep such messages, with the receiver's answer."
        }
        W::MessageUnsendable => {
            "See the detail, and change the template or the publisher. Set dead_letter_topic to keep such messages."
        }
        W::DeadLetterRefused => {
            "Read the dead letters sooner, or raise the queue and packet limits of their subscriber."
        }
        _ => "",
    }
}

/// The rule for the remote's `acl.conf`. The prefix is escaped for the regular expression
/// and for the quoted text around it.
pub(super) fn acl_rule(clientid: &str) -> String {
    let mut pattern = String::with_capacity(clientid.len());
    for character in clientid.chars() {
        match character {
            // An escaped character of the pattern needs its backslash doubled in the text.
            '\\' => pattern.push_str("\\\\\\\\"),
            '"' => pattern.push_str("\\\""),
            '.' | '^' | '$' | '*' | '+' | '?' | '(' | ')' | '[' | ']' | '{' | '}' | '|' => {
                pattern.push_str("\\\\");
                pattern.push(character);
            }
            other => pattern.push(other),
        }
    }
    format!("{{allow, {{clientid, {{re, \"^{pattern}\"}}}}, all, [\"$LINK/#\"]}}.")
}

/// The link that the remote needs, as a body for `POST /cluster/links` there. `server` is ours to
/// fill in: we do not know by which address the remote reaches us.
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
