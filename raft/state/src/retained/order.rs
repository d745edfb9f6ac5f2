//! The one order of retained writes, deletions and wills (decision 48).
//!
//! The store applies it to each write, and workers apply it to what they deliver. Dates come from the
//! cluster clock: a write has the date of its receipt, and a will that of its connection's end.

use serde::{Deserialize, Serialize};

use super::Stamp;
use crate::types::Millis;

/// Prompt writes whose dates differ by at most this are concurrent, and take effect in the order of
/// their arrival. It covers the error of the cluster clock, which is at most half a round trip to
/// the leader. It does not apply to a will, which yields to any later date.
pub const CONCURRENT_MS: Millis = 500;
/// A date that is this far ahead of a clock comes from a wrong clock, and is ignored.
pub const AHEAD_MAX_MS: Millis = 86_400_000;
/// How a write got its date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Timing {
    /// A healthy node dated it on receipt.
    Prompt,
    /// It has an earlier date than that of its publication: its node hung, was cut off or died, or
    /// it is a delayed will.
    Backdated,
    /// It has the date that another cluster gave it.
    Remote,
    /// Like `Prompt`, but its node has held it back to share a log entry. Later writes through other
    /// nodes can therefore precede it in the log.
    Gathered,
}

impl Stamp {
    /// Whether this write is older than `current`, and therefore must not replace it.
    #[must_use]
    pub fn is_superseded(&self, timing: Timing, current: &Self) -> bool {
        let behind_ms = current.at_ms.saturating_sub(self.at_ms);
        if let Some(is_older) = self.has_older_epoch(current) {
            return is_older;
        }
        match timing {
            // A link keeps each publisher's order, whatever the remote's clock does. The payload
            // checksum breaks a tie in the same way in every cluster.
            Timing::Remote => {
                !self.is_same_client(current)
                    && (self.at_ms, self.payload) < (current.at_ms, current.payload)
            }
            Timing::Gathered => {
                self.is_superseded(Timing::Prompt, current) || self.is_overtaken_by(current)
            }
            // A connection's will follows its writes, unless the connection has proved to be alive.
            _ if self.is_same_connection(current) && self.came_over(None) => {
                let is_alive = timing == Timing::Prompt
                    && self.at_ms > current.at_ms.saturating_add(CONCURRENT_MS);
                current.writer.is_will && !self.writer.is_will && !is_alive
            }
            Timing::Prompt => {
                // A device can return under a new client ID much sooner than `CONCURRENT_MS`.
                let margin_ms = if self.writer.is_will { 0 } else { CONCURRENT_MS };
                current.came_over(None) && behind_ms > margin_ms && behind_ms <= AHEAD_MAX_MS
            }
            Timing::Backdated => behind_ms > 0,
        }
    }

    /// Whether a linked cluster may have a newer value than this write, which replaces `current`.
    ///
    /// An earlier date from the same remote client can mean that the remote's clock was set back. It can
    /// also come from a node that is cut off from its cluster, and may die before it repeats the newest
    /// value. Only the remote's store can tell.
    #[must_use]
    pub fn may_be_outdated(&self, timing: Timing, current: &Self) -> bool {
        match timing {
            Timing::Backdated => true,
            Timing::Remote => self.at_ms < current.at_ms,
            Timing::Prompt | Timing::Gathered => false,
        }
    }

    /// Whether `current` was written while this gathered write waited. The writes of one node keep
    /// their order in the log. A link may have copied this very value back from its remote.
    fn is_overtaken_by(&self, current: &Self) -> bool {
        let Some(behind_ms @ ..=AHEAD_MAX_MS) = current.at_ms.checked_sub(self.at_ms) else {
            return false;
        };
        match current.came_over(None) {
            true => current.writer.node != self.writer.node,
            false => behind_ms > 0 && current.payload != self.payload,
        }
    }

    /// Whether a superseded will is still published, because the newer value is only the will of
    /// another client. Devices that share a will topic each have their own news.
    #[must_use]
    pub fn is_will_beside(&self, newer: &Self) -> bool {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::shared-will-dropped", |_| false);
        self.writer.is_will && newer.writer.is_will && self.client != newer.client
    }

    /// Whether both writes come from one connection to this cluster.
    #[must_use]
    pub fn is_same_connection(&self, other: &Self) -> bool {
        self.is_same_client(other) && self.writer.connection == other.writer.connection
    }

    /// Whether both writes have the same client ID, and entered this cluster in the same way.
    #[must_use]
    pub fn is_same_client(&self, other: &Self) -> bool {
        (self.link, self.client) == (other.link, other.client)
    }

    /// Whether both writes have the same client ID, in whichever cluster they were published.
    #[must_use]
    pub fn has_client_id_of(&self, other: &Self) -> bool {
        self.client == other.client
    }

