//! Traces one message of a truck through both clusters, for the demo's event log.

use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};

use crate::layout::{Layout, NodeIndex};
use crate::rest::Rest;

pub(crate) const TRUCK: &str = "truck-1";
const SECONDS: u64 = 2;

/// Runs a trace in the trucks' cluster until it ends, and returns the steps of one position.
pub(crate) fn trace(layout: &Layout, cluster: usize) -> anyhow::Result<Vec<String>> {
    let rest = Rest::new(layout, NodeIndex { cluster, node: 0 });
    let started = rest.post("/traces", &json!({ "clientid": TRUCK, "duration_s": SECONDS }))?;
    let id = started["trace"]["id"].as_str().context("the trace has no ID")?;
    std::thread::sleep(Duration::from_secs(SECONDS));
    let page = rest.get(&format!("/traces/{id}"))?;
    let events = page["data"].as_array().context("the trace has no events")?;
    // Take a message from the middle: the first may precede the remote's trace, and the last may still
    // be on its way.
    let published = events.iter().filter(|it| it["event"] == "received" && it["link"].is_null());
    let is_position = |it: &&Value| it["topic"].as_str().is_some_and(|it| it.starts_with("fleet/"));
    let published = Vec::from_iter(published.filter(is_position));
    let chosen = published.get(published.len() / 2).context("the truck has published nothing")?;
    let steps = events.iter().filter(|it| it["message_id"] == chosen["message_id"]);
    Ok(steps.map(line).collect())
}

fn line(event: &Value) -> String {
    let text = |field: &str| event[field].as_str().unwrap_or_default();
    let node = text("node").split('@').next().unwrap_or_default();
    format!("  {} {node}: {}", text("cluster"), text("text"))
}
