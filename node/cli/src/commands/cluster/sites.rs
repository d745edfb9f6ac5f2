//! The sites of a hub in `spanmq cluster status`.

use serde_json::Value;

use crate::api::client::Client;
use crate::api::paging::{PagingArgs, fetch};
use crate::terminal::table::{cell, items};

const STATUSES: [&str; 4] = ["connected", "disconnected", "invited", "expired"];
/// Maximum number of sites that get a line; the rest are only counted.
const LINES_MAX: usize = 10;

/// The number of sites in each status, and those that need attention. It is null if the sites
/// cannot be read, as with an API key that lacks the scope.
pub(super) fn fetch_summary(client: &Client) -> Value {
    let all = PagingArgs { limit: 1, all: true };
    let page = fetch(client, "/sites", &[("consistency", Some("local"))], all);
    page.map(|page| summary(items(&page["data"]))).unwrap_or_default()
}

fn summary(sites: &[Value]) -> Value {
    let count = |status: &str| sites.iter().filter(|site| site["status"] == status).count();
    let mut summary: Value = STATUSES.into_iter().map(|status| (status, count(status))).collect();
    summary["attention"] = sites.iter().filter(|site| problem(site).is_some()).cloned().collect();
    summary
}

fn problem(site: &Value) -> Option<String> {
    if site["status"] == "disconnected" {
        let since = site["since"].is_string().then(|| format!(" since {}", cell(&site["since"])));
        return Some(format!("disconnected{}", since.unwrap_or_default()));
    }
    let alarms = Vec::from_iter(items(&site["health"]["alarms"]).iter().map(cell)).join(", ");
    let count = |value: &Value| value.as_u64().filter(|count| *count > 0);
    let awaiting = Vec::from_iter(items(&site["awaits_approval"]).iter().map(cell)).join(", ");
    let parts = [
        (!awaiting.is_empty()).then(|| format!("awaits approval at the site: {awaiting}")),
        (!alarms.is_empty()).then(|| format!("alarms: {alarms}")),
        count(&site["backlog"]["messages"]).map(|it| format!("messages waiting there: {it}")),
        count(&site["health"]["dropped"]).map(|it| format!("dropped since its start: {it}")),
    ];
    Some(Vec::from_iter(parts.into_iter().flatten()).join("; ")).filter(|text| !text.is_empty())
}

/// The lines for a summary; none for a cluster without sites.
pub(super) fn lines(summary: &Value) -> String {
    let count = |status: &str| {
        summary[status].as_u64().filter(|count| *count > 0).map(|it| format!("{it} {status}"))
    };
    let counts = Vec::from_iter(STATUSES.into_iter().filter_map(count)).join(", ");
    if counts.is_empty() {
        return String::new();
    }
    let (mut text, sites) = (format!("Sites: {counts}\n"), items(&summary["attention"]));
    for site in sites.iter().take(LINES_MAX) {
        text += &format!("Site {}: {}\n", cell(&site["name"]), problem(site).unwrap_or_default());
    }
    if sites.len() > LINES_MAX {
        let more = sites.len() - LINES_MAX;
        text +=
            &format!("Further sites that need attention: {more}; see `spanmq link sites --all`\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sites_are_counted_and_those_with_a_problem_are_named() {
        let health = json!({ "alarms": ["disk_filling", "clock_skew"], "dropped": 0 });
        let sites = [
            json!({ "name": "a", "status": "connected", "health": { "alarms": [] } }),
            json!({ "name": "b", "status": "connected", "health": health, "backlog": { "messages": 7 } }),
            json!({ "name": "c", "status": "disconnected", "since": "noon", "health": health }),
            json!({ "name": "d", "status": "invited" }),
        ];
        let expected = "Sites: 2 connected, 1 disconnected, 1 invited\n\
                        Site b: alarms: disk_filling, clock_skew; messages waiting there: 7\n\
                        Site c: disconnected since noon\n";
        assert_eq!(lines(&summary(&sites)), expected);
        assert_eq!([lines(&summary(&[])), lines(&Value::Null)], ["", ""]);
        let many = lines(&summary(&vec![sites[2].clone(); 500]));
        assert!(many.lines().count() == 12 && many.contains("attention: 490"), "{many}");
    }
}