    /// For writes of different sessions of one client: whether this one's session is the older.
    fn has_older_epoch(&self, other: &Self) -> Option<bool> {
        let (own, others) = (self.writer.epoch, other.writer.epoch);
        (self.is_same_client(other) && own != others && own.min(others) > 0).then_some(own < others)
    }

    /// The date that this write needs after it has won against `loser`, so that those who see only
    /// dates find the same order. `None` if its own date will do.
    #[must_use]
    pub fn date_after(&self, loser: &Self) -> Option<Millis> {
        let is_by_session = self.has_older_epoch(loser).is_some()
            || self.is_same_connection(loser) && self.writer.is_will != loser.writer.is_will;
        let ahead_ms = loser.at_ms.checked_sub(self.at_ms);
        (is_by_session && ahead_ms.is_some_and(|it| it <= AHEAD_MAX_MS))
            .then(|| loser.at_ms.saturating_add(1))
    }

    /// The date of this write once it replaces the local write `current`, which can be the later one. A linked
    /// cluster may have kept a concurrent write that has lost here, and must prefer the writes that follow.
    #[must_use]
    pub fn date_replacing(&self, timing: Timing, current: &Self) -> Millis {
        let is_local = current.came_over(None) && timing != Timing::Remote;
        match current.at_ms.saturating_sub(self.at_ms) {
            // Prompt writes pass that date by themselves, and would carry a busy topic ahead of the clock.
            1..=CONCURRENT_MS if is_local && timing == Timing::Backdated => current.at_ms + 1,
            1..=AHEAD_MAX_MS if is_local => current.at_ms,
            _ => self.at_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Writer;
    use super::Timing::{Backdated, Gathered, Prompt, Remote};
    use super::*;

    fn write(at_ms: Millis, client: &str, epoch: u64) -> Stamp {
        let writer = Writer { epoch, connection: epoch as u16, node: 1, is_will: false };
        Stamp::new(at_ms, None, client, &at_ms.to_be_bytes()).by(writer)
    }

    fn will(at_ms: Millis, client: &str, epoch: u64) -> Stamp {
        let stamp = write(at_ms, client, epoch);
        stamp.by(Writer { is_will: true, ..stamp.writer })
    }

    fn over_link(at_ms: Millis, client: &str) -> Stamp {
        Stamp::new(at_ms, Some("eu"), client, &at_ms.to_be_bytes())
    }

    #[test]
    fn concurrent_prompt_writes_take_effect_in_the_order_of_arrival() {
        let current = write(10_000, "a", 1);
        assert!(!write(10_000 - CONCURRENT_MS, "b", 1).is_superseded(Prompt, &current));
        assert!(write(9_999 - CONCURRENT_MS, "b", 1).is_superseded(Prompt, &current));
    }

    fn on_other_node(stamp: Stamp) -> Stamp {
        stamp.by(Writer { node: 2, ..stamp.writer })
    }

    #[test]
    fn gathered_write_yields_to_what_another_node_has_received_meanwhile() {
        let gathered = write(10_000, "a", 1);
        for other in [write, will] {
            let yields = |ms| gathered.is_superseded(Gathered, &on_other_node(other(ms, "b", 1)));
            let dates = [9_999, 10_000, 10_250, 10_001 + AHEAD_MAX_MS];
            assert_eq!(dates.map(yields), [false, true, true, false]);
        }
    }

    #[test]
    fn gathered_writes_of_one_node_take_effect_in_the_order_of_arrival() {
        for client in ["a", "b"] {
            assert!(!write(10_000, "a", 1).is_superseded(Gathered, &write(10_002, client, 1)));
        }
    }

    #[test]
    fn gathered_write_is_ordered_by_its_session_and_connection_whatever_the_dates_say() {
        let yields = |other| write(10_000, "a", 2).is_superseded(Gathered, &on_other_node(other));
        assert!(yields(write(9_990, "a", 3)), "the client has reconnected");
        assert!(yields(will(9_700, "a", 2)), "its node counts as dead");
        assert!(!yields(will(10_100, "a", 1)), "the will of its previous session");
        assert!(!yields(will(1_000, "a", 2)), "the connection has outlived a false will");
    }

    #[test]
    fn gathered_write_yields_to_a_later_value_from_a_link_but_not_to_its_own_copy() {
        let gathered = write(10_000, "a", 1);
        let copy = Stamp::new(10_100, Some("eu"), "a", &10_000_u64.to_be_bytes());
        let stored = [over_link(9_999, "b"), over_link(10_001, "b"), copy];
        assert_eq!(stored.map(|it| gathered.is_superseded(Gathered, &it)), [false, true, false]);
    }

    #[test]
    fn backdated_will_yields_to_any_later_write_of_another_client() {
        let old_id = will(10_000, "gateway-1", 1);
        assert!(old_id.is_superseded(Backdated, &write(10_001, "gateway-2", 1)));
        assert!(old_id.is_superseded(Backdated, &over_link(10_001, "gateway-1")));
        assert!(!old_id.is_superseded(Backdated, &write(10_000, "controller", 1)));
    }

    #[test]
    fn prompt_will_that_arrives_late_yields_to_the_devices_quick_return_under_a_new_id() {
        let old_id = will(10_000, "gateway-1", 1);
        assert!(old_id.is_superseded(Prompt, &write(10_200, "gateway-2", 1)));
        assert!(!old_id.is_superseded(Prompt, &write(10_000, "controller", 1)));
    }

    #[test]
    fn lost_session_is_fenced_whatever_the_dates_say() {
        let (old, new) = (write(20_000, "a", 1), write(10_000, "a", 2));
        assert!(old.is_superseded(Prompt, &new) && !new.is_superseded(Backdated, &old));
        assert_eq!(new.date_after(&old), Some(20_001));
        assert_eq!(write(20_001, "a", 2).date_after(&old), None);
    }

    #[test]
    fn will_follows_the_writes_of_its_connection() {
        let (last_write, will) = (write(10_200, "a", 1), will(10_000, "a", 1));
        assert!(!will.is_superseded(Backdated, &last_write));
        assert_eq!(will.date_after(&last_write), Some(10_201));
        assert!(last_write.is_superseded(Prompt, &will));
        assert!(write(90_000, "a", 1).is_superseded(Backdated, &will));
    }

    #[test]
    fn connection_that_outlives_a_false_will_replaces_it() {
        assert!(!write(90_000, "a", 1).is_superseded(Prompt, &will(10_000, "a", 1)));
    }

    #[test]
    fn wrong_clocks_do_not_block_prompt_writes() {
        let write_now = write(10_000, "a", 1);
        assert!(!write_now.is_superseded(Prompt, &over_link(70_000, "b")));
        assert!(!write_now.is_superseded(Prompt, &write(10_001 + AHEAD_MAX_MS, "b", 1)));
    }

    #[test]
    fn remote_writes_are_ordered_by_date_except_within_one_client() {
        assert!(over_link(5, "a").is_superseded(Remote, &over_link(6, "b")));
        assert!(over_link(5, "a").is_superseded(Remote, &write(6, "a", 1)));
        assert!(!over_link(5, "a").is_superseded(Remote, &over_link(6, "a")));
        assert!(over_link(5, "a").is_superseded(Backdated, &over_link(6, "a")));
    }

    #[test]
    fn remote_write_that_is_older_than_its_clients_stored_one_may_be_outdated() {
        let stored = over_link(6, "a");
        let found = [5, 6, 7].map(|ms| over_link(ms, "a").may_be_outdated(Remote, &stored));
        assert_eq!(found, [true, false, false]);
    }

    /// A device writes, its node hangs with a second write unread, and the device returns under a new
    /// ID. Every order of arrival must end with the new connection's value.
    #[test]
    fn every_order_of_arrival_ends_with_the_newest_value() {
        let all = [
            (write(1_000, "old", 1), Prompt),
            (write(1_100, "old", 1), Backdated),
            (will(1_100, "old", 1), Backdated),
            (over_link(1_050, "other"), Remote),
            (write(3_000, "new", 1), Prompt),
        ];
        for mut choice in 0..120 {
            let (mut left, mut stored) = (all.to_vec(), Stamp::default());
            while !left.is_empty() {
                let count = left.len();
                let (next, timing) = left.remove(choice % count);
                choice /= count;
                stored = if next.is_superseded(timing, &stored) { stored } else { next };
            }
            assert_eq!(stored, all[4].0);
        }
    }

    #[test]
    fn backdated_write_ends_later_than_a_concurrent_write_that_its_connection_has_replaced() {
        let (rival, mut first) = (write(862, "b", 1), write(848, "a", 1));
        first.at_ms = first.date_replacing(Prompt, &rival);
        assert_eq!(first.at_ms, 862);
        assert_eq!(write(849, "a", 1).date_replacing(Backdated, &first), 863);
        assert_eq!(write(900, "a", 1).date_replacing(Backdated, &first), 900);
    }

    #[test]
    fn backdated_writes_of_several_clients_with_one_date_all_take_effect() {
        let mut current = write(500, "a", 1);
        for client in ["b", "c", "d"] {
            let next = write(500, client, 1);
            assert!(!next.is_superseded(Backdated, &current), "{client}");
            current = Stamp { at_ms: next.date_replacing(Backdated, &current), ..next };
        }
    }
}
