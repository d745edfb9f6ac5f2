//! Metrics of cluster links (O-1). Learnt routes are cluster-wide and exported by every node, so
//! aggregate them with max; aggregate the other metrics with sum.

use std::sync::Arc;

use spanmq_link_protocol::replication::Phase;
use spanmq_link_protocol::status::{
    BufferMetrics, ClassMetrics, ForwardingMetrics, LineMetrics, LinkMetrics, PoolState,
};
use strum::VariantArray;

use spanmq_linking::{LatencyView, Linking};

use super::text::{Buckets, Kind, Text};
use crate::ports::Node;

use crate::question::links::{metrics, report};

const PHASES: [Phase; 7] = [
    Phase::Online,
    Phase::Connecting,
    Phase::Handshaking,
    Phase::Bootstrapping,
    Phase::Rejected,
    Phase::Disconnected,
    Phase::Disabled,
];

pub(super) fn write(text: &mut Text, node: &dyn Node) {
    let linking = node.linking();
    let links: Vec<Arc<str>> =
        node.get(|state| state.links().list().map(|link| link.name.clone()).collect());
    let ttl = linking.actor_ttl().as_secs_f64();
    let help = "Inactivity after which a remote's actor expires, if its other actors are active.";
    text.add(Kind::Gauge, "cluster_link_actor_expiry_seconds", help, &[], ttl);
    for link in &links {
        if let Some(report) = report(node, &linking, link) {
            states(text, link, report.pool, report.replication);
        }
        if let Some(metrics) = metrics(node, &linking, link) {
            counters(text, link, &metrics);
            gauges(text, link, &metrics);
        }
        region(text, &linking, link);
        if let Some((_, status, _)) = linking.status(link) {
            let label = [("link", &**link)];
            let view = status.view();
            latency(text, link, &status.latency_view());
            let reconnects = view.forwarded.reconnects;
            let name = "cluster_link_reconnects_total";
            let help = "Reconnects of the link's forwarding connections.";
            text.add(Kind::Counter, name, help, &label, reconnects as f64);
        }
    }
}

/// Only the link's runner exports these, and only for a link with `region`.
fn region(text: &mut Text, linking: &Linking, link: &str) {
    let Some(status) = linking.region_status(link) else { return };
    let mut add = |kind, name: &str, help: &str, value: f64| {
        text.add(kind, &format!("cluster_link_region_{name}"), help, &[("link", link)], value);
    };
    let help = "Wait of the oldest change for the other region, or else of the last one; only on the leader or its stand-in.";
    add(Kind::Gauge, "lag_seconds", help, status.lag_ms as f64 / 1e3);
    let help = "Changes of connections and logins that wait for the other region; only on the leader or its stand-in.";
    add(Kind::Gauge, "pending", help, status.pending as f64);
    let help =
        "Changes for the other region that did not fit into a queue, and were left to a scan.";
    add(Kind::Counter, "overflows_total", help, status.overflows as f64);
    let Some(logins) = status.logins else { return };
    let help = "Users, rules and bans copied from the remote; only on the leader or its stand-in.";
    add(Kind::Gauge, "login_copies", help, logins.copies as f64);
    let help = "Local users, rules and bans that hide one of the remote; only on the leader or its stand-in.";
    add(Kind::Gauge, "login_conflicts", help, logins.conflicts as f64);
    let help = "Time since the copied logins were compared with the remote's; +Inf before the first comparison.";
    let age_s = logins.compared_ago_ms.map_or(f64::INFINITY, |ms| ms as f64 / 1e3);
    add(Kind::Gauge, "login_comparison_age_seconds", help, age_s);
}

fn latency(text: &mut Text, link: &str, view: &LatencyView) {
    let counts = view.buckets.map(|(micros, count)| (micros as f64 / 1e6, count));
    let (sum, count) = (view.sum_us as f64 / 1e6, view.count);
    let name = "cluster_link_forward_latency_seconds";
    let help = "Time from sending a message to the remote's acknowledgement, without its wait in the buffer.";
    text.histogram(name, help, &[("link", link)], &Buckets { counts: &counts, sum, count });
}

