use super::*;

const MS: Duration = Duration::from_millis(1);

fn value(at_ms: u64) -> SentValue {
    SentValue {
        topic: "t".into(),
        stamp: Stamp::new(at_ms, None, "c", &[]),
        sent_ms: at_ms,
        is_outdated: false,
        rival: None,
    }
}

/// Sends an old and a new value, and acknowledges them in that order. Returns the date of the one
/// that counts as the last.
fn last(connections: [usize; 2], overlap: bool) -> u64 {
    let (mut values, start) = (SentValues::default(), Instant::now());
    values.sent(start, 1, connections[0], value(100));
    values.sent(start + MS * if overlap { 1 } else { 3 }, 2, connections[1], value(200));
    values.removed(start + MS * 2, 1, Arrival::Confirmed);
    values.removed(start + MS * 4, 2, Arrival::Confirmed);
    values.due(start + CHECKS[1])[0].1.stamp.at_ms
}

#[test]
fn older_value_counts_as_last_if_two_connections_overlap() {
    assert_eq!([last([0, 0], true), last([0, 1], false), last([0, 1], true)], [200, 200, 100]);
}

#[test]
fn stored_value_with_an_equal_date_is_repeated_only_at_the_last_check() {
    let (mut values, start) = (SentValues::default(), Instant::now());
    values.sent(start, 1, 0, value(100));
    values.removed(start, 1, Arrival::Confirmed);
    let overtakes = CHECKS.map(|after| {
        let (topic, landed) = values.due(start + after).remove(0);
        values.checked(&topic, &landed);
        let stored = |at_ms| Stamp::new(at_ms, None, "c", b"other");
        [99, 100, 101, 300].map(|at_ms| landed.is_overtaken_by(&stored(at_ms), || 200))
    });
    assert_eq!(overtakes, [[false, false, true, false], [false, true, true, false]]);
}

#[test]
fn value_from_before_the_acknowledgement_is_repeated_although_the_clock_slews_or_jumps() {
    let (mut values, start) = (SentValues::default(), Instant::now());
    values.sent(start, 1, 0, SentValue { sent_ms: 1_000, ..value(100) });
    values.removed(start + MS * 20, 1, Arrival::Confirmed);
    let (_, landed) = values.due(start + CHECKS[1]).remove(0);
    let overtakes = |counted_back_ms| {
        let stored = |at_ms| Stamp::new(at_ms, None, "rival", b"other");
        [990, 1_020, 1_021].map(|ms| landed.is_overtaken_by(&stored(ms), || counted_back_ms))
    };
    assert_eq!(overtakes(980), [true, true, false], "the clock has slewed backwards");
    assert_eq!(overtakes(60_000), [true; 3], "the clock has jumped");
}

#[test]
fn concurrent_value_of_another_client_is_repeated_if_the_store_has_kept_it() {
    let (mut values, start) = (SentValues::default(), Instant::now());
    values.sent(start, 1, 0, value(1_000));
    values.removed(start, 1, Arrival::Confirmed);
    let overtakes = CHECKS.map(|after| {
        let (topic, landed) = values.due(start + after).remove(0);
        values.checked(&topic, &landed);
        let stored = |at_ms| Stamp::new(at_ms, None, "rival", b"other");
        [499, 500].map(|at_ms| landed.is_overtaken_by(&stored(at_ms), || 2_000))
    });
    assert_eq!(overtakes, [[false, false], [false, true]]);
}

#[test]
fn replaced_rival_still_overtakes_the_messages_that_are_older() {
    let (mut values, start) = (SentValues::default(), Instant::now());
    let rival = Stamp::new(300, None, "rival", b"other");
    values.sent(start, 1, 0, SentValue { rival: Some(rival), ..value(100) });
    values.removed(start, 1, Arrival::Confirmed);
    values.sent(start, 2, 0, value(200));
    let stored = Stamp::new(900, None, "c", b"newest");
    let found = |at_ms| values.rival_between("t", &value(at_ms).stamp, &stored);
    assert_eq!([299, 300, 400].map(found), [Some(rival), None, None]);
}

#[test]
fn rival_is_kept_until_its_topic_is_forgotten() {
    let (mut values, start) = (SentValues::default(), Instant::now());
    let rival = Some(Stamp::new(300, None, "rival", b"other"));
    let is_kept = |values: &mut SentValues| {
        values.prune_rivals();
        !values.rivals.is_empty()
    };
    values.sent(start, 1, 0, SentValue { rival, ..value(100) });
    assert!(is_kept(&mut values), "the message is in flight");
    values.removed(start, 1, Arrival::Confirmed);
    assert!(is_kept(&mut values), "the message is not checked yet");
    let (topic, landed) = values.due(start + CHECKS[0]).remove(0);
    assert!(values.forget(&topic, &landed));
    assert!(!is_kept(&mut values));
}

#[test]
fn repeat_after_a_clock_step_is_compared_by_its_stored_date() {
    let mut values = SentValues::default();
    values.note_dates("t", 100, 60_100);
    assert_eq!([60_100, 60_200].map(|it| values.stored_date_ms("t", it)), [100, 60_200]);
}

