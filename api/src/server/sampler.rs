//! Samples this node's numbers into its history.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::history::FINE_STEP_MS;
use crate::history::ring::{LinkReading, Reading};
use crate::ports::Node;
use crate::question;
use crate::time::now_ms;

/// Samples for as long as the node lives, at the same moments on all nodes.
pub(crate) async fn record(node: Weak<dyn Node>) {
    let began = Instant::now();
    while let Some(node) = node.upgrade() {
        let link_connections = node.broker().link_share().await.connections;
        // The buffer of a link may be locked while its disk is busy.
        let sampled = tokio::task::spawn_blocking(move || {
            let (reading, history) = (read(&*node, began, link_connections), node.history());
            history.fine.lock().note(&reading);
            history.coarse.lock().note(&reading);
        });
        // A sample that failed is a gap in the charts.
        let _ = sampled.await;
        tokio::time::sleep(Duration::from_millis(FINE_STEP_MS - now_ms() % FINE_STEP_MS)).await;
    }
}

fn read(node: &dyn Node, began: Instant, link_connections: usize) -> Reading {
    let (metrics, linking) = (node.broker().metrics(), node.linking());
    let names: Vec<Arc<str>> =
        node.get(|state| state.links().list().map(|link| link.name.clone()).collect());
    let link = |name: Arc<str>| {
        let (_, status, buffer) = linking.status(&name)?;
        let counts =
            [&status.matched, &status.inbound.received].map(|one| one.load(Ordering::Relaxed));
        if counts == [0, 0] && buffer.messages == 0 {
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
        };
        Some((name, reading))
    };
    Reading {
        unix_ms: now_ms(),
        uptime: began.elapsed(),
        // Links deliver by PUBLISH too.
        published: metrics.publishes_received.get().saturating_sub(metrics.publishes_control.get()),
        clients: usize::try_from(metrics.clients.get())
            .unwrap_or(0)
            .saturating_sub(link_connections),
        links: names.into_iter().filter_map(link).collect(),
    }
}
