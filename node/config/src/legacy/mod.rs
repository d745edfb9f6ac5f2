//! What becomes of the keys of EMQX: some have another name here, some mean nothing, and some belong to
//! functions that SpanMQ does not have.

mod keys;

use std::collections::HashMap;

use serde_json::Value;

use crate::error::{ConfigError, Problem, Warning, text};
use crate::origin::{KeyPath, Node, NodeValue};
use keys::KEYS;

/// What a key of EMQX is here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Treatment {
    /// It may stay, and is ignored for this reason.
    Ignored(&'static str),
    /// Its function does not exist; only when it is off may it stay.
    Absent(&'static str),
    /// Only this value has the same effect here as in EMQX.
    Only(&'static [&'static str], &'static str),
    /// It goes by another name.
    Moved(&'static str),
}

/// What is said of functions that are off.
const NOT_MISSED: &str = "SpanMQ does not have this, and with this value it is not missed";

impl Treatment {
    /// Whether a function that does not exist is not asked for either.
    fn is_met(self, node: &Node) -> bool {
        match self {
            Self::Absent(_) => is_off(node),
            Self::Only(values, _) => values.contains(&written(node).as_str()),
            Self::Ignored(_) | Self::Moved(_) => false,
        }
    }
}

/// The fate of a key, by the longest entry that covers it; `None` for every other key.
pub(crate) fn fate(path: &KeyPath) -> Option<Treatment> {
    let covers = |pattern: &&(&str, Treatment)| {
        let segments = path.segments();
        matches(pattern.0, segments) && pattern.0.split('.').count() <= segments.len()
    };
    // Of two of the same length, the first: names stand before `*`.
    KEYS.iter()
        .filter(covers)
        .rev()
        .max_by_key(|(pattern, _)| pattern.split('.').count())
        .map(|(_, fate)| *fate)
}

/// What becomes of each key of EMQX that is none here, in the order of the documentation: keys with the
/// same answer, and the answer.
#[must_use]
pub fn keys_of_emqx() -> Vec<(Vec<&'static str>, String)> {
    let mut rows: Vec<(Vec<&str>, String)> = vec![];
    for (key, fate) in KEYS {
        let answer = match fate {
            Treatment::Ignored(reason) => format!("ignored: {reason}"),
            Treatment::Absent(reason) | Treatment::Only(_, reason) => {
                format!("refused when in use: {reason}")
            }
            Treatment::Moved(ours) => format!("called `{ours}`"),
        };
        match rows.iter_mut().find(|(_, known)| *known == answer) {
            Some((keys, _)) => keys.push(*key),
            None => rows.push((vec![*key], answer)),
        }
    }
    rows
}

/// Whether the pattern and the segments are the same as far as both go.
fn matches(pattern: &str, segments: &[String]) -> bool {
    pattern.split('.').zip(segments).all(|(wanted, found)| wanted == "*" || wanted == found)
}

/// Whether keys below `path` have fates of their own.
fn has_parts(path: &KeyPath) -> bool {
    let (segments, length) = (path.segments(), path.segments().len());
    KEYS.iter().any(|(pattern, _)| {
        matches(pattern, segments)
            && pattern.split('.').nth(length - 1).is_some_and(|own| own != "*")
            && pattern.split('.').count() > length
    })
}

/// Says of a key that is none of ours what it is in EMQX. False when EMQX has none of that name either.
pub(crate) fn explain(
    path: &KeyPath,
    node: &Node,
    errors: &mut Vec<ConfigError>,
    warnings: &mut Vec<Warning>,
) -> bool {
    if let NodeValue::Map(fields) = &node.value
        && has_parts(path)
    {
        // All of them, though one may be unknown.
        let known = fields
            .iter()
            .filter(|(key, node)| explain(&path.child(key.as_str()), node, errors, warnings));
        return known.count() == fields.len();
    }
    let (keys, origin) = (vec![path.clone()], node.origin.clone());
    let problem = match fate(path) {
        None => return false,
        Some(Treatment::Ignored(reason)) => {
            warnings.push(Warning::Ignored { keys, reason, origin });
            return true;
        }
        Some(fate) if fate.is_met(node) => {
            warnings.push(Warning::Ignored { keys, reason: NOT_MISSED, origin });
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

/// Puts keys with the same explanation into one, where the first of them stands.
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
    let mut told: Vec<T> = vec![];
    let mut first: HashMap<&str, usize> = HashMap::new();
    for mut one in std::mem::take(all) {
        if let Some((keys, reason)) = parts(&mut one) {
            let place = *first.entry(reason).or_insert(told.len());
            if let Some((earlier, _)) = told.get_mut(place).and_then(&parts) {
                earlier.append(keys);
                continue;
            }
        }
        told.push(one);
    }
    *all = told;
}

/// What EMQX writes in the place of a listener that was removed in its web UI.
const REMOVED: &str = "marked_for_deletion";

/// Switches off listeners that were removed in EMQX; without a word in the file, some would be open.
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

/// Fields and their values.
type Fields = &'static [(&'static str, &'static [&'static str])];

/// Lists whose elements EMQX has of many kinds, the fields that tell the kind, with those that exist
/// here, and what to say of the others.
const KINDS: [(&str, Fields, &str); 2] = [
    (
        "authentication",
        &[("mechanism", &["password_based", "jwt"]), ("backend", &["built_in_database", "http"])],
        "use a user file, `spanmq users`, JWT, or an HTTP service in front of your database",
    ),
    (
        "authorization.sources",
        &[("type", &["file", "http"])],
        "use a rule file, `spanmq acl`, or an HTTP service in front of your database",
    ),
];

/// Explains elements of a kind that does not exist here, and switches them off, so that not each of
/// their fields is an error of its own.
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
                // A slip of the pen is told as any wrong value.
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

/// Whether a value switches nothing on.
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
