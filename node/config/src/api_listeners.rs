//! Disables API and web UI listeners as EMQX does: `bind = 0` disables either listener, and HTTPS
//! without `bind` is not opened. EMQX's stock configuration has such an HTTPS section.

use serde_json::Value;

use crate::error::{Warning, text};
use crate::findings::Findings;
use crate::model::Config;
use crate::origin::{KeyPath, Node, NodeValue, Origin};
use crate::setting::Effective;

const LISTENERS: &str = "dashboard.listeners";

/// Disables the API listeners that have `bind = 0`, and an HTTPS listener without `bind`, in both
/// `config` and `effective`.
pub(crate) fn close(
    config: &mut Config,
    effective: &mut [Effective],
    tree: &Node,
    findings: &mut Findings,
) {
    let key_of = |listener: &str| KeyPath::of(LISTENERS).child(listener).child("bind");
    let set = |listener: &str| {
        let node = tree.get(key_of(listener).segments())?;
        match &node.value {
            NodeValue::Scalar(Value::Null) => None,
            NodeValue::Scalar(value) => Some((text(value), node.origin.clone())),
            _ => Some((String::new(), node.origin.clone())),
        }
    };
    let is_zero = |listener: &str| {
        // `bind = 0` disables a listener, but the flag `--listen-api 0` means any free port.
        set(listener)
            .is_some_and(|(text, origin)| text == "0" && !matches!(origin, Origin::Flag(_)))
    };
    if is_zero("http") {
        config.dashboard.listeners.http.enable = false;
        off(effective, "http");
    }
    let Some(https) = config.dashboard.listeners.https.as_mut().filter(|https| https.enable) else {
        return;
    };
    if set("https").is_none() {
        let key = KeyPath::of(LISTENERS).child("https");
        let origin = tree.get(key.segments()).map_or(Origin::Default, |node| node.origin.clone());
        let message =
            "is not set, so HTTPS stays closed, as in EMQX; `bind = 18084` opens it".to_owned();
        findings.warnings.push(Warning::Advice { key: key_of("https"), message, origin });
    } else if !is_zero("https") {
        return;
    }
    https.enable = false;
    off(effective, "https");
}

fn off(effective: &mut [Effective], listener: &str) {
    let key = KeyPath::of(LISTENERS).child(listener).child("enable");
    for value in effective.iter_mut().filter(|value| value.key == key) {
        value.value = false.into();
    }
}
