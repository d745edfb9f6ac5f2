//! Prints links.

use std::cell::LazyCell;

use serde_json::Value;
use spanmq_api_model::LinkSummary;

use super::{budget, ceiling, region, sink};
use crate::Exit;
use crate::api::client::Client;
use crate::api::remote::RemoteArgs;
use crate::terminal::advice::for_link;
use crate::terminal::out;
use crate::terminal::out::{Format, printable};
use crate::terminal::table::table;
use crate::terminal::table::{cell, items};

/// Formats a link warning together with its advice.
pub(crate) fn warned(warning: &Value) -> String {
    let advice = warning["advice"].as_str().map(|advice| format!(" {}", printable(advice)));
    cell(&warning["message"]) + &advice.unwrap_or_default()
}

pub(crate) fn topics(link: &Value) -> String {
    let topics: Vec<_> = items(&link["topics"]).iter().map(cell).collect();
    topics.join(" ")
}

/// The link's status across the reachable nodes, as in the web UI.
pub(crate) fn status(link: &Value) -> String {
    let word = printable(LinkSummary::of(link).status);
    match (link["enable"] == false, link["paused"] == true) {
        (true, _) => "disabled".to_owned(),
        (false, true) => format!("{word}, paused"),
        (false, false) => word,
    }
}

pub(crate) fn list(links: &Value, format: Format) -> Exit {
    if format != Format::Table {
        return out::document(links, format);
    }
    let row = |link: &Value| {
        let reason = LinkSummary::of(link).reason.and_then(LinkSummary::code);
        let reason = printable(reason.unwrap_or_default());
        vec![cell(&link["name"]), status(link), cell(&link["server"]), topics(link), reason]
    };
    table(&["NAME", "STATUS", "SERVER", "TOPICS", "REASON"], items(links).iter().map(row))
}

pub(crate) fn shown(link: &Value, remote: &RemoteArgs) -> Exit {
    if remote.output != Format::Table {
        return out::document(link, remote.output);
    }
    let name = link["name"].as_str().unwrap_or_default();
    let is_from_file = LazyCell::new(|| {
        let cluster = Client::new(remote).and_then(|client| client.get("/cluster"));
        cluster.is_ok_and(|it| it["links_from_file"] == true)
    });
    let remedy = |reason: &Value| {
        let text = |field: &str| reason[field].as_str().unwrap_or_default();
        if text("code") == "edit_needs_approval" {
            return ceiling::command(link, remote);
        }
        let words = for_link(name, text("code"), text("advice"))?;
        // A pause is no setting, so only `link resume` works for a link from the file.
        if text("code") != "paused" && *is_from_file {
            return None;
        }
        Some(remote.command(&words.iter().map(String::as_str).collect::<Vec<_>>()))
    };
    let mut lines = format!(
        "Link {}: {}\n  server    {}\n",
        cell(&link["name"]),
        status(link),
        cell(&link["server"])
    );
    if link.get("http").or(link.get("kafka")).is_none() {
        lines +=
            &format!("  topics    {}\n  client id {}\n", topics(link), cell(&link["clientid"]));
    }
    lines += &optional_lines(link);
    for node in items(&link["node_status"]) {
        lines +=
            &format!("  {:<20} {}", cell(&node["node"]), printable(LinkSummary::of_node(node)));
        if let Some(message) = node["reason"]["message"].as_str() {
            lines += &format!("\n    why:    {}", printable(message));
            if let Some(advice) = node["reason"]["advice"].as_str().filter(|a| !a.is_empty()) {
                lines += &format!("\n    advice: {}", printable(advice));
            }
            if let Some(remedy) = remedy(&node["reason"]) {
                lines += &format!("\n    run:    {remedy}");
            }
        }
        lines += "\n";
    }
    let printed = out::print(lines);
    for warning in items(&link["warnings"]) {
        let remedy = remedy(warning).map(|remedy| format!(" Run `{remedy}`"));
        out::warning(None, warned(warning) + &remedy.unwrap_or_default());
    }
    printed
}

/// Formats the lines that only some links have: uncommon settings, the progress of retained sync,
/// and the session of an MQTT link.
fn optional_lines(link: &Value) -> String {
    let mut lines = String::new();
    for field in [
        "protocol",
        "send",
        "local_prefix",
        "remote_prefix",
        "retained",
        "transit",
        "allow_trace",
        "compression",
    ] {
        let text = match &link[field] {
            Value::Null => continue,
            Value::Array(filters) if filters.is_empty() => "(nothing)".to_owned(),
            Value::Array(filters) => filters.iter().map(cell).collect::<Vec<_>>().join(" "),
            value => cell(value),
        };
        lines += &format!("  {:<9} {text}\n", field.replace('_', " "));
    }
    if link["mqtt"]["on_demand"] == true {
        lines += "  sends     only messages that have subscribers at the hub\n";
    }
    lines += &ceiling::lines(link);
    lines += &(sink::setting_lines(link) + &budget::setting_lines(link));
    if let Some(sync) = link.get("retained_sync") {
        let [state, received, repaired] =
            ["state", "received", "repaired"].map(|field| cell(&sync[field]));
        // A comparison does not show whether the remote has this cluster's latest values.
        let scope = if state == "complete" { " (in the last comparison)" } else { "" };
        lines +=
            &format!("  sync      {state}, received: {received}, repaired: {repaired}{scope}\n");
    }
    lines += &region::lines(link);
    if let Some(session) = link.get("session") {
        let [version, node, count] =
            ["version", "node", "subscriptions"].map(|field| cell(&session[field]));
        lines += &format!("  session   MQTT {version} from {node}, subscriptions: {count}\n");
    }
    lines
}

pub(crate) fn explained(answer: &Value, format: Format) -> Exit {
    if format != Format::Table {
        return out::document(answer, format);
    }
    let mut lines = format!("Topic {}\n", cell(&answer["topic"]));
    let links = items(&answer["links"]).iter().map(|link| ("", link));
    let all =
        Vec::from_iter(links.chain(items(&answer["sites"]).iter().map(|site| ("site ", site))));
    for (kind, link) in &all {
        let word = if link["forwarded"] == true { "forwarded" } else { "not forwarded" };
        lines += &format!("  {kind}{}: {word}: {}\n", cell(&link["name"]), cell(&link["because"]));
        if let Some(incoming) = link.get("incoming") {
            let word = if incoming["received"] == true { "received" } else { "not received" };
            lines += &format!("    {word} from it: {}\n", cell(&incoming["because"]));
        }
        if let Some(class) = link.get("class") {
            lines += &format!("    class:  {}\n", budget::described(class));
        }
        if let Some(status) = link["status"].as_str() {
            lines += &format!("    status: {}\n", printable(status));
        }
        if let Some(message) = link["reason"]["message"].as_str() {
            lines += &format!("    why:    {}\n", printable(message));
        }
    }
    if all.is_empty() {
        lines += "  no links are configured\n";
    }
    out::print(lines)
}
