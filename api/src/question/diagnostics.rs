//! The parts of a support bundle that no other question returns.

use serde_json::{Value, json};

use super::links::{local_events, metrics};
use crate::ports::Node;

/// Limits on the state changes of links, which keep a reply below its 16 MiB.
const EVENTS_PER_LINK_MAX: usize = 50;
const EVENTS_MAX: usize = 2_000;

/// An object with one field for each file.
pub(super) fn local(node: &dyn Node) -> Value {
    let process = node.process();
    json!({
        "settings": node.settings(),
        "warnings": node.warnings(),
        "process": {
            "os": std::env::consts::OS,
            "arch": std::env::consts::ARCH,
            "not_ready": node.ready().err(),
            "cpu_seconds": process.cpu.map(|it| it.as_secs_f64()),
            "memory_bytes": process.memory_bytes,
            "descriptors": process.descriptors,
            "descriptors_max": process.descriptors_max,
        },
        "links": links(node),
    })
}

fn links(node: &dyn Node) -> Vec<Value> {
    let names: Vec<_> = node.get(|state| state.links().list().map(|it| it.name.clone()).collect());
    let (linking, share) = (node.linking(), EVENTS_MAX / names.len().max(1));
    let link = |name: &str| {
        let events: Vec<Value> = local_events(node, name).into_rows().unwrap_or_default();
        let newest = &events[events.len().saturating_sub(share.min(EVENTS_PER_LINK_MAX))..];
        json!({ "name": name, "metrics": metrics(node, &linking, name), "events": newest })
    };
    names.iter().map(|name| link(name)).collect()
}
