//! Classifies request paths.

/// The prefix of all API paths.
pub(crate) const BASE: &str = "/api/v5";

/// Whether `path` belongs to the web UI, which has all paths outside `/api/`.
pub(crate) fn is_page(path: &str) -> bool {
    !path.starts_with("/api/") && path != BASE
}

/// Paths whose requests first catch up with the leader, so that they never read or change stale
/// records. The link handlers do that themselves.
const LINEARIZABLE: &[&str] = &[
    "/users",
    "/logins",
    "/api_key",
    "/authentication",
    "/authorization/rules",
    "/authorization/sources",
    "/retainer",
    "/mqtt/retainer",
    "/sites",
    "/cluster/invitations",
    "/banned",
];

/// Whether reads of `path` are linearizable by default, that is, without `?consistency=local`.
pub(crate) fn is_linearizable(path: &str) -> bool {
    LINEARIZABLE.iter().any(|start| is_below(path, start))
}

/// Whether `path` is `start` or lies below it. Only whole path segments match.
pub(crate) fn is_below(path: &str, start: &str) -> bool {
    path.strip_prefix(start).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
