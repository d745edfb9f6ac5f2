//! The records of balancing, failures and leftovers, which are JSON values among the replicated settings.

use serde::Serialize;
use serde::de::DeserializeOwned;
use spanmq_replica::{Balancing, Failures};
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Cluster, NodeId};

const BALANCING: &str = "homes.balancing";

fn failures_key(node: NodeId) -> String {
    format!("node.{node}.failures")
}

fn leftovers_key(home: NodeId) -> String {
    format!("homes.{home}.leftovers")
}

pub(crate) fn balancing(cluster: &Cluster) -> Balancing {
    read(cluster, BALANCING)
}

pub(crate) fn put_balancing(balancing: &Balancing) -> ClusterCommand {
    put(BALANCING, balancing)
}

pub(crate) fn failures(cluster: &Cluster, node: NodeId) -> Failures {
    read(cluster, &failures_key(node))
}

pub(crate) fn put_failures(node: NodeId, failures: &Failures) -> ClusterCommand {
    put(&failures_key(node), failures)
}

/// Whether the copies of a home have the queue of an ended group member, which the directory does not list.
pub(crate) fn has_leftovers(cluster: &Cluster, home: NodeId) -> bool {
    read(cluster, &leftovers_key(home))
}

pub(crate) fn put_leftovers(home: NodeId, has_any: bool) -> ClusterCommand {
    put(&leftovers_key(home), &has_any)
}

fn read<T: DeserializeOwned + Default>(cluster: &Cluster, key: &str) -> T {
    cluster.setting(key).and_then(|it| serde_json::from_str(&it.value).ok()).unwrap_or_default()
}

fn put<T: Serialize + Default + PartialEq>(key: &str, record: &T) -> ClusterCommand {
    let value = (*record != T::default()).then(|| serde_json::json!(record).to_string().into());
    ClusterCommand::PutSetting { key: key.into(), value }
}
