//! The traces in the replicated settings, which every node follows.

use std::time::Instant;

use spanmq_state::State;
use spanmq_trace::{Spec, tracer};

use crate::context::Common;

const PREFIX: &str = "traces/";
/// How many traces this cluster's administrators can have, and how many all remotes together.
pub const TRACES_MAX: usize = 8;
pub const TRACE_SECONDS_MAX: u64 = 3_600;

pub(super) fn all(state: &State) -> Vec<(String, Spec)> {
    let parse = |(key, setting): (&std::sync::Arc<str>, &spanmq_state::Setting)| {
        Some((key.strip_prefix(PREFIX)?.to_owned(), serde_json::from_str(&setting.value).ok()?))
    };
    state.cluster().settings_below(PREFIX).filter_map(parse).collect()
}

/// Stores or deletes a trace, and applies that on this node. Returns false without a quorum.
pub(super) async fn put(common: &Common, id: &str, spec: Option<&Spec>) -> bool {
    let value = spec.and_then(|spec| serde_json::to_string(spec).ok());
    let is_stored = common.put_setting(&format!("{PREFIX}{id}"), value.as_deref()).await;
    follow(common);
    is_stored
}

/// Makes this node record the stored traces that have not ended.
pub(super) fn follow(common: &Common) {
    let (now, now_ms) = (Instant::now(), common.ports.cluster.date_ms());
    // Configure while the state is locked, so that an older list cannot replace a newer one.
    common.ports.cluster.get(|state| tracer().configure(all(state), now, now_ms));
}
