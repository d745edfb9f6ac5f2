//! Tells the operator how many buffered messages a command discards or keeps.

use serde_json::Value;

use crate::api::client::{Client, segment};
use crate::terminal::out::{self, printable};
use crate::terminal::table::{cell, items};

/// Says how many messages deleting `link` discards. Prints nothing if the link does not exist.
pub(super) fn announce_discard(client: &Client, link: &str) {
    if let Some(backlog) = backlog(client, link) {
        out::notice(format!("deleting link {} discards {backlog}", printable(link)));
    }
}

/// Says how many messages the disabled `link` keeps.
pub(super) fn announce_kept(client: &Client, link: &str) {
    if let Some(backlog) = backlog(client, link) {
        out::notice(format!("link {} keeps {backlog} until it is enabled", printable(link)));
    }
}

fn backlog(client: &Client, link: &str) -> Option<String> {
    described(&client.get(&format!("/cluster/links/link/{}/metrics", segment(link))).ok()?)
}

fn described(report: &Value) -> Option<String> {
    let count = report["metrics"]["buffer"]["messages"].as_u64()?;
    let silent = items(&report["node_metrics"]).iter().filter(|it| it["reason"].is_object());
    let silent = Vec::from_iter(silent.map(|it| cell(&it["node"]))).join(", ");
    let rest = match silent.is_empty() {
        true => String::new(),
        false => format!(" (and those on {silent}, from which there is no answer)"),
    };
    Some(format!("{count} buffered message{}{rest}", if count == 1 { "" } else { "s" }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn count_names_the_nodes_that_it_lacks() {
        let nodes = json!([{ "node": "n1" }, { "node": "n2", "reason": { "code": "x" } }]);
        let report = json!({ "metrics": { "buffer": { "messages": 1 } }, "node_metrics": nodes });
        let expected = "1 buffered message (and those on n2, from which there is no answer)";
        assert_eq!(described(&report).as_deref(), Some(expected));
    }
}
