//! Renders a [`LinkConfig`] as JSON, with defaults filled in and absent optional fields
//! omitted.

use super::ssl::{ignored_defaults, is_pem, pem_path};
use super::{
    BufferConfig, LinkConfig, REDACTED, ReplayRate, ResourceOpts, Secret, ServerName, SslConfig,
    TcpOpts, url,
};
use crate::binding::InboundRule;
use serde_json::{Map, Value, json};

/// Whether the rendered JSON includes secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reveal {
    /// For users and API clients: secrets are shown as `******`.
    Redacted,
    /// For the replicated state: secrets are included. Never use this for API responses or logs.
    Stored,
}

impl LinkConfig {
    /// Renders the link's JSON object, without its status.
    pub fn to_json(&self, reveal: Reveal) -> Value {
        let mut out = Map::new();
        out.insert("name".into(), json!(self.name));
        out.insert("enable".into(), json!(self.enable));
        out.insert("server".into(), json!(address(self.server.as_text(), reveal)));
        out.insert("clientid".into(), json!(self.clientid));
        put(&mut out, "username", self.username.as_ref());
        put(&mut out, "password", self.password.as_ref().map(|p| password(p, reveal)));
        let topics = self.topics.iter().chain(&self.ignored_topics);
        out.insert("topics".into(), topics.map(|filter| filter.as_str()).collect());
        if let Some(send) = self.send_filters() {
            out.insert("send".into(), send.iter().map(|filter| filter.as_str()).collect());
        }
        // Add the fields of MQTT links and sinks only for those kinds, so that a cluster link's
        // JSON stays the same as in EMQX.
        if let Some(mqtt) = &self.mqtt {
            out.insert("protocol".into(), json!("mqtt"));
            let mut section = mqtt.to_json();
            if let Some(path) = &mqtt.websocket_path {
                section["websocket_path"] = json!(address(path, reveal));
            }
            out.insert("mqtt".into(), section);
        }
        if let Some(sink) = &self.sink {
            sink.render(&mut out, &|secret| json!(password(secret, reveal)));
        }
        put(&mut out, "local_prefix", Some(&self.prefixes.local).filter(|it| !it.is_empty()));
        put(&mut out, "remote_prefix", Some(&self.prefixes.remote).filter(|it| !it.is_empty()));
        put(&mut out, "retained", self.sink.is_none().then_some(self.retained));
        put(&mut out, "transit", self.transit.then_some(true));
        put(&mut out, "allow_trace", self.allow_trace.then_some(true));
        put(&mut out, "region", Some(&self.region).filter(|it| it.is_set()));
        put(&mut out, "compression", Some(self.compression).filter(|it| *it != Default::default()));
        out.insert("ssl".into(), ssl(&self.ssl, &self.name, reveal));
        out.insert("pool_size".into(), json!(self.pool_size));
        out.insert("retry_interval".into(), json!(self.retry_interval.as_text()));
        out.insert("max_inflight".into(), json!(self.max_inflight));
        put(&mut out, "tcp_opts", self.tcp_opts.as_ref().map(tcp_opts));
        out.insert("resource_opts".into(), resource_opts(&self.resource_opts, &self.buffer));
        out.insert("buffer".into(), buffer(&self.buffer));
        let classes = &self.buffer.classes;
        put(&mut out, "classes", (!classes.is_empty()).then(|| classes.to_json()));
        put(&mut out, "cap", self.cap.is_set().then(|| self.cap.to_json()));
        if !self.inbound.is_empty() {
            out.insert("inbound".into(), inbound(&self.inbound));
        }
        if reveal == Reveal::Redacted {
            put(&mut out, "certificates", self.ssl.certificates_digest());
        }
        out.insert("share_client_address".into(), json!(self.share_client_address));
        out.insert("ps_actor_incarnation".into(), json!(self.ps_actor_incarnation));
        Value::Object(out)
    }
}

fn put<T: serde::Serialize>(out: &mut Map<String, Value>, name: &str, value: Option<T>) {
    if let Some(value) = value {
        out.insert(name.to_owned(), json!(value));
    }
}

fn address(text: &str, reveal: Reveal) -> String {
    match reveal {
        Reveal::Stored => text.to_owned(),
        Reveal::Redacted => url::masked(text),
    }
}

fn password(secret: &Secret, reveal: Reveal) -> &str {
    match reveal {
        Reveal::Stored => secret.reveal(),
        Reveal::Redacted if secret.file().is_some() => secret.reveal(),
        Reveal::Redacted => REDACTED,
    }
}

fn key(secret: &Secret, reveal: Reveal) -> &str {
    match reveal {
        Reveal::Redacted if is_pem(secret.reveal()) => REDACTED,
        _ => secret.reveal(),
    }
}

