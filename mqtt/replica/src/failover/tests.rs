use super::*;
use crate::placement::Member;
use crate::placement::tests::{facts, home, members};

fn own(node: NodeId, run: u64, next: u64) -> OwnCopy {
    let position = if next == 0 { Position::default() } else { Position { epoch: 1, next } };
    let status = CopyStatus { copy: Replica { node, run }, position, active_in: 0 };
    OwnCopy { status, is_willing: true, is_partial: false, is_left_behind: false }
}

fn reply(of: OwnCopy, reaches_primary: bool) -> (NodeId, Answer) {
    (of.status.copy.node, Answer::Status { status: of.status, is_willing: true, reaches_primary })
}

fn first_is_down() -> Vec<Member> {
    let mut all = members("---");
    all[0].is_up = false;
    all
}

#[test]
fn mirrors_ask_one_after_the_other_once_the_primary_is_silent() {
    let (all, home, start) = (first_is_down(), home(1, &[1, 2, 3]), Instant::now());
    let asks_after = |me| {
        let mut watcher = Watcher::default();
        (0..20).map(|ticks| ticks * 100).find(|millis| {
            let now = start + Duration::from_millis(*millis);
            watcher.tick(now, &home, &own(me, 0, 5), &facts(me, &all, 3)) != Step::Watch
        })
    };
    assert_eq!([asks_after(2), asks_after(3)], [Some(400), Some(600)]);
}

#[test]
fn mirror_that_is_cut_off_takes_nothing_over() {
    let (mut all, home, now) = (first_is_down(), home(1, &[1, 2, 3]), Instant::now());
    let takes_over = |all: &[Member], third| {
        let answers = [(3, third), (1, Answer::Gone)];
        Watcher::default()
            .answered(now, &home, &own(2, 0, 5), &answers, &facts(2, all, 3))
            .is_some()
    };
    assert!(takes_over(&all, reply(own(3, 0, 5), false).1));
    all[2].is_up = false;
    assert!(!takes_over(&all, Answer::Gone));
}

#[test]
fn mirror_that_was_cut_off_gives_the_connection_to_the_primary_time_to_return() {
    let (mut all, home, start) = (first_is_down(), home(1, &[1, 2]), Instant::now());
    let (mut watcher, own) = (Watcher::default(), own(2, 0, 5));
    all[2].is_up = false;
    watcher.tick(start, &home, &own, &facts(2, &all, 2));
    all[2].is_up = true;
    let takes_over = |after| {
        let answers = [(1, Answer::Gone)];
        watcher.answered(start + after, &home, &own, &answers, &facts(2, &all, 2)).is_some()
    };
    assert_eq!([SUSPECT_AFTER / 2, SUSPECT_AFTER].map(takes_over), [false, true]);
}

#[test]
fn restarted_node_resumes_its_only_copy_at_once() {
    let (all, home, now) = (members("-"), home(1, &[1]), Instant::now());
    let (mut watcher, facts, own) = (Watcher::default(), facts(1, &all, 1), own(1, 7, 5));
    assert_eq!(watcher.tick(now, &home, &own, &facts), Step::Ask { nodes: vec![], prepare: false });
    let next = watcher.answered(now, &home, &own, &[], &facts);
    assert!(matches!(next, Some(Takeover::FailOver(it)) if it.in_sync == [own.status.copy]));
}

#[test]
fn reopened_copy_defers_to_an_intact_one_and_to_one_that_is_further_ahead() {
    let (all, home, now) = (members("---"), home(1, &[1, 2]), Instant::now());
    let takes_over = |other| {
        let answers = [reply(other, true)];
        Watcher::default()
            .answered(now, &home, &own(2, 7, 5), &answers, &facts(2, &all, 3))
            .is_some()
    };
    assert_eq!([own(1, 0, 4), own(1, 8, 6), own(1, 8, 4)].map(takes_over), [false, false, true]);
}

/// Whether `own`, on node 2, takes the home of node 1 over after a minute without a primary.
fn takes_over_beside(aside: Option<usize>, own: OwnCopy, answers: [(NodeId, Answer); 2]) -> bool {
    let (mut all, home, start) = (members("---"), home(1, &[1, 2, 3]), Instant::now());
    if let Some(node) = aside {
        all[node - 1].is_aside = true;
    }
    let (mut watcher, facts) = (Watcher::default(), facts(2, &all, 3));
    watcher.tick(start, &home, &own, &facts);
    watcher.answered(start + Duration::from_secs(60), &home, &own, &answers, &facts).is_some()
}

#[test]
fn slow_node_blocks_a_failover_only_until_it_steps_aside() {
    let takes_over = |answers| {
        [None, Some(1), Some(3)].map(|aside| takes_over_beside(aside, own(2, 0, 5), answers))
    };
    assert_eq!(takes_over([reply(own(3, 0, 5), true), (1, Answer::Slow)]), [false, true, false]);
    assert_eq!(takes_over([(3, Answer::Slow), (1, Answer::Gone)]), [false, false, true]);
}

