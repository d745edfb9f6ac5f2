//! Recovers the copies of one buffer into another.

use super::*;

fn plain() -> Rig {
    Rig::new(json!([]))
}

#[test]
fn recovered_messages_go_before_newer_ones_also_after_a_restart() {
    for restarts in [false, true] {
        let (mut lost, mut rig) = (plain(), plain());
        lost.add_aged(500, &["x=1", "x=2"]);
        rig.add(&["x=3"]);
        rig.adopt(lost.copies);
        if restarts {
            rig.restart();
        }
        assert_eq!(rig.send(10), ["x=1", "x=2", "x=3"]);
        rig.buffer.maintain();
        assert_eq!(rig.folders(), 0);
    }
}

#[test]
fn lost_end_of_a_log_is_recovered_although_its_rest_was_sent_and_deleted() {
    let (mut lost, mut rig) = (plain(), plain());
    lost.add(&["x=rest"]);
    lost.add(&["x=end"]);
    rig.adopt(vec![lost.copies.remove(0)]);
    let log = spanmq_segment::folders_in(&rig.dir.path().join("classes")).unwrap().remove(0);
    let file = std::fs::read_dir(log).unwrap().next().unwrap().unwrap().path();
    let synced = std::fs::read(&file).unwrap();
    rig.adopt(lost.copies);
    std::fs::write(file, synced).unwrap();
    rig.restart();

    assert_eq!(rig.send(10), ["x=rest"]);
    rig.buffer.maintain();
    assert_eq!(rig.folders(), 0);
    let [rest, end] = &rig.copies[..] else { panic!("{:?}", rig.copies) };
    let progress = rig.buffer.progress(end.log.as_deref(), false);
    assert_eq!(progress.of(end.run), (rest.end, Some(rest.end)));
}

#[test]
fn own_mark_holds_newer_messages_until_the_recovered_ones_are_acknowledged() {
    let (mut lost, mut rig) = (plain(), plain());
    lost.add_aged(500, &["x=1"]);
    rig.add(&["x=2"]);
    rig.adopt(lost.copies);
    rig.hold(expiry_clock_ms() - 250, true);
    let first = fetch(&mut rig.buffer, 0, 10);
    assert_eq!((texts(&first), rig.send(10)), (vec!["x=1".to_owned()], vec![]));
    answer(&mut rig.buffer, &first, Answer::Delivered);
    assert_eq!(rig.send(10), ["x=2"]);
}

#[test]
fn recovered_end_of_a_log_waits_for_the_messages_that_the_log_still_has() {
    let (mut lost_end, mut rig) = (plain(), plain());
    rig.add_aged(900, &["x=1"]);
    lost_end.add_aged(500, &["x=2"]);
    rig.adopt(lost_end.copies);
    rig.hold(expiry_clock_ms(), true);
    assert_eq!([rig.send(10), rig.send(10)], [["x=1"], ["x=2"]]);
}

#[test]
fn lost_end_of_another_nodes_log_waits_for_its_mark_and_for_a_rest_that_is_recovered_later() {
    let (mut lost, mut rig, mut third) = (plain(), plain(), plain());
    lost.logical_ms = 100.try_into().ok();
    for message in ["x=front", "x=rest", "x=end"] {
        lost.add(&[message]);
    }
    let CopiedBatch { end, bytes, .. } = lost.copies.remove(2);
    rig.adopt(vec![lost.copies.remove(0)]);
    rig.copies.clear();
    let portion = Portion { batches: vec![(end, bytes)], least_ms: 102, ..Portion::default() };
    assert_eq!(
        rig.buffer.recover(&(7, None), portion, &mut rig.copies).unwrap().0[0].order_ms,
        102
    );
    third.adopt(std::mem::take(&mut rig.copies));
    third.hold(101, false);
    assert_eq!(third.send(10), [""; 0]);
    rig.adopt(lost.copies);
    rig.hold(101, true);
    assert_eq!(rig.send(10), ["x=front", "x=rest"]);
    assert_eq!(rig.send(10), ["x=end"]);
}

#[test]
fn mark_holds_messages_by_their_logical_time_also_after_a_restart_or_a_recovery() {
    let (mut rig, mut other) = (plain(), plain());
    for (logical_ms, message) in [(1, "x=before"), (101, "x=after")] {
        rig.logical_ms = logical_ms.try_into().ok();
        rig.add(&[message]);
    }
    rig.restart();
    other.adopt(std::mem::take(&mut rig.copies));
    for rig in [&mut rig, &mut other] {
        rig.hold(100, false);
        assert_eq!(rig.send(10), ["x=before"]);
        assert_eq!([100, 101].map(|ms| rig.buffer.has_until("default", ms)), [false, true]);
    }
}

