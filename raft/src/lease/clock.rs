//! The cluster clock, which dates retained writes and wills (decision 48). Pure: time comes in as an
//! argument.
//!
//! The leader's clock follows its wall clock, so that linked clusters can compare dates. It jumps only
//! forwards, and slews backwards. Each lease renewal sets a member's clock by it, so the members' own wall clocks do
//! not matter. A new leader continues with the clock that it had as a follower. One that has restarted
//! continues with the clock of the members that have not.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use spanmq_clock::STEP_MIN_MS;
use spanmq_state::{AHEAD_MAX_MS, Incarnation, Millis};

use crate::lease_time::LeaseTime;
use crate::types::NodeId;

/// The clock is corrected by at most one millisecond per `SLEW` elapsed milliseconds.
const SLEW: u64 = 10;
/// A member that has not renewed its lease for this long is silent. It renews every 300 ms.
const SILENT_MS: Millis = 700;
/// For this long after a silent member has returned, a failover is put down to that silence.
const FAILOVER_MS: Millis = 30_000;
/// How long after its last lease a removed node is remembered.
const REMOVED_MS: Millis = 3_600_000;

/// What the leader sends with each lease renewal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    date_ms: Millis,
    wall_ms: Millis,
    contacts: BTreeMap<NodeId, Contact>,
}

/// When the leader has heard from a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Contact {
    incarnation: Incarnation,
    last_ms: Millis,
    /// The first contact after the member's latest silence or restart.
    returned_ms: Millis,
    /// The last contact before that, if it is known.
    before_ms: Option<Millis>,
}

/// This node's copy of the cluster clock.
#[derive(Debug)]
pub(super) struct Clock {
    /// The instant at which the clock showed `date_ms`, and the leader's wall clock `wall_ms`.
    at: LeaseTime,
    date_ms: Millis,
    wall_ms: Millis,
    contacts: BTreeMap<NodeId, Contact>,
}

impl Clock {
    pub(super) fn new(now: LeaseTime, wall_ms: Millis) -> Self {
        Self { at: now, date_ms: wall_ms, wall_ms, contacts: BTreeMap::new() }
    }

    pub(super) fn date_ms(&self, now: LeaseTime) -> Millis {
        let passed = now.0.saturating_sub(self.at.0);
        let most = passed / SLEW;
        self.wall_ms.clamp(self.date_ms.saturating_sub(most), self.date_ms + most) + passed
    }

    pub(super) fn wall_ms(&self, now: LeaseTime) -> Millis {
        self.wall_ms + now.0.saturating_sub(self.at.0)
    }

    /// Advances the clock to a date in the replicated state. That keeps it monotonic across a restart
    /// of the whole cluster, even if the wall clocks went back.
    pub(super) fn advance_to(&mut self, now: LeaseTime, date_ms: Millis) {
        if (1..=AHEAD_MAX_MS).contains(&date_ms.saturating_sub(self.date_ms(now))) {
            (self.wall_ms, self.date_ms, self.at) = (self.wall_ms(now), date_ms, now);
        }
    }

    /// The date, unless this node has had nothing but its own wall clock since it started.
    pub(super) fn shared_date_ms(&self, now: LeaseTime) -> Option<Millis> {
        (!self.contacts.is_empty()).then(|| self.date_ms(now))
    }

    /// On the leader: advances the clock to the date that `node` has from an earlier leader, if this
    /// clock has never set that node's. Returns whether it has advanced.
    pub(super) fn continue_from(&mut self, now: LeaseTime, node: NodeId, date_ms: Millis) -> bool {
        let is_behind = !self.contacts.contains_key(&node) && date_ms > self.date_ms(now);
        if is_behind {
            (self.wall_ms, self.date_ms, self.at) = (self.wall_ms(now), date_ms, now);
        }
        is_behind
    }

    /// On the leader: follows this reading of its wall clock from now on.
    pub(super) fn lead(&mut self, now: LeaseTime, wall_ms: Millis) {
        (self.date_ms, self.wall_ms, self.at) = (self.date_ms(now), wall_ms, now);
        if wall_ms > self.date_ms + STEP_MIN_MS {
            self.date_ms = wall_ms;
        }
    }

