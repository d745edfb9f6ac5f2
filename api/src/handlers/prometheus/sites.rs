//! Metrics of a hub's sites. Every node exports which sites are connected. The other metrics come from
//! reports: a node exports those of the sites whose sessions it has, while they are connected.

use std::collections::BTreeSet;

use spanmq_linking::ReportedState;
use spanmq_sites::{Site, login_name};
use spanmq_state::{AlarmKind, State};

use super::text::{Kind, Text};
use crate::ports::Node;

pub(super) fn write(text: &mut Text, node: &dyn Node) {
    presence(text, &node.get(State::clone));
    for (site, ReportedState { backlog, health, .. }) in node.linking().connected_sites() {
        let label = [("site", site.as_str())];
        let mut gauge = |name: &str, help: &str, value: u64| {
            text.add(Kind::Gauge, &format!("site_{name}"), help, &label, value as f64);
        };
        gauge("backlog_messages", "Messages that wait at a connected site.", backlog.messages);
        gauge("backlog_bytes", "Bytes that wait at a connected site.", backlog.bytes);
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
        alarms(text, &site, &health.alarms);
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

fn presence(text: &mut Text, state: &State) {
    for name in Site::names(state) {
        let session = state.sessions().get(&login_name(name));
        let is_connected = session.is_some_and(|it| it.detached_at_ms.is_none());
        if is_connected || Site::find(state, name).is_some_and(|it| it.accepted_ms.is_some()) {
            let help = "1 while a site that has accepted its invitation is connected; the same on all nodes.";
            let value = f64::from(u8::from(is_connected));
            text.add(Kind::Gauge, "site_connected", help, &[("site", name)], value);
        }
    }
}

/// Kinds that this version does not know count as `other`, so that a site cannot add label values.
fn alarms(text: &mut Text, site: &str, alarms: &[String]) {
    let known = |name: &String| {
        AlarmKind::ALL
            .iter()
            .map(|kind| kind.name())
            .find(|it| *it == name.as_str())
            .unwrap_or("other")
    };
    for alarm in BTreeSet::from_iter(alarms.iter().map(known)) {
        let help = "1 for each kind of alarm that is active at a connected site.";
        text.add(Kind::Gauge, "site_alarm_active", help, &[("site", site), ("alarm", alarm)], 1.0);
    }
}
