//! Handles EMQX keys that SpanMQ does not have: renamed keys, keys without effect, and keys of
//! unsupported features.

mod table;
mod unused;

use std::collections::HashMap;

use serde_json::Value;

use crate::error::{ConfigError, Problem, Warning, text};
use crate::origin::{KeyPath, Node, NodeValue};
use table::KEYS;

pub(crate) use unused::unset_unused;

/// How SpanMQ treats an EMQX key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Treatment {
    /// The key is accepted and ignored, for the given reason.
    Ignored(&'static str),
    /// The feature is unsupported. The key is an error unless its value turns the feature off.
    Absent(&'static str),
    /// Only the listed values behave as in EMQX. Any other is an error, with the given reason.
    Only(&'static [&'static str], &'static str),
    /// The key has the given name in SpanMQ.
    Moved(&'static str),
}

/// The warning for an unsupported key whose value is harmless.
const NOT_NEEDED: &str = "SpanMQ does not have this feature, and this value does not need it";

impl Treatment {
    /// Whether the value of an unsupported key is harmless, because SpanMQ behaves that way anyway.
    fn is_harmless(self, node: &Node) -> bool {
        match self {
            Self::Absent(_) => is_off(node),
            Self::Only(values, _) => values.contains(&written(node).as_str()),
            Self::Ignored(_) | Self::Moved(_) => false,
        }
    }
}

/// Returns the treatment from the longest entry in `KEYS` that covers `path`, or `None` if there is
/// none.
pub(crate) fn treatment(path: &KeyPath) -> Option<Treatment> {
    let covers = |pattern: &&(&str, Treatment)| {
        let segments = path.segments();
        matches(pattern.0, segments) && pattern.0.split('.').count() <= segments.len()
    };
    // Among patterns of equal length, take the one listed first, because `KEYS` lists explicit
    // names before `*`.
    KEYS.iter()
        .filter(covers)
        .rev()
        .max_by_key(|(pattern, _)| pattern.split('.').count())
        .map(|(_, treatment)| *treatment)
}

/// Returns the EMQX keys that SpanMQ does not have, grouped by explanation, for the configuration
/// reference.
#[must_use]
pub fn keys_of_emqx() -> Vec<(Vec<&'static str>, String)> {
    let mut rows: Vec<(Vec<&str>, String)> = vec![];
    for (key, treatment) in KEYS {
        let explanation = match treatment {
            Treatment::Ignored(reason) => format!("ignored: {reason}"),
            Treatment::Absent(reason) | Treatment::Only(_, reason) => {
                format!("rejected if enabled: {reason}")
            }
            Treatment::Moved(ours) => format!("renamed to `{ours}`"),
        };
        match rows.iter_mut().find(|(_, known)| *known == explanation) {
            Some((keys, _)) => keys.push(*key),
            None => rows.push((vec![*key], explanation)),
        }
    }
    rows
}

/// Whether the pattern matches the segments, up to the length of the shorter one.
fn matches(pattern: &str, segments: &[String]) -> bool {
    pattern.split('.').zip(segments).all(|(wanted, found)| wanted == "*" || wanted == found)
}

/// Whether `KEYS` has separate entries for keys below `path`.
fn has_parts(path: &KeyPath) -> bool {
    let (segments, length) = (path.segments(), path.segments().len());
    KEYS.iter().any(|(pattern, _)| {
        matches(pattern, segments)
            && pattern.split('.').nth(length - 1).is_some_and(|own| own != "*")
            && pattern.split('.').count() > length
    })
}

/// Reports an unknown key as an EMQX key, with a warning or an error. Returns false if it is not an
/// EMQX key either.
pub(crate) fn explain(
    path: &KeyPath,
    node: &Node,
    errors: &mut Vec<ConfigError>,
    warnings: &mut Vec<Warning>,
) -> bool {
    if let NodeValue::Map(fields) = &node.value
        && has_parts(path)
    {
        // Use `count` rather than `all`, which would stop at the first unknown field and leave the
        // later fields unreported.
        let known = fields
            .iter()
            .filter(|(key, node)| explain(&path.child(key.as_str()), node, errors, warnings));
        return known.count() == fields.len();
    }
    let (keys, origin) = (vec![path.clone()], node.origin.clone());
    let problem = match treatment(path) {
        None => return false,
        Some(Treatment::Ignored(reason)) => {
            warnings.push(Warning::Ignored { keys, reason, origin });
            return true;
        }
        Some(treatment) if treatment.is_harmless(node) => {
            warnings.push(Warning::Ignored { keys, reason: NOT_NEEDED, origin });
            return true;
        }
        Some(Treatment::Absent(reason) | Treatment::Only(_, reason)) => {
            Problem::Absent { keys, reason }
        }
        Some(Treatment::Moved(ours)) => Problem::Moved { key: path.clone(), ours },
    };
    errors.push(ConfigError { origin, problem });
    true
}

/// Merges configuration errors, or warnings, that have the same explanation into one, at the
/// position of the first.
pub(crate) fn group(errors: &mut Vec<ConfigError>, warnings: &mut Vec<Warning>) {
    gather(errors, |error| match &mut error.problem {
        Problem::Absent { keys, reason } => Some((keys, reason)),
        _ => None,
    });
    gather(warnings, |warning| match warning {
        Warning::Ignored { keys, reason, .. } => Some((keys, reason)),
        _ => None,
    });
}

fn gather<T>(
    all: &mut Vec<T>,
    parts: impl Fn(&mut T) -> Option<(&mut Vec<KeyPath>, &'static str)>,
) {
    let mut merged: Vec<T> = vec![];
    let mut first: HashMap<&str, usize> = HashMap::new();
    for mut one in std::mem::take(all) {
        if let Some((keys, reason)) = parts(&mut one) {
            let place = *first.entry(reason).or_insert(merged.len());
            if let Some((earlier, _)) = merged.get_mut(place).and_then(&parts) {
                earlier.append(keys);
                continue;
            }
        }
        merged.push(one);
    }
    *all = merged;
}

/// The value that EMQX writes for a listener that was removed in its web UI.
const REMOVED: &str = "marked_for_deletion";

/// Disables listeners that were removed in EMQX. Dropping their entries instead would enable a
/// default listener.
pub(crate) fn close_removed(tree: &mut Node) {
    let listeners = tree.get_mut(KeyPath::of("listeners").segments());
    let Some(Node { value: NodeValue::Map(kinds), .. }) = listeners else { return };
    for kind in kinds.values_mut() {
        let NodeValue::Map(listeners) = &mut kind.value else { continue };
        for listener in listeners.values_mut().filter(|listener| written(listener) == REMOVED) {
            let off = Node::scalar(false, listener.origin.clone());
            listener.value = NodeValue::Map([("enable".to_owned(), off)].into());
        }
    }
}

/// Renames a listener's `enabled` to `enable`; EMQX accepts both. If both are set, `enable` wins.
pub(crate) fn rename_enabled(tree: &mut Node) {
    let listeners = tree.get_mut(KeyPath::of("listeners").segments());
    let Some(Node { value: NodeValue::Map(kinds), .. }) = listeners else { return };
    for kind in kinds.values_mut() {
        let NodeValue::Map(listeners) = &mut kind.value else { continue };
        for listener in listeners.values_mut() {
            if let NodeValue::Map(fields) = &mut listener.value
                && let Some(value) = fields.shift_remove("enabled")
            {
                fields.entry("enable".to_owned()).or_insert(value);
            }
        }
    }
}

/// The fields that select the type of an authenticator or rule source, each with the values that
/// SpanMQ supports.
type Fields = &'static [(&'static str, &'static [&'static str])];

