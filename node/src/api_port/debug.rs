//! `/debug/state`: the node's status as the chaos suite reads it (feature `testing`).

use serde_json::{Value, json};
use spanmq_raft::Status;

/// Returns the Raft status fields that the chaos properties P9 and P10 compare.
pub(crate) fn state(status: &Status) -> Value {
    let role = format!("{:?}", status.role).to_lowercase();
    let members: Vec<&str> = status.members.iter().map(|member| member.name.as_str()).collect();
    json!({
        "id": status.node_id,
        "cluster_id": status.cluster_id,
        "incarnation": status.incarnation,
        "role": role,
        "term": status.term,
        "leader": status.leader,
        "members": members,
        "changing": status.changing,
        "last_log": status.last_log,
        "committed": status.committed,
        "applied": status.applied,
        "purged": status.purged,
        "snapshot": status.snapshot,
        "digest": format!("{:016x}", status.digest.total),
        "lease": status.lease_held,
        "disk_full": status.disk_full,
        // The wall clock, which the chaos suite manipulates (N10).
        "clock_ms": spanmq_mqtt::unix_ms(),
        "mutants": cfg!(feature = "mutants"),
    })
}