    /// On the leader: notes that a run of `node`, which may be the leader itself, is alive.
    pub(super) fn heard(&mut self, now: LeaseTime, node: NodeId, incarnation: Incarnation) {
        let last_ms = self.date_ms(now);
        let known = self.contacts.get(&node).copied();
        let returned = Contact {
            incarnation,
            last_ms,
            returned_ms: last_ms,
            before_ms: known.map(|it| it.last_ms),
        };
        let is_steady = |it: &Contact| it.incarnation == incarnation && !it.is_silent(last_ms);
        let steady = known.filter(is_steady).map(|it| Contact { last_ms, ..it });
        self.contacts.insert(node, steady.unwrap_or(returned));
    }

    /// On the leader: forgets the nodes that were removed, once their wills have been published.
    pub(super) fn keep_members(&mut self, is_member: impl Fn(NodeId) -> bool) {
        let since_ms = self.date_ms.saturating_sub(REMOVED_MS);
        self.contacts.retain(|node, it| is_member(*node) || it.last_ms > since_ms);
    }

    pub(super) fn report(&self, now: LeaseTime) -> Report {
        let contacts = self.contacts.clone();
        Report { date_ms: self.date_ms(now), wall_ms: self.wall_ms(now), contacts }
    }

    /// Sets the clock by the leader's answer to a request that was `sent` earlier. The clock is left
    /// alone if it agrees with the answer, so a slow answer does not disturb it.
    pub(super) fn follow(&mut self, sent: LeaseTime, now: LeaseTime, report: Report) {
        let (own_ms, round_trip_ms) = (self.date_ms(now), now.0.saturating_sub(sent.0));
        let ahead_ms = own_ms.checked_sub(report.date_ms).filter(|it| *it <= round_trip_ms + 1);
        // A round trip can include a suspend of the machine, so the guess must not amount to a step.
        let ahead_ms = ahead_ms.unwrap_or(round_trip_ms.min(STEP_MIN_MS) / 2);
        let Report { date_ms, wall_ms, contacts } = report;
        *self =
            Self { at: now, date_ms: date_ms + ahead_ms, wall_ms: wall_ms + ahead_ms, contacts };
    }

    /// The date of the last lease that `node` had before it failed. It may have returned since.
    /// `None` if that was before the whole cluster was restarted.
    pub(super) fn last_lease_ms(&self, now: LeaseTime, node: NodeId) -> Option<Millis> {
        let (contact, now_ms) = (self.contacts.get(&node)?, self.date_ms(now));
        let has_just_returned =
            !contact.is_silent(now_ms) && now_ms.saturating_sub(contact.returned_ms) < FAILOVER_MS;
        if has_just_returned { contact.before_ms } else { Some(contact.last_ms) }
    }

    /// The date of the last lease that `node` had before its latest silence or restart.
    pub(super) fn lease_before_return_ms(&self, node: NodeId) -> Option<Millis> {
        self.contacts.get(&node)?.before_ms
    }
}

