//! `/listeners`. It is read-only, because listeners are set in each node's configuration.

use std::collections::BTreeMap;

use actix_web::{HttpResponse, web};
use spanmq_api_model::{Listener, ListenerStatus, NodeListener};

use crate::question::{Question, gather};
use crate::shared::Shared;
use crate::table::{Table, op};

pub(crate) fn endpoints(table: &mut Table) {
    let listing = op("clients", "Lists the MQTT listeners of all nodes, with their limits.");
    table.get("/listeners", listing.list::<Listener>(200), list);
}

async fn list(shared: web::Data<Shared>) -> HttpResponse {
    let (rows, _) =
        gather::<Vec<(String, NodeListener)>>(&*shared.node, &Question::Listeners, None).await;
    let mut by_id = BTreeMap::<_, Vec<_>>::new();
    for (id, listener) in rows.into_iter().flat_map(|(_, listeners)| listeners) {
        by_id.entry(id).or_default().push(listener);
    }
    HttpResponse::Ok().json(Vec::from_iter(by_id.into_iter().map(summed)))
}

fn summed((id, nodes): (String, Vec<NodeListener>)) -> Listener {
    let (kind, name) = id.split_once(':').unwrap_or_default();
    let max: Option<u64> = nodes.iter().map(|it| it.status.max_connections.as_u64()).sum();
    let status = ListenerStatus {
        running: true,
        current_connections: nodes.iter().map(|it| it.status.current_connections).sum(),
        max_connections: max.map_or_else(|| "infinity".into(), Into::into),
    };
    let bind = nodes.first().map(|it| it.bind.clone()).unwrap_or_default();
    Listener {
        kind: kind.to_owned(),
        name: name.to_owned(),
        bind,
        enable: true,
        number: nodes.len(),
        status,
        node_status: nodes,
        id,
    }
}
