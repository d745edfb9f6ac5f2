//! Keeps the listener that nobody has configured from undoing the isolation of tenants.

use crate::error::Warning;
use crate::findings::Findings;
use crate::model::Config;
use crate::origin::{KeyPath, Node, Origin};
use crate::setting::Effective;

/// Disables `tcp.default` if it is not written and another listener has a mountpoint. A tenant could
/// otherwise log in there without its prefix, and rules do not see the prefix by default.
pub(crate) fn close_implied_listener(
    config: &mut Config,
    effective: &mut [Effective],
    tree: &Node,
    findings: &mut Findings,
) {
    let key = KeyPath::of("listeners.tcp.default");
    let has_tenants = config.listeners.enabled().any(|it| !it.mountpoint.is_empty());
    if !has_tenants || config.dev || tree.get(key.segments()).is_some() {
        return;
    }
    let Some(listener) = config.listeners.tcp.get_mut("default") else { return };
    listener.enable = false;
    let key = key.child("enable");
    for value in effective.iter_mut().filter(|value| value.key == key) {
        value.value = false.into();
    }
    let message = "is not set, so this listener stays closed: tenants could use it to leave their \
                   mountpoint. Set it to true only if your rules keep them out there";
    findings.warnings.push(Warning::Advice {
        key,
        message: message.into(),
        origin: Origin::Default,
    });
}
