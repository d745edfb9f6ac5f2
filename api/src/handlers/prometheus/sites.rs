//! Metrics of a hub's sites, from their reports. A node exports the sites whose sessions it has, while
//! they are connected.

use spanmq_linking::ReportedState;

use super::text::{Kind, Text};
use crate::ports::Node;

pub(super) fn write(text: &mut Text, node: &dyn Node) {
    for (site, ReportedState { backlog, health, .. }) in node.linking().connected_sites() {
        let label = [("site", site.as_str())];
        let mut gauge = |name: &str, help: &str, value: u64| {
            text.add(Kind::Gauge, &format!("site_{name}"), help, &label, value as f64);
        };
        gauge("backlog_messages", "Messages that wait at a connected site.", backlog.messages);
        gauge("backlog_bytes", "Bytes that wait at a connected site.", backlog.bytes);
        let Some(health) = health else { continue };
        gauge(
            "alarms",
            "Kinds of alarms that are active at a connected site.",
            health.alarms.len() as u64,
        );
        let help =
            "Messages for the hub that a connected site has given up since its nodes started.";
        gauge("dropped_messages", help, health.dropped);
        if let Some((used, limit)) = health.volume {
            gauge(
                "volume_used_bytes",
                "Bytes of its volume cap that a connected site has used.",
                used,
            );
            gauge("volume_limit_bytes", "The volume cap of a connected site.", limit);
        }
        let labels = [label[0], ("version", &health.version)];
        text.add(
            Kind::Gauge,
            "site_info",
            "The version of a connected site; always 1.",
            &labels,
            1.0,
        );
    }
}
