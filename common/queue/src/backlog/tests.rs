use super::*;

const MINUTE_MS: u64 = 60_000;

fn minutes(end: Option<End>) -> Option<u64> {
    end.map(|it| it.after.as_secs() / 60)
}

fn session(name: &str, bytes: u64, end_min: Option<u64>) -> Backlog {
    Backlog {
        holder: HolderKind::Session.named(name),
        size: Size { messages: 1, bytes },
        memory_bytes: 0,
        age: Some(Duration::from_mins(1)),
        end: end_min.map(|it| End { after: Duration::from_mins(it), limit: Limit::Messages }),
    }
}

#[test]
fn steady_growth_is_trusted_after_a_minute_and_forgotten_after_it_stops() {
    let mut growth = Growth::default();
    let mut at = |ms, size| minutes(growth.end(ms, Limit::Messages, size, 10_000 - size));
    assert_eq!((at(0, 0), at(MINUTE_MS / 2, 50)), (None, None));
    assert_eq!((at(MINUTE_MS, 100), at(10 * MINUTE_MS, 1_000)), (Some(99), Some(90)));
    assert_eq!(at(20 * MINUTE_MS, 1_000), None);
}

#[test]
fn fast_growth_is_trusted_halfway_to_the_limit() {
    let mut growth = Growth::default();
    let mut at = |ms, size| growth.end(ms, Limit::Messages, size, 100 - size).map(|it| it.after);
    assert_eq!((at(0, 0), at(4_000, 40)), (None, None));
    assert_eq!(at(5_000, 50), Some(Duration::from_secs(5)));
}

#[test]
fn backlog_that_drains_unevenly_has_no_end() {
    let mut growth = Growth::default();
    for step in 0..500 {
        let size = 6_000 - step * 10 + step % 2 * 50;
        assert_eq!(growth.end(step * 5_000, Limit::Messages, size, 7_000 - size), None, "{step}");
    }
}

#[test]
fn queue_ends_at_its_nearer_limit_and_never_without_one() {
    let end = |max: Size| {
        let mut filling = Filling::default();
        filling.end(0, Size::default(), max);
        filling.end(MINUTE_MS, Size { messages: 10, bytes: 1_000 }, max)
    };
    let found = |after_min, limit| Some(End { after: Duration::from_mins(after_min), limit });
    assert_eq!(end(Size { messages: 30, bytes: 9_000 }), found(2, Limit::Messages));
    assert_eq!(end(Size { messages: 300, bytes: 9_000 }), found(8, Limit::Bytes));
    assert_eq!(end(Size { messages: 300, bytes: 1_099 }), found(0, Limit::Bytes));
    assert_eq!(end(Size { messages: u64::MAX, bytes: u64::MAX }), None);
}

#[test]
fn lifetime_counts_once_half_of_it_has_passed() {
    let at =
        |passed| End::of_lifetime(Limit::Age, Duration::from_mins(passed), Duration::from_mins(60));
    assert_eq!([29, 30, 61].map(|it| minutes(at(it))), [None, Some(30), Some(0)]);
}

#[test]
fn survey_sums_all_pages_and_names_the_largest_and_the_first_to_end() {
    let mut all = Survey::default();
    for page in 0..100 {
        let mut survey = Survey::default();
        for n in page * 100..(page + 1) * 100 {
            survey.add(session(&format!("s{n:04}"), n, (n < 50).then_some(n * 60)));
        }
        all.join(&survey);
    }
    let total = all.total(HolderKind::Session);
    assert_eq!((total.queues, total.size.bytes, minutes(total.end)), (10_000, 49_995_000, Some(0)));
    let names = Vec::from_iter(all.named().map(|it| &*it.holder.name));
    assert_eq!((names.len(), names[9], names[10]), (20, "s0009", "s9990"));
    assert_eq!(all.ending_within(Duration::from_hours(6)).count(), 7);
}

#[test]
fn ordinary_traffic_is_summed_but_has_no_name_and_no_end() {
    let mut survey = Survey::default();
    survey.add(Backlog { age: Some(Duration::from_secs(1)), ..session("a", 7, Some(0)) });
    let total = survey.total(HolderKind::Session);
    assert_eq!((total.size.bytes, total.end, survey.named().count()), (7, None, 0));
}

#[test]
fn end_of_the_room_is_that_of_the_largest_session() {
    let mut survey = Survey::default();
    survey.add(session("small", 1, None));
    survey.add(session("large", 2, Some(600)));
    let end = End { after: Duration::from_hours(1), limit: Limit::Disk };
    survey.end_room(end);
    let ending = Vec::from_iter(survey.ending_within(Duration::MAX).map(|it| (&*it.0.name, it.1)));
    assert_eq!(ending, [("large", end)]);
    assert_eq!(survey.total(HolderKind::Session).end, Some(end));
}

#[test]
fn end_of_the_memory_is_that_of_the_backlog_that_takes_most_of_it() {
    let (mut page, mut survey) = (Survey::default(), Survey::default());
    page.add(Backlog { memory_bytes: 1, ..session("on disk", 900, None) });
    page.add(Backlog { memory_bytes: 50, ..session("clean", 50, None) });
    survey.join(&page);
    survey.end_room(End { after: Duration::ZERO, limit: Limit::Memory });
    assert_eq!(
        Vec::from_iter(survey.ending_within(Duration::MAX).map(|it| &*it.0.name)),
        ["clean"]
    );
}

#[test]
fn room_ends_at_the_rate_at_which_it_is_used_and_only_for_a_surplus() {
    let mut crowding = Crowding::default();
    let mut at = |minute, room, used, surplus| {
        let memory = Outlook { room, used, surplus, largest: used };
        minutes(crowding.end(minute * MINUTE_MS, PerTier { memory, ..PerTier::default() }))
    };
    assert_eq!((at(0, 6_400, 0, 0), at(1, 6_400, 100, 100)), (None, Some(61)));
    assert_eq!((at(2, 6_400, 6_290, 6_290), at(3, 0, 6_290, 0)), (Some(0), None));
    assert_eq!(at(4, u64::MAX, 6_300, 6_300), None, "another node's backlog gives way");
}