fn states(text: &mut Text, link: &str, pool: PoolState, replication: Phase) {
    for &state in PoolState::VARIANTS {
        let labels = [("link", link), ("state", state.into())];
        let value = f64::from(u8::from(state == pool));
        let help = "1 for the current state of the forwarding connections.";
        text.add(Kind::Gauge, "cluster_link_status", help, &labels, value);
    }
    for phase in PHASES {
        let labels = [("link", link), ("state", phase.as_str())];
        let value = f64::from(u8::from(phase == replication));
        let help = "1 for the current state of the route replication.";
        text.add(Kind::Gauge, "cluster_link_replication_state", help, &labels, value);
    }
}

fn counters(text: &mut Text, link: &str, metrics: &LinkMetrics) {
    let LinkMetrics { forwarding, replication, inbound, line, classes, .. } = metrics;
    let label = [("link", link)];
    let mut counter = |name: &str, help: &str, value: u64| {
        text.add(Kind::Counter, &format!("cluster_link_{name}_total"), help, &label, value as f64);
    };
    counter("forward_matched", "Messages handed to the link.", forwarding.matched);
    counter("forward_success", "Messages the remote acknowledged.", forwarding.success);
    counter(
        "forward_unwanted",
        "Messages the remote acknowledged but no longer had subscribers for.",
        forwarding.unwanted,
    );
    counter("forward_retried", "Messages sent again.", forwarding.retried);
    counter("forward_bytes", "Bytes sent to the remote.", forwarding.bytes);
    counter("received", "Messages received from the remote.", inbound.received);
    counter("delivered", "Messages from the remote that reached a subscriber.", inbound.delivered);
    counter("filtered", "Messages from the remote that were not wanted here.", inbound.filtered);
    counter("rejected", "Messages from the remote that are not allowed.", inbound.rejected);
    counter("duplicates", "Messages from the remote that were seen before.", inbound.duplicates);
    counter("looped", "Messages dropped to prevent a forwarding loop.", inbound.looped);
    let help = "Retained messages that a comparison with the remote stored, deleted or sent.";
    counter("retained_synced", help, inbound.retained_synced);
    let help =
        "Times that an MQTT link stopped reading, because its messages were not delivered yet.";
    counter("read_pauses", help, inbound.read_pauses);
    counter("received_bytes", "Bytes received from the remote.", inbound.bytes);
    counter("route_adds_sent", "Routes announced to the remote.", replication.sent_adds);
    counter("route_deletes_sent", "Routes withdrawn from the remote.", replication.sent_deletes);
    counter("bootstraps", "Full sets of routes sent.", replication.bootstraps);
    lost(text, link, forwarding);
    line_bytes(text, link, line);
    classes.iter().for_each(|it| class(text, link, it));
}

fn gauges(text: &mut Text, link: &str, metrics: &LinkMetrics) {
    let LinkMetrics { router, forwarding, replication, buffer, volume, .. } = metrics;
    let label = [("link", link)];
    let mut gauge = |name: &str, help: &str, value: f64| {
        text.add(Kind::Gauge, &format!("cluster_link_{name}"), help, &label, value);
    };
    gauge("routes", "Routes learnt from the remote; the same on all nodes.", router.routes as f64);
    gauge("forward_queuing", "Messages queued for sending.", forwarding.queuing as f64);
    gauge("forward_inflight", "Messages not acknowledged yet.", forwarding.inflight as f64);
    gauge("forward_queuing_bytes", "Bytes queued in the buffer.", buffer.bytes as f64);
    gauge("buffer_disk_bytes", "Bytes of the buffer's files on disk.", buffer.disk_bytes as f64);
    gauge("buffer_memory_bytes", "Memory that the buffer uses.", buffer.memory_bytes as f64);
    let help =
        "The buffer's configured size, or less if the disk or memory allows less; 0 if unknown.";
    gauge("buffer_limit_bytes", help, buffer.limit_bytes as f64);
    let help = "Estimated time until the buffer reaches its limit; +Inf if it does not grow.";
    gauge("buffer_full_seconds", help, buffer.full_in_s.map_or(f64::INFINITY, |it| it as f64));
    let since =
        buffer.oldest_at_ms.map_or(0, |at| spanmq_clock::expiry_clock_ms().saturating_sub(at));
    gauge("forward_lag_seconds", "Age of the oldest queued message.", since as f64 / 1e3);
    let help = "Estimated time until the backlog is sent; +Inf if it does not shrink.";
    gauge("forward_drain_seconds", help, drain_seconds(buffer));
    if let Some(volume) = volume {
        gauge("volume_limit_bytes", "The link's volume cap.", volume.limit as f64);
        let help = "Bytes of the volume cap used in this period; about the same on all nodes.";
        gauge("volume_used_bytes", help, volume.used as f64);
    }
    gauge("route_ops_pending", "Route changes not sent yet.", replication.pending as f64);
    let seconds = replication.last_bootstrap_ms as f64 / 1e3;
    gauge("bootstrap_duration_seconds", "How long the last full set of routes took.", seconds);
}

