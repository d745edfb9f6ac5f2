//! Disables API and web UI listeners as EMQX does: `bind = 0` disables either listener, and HTTPS
//! without `bind` is not opened. EMQX's stock configuration has such an HTTPS section.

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
/// The address on which earlier releases served HTTPS when `bind` was not set.
const LEGACY_HTTPS_BIND: BindAddr = bind([0, 0, 0, 0], 18_084);

/// Disables the API listeners that have `bind = 0`, and an HTTPS listener without `bind`, in both
/// `config` and `effective`.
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
    let mut advise = |message: String| {
        let key = KeyPath::of(LISTENERS).child("https");
        let origin = tree.get(key.segments()).map_or(Origin::Default, |node| node.origin.clone());
        findings.warnings.push(Warning::Advice { key: key_of("https"), message, origin });
    };
    if set("https").is_none() {
        if has_served_https(&config.node.data_dir, read) {
            https.bind = Some(LEGACY_HTTPS_BIND);
            let (key, origin) = (key_of("https"), Origin::Default);
            effective.push(Effective { key, value: Scalar::show(&LEGACY_HTTPS_BIND), origin });
            advise(format!(
                "is not set. This data folder has served HTTPS before, so {} stays open; write \
                 `bind = {}` to keep it, or `bind = 0` to close it",
                LEGACY_HTTPS_BIND.0,
                LEGACY_HTTPS_BIND.0.port()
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

/// Whether the node served HTTPS in its last run with this data folder.
fn has_served_https(data_dir: &Path, read: &dyn Fn(&Path) -> io::Result<String>) -> bool {
    let text = read(&data_dir.join("addresses.json")).unwrap_or_default();
    let addresses: Value = serde_json::from_str(&text).unwrap_or_default();
    addresses.get("api_https").is_some_and(Value::is_string)
}
