//! `spanmq listeners`.

use serde_json::Value;

use crate::Exit;
use crate::api::client::Client;
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::table::{cell, cells, items, table};

/// Lists the MQTT listeners of all nodes, with their rate limits and revocation lists.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq listeners
  spanmq listeners -o json")]
pub(crate) struct ListenersArgs {
    #[command(flatten)]
    remote: RemoteArgs,
}

pub(crate) fn run_listeners(ListenersArgs { remote }: &ListenersArgs) -> Result<Exit, Failure> {
    let listeners = Client::new(remote)?.get("/listeners")?;
    if remote.output != Format::Table {
        return Ok(out::document(&listeners, remote.output));
    }
    let rows = items(&listeners)
        .iter()
        .flat_map(|listener| items(&listener["node_status"]).iter().map(|on| row(listener, on)));
    Ok(table(&["LISTENER", "NODE", "BIND", "CONNECTIONS", "LIMITS", "REVOKED"], rows))
}

fn row(listener: &Value, on_node: &Value) -> Vec<String> {
    let limits = on_node["limits"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, rate)| format!("{key} {}", cell(rate)));
    let limits = Vec::from_iter(limits).join(", ");
    let mut row = vec![cell(&listener["id"])];
    row.extend(cells(on_node, &["node", "bind"]));
    row.push(cell(&on_node["status"]["current_connections"]));
    row.push(if limits.is_empty() { "-".to_owned() } else { limits });
    row.push(cell(&on_node["revoked_certificates"]));
    row
}
