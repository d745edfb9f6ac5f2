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

/// The way over a link, seen from this cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    In,
    Out,
}

/// The rule for `$` topics on every kind of link (C-8, K5, W-30): only those under `$SYS/` cross, and
/// `$SYS/brokers/` (node statistics and client events) does not leave. `topic` is a name or a filter
/// in this cluster, that is, with the link's local prefix.
#[inline]
pub fn may_cross(topic: &str, direction: Direction) -> bool {
    !topic.starts_with('$')
        || topic.starts_with("$SYS/")
            && (direction == Direction::In || !topic.starts_with("$SYS/brokers/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_the_dollar_topics_only_sys_crosses_and_sys_brokers_only_arrives() {
        let ways = |topic| [Direction::In, Direction::Out].map(|it| may_cross(topic, it));
        assert_eq!(["a/$b", "#", "$SYS/load"].map(ways), [[true; 2]; 3]);
        assert_eq!(["$app/a", "$LINK/x", "$SYSTEM/a"].map(ways), [[false; 2]; 3]);
        assert_eq!(ways("$SYS/brokers/n1/uptime"), [true, false]);
    }

    #[test]
    fn control_topics_contain_their_kind_and_the_cluster_name() {
        assert_eq!(route("cl.a"), "$LINK/cluster/route/cl.a");
        assert_eq!(message("cl.a"), "$LINK/cluster/msg/cl.a");
        assert_eq!(response("cl.a", "n1@h"), "$LINK/cluster/resp/cl.a/n1@h");
    }
}
