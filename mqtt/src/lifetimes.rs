//! Exempts sites from the default lifetimes (decision 92).

use std::sync::Arc;

use spanmq_session::{Limits, SessionExpiry};
use spanmq_trace::SITE_PREFIX;

/// Whether this is the client ID of a site's session. Only that site can log in with it. The IDs of its
/// further connections have a suffix, and are not exempt, because there is no limit to their number.
pub(crate) fn is_site(client_id: &str) -> bool {
    client_id.strip_prefix(SITE_PREFIX).is_some_and(|name| !name.contains(':'))
}

/// The expiry of a client's session, given the one that any other client would get.
pub(crate) fn expiry_for(client_id: &str, usual: SessionExpiry, limits: &Limits) -> SessionExpiry {
    if is_site(client_id) { limits.written.of_site(usual) } else { usual }
}

/// The limits of a client's session.
pub(crate) fn limits_for(client_id: &str, usual: &Arc<Limits>) -> Arc<Limits> {
    match is_site(client_id) {
        true => Arc::new(Limits {
            message_expiry_max_s: usual.written.message_s,
            ..Limits::clone(usual)
        }),
        false => usual.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_main_session_of_a_site_is_exempt() {
        let limits = Arc::new(Limits::default());
        for (id, is_exempt) in [("spanmq-site:a", true), ("spanmq-site:a:1", false), ("a", false)] {
            let expiry = expiry_for(id, SessionExpiry::After(5), &limits);
            assert_eq!(expiry == SessionExpiry::Never, is_exempt, "{id}");
            assert_eq!(limits_for(id, &limits).message_expiry_max_s.is_none(), is_exempt, "{id}");
        }
    }
}
