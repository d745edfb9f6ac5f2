//! Listeners of the API and the web UI that a file leaves closed, as EMQX reads it: `bind = 0` closes
//! either, and HTTPS without `bind` is not opened. EMQX's own file has such a section.

use std::io;
use std::path::Path;

use serde_json::Value;

use crate::error::{Warning, text};
use crate::findings::Findings;
use crate::model::Config;
use crate::origin::{KeyPath, Node, NodeValue, Origin};
use crate::scalars::bind;
use crate::setting::{Effective, Scalar};
use crate::types::BindAddr;

const LISTENERS: &str = "dashboard.listeners";
/// Where releases listened that opened HTTPS without `bind`.
const FORMER: BindAddr = bind([0, 0, 0, 0], 18_084);

/// Closes them in `config` and `effective`.
pub(crate) fn close(
    config: &mut Config,
    effective: &mut Vec<Effective>,
    tree: &Node,
    read: &dyn Fn(&Path) -> io::Result<String>,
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
        // With --listen-api 0 any free port is meant.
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
    let mut advise = |message: String| {
        let key = KeyPath::of(LISTENERS).child("https");
        let origin = tree.get(key.segments()).map_or(Origin::Default, |node| node.origin.clone());
        findings.warnings.push(Warning::Advice { key: key_of("https"), message, origin });
    };
    if set("https").is_none() {
        if has_served_https(&config.node.data_dir, read) {
            https.bind = Some(FORMER);
            let (key, origin) = (key_of("https"), Origin::Default);
            effective.push(Effective { key, value: Scalar::show(&FORMER), origin });
            advise(format!(
                "is not set. This data folder has served HTTPS before, so {} stays open; write \
                 `bind = {}` to keep it, or `bind = 0` to close it",
                FORMER.0,
                FORMER.0.port()
            ));
            return;
        }
        let message = "is not set, so HTTPS stays closed, as in EMQX; `bind = 18084` opens it";
        advise(message.to_owned());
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

/// Whether the last run of a node on this folder had an address for HTTPS.
fn has_served_https(data_dir: &Path, read: &dyn Fn(&Path) -> io::Result<String>) -> bool {
    let text = read(&data_dir.join("addresses.json")).unwrap_or_default();
    let addresses: Value = serde_json::from_str(&text).unwrap_or_default();
    addresses.get("api_https").is_some_and(Value::is_string)
}
