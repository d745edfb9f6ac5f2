//! Summarises a link's status for display, using only the nodes that respond.
//!
//! The `status` field of the REST API follows EMQX and is `inconsistent` whenever a node is down
//! . The web UI implements the same rules as this module in `dashboard/src/model/status.ts`.

use serde_json::Value;

const UNREACHABLE: &str = "node_unreachable";

/// The overall status of a link, with its cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkSummary<'a> {
    /// `running`, `stalled`, `connecting`, `waiting`, `disconnected` or `stopped`; `inconsistent`
    /// if the responding nodes disagree. Pausing a link does not change its status.
    pub status: &'a str,
    /// The cause of the status, taken from the first responding node that reports one.
    pub reason: Option<&'a Value>,
}

impl<'a> LinkSummary<'a> {
    /// Summarises a link's JSON object, as the REST API (in EMQX's format or SpanMQ's) or the event
    /// stream returns it.
    #[must_use]
    pub fn of(link: &'a Value) -> Self {
        let nodes = link["node_status"].as_array().into_iter().flatten();
        let mut responding =
            Vec::from_iter(nodes.filter(|node| Self::code(&node["reason"]) != Some(UNREACHABLE)));
        if responding.is_empty() {
            responding.push(link);
        }
        let words = responding.iter().map(|node| Self::of_node(node));
        let status = words.reduce(|all, word| match (all, word) {
            _ if all == word => all,
            // Report a mix of running and stalled nodes as stalled, not inconsistent, because only
            // nodes with buffered messages can stall.
            ("running", "stalled") | ("stalled", "running") => "stalled",
            _ => "inconsistent",
        });
        Self {
            status: status.unwrap_or_default(),
            reason: responding.into_iter().map(|node| &node["reason"]).find(|it| !it.is_null()),
        }
    }

    /// The display status of one row of `node_status`; `unreachable` if the node does not respond.
    #[must_use]
    pub fn of_node(node: &Value) -> &str {
        let status = match (node["status"].as_str(), node["replication_status"].as_str()) {
            (Some("connected"), None | Some("online")) => "running",
            (Some("connected"), Some("connecting" | "handshaking" | "bootstrapping")) => {
                "connecting"
            }
            (Some("connected") | None, _) => "disconnected",
            (Some(status), _) => status,
        };
        match (status, Self::code(&node["reason"])) {
            (_, Some(UNREACHABLE)) => "unreachable",
            (_, Some("disabled")) => "stopped",
            ("running", Some("backlog_stalled")) => "stalled",
            ("connecting" | "disconnected", Some("unknown_cluster")) => "waiting",
            ("connecting", None | Some("starting" | "sync_overflow" | "paused")) => "connecting",
            // Show a link that is retrying after a failure as disconnected, not as connecting.
            ("connecting", _) => "disconnected",
            _ => status,
        }
    }

    /// The machine-readable code in a link's `reason` field, which is an object in REST responses
    /// and a bare string in the event stream.
    #[must_use]
    pub fn code(reason: &Value) -> Option<&str> {
        reason.as_str().or(reason["code"].as_str())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(status: &str, replication: &str, code: Option<&str>) -> Value {
        let reason = code.map(|code| json!({ "code": code }));
        json!({ "node": "n", "status": status, "replication_status": replication, "reason": reason })
    }

    fn link(nodes: &[&Value]) -> Value {
        json!({ "status": "inconsistent", "reason": nodes[0]["reason"], "node_status": nodes })
    }

    #[test]
    fn emqx_and_spanmq_status_values_give_the_same_display_status() {
        for (emqx, guide, replication, code, word) in [
            ("connected", "running", "online", None, "running"),
            ("connected", "running", "online", Some("paused"), "running"),
            ("connected", "stalled", "online", Some("backlog_stalled"), "stalled"),
            ("connected", "connecting", "bootstrapping", None, "connecting"),
            ("connected", "disconnected", "rejected", Some("acl_denied"), "disconnected"),
            ("connected", "disconnected", "rejected", Some("unknown_cluster"), "waiting"),
            ("connecting", "connecting", "connecting", Some("starting"), "connecting"),
            ("connecting", "connecting", "connecting", Some("connect_timeout"), "disconnected"),
            ("disconnected", "stopped", "disabled", Some("disabled"), "stopped"),
        ] {
            for status in [emqx, guide] {
                assert_eq!(
                    LinkSummary::of_node(&node(status, replication, code)),
                    word,
                    "{code:?}"
                );
            }
        }
    }

    #[test]
    fn unreachable_node_changes_neither_status_nor_reason_of_the_link_summary() {
        let offline = node("inconsistent", "inconsistent", Some(UNREACHABLE));
        let working = link(&[&offline, &node("running", "online", None)]);
        let expected = LinkSummary { status: "running", reason: None };
        assert_eq!(LinkSummary::of(&working), expected);
        let down = link(&[&offline, &node("disconnected", "disconnected", Some("banned"))]);
        let summary = LinkSummary::of(&down);
        assert_eq!(summary.status, "disconnected");
        assert_eq!(summary.reason.and_then(LinkSummary::code), Some("banned"));
    }

    #[test]
    fn differing_node_statuses_are_inconsistent_except_running_with_stalled() {
        let running = node("running", "online", None);
        let stalled = node("stalled", "online", Some("backlog_stalled"));
        let down = node("disconnected", "online", None);
        assert_eq!(LinkSummary::of(&link(&[&running, &stalled, &running])).status, "stalled");
        assert_eq!(LinkSummary::of(&link(&[&running, &down, &stalled])).status, "inconsistent");
    }
}
