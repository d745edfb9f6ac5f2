//! Checks of the passwords of MQTT clients.

use super::text::{Kind, Text};
use crate::ports::PasswordsView;

pub(super) fn write(text: &mut Text, view: &PasswordsView) {
    let PasswordsView { right, wrong, remembered, refused, waiting } = *view;
    let results =
        [("right", right), ("wrong", wrong), ("remembered", remembered), ("refused", refused)];
    for (result, count) in results {
        let help = "Passwords of MQTT clients: checked and right or wrong, known from an earlier check, \
                    or not checked as too many waited.";
        let labels = [("result", result)];
        text.add(Kind::Counter, "password_checks_total", help, &labels, count as f64);
    }
    let help = "Passwords that wait for their check.";
    text.add(Kind::Gauge, "password_checks_waiting", help, &[], waiting as f64);
}
