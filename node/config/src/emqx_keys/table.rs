//! The EMQX keys that SpanMQ does not have, with their names and defaults as in the schemas of
//! EMQX 4.4 to 6.3.4.

use super::Treatment::{self, Absent, AtLeast, Converted, Ignored, Moved, Only};

const VM: &str = "there is no Erlang VM";
const PORT: &str = "members communicate over `cluster.listen`, using TLS 1.3";
const DISCOVERY: &str = "a cluster is formed with --init and --join";
const SOCKETS: &str = "the node sizes its sockets and buffers itself";
const TLS: &str = "the TLS library's defaults apply";
const LOG_FORMAT: &str = "the log format is fixed";
const LOG_FILE: &str = "the log goes to standard error, where the service manager collects it";
const SESSIONS: &str = "persistent sessions are always kept on disk; see `durability`";
const METRICS: &str = "`/metrics` and the web UI need no setting";
const BRIDGES: &str = "`cluster.links` sends to MQTT, HTTP and Kafka; `spanmq config import FILE` converts the last two";
const RULES: &str = "there is no rule engine";
const RATES: &str = "write `max_conn_rate`, `messages_rate` and `bytes_rate` on the listener";
const POOL: &str = "each of the `pool_size` connections has one request at a time";
const OAUTH: &str = "authenticate the node to the service with a header or a client certificate";
const FIXED: &str = "this is not configurable";
const CONNECT: &str = "only `mqtt.max_packet_size` limits a CONNECT";
const BY_CLIENT_ID: &str = "connects are counted per client ID only";
const CHAIN: &str = "client certificates need a complete chain";
const KEY_USAGE: &str = "extended key usage cannot be configured";
const MANAGED: &str = "certificates are read from files";
const DEPTH: Treatment = AtLeast(6, "a client's chain may have up to 6 intermediate certificates");
const ONE_HOST: &str = "the host of `url` is fixed";

/// The options below `$section` that only tune TLS.
macro_rules! tls_tuning {
    ($section:literal) => {
        concat!(
            $section,
            ".{cacerts, ciphers, client_renegotiation, dhfile, gc_after_handshake, \
             hibernate_after, honor_cipher_order, log_level, middlebox_comp_mode, reuse_sessions, \
             secure_renegotiate, session_tickets, signature_algs, user_lookup_fun}"
        )
    };
}

