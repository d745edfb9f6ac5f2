//! Classifies the options of mosquitto 2.0 and 2.1 for the import. An unknown option disables all
//! listeners.
//!
//! The lists are separated by spaces; a trailing `*` matches any ending.

use super::draft::Level;

pub(super) const OF_LISTENER: &str = "protocol max_connections cafile capath crlfile certfile keyfile require_certificate \
    tls_version use_identity_as_username use_subject_as_username mount_point enable_proxy_protocol listener_allow_anonymous";
/// Options that restrict access to a listener and have no equivalent in SpanMQ.
pub(super) const GUARDS: &str = "psk_hint bind_interface socket_domain accept_protocol_versions proxy_protocol_v2_require_tls \
    use_username_as_clientid";
/// Security options, which are global unless `per_listener_settings` is on.
pub(super) const SECURITY: &str = "allow_anonymous password_file acl_file";
pub(super) const OF_BRIDGE: &str = "address* bridge_* cleansession local_* remote_* keepalive_interval idle_timeout \
    notification* restart_timeout round_robin start_type threshold topic try_private clientid username password";

/// What the import report says about each of these mosquitto options. The import assumes that they
/// do not restrict access, unless they are also in one of the lists above.
pub(super) const ADVICE: &[(&str, Level, &str)] = &[
    ("clientid_prefixes", Level::Action, "write rules for {clientid, {re, \"^PREFIX\"}}"),
    (
        "psk_*",
        Level::Action,
        "TLS-PSK is not supported; use certificates, or terminate TLS at a proxy",
    ),
    (
        "capath",
        Level::Action,
        "join the CA certificates into one file and set ssl_options.cacertfile",
    ),
    ("bind_interface socket_domain", Level::Action, "put the address into `bind`"),
    ("accept_protocol_versions", Level::Action, "every listener accepts MQTT 3.1, 3.1.1 and 5.0"),
    ("proxy_protocol_v2_require_tls", Level::Action, "let the proxy pass on TLS connections only"),
    ("http_dir", Level::Action, "listeners serve no files; use a web server"),
    ("use_username_as_clientid", Level::Action, "each client needs its own client ID"),
    ("disable_client_cert_date_checks", Level::Action, "expired client certificates are refused"),
    ("enable_control_api", Level::Differs, "there are no $CONTROL topics; use the REST API"),
    (
        "upgrade_outgoing_qos",
        Level::Differs,
        "a message keeps the lower QoS, as the specification requires",
    ),
    (
        "max_qos maximum_qos max_topic_alias*",
        Level::Differs,
        "set mqtt.max_qos_allowed or mqtt.max_topic_alias, which apply to all listeners",
    ),
    (
        "max_queued_* max_inflight_*",
        Level::Differs,
        "see mqtt.max_inflight, mqtt.max_mqueue_len and limits.session_stored_*; a full queue drops its oldest messages",
    ),
    (
        "global_max_clients global_max_connections",
        Level::Differs,
        "see limits.max_connections, which counts on each node",
    ),
    ("memory_limit", Level::Differs, "see limits.memory_bytes"),
    ("max_keepalive", Level::Differs, "see mqtt.server_keepalive"),
    (
        "allow_zero_length_clientid auto_id_prefix listener_auto_id_prefix",
        Level::Differs,
        "a client without an ID gets one that starts with auto-",
    ),
    (
        "persistence* retained_persistence autosave_*",
        Level::Differs,
        "sessions and retained messages are always stored in node.data_dir; mosquitto.db is not imported (docs/moving.md)",
    ),
    (
        "log_* connection_messages websockets_log_level",
        Level::Dropped,
        "the log goes to standard error; see log.console",
    ),
    ("pid_file user", Level::Dropped, "the service manager handles this"),
    ("ciphers* dhparamfile tls_engine* tls_keyform", Level::Dropped, "managed by the TLS library"),
    (
        "set_tcp_nodelay allow_duplicate_messages check_retain_source websockets_headers_size packet_buffer_size \
         retain_expiry_interval retry_interval auth_plugin_deny_special_chars",
        Level::Dropped,
        "managed by the node",
    ),
];

pub(super) fn is_in(list: &str, key: &str) -> bool {
    list.split(' ')
        .any(|name| name.strip_suffix('*').map_or(name == key, |start| key.starts_with(start)))
}
