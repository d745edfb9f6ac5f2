//! EMQX files switch features off in many ways, such as `flapping_detect = false`. An invalid value
//! that leaves its feature off causes a warning, and does not keep a node from starting.

use serde_json::Value;

use super::{is_off, matches};
use crate::error::{ConfigError, Problem, Warning};
use crate::origin::{KeyPath, Node, NodeValue};

/// The keys and sections whose own value says whether they are off. `*` matches any segment.
const KEYS: &[&str] = &[
    "authorization.include_mountpoint",
    "banned",
    "dashboard.listeners.https.ssl_options.crlfile",
    "dashboard.listeners.https.ssl_options.enable_crl_check",
    "flapping_detect",
    "listeners.*.*.bytes_burst",
    "listeners.*.*.bytes_rate",
    "listeners.*.*.max_conn_burst",
    "listeners.*.*.max_conn_rate",
    "listeners.*.*.messages_burst",
    "listeners.*.*.messages_rate",
    "listeners.*.*.mountpoint",
    "listeners.*.*.ssl_options.crlfile",
    "listeners.*.*.ssl_options.enable_crl_check",
    "listeners.*.*.tcp_options.sndbuf",
    "retainer.backend.cache_size",
];
/// The section that is off unless a listener has `enable_crl_check`.
const CRL_CACHE: &str = "crl_cache";

const REASON: &str = "a setting that is switched off keeps its default";

/// Unsets the settings that are off and have caused one of `errors`, and returns a warning for
/// each. Valid values, such as `cache_size = 0`, keep their meaning.
pub(crate) fn unset_unused(
    tree: &mut Node,
    errors: &[ConfigError],
    fetches_crls: bool,
) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for key in errors.iter().filter_map(|error| setting_of(&error.problem)) {
        let Some(node) = tree.get_mut(key.segments()) else { continue };
        let is_unused = if key == KeyPath::of(CRL_CACHE) {
            !fetches_crls
        } else {
            is_off(node) && !has_own_switch(&key, node)
        };
        let unset = NodeValue::Scalar(Value::Null);
        if is_unused && node.value != unset {
            node.value = unset;
            let origin = node.origin.clone();
            warnings.push(Warning::Ignored { keys: vec![key], reason: REASON, origin });
        }
    }
    warnings
}

/// Whether the section has a key that its `enable = false` is not known to turn off, such as
/// `flapping_detect.by_username`.
fn has_own_switch(key: &KeyPath, section: &Node) -> bool {
    const SWITCHED: [&str; 5] =
        ["enable", "window_time", "max_count", "ban_time", "bootstrap_file"];
    let NodeValue::Map(fields) = &section.value else { return false };
    let mut others = fields.iter().filter(|(name, _)| !SWITCHED.contains(&name.as_str()));
    key.segments().len() == 1
        && others.any(|(_, node)| !matches!(node.value, NodeValue::Scalar(_)) || !is_off(node))
}

/// The key or section of this module that `problem` concerns, if any.
fn setting_of(problem: &Problem) -> Option<KeyPath> {
    let (Problem::UnknownKey { key, .. }
    | Problem::BadValue { key, .. }
    | Problem::File { key, .. }
    | Problem::Unusable { key, .. }) = problem
    else {
        return None;
    };
    KEYS.iter().chain(&[CRL_CACHE]).find_map(|pattern| {
        let start = key.segments().get(..pattern.split('.').count())?;
        matches(pattern, start).then(|| KeyPath::from_segments(start.to_vec()))
    })
}
