//! Polls the status of both clusters through their APIs, as a dashboard would.

use std::sync::mpsc::Sender;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use spanmq_cli::LinkSummary;

use crate::layout::{Layout, NAMES, NODES, NodeIndex};
use crate::model::{ClusterView, Event};
use crate::rest::Rest;

const PERIOD: Duration = Duration::from_millis(500);

/// Starts one polling thread per cluster. The threads end when the receiver is dropped.
pub(crate) fn start(layout: &Layout, sender: &Sender<Event>) -> anyhow::Result<()> {
    for cluster in 0..NAMES.len() {
        let (rest, sender) = (Rest::new(layout, NodeIndex { cluster, node: 0 }), sender.clone());
        let thread = std::thread::Builder::new().name("demo-observer".into());
        let watch = move || {
            loop {
                // Send no update if the request fails, so that the last status stays on display.
                let view = fetch_view(&rest, cluster);
                if view.is_ok_and(|view| sender.send(Event::Seen(cluster, view)).is_err()) {
                    return;
                }
                std::thread::sleep(PERIOD);
            }
        };
        thread.spawn(watch).context("cannot start a thread")?;
    }
    Ok(())
}

fn fetch_view(rest: &Rest, cluster: usize) -> anyhow::Result<ClusterView> {
    let nodes = rest.get("/nodes")?;
    let link = rest.get(&format!("/cluster/links/{}", NAMES[1 - cluster]))?;
    Ok(view(&nodes, &link))
}

fn view(nodes: &Value, link: &Value) -> ClusterView {
    let mut view = ClusterView {
        link: LinkSummary::of(link).status.to_owned(),
        routes: link["routes"].as_u64().unwrap_or(0),
        ..ClusterView::default()
    };
    for node in nodes.as_array().into_iter().flatten() {
        let number = node["node"].as_str().and_then(|name| name.strip_prefix('n'));
        let number = number.and_then(|name| name.split('@').next()?.parse::<usize>().ok());
        let Some(place) = number.and_then(|n| n.checked_sub(1)).filter(|n| *n < NODES) else {
            continue;
        };
        view.memory[place] = node["memory_used"].as_u64();
        if node["role"] == "leader" {
            view.leader = Some(place);
        }
    }
    view
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn cluster_view_is_built_from_api_responses() {
        let nodes = json!([
            {"node": "n2@127.0.0.1", "role": "leader", "memory_used": 7},
            {"node": "n1@127.0.0.1", "role": "follower"},
            {"node": "other@127.0.0.1", "role": "leader"},
        ]);
        let link = json!({"status": "running", "routes": 3});
        let seen = view(&nodes, &link);
        assert_eq!((seen.leader, seen.memory), (Some(1), [None, Some(7), None]));
        assert_eq!((seen.link.as_str(), seen.routes), ("running", 3));
    }
}
