//! Starts, reads and discards this node's part of a sample of topics.

use std::time::Instant;

use serde::{Deserialize, Serialize};
use spanmq_trace::top::{Part, Spec, sampler};

/// Add new variants only at the end, because the variant index is part of the wire format.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Action {
    Start(Spec),
    Read,
    Discard,
}

/// Performs an action, and returns the node's part. `None` means that the node has no such sample,
/// or runs too many to start it.
pub(super) fn local(id: &str, action: &Action) -> Option<Part> {
    let now = Instant::now();
    if let Action::Start(spec) = action
        && sampler().start(id, spec.clone(), now)
    {
        tokio::spawn(end_when_due(id.to_owned()));
    }
    let part = sampler().read(id, now);
    if matches!(action, Action::Discard) {
        sampler().discard(id, now);
    }
    part
}

/// Stops the sample and frees its memory, even if no further request arrives.
async fn end_when_due(id: String) {
    while let Some(at) = sampler().check(&id, Instant::now()) {
        tokio::time::sleep_until(at.into()).await;
    }
}
