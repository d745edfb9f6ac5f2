//! Imports `mosquitto.conf`, using the semantics and defaults of mosquitto 2.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::draft::{Draft, Level};
use super::mosquitto_options::{ADVICE, GUARDS, OF_BRIDGE, OF_LISTENER, SECURITY, is_in};
use super::mosquitto_plugins::{LOST, Plugins};
use super::prune::DISABLED;
use super::{first_word, lines, locate, mosquitto_acl, read};

type Options = BTreeMap<String, String>;

fn is_on(options: &Options, key: &str) -> bool {
    options.get(key).is_some_and(|value| value == "true" || value == "1")
}

#[derive(Default)]
struct Listener {
    port: String,
    host: String,
    options: Options,
    security: Options,
    origins: Vec<String>,
}

impl Listener {
    fn add_security(&mut self, shared: &Options) {
        for (key, value) in shared {
            // Two different password or ACL files cannot be merged, so mark the listener as
            // unconvertible.
            if self.security.insert(key.clone(), value.clone()).is_some_and(|own| own != *value) {
                self.security.insert(LOST.into(), String::new());
            }
        }
        self.security.extend(
            self.options
                .get("listener_allow_anonymous")
                .map(|it| ("allow_anonymous".into(), it.clone())),
        );
    }

    /// Whether the listener has an access restriction that SpanMQ has no equivalent for.
    fn is_guarded(&self) -> bool {
        // Detect a client certificate that is required on a listener without TLS: mosquitto then
        // takes it from a PROXY protocol header.
        let asks_proxy =
            is_on(&self.options, "require_certificate") && !self.options.contains_key("certfile");
        asks_proxy
            || self
                .options
                .iter()
                .any(|(key, value)| is_in(GUARDS, key) && !["false", "ipv4"].contains(&&**value))
    }
}

pub(super) fn convert(file: &Path, folder: &Path, keep_paths: bool) -> anyhow::Result<Draft> {
    let mut draft = Draft::new();
    let mut options = Vec::new();
    read_options(file, Some(folder), &mut options)?;
    let all: Options = options.iter().cloned().collect();
    defaults(&mut draft, &all);
    let listeners = split_options(&mut draft, options, is_on(&all, "per_listener_settings"));
    // Use the security options of the strictest listener, because SpanMQ has one set of users and
    // rules for all listeners.
    let rank = |of: &&Options| (!is_on(of, "allow_anonymous"), of.len());
    let security = listeners
        .iter()
        .rev()
        .map(|listener| &listener.security)
        .max_by_key(rank)
        .cloned()
        .unwrap_or_default();
    for listener in &listeners {
        add_listener(&mut draft, listener, &security);
    }
    if draft.config["listeners"]["tcp"].is_null() {
        draft.set("listeners.tcp.default.enable", false);
    }
    access(&mut draft, &security, folder)?;
    Ok(draft.finish(folder, keep_paths, |_| None))
}

/// Appends a file's options. `folder` is set only for the main file, because only that file may
/// include others.
fn read_options(
    file: &Path,
    folder: Option<&Path>,
    options: &mut Vec<(String, String)>,
) -> anyhow::Result<()> {
    for (number, line) in lines(&read(file)?) {
        let ((key, value), place) = (first_word(line), format!("{}:{number}", file.display()));
        ensure!(
            !value.is_empty() && !value.starts_with('='),
            "{place}: expected an option, a space and a value"
        );
        // Strip a trailing comment. mosquitto tolerates one, because it ignores words after an
        // option's arguments.
        let value = value.split(" #").next().unwrap_or(value).trim();
        if key != "include_dir" {
            options.push((key.to_owned(), value.to_owned()));
        } else if let Some(folder) = folder {
            let entries = locate(folder, value).and_then(|path| path.read_dir().ok());
            let entries = entries.with_context(|| {
                format!("{place}: cannot read the directory {value}; put it next to this file")
            })?;
            let mut files =
                entries.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
            files.retain(|path| path.extension().is_some_and(|end| end == "conf"));
            files.sort_by_key(|path| (path.to_string_lossy().to_lowercase(), path.clone()));
            files.iter().try_for_each(|file| read_options(file, None, options))?;
        }
    }
    Ok(())
}

