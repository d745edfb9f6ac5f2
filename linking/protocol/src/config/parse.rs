//! Parses a JSON object into a [`LinkConfig`] and collects all violations (docs/linking.md).

use super::edit::prefer_changed_limits;
use super::fields::Fields;
use super::protocol::Protocol;
use super::ssl::read_ssl;
use super::stored_secrets::with_secrets;
use super::{
    BufferConfig, Cap, Classes, Compression, INFLIGHT_UNSET, LinkConfig, MqttOptions, POOL_UNSET,
    Prefixes, Region, ReplayRate, ResourceOpts, RetainedMode, Reveal, Scheme, Secret, Servers,
    Sink, Span, TcpOpts, TopicList, ValidationError, crossing_rules, region_rules, sink_rules,
    tls_rules,
};
use crate::binding::InboundRule;
use serde_json::{Value, json};

/// Read-only fields of API responses. They are ignored if a client sends them back.
const READ_ONLY: [&str; 16] = [
    "pending_edit",
    "region_status",
    "session",
    "retained_sync",
    "status",
    "node_status",
    "replication_status",
    "reason",
    "advice",
    "since",
    "warnings",
    "revision",
    "paused",
    "metrics",
    "routes",
    "certificates",
];
/// Maximum `pool_size`, the number of connections over which a link sends messages. EMQX has no
/// limit, but a typo must not exhaust file descriptors.
const POOL_SIZE_MAX: u32 = 1024;
const NAME_BYTES_MAX: usize = 254;
const HEALTH_CHECK_MS: std::ops::RangeInclusive<u64> = 1..=3_600_000;

/// Facts about the local cluster that are needed to parse a link.
#[derive(Debug, Clone, Copy)]
pub struct ParseContext<'a> {
    /// Name of this cluster. It is the default client ID, and no link may have this name (C-3).
    pub local_cluster: &'a str,
}

