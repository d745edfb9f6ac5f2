//! Keeps messages from overtaking one that was refused for lack of disk space.
//!
//! A sender learns of a refusal only after a round trip. If the disk has space again meanwhile, the
//! messages in flight would be stored before the repeat of the refused one. The receiver therefore
//! refuses them as busy, which makes the sender pause and resend all of them in order.

use std::time::{Duration, Instant};

use spanmq_queue::{BUSY, NO_SPACE, Outcome};

use crate::frame::Item;

/// A sender has learnt of a refusal after this time, or has given up its connection.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(5);
/// A silence this long shows that the sender has paused (`Limits::pause`). It may have nothing to resend.
const PAUSED_AFTER: Duration = Duration::from_millis(400);

#[derive(Debug, Default)]
pub(crate) struct Overtaking {
    /// Whether the sessions lack disk space. They then refuse what they cannot store, and take the rest.
    pub(crate) is_full: bool,
    /// Until when messages may have left before their sender knew of a refusal.
    until: Option<Instant>,
    /// The end of the previous item's sequence numbers. An item below it begins a resend.
    previous_end: u64,
}

impl Overtaking {
    /// Notes the answer of the sessions to a message.
    pub(crate) fn answered(&mut self, now: Instant, outcome: Outcome) {
        if outcome == Outcome::Refused(NO_SPACE)
            || self.is_full && outcome == Outcome::Refused(BUSY)
        {
            self.until = Some(now + ROUND_TRIP_MAX);
        }
    }

    /// Notes the arrival of any item.
    pub(crate) fn arrived(&mut self, item: &Item) {
        if item.sequence < std::mem::replace(&mut self.previous_end, item.sequences().end) {
            self.until = None;
        }
    }

    /// Whether an item must be refused instead of being delivered now.
    pub(crate) fn defers(&mut self, now: Instant, item: &Item) -> bool {
        let is_deferred =
            self.until.is_some_and(|until| now < until) && !self.is_full && item.plain;
        if is_deferred {
            self.until = Some(now + PAUSED_AFTER);
        }
        is_deferred
    }
}
