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
