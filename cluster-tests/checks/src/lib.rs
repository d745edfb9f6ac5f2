//! The checks of state, order and honesty. The chaos suite and the simulation each record what their
//! clients saw, apply these checks to it, and decide which [`Exemption`] their faults allow.
//!
//! It shares no code with the broker.

pub mod honesty;
pub mod order;
mod promise;
pub mod state;

pub use promise::{Exemption, Promise, Symptom, Violation};

/// Whether `filter` matches `topic` (MQTT 5.0 §4.7). Deliberately independent of the broker's code.
#[must_use]
pub fn matches(filter: &str, topic: &str) -> bool {
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    let (mut filter, mut topic) = (filter.split('/'), topic.split('/'));
    loop {
        match (filter.next(), topic.next()) {
            (Some("#"), _) | (None, None) => return true,
            (Some("+"), Some(_)) => {}
            (Some(wanted), Some(level)) if wanted == level => {}
            _ => return false,
        }
    }
}
