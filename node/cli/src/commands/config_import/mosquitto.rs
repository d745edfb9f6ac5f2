//! `mosquitto.conf`, with the meanings and defaults of mosquitto 2.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::draft::{Draft, Level};
use super::prune::DISABLED;
use super::{first_word, lines, locate, mosquitto_acl, read};

type Options = BTreeMap<String, String>;

/// These lists are separated by spaces; a trailing `*` matches any ending.
const OF_LISTENER: &str = "protocol max_connections cafile capath crlfile certfile keyfile require_certificate \
    tls_version use_identity_as_username use_subject_as_username";
/// Restrict a listener, and have no counterpart.
const GUARDS: &str = "mount_point psk_hint bind_interface";
/// Global, or per listener with `per_listener_settings`.
const SECURITY: &str =
    "allow_anonymous password_file acl_file plugin auth_plugin global_plugin clientid_prefixes";
const OF_BRIDGE: &str = "address* bridge_* cleansession local_* remote_* keepalive_interval idle_timeout \
    notification* restart_timeout round_robin start_type threshold topic try_private clientid username password";

const ADVICE: &[(&str, Level, &str)] = &[
    (
        "plugin* auth_plugin* global_plugin auth_opt_*",
        Level::Action,
        "there are no plugins; use HTTP or JWT authentication, `spanmq users` and rule files",
    ),
    ("clientid_prefixes", Level::Action, "write rules for {clientid, {re, \"^PREFIX\"}}"),
    (
        "mount_point",
        Level::Action,
        "listeners have no topic prefix; clients must use the full topics",
    ),
    ("psk_*", Level::Action, "there is no TLS-PSK; use certificates, or end TLS at a proxy"),
    (
        "capath",
        Level::Action,
        "join the CA certificates into one file and set ssl_options.cacertfile",
    ),
    ("bind_interface socket_domain", Level::Action, "put the address into `bind`"),
    ("http_dir", Level::Action, "listeners serve no files; use a web server"),
    ("use_username_as_clientid", Level::Action, "each client needs its own client ID"),
    (
        "upgrade_outgoing_qos",
        Level::Differs,
        "a message keeps the lower QoS, as the specification requires",
    ),
    (
        "max_qos max_topic_alias",
        Level::Differs,
        "set mqtt.max_qos_allowed or mqtt.max_topic_alias, which apply to all listeners",
    ),
    (
        "max_queued_* max_inflight_*",
        Level::Differs,
        "see mqtt.max_inflight, mqtt.max_mqueue_len and limits.session_stored_*; a full queue drops its oldest messages",
    ),
    ("memory_limit", Level::Differs, "see limits.memory_bytes"),
    ("max_keepalive", Level::Differs, "see mqtt.server_keepalive"),
    (
        "allow_zero_length_clientid auto_id_prefix",
        Level::Differs,
        "a client without an ID gets one that starts with auto-",
    ),
    (
        "persistence* autosave_*",
        Level::Differs,
        "sessions and retained messages are always stored in node.data_dir; mosquitto.db is not imported (docs/moving.md)",
    ),
    (
        "log_* connection_messages websockets_log_level",
        Level::Dropped,
        "the log goes to standard error; see log.console",
    ),
    ("pid_file user", Level::Dropped, "the service manager handles this"),
    ("ciphers* dhparamfile tls_engine* tls_keyform", Level::Dropped, "the TLS library decides it"),
    (
        "set_tcp_nodelay allow_duplicate_messages check_retain_source websockets_headers_size",
        Level::Dropped,
        "the node decides it",
    ),
];

fn is_in(list: &str, key: &str) -> bool {
    list.split(' ')
        .any(|name| name.strip_suffix('*').map_or(name == key, |start| key.starts_with(start)))
}

fn is_on(options: &Options, key: &str) -> bool {
    options.get(key).is_some_and(|value| value == "true" || value == "1")
}

#[derive(Default)]
struct Listener {
    port: String,
    host: String,
    options: Options,
    security: Options,
}

pub(super) fn convert(file: &Path, folder: &Path) -> anyhow::Result<Draft> {
    let mut draft = Draft::new();
    let mut options = Vec::new();
    read_options(file, Some(folder), &mut options)?;
    let all: Options = options.iter().cloned().collect();
    defaults(&mut draft, &all);
    let listeners = sort_out(&mut draft, options, is_on(&all, "per_listener_settings"));
    // One set of users and rules serves all listeners: prefer the one that protects the most.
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
    Ok(draft.finish(|path| std::fs::read(locate(folder, path)?).ok()))
}

/// `folder` is given for the main file only, as only that may include others.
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
        // mosquitto reads as many words as an option takes, so a comment after them does no harm.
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
    if !all.contains_key("persistent_client_expiration") {
        global(draft, "persistent_client_expiration", "1y");
        draft.note(
            Level::Differs,
            "persistent_client_expiration",
            "an offline session expires after a year instead of never; see limits.session_expiry",
        );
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
    draft.note(Level::Differs, "$SYS/broker/#", "statistics are below $SYS/brokers/NODE/ and need a rule that names $SYS; Prometheus has more");
}