/// The lists of authenticators and rule sources, for which EMQX has more types than SpanMQ. Each
/// entry has the list's key, its type-selecting fields, and the advice for unsupported types.
const KINDS: [(&str, Fields, &str); 2] = [
    (
        "authentication",
        &[("mechanism", &["password_based", "jwt"]), ("backend", &["built_in_database", "http"])],
        "use a user file, `spanmq users`, JWT, or an HTTP service in front of your database",
    ),
    (
        "authorization.sources",
        &[("type", &["file", "built_in_database", "http"])],
        "use a rule file, `spanmq acl`, or an HTTP service in front of your database",
    ),
];

/// Reports authenticators and rule sources of an unsupported type and disables them, to avoid a
/// separate error for each of their fields.
pub(crate) fn explain_kinds(
    tree: &mut Node,
    errors: &mut Vec<ConfigError>,
    warnings: &mut Vec<Warning>,
) {
    for (list, kinds, reason) in KINDS {
        let list = KeyPath::of(list);
        let Some(Node { value: NodeValue::List(items), .. }) = tree.get_mut(list.segments()) else {
            continue;
        };
        for (index, item) in items.iter_mut().enumerate() {
            let field = |name: &str| match &item.get(&[name.to_owned()])?.value {
                NodeValue::Scalar(value) => Some(text(value)),
                _ => None,
            };
            let is_other = |(name, ours): &(&str, &[&str])| {
                field(name).is_some_and(|kind| !ours.contains(&&*kind))
            };
            let Some((name, _)) = kinds.iter().find(|kind| is_other(kind)) else { continue };
            let is_known = |kind: String| !kind.is_empty() && KNOWN_KINDS.contains(&kind.as_str());
            if !field(name).is_some_and(is_known) {
                // Skip a type that EMQX does not have either: it is reported later as invalid.
                continue;
            }
            let key = list.child((index + 1).to_string()).child(*name);
            let kind = field(name).unwrap_or_default();
            let (message, origin) =
                (format!("{kind} does not exist here: {reason}"), item.origin.clone());
            if field("enable").is_some_and(|enable| enable == "false") {
                warnings.push(Warning::Advice { key, message, origin: origin.clone() });
            } else {
                let problem = Problem::Unusable { key, reason: message };
                errors.push(ConfigError { origin: origin.clone(), problem });
            }
            let off = Node::scalar(false, origin.clone());
            item.value = NodeValue::Map([("enable".to_owned(), off)].into());
        }
    }
}

const KNOWN_KINDS: [&str; 17] = [
    "built_in_database",
    "http",
    "mysql",
    "postgresql",
    "mongodb",
    "redis",
    "ldap",
    "jwt",
    "scram",
    "cinfo",
    "gssapi",
    "kerberos",
    "jwks",
    "client_info",
    "mnesia",
    "restapi",
    "psk",
];

fn written(node: &Node) -> String {
    match &node.value {
        NodeValue::Scalar(value) => text(value),
        _ => String::new(),
    }
}

/// Whether a value leaves its feature turned off.
fn is_off(node: &Node) -> bool {
    match &node.value {
        NodeValue::Scalar(Value::String(text)) => {
            let off =
                ["", "0", "false", "off", "none", "disable", "disabled", "infinity", "allow all"];
            off.contains(&text.trim())
        }
        NodeValue::Scalar(value) => matches!(value, Value::Null | Value::Bool(false)),
        NodeValue::List(items) => items.iter().all(is_off),
        NodeValue::Map(fields) => {
            fields.get("enable").is_some_and(is_off) || fields.values().all(is_off)
        }
    }
}