#[test]
fn recovery_into_a_full_buffer_evicts_nothing_and_is_not_evicted() {
    // The disk limit is enough for three messages.
    let small = || Rig::with(config(json!([]), json!({ "disk_max_bytes": "75B" })));
    let (mut lost, mut rig) = (small(), small());
    lost.add_aged(500, &["old=1", "old=2", "old=3"]);
    rig.add(&["new=1", "new=2", "new=3"]);
    rig.adopt(lost.copies);
    rig.add(&["new=4"]);
    assert_eq!(rig.send(10), ["old=1", "old=2", "old=3", "new=2", "new=3", "new=4"]);
}

#[test]
fn messages_delivered_behind_a_stuck_one_are_not_recovered() {
    let (mut lost, mut rig) = (plain(), plain());
    lost.add(&["x=stuck", "x=2", "x=3", "x=waiting"]);
    let sent = fetch(&mut lost.buffer, 0, 3);
    answer(&mut lost.buffer, &sent[1..], Answer::Delivered);
    let CopiedBatch { run, end, bytes, .. } = lost.copies.remove(0);
    let settled = lost.buffer.progress(None, false).settled_in(run).into();
    let portion = Portion { batches: vec![(end, bytes)], settled, ..Portion::default() };
    assert_eq!(rig.buffer.recover(&(7, None), portion, &mut rig.copies).unwrap().1, 2);
    assert_eq!(rig.send(10), ["x=stuck", "x=waiting"]);
}

#[test]
fn messages_delivered_before_a_restart_are_not_recovered() {
    let (mut lost, mut rig) = (plain(), plain());
    lost.add(&["x=stuck", "x=2", "x=3", "x=waiting"]);
    let sent = fetch(&mut lost.buffer, 0, 3);
    answer(&mut lost.buffer, &sent[1..], Answer::Delivered);
    let CopiedBatch { run, end, bytes, .. } = lost.copies.remove(0);
    lost.restart();
    let settled = lost.buffer.progress(None, false).settled_in(run).into();
    let portion = Portion { batches: vec![(end, bytes)], settled, ..Portion::default() };
    rig.buffer.recover(&(7, None), portion, &mut rig.copies).unwrap();
    assert_eq!(rig.send(10), ["x=stuck", "x=waiting"]);
}

#[test]
fn returning_node_skips_only_what_was_recovered() {
    let (mut failed, mut rig) = (plain(), plain());
    for message in ["x=1", "x=without-copy", "x=3"] {
        failed.add(&[message]);
    }
    failed.copies.remove(1);
    let recovered = rig.adopt(std::mem::take(&mut failed.copies));
    failed.restart();
    assert_eq!(recovered.iter().map(|it| failed.buffer.skip(None, it)).sum::<usize>(), 2);
    failed.restart();
    assert_eq!(failed.send(10), ["x=without-copy"]);
}

#[test]
fn rest_of_a_recovered_log_waits_for_the_mark_of_the_other_node_also_after_a_restart() {
    let mut failed = plain();
    failed.logical_ms = 100.try_into().ok();
    failed.add(&["x=1"]);
    let recovered = plain().adopt(std::mem::take(&mut failed.copies));
    failed.add(&["x=2"]);
    failed.buffer.skip(None, &recovered[0]);
    failed.restart();
    failed.hold(recovered[0].order_ms, false);
    assert_eq!(failed.send(10), [""; 0]);
    failed.buffer.holding(Vec::new());
    assert_eq!(failed.send(10), ["x=2"]);
}

#[test]
fn rest_of_a_recovered_log_waits_for_the_mark_of_the_other_node_if_it_is_recovered_too() {
    let (mut failed, mut third) = (plain(), plain());
    failed.logical_ms = 100.try_into().ok();
    failed.add(&["x=1"]);
    let recovered = plain().adopt(std::mem::take(&mut failed.copies));
    failed.add(&["x=2"]);
    assert_eq!(failed.buffer.progress(None, false).floor_ms, 0);
    failed.buffer.skip(None, &recovered[0]);
    let floor_ms = failed.buffer.progress(None, false).floor_ms;
    let CopiedBatch { end, bytes, .. } = failed.copies.remove(0);
    let portion = Portion { batches: vec![(end, bytes)], floor_ms, ..Portion::default() };
    third.buffer.recover(&(7, None), portion, &mut third.copies).unwrap();
    third.hold(recovered[0].order_ms, false);
    assert_eq!(third.send(10), [""; 0]);
    third.buffer.holding(Vec::new());
    assert_eq!(third.send(10), ["x=2"]);
}

