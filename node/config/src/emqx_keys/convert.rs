//! Converts the EMQX settings that SpanMQ has in another form, and applies EMQX's hardened security
//! profile. A node that starts on EMQX's files and `config import` both use it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde_json::Value;

use super::{matches_segment, written};
use crate::error::Warning;
use crate::origin::{KeyPath, Node, NodeValue, Origin};
use crate::overlay::put;

/// The value that EMQX writes for a listener that was removed in its web UI.
const REMOVED: &str = "marked_for_deletion";
const ADDRESS: &str = "node.default_listener_address";
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The kinds of listener, and the port of one that has no `bind`.
const PORTS: [(&str, u16); 4] = [("tcp", 1883), ("ssl", 8883), ("ws", 8083), ("wss", 8084)];
const IGNORE_FAILURES: &str = "authentication_settings.ignore_backend_failures";
/// EMQX's defaults that SpanMQ has no value for. Its own default applies instead.
const DEFAULTS: [(&str, &str, &str); 4] = [
    ("retainer.msg_clear_interval", "0s", "expired retained messages are always removed"),
    ("authentication.*.ssl.cacertfile", "system_default", SYSTEM_CAS),
    ("authorization.sources.*.ssl.cacertfile", "system_default", SYSTEM_CAS),
    (IGNORE_FAILURES, "per_security_profile", "this is the default"),
];
const SYSTEM_CAS: &str = "the system's CAs are the default";

/// Disables listeners that were removed in EMQX; dropping their entries would enable a default
/// listener. Renames `enabled` to `enable`, because EMQX accepts both.
pub(crate) fn normalize_listeners(tree: &mut Node) {
    each(tree, "listeners.*.*", |_, listener| {
        if written(listener) == REMOVED {
            let off = Node::scalar(false, listener.origin.clone());
            listener.value = NodeValue::Map([("enable".to_owned(), off)].into());
        }
        let NodeValue::Map(fields) = &mut listener.value else { return };
        let Some(alias) = fields.shift_remove("enabled") else { return };
        // `enable` wins, except that a variable overrides the file.
        let is_variable = |node: &Node| matches!(node.origin, Origin::Env(_));
        if fields.get("enable").is_none_or(|enable| is_variable(&alias) && !is_variable(enable)) {
            fields.insert("enable".to_owned(), alias);
        }
    });
}

/// Converts the merged sources. `hardened_by` is the variable that selects the hardened profile.
pub(crate) fn convert(tree: &mut Node, hardened_by: Option<&Origin>, warnings: &mut Vec<Warning>) {
    drop_defaults(tree, warnings);
    endless_sessions(tree);
    flapping_by_client_id(tree, warnings);
    default_address(tree, hardened_by, warnings);
    if let Some(origin) = hardened_by {
        harden(tree, origin);
    }
}

fn drop_defaults(tree: &mut Node, warnings: &mut Vec<Warning>) {
    for (pattern, default, reason) in DEFAULTS {
        each(tree, pattern, |key, node| {
            if written(node) == default {
                warnings.push(ignore(key, node, reason));
            }
        });
    }
    for pattern in ["listeners.*.*.ssl_options", "dashboard.listeners.https.ssl_options"] {
        each(tree, pattern, |key, tls| {
            if value(tls, "verify").is_none_or(|it| written(it) != "verify_peer")
                && let Some(depth) = tls.get_mut(&["depth".to_owned()])
            {
                let reason = "no client certificates are checked";
                warnings.push(ignore(key.child("depth"), depth, reason));
            }
        });
    }
}

/// Keeps EMQX's default for the longest session expiry, if it is written. EMQX has no limit for the
/// messages of such a session either.
fn endless_sessions(tree: &mut Node) {
    const KEY: &str = "mqtt.max_session_expiry_interval";
    let Some(endless) = value(tree, KEY).filter(|it| written(it) == "infinity").cloned() else {
        return;
    };
    each(tree, KEY, |_, node| node.value = NodeValue::Scalar(Value::Null));
    set_default(tree, "limits.session_expiry", endless.clone());
    set_default(tree, "limits.message_expiry", endless);
}

/// `flapping_detect.by_clientid` replaces the keys that SpanMQ shares with earlier versions of EMQX.
fn flapping_by_client_id(tree: &mut Node, warnings: &mut Vec<Warning>) {
    each(tree, "flapping_detect", |at, section| {
        let NodeValue::Map(fields) = &mut section.value else { return };
        let Some(rule) = fields.get("by_clientid").cloned() else { return };
        let (is_on, settings) = match &rule.value {
            NodeValue::Map(settings) => (true, settings.clone()),
            _ if written(&rule) == "none" => (false, [].into()),
            _ => return,
        };
        fields.shift_remove("by_clientid");
        for name in ["enable", "window_time", "max_count", "ban_time"] {
            if let Some(mut replaced) = fields.shift_remove(name) {
                let reason = "`flapping_detect.by_clientid` takes precedence";
                warnings.push(ignore(at.child(name), &mut replaced, reason));
            }
        }
        for (name, setting) in settings {
            fields.entry(name).or_insert(setting);
        }
        fields.insert("enable".to_owned(), Node::scalar(is_on, rule.origin));
    });
}

