//! Builds the control topics of a link (W-1). The broker parses them.

/// The prefix of all link control topics. Local subscribers never receive `route` or `msg` traffic.
pub const PREFIX: &str = "$LINK/cluster/";

/// The topic on which the cluster named `local` publishes its route operations.
pub fn route(local: &str) -> String {
    format!("{PREFIX}route/{local}")
}

/// The topic on which the cluster named `local` publishes forwarded messages.
pub fn message(local: &str) -> String {
    format!("{PREFIX}msg/{local}")
}

/// The topic on which `actor` of the cluster named `local` receives handshake responses.
pub fn response(local: &str, actor: &str) -> String {
    format!("{PREFIX}resp/{local}/{actor}")
}

/// The topic on which a site reports its backlog to its hub.
pub fn site_report(site: &str) -> String {
    format!("{PREFIX}site/{site}")
}

/// The topic on which a hub sends a site the filters that it wants.
pub fn site_demand(site: &str) -> String {
    format!("{PREFIX}demand/{site}")
}

/// The topic on which a hub sends a site control messages.
pub fn site_control(site: &str) -> String {
    format!("{PREFIX}hub/{site}")
}

/// Usernames and client IDs with this prefix are reserved for sites.
pub const LOGIN_PREFIX: &str = "spanmq-site:";

/// The site that a client ID belongs to. A link appends `:…` for its further connections.
pub fn site_of(client_id: &str) -> Option<&str> {
    client_id.strip_prefix(LOGIN_PREFIX)?.split(':').next()
}

/// Pseudo-topics with which a sink's `send` setting selects client events. They have no
/// subscribers, and a client's publish to them reaches no link.
pub const CLIENT_EVENTS: [&str; 2] = [CLIENT_CONNECTED, CLIENT_DISCONNECTED];
pub const CLIENT_CONNECTED: &str = "$events/client_connected";
pub const CLIENT_DISCONNECTED: &str = "$events/client_disconnected";

/// Whether a topic may cross a link. Of the `$` topics only `$SYS/` may, and only if a filter names
/// it explicitly (C-8, K5, W-30).
pub fn may_cross(topic: &str) -> bool {
    !topic.starts_with('$') || topic.starts_with("$SYS/")
}

/// Whether a topic may be sent over a link. `$SYS/brokers/` (node statistics and client events)
/// stays within its cluster.
pub fn may_leave(topic: &str) -> bool {
    may_cross(topic) && !topic.starts_with("$SYS/brokers/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_topics_contain_their_kind_and_the_cluster_name() {
        assert_eq!(route("cl.a"), "$LINK/cluster/route/cl.a");
        assert_eq!(message("cl.a"), "$LINK/cluster/msg/cl.a");
        assert_eq!(response("cl.a", "n1@h"), "$LINK/cluster/resp/cl.a/n1@h");
    }
}