#[test]
fn node_with_an_empty_disk_does_not_skip_new_messages_with_the_same_record_numbers() {
    let (mut lost, mut emptied) = (plain(), plain());
    lost.add_aged(500, &["x=1"]);
    emptied.add(&["x=2"]);
    let recovered = plain().adopt(lost.copies);
    assert_eq!(emptied.buffer.skip(None, &recovered[0]), 0);
    assert_eq!(emptied.send(10), ["x=2"]);
}

#[test]
fn recovery_pauses_while_its_log_is_full_also_after_a_restart() {
    let mut lost = plain();
    let mut rig = Rig::with(config(json!([]), json!({ "disk_max_bytes": "75B" })));
    lost.add(&["old=1", "old=2", "old=3", "old=4"]);
    rig.adopt(lost.copies);
    assert!(!rig.buffer.has_room_for(&(7, None)) && rig.buffer.has_room_for(&(8, None)));
    rig.restart();
    assert!(!rig.buffer.has_room_for(&(7, None)));
    assert_eq!(rig.send(10).len(), 4);
    assert!(rig.buffer.has_room_for(&(7, None)));
}

#[test]
fn dropping_held_messages_is_no_progress() {
    let mut rig = Rig::with(config(json!([]), json!({ "disk_max_bytes": "1KB" })));
    rig.hold(0, false);
    let message = format!("x={}", "a".repeat(300));
    rig.add(&[&message]);
    let (_, before) = rig.buffer.front("default");
    (0..10).for_each(|_| drop(rig.add(&[&message])));
    assert_eq!(rig.buffer.front("default").1, before);
    rig.buffer.holding(Vec::new());
    assert_ne!(rig.buffer.front("default").1, before);
    assert!(rig.send(20).len() < 11);
}

#[test]
fn held_log_from_before_a_restart_leaves_room_for_the_backlog_that_it_waits_for() {
    let (mut lost, mut rig) =
        (plain(), Rig::with(config(json!([]), json!({ "disk_max_bytes": "1KB" }))));
    lost.add(&[format!("x={}", "a".repeat(2_000))]);
    rig.adopt(lost.copies);
    rig.restart();
    assert!(!rig.buffer.has_room_for(&(8, None)));
    rig.hold(0, false);
    assert!(rig.buffer.has_room_for(&(8, None)));
}

#[test]
fn mark_covers_an_evicted_message_until_it_is_answered() {
    for result in [Answer::Delivered, Answer::Unanswered, Answer::Unsent] {
        let mut rig = Rig::with(config(json!([]), json!({ "disk_max_bytes": "1KB" })));
        let message = format!("x={}", "a".repeat(600));
        rig.logical_ms = 1.try_into().ok();
        rig.add_aged(500, &[&message]);
        let (sent, front) = (fetch(&mut rig.buffer, 0, 1), rig.buffer.front("default"));
        rig.logical_ms = 101.try_into().ok();
        rig.add(&[&message]);
        assert_eq!(rig.buffer.stats().dropped_queue_full, 1);
        assert!(rig.buffer.has_until("default", 100));
        assert_eq!(rig.buffer.front("default"), front);
        answer(&mut rig.buffer, &sent, result);
        assert!(!rig.buffer.has_until("default", 100));
    }
}

#[test]
fn class_needs_a_mark_while_its_only_message_is_evicted_and_in_flight() {
    let mut rig = Rig::with(config(three_priorities(), json!({ "disk_max_bytes": "1KB" })));
    rig.add(&[format!("low={}", "a".repeat(600))]);
    let sent = fetch(&mut rig.buffer, 0, 1);
    rig.add(&[format!("high={}", "a".repeat(600))]);
    rig.buffer.maintain();
    let waits = |rig: &Rig| rig.buffer.waiting_classes().any(|it| &*it == "low");
    assert_eq!((rig.buffer.stats().messages, waits(&rig)), (1, true));
    answer(&mut rig.buffer, &sent, Answer::Delivered);
    assert!(!waits(&rig));
}

#[test]
fn latest_value_from_after_a_mark_goes_behind_the_marked_ones() {
    let mut rig = Rig::new(json!([{ "name": "state", "latest": true }]));
    rig.logical_ms = 1.try_into().ok();
    rig.add(&["state/a=1", "state/b=1"]);
    rig.logical_ms = 101.try_into().ok();
    rig.add(&["state/a=2"]);
    assert!(rig.buffer.has_until("state", 100));
    assert_eq!(rig.send(1), ["state/b=1"]);
    assert!(!rig.buffer.has_until("state", 100));
    assert_eq!(rig.send(10), ["state/a=2"]);
}
