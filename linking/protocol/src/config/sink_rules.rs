//! Applies sink-specific defaults and restrictions to the settings that all links share.

use super::fields::Fields;
use super::{LinkConfig, Receiver, ReplayRate, RetainedMode, ServerName, ValidationError};

/// Sets the sink-specific defaults, and refuses settings that a sink does not support.
pub(super) fn apply(fields: &mut Fields<'_, '_>, link: &mut LinkConfig) {
    let Some(sink) = link.sink.clone() else { return };
    let meaningless = [
        ("topics", !link.topics.is_empty()),
        ("local_prefix", !link.prefixes.local.is_empty()),
        ("remote_prefix", !link.prefixes.remote.is_empty()),
        ("retained", link.retained == RetainedMode::Sync),
        ("transit", link.transit),
        ("allow_trace", link.allow_trace),
        ("inbound", !link.inbound.is_empty()),
        ("compression", link.compression != Default::default()),
    ];
    for (name, _) in meaningless.into_iter().filter(|(_, is_set)| *is_set) {
        let advice = format!(
            "Remove {name}: it is only for links to MQTT brokers. This link's topic filters belong in the send setting."
        );
        fields.fail(name, ValidationError::advised("requires_other_protocol", &advice));
    }
    // A link that becomes a sink still has the default of the other protocols.
    link.retained = RetainedMode::Off;
    // By default, let a sink send its buffered messages without a rate limit, because waiting for
    // the receiver's responses already paces it.
    if link.buffer.replay_rate == ReplayRate::Measured {
        link.buffer.replay_rate = ReplayRate::Infinity;
    }
    let (name, advice) = match &sink.receiver {
        _ if link.username.is_some() != link.password.is_some() => {
            ("password", "Give both username and password, or neither.")
        }
        Receiver::Http(http) if link.ssl.enable && !http.is_https() => {
            ("ssl", "Begin the URL with https://, or set ssl.enable = false.")
        }
        Receiver::Http(http) => return link.ssl.enable = http.is_https(),
        Receiver::Kafka(_)
            if link.ssl.enable && link.ssl.server_name_indication == ServerName::Disable =>
        {
            (
                "ssl",
                "A Kafka link always verifies the server name. Remove ssl.server_name_indication, or set it to a name in the brokers' certificates.",
            )
        }
        Receiver::Kafka(_) => return,
    };
    fields.fail(name, ValidationError::advised("conflicting_settings", advice));
}
