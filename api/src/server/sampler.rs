//! Samples this node's metrics into its history.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use spanmq_link_protocol::status::LinkMetrics;

use crate::history::FINE_STEP_MS;
use crate::history::ring::{LinkReading, Reading};
use crate::ports::Node;
use crate::question;
use crate::time::now_ms;

/// Takes samples until the node is dropped. Sample times are aligned to the wall clock, so that
/// they match on all nodes.
pub(crate) async fn record(node: Weak<dyn Node>) {
    let (began, mut names) = (Instant::now(), HashSet::new());
    while let Some(node) = node.upgrade() {
        let link_connections = node.broker().link_share().await.connections;
        // Sample on the blocking thread pool, because a link's buffer may be locked while its disk
        // is busy.
        let sampled = tokio::task::spawn_blocking(move || {
            let (reading, history) =
                (read(&*node, began, link_connections, &mut names), node.history());
            history.fine.lock().note(&reading);
            history.coarse.lock().note(&reading);
            names
        });
        // Continue if sampling panicked, because that only leaves a gap in the charts.
        names = sampled.await.unwrap_or_default();
        tokio::time::sleep(Duration::from_millis(FINE_STEP_MS - now_ms() % FINE_STEP_MS)).await;
    }
}

/// The metrics of a link and its traffic classes that have no fixed column in the history, by
/// series name. `names` interns the series names, so that all samples share them.
fn named(link: &LinkMetrics, names: &mut HashSet<Arc<str>>) -> BTreeMap<Arc<str>, u64> {
    let of_link = [
        ("line_bytes_per_s", link.line.sent),
        ("uncompressed_bytes_per_s", link.line.sent_uncompressed),
        ("dropped_per_s", link.forwarding.dropped),
        ("drain_s", link.buffer.drain_s.unwrap_or(0)),
    ];
    let of_classes = link.classes.iter().flat_map(|class| {
        let dropped = class.dropped_expired + class.dropped_queue_full + class.dropped_replaced;
        [
            ("line_bytes_per_s", class.line_bytes),
            ("uncompressed_bytes_per_s", class.uncompressed_bytes),
            ("dropped_per_s", dropped),
            ("drain_s", class.buffer.drain_s.unwrap_or(0)),
            ("buffered", class.buffer.messages),
            ("lag_ms", class.buffer.lag_ms.unwrap_or(0)),
        ]
        .map(|(name, value)| (format!("class/{}/{name}", class.name), value))
    });
    let shared = |(name, value): (String, u64)| {
        let name = names.get(&*name).cloned().unwrap_or_else(|| name.into());
        names.insert(name.clone());
        (name, value)
    };
    of_link
        .map(|(name, value)| (name.to_owned(), value))
        .into_iter()
        .chain(of_classes)
        .map(shared)
        .collect()
}

fn read(
    node: &dyn Node,
    began: Instant,
    link_connections: usize,
    names: &mut HashSet<Arc<str>>,
) -> Reading {
    names.retain(|name| Arc::strong_count(name) > 1);
    let (metrics, linking) = (node.broker().metrics(), node.linking());
    let links: Vec<Arc<str>> =
        node.get(|state| state.links().list().map(|link| link.name.clone()).collect());
    let link = |name: Arc<str>| {
        let (_, status, buffer) = linking.status(&name)?;
        let counts =
            [&status.matched, &status.inbound.received].map(|one| one.load(Ordering::Relaxed));
        // The owner of an MQTT link also sends the messages that other nodes have matched.
        if counts == [0, 0] && buffer.messages == 0 && status.line_metrics().sent == 0 {
            return None;
        }
        let all = question::links::metrics(node, &linking, &name)?;
        let latency = all.forwarding.latency_recent_us;
        let reading = LinkReading {
            sent: all.forwarding.success,
            received: all.inbound.received,
            buffered: all.buffer.messages,
            lag_ms: all.buffer.lag_ms.unwrap_or(0),
            latency_us: (latency.count > 0).then_some([latency.p50, latency.p95, latency.p99]),
            named: named(&all, names),
        };
        Some((name, reading))
    };
    Reading {
        unix_ms: now_ms(),
        uptime: began.elapsed(),
        // Exclude link traffic, which also arrives as PUBLISH packets.
        published: metrics.publishes_received.get().saturating_sub(metrics.publishes_control.get()),
        clients: usize::try_from(metrics.clients.get())
            .unwrap_or(0)
            .saturating_sub(link_connections),
        running: node.cluster().members.iter().filter(|member| member.running).count(),
        links: links.into_iter().filter_map(link).collect(),
    }
}