impl ParseContext<'_> {
    /// Returns a link's default client ID: the cluster name. For a sink the link name is appended,
    /// because several sinks may share a server, and links with the same server need different
    /// client IDs.
    fn default_clientid(self, protocol: Protocol, link: &str) -> String {
        let cluster = self.local_cluster;
        if protocol.is_sink() { format!("{cluster}-{link}") } else { cluster.to_owned() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Strictness {
    /// The link comes from a REST create request, so its name must satisfy all rules of C-2.
    Create,
    /// REST update: the link name comes from the URL path.
    Update,
    /// The link comes from the configuration file. Unknown fields are errors. `mqtts://` with
    /// `ssl.enable = false`, and a `$` filter in the `topics` of a cluster link, are only warnings.
    File,
    /// Replicated state: unknown fields are ignored, because they come from a newer version.
    Stored,
}

/// Parses the body of a create request. Redacted secrets are dropped.
///
/// # Errors
/// All violations. Render them with [`super::all_errors_text`] and `PathBase::Create`.
pub fn parse_create(
    body: &Value,
    context: ParseContext<'_>,
) -> Result<LinkConfig, Vec<ValidationError>> {
    parse_over(body, None, context)
}

/// Like [`parse_create`], for a body that replaces `stored` if there is such a link. As in an update,
/// redacted secrets and an omitted `ssl.enable` refer to that link.
///
/// # Errors
/// All violations.
pub fn parse_over(
    body: &Value,
    stored: Option<&LinkConfig>,
    context: ParseContext<'_>,
) -> Result<LinkConfig, Vec<ValidationError>> {
    parse(&with_secrets(body, stored)?, stored, context, Strictness::Create)
}

/// Parses the body of an update request. The name in the URL path overrides the one in the body
/// (C-4). Redacted secrets and `ps_actor_incarnation` (C-12) keep their stored values.
///
/// # Errors
/// All violations. Render them with [`super::first_error_text`] and `PathBase::Update`.
pub fn parse_update(
    body: &Value,
    stored: &LinkConfig,
    context: ParseContext<'_>,
) -> Result<LinkConfig, Vec<ValidationError>> {
    let mut body = with_secrets(body, Some(stored))?;
    if let Value::Object(fields) = &mut body {
        prefer_changed_limits(fields, &stored.to_json(Reveal::Stored));
        fields.insert("name".into(), stored.name.clone().into());
        fields.insert("ps_actor_incarnation".into(), stored.ps_actor_incarnation.into());
    }
    parse(&body, Some(stored), context, Strictness::Update)
}

/// Parses a link from the configuration file or from environment variables.
///
/// # Errors
/// All violations. Render them with `PathBase::Saving`.
pub fn parse_file(
    link: &Value,
    context: ParseContext<'_>,
) -> Result<LinkConfig, Vec<ValidationError>> {
    parse_file_over(link, None, context)
}

/// Like [`parse_file`], for a link that replaces `stored`, to which an omitted `ssl.enable` refers.
///
/// # Errors
/// All violations.
pub fn parse_file_over(
    link: &Value,
    stored: Option<&LinkConfig>,
    context: ParseContext<'_>,
) -> Result<LinkConfig, Vec<ValidationError>> {
    let mut link = with_secrets(link, None)?;
    stored.into_iter().for_each(|it| super::keep_ceiling(&mut link, &it.to_json(Reveal::Stored)));
    parse(&link, stored, context, Strictness::File)
}

/// Parses the output of [`LinkConfig::to_json`] with [`Reveal::Stored`].
///
/// # Errors
/// All violations. They mean that SpanMQ did not write the JSON, or that the rules became stricter.
pub fn parse_stored(
    link: &Value,
    context: ParseContext<'_>,
) -> Result<LinkConfig, Vec<ValidationError>> {
    parse(link, None, context, Strictness::Stored)
}

fn parse(
    value: &Value,
    stored: Option<&LinkConfig>,
    context: ParseContext<'_>,
    strictness: Strictness,
) -> Result<LinkConfig, Vec<ValidationError>> {
    let Value::Object(object) = value else {
        return Err(vec![ValidationError::reason("bad_value_for_struct").at(&[])]);
    };
    let mut errors = Vec::new();
    let mut fields = Fields::root(object, &mut errors);
    let was_off = stored.map_or(strictness == Strictness::Stored, |it| {
        it.retained == RetainedMode::Off && it.sink.is_none()
    });
    let mut link = read_link(&mut fields, context, strictness, was_off);
    if let Some(link) = &mut link {
        // An `http://` URL with a CA file is an error, which must not keep a node from starting.
        let has_default = match strictness {
            Strictness::Create | Strictness::Update => true,
            Strictness::File => !link.is_http(),
            Strictness::Stored => false,
        };
        if has_default && value["ssl"]["enable"].is_null() {
            link.ssl.enable = tls_rules::is_implied(link, stored);
        }
        sink_rules::apply(&mut fields, link);
        crossing_rules::set_aside(link);
        if strictness != Strictness::Stored {
            let is_tolerated = |filter: &str| {
                let mut known = stored.iter().flat_map(|it| &it.ignored_topics);
                link.is_cluster_link()
                    && (strictness == Strictness::File || known.any(|it| it.as_str() == filter))
            };
            crossing_rules::check(&mut fields, link, is_tolerated);
            region_rules::check(&mut fields, link, context.local_cluster);
        }
        if matches!(strictness, Strictness::Create | Strictness::Update) && !link.ssl.enable {
            refuse_tls_scheme(&mut fields, &link.server);
        }
    }
    match link {
        Some(link) if errors.is_empty() => Ok(link),
        _ => Err(errors),
    }
}

/// Reads all fields even after an error, so that every violation is reported.
fn read_link(
    fields: &mut Fields<'_, '_>,
    context: ParseContext<'_>,
    strictness: Strictness,
    was_off: bool,
) -> Option<LinkConfig> {
    let name = read_name(fields, context, strictness);
    let enable = fields.flag("enable").unwrap_or(true);
    let protocol = Protocol::read(fields);
    let server = read_server(fields, protocol);
    let clientid = fields.text_not_empty("clientid");
    let (username, password) = read_login(fields);
    let ssl = fields.object("ssl", read_ssl).unwrap_or_default();
    let topics = read_topics(fields, protocol);
    let send_limit = (protocol == Protocol::Link).then(|| TopicList::read(fields, "send"));
    let mqtt = MqttOptions::read(fields, protocol, topics.as_ref());
    let sink = Sink::read(fields, protocol, server.as_ref()).map(std::sync::Arc::new);
    let prefixes = Prefixes::read(fields, mqtt.is_some());
    let retained = RetainedMode::read(fields, was_off);
    let [transit, allow_trace] = ["transit", "allow_trace"].map(|it| fields.flag(it) == Some(true));
    let region = fields.object("region", Region::read).unwrap_or_default();
    let compression = fields.word("compression", &Compression::WORDS).unwrap_or_default();
    let pool_size = read_pool_size(fields);
    let retry_interval = fields.span("retry_interval").unwrap_or_else(|| Span::from_ms(15_000));
    let max_inflight = read_max_inflight(fields);
    let tcp_opts = fields.object("tcp_opts", read_tcp_opts);
    let (resource_opts, buffer) = read_buffering(fields);
    let cap = fields.object("cap", Cap::read).unwrap_or_default();
    let inbound = fields.object("inbound", read_inbound).unwrap_or_default();
    let share_client_address = fields.flag("share_client_address").unwrap_or(true);
    let ps_actor_incarnation = read_incarnation(fields);
    if strictness != Strictness::Stored {
        fields.report_unknown(&READ_ONLY);
    }
    Some(LinkConfig {
        clientid: clientid.unwrap_or(context.default_clientid(protocol, name.as_ref()?)),
        name: name?,
        enable,
        server: server?,
        username,
        password,
        ssl,
        topics: topics?,
        ignored_topics: Vec::new(),
        send_limit: send_limit.flatten(),
        mqtt,
        sink,
        prefixes,
        retained,
        transit,
        allow_trace,
        region,
        compression,
        pool_size,
        retry_interval,
        max_inflight,
        tcp_opts,
        resource_opts,
        buffer,
        cap,
        inbound,
        share_client_address,
        ps_actor_incarnation,
    })
}

fn read_login(fields: &mut Fields<'_, '_>) -> (Option<String>, Option<Secret>) {
    (fields.text_not_empty("username"), fields.text_not_empty("password").map(Secret::new))
}

fn read_pool_size(fields: &mut Fields<'_, '_>) -> u32 {
    fields.int32("pool_size", 1..=POOL_SIZE_MAX, "pos_integer()").unwrap_or(POOL_UNSET)
}

fn read_max_inflight(fields: &mut Fields<'_, '_>) -> u32 {
    fields.int32("max_inflight", 0..=u32::MAX, "non_neg_integer()").unwrap_or(INFLIGHT_UNSET)
}

fn read_incarnation(fields: &mut Fields<'_, '_>) -> u64 {
    let range = 0..=i64::MAX.unsigned_abs();
    fields.integer("ps_actor_incarnation", range, "non_neg_integer()").unwrap_or(0)
}

/// Reads `resource_opts` and `buffer`. Both can set the buffer's limits; `buffer` takes precedence.
fn read_buffering(fields: &mut Fields<'_, '_>) -> (ResourceOpts, BufferConfig) {
    let mut buffer = BufferConfig { classes: Classes::read(fields), ..BufferConfig::default() };
    let resource_opts =
        fields.object("resource_opts", |inner| read_resource_opts(inner, &mut buffer));
    fields.object("buffer", |inner| read_buffer(inner, &mut buffer));
    (resource_opts.unwrap_or_default(), buffer)
}

fn refuse_tls_scheme(fields: &mut Fields<'_, '_>, server: &Servers) {
    if server.scheme() == Some(Scheme::Mqtts) {
        let body = json!({ "reason": "mqtts_requires_ssl_enable", "value": server.as_text() });
        fields.fail("server", ValidationError::new(body));
    }
}

fn read_name(
    fields: &mut Fields<'_, '_>,
    context: ParseContext<'_>,
    strictness: Strictness,
) -> Option<String> {
    if fields.value("name").is_none() {
        fields.required("name");
        return None;
    }
    let name = fields.text("name")?;
    let broken = match strictness {
        Strictness::Create => broken_rule_of_create(&name),
        _ => is_unusable(&name).then(|| "invalid_link_name".to_owned()),
    };
    if let Some(reason) = broken {
        let error = ValidationError::reason(reason);
        match strictness {
            Strictness::Create => fields.fail_without_path(error),
            _ => fields.fail("name", error),
        }
        return None;
    }
    if name == context.local_cluster {
        fields.fail("name", ValidationError::reason("cluster_link_to_self"));
        return None;
    }
    Some(name)
}

/// Returns the first naming rule that `name` violates, in the order and wording of C-2.
fn broken_rule_of_create(name: &str) -> Option<String> {
    let word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    if name.is_empty() {
        return Some("Name cannot be empty string".to_owned());
    }
    if name.len() > NAME_BYTES_MAX {
        return Some("Name length must be less than 255".to_owned());
    }
    let good_start = name.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric());
    if good_start && name.bytes().all(|byte| word(byte) || byte == b'-') {
        return None;
    }
    Some(format!(
        "Invalid name format. Letters, digits, '-' and '_' are allowed, with a letter or digit first. Got: {}",
        crate::reason::bounded(name)
    ))
}

/// Whether the link name is unusable as a topic level. This naming rule (C-2) applies to all links,
/// not only to those created over REST.
fn is_unusable(name: &str) -> bool {
    name.is_empty()
        || name.len() > NAME_BYTES_MAX
        || name.contains(|c: char| matches!(c, '/' | '+' | '#') || c.is_control())
}

fn read_server(fields: &mut Fields<'_, '_>, protocol: Protocol) -> Option<Servers> {
    if fields.value("server").is_none() {
        fields.required("server");
        return None;
    }
    let text = fields.text("server")?;
    let servers = match protocol {
        Protocol::Link | Protocol::Mqtt => Servers::parse(&text),
        Protocol::Http => Servers::parse_url(text.trim()),
        Protocol::Kafka => Servers::parse_kafka(&text),
    };
    servers.map_err(|error| fields.fail("server", error)).ok()
}

fn read_topics(fields: &mut Fields<'_, '_>, protocol: Protocol) -> Option<TopicList> {
    if fields.value("topics").is_none() {
        if protocol.is_sink() {
            return Some(TopicList::default());
        }
        fields.required("topics");
        return None;
    }
    TopicList::read(fields, "topics")
}

fn read_tcp_opts(fields: &mut Fields<'_, '_>) -> TcpOpts {
    TcpOpts {
        active_n: fields.int32("active_n", 1..=u32::MAX, "pos_integer()"),
        nodelay: fields.flag("nodelay"),
        sndbuf: fields.size("sndbuf"),
        recbuf: fields.size("recbuf"),
        buffer: fields.size("buffer"),
        keepalive: fields.flag("keepalive"),
        delay_send: fields.flag("delay_send"),
    }
}

/// Reads `resource_opts`. Its size and age limits are stored in `buffer`.
fn read_resource_opts(fields: &mut Fields<'_, '_>, buffer: &mut BufferConfig) -> ResourceOpts {
    let defaults = ResourceOpts::default();
    let health_check_interval = read_health_check_interval(fields);
    read_emqx_limits(fields, buffer);
    // Deprecated: accepted and ignored (docs/linking.md).
    fields.value("auto_restart_interval");
    fields.value("enable_queue");
    ResourceOpts {
        worker_pool_size: fields
            .int32("worker_pool_size", 1..=1024, "1..1024")
            .unwrap_or(defaults.worker_pool_size),
        dispatch_strategy: fields.choice("dispatch_strategy").unwrap_or(defaults.dispatch_strategy),
        health_check_interval: health_check_interval.unwrap_or(defaults.health_check_interval),
        health_check_interval_jitter: fields
            .span("health_check_interval_jitter")
            .unwrap_or(defaults.health_check_interval_jitter),
        health_check_timeout: fields
            .span_or_infinity("health_check_timeout")
            .unwrap_or(defaults.health_check_timeout),
        start_timeout: fields.span("start_timeout").unwrap_or(defaults.start_timeout),
        inflight_window: ["async_inflight_window", "inflight_window"]
            .into_iter()
            .filter_map(|name| fields.int32(name, 1..=u32::MAX, "pos_integer()"))
            .last()
            .unwrap_or(defaults.inflight_window),
        buffer_mode: fields.choice("buffer_mode").unwrap_or(defaults.buffer_mode),
        buffer_seg_bytes: fields.size("buffer_seg_bytes"),
        resume_interval: fields.span("resume_interval"),
        metrics_flush_interval: fields.span("metrics_flush_interval"),
    }
}

fn read_health_check_interval(fields: &mut Fields<'_, '_>) -> Option<Span> {
    let health_check_interval = fields.span("health_check_interval");
    if let Some(span) = &health_check_interval
        && !HEALTH_CHECK_MS.contains(&span.as_ms())
    {
        let text = format!(
            "Health Check Interval ({}ms) is out of range (1ms to 3600000ms)",
            span.as_ms()
        );
        fields.fail("health_check_interval", ValidationError::reason(text));
    }
    health_check_interval
}

/// Reads the buffer's age and size limits under their EMQX names.
fn read_emqx_limits(fields: &mut Fields<'_, '_>, buffer: &mut BufferConfig) {
    for name in ["request_timeout", "request_ttl"] {
        if let Some(age) = fields.span_or_infinity(name) {
            buffer.max_age = age;
        }
    }
    for name in ["max_queue_bytes", "max_buffer_bytes"] {
        if let Some(size) = fields.size_or_infinity(name) {
            buffer.disk_max_bytes = size;
        }
    }
}

fn read_buffer(fields: &mut Fields<'_, '_>, buffer: &mut BufferConfig) {
    if let Some(mode) = fields.choice("mode") {
        buffer.mode = mode;
    }
    if let Some(size) = fields.size_or_infinity("disk_max_bytes") {
        buffer.disk_max_bytes = size;
    }
    if let Some(size) = fields.size_or_infinity("memory_max_bytes") {
        buffer.memory_max_bytes = size;
    }
    if let Some(age) = fields.span_or_infinity("max_age") {
        buffer.max_age = age;
    }

    if let Some(policy) = fields.choice("overflow") {
        buffer.overflow = policy;
    }
    buffer.replay_rate = match fields.value("replay_rate").and_then(Value::as_str) {
        Some("infinity") => ReplayRate::Infinity,
        _ => fields
            .int32("replay_rate", 1..=u32::MAX, "pos_integer() | infinity")
            .map_or(ReplayRate::Measured, ReplayRate::Most),
    };
}

fn read_inbound(fields: &mut Fields<'_, '_>) -> InboundRule {
    InboundRule {
        clientid_prefix: fields.text_not_empty("clientid_prefix"),
        username: fields.text_not_empty("username"),
        cert_cn: fields.text_not_empty("cert_cn"),
    }
}