#[test]
fn reopened_copy_waits_for_a_slow_node_that_has_stepped_aside() {
    let takes_over = |primary| {
        takes_over_beside(Some(1), own(2, 7, 5), [reply(own(3, 8, 4), true), (1, primary)])
    };
    assert_eq!([Answer::Slow, Answer::Gone].map(takes_over), [false, true]);
}

#[test]
fn home_without_sessions_waits_for_its_primary() {
    let (all, home, start) = (first_is_down(), home(1, &[1, 2, 3]), Instant::now());
    let facts = Facts { has_sessions: false, ..facts(2, &all, 3) };
    let mut watcher = Watcher { links_wait: Some(Duration::from_secs(60)), ..Watcher::default() };
    let mut at =
        |seconds| watcher.tick(start + Duration::from_secs(seconds), &home, &own(2, 0, 5), &facts);
    assert_eq!([at(0), at(59)], [Step::Watch, Step::Rest]);
    assert!(matches!(at(60), Step::Ask { .. }), "it may hold messages for links");
}

#[test]
fn home_with_one_copy_is_adopted_only_for_a_client_and_only_if_nobody_reaches_it() {
    let (all, home, now) = (first_is_down(), home(1, &[1]), Instant::now());
    let (mut watcher, facts, empty) = (Watcher::default(), facts(2, &all, 1), own(2, 0, 0));
    assert_eq!(watcher.tick(now, &home, &empty, &facts), Step::Rest);
    watcher.demand(now);
    let step = watcher.tick(now, &home, &own(2, 0, 5), &facts);
    assert!(matches!(step, Step::Ask { .. }), "a copy is kept, because it may be in sync by now");
    let step = watcher.tick(now, &home, &empty, &facts);
    assert_eq!(step, Step::Ask { nodes: vec![3, 1], prepare: false });
    let decide = |reaches| {
        let answers = [reply(own(3, 0, 0), reaches), (1, Answer::Gone)];
        watcher.answered(now, &home, &empty, &answers, &facts)
    };
    assert_eq!(decide(true), None);
    assert!(matches!(decide(false), Some(Takeover::Adopt(_))));
}

#[test]
fn home_is_not_adopted_if_the_quorum_needs_its_node() {
    let (home, empty, now) = (home(1, &[1]), own(2, 0, 0), Instant::now());
    let adopts = |all: &[Member]| {
        let (mut watcher, facts) = (Watcher::default(), facts(2, all, 1));
        watcher.demand(now);
        let asks = watcher.tick(now, &home, &empty, &facts) != Step::Rest;
        [asks, watcher.answered(now, &home, &empty, &[(1, Answer::Gone)], &facts).is_some()]
    };
    let mut all = first_is_down();
    assert_eq!([adopts(&all), adopts(&all[..2])], [[true; 2], [false; 2]]);
    all[2].is_voter = false;
    assert_eq!(adopts(&all), [false; 2]);
}

#[test]
fn copy_that_was_left_behind_is_set_aside_instead_of_deleted() {
    let (all, home, now) = (first_is_down(), home(1, &[1]), Instant::now());
    let (mut watcher, own) = (Watcher::default(), OwnCopy { is_left_behind: true, ..own(2, 0, 5) });
    watcher.demand(now);
    assert_eq!(watcher.tick(now, &home, &own, &facts(2, &all, 1)), Step::SetAside);
}

#[test]
fn takeover_stays_open_until_the_register_changes() {
    let home = home(1, &[1]);
    let adoption = Takeover::Adopt(move_to(&home, 2));
    let registers = [home.clone(), move_to(&home, 2), move_to(&home, 3)];
    assert_eq!(registers.map(|it| adoption.has_happened(&it)), [None, Some(true), Some(false)]);
}

#[test]
fn after_a_restart_of_all_nodes_the_first_to_start_leaves_a_home_to_its_former_primary() {
    let (all, home, start) = (members("---"), home(100, &[1, 2, 3]), Instant::now());
    let takes_over = |me, after_s, answers: &[(NodeId, Answer)]| {
        let (mut watcher, own, facts) = (Watcher::default(), own(me, 7, 5), facts(me, &all, 3));
        watcher.tick(start, &home, &own, &facts);
        watcher
            .answered(start + Duration::from_secs(after_s), &home, &own, answers, &facts)
            .is_some()
    };
    let started = |node| reply(own(node, 7, 5), true);
    assert!(!takes_over(2, 20, &[(1, Answer::Starting), (3, Answer::Gone)]));
    assert!(takes_over(2, 30, &[(1, Answer::Starting), (3, Answer::Gone)]));
    assert!(!takes_over(2, 20, &[started(1), started(3)]));
    assert!(takes_over(1, 1, &[started(2), started(3)]));
    let without_first = |me, other| takes_over(me, 5, &[(1, Answer::Gone), started(other)]);
    assert_ne!(without_first(2, 3), without_first(3, 2));
}

#[test]
fn intact_copy_does_not_wait_for_a_primary_that_is_starting() {
    let (all, home, now) = (members("--"), home(1, &[1, 2]), Instant::now());
    let (answers, facts) = ([(1, Answer::Starting)], facts(2, &all, 2));
    assert!(Watcher::default().answered(now, &home, &own(2, 0, 5), &answers, &facts).is_some());
}
