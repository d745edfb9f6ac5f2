//! Passes the topics that a stopping node has not finished checking to another node.

use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use spanmq_state::{Millis, Stamp};

use super::{CHECKS, Landed, SentValues, TOPICS_MAX};

/// The connection of a message that another node has sent.
const OF_OTHER_NODE: usize = usize::MAX;

/// A [`Landed`] message in the form in which nodes exchange it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Unchecked {
    pub(crate) topic: Arc<str>,
    stamp: Stamp,
    age: Duration,
    at_ms: Millis,
    checks: usize,
    is_outdated: bool,
    is_refused: bool,
}

impl Unchecked {
    /// Whether only the second check is left, which finds a value that was stored very late.
    pub(crate) fn has_passed_a_check(&self) -> bool {
        self.checks > 0 && !self.is_refused
    }
}

impl SentValues {
    /// Takes the topics with a check to come. Those that most likely need a repeat are first. A message
    /// without an answer counts as arriving now.
    pub(crate) fn hand_over(&mut self, now: Instant) -> Vec<Unchecked> {
        self.has_handed_over = true;
        let mut unanswered = Vec::from_iter(self.sent.drain());
        unanswered.sort_unstable_by_key(|(sequence, _)| *sequence);
        unanswered.into_iter().for_each(|(_, sent)| self.land(now, sent, false));
        let mut all = Vec::from_iter(self.landed.drain().map(|(topic, landed)| Unchecked {
            topic,
            stamp: landed.stamp,
            age: now.saturating_duration_since(landed.at),
            at_ms: landed.at_ms,
            checks: landed.checks,
            is_outdated: landed.is_outdated,
            is_refused: landed.refused_at.is_some(),
        }));
        all.sort_by_key(|it| (!it.is_outdated, it.checks));
        all
    }

    /// Continues the checks of another node, which has handed them over at `now`. Returns false if this one
    /// has handed over its own.
    pub(crate) fn take_over(&mut self, now: Instant, unchecked: Vec<Unchecked>) -> bool {
        if self.has_handed_over {
            return false;
        }
        for it in unchecked {
            let theirs = Landed {
                stamp: it.stamp,
                at: now.checked_sub(it.age).unwrap_or(now),
                at_ms: it.at_ms,
                connection: OF_OTHER_NODE,
                rival: None,
                checks: it.checks.min(CHECKS.len() - 1),
                is_outdated: it.is_outdated,
                refused_at: it.is_refused.then_some(now),
            };
            let has_room = self.landed.len() < TOPICS_MAX || it.is_outdated;
            match self.landed.entry(it.topic) {
                Entry::Occupied(mut ours) => *ours.get_mut() = merged(*ours.get(), theirs),
                Entry::Vacant(place) if has_room => _ = place.insert(theirs),
                Entry::Vacant(_) => {}
            }
        }
        true
    }
}

/// The message that counts as the last of a topic on which two nodes have sent one each.
fn merged(one: Landed, other: Landed) -> Landed {
    let (older, newer) =
        if one.stamp.at_ms <= other.stamp.at_ms { (one, other) } else { (other, one) };
    if newer.stamp.at_ms > older.at_ms && newer.at > older.at {
        // It was written after the remote had acknowledged the older one.
        return newer;
    }
    // The two have taken different paths, so assume that the older one came last.
    Landed {
        at: older.at.max(newer.at),
        at_ms: older.at_ms.max(newer.at_ms),
        checks: older.checks.min(newer.checks),
        refused_at: older.refused_at.or(newer.refused_at),
        ..older
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Arrival, SentValue};
    use super::*;

    fn stamp(at_ms: Millis) -> Stamp {
        Stamp::new(at_ms, None, "c", &at_ms.to_be_bytes())
    }

    /// A node whose write of `at_ms` the remote has acknowledged at `landed_ms`.
    fn node(start: Instant, (at_ms, landed_ms): (Millis, Millis)) -> SentValues {
        let (mut values, now) = (SentValues::default(), start + Duration::from_millis(landed_ms));
        let (topic, stamp) = ("t".into(), stamp(at_ms));
        let value = SentValue { topic, stamp, sent_ms: landed_ms, is_outdated: false, rival: None };
        values.sent(now, 1, 0, value);
        values.removed(now, 1, Arrival::Confirmed);
        values
    }

    /// Whether a node repeats the stored write of `stored_ms`, once a stopping one has handed over.
    fn repeats(
        stopping: (Millis, Millis),
        own: Option<(Millis, Millis)>,
        stored_ms: Millis,
    ) -> bool {
        let start = Instant::now();
        let now = start + Duration::from_secs(1);
        let sent = serde_json::to_vec(&node(start, stopping).hand_over(now)).unwrap();
        let mut values = own.map(|own| node(start, own)).unwrap_or_default();
        assert!(values.take_over(now, serde_json::from_slice(&sent).unwrap()));
        let [(_, landed)] = &values.due(now)[..] else { panic!("the topic is not due") };
        landed.is_overtaken_by(&stamp(stored_ms), || (landed.at - start).as_millis() as Millis)
    }

    #[test]
    fn successor_repeats_a_value_that_the_stopped_nodes_last_message_has_followed() {
        assert!(repeats((100, 500), None, 450));
        assert!(repeats((100, 500), Some((450, 470)), 450));
        assert!(repeats((450, 470), Some((100, 500)), 450));
    }

    #[test]
    fn successor_repeats_no_value_that_was_written_after_the_last_acknowledgement() {
        assert!(!repeats((100, 500), None, 100));
        assert!(!repeats((100, 500), None, 501));
        assert!(!repeats((100, 500), Some((510, 530)), 510));
    }

    #[test]
    fn node_that_has_handed_over_refuses_the_checks_of_another() {
        let (mut first, now) = (SentValues::default(), Instant::now());
        first.hand_over(now);
        assert!(!first.take_over(now, node(now, (0, 0)).hand_over(now)));
    }

    #[test]
    fn message_in_flight_is_handed_over_as_the_last_one() {
        let (mut values, start) = (SentValues::default(), Instant::now());
        let (topic, stamp) = ("t".into(), stamp(100));
        let value = SentValue { topic, stamp, sent_ms: 400, is_outdated: false, rival: None };
        values.sent(start, 1, 0, value);
        let [it] = &values.hand_over(start + Duration::from_millis(50))[..] else { panic!() };
        assert_eq!((it.stamp, it.at_ms, it.age), (stamp, 450, Duration::ZERO));
    }

    #[test]
    fn successor_keeps_checking_its_own_later_message() {
        assert!(repeats((100, 200), Some((300, 500)), 450));
    }
}
