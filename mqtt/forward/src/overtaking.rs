//! Keeps messages from overtaking one that was refused for lack of disk space.
//!
//! A sender learns of a refusal only after a round trip. If the disk has space again meanwhile, the
//! messages in flight would be stored before the repeat of the refused one. The receiver therefore
//! refuses them as busy, which makes the sender pause and resend all of them in order.
//!
//! The receiver itself can learn of a refusal late, because the outcomes of a batch are reported
//! together, and one of them may wait for a mirror. A message that was delivered while the disk was
//! full therefore holds back later messages until its outcome is known.
//!
//! A home still counts as full for a moment after its sessions have begun to accept messages again. A
//! full home therefore defers too, but only the QoS 1 and 2 messages of a publisher whose earlier message
//! was refused as busy. The others must keep reaching the sessions that can take them.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use rangemap::RangeMap;
use spanmq_queue::{BUSY, NO_SPACE, Outcome};

use crate::frame::{Item, RangeOutcome};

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
    /// The QoS 1 and 2 messages that were delivered while the disk was full and have no outcome yet.
    /// The values are their lanes. Bounded by the sender's queue (`Limits::items_max`).
    in_doubt: RangeMap<u64, u64>,
    /// The lanes with a message that was refused as busy since the last resend. Bounded in the same way,
    /// because the sender keeps those messages.
    busy_lanes: HashSet<u64>,
}

impl Overtaking {
    /// Notes the items that are about to be delivered to the sessions.
    pub(crate) fn delivering(&mut self, items: &[Item]) {
        if self.is_full {
            let ordered = items.iter().filter(|item| item.plain && item.acknowledged);
            let lanes = ordered.map(|item| (item.sequences(), item.lane));
            self.in_doubt.extend(lanes.filter(|(sequences, _)| !sequences.is_empty()));
        }
    }

    /// Notes the answer of the sessions to a range of messages.
    pub(crate) fn answered(&mut self, now: Instant, (sequences, outcome): RangeOutcome) {
        let was_in_doubt = !sequences.is_empty() && self.in_doubt.overlaps(&sequences);
        if was_in_doubt {
            if outcome == Outcome::Refused(BUSY) {
                self.busy_lanes.extend(self.in_doubt.overlapping(&sequences).map(|it| *it.1));
            }
            self.in_doubt.remove(sequences);
        }
        if outcome == Outcome::Refused(NO_SPACE)
            || (self.is_full || was_in_doubt) && outcome == Outcome::Refused(BUSY)
        {
            self.until = Some(now + ROUND_TRIP_MAX);
        }
    }

    /// Notes the arrival of any item.
    pub(crate) fn arrived(&mut self, item: &Item) {
        if item.sequence < std::mem::replace(&mut self.previous_end, item.sequences().end) {
            self.until = None;
            self.busy_lanes.clear();
        }
    }

    /// Whether an item must be refused instead of being delivered now.
    pub(crate) fn defers(&mut self, now: Instant, item: &Item) -> bool {
        let follows_refusal = self.until.is_some_and(|until| now < until);
        let may_overtake = if self.is_full {
            follows_refusal && item.acknowledged && self.busy_lanes.contains(&item.lane)
        } else {
            let oldest = self.in_doubt.first_range_value();
            follows_refusal || oldest.is_some_and(|(oldest, _)| oldest.start < item.sequence)
        };
        let is_deferred = may_overtake && item.plain;
        if is_deferred {
            self.busy_lanes.insert(item.lane);
            self.until = Some(now + PAUSED_AFTER);
        }
        is_deferred
    }
}