/// Applies the global options, and returns the listeners with theirs.
fn sort_out(
    draft: &mut Draft,
    options: Vec<(String, String)>,
    per_listener: bool,
) -> Vec<Listener> {
    // The first is the default listener of `port` and `bind_address`.
    let (mut listeners, mut shared) = (vec![Listener::default()], Options::new());
    for (key, value) in options {
        let last = listeners.len() - 1;
        let advice = ADVICE.iter().find(|(keys, ..)| is_in(keys, &key));
        if let Some((_, level, advice)) =
            advice.filter(|_| value != "false" || key.starts_with("allow_"))
        {
            draft.note(*level, &key, advice);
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
            "global_plugin" | "clientid_prefixes" => drop(shared.insert(key, value)),
            _ if is_in(SECURITY, &key) && per_listener => drop(listeners[last].security.insert(key, value)),
            _ if is_in(SECURITY, &key) => drop(shared.insert(key, value)),
            _ if is_in(OF_LISTENER, &key) || is_in(GUARDS, &key) => drop(listeners[last].options.insert(key, value)),
            _ if advice.is_some() || is_in(OF_BRIDGE, &key) => {}
            _ => global(draft, &key, &value),
        }
    }
    listeners.iter_mut().for_each(|listener| listener.security.extend(shared.clone()));
    match &mut listeners[..] {
        [first, ..] if !first.port.is_empty() || !first.host.is_empty() => {}
        [only] => {
            only.host = "localhost".into();
            if !only.security.contains_key("password_file") {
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
    listeners
}

fn global(draft: &mut Draft, key: &str, value: &str) {
    match (key, value.parse::<u64>()) {
        ("per_listener_settings", _) | ("max_packet_size" | "message_size_limit", Ok(0)) => {}
        ("max_packet_size" | "message_size_limit", Ok(bytes)) => {
            // The second limits the payload; leave room for the topic and properties.
            let bytes =
                bytes.saturating_add(if key == "max_packet_size" { 0 } else { 1_024 }).min(1 << 28);
            draft.set("mqtt.max_packet_size", bytes);
            draft.set("retainer.max_payload_size", bytes);
        }
        ("retain_available", _) => draft.set("mqtt.retain_available", value),
        ("queue_qos0_messages", _) => draft.set("mqtt.mqueue_store_qos0", value),
        ("sys_interval", _) => draft.set("sys_topics.sys_msg_interval", format!("{value}s")),
        ("persistent_client_expiration", _) => {
            // `m` is months here.
            let days = [('w', 7), ('m', 30), ('y', 365)].into_iter().find_map(|(unit, days)| {
                value.strip_suffix(unit)?.parse::<u32>().ok()?.checked_mul(days)
            });
            let time = days.map_or_else(|| value.to_owned(), |days| format!("{days}d"));
            draft.set("mqtt.session_expiry_interval", time.clone());
            draft.set("limits.session_expiry", time);
        }
        _ => draft.note(Level::Action, key, "no counterpart; see docs/configuration.md"),
    }
}

fn add_listener(draft: &mut Draft, listener: &Listener, security: &Options) {
    let Listener { port, host, options, .. } = listener;
    let port = if port.is_empty() { "1883" } else { port };
    if port == "0" {
        return draft.note(
            Level::Action,
            "listener 0",
            "there are no Unix sockets; use a listener on loopback",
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
    draft.set(&at, json!({ "bind": bind, "max_connections": limit, "ssl_options": tls }));
    if is_websocket {
        draft.note(
            Level::Action,
            &at,
            "serves the path /mqtt only; set websocket.mqtt_path if clients use another",
        );
    }
    let terms = |of: &Options| {
        of.clone().into_iter().filter(|(_, value)| value != "false").collect::<Options>()
    };
    let differs = terms(&listener.security) != terms(security);
    if differs {
        draft.note(Level::Action, "per_listener_settings", "all listeners share users and rules, so those of the strictest were imported; rules can name a {listener, \"tcp:NAME\"}");
    }
    if differs || options.keys().any(|key| is_in(GUARDS, key)) {
        draft.set(&format!("{at}.enable"), false);
        draft.note(Level::Action, &at, DISABLED);
    }
}

fn tls(draft: &mut Draft, options: &Options) -> Value {
    let is_mutual = is_on(options, "require_certificate");
    for (key, field) in [("use_subject_as_username", "dn"), ("use_identity_as_username", "cn")] {
        if is_mutual && is_on(options, key) {
            draft.set("mqtt.peer_cert_as_username", field);
            draft.note(Level::Differs, key, "applies to all listeners that verify clients, and a password that such a client sends is checked; check the names with `spanmq clients`");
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
    if let Some(text) = content("password_file")? {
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
    let lost = security.keys().filter(|key| key.ends_with("plugin") || *key == "clientid_prefixes");
    let mut sources: Vec<Value> = lost.map(|key| draft.deny_all(key)).collect();
    sources.dedup();
    let rules = match content("acl_file")? {
        Some(text) => {
            draft.set("authorization.check_on_delivery", true);
            mosquitto_acl::convert(&text).context("acl_file")?
        }
        None => "%% mosquitto had no acl_file.\n{allow, all}.\n".to_owned(),
    };
    sources.push(draft.rule_file("acl.conf", &rules));
    draft.set("authorization.sources", sources);
    Ok(())
}
