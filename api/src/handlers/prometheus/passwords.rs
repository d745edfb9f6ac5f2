//! Metrics of password checks for MQTT clients.

use super::text::{Kind, Text};
use crate::ports::PasswordsView;

pub(super) fn write(text: &mut Text, view: &PasswordsView) {
    let PasswordsView { right, wrong, remembered, refused, waiting, cached } = *view;
    let results =
        [("right", right), ("wrong", wrong), ("remembered", remembered), ("refused", refused)];
    for (result, count) in results {
        let help = "Password checks of MQTT clients: right, wrong, remembered from an earlier check, \
                    or refused because the queue was full.";
        let labels = [("result", result)];
        text.add(Kind::Counter, "password_checks_total", help, &labels, count as f64);
    }
    let help = "Password checks that are queued.";
    text.add(Kind::Gauge, "password_checks_waiting", help, &[], waiting as f64);
    let help = "Correct passwords that this node or another member has verified, and that are \
                cached in memory. At 400,000, each new one replaces the oldest.";
    text.add(Kind::Gauge, "passwords_cached", help, &[], cached as f64);
}