#[test]
fn repeat_is_owed_from_the_sending_of_an_outdated_message_until_its_topic_is_forgotten() {
    let (mut values, start) = (SentValues::default(), Instant::now());
    values.sent(start, 1, 0, SentValue { is_outdated: true, ..value(100) });
    assert!(values.owes_repeat());
    values.removed(start, 1, Arrival::Confirmed);
    assert!(values.owes_repeat());
    let (topic, landed) = values.due(start + CHECKS[0]).remove(0);
    values.forget(&topic, &landed);
    values.sent(start, 2, 0, value(200));
    assert!(!values.owes_repeat());
}

#[test]
fn overlap_counts_for_every_message_that_was_in_flight() {
    let (mut values, start) = (SentValues::default(), Instant::now());
    for (sequence, connection, at_ms) in [(1, 0, 100), (2, 1, 100), (3, 1, 200)] {
        values.sent(start, sequence, connection, value(at_ms));
    }
    (1..=2).for_each(|sequence| _ = values.removed(start + MS, sequence, Arrival::Confirmed));
    assert!(values.due(start + CHECKS[1]).is_empty(), "the newest is still in flight");
    values.put_back(3);
    assert!(values.due(start + CHECKS[1]).is_empty(), "it waits for another attempt");
    values.removed(start + MS, 3, Arrival::Confirmed);
    assert_eq!(values.due(start + CHECKS[1])[0].1.stamp.at_ms, 100);
}

#[test]
fn refused_topic_is_due_again_after_a_pause_unless_another_message_has_landed() {
    let (mut values, start) = (SentValues::default(), Instant::now());
    values.sent(start, 1, 0, value(100));
    values.removed(start, 1, Arrival::Confirmed);
    let now = start + CHECKS[1];
    let (topic, landed) = values.due(now).remove(0);
    assert!(values.forget(&topic, &landed));
    values.refused(now, topic.clone(), landed);
    assert_eq!([now, now + REFUSED_PAUSE].map(|at| values.due(at).len()), [0, 1]);
    values.sent(now, 2, 0, value(200));
    values.removed(now, 2, Arrival::Confirmed);
    values.refused(now, topic, landed);
    assert_eq!(values.due(now + CHECKS[0])[0].1.stamp.at_ms, 200);
}

#[test]
fn message_without_an_answer_is_checked_however_it_leaves_the_buffer() {
    let start = Instant::now();
    let is_checked = |then: &dyn Fn(&mut SentValues)| {
        let mut values = SentValues::default();
        values.sent(start, 1, 0, value(100));
        then(&mut values);
        !values.due(start + CHECKS[0]).is_empty()
    };
    assert!(!is_checked(&|it| _ = it.removed(start, 1, Arrival::None)), "it was never sent");
    assert!(is_checked(&|it| {
        it.put_back(1);
        it.sent(start, 1, 0, value(100));
        it.removed(start, 1, Arrival::None);
    }));
    assert!(is_checked(&|it| {
        it.put_all_back();
        it.removed(start, 1, Arrival::Confirmed);
    }));
    for is_buffered in [false, true] {
        let then = |it: &mut SentValues| {
            it.put_back(1);
            it.find_removed(start, |_| is_buffered);
        };
        assert_eq!(is_checked(&then), !is_buffered);
    }
}

#[test]
fn newer_message_without_an_answer_does_not_hide_an_older_one() {
    for dates in [[100, 200], [200, 100]] {
        let (mut values, start) = (SentValues::default(), Instant::now());
        for (sequence, at_ms) in (1..).zip(dates) {
            values.sent(start, sequence, 0, value(at_ms));
            values.removed(start, sequence, Arrival::Possible);
        }
        assert_eq!(values.due(start + CHECKS[0])[0].1.stamp.at_ms, 100, "{dates:?}");
    }
}

#[test]
fn stop_waits_for_the_first_check_of_a_sent_message_and_for_its_repeat() {
    let (mut values, start) = (SentValues::default(), Instant::now());
    values.sent(start, 1, 0, value(100));
    assert!(values.awaits_check(), "it is in flight");
    values.put_back(1);
    assert!(!values.awaits_check(), "it stays in the buffer");
    values.sent(start, 1, 0, value(100));
    values.removed(start, 1, Arrival::Confirmed);
    assert!(values.awaits_check(), "its check is not due yet");
    let (topic, landed) = values.due(start + CHECKS[0]).remove(0);
    values.checked(&topic, &landed);
    assert!(!values.awaits_check(), "the second check takes too long");
    values.is_repeating = true;
    assert!(values.awaits_check(), "a repeat has not reached the buffer");
}

#[test]
fn topic_is_checked_twice_and_again_after_a_new_message() {
    let (mut values, start) = (SentValues::default(), Instant::now());
    values.sent(start, 1, 0, value(100));
    values.removed(start, 1, Arrival::Confirmed);
    assert!(values.due(start).is_empty());
    let (_, first) = values.due(start + CHECKS[0]).remove(0);
    values.checked("t", &first);
    assert!(values.due(start + CHECKS[0]).is_empty());
    let (_, second) = values.due(start + CHECKS[1]).remove(0);
    values.sent(start, 2, 0, value(200));
    values.removed(start, 2, Arrival::Confirmed);
    assert!(!values.forget("t", &second));
    assert_eq!(values.due(start + CHECKS[0]).len(), 1);
}