/// Writes EMQX's default address into each listener whose `bind` has none.
fn default_address(tree: &mut Node, hardened_by: Option<&Origin>, warnings: &mut Vec<Warning>) {
    let (address, origin, cause) = match (value(tree, ADDRESS), hardened_by) {
        (Some(setting), _) => {
            let (word, origin) = (written(setting), setting.origin.clone());
            let address = address(&word, tree);
            if word == "all" || address.is_some() {
                each(tree, ADDRESS, |_, node| node.value = NodeValue::Scalar(Value::Null));
            }
            if word == "all" {
                return;
            }
            // A host name stays in the tree, where it causes an error.
            (address.unwrap_or(LOOPBACK), origin, format!("`{ADDRESS}`"))
        }
        (None, Some(origin)) => {
            (LOOPBACK, origin.clone(), "EMQX's hardened security profile".into())
        }
        (None, None) => return,
    };
    let message = format!(
        "has no address, so it gets {address} from {cause}; write ADDRESS:PORT to change that"
    );
    let mut bind = |at: KeyPath, listener: &mut Node, default: Option<u16>| {
        let given = value(listener, "bind").map(written);
        let port = given.map_or(default, |it| it.trim_start_matches(':').parse().ok());
        // For HTTPS, which has no default port, 0 means disabled.
        let Some(port) = port.filter(|port| *port != 0 || default.is_some()) else { return };
        if let NodeValue::Map(fields) = &mut listener.value {
            let bind = SocketAddr::new(address, port).to_string();
            fields.insert("bind".to_owned(), Node::scalar(bind, origin.clone()));
            warnings.push(advice(at.child("bind"), &message, &origin));
        }
    };
    set_default(tree, "listeners.tcp.default", Node::empty_map(origin.clone()));
    for (kind, port) in PORTS {
        each(tree, &format!("listeners.{kind}.*"), |at, listener| bind(at, listener, Some(port)));
    }
    each(tree, "dashboard.listeners.https", |at, listener| bind(at, listener, None));
}

/// The address that a value of `node.default_listener_address` stands for, unless it needs DNS.
fn address(word: &str, tree: &Node) -> Option<IpAddr> {
    let node_name = value(tree, "node.name").map(written);
    let host = match (word, &node_name) {
        ("nodename", Some(name)) => name.split_once('@')?.1,
        ("nodename" | "loopback", _) => "localhost",
        (host, _) => host,
    };
    if host == "localhost" { Some(LOOPBACK) } else { host.parse().ok() }
}

/// Sets the defaults of the hardened profile that concern logins. SpanMQ has its others anyway.
fn harden(tree: &mut Node, origin: &Origin) {
    for key in ["allow_anonymous", IGNORE_FAILURES] {
        set_default(tree, key, Node::scalar(false, origin.clone()));
    }
    each(tree, "authentication.*", |_, entry| {
        if value(entry, "mechanism").is_some_and(|it| written(it) == "jwt") {
            set_default(entry, "on_missing_jwt", Node::scalar("deny", origin.clone()));
        }
    });
}

/// The value of a dotted key, unless it is unset.
fn value<'a>(tree: &'a Node, key: &str) -> Option<&'a Node> {
    tree.get(KeyPath::of(key).segments()).filter(|it| it.value != NodeValue::Scalar(Value::Null))
}

/// Sets a key that is unset. An invalid value in place of one of its sections is left for the
/// reader to report.
fn set_default(tree: &mut Node, key: &str, default: Node) {
    let is_section = |(end, _): (usize, &str)| {
        value(tree, &key[..end]).is_none_or(|it| matches!(it.value, NodeValue::Map(_)))
    };
    if value(tree, key).is_none() && key.match_indices('.').all(is_section) {
        let origin = default.origin.clone();
        put(tree, KeyPath::of(key).segments(), default, &origin).expect("no section is a list");
    }
}

/// Unsets a key, and returns the warning about it.
fn ignore(key: KeyPath, node: &mut Node, reason: &'static str) -> Warning {
    node.value = NodeValue::Scalar(Value::Null);
    Warning::Ignored { keys: vec![key], reason, origin: node.origin.clone() }
}

fn advice(key: KeyPath, message: &str, origin: &Origin) -> Warning {
    Warning::Advice { key, message: message.to_owned(), origin: origin.clone() }
}

/// Calls `visit` for each value whose key matches `pattern`.
fn each(tree: &mut Node, pattern: &str, mut visit: impl FnMut(KeyPath, &mut Node)) {
    let mut found = vec![(KeyPath::root(), tree)];
    for wanted in pattern.split('.') {
        let mut below = Vec::new();
        for (at, node) in found {
            let children: Vec<(String, &mut Node)> = match &mut node.value {
                NodeValue::Map(fields) => {
                    fields.iter_mut().map(|(k, it)| (k.clone(), it)).collect()
                }
                NodeValue::List(items) => (1_usize..).map(|n| n.to_string()).zip(items).collect(),
                NodeValue::Scalar(_) => Vec::new(),
            };
            let children = children.into_iter().filter(|(name, _)| matches_segment(wanted, name));
            below.extend(children.map(|(name, child)| (at.child(name), child)));
        }
        found = below;
    }
    for (at, node) in found {
        visit(at, node);
    }
}
