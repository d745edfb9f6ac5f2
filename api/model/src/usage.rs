//! REST types for the memory and disk usage of nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What uses the memory and the disk of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeUsage {
    /// Name of the node.
    pub node: String,
    /// The node's memory.
    pub memory: MemoryUsage,
    /// The node's data folder, and the disk that holds it.
    pub disk: DiskUsage,
}

/// The memory of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemoryUsage {
    /// Resident memory that the kernel cannot reclaim, plus the unsent bytes in the kernel's sockets.
    pub used_bytes: u64,
    /// The memory that the node may use. Absent if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_bytes: Option<u64>,
    /// Whether usage is above `limits.memory_high_percent`, so that the node refuses new work.
    pub high: bool,
    /// Estimates that add up to `used_bytes`, largest first.
    pub parts: Vec<UsagePart>,
}

/// The data folder of one node, and the disk that holds it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiskUsage {
    /// Size of the files in the data folder.
    pub used_bytes: u64,
    /// Size of the disk. Absent if the file system does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity_bytes: Option<u64>,
    /// Free space on the disk, including the reserve. Absent if the file system does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_bytes: Option<u64>,
    /// The space that new messages may not use.
    pub reserve_bytes: u64,
    /// Whether only the reserve is left.
    pub at_reserve: bool,
    /// File sizes that add up to `used_bytes`, largest first.
    pub parts: Vec<UsagePart>,
}

/// The memory or disk space that is used for one purpose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsagePart {
    /// The purpose.
    pub kind: UsageKind,
    /// Name of the link, if `kind` is `link`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// The size in bytes.
    pub bytes: u64,
}

/// A purpose for which a node uses memory or disk space. `sockets` applies only to memory, and
/// `spools`, the messages for other members, only to the disk. On disk, `sessions` includes the
/// copies of other nodes' sessions, and `retained` includes the cluster state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UsageKind {
    /// Sessions and their queues.
    Sessions,
    /// The buffer of one link.
    Link,
    /// Retained messages.
    Retained,
    /// Unsent bytes of client connections.
    Sockets,
    /// Messages that wait for other members.
    Spools,
    /// Everything else, including the kinds that later releases add.
    #[serde(other)]
    Other,
}