/// Renders a certificate field. Each node saves inline PEM text to a file, and the redacted form
/// shows that file's path (C-10).
fn certificate(source: &str, link: &str, field: &str, reveal: Reveal) -> String {
    match reveal {
        Reveal::Redacted if is_pem(source) => pem_path(link, field),
        _ => source.to_owned(),
    }
}

fn ssl(ssl: &SslConfig, link: &str, reveal: Reveal) -> Value {
    let mut out = Map::new();
    out.insert("enable".into(), json!(ssl.enable));

    out.insert("verify".into(), json!(ssl.verify));
    for (field, source) in [("cacertfile", &ssl.cacertfile), ("certfile", &ssl.certfile)] {
        put(&mut out, field, source.as_ref().map(|text| certificate(text, link, field, reveal)));
    }
    put(&mut out, "keyfile", ssl.keyfile.as_ref().map(|secret| key(secret, reveal)));
    put(&mut out, "password", ssl.password.as_ref().map(|secret| password(secret, reveal)));
    let name = match &ssl.server_name_indication {
        ServerName::FromServer => None,
        ServerName::Name(name) => Some(name.as_str()),
        ServerName::Disable => Some("disable"),
    };
    put(&mut out, "server_name_indication", name);
    out.insert("depth".into(), json!(ssl.depth));

    out.insert("versions".into(), json!(ssl.versions));
    put(&mut out, "alpn", Some(&ssl.alpn).filter(|names| !names.is_empty()));
    for (name, default) in ignored_defaults() {
        put(&mut out, name, ssl.ignored.get(name).cloned().or(default));
    }
    Value::Object(out)
}

fn tcp_opts(opts: &TcpOpts) -> Value {
    let mut out = Map::new();
    put(&mut out, "active_n", opts.active_n);
    put(&mut out, "nodelay", opts.nodelay);
    put(&mut out, "sndbuf", opts.sndbuf.as_ref().map(|size| size.as_text()));
    put(&mut out, "recbuf", opts.recbuf.as_ref().map(|size| size.as_text()));
    put(&mut out, "buffer", opts.buffer.as_ref().map(|size| size.as_text()));
    put(&mut out, "keepalive", opts.keepalive);
    put(&mut out, "delay_send", opts.delay_send);
    Value::Object(out)
}

fn resource_opts(opts: &ResourceOpts, buffer: &BufferConfig) -> Value {
    let mut out = Map::new();
    out.insert("buffer_mode".into(), json!(opts.buffer_mode));
    out.insert("worker_pool_size".into(), json!(opts.worker_pool_size));
    out.insert("dispatch_strategy".into(), json!(opts.dispatch_strategy));
    for (name, text) in [
        ("health_check_interval", opts.health_check_interval.as_text()),
        ("health_check_interval_jitter", opts.health_check_interval_jitter.as_text()),
        ("health_check_timeout", opts.health_check_timeout.as_text()),
        ("start_timeout", opts.start_timeout.as_text()),
        ("request_ttl", buffer.max_age.as_text()),
    ] {
        out.insert(name.into(), json!(text));
    }
    out.insert("inflight_window".into(), json!(opts.inflight_window));
    out.insert("max_buffer_bytes".into(), json!(buffer.disk_max_bytes.as_text()));
    put(&mut out, "buffer_seg_bytes", opts.buffer_seg_bytes.as_ref().map(|size| size.as_text()));
    put(&mut out, "resume_interval", opts.resume_interval.as_ref().map(|span| span.as_text()));
    let flush = opts.metrics_flush_interval.as_ref();
    put(&mut out, "metrics_flush_interval", flush.map(|span| span.as_text()));
    Value::Object(out)
}

fn buffer(buffer: &BufferConfig) -> Value {
    let mut out = json!({
        "mode": buffer.mode,
        "disk_max_bytes": buffer.disk_max_bytes.as_text(),
        "memory_max_bytes": buffer.memory_max_bytes.as_text(),
        "max_age": buffer.max_age.as_text(),
        "overflow": buffer.overflow,
    });
    // The default `replay_rate` has no value of its own: it is the absence of the field.
    match buffer.replay_rate {
        ReplayRate::Measured => {}
        ReplayRate::Most(count) => out["replay_rate"] = json!(count),
        ReplayRate::Infinity => out["replay_rate"] = json!("infinity"),
    }
    out
}

fn inbound(rule: &InboundRule) -> Value {
    let mut out = Map::new();
    put(&mut out, "clientid_prefix", rule.clientid_prefix.as_ref());
    put(&mut out, "username", rule.username.as_ref());
    put(&mut out, "cert_cn", rule.cert_cn.as_ref());
    Value::Object(out)
}