fn defaults(draft: &mut Draft, all: &Options) {
    draft.set("mqtt.mqueue_store_qos0", is_on(all, "queue_qos0_messages"));
    draft.set("limits.message_expiry", "infinity");
    if !all.contains_key("persistent_client_expiration") {
        draft.set("mqtt.session_expiry_interval", "infinity");
        draft.set("limits.session_expiry", "infinity");
    }
    if ["max_packet_size", "message_size_limit"]
        .iter()
        .all(|key| all.get(*key).is_none_or(|size| size == "0"))
    {
        draft.note(
            Level::Differs,
            "max_packet_size",
            "packets are limited to 1 MB; raise mqtt.max_packet_size if clients send more",
        );
    }
    draft.note(
        Level::Differs,
        "$SYS/broker/#",
        "statistics are below $SYS/brokers/NODE/ and need an explicit rule for $SYS; more are \
         available through Prometheus",
    );
}

/// Applies the global options, and returns the listeners with their own options.
fn split_options(
    draft: &mut Draft,
    options: Vec<(String, String)>,
    per_listener: bool,
) -> Vec<Listener> {
    // The first entry is the default listener, configured by `port` and `bind_address`.
    let (mut listeners, mut shared) = (vec![Listener::default()], Options::new());
    let plugins = Plugins::read(draft, &options);
    for (place, (key, value)) in options.into_iter().enumerate() {
        let last = listeners.len() - 1;
        let advice = ADVICE.iter().find(|(keys, ..)| is_in(keys, &key));
        if let Some((_, level, advice)) =
            advice.filter(|_| value != "false" || key.starts_with("allow_"))
        {
            draft.note(*level, &key, advice);
        }
        if key.starts_with("ciphers") {
            draft.note_ciphers(&key, &value);
        }
        match key.as_str() {
            "listener" => {
                let (port, host) = first_word(&value);
                listeners.push(Listener { port: port.into(), host: host.into(), ..Listener::default() });
            }
            "port" => listeners[0].port = value,
            "bind_address" => listeners[0].host = value,
            "connection" => draft.note(
                Level::Action,
                format!("connection {value}"),
                "bridges are not imported; use `spanmq link add NAME --protocol mqtt --server HOST:PORT --topic IN --send OUT` (docs/mqtt-links.md)",
            ),
            "clientid_prefixes" => drop(shared.insert(key, value)),
            "plugin_use" => plugins.apply(place, &value, &mut listeners[last].security),
            "plugin" | "auth_plugin" if per_listener => plugins.apply(place, "", &mut listeners[last].security),
            "plugin" | "auth_plugin" | "global_plugin" => plugins.apply(place, "", &mut shared),
            "websockets_origin" => listeners[last].origins.push(value),
            _ if is_in("plugin_load plugin_opt_* auth_opt_*", &key) => {}
            _ if is_in(SECURITY, &key) && per_listener => drop(listeners[last].security.insert(key, value)),
            _ if is_in(SECURITY, &key) => drop(shared.insert(key, value)),
            _ if is_in(OF_LISTENER, &key) || is_in(GUARDS, &key) => drop(listeners[last].options.insert(key, value)),
            _ if advice.is_some() || is_in(OF_BRIDGE, &key) => {}
            _ => global(draft, &key, &value),
        }
    }
    listeners.iter_mut().for_each(|listener| listener.add_security(&shared));
    settle_default_listener(draft, &mut listeners);
    listeners.retain(|listener| {
        let is_mqtt = listener
            .options
            .get("protocol")
            .is_none_or(|it| ["mqtt", "websockets"].contains(&&**it));
        if !is_mqtt {
            draft.note(
                Level::Action,
                format!("listener {}", listener.port),
                "left out, as it does not serve MQTT; see dashboard.listeners",
            );
        }
        is_mqtt
    });
    listeners
}

fn settle_default_listener(draft: &mut Draft, listeners: &mut Vec<Listener>) {
    match &mut listeners[..] {
        [first, ..] if !first.port.is_empty() || !first.host.is_empty() => {}
        [only] => {
            only.host = "localhost".into();
            if !["password_file", LOST].iter().any(|key| only.security.contains_key(*key)) {
                only.security.entry("allow_anonymous".into()).or_insert("true".into());
            }
            draft.note(
                Level::Differs,
                "listener",
                "none is set, so the node listens on loopback only, as mosquitto 2 does",
            );
        }
        _ => drop(listeners.remove(0)),
    }
}