/// The treatment of each EMQX key. `*` matches any segment, and `{a, b}` either name. An entry also
/// covers all keys below it, unless they have their own entry.
///
/// In a section that can restrict a client, every ignored key is listed by name, so that a key of a
/// later EMQX is an error.
pub(super) const KEYS: &[(&str, Treatment)] = &[
    // Nodes and cluster.
    ("node.cookie", Ignored("nodes authenticate with certificates from the cluster CA")),
    ("node.etc_dir", Ignored("relative paths are resolved from the configuration file's folder")),
    ("node.role", Ignored("every member may vote; see cluster.voters_max")),
    ("node.config_files", Ignored("use `include` to read other files")),
    (
        "node.default_listener_address",
        Converted(
            "`loopback`, `all`, an IP address, or `nodename` with an IP address in `node.name`, \
             gives the address of each listener whose `bind` has none",
        ),
    ),
    ("node.trusted_certs", Only(&["system_default"], "set `cacertfile` for each service and link")),
    (
        "node.{applications, async_threads, backtrace_depth, broker_pool_size, \
         channel_cleanup_batch_size, cluster_call, crash_dump, crash_dump_bytes, crash_dump_file, \
         crash_dump_seconds, db_backend, db_role, default_bootstrap_batch_size, \
         default_shard_transport, dirty_io_schedulers, dist_bind_address, dist_buffer_size, \
         dist_connect_options, dist_listen_max, dist_listen_min, dist_listen_options, \
         dist_net_ticktime, dist_use_interface, fullsweep_after, generic_pool_size, \
         global_gc_interval, heartbeat, max_ets_tables, max_ports, pinned_plugins, process_limit, \
         rpc_module, schedulers, secret_file_max_size, shard_transports, ssl_dist_optfile, \
         tlog_push_mode, tls_connection_tree_owner, tls_server_session_ticket_lifetime, \
         tls_server_session_tickets_amount, tls_stateless_tickets_seed}",
        Ignored(VM),
    ),
    ("cluster.description", Ignored("a cluster has only a name")),
    ("cluster.static", Moved("cluster.join")),
    ("cluster.static.seeds", Moved("cluster.join.seeds")),
    ("cluster.discovery_strategy", Ignored(DISCOVERY)),
    ("cluster.discovery", Ignored(DISCOVERY)),
    ("cluster.dns", Ignored(DISCOVERY)),
    ("cluster.etcd", Ignored(DISCOVERY)),
    ("cluster.k8s", Ignored(DISCOVERY)),
    ("cluster.autoclean", Ignored("remove members with `spanmq cluster remove NODE`")),
    ("cluster.autoheal", Ignored("Raft recovers from partitions automatically")),
    (
        "cluster.prevent_overlapping_partitions",
        Ignored("Raft recovers from partitions automatically"),
    ),
    ("cluster.heartbeat_interval", Ignored("see `raft`")),
    ("cluster.missed_heartbeats", Ignored("see `raft`")),
    ("cluster.durable_timers", Ignored(SESSIONS)),
    ("cluster.proto_dist", Ignored(PORT)),
    ("cluster.quic_lb_mode", Ignored(PORT)),
    ("cluster.core_nodes", Ignored("every member may vote; see cluster.voters_max")),
    ("rpc", Ignored(PORT)),
    ("data_dir", Moved("node.data_dir")),
    // Listeners.
    ("listeners.quic", Absent("there is no MQTT over QUIC")),
    ("listeners.*.*.enabled", Converted("it is read as `enable`")),
    ("listeners.*.*.{acceptors, parse_unit, tcp_backend}", Ignored(SOCKETS)),
    ("listeners.*.*.allow_log_packet_data_from", Ignored("packets are never logged")),
    ("listeners.*.*.tarpit.{delay, size}", Ignored("connections above `max_conn_rate` wait")),
    (
        "listeners.*.*.{delivery_bytes_burst, delivery_bytes_rate, delivery_messages_burst, \
         delivery_messages_rate, subscribes_burst, subscribes_rate}",
        Absent("only the rates of connects and publishes can be limited"),
    ),
    (
        "listeners.*.*.access_rules",
        Absent("addresses are allowed and denied by rules (`authorization`)"),
    ),
    (
        "listeners.*.*.enable_authn",
        Only(&["true", "quick_deny_anonymous"], "`allow_anonymous` applies to all listeners"),
    ),
    ("listeners.*.*.zone", Ignored("settings are the same for all listeners")),
    ("listeners.*.*.limiter", Absent(RATES)),
    ("listeners.*.*.authentication", Absent("`authentication` applies to all listeners")),
    (
        "listeners.*.*.tcp_options.{active_n, buffer, buffer_retention_strategy, high_watermark, \
         keepalive, low_watermark, nolinger, recbuf, reuseaddr, send_timeout, send_timeout_close}",
        Ignored(SOCKETS),
    ),
    ("listeners.*.*.websocket.check_origins", Ignored("see `websocket.allowed_origins`")),
    (
        "listeners.*.*.websocket.check_origin_enable",
        Absent("write `websocket.allowed_origins = [\"https://HOST\"]`"),
    ),
    (
        "listeners.*.*.websocket.allow_origin_absence",
        Ignored("only browsers send an Origin header"),
    ),
    ("listeners.*.*.websocket.compress", Absent("WebSocket frames are not compressed")),
    (
        "listeners.*.*.websocket.proxy_address_header",
        Ignored("use `proxy_protocol` to pass client addresses"),
    ),
    (
        "listeners.*.*.websocket.proxy_port_header",
        Ignored("use `proxy_protocol` to pass client addresses"),
    ),
    (
        "listeners.*.*.websocket.{deflate_opts, idle_timeout, mqtt_piggyback, \
         supported_subprotocols, validate_utf8}",
        Ignored(FIXED),
    ),
    (
        "listeners.*.*.ssl_options.ocsp.enable_ocsp_stapling",
        Absent("OCSP responses are not stapled"),
    ),
    (
        "listeners.*.*.ssl_options.ocsp.{issuer_pem, refresh_http_timeout, refresh_interval, \
         responder_url}",
        Ignored("OCSP responses are not stapled"),
    ),
    ("listeners.*.*.ssl_options.partial_chain", Absent(CHAIN)),
    ("listeners.*.*.ssl_options.verify_peer_ext_key_usage", Absent(KEY_USAGE)),
    ("listeners.*.*.ssl_options.managed_certs", Absent(MANAGED)),
    ("listeners.*.*.ssl_options.depth", DEPTH),
    (tls_tuning!("listeners.*.*.ssl_options"), Ignored(TLS)),
    ("crl_cache.failure_threshold", Ignored(FIXED)),
    ("dashboard.listeners.https.ssl_options.{ocsp, partial_chain}", Ignored(TLS)),
    ("dashboard.listeners.https.ssl_options.verify_peer_ext_key_usage", Absent(KEY_USAGE)),
    ("dashboard.listeners.https.ssl_options.managed_certs", Absent(MANAGED)),
    ("dashboard.listeners.https.ssl_options.depth", DEPTH),
    (tls_tuning!("dashboard.listeners.https.ssl_options"), Ignored(TLS)),
    (tls_tuning!("dashboard.listeners.https"), Ignored(TLS)),
    ("dashboard.listeners.https.{handshake_timeout, password, versions}", Ignored(TLS)),
    ("dashboard.listeners.https.depth", DEPTH),
    (
        "dashboard.listeners.https.{fail_if_no_peer_cert, verify}",
        Only(&["false", "verify_none"], "write them under `ssl_options`"),
    ),
    ("dashboard.listeners.https.certfile", Moved("dashboard.listeners.https.ssl_options.certfile")),
    ("dashboard.listeners.https.keyfile", Moved("dashboard.listeners.https.ssl_options.keyfile")),
    (
        "dashboard.listeners.https.cacertfile",
        Moved("dashboard.listeners.https.ssl_options.cacertfile"),
    ),
    (
        "dashboard.listeners.*.{backlog, inet6, ipv6_v6only, max_connections, num_acceptors, \
         proxy_header, send_timeout}",
        Ignored(SOCKETS),
    ),
    // API and web UI.
    ("dashboard.bootstrap_users_file", Moved("api_key.bootstrap_file")),
    ("dashboard.cors", Absent("the API does not allow cross-origin requests")),
    ("dashboard.sso", Absent("single sign-on is set up in `dashboard.oidc`")),
    (
        "dashboard.{default_mfa, mfa_settings}",
        Absent("the web UI has no multi-factor authentication"),
    ),
    (
        "dashboard.{hwmark_expire_time, i18n_lang, password_login, sample_interval, \
         show_preview_version, swagger_support}",
        Ignored("the web UI needs no such setting"),
    ),
    ("dashboard.password_expired_time", Only(&["0", "0s"], "passwords do not expire")),
    (
        "dashboard.{unsuccessful_login_interval, unsuccessful_login_lock_duration, \
         unsuccessful_login_max_attempts}",
        Ignored("accounts are never locked"),
    ),
    // MQTT.
    (
        "mqtt.strict_mode",
        Ignored("packets are always checked; see also `mqtt.refuse_control_characters`"),
    ),
    ("mqtt.retry_interval", Ignored("messages are resent only on reconnect, as MQTT requires")),
    (
        "mqtt.keepalive_backoff",
        Only(&["0.75"], "write `mqtt.keepalive_multiplier`, with twice this value"),
    ),
    ("mqtt.{hibernate_after, min_heap_size, minor_gc_after, minor_gc_every}", Ignored(VM)),
    ("mqtt.stats_emit_interval", Ignored(METRICS)),
    ("mqtt.max_connect_packet_size", AtLeast(1 << 20, CONNECT)),
    ("mqtt.max_connect_user_properties", AtLeast(100, CONNECT)),
    ("mqtt.limiter", Absent(RATES)),
    ("mqtt.keepalive_check_interval", Ignored(FIXED)),
    ("mqtt.shared_subscription_initial_sticky_pick", Ignored(FIXED)),
    ("mqtt.max_session_expiry_interval", Moved("limits.session_expiry")),
    ("mqtt.mqueue_default_priority", Ignored("all topics have the same priority")),
    ("mqtt.mqueue_priorities", Absent("all topics have the same priority")),
    ("mqtt.use_username_as_clientid", Absent("the client ID from CONNECT is always used")),
    ("mqtt.peer_cert_as_clientid", Absent("the client ID from CONNECT is always used")),
    ("mqtt.clientid_override", Absent("the client ID from CONNECT is always used")),
    ("mqtt.client_attrs_init", Absent("attributes come from an HTTP response or a token")),
    ("mqtt.exclusive_subscription", Absent("there are no exclusive subscriptions")),
    ("mqtt.subscription_message_filter", Absent("subscriptions filter by topic only")),
    ("mqtt.subscription_max_qos_rules", Absent("see `mqtt.max_qos_allowed`")),
    ("mqtt.namespace_as_mountpoint", Absent("see `mountpoint` of the listeners")),
    ("mqtt.upgrade_qos", Absent("messages are delivered at the lower QoS, as MQTT requires")),
    ("zones", Only(&["{}"], "settings are the same for all listeners; write them under `mqtt`")),
    (
        "retainer.msg_expiry_interval_override",
        Absent("messages keep the expiry that their publisher set"),
    ),
    (
        "retainer.backend.{enable, index_specs, reindex_delivery_action, storage_type, type}",
        Ignored("retained messages are kept by all members"),
    ),
    (
        "retainer.{allow_never_expire, deliver_rate, delivery_rate, expiry_interval, \
         external_backends, flow_control, max_dispatcher_queue_length, max_publish_rate, \
         max_retained_messages, msg_clear_limit, storage_type}",
        Ignored(FIXED),
    ),
    (
        "sys_topics.*",
        Ignored(
            "`$SYS/brokers/NODE/` has only statistics and the connected and disconnected events",
        ),
    ),
    ("broker.shared_subscription_strategy", Moved("mqtt.shared_subscription_strategy")),
    ("broker.shared_subscription_group", Absent("see `mqtt.shared_subscription_strategy`")),
    ("broker", Ignored(FIXED)),
    ("persistent_session_store", Ignored(SESSIONS)),
    ("session_persistence", Ignored(SESSIONS)),
    ("durable_sessions", Ignored(SESSIONS)),
    ("durable_storage", Ignored(SESSIONS)),
    (
        "flapping_detect.by_clientid",
        Converted("a section turns `flapping_detect` on with its values, and `none` turns it off"),
    ),
    ("flapping_detect.{by_peerhost, by_username}", Only(&["none"], BY_CLIENT_ID)),
    ("banned.tarpit.{delay, max}", Ignored("a banned client is refused at once")),
    ("limiter", Absent(RATES)),
    ("quota", Absent(RATES)),
    // Authentication and authorization.
    ("authn", Moved("authentication")),
    ("authz", Moved("authorization")),
    ("authentication.*.precondition", Absent("all sources are always tried in order")),
    ("authentication.*.enable_pipelining", Ignored(POOL)),
    ("authentication.*.max_inactive", Ignored(POOL)),
    ("authentication.*.max_retries", Ignored(POOL)),
    ("authentication.*.retry_interval", Ignored(POOL)),
    ("authentication.*.pool_type", Ignored(POOL)),
    ("authentication.*.oauth2", Absent(OAUTH)),
    ("authentication.*.allowed_hosts", Absent(ONE_HOST)),
    ("authentication.*.hostname_resolution", Ignored(ONE_HOST)),
    ("authentication.*.ssl.{depth, partial_chain}", Ignored(TLS)),
    ("authentication.*.ssl.verify_peer_ext_key_usage", Absent(KEY_USAGE)),
    ("authentication.*.ssl.managed_certs", Absent(MANAGED)),
    (tls_tuning!("authentication.*.ssl"), Ignored(TLS)),
    ("authorization.sources.*.enable_pipelining", Ignored(POOL)),
    ("authorization.sources.*.max_inactive", Ignored(POOL)),
    ("authorization.sources.*.max_retries", Ignored(POOL)),
    ("authorization.sources.*.retry_interval", Ignored(POOL)),
    ("authorization.sources.*.pool_type", Ignored(POOL)),
    ("authorization.sources.*.oauth2", Absent(OAUTH)),
    ("authorization.sources.*.allowed_hosts", Absent(ONE_HOST)),
    ("authorization.sources.*.hostname_resolution", Ignored(ONE_HOST)),
    ("authorization.sources.*.ssl.{depth, partial_chain}", Ignored(TLS)),
    ("authorization.sources.*.ssl.verify_peer_ext_key_usage", Absent(KEY_USAGE)),
    ("authorization.sources.*.ssl.managed_certs", Absent(MANAGED)),
    (tls_tuning!("authorization.sources.*.ssl"), Ignored(TLS)),
    ("authentication.*.max_fail_count", Ignored("the last keys stay valid while the JWKS is down")),
    ("authorization.sources.*.precondition", Absent("all sources are always tried in order")),
    (
        "{authentication_settings, authorization}.builtin_record_count_refresh_interval",
        Ignored(METRICS),
    ),
    (
        "{authentication_settings, authorization}.node_cache.{cleanup_interval, \
         stat_update_interval}",
        Ignored(FIXED),
    ),
    ("authorization.ignore_backend_failures", Ignored("a failing rule source always refuses")),
    (
        "authorization.topic_template_allow.{hash, plus, slash}",
        Absent("a value with `/`, `+` or `#` never fills a placeholder"),
    ),
    ("psk_authentication", Absent("TLS works only with certificates")),
    // Logging and metrics.
    ("log.console_handler", Moved("log.console")),
    ("log.file", Ignored(LOG_FILE)),
    ("log.file_handlers", Ignored(LOG_FILE)),
    ("log.audit", Ignored("audit records are always kept")),
    ("log.throttling", Ignored(LOG_FORMAT)),
    ("log.console.*", Ignored(LOG_FORMAT)),
    ("telemetry", Ignored("no telemetry is sent")),
    ("sysmon", Ignored(VM)),
    ("force_gc", Ignored(VM)),
    ("force_shutdown", Ignored("use `limits` to restrict a client's resources")),
    ("overload_protection", Ignored("use `limits` to restrict the load on a node")),
    ("conn_congestion", Ignored("see the alarms of the web UI")),
    ("alarm", Ignored("alarms are always kept")),
    ("stats", Ignored(METRICS)),
    ("topic_metrics", Ignored(METRICS)),
    ("slow_subs", Ignored(METRICS)),
    ("trace", Ignored("see `spanmq clients` and the log")),
    ("prometheus.push_gateway", Absent("let Prometheus scrape `/metrics`")),
    ("prometheus.push_gateway_server", Ignored("let Prometheus scrape `/metrics`")),
    ("prometheus", Ignored(METRICS)),
    ("statsd", Absent("let Prometheus scrape `/metrics`")),
    ("opentelemetry", Absent("let Prometheus scrape `/metrics`")),
    ("license", Ignored("no license key is needed")),
    ("config_backup_interval", Ignored("use `spanmq backup FILE`")),
    ("event_message", Absent("see `sys_topics.sys_event_messages`")),
    // Features that SpanMQ does not have.
    ("rule_engine.rules", Absent(RULES)),
    ("rule_engine", Ignored(RULES)),
    ("bridges", Absent(BRIDGES)),
    ("connectors", Absent(BRIDGES)),
    ("actions", Absent(BRIDGES)),
    ("sources", Absent(BRIDGES)),
    ("resource_opts", Absent(BRIDGES)),
    ("gateway", Absent("there are no gateways for other protocols")),
    ("exhook.servers", Absent("there are no hooks or plugins")),
    ("plugins.states", Absent("there are no hooks or plugins")),
    ("plugins", Ignored("there are no hooks or plugins")),
    ("delayed", Ignored("messages to `$delayed/…` are not delayed")),
    ("rewrite", Absent("topics are not rewritten")),
    ("auto_subscribe.topics", Absent("clients must send their own subscriptions")),
    ("auto_subscribe", Ignored("clients must send their own subscriptions")),
    ("schema_registry.*", Absent(RULES)),
    ("schema_validation.validations", Absent(RULES)),
    ("message_transformation.transformations", Absent(RULES)),
    ("file_transfer", Absent("there is no file transfer over MQTT")),
    ("multi_tenancy", Absent("there are no tenants")),
    ("mq", Absent("there are no queues or streams other than MQTT sessions")),
    ("streams", Absent("there are no queues or streams other than MQTT sessions")),
    ("ai", Absent(RULES)),
    ("a2a_registry", Absent(RULES)),
    // EMQX 4.x.
    ("listener", Absent("write `listeners.tcp.NAME.bind = \"0.0.0.0:1883\"` and so on")),
    ("zone", Only(&["{}"], "most of these keys have the same name under `mqtt`")),
    ("acl_file", Absent("write `authorization.sources = [{ type = file, path = \"acl.conf\" }]`")),
    ("acl_nomatch", Moved("authorization.no_match")),
    ("acl_deny_action", Moved("authorization.deny_action")),
    ("enable_acl_cache", Ignored("rules are evaluated for every request")),
    ("acl_cache_max_size", Ignored("rules are evaluated for every request")),
    ("acl_cache_ttl", Ignored("rules are evaluated for every request")),
    ("flapping_detect_policy", Ignored("see `flapping_detect`")),
    ("modules", Ignored("there are no hooks or plugins")),
    ("module", Ignored("there are no hooks or plugins")),
    ("auth", Absent("see `authentication` and `allow_anonymous`")),
    ("backend", Absent(BRIDGES)),
    ("bridge", Absent(BRIDGES)),
    ("exproto", Absent("there are no gateways for other protocols")),
    ("auth_order", Ignored("`authentication` entries are tried in list order")),
    ("acl_order", Ignored("`authorization.sources` are tried in list order")),
    ("crl_cache_http_timeout", Ignored("see `crl_cache`")),
    ("crl_cache_refresh_interval", Ignored("see `crl_cache`")),
    ("log.level", Moved("log.console.level")),
    ("log.*", Ignored(LOG_FILE)),
    ("os_mon", Ignored(VM)),
    ("vm_mon", Ignored(VM)),
    ("api", Moved("dashboard.listeners")),
    ("management", Moved("dashboard.listeners")),
];
