//! The control topics of a link (W-1), as they are written. The broker reads them.

/// Everything below this prefix belongs to links; no local subscriber ever sees route or msg.
pub const PREFIX: &str = "$LINK/cluster/";

/// Where the cluster `local` publishes its route operations.
pub fn route(local: &str) -> String {
    format!("{PREFIX}route/{local}")
}

/// Where the cluster `local` publishes the messages it forwards.
pub fn message(local: &str) -> String {
    format!("{PREFIX}msg/{local}")
}

/// Where the actor of the cluster `local` waits for answers.
pub fn response(local: &str, actor: &str) -> String {
    format!("{PREFIX}resp/{local}/{actor}")
}

/// Where a site reports to its hub.
pub fn site_report(site: &str) -> String {
    format!("{PREFIX}site/{site}")
}

/// Where a hub tells a site what it wants.
pub fn site_demand(site: &str) -> String {
    format!("{PREFIX}demand/{site}")
}

/// Usernames and client IDs with this prefix are reserved for sites.
pub const LOGIN_PREFIX: &str = "spanmq-site:";

/// The site that a client ID belongs to. A link appends `:…` for its further connections.
pub fn site_of(client_id: &str) -> Option<&str> {
    client_id.strip_prefix(LOGIN_PREFIX)?.split(':').next()
}

/// The topics by which `send` of a sink names client events. They have no subscribers, and what a client
/// publishes there reaches no link.
pub const CLIENT_EVENTS: [&str; 2] = [CLIENT_CONNECTED, CLIENT_DISCONNECTED];
pub const CLIENT_CONNECTED: &str = "$events/client_connected";
pub const CLIENT_DISCONNECTED: &str = "$events/client_disconnected";

/// Of the `$` topics only `$SYS/` crosses a link, and only under a filter that names it (C-8, K5,
/// W-30).
pub fn may_cross(topic: &str) -> bool {
    !topic.starts_with('$') || topic.starts_with("$SYS/")
}

/// A node's numbers and client events stay in their cluster, too.
pub fn may_leave(topic: &str) -> bool {
    may_cross(topic) && !topic.starts_with("$SYS/brokers/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_topics_name_their_kind_and_their_cluster() {
        assert_eq!(route("cl.a"), "$LINK/cluster/route/cl.a");
        assert_eq!(message("cl.a"), "$LINK/cluster/msg/cl.a");
        assert_eq!(response("cl.a", "n1@h"), "$LINK/cluster/resp/cl.a/n1@h");
    }
}
