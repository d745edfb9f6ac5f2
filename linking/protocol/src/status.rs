//! The status and metrics of a link, per node and aggregated for the cluster (R-5, R-7, R-8, R-10,
//!

mod metrics;
mod rollup;
#[cfg(test)]
mod tests;

pub use metrics::{
    BufferMetrics, ClassMetrics, ForwardingMetrics, InboundMetrics, LatencyMetrics, LineMetrics,
    LinkMetrics, MetricsReport, NodeMetrics, ReplicationMetrics, RouterMetrics, VolumeMetrics,
    compression_ratio,
};
pub use rollup::{
    Dialect, LinkStatus, NodeLinkState, NodeReport, NodeStatus, PoolState, ReasonReport, roll_up,
};
