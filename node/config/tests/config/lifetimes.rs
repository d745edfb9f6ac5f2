//! The lifetimes of sessions and messages, and the warnings about keys that cap each other.

use spanmq_config::OrInfinity;

use crate::common::config;

#[test]
fn lifetime_that_another_key_caps_gets_a_warning() {
    for (text, cap) in [
        ("mqtt.session_expiry_interval = 31d", Some("limits.session_expiry")),
        ("mqtt.session_expiry_interval = infinity", Some("limits.session_expiry")),
        ("mqtt.message_expiry_interval = 2h, limits.message_expiry = 1h", Some("only 1h")),
        ("limits.session_expiry = 90d", Some("limits.message_expiry")),
        ("mqtt.session_expiry_interval = 30d", None),
        ("limits.session_expiry = 1h", None),
        ("limits { session_expiry = 90d, message_expiry = 1d }", None),
    ] {
        let warnings = config(text).warnings.into_iter().map(|it| format!("{it:?}"));
        let found = Vec::from_iter(warnings.filter(|it| it.contains("is above")));
        assert_eq!(found.len(), usize::from(cap.is_some()), "{text}: {found:?}");
        assert!(found.concat().contains(cap.unwrap_or_default()), "{text}: {found:?}");
    }
}

#[test]
fn lifetime_counts_as_written_even_if_it_equals_the_default() {
    let limits = config("limits.session_expiry = 30d").config.limits;
    assert!(limits.session_expiry.is_written && !limits.message_expiry.is_written);
}

#[test]
fn endless_sessions_of_emqx_stay_endless_unless_a_limit_is_written() {
    let text = "mqtt.max_session_expiry_interval = infinity, limits.message_expiry = 1d";
    let limits = config(text).config.limits;
    assert_eq!(limits.session_expiry.time, OrInfinity::Infinity);
    assert_ne!(limits.message_expiry.time, OrInfinity::Infinity);
}
