//! Metrics of a link: per node, and combined for the cluster.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::ReasonReport;

/// Routes learnt from the remote. Every node has the same table, so the cluster value is the
/// maximum.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct RouterMetrics {
    pub routes: u64,
}

/// Metrics of messages sent to the remote. Counters and rates are summed across nodes.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ForwardingMetrics {
    /// Messages that were routed to the link.
    pub matched: u64,
    pub success: u64,
    /// The part of `success` that found no subscriber at the remote.
    pub unwanted: u64,
    pub failed: u64,
    /// The sum of the `dropped_*` counters.
    pub dropped: u64,
    /// Messages that had to be resent; each also counts as a success or a failure.
    pub retried: u64,
    pub queuing: u64,
    pub inflight: u64,
    /// Matched messages per second in the last 10 s sample.
    pub rate: f64,
    pub rate_last5m: f64,
    pub rate_max: f64,
    pub dropped_expired: u64,
    pub dropped_queue_full: u64,
    pub dropped_other: u64,
    /// Messages replaced by a newer one with the same topic, in a class with `latest`.
    pub dropped_replaced: u64,
    pub late_reply: u64,
    pub bytes: u64,
    /// Failed messages by reason code.
    pub failed_reasons: BTreeMap<String, u64>,
    /// Latency from sending to the acknowledgement, since the start or the last reset.
    pub latency_us: LatencyMetrics,
    /// Like `latency_us`, but for the last 10 s sample only.
    pub latency_recent_us: LatencyMetrics,
}

/// Latency percentiles in microseconds. The cluster value is that of the slowest node.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LatencyMetrics {
    pub p50: u64,
    pub p95: u64,
    pub p99: u64,
    /// Number of messages measured, summed across nodes.
    pub count: u64,
}

/// The backlog in a link's buffer, which shows how far the link lags behind.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BufferMetrics {
    /// Messages that are queued or in flight.
    pub messages: u64,
    pub bytes: u64,
    /// The part of `bytes` that is on disk.
    pub disk_bytes: u64,
    /// When the oldest message was queued, in Unix milliseconds; the earliest across nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_at_ms: Option<u64>,
    /// Age of the oldest message by its node's clock, for API clients whose clock differs; the
    /// maximum across nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<u64>,
    /// Estimated seconds to send the backlog, on the slowest node. Absent if it is not shrinking.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_s: Option<u64>,
    /// The estimated memory of the buffer, including its cache.
    pub memory_bytes: u64,
    /// The effective limit on `bytes`: the configured one, or less if the node lacks the space. Absent
    /// for a class.
    #[serde(skip_serializing_if = "is_zero")]
    pub limit_bytes: u64,
    /// Estimated seconds until the first node's buffer is full. Absent if none is growing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_in_s: Option<u64>,
}

/// The metrics of one traffic class of a link.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClassMetrics {
    pub name: String,
    pub priority: u8,
    pub buffer: BufferMetrics,
    /// Messages that the remote has acknowledged.
    pub sent: u64,
    pub dropped_expired: u64,
    /// Messages lost to a full buffer, including those refused to their publishers.
    pub dropped_queue_full: u64,
    pub dropped_replaced: u64,
    /// TCP payload bytes of this class's messages; `uncompressed_bytes` is their size as MQTT
    /// packets.
    pub line_bytes: u64,
    pub uncompressed_bytes: u64,
    /// `uncompressed_bytes` divided by `line_bytes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compression_ratio: Option<f64>,
}

/// Usage of a link's data volume (`cap.volume`). Each node knows the cluster's total, so the
/// cluster value is the maximum.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeMetrics {
    pub limit: u64,
    pub used: u64,
    /// When the next volume period begins, in Unix milliseconds.
    pub resets_at_ms: u64,
}

/// The ratio of uncompressed to transferred bytes, to two decimals; `None` if nothing was sent.
pub fn compression_ratio(uncompressed: u64, on_line: u64) -> Option<f64> {
    (on_line > 0).then(|| (uncompressed as f64 / on_line as f64 * 100.0).round() / 100.0)
}

/// Metrics of the routes that we announce to the remote.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicationMetrics {
    pub sent_adds: u64,
    pub sent_deletes: u64,
    pub batches: u64,
    pub bootstraps: u64,
    /// Duration of the last route bootstrap; the maximum across nodes.
    pub last_bootstrap_ms: u64,
    pub pending: u64,
}

/// Metrics of messages received from the remote.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct InboundMetrics {
    pub received: u64,
    pub delivered: u64,
    pub filtered: u64,
    pub rejected: u64,
    pub duplicates: u64,
    /// Messages dropped, in either direction, to prevent a forwarding loop.
    pub looped: u64,
    /// Retained messages that retained sync has stored, deleted or sent.
    pub retained_synced: u64,
    /// How often an MQTT link has stopped reading, because too many messages waited for delivery.
    pub read_pauses: u64,
    pub bytes: u64,
}

/// Bytes on the connections that this cluster has opened for the link.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LineMetrics {
    /// TCP payload bytes sent, including TLS and WebSocket overhead.
    pub sent: u64,
    pub received: u64,
    /// Size of the MQTT packets sent, before compression.
    pub sent_uncompressed: u64,
    pub received_uncompressed: u64,
    /// `sent_uncompressed` divided by `sent`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compression_ratio: Option<f64>,
}

/// All metrics of one link, for one node or for the whole cluster.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkMetrics {
    pub router: RouterMetrics,
    pub forwarding: ForwardingMetrics,
    pub replication: ReplicationMetrics,
    pub inbound: InboundMetrics,
    pub buffer: BufferMetrics,
    pub line: LineMetrics,
    /// Metrics per traffic class, with the default class last; empty for a link without classes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub classes: Vec<ClassMetrics>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeMetrics>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeMetrics {
    pub node: String,
    pub metrics: LinkMetrics,
    /// Set if the node did not respond, in which case its metrics are all zero.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<ReasonReport>,
}

