//! Classes of request paths.

/// Under which everything is.
pub(crate) const BASE: &str = "/api/v5";

/// Whether a path is the web UI's: everything outside of `/api/`.
pub(crate) fn is_page(path: &str) -> bool {
    !path.starts_with("/api/") && path != BASE
}

/// Records that this node must not show or change as they were a moment ago. Links see to it themselves.
const FOLLOWED: &[&str] = &[
    "/users",
    "/api_key",
    "/authentication",
    "/authorization/rules",
    "/retainer",
    "/mqtt/retainer",
    "/sites",
    "/banned",
];

/// Whether a read there is linearizable unless the caller says `?consistency=local`.
pub(crate) fn is_followed(path: &str) -> bool {
    FOLLOWED.iter().any(|start| is_below(path, start))
}

/// `start` itself or something under it, and not a longer word.
pub(crate) fn is_below(path: &str, start: &str) -> bool {
    path.strip_prefix(start).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
