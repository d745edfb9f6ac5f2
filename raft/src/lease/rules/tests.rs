use proptest::prelude::*;

use super::*;
use crate::options::{LAG_MAX, LEASE};

const T0: LeaseTime = LeaseTime(1_000_000);

fn at(ms: u64) -> LeaseTime {
    T0 + Duration::from_millis(ms)
}

/// A leader whose predecessor's leases have expired, and which a quorum confirmed at 3,000 ms.
fn settled() -> Grantor {
    let mut grantor = Grantor::new(1, T0, LEASE, LAG_MAX, None);
    grantor.confirm(at(3_000));
    grantor
}

#[test]
fn new_leader_waits_one_lease_period_before_reporting_a_change_visible() {
    let mut grantor = Grantor::new(1, T0, LEASE, LAG_MAX, None);
    grantor.confirm(T0);
    assert_eq!(grantor.visible(at(2_999), 5, None), Visibility::NotBefore(at(3_000)));
    assert_eq!(grantor.visible(at(3_000), 5, None), Visibility::Yes);
}

#[test]
fn single_member_sees_changes_as_visible_immediately() {
    let mut grantor = Grantor::new(1, T0, LEASE, LAG_MAX, Some(BTreeSet::new()));
    assert_eq!(grantor.visible(T0, 5, None), Visibility::Yes);
}

#[test]
fn new_leader_reports_a_change_visible_as_soon_as_all_members_have_applied_it() {
    let mut grantor = Grantor::new(1, T0, LEASE, LAG_MAX, Some(BTreeSet::from([2, 3])));
    grantor.renew(at(10), 2, 5);
    assert_eq!(grantor.visible(at(10), 5, None), Visibility::NotBefore(at(3_000)));
    grantor.renew(at(11), 3, 5);
    assert_eq!(grantor.visible(at(11), 5, None), Visibility::Yes);
}

#[test]
fn change_is_visible_without_a_suspected_dead_member_that_stopped_renewing_its_lease() {
    let mut grantor = settled();
    grantor.renew(at(3_000), 2, 4);
    grantor.renew(at(3_000), 3, 5);
    assert_eq!(grantor.visible(at(3_100), 5, Some(2)), Visibility::NotBefore(at(3_600)));
    assert_eq!(grantor.visible(at(3_600), 5, None), Visibility::NotBefore(at(6_000)));
    assert_eq!(grantor.visible(at(3_600), 5, Some(2)), Visibility::Yes);
}

#[test]
fn new_leader_waits_for_all_but_a_suspected_dead_member_to_apply_a_change() {
    let mut grantor = Grantor::new(1, T0, LEASE, LAG_MAX, Some(BTreeSet::from([2, 3])));
    assert_eq!(grantor.visible(at(600), 5, Some(3)), Visibility::NotBefore(at(3_000)));
    grantor.renew(at(601), 2, 5);
    assert_eq!(grantor.visible(at(601), 5, Some(3)), Visibility::Yes);
}

#[test]
fn a_change_is_visible_when_every_lease_holder_has_applied_it() {
    let mut grantor = settled();
    assert!(grantor.renew(at(3_000), 2, 4).is_some());
    assert!(matches!(grantor.visible(at(3_001), 5, None), Visibility::NotBefore(_)));
    grantor.renew(at(3_002), 2, 5);
    assert_eq!(grantor.visible(at(3_002), 5, None), Visibility::Yes);
}

#[test]
fn lease_is_not_renewed_once_a_member_has_lagged_for_a_second() {
    let mut grantor = settled();
    grantor.renew(at(3_000), 2, 4);
    grantor.visible(at(3_000), 5, None);
    grantor.confirm(at(3_900));
    assert!(grantor.renew(at(3_999), 2, 4).is_some(), "it may still catch up");
    grantor.confirm(at(4_000));
    assert_eq!(grantor.renew(at(4_000), 2, 4), None);
    assert_eq!(grantor.visible(at(6_899), 5, None), Visibility::NotBefore(at(6_900)));
    assert_eq!(grantor.visible(at(6_900), 5, None), Visibility::Yes);
    grantor.confirm(at(6_900));
    assert_eq!(grantor.renew(at(6_901), 2, 4), None, "it must catch up first");
    assert!(grantor.renew(at(6_902), 2, 5).is_some());
}

#[test]
fn member_restarted_at_a_lower_index_gets_no_lease_until_caught_up() {
    let mut grantor = settled();
    assert!(grantor.renew(at(3_000), 2, 5).is_some());
    assert_eq!(grantor.visible(at(3_001), 5, None), Visibility::Yes);
    assert_eq!(grantor.renew(at(3_100), 2, 4), None);
    assert!(grantor.renew(at(3_101), 2, 5).is_some());
}

#[test]
fn leases_end_within_one_lease_period_of_the_leaders_last_contact_with_a_quorum() {
    let mut grantor = settled();
    assert_eq!(grantor.renew(at(5_000), 2, 4), Some(Duration::from_millis(400)));
    assert_eq!(grantor.renew(at(5_400), 2, 4), None);
}

#[test]
fn new_leader_denies_a_lease_until_the_member_applies_entries_of_earlier_leaders() {
    let mut grantor = Grantor::new(1, T0, LEASE, LAG_MAX, None).requiring_applied(7);
    grantor.confirm(T0);
    assert_eq!(grantor.renew(T0, 2, 6), None);
    assert_eq!(grantor.renew(T0, 2, 7), Some(held_for(LEASE)));
}

#[test]
fn delayed_grant_for_an_earlier_request_does_not_shorten_the_lease() {
    let lease = HeldLease::default();
    assert!(!lease.is_held(T0));
    lease.granted(at(100), LEASE);
    lease.granted(at(50), LEASE);
    assert!(lease.is_held(at(3_099)));
    assert!(!lease.is_held(at(3_100)));
}

