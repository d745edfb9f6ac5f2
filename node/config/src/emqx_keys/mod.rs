//! Handles EMQX keys that SpanMQ does not have: renamed keys, keys without effect, and keys of
//! unsupported features.

mod convert;
mod table;
mod unused;

use std::collections::HashMap;

use serde_json::Value;

use crate::error::{ConfigError, Problem, Warning, text};
use crate::origin::{KeyPath, Node, NodeValue};
use crate::units::parse_size;
use table::KEYS;

pub(crate) use convert::{convert, normalize_listeners};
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
    /// A limit that SpanMQ does not have. A value below the given one is an error.
    AtLeast(u64, &'static str),
    /// `convert` turns the key into SpanMQ's settings, as described. A value that it cannot convert
    /// stays in place, and is an error.
    Converted(&'static str),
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
            Self::AtLeast(least, _) => {
                let value = written(node);
                value == "infinity" || parse_size(&value).is_ok_and(|value| value >= least)
            }
            Self::Ignored(_) | Self::Converted(_) | Self::Moved(_) => false,
        }
    }
}

/// Returns the treatment from the longest entry in `KEYS` that covers `path`, or `None` if there is
/// none.
fn treatment(path: &KeyPath) -> Option<Treatment> {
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

/// Whether `path` is a key or section of EMQX that SpanMQ does not have.
pub(crate) fn is_known(path: &KeyPath) -> bool {
    treatment(path).is_some() || has_parts(path)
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
            Treatment::AtLeast(least, reason) => format!("rejected if below {least}: {reason}"),
            Treatment::Converted(how) => format!("converted: {how}"),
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
    pattern.split('.').zip(segments).all(|(wanted, found)| matches_segment(wanted, found))
}

/// Whether a segment of a pattern, which is a name, `{a, b}` or `*`, matches `found`.
fn matches_segment(wanted: &str, found: &str) -> bool {
    wanted == "*" || wanted.trim_matches(['{', '}']).split(", ").any(|name| name == found)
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
        let known = fields.iter().filter(|(key, node)| {
            node.value == NodeValue::Scalar(Value::Null)
                || explain(&path.child(key.as_str()), node, errors, warnings)
        });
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
        Some(
            Treatment::Absent(reason) | Treatment::Only(_, reason) | Treatment::AtLeast(_, reason),
        ) => Problem::Absent { keys, reason },
        Some(Treatment::Converted(how)) => {
            let reason = format!("this value cannot be converted; {how}");
            Problem::Unusable { key: path.clone(), reason }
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

/// The text of a simple value. A section without any value in it gives `{}`.
fn written(node: &Node) -> String {
    match &node.value {
        NodeValue::Scalar(value) => text(value),
        NodeValue::Map(fields) if fields.values().all(|it| written(it) == "{}") => "{}".into(),
        NodeValue::Map(_) | NodeValue::List(_) => "…".into(),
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
        NodeValue::Scalar(value) => value.is_null() || *value == false || *value == 0,
        NodeValue::List(items) => items.iter().all(is_off),
        NodeValue::Map(fields) => {
            fields.get("enable").is_some_and(is_off) || fields.values().all(is_off)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// EMQX adds keys with every release, and a new one may restrict clients.
    #[test]
    fn only_sections_that_restrict_nobody_ignore_keys_without_naming_them() {
        let ignored = KEYS.iter().filter(|(_, it)| matches!(it, Treatment::Ignored(_)));
        let unnamed = ignored.map(|(pattern, _)| *pattern).filter(|it| it.ends_with('*'));
        assert_eq!(Vec::from_iter(unnamed), ["sys_topics.*", "log.console.*", "log.*"]);
    }
}
