//! The flags for a link's `region` settings, and the lines that show them with their state.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use serde_json::{Map, Value, json};

use crate::terminal::out::printable;
use crate::terminal::table::{cell, items};

#[derive(Debug, Default, clap::Args)]
pub(crate) struct RegionArgs {
    /// Clients whose ID has this prefix have only one connection in both clusters; '' selects all;
    /// may be repeated
    #[arg(long, value_name = "PREFIX", help_heading = "Regions")]
    region_clients: Vec<String>,
    /// Remove the prefixes of --region-clients
    #[arg(long, conflicts_with = "region_clients", help_heading = "Regions")]
    no_region_clients: bool,
    /// Name of the cluster whose MQTT users, access rules and bans the other copies; the same name
    /// on both sides
    #[arg(long, value_name = "CLUSTER", value_parser = NonEmptyStringValueParser::new(), help_heading = "Regions")]
    logins_from: Option<String>,
    /// Stop copying logins; the copies stay, and can then be changed
    #[arg(long, conflicts_with = "logins_from", help_heading = "Regions")]
    no_logins_from: bool,
}

impl RegionArgs {
    /// The keys of `region` that the flags change, if any. An empty value removes its key.
    pub(crate) fn settings(&self) -> Option<Value> {
        let mut region = Map::new();
        if self.no_region_clients || !self.region_clients.is_empty() {
            region.insert("clients".to_owned(), json!(self.region_clients));
        }
        if let Some(source) = self.logins_from.as_deref().or(self.no_logins_from.then_some("")) {
            region.insert("logins_from".to_owned(), json!(source));
        }
        (!region.is_empty()).then_some(region.into())
    }
}

/// Describes the clients that these prefixes select.
pub(crate) fn selected<'a>(prefixes: impl Iterator<Item = &'a str>) -> String {
    let one = |prefix: &str| {
        if prefix.is_empty() { "all".to_owned() } else { printable(&format!("{prefix}…")) }
    };
    Vec::from_iter(prefixes.map(one)).join(" ")
}

/// The lines of `link show` about `region`.
pub(crate) fn lines(link: &Value) -> String {
    let Some(region) = link.get("region") else { return String::new() };
    let (status, logins) = (&link["region_status"], &link["region_status"]["logins"]);
    let mut lines = match ["state", "lag_ms", "pending"].map(|field| cell(&status[field])) {
        _ if link["enable"] == false => "  region    disabled\n".to_owned(),
        _ if status.is_null() => "  region    no report from the leader yet\n".to_owned(),
        [state, lag, pending] => {
            format!("  region    {state}, lag: {lag} ms, pending: {pending}\n")
        }
    };
    if let Some(prefixes) = region.get("clients") {
        let clients = selected(items(prefixes).iter().filter_map(Value::as_str));
        lines += &format!("  clients   {clients}\n");
    }
    if let Some(source) = region.get("logins_from") {
        lines += &format!("  logins    from {}{}\n", cell(source), copies(logins));
    }
    let names = Vec::from_iter(items(&logins["conflict_names"]).iter().map(cell));
    if let Some(count) = logins["conflicts"].as_u64().filter(|count| *count > 0) {
        let more = if count > names.len() as u64 { ", …" } else { "" };
        lines += &format!("  conflicts {count}: {}{more}\n", names.join(", "));
    }
    lines
}

fn copies(logins: &Value) -> String {
    let Some(count) = logins.get("copies") else { return String::new() };
    match logins["compared_ago_ms"].as_u64().map(|ms| Duration::from_secs(ms / 1_000)) {
        Some(ago) => format!(", copies: {count}, compared {} ago", humantime::format_duration(ago)),
        None => format!(", copies: {count}, not compared yet"),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use spanmq_link_protocol::config::{ParseContext, Reveal, edit, parse_create};

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        region: RegionArgs,
    }

    fn edited(flags: &[&str]) -> Value {
        let flags = Flags::parse_from([&["edit"], flags].concat());
        let mut link = json!({
            "name": "eu", "server": "localhost", "topics": ["#"], "inbound": { "username": "eu" },
            "region": { "clients": ["a"], "logins_from": "us" },
        });
        edit(&mut link, &json!({ "region": flags.region.settings() }));
        let link = parse_create(&link, ParseContext { local_cluster: "us" }).unwrap();
        link.to_json(Reveal::Stored)["region"].take()
    }

    #[test]
    fn each_flag_changes_only_its_own_key() {
        assert_eq!(RegionArgs::default().settings(), None);
        let all = edited(&["--region-clients", "", "--region-clients", "b"]);
        assert_eq!(all, json!({ "clients": ["", "b"], "logins_from": "us" }));
        assert_eq!(
            edited(&["--logins-from", "eu"]),
            json!({ "clients": ["a"], "logins_from": "eu" })
        );
        assert_eq!(edited(&["--no-region-clients"]), json!({ "logins_from": "us" }));
        assert_eq!(edited(&["--no-logins-from"]), json!({ "clients": ["a"] }));
        assert_eq!(edited(&["--no-logins-from", "--no-region-clients"]), Value::Null);
    }

    #[test]
    fn lines_give_the_state_the_lag_the_copies_and_the_conflicts() {
        assert_eq!(lines(&json!({})), "");
        let logins = json!({
            "copies": 7, "compared_ago_ms": 12_345, "conflicts": 2, "conflict_names": ["user ann"],
        });
        let link = json!({
            "region": { "clients": ["truck-"], "logins_from": "us" },
            "region_status": { "state": "active", "lag_ms": 3, "pending": 0, "logins": logins },
        });
        let expected = [
            "  region    active, lag: 3 ms, pending: 0",
            "  clients   truck-…",
            "  logins    from us, copies: 7, compared 12s ago",
            "  conflicts 2: user ann, …",
        ];
        assert_eq!(Vec::from_iter(lines(&link).lines()), expected);
    }
}
