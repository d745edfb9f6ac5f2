//! The subscriptions that a link's session may have at the remote, as a replicated setting.

use std::sync::Arc;
use std::time::Duration;

use spanmq_link_protocol::mqtt::Filters;
use spanmq_state::Command;
use spanmq_state::command::ClusterCommand;

use crate::client::ordinary;
use crate::place::Place;

const RETRY_PAUSE: Duration = Duration::from_millis(250);

fn key(place: &Place) -> String {
    format!("links.subscribed/{}/{}", place.link.name, place.link.clientid)
}

pub(super) fn read(place: &Place) -> Filters {
    let stored =
        place.common.ports.cluster.get(|state| state.cluster().setting(&key(place)).cloned());
    stored.and_then(|stored| serde_json::from_str(&stored.value).ok()).unwrap_or_default()
}

async fn store(place: &Place, filters: &Filters) -> bool {
    let value = (!filters.is_empty()).then(|| serde_json::json!(filters).to_string().into());
    let put = ClusterCommand::PutSetting { key: key(place).into(), value };
    place.common.ports.learnt.propose(vec![Command::Cluster(put)]).await.is_ok()
}

/// Tries for as long as this node is the runner.
pub(super) async fn write(place: Arc<Place>, filters: Filters) -> Filters {
    while !store(&place, &filters).await {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    filters
}

/// One attempt. If it fails, the record stays for a link that comes back under this name.
pub(super) async fn end_session(place: Arc<Place>) {
    let is_back = || {
        let now =
            place.common.registry.get(&place.link.name).map(|it| it.entry.read().config.clone());
        now.is_some_and(|now| {
            now.enable && now.mqtt.is_some() && now.clientid == place.link.clientid
        })
    };
    let back = async {
        while !is_back() {
            tokio::time::sleep(super::TICK / 2).await;
        }
    };
    let login = place.login().clean("");
    tokio::select! {
        biased;
        () = back => {}
        opened = ordinary::open(&login) => match opened {
            Ok(opened) => {
                store(&place, &Filters::new()).await;
                opened.connection.disconnect().await;
            }
            Err(failed) => {
                let (link, reason) = (&place.link.name, failed.reason);
                tracing::info!(link, %reason, "the link's session stays at the remote until it expires");
            }
        },
    }
}