fn global(draft: &mut Draft, key: &str, value: &str) {
    match (key, value.parse::<u64>()) {
        ("per_listener_settings" | "queue_qos0_messages", _)
        | ("max_packet_size" | "message_size_limit", Ok(0)) => {}
        ("max_packet_size" | "message_size_limit", Ok(bytes)) => {
            // `message_size_limit` limits only the payload, so add space for the topic and
            // properties.
            let bytes =
                bytes.saturating_add(if key == "max_packet_size" { 0 } else { 1_024 }).min(1 << 28);
            draft.set("mqtt.max_packet_size", bytes);
            draft.set("retainer.max_payload_size", bytes);
        }
        ("retain_available", _) => draft.set("mqtt.retain_available", value),
        ("sys_interval", _) => draft.set("sys_topics.sys_msg_interval", format!("{value}s")),
        ("persistent_client_expiration", _) => {
            // In mosquitto, the unit `m` means months, not minutes.
            let days = [('w', 7), ('m', 30), ('y', 365)].into_iter().find_map(|(unit, days)| {
                value.strip_suffix(unit)?.parse::<u32>().ok()?.checked_mul(days)
            });
            let time = days.map_or_else(|| value.to_owned(), |days| format!("{days}d"));
            draft.set("mqtt.session_expiry_interval", time.clone());
            draft.set("limits.session_expiry", time);
        }
        _ => draft.close_listeners(
            key,
            "not known to the import and may restrict clients, so all listeners are disabled",
        ),
    }
}

const UNVERIFIED_NAMES: &str = "beside client certificates, no rule grants anything to the username \
    of an anonymous client; give such clients a login, or grant to all";

fn add_listener(draft: &mut Draft, listener: &Listener, security: &Options) {
    let Listener { port, host, options, .. } = listener;
    let port = if port.is_empty() { "1883" } else { port };
    if port == "0" {
        return draft.note(
            Level::Action,
            "listener 0",
            "Unix sockets are not supported; use a listener on loopback",
        );
    }
    let is_tls = options.contains_key("certfile");
    let is_websocket = options.get("protocol").is_some_and(|protocol| protocol == "websockets");
    let kind = [["tcp", "ssl"], ["ws", "wss"]][usize::from(is_websocket)][usize::from(is_tls)];
    let at = match draft.config["listeners"][kind].as_object() {
        None => format!("listeners.{kind}.default"),
        Some(others) => format!("listeners.{kind}.{kind}{}", others.len() + 1),
    };
    let bind = match host.parse() {
        Ok(IpAddr::V6(host)) => format!("[{host}]:{port}"),
        _ if host.is_empty() => {
            draft.note(Level::Differs, &at, "listens on IPv4; bind [::] for IPv6");
            format!("0.0.0.0:{port}")
        }
        _ => format!("{host}:{port}"),
    };
    let limit = options.get("max_connections").and_then(|limit| limit.parse::<u32>().ok());
    let tls = is_tls.then(|| tls(draft, options));
    if is_tls && is_on(options, "require_certificate") && is_on(security, "allow_anonymous") {
        draft.note(Level::Action, "allow_anonymous", UNVERIFIED_NAMES);
    }
    draft.set(&at, json!({ "bind": bind, "max_connections": limit, "ssl_options": tls }));
    draft.set(&format!("{at}.proxy_protocol"), options.get("enable_proxy_protocol").map(|_| true));
    if let Some(prefix) = options.get("mount_point") {
        draft.set(&format!("{at}.mountpoint"), prefix.as_str());
        draft.set("authorization.include_mountpoint", true);
    }
    if is_websocket {
        draft.set(
            &format!("{at}.websocket.allowed_origins"),
            Some(listener.origins.clone()).filter(|all| !all.is_empty()),
        );
        draft.note(
            Level::Action,
            &at,
            "serves the path /mqtt only; set websocket.mqtt_path if clients use another",
        );
    }
    close_if_restricted(draft, &at, listener, security);
}

