//! Warns of a lifetime that is written, but that another key shortens.

use std::time::Duration;

use crate::error::Warning;
use crate::findings::{Findings, Origins};
use crate::model::Config;
use crate::origin::KeyPath;
use crate::types::Lifetime;
use crate::units::show_duration;

const SESSIONS: &str = "limits.session_expiry";
const MESSAGES: &str = "limits.message_expiry";

pub(crate) fn rules(config: &Config, origin: &Origins<'_>, findings: &mut Findings) {
    let (mqtt, limits) = (&config.mqtt, &config.limits);
    let written = |it: Lifetime| it.is_written.then(|| it.time.finite().unwrap_or(Duration::MAX));
    // Messages may well be meant to expire before their sessions, but only a written limit says so.
    let beyond_default =
        written(limits.session_expiry).filter(|_| !limits.message_expiry.is_written);
    for (key, wanted, cap_key, cap, what) in [
        (
            "mqtt.session_expiry_interval",
            written(mqtt.session_expiry_interval),
            SESSIONS,
            limits.session_expiry,
            "sessions",
        ),
        (
            "mqtt.message_expiry_interval",
            mqtt.message_expiry_interval.finite(),
            MESSAGES,
            limits.message_expiry,
            "queued messages",
        ),
        (SESSIONS, beyond_default, MESSAGES, limits.message_expiry, "queued messages"),
    ] {
        let Some(cap) = cap.time.finite().filter(|cap| wanted > Some(*cap)) else { continue };
        let (key, cap) = (KeyPath::of(key), show_duration(cap));
        let message = format!("is above `{cap_key}`, so {what} last only {cap}; raise that too");
        findings.warnings.push(Warning::Advice { origin: origin(&key), key, message });
    }
}