fn drain_seconds(buffer: &BufferMetrics) -> f64 {
    let none = if buffer.messages == 0 { 0.0 } else { f64::INFINITY };
    buffer.drain_s.map_or(none, |seconds| seconds as f64)
}

fn class(text: &mut Text, link: &str, class: &ClassMetrics) {
    let (labels, buffer) = ([("link", link), ("class", &class.name)], &class.buffer);
    let lag_s = buffer.lag_ms.unwrap_or(0) as f64 / 1e3;
    for (name, help, value) in [
        (
            "queuing",
            "Messages of a traffic class that are queued or in flight.",
            buffer.messages as f64,
        ),
        ("queuing_bytes", "Bytes of a traffic class in the buffer.", buffer.bytes as f64),
        ("lag_seconds", "Age of the oldest message of a traffic class.", lag_s),
        (
            "drain_seconds",
            "Estimated time until a class's backlog is sent; +Inf if it does not shrink.",
            drain_seconds(buffer),
        ),
        (
            "sent_total",
            "Messages of a traffic class that the remote has answered.",
            class.sent as f64,
        ),
        ("line_bytes_total", "TCP payload sent for a traffic class.", class.line_bytes as f64),
        (
            "uncompressed_bytes_total",
            "MQTT bytes sent for a traffic class, before compression.",
            class.uncompressed_bytes as f64,
        ),
    ] {
        let kind = if name.ends_with("_total") { Kind::Counter } else { Kind::Gauge };
        text.add(kind, &format!("cluster_link_class_{name}"), help, &labels, value);
    }
    for (reason, count) in [
        ("expired", class.dropped_expired),
        ("queue_full", class.dropped_queue_full),
        ("replaced", class.dropped_replaced),
    ] {
        let (labels, help) = (
            [labels[0], labels[1], ("reason", reason)],
            "Messages of a traffic class that were dropped.",
        );
        text.add(Kind::Counter, "cluster_link_class_dropped_total", help, &labels, count as f64);
    }
}

fn line_bytes(text: &mut Text, link: &str, line: &LineMetrics) {
    for (name, help, bytes) in [
        ("sent", "TCP payload sent on the connections that the link has opened.", line.sent),
        (
            "received",
            "TCP payload received on the connections that the link has opened.",
            line.received,
        ),
        (
            "sent_uncompressed",
            "MQTT bytes sent on the link's own connections, before compression.",
            line.sent_uncompressed,
        ),
        (
            "received_uncompressed",
            "MQTT bytes received on the link's own connections, after decompression.",
            line.received_uncompressed,
        ),
    ] {
        text.add(
            Kind::Counter,
            &format!("cluster_link_line_{name}_bytes_total"),
            help,
            &[("link", link)],
            bytes as f64,
        );
    }
}

/// Adds a link's counters of refused and dropped messages, by reason, to the metrics text.
fn lost(text: &mut Text, link: &str, forwarding: &ForwardingMetrics) {
    let help = "Messages the remote refused permanently.";
    let named: u64 = forwarding.failed_reasons.values().sum();
    let other = ("other", forwarding.failed.saturating_sub(named));
    let reasons = forwarding.failed_reasons.iter().map(|(reason, count)| (reason.as_str(), *count));
    for (reason, value) in reasons.chain([other]) {
        let labels = [("link", link), ("reason", reason)];
        text.add(Kind::Counter, "cluster_link_forward_failed_total", help, &labels, value as f64);
    }
    let dropped = [
        ("expired", forwarding.dropped_expired),
        ("queue_full", forwarding.dropped_queue_full),
        ("replaced", forwarding.dropped_replaced),
        ("other", forwarding.dropped_other),
    ];
    for (reason, value) in dropped {
        let labels = [("link", link), ("reason", reason)];
        let name = "cluster_link_forward_dropped_total";
        text.add(
            Kind::Counter,
            name,
            "Messages dropped before the remote acknowledged them.",
            &labels,
            value as f64,
        );
    }
}