fn close_if_restricted(draft: &mut Draft, at: &str, listener: &Listener, security: &Options) {
    let terms = |of: &Options| {
        of.clone().into_iter().filter(|(_, value)| value != "false").collect::<Options>()
    };
    let differs = terms(&listener.security) != terms(security);
    if differs {
        draft.note(
            Level::Action,
            at,
            "has its own users, rules or anonymous access. In SpanMQ all listeners share these, \
             so those of the strictest listener were imported; a rule can match one listener with \
             {listener, \"tcp:NAME\"}",
        );
    }
    if differs || listener.is_guarded() {
        draft.set(&format!("{at}.enable"), false);
        draft.note(Level::Action, at, DISABLED);
    }
}

fn tls(draft: &mut Draft, options: &Options) -> Value {
    let is_mutual = is_on(options, "require_certificate");
    for (key, field) in [("use_subject_as_username", "dn"), ("use_identity_as_username", "cn")] {
        if is_mutual && is_on(options, key) {
            draft.set("mqtt.peer_cert_as_username", field);
            draft.set("mqtt.cert_subject_format", "mosquitto");
            draft.note(Level::Differs, key, "applies to all listeners that verify clients, a password that such a client sends is checked, and of several common names the last counts, not the first; check the names with `spanmq clients`");
        }
    }
    json!({
        "cacertfile": options.get("cafile"),
        "certfile": options.get("certfile"),
        "keyfile": options.get("keyfile"),
        "crlfile": options.get("crlfile").filter(|_| is_mutual),
        "verify": is_mutual.then_some("verify_peer"),
        "fail_if_no_peer_cert": is_mutual.then_some(true),
        "versions": options.get("tls_version").filter(|lowest| *lowest == "tlsv1.3").map(|only| [only]),
    })
}

fn access(draft: &mut Draft, security: &Options, folder: &Path) -> anyhow::Result<()> {
    let content = |key: &str| {
        let read = |path: &String| {
            read(&locate(folder, path).with_context(|| {
                format!("{key}: cannot find {path}; put it next to mosquitto.conf")
            })?)
        };
        security.get(key).map(read).transpose()
    };
    draft.set("allow_anonymous", is_on(security, "allow_anonymous"));
    draft.set("authorization.denied_will", "drop");
    if let Some(text) = content("password_file")? {
        let text = without_repeated_users(draft, &text);
        spanmq_access::import_mosquitto(&text).context("password_file")?;
        let file = draft.add_file("passwords", text);
        draft.set(
            "authentication",
            json!([{ "bootstrap_file": file, "bootstrap_type": "mosquitto" }]),
        );
    } else if !security.contains_key("allow_anonymous") {
        draft.note(
            Level::Action,
            "allow_anonymous",
            "not set, which means false since mosquitto 2; add users or set it",
        );
    }
    let lost = security.keys().filter(|key| *key == LOST || *key == "clientid_prefixes");
    let mut sources: Vec<Value> = lost.map(|key| draft.deny_all(key)).collect();
    sources.dedup();
    let rules = match content("acl_file")? {
        Some(text) => {
            draft.set("authorization.check_on_delivery", true);
            mosquitto_acl::convert(draft, &text).context("acl_file")?
        }
        None => "%% mosquitto had no acl_file.\n{allow, all}.\n".to_owned(),
    };
    sources.push(draft.rule_file("acl.conf", &rules));
    draft.set("authorization.sources", sources);
    Ok(())
}

/// If a user appears on several lines of a password file, comments out all but the last, which is
/// the one that mosquitto uses. Commenting out instead of deleting preserves the line numbers.
fn without_repeated_users(draft: &mut Draft, text: &str) -> String {
    fn name(line: &str) -> Option<&str> {
        line.split_once(':').map(|(name, _)| name.trim()).filter(|name| !name.starts_with('#'))
    }
    let last: BTreeMap<_, _> =
        (1..).zip(text.lines()).filter_map(|(number, line)| Some((name(line)?, number))).collect();
    let mut kept = String::new();
    for (number, line) in (1_usize..).zip(text.lines()) {
        let is_repeated = name(line).is_some_and(|name| last[name] != number);
        if is_repeated {
            draft.note(
                Level::Differs,
                format!("password_file:{number}"),
                "left out, because a later line has the same user",
            );
        }
        kept += &format!("{}{line}\n", if is_repeated { "#" } else { "" });
    }
    kept
}