#[test]
fn lease_is_counted_as_lost_only_if_renewed_long_after_it_expired() {
    let lease = HeldLease::default();
    lease.granted(at(0), LEASE);
    lease.granted(at(3_999), LEASE);
    assert_eq!(lease.lapses(), 0, "the first grant and a short gap are not lapses");
    lease.granted(at(7_999), LEASE);
    lease.granted(at(8_000), LEASE);
    assert_eq!(lease.lapses(), 1);
}

#[test]
fn member_gets_no_lease_until_it_has_applied_the_removal_of_its_routes() {
    let after = Duration::from_secs(2);
    let mut grantor = settled();
    grantor.renew(at(3_000), 2, 4);
    grantor.confirm(at(5_500));
    assert!(!grantor.begin_collecting(at(7_999), 2, after), "its lease ended at 6,000");
    assert!(grantor.begin_collecting(at(8_000), 2, after));
    assert!(!grantor.begin_collecting(at(8_001), 2, after), "already in progress");
    grantor.confirm(at(8_001));
    assert_eq!(grantor.renew(at(8_001), 2, 4), None);
    grantor.collected(2, Some(5));
    assert_eq!(grantor.renew(at(8_002), 2, 4), None, "it must apply the removal first");
    assert!(grantor.renew(at(8_003), 2, 5).is_some());
    assert!(!grantor.begin_collecting(at(8_004), 2, after));
}

#[test]
fn leader_waking_from_suspend_waits_before_removing_a_silent_members_routes() {
    let (after, hours) = (Duration::from_secs(2), 7_200_000);
    let mut grantor = settled();
    grantor.renew(at(3_000), 2, 4);
    assert!(!grantor.begin_collecting(at(hours), 2, after), "no quorum contact since the suspend");
    grantor.confirm(at(hours + 1));
    assert!(!grantor.begin_collecting(at(hours + 2_000), 2, after));
    assert!(grantor.begin_collecting(at(hours + 2_001), 2, after));
}

#[test]
fn new_leader_waits_for_old_leases_to_expire_before_removing_a_members_routes() {
    let after = Duration::from_secs(2);
    let mut grantor = Grantor::new(1, T0, LEASE, LAG_MAX, None);
    grantor.confirm(at(4_000));
    assert!(!grantor.begin_collecting(at(4_999), 2, after));
    assert!(grantor.begin_collecting(at(5_000), 2, after));
}

#[derive(Debug, Clone)]
enum Step {
    Pass(u64),
    Confirm,
    Apply(usize, u64),
    /// A member requests its lease, and the leader handles the request this many milliseconds
    /// later.
    Renew(usize, u64),
    Publish,
    /// A member restarts, and its applied index falls back by this many entries.
    Restart(usize, u64),
    /// A new leader is elected. It knows all members, but none of the granted leases.
    Elect,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0u64..1_500).prop_map(Step::Pass),
        3 => Just(Step::Confirm),
        3 => (0usize..3, 0u64..4).prop_map(|(m, n)| Step::Apply(m, n)),
        4 => (0usize..3, 0u64..500).prop_map(|(m, delay)| Step::Renew(m, delay)),
        3 => Just(Step::Publish),
        1 => (0usize..3, 0u64..4).prop_map(|(m, n)| Step::Restart(m, n)),
        1 => Just(Step::Elect),
    ]
}

/// The reading after `passed_ms` of a clock that runs at `percent` of real time.
fn shown(percent: u64, passed_ms: u64) -> LeaseTime {
    at(passed_ms * percent / 100)
}

proptest! {
    /// Whenever the leader reports a change as visible, every member with a valid lease has applied
    /// it, even if all clocks are slewed at up to chrony's maximum rate.
    #[test]
    fn lease_holders_have_applied_every_change_reported_visible(
        steps in proptest::collection::vec(step(), 1..120),
        speeds in proptest::array::uniform3(92u64..=108),
        leaders in proptest::collection::vec(92u64..=108, 1..5),
    ) {
        let (mut now, mut term) = (0u64, 0);
        let elected = |now, last| {
            let others = Some(BTreeSet::from([2, 3, 4]));
            Grantor::new(1, now, LEASE, LAG_MAX, others).requiring_applied(last)
        };
        let leads = |term: usize, now| shown(leaders[term % leaders.len()], now);
        let mut grantor = elected(leads(term, now), 0);
        let mut members: [HeldLease; 3] = Default::default();
        let (mut applied, mut next, mut released) = ([0u64; 3], 1u64, 0u64);
        for step in steps {
            match step {
                Step::Pass(ms) => now += ms,
                Step::Confirm => grantor.confirm(leads(term, now)),
                Step::Apply(m, n) => applied[m] = (applied[m] + n).min(next),
                Step::Renew(m, delay) => {
                    let sent = shown(speeds[m], now);
                    now += delay;
                    if let Some(held) =
                        grantor.renew(leads(term, now), m as u64 + 2, applied[m])
                    {
                        members[m].granted(sent, held);
                    }
                }
                Step::Restart(m, lacks) => {
                    (members[m], applied[m]) = (HeldLease::default(), applied[m].saturating_sub(lacks));
                }
                Step::Elect => {
                    term += 1;
                    grantor = elected(leads(term, now), next);
                }
                Step::Publish => {
                    next += 1;
                    for index in released + 1..=next {
                        let visible = grantor.visible(leads(term, now), index, None);
                        if visible == Visibility::Yes {
                            released = index;
                        }
                    }
                }
            }
            for (m, applied) in applied.into_iter().enumerate() {
                let trusts = members[m].is_held(shown(speeds[m], now));
                prop_assert!(!trusts || applied >= released);
            }
        }
    }
}