/// The response of `…/metrics` in the format of EMQX's REST API.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MetricsReport {
    pub metrics: LinkMetrics,
    pub node_metrics: Vec<NodeMetrics>,
}

impl LinkMetrics {
    /// Adds another node's metrics. Counters are summed; routes, latencies and durations take the
    /// maximum.
    pub fn combine(&mut self, other: &LinkMetrics) {
        self.router.routes = self.router.routes.max(other.router.routes);
        self.forwarding.add(&other.forwarding);
        self.replication.add(&other.replication);
        self.inbound.add(&other.inbound);
        self.buffer.add(&other.buffer);
        self.line.add(&other.line);
        for class in &other.classes {
            match self.classes.iter_mut().find(|known| known.name == class.name) {
                Some(known) => known.add(class),
                None => self.classes.push(class.clone()),
            }
        }
        self.volume = self.volume.into_iter().chain(other.volume).max_by_key(|it| it.used);
    }
}

macro_rules! sum_fields {
    ($into:ident, $from:ident: $($field:ident),*) => {
        $($into.$field = $into.$field.saturating_add($from.$field);)*
    };
}

impl ForwardingMetrics {
    fn add(&mut self, other: &ForwardingMetrics) {
        sum_fields!(self, other: matched, success, unwanted, failed, dropped, retried, queuing, inflight,
            dropped_expired, dropped_queue_full, dropped_other, dropped_replaced, late_reply, bytes);
        self.rate += other.rate;
        self.rate_last5m += other.rate_last5m;
        self.rate_max += other.rate_max;
        for (reason, count) in &other.failed_reasons {
            let sum = self.failed_reasons.entry(reason.clone()).or_default();
            *sum = sum.saturating_add(*count);
        }
        self.latency_us.add(&other.latency_us);
        self.latency_recent_us.add(&other.latency_recent_us);
    }
}

impl LatencyMetrics {
    fn add(&mut self, other: &LatencyMetrics) {
        self.p50 = self.p50.max(other.p50);
        self.p95 = self.p95.max(other.p95);
        self.p99 = self.p99.max(other.p99);
        sum_fields!(self, other: count);
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl BufferMetrics {
    fn add(&mut self, other: &BufferMetrics) {
        let drain_s = |of: &Self| of.drain_s.or((of.messages == 0).then_some(0));
        self.drain_s = drain_s(self).zip(drain_s(other)).map(|(own, other)| own.max(other));
        sum_fields!(self, other: messages, bytes, disk_bytes, memory_bytes, limit_bytes);
        self.full_in_s = self.full_in_s.into_iter().chain(other.full_in_s).min();
        self.oldest_at_ms = self.oldest_at_ms.into_iter().chain(other.oldest_at_ms).min();
        self.lag_ms = self.lag_ms.into_iter().chain(other.lag_ms).max();
    }
}

impl ClassMetrics {
    fn add(&mut self, other: &ClassMetrics) {
        sum_fields!(self, other: sent, dropped_expired, dropped_queue_full, dropped_replaced, line_bytes,
            uncompressed_bytes);
        self.buffer.add(&other.buffer);
        self.compression_ratio = compression_ratio(self.uncompressed_bytes, self.line_bytes);
    }
}

impl ReplicationMetrics {
    fn add(&mut self, other: &ReplicationMetrics) {
        sum_fields!(self, other: sent_adds, sent_deletes, batches, bootstraps, pending);
        self.last_bootstrap_ms = self.last_bootstrap_ms.max(other.last_bootstrap_ms);
    }
}

impl LineMetrics {
    fn add(&mut self, other: &LineMetrics) {
        sum_fields!(self, other: sent, received, sent_uncompressed, received_uncompressed);
        self.compression_ratio = compression_ratio(self.sent_uncompressed, self.sent);
    }
}

impl InboundMetrics {
    fn add(&mut self, other: &InboundMetrics) {
        sum_fields!(self, other: received, delivered, filtered, rejected, duplicates, looped, retained_synced, read_pauses, bytes);
    }
}

impl MetricsReport {
    /// Combines the nodes' metrics, sorted by node name. For a node that did not respond, pass
    /// `LinkMetrics::default()`.
    pub fn of_nodes(mut nodes: Vec<NodeMetrics>) -> MetricsReport {
        nodes.sort_by(|a, b| a.node.cmp(&b.node));
        let mut metrics = LinkMetrics::default();
        for node in &nodes {
            metrics.combine(&node.metrics);
        }
        MetricsReport { metrics, node_metrics: nodes }
    }

    /// Returns the metrics as JSON in the format that the user guide documents, in which each
    /// `metrics` object also has the fields `routers` and `routes`.
    pub fn to_document_json(&self) -> serde_json::Value {
        let nodes: Vec<_> = self
            .node_metrics
            .iter()
            .map(|node| {
                let mut row = serde_json::to_value(node).unwrap_or_default();
                row["metrics"] = document(&node.metrics);
                row
            })
            .collect();
        serde_json::json!({ "metrics": document(&self.metrics), "node_metrics": nodes })
    }
}

fn document(metrics: &LinkMetrics) -> serde_json::Value {
    let mut value = serde_json::to_value(metrics).unwrap_or_default();
    if let serde_json::Value::Object(fields) = &mut value {
        fields.insert("routers".into(), metrics.router.routes.into());
        fields.insert("routes".into(), metrics.router.routes.into());
    }
    value
}