impl Contact {
    fn is_silent(&self, now_ms: Millis) -> bool {
        now_ms.saturating_sub(self.last_ms) > SILENT_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Millis = 3_600_000;
    const NOON: Millis = 1_000 * HOUR;

    #[test]
    fn follower_with_a_wrong_wall_clock_shows_the_leaders_date() {
        let leader = Clock::new(LeaseTime(0), NOON);
        let mut follower = Clock::new(LeaseTime(5_000), NOON + HOUR);
        follower.follow(LeaseTime(5_000), LeaseTime(5_040), leader.report(LeaseTime(20)));
        assert_eq!(follower.date_ms(LeaseTime(5_300)), leader.date_ms(LeaseTime(300)));
        // An answer that took 900 ms changes nothing.
        follower.follow(LeaseTime(5_300), LeaseTime(6_200), leader.report(LeaseTime(310)));
        assert_eq!(follower.date_ms(LeaseTime(6_200)), leader.date_ms(LeaseTime(1_200)));
    }

    #[test]
    fn suspend_during_a_lease_request_does_not_put_the_follower_a_step_ahead() {
        let leader = Clock::new(LeaseTime(0), NOON + 5);
        let mut follower = Clock::new(LeaseTime(0), NOON);
        let resumed = LeaseTime(2 * HOUR);
        follower.follow(LeaseTime(0), resumed, leader.report(resumed));
        assert!(follower.date_ms(resumed).abs_diff(leader.date_ms(resumed)) < STEP_MIN_MS);
    }

    #[test]
    fn backward_step_of_the_leaders_wall_clock_is_slewed_and_a_forward_one_is_taken() {
        let mut clock = Clock::new(LeaseTime(0), NOON);
        clock.lead(LeaseTime(0), NOON - HOUR);
        assert!((0..1_000).map(|at| clock.date_ms(LeaseTime(at))).is_sorted());
        assert_eq!(clock.date_ms(LeaseTime(1_000)), NOON + 900);
        clock.lead(LeaseTime(1_000), NOON + 1_000);
        assert_eq!(clock.date_ms(LeaseTime(3_000)), NOON + 3_000);
        clock.lead(LeaseTime(3_000), NOON + 3 * HOUR);
        assert_eq!(clock.date_ms(LeaseTime(3_000)), NOON + 3 * HOUR);
    }

    #[test]
    fn restarted_clock_continues_after_the_newest_stored_date_unless_that_is_implausible() {
        let mut clock = Clock::new(LeaseTime(0), NOON - HOUR);
        clock.advance_to(LeaseTime(0), NOON);
        clock.advance_to(LeaseTime(0), NOON + 25 * HOUR);
        assert_eq!(clock.date_ms(LeaseTime(0)), NOON);
    }

    #[test]
    fn leader_that_has_booted_behind_continues_with_the_clock_of_a_running_member() {
        let (mut former, now) = (Clock::new(LeaseTime(0), NOON), LeaseTime(0));
        let mut member = Clock::new(now, NOON + HOUR);
        assert_eq!(member.shared_date_ms(now), None);
        former.heard(now, 2, 1);
        member.follow(now, now, former.report(now));

        let mut leader = Clock::new(now, NOON - 30 * HOUR);
        assert!(leader.continue_from(now, 2, member.shared_date_ms(now).unwrap()));
        leader.lead(now, NOON - 30 * HOUR);
        member.follow(now, now, leader.report(now));
        assert_eq!([leader.date_ms(now), member.date_ms(now)], [NOON, NOON]);
        assert_eq!(member.wall_ms(now), NOON - 30 * HOUR);
    }

    #[test]
    fn leader_ignores_an_earlier_date_and_that_of_a_member_it_has_heard() {
        let (mut leader, now) = (Clock::new(LeaseTime(0), NOON), LeaseTime(0));
        assert!(!leader.continue_from(now, 2, NOON - HOUR));
        leader.heard(now, 2, 1);
        assert!(!leader.continue_from(now, 2, NOON + HOUR));
        assert_eq!(leader.date_ms(now), NOON);
    }

    #[test]
    fn last_lease_is_known_while_a_node_is_silent_and_after_its_return() {
        let mut clock = Clock::new(LeaseTime(0), NOON);
        let last_lease = |clock: &Clock, at| clock.last_lease_ms(LeaseTime(at), 2);
        clock.heard(LeaseTime(0), 2, 1);
        clock.heard(LeaseTime(300), 2, 1);
        assert_eq!((last_lease(&clock, 400), last_lease(&clock, 4_000)), (None, Some(NOON + 300)));
        clock.heard(LeaseTime(6_000), 2, 1);
        assert_eq!(last_lease(&clock, 6_100), Some(NOON + 300));
        // A restart counts however quick it is.
        clock.heard(LeaseTime(6_200), 2, 2);
        assert_eq!(clock.lease_before_return_ms(2), Some(NOON + 6_000));
    }
}
