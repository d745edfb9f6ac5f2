//! Reads the events that this node has recorded for a trace.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spanmq_trace::{Page, RemoteState, tracer};

use crate::ports::Node;

const EVENTS_MAX: usize = 1_000;

/// One node's part of a trace.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct TracePart {
    pub(crate) page: Page,
    pub(crate) more: bool,
    pub(crate) remotes: BTreeMap<String, RemoteState>,
    /// Events are kept in memory, so the node has none that are older than this.
    pub(crate) uptime: Duration,
}

/// `seen` has the number of events that the reader has of each node.
pub(super) async fn local(node: &dyn Node, id: &str, seen: &BTreeMap<String, usize>) -> TracePart {
    if tracer().get(id).is_none() {
        // Another node may just have started it.
        let _ = node.barrier().await;
        node.linking().follow_traces();
    }
    let uptime = node.broker().uptime();
    let Some(trace) = tracer().get(id) else { return TracePart { uptime, ..TracePart::default() } };
    let page = trace.page(seen.get(&*node.name()).copied().unwrap_or(0), EVENTS_MAX);
    TracePart { more: page.events.len() == EVENTS_MAX, page, remotes: trace.remotes(), uptime }
}
