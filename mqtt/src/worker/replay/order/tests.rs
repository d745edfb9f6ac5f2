use spanmq_state::Writer;

use super::*;
use crate::ids::MessageIds;

const NOW: Instant = Instant::BOOT;

/// Builds retained messages on one topic with these dates.
fn values<const N: usize>(times_ms: [u64; N]) -> [Message; N] {
    let mut ids = MessageIds::new();
    times_ms.map(|timestamp_ms| {
        let (topic, payload) = (TopicName::new("t").unwrap(), timestamp_ms.to_string());
        Message { timestamp_ms, ..crate::worker::sys_topics::message(topic, payload, &mut ids) }
    })
}

fn stamp(message: &Message, client: &str) -> Stamp {
    Stamp::new(message.timestamp_ms, None, client, &message.payload)
}

/// Offers a live message of `client` at 9 s, while the store has `stored`.
fn admit(recent: &mut RecentValues, live: &Message, client: &str, stored: Option<Stamp>) -> bool {
    let timing = if live.id.is_backdated() { Timing::Backdated } else { Timing::Prompt };
    recent.admit((NOW, 9_000), live, (stamp(live, client), timing), || stored)
}

fn corrections(recent: &mut RecentValues, stored: Stamp) -> usize {
    let due = recent.due_doubts(NOW + CORRECTION_DELAY, |_| Some(stored));
    due.iter().filter(|(_, last)| needs_correction(last, &stored)).count()
}

#[test]
fn older_message_after_a_newer_one_is_delivered_and_corrected_once() {
    let [first, second, new] = values([1_000, 2_000, 5_000]);
    let (mut recent, stored) = (RecentValues::default(), stamp(&new, "new"));
    assert!(admit(&mut recent, &new, "new", None));
    assert!([first, second].iter().all(|it| admit(&mut recent, it, "old", Some(stored))));
    assert_eq!(recent.due_doubts(NOW, |_| Some(stored)), []);
    assert_eq!((corrections(&mut recent, stored), corrections(&mut recent, stored)), (1, 0));
}

#[test]
fn late_write_of_an_earlier_connection_is_corrected_after_a_quick_reconnect() {
    let [old, new] = values([1_000, 1_100]);
    for (client, expected) in [("device", 1), ("rival", 0)] {
        let newer = stamp(&new, client).by(Writer { connection: 1, ..Writer::default() });
        for was_delivered in [true, false] {
            let mut recent = RecentValues::default();
            if was_delivered {
                recent.note(NOW, &new, newer);
            }
            assert!(admit(&mut recent, &old, "device", (!was_delivered).then_some(newer)));
            assert_eq!(corrections(&mut recent, newer), expected, "{client} {was_delivered}");
        }
    }
}

#[test]
fn correction_waits_for_a_store_that_lags() {
    let [old, new] = values([1_000, 5_000]);
    let (mut recent, stamps) = (RecentValues::default(), [stamp(&old, "a"), stamp(&new, "b")]);
    assert!(admit(&mut recent, &new, "b", None) && admit(&mut recent, &old, "a", None));
    assert_eq!(recent.due_doubts(NOW + CORRECTION_DELAY, |_| Some(stamps[0])), []);
    let due = recent.due_doubts(NOW + 2 * CORRECTION_DELAY, |_| Some(stamps[1]));
    assert!(needs_correction(&due[0].1, &stamps[1]));
    // The newer write may never be stored.
    assert!(admit(&mut recent, &new, "b", None) && admit(&mut recent, &old, "a", None));
    assert_eq!(recent.due_doubts(NOW + STORING_MAX, |_| None).len(), 1);
}

#[test]
fn no_correction_is_sent_if_the_newest_value_follows_live() {
    let [old, new] = values([1_000, 5_000]);
    for writer in ["old", "new"] {
        let (mut recent, stored) = (RecentValues::default(), stamp(&new, writer));
        assert!(admit(&mut recent, &old, "old", Some(stored)));
        assert!(admit(&mut recent, &new, writer, Some(stored)));
        assert_eq!(corrections(&mut recent, stored), 0);
    }
}

#[test]
fn late_write_is_corrected_only_if_its_connections_newer_value_does_not_follow() {
    let [old, new] = values([1_000, 5_000]);
    let stored = stamp(&new, "device");
    for delivered_by in [None, Some("device"), Some("rival")] {
        for does_follow in [false, true] {
            let mut recent = RecentValues::default();
            if let Some(client) = delivered_by {
                recent.note(NOW, &new, stamp(&new, client));
            }
            assert!(admit(&mut recent, &old, "device", Some(stored)));
            assert_eq!(corrections(&mut recent, stored), 0, "it may still be on its way");
            if does_follow {
                assert!(admit(&mut recent, &new, "device", Some(stored)));
            }
            let due = recent.due_doubts(NOW + STORING_MAX, |_| Some(stored));
            let is_corrected = due.iter().any(|(_, last)| needs_correction(last, &stored));
            assert_eq!(is_corrected, !does_follow, "{delivered_by:?}");
        }
    }
}

#[test]
fn superseded_will_or_backdated_write_is_left_out() {
    let [old, new] = values([1_000, 5_000]);
    for id in [old.id.for_will(), old.id.backdated()] {
        let (old, mut recent) = (Message { id, ..old.clone() }, RecentValues::default());
        assert!(!admit(&mut recent, &old, "old", Some(stamp(&new, "new"))));
        assert!(admit(&mut recent, &old, "old", None));
        assert!(admit(&mut recent, &new, "new", None));
        assert!(!admit(&mut recent, &old, "old", None));
    }
}

#[test]
fn will_is_delivered_behind_the_newer_will_of_another_client() {
    let mut recent = RecentValues::default();
    let mut admit = |will: &Message, client| {
        let stamp = stamp(will, client).by(Writer { is_will: true, ..Writer::default() });
        recent.admit((NOW, 9_000), will, (stamp, Timing::Backdated), || None)
    };
    let [old, new] = values([1_000, 5_000]).map(|it| Message { id: it.id.for_will(), ..it });
    assert!(admit(&new, "b") && admit(&old, "a"));
}

#[test]
fn backdated_write_that_may_be_acknowledged_is_delivered_and_corrected() {
    let ([old, new], mut recent) = (values([8_000, 8_900]), RecentValues::default());
    let old = Message { id: old.id.backdated(), qos: QoS::AtLeastOnce, ..old };
    assert!(admit(&mut recent, &new, "new", None) && admit(&mut recent, &old, "old", None));
    assert_eq!(corrections(&mut recent, stamp(&new, "new")), 1);
}

#[test]
fn write_that_the_store_overrules_later_is_corrected() {
    let ([old, new], mut recent) = (values([1_000, 5_000]), RecentValues::default());
    assert!(admit(&mut recent, &old, "old", None));
    recent.contested(NOW, "t");
    assert_eq!(corrections(&mut recent, stamp(&new, "new")), 1);
}

#[test]
fn delivery_to_departed_subscribers_causes_no_correction() {
    let ([old, new], mut recent) = (values([1_000, 5_000]), RecentValues::default());
    assert!(admit(&mut recent, &old, "old", None));
    recent.note_no_subscriber("t");
    recent.contested(NOW, "t");
    assert_eq!(corrections(&mut recent, stamp(&new, "new")), 0);
}

#[test]
fn delivery_to_departed_subscribers_still_outranks_a_late_write() {
    let ([old, new], mut recent) = (values([8_600, 8_900]), RecentValues::default());
    let old = Message { id: old.id.backdated(), qos: QoS::AtLeastOnce, ..old };
    assert!(admit(&mut recent, &new, "new", None));
    recent.note_no_subscriber("t");
    assert!(admit(&mut recent, &old, "old", None));
    assert_eq!(corrections(&mut recent, stamp(&new, "new")), 1);
}

#[test]
fn stored_retained_message_is_skipped_after_a_newer_live_delivery() {
    let ([old, new], mut recent) = (values([5_000, 5_000]), RecentValues::default());
    let since = recent.since(5_000);
    recent.note(NOW, &new, stamp(&new, "c"));
    assert_eq!(recent.judge(5_001, &old, since, true), Verdict::Skip);
    assert_eq!(recent.judge(5_001, &new, since, true), Verdict::Skip);
    assert_eq!(recent.judge(5_001, &new, since, false), Verdict::Send);
    assert_eq!(recent.judge(5_001, &new, recent.since(5_001), true), Verdict::Send);
}

#[test]
fn recent_retained_message_is_replayed_at_once_only_if_it_predates_the_subscribe() {
    let [before, stored, after] = values([4_990, 4_995, 5_010]);
    let recent = RecentValues::default();
    let since = recent.since(5_000);
    assert_eq!(recent.judge(5_020, &after, since, true), Verdict::Wait);
    assert_eq!(recent.judge(5_020, &stored, since, true), Verdict::SendAhead);
    assert_eq!(recent.judge(19_000, &stored, since, true), Verdict::Send);
    let ahead = Ahead::new(&stored, since, true);
    assert!(ahead.replaces(&before, true) && !ahead.replaces(&after, false));
    let beside_another = Ahead::new(&stored, since, false);
    assert!(beside_another.replaces(&before, false) && !beside_another.replaces(&before, true));
}

#[test]
fn late_write_is_corrected_by_a_later_value_from_a_link_unless_that_is_dated_ahead() {
    for (link_ms, is_corrected) in [(8_000, true), (600_000, false)] {
        let (mut recent, [late]) = (RecentValues::default(), values([1_000]));
        let stored = Stamp::new(link_ms, Some("eu"), "device", b"newer");
        let last = stamp(&late, "device");
        assert!(recent.admit((NOW, 9_000), &late, (last, Timing::Prompt), || Some(stored)));
        let due = recent.due_doubts(NOW + CORRECTION_DELAY, |_| Some(stored));
        assert_eq!(due.iter().any(|(_, last)| needs_correction(last, &stored)), is_corrected);
    }
}

#[test]
fn fresh_will_from_before_a_sessions_arrival_is_corrected_once_the_store_has_the_newer_value() {
    let [mut will, value] = values([8_700, 8_800]);
    will.id = will.id.for_will();
    let (of_will, of_value) = (stamp(&will, "old"), stamp(&value, "new"));
    for (arrived_ms, expected) in [(8_600, 0), (8_900, 1)] {
        let mut recent = RecentValues::default();
        recent.note_arrival(arrived_ms);
        assert!(admit(&mut recent, &will, "old", None));
        assert_eq!(corrections(&mut recent, of_will), 0, "the store lags");
        let due = recent.due_doubts(NOW + 2 * CORRECTION_DELAY, |_| Some(of_value));
        let count = due.iter().filter(|(_, last)| needs_correction(last, &of_value)).count();
        assert_eq!(count, expected);
    }
}

#[test]
fn late_copy_of_a_value_from_a_link_is_corrected_by_its_clients_later_one() {
    let [old, new] = values([1_000, 2_000]);
    let over_link = |it: &Message| Stamp::new(it.timestamp_ms, Some("eu"), "truck", &it.payload);
    for (late, expected) in [(&old, 1), (&new, 0)] {
        let mut recent = RecentValues::default();
        recent.doubt_link(NOW, &late.topic, over_link(late), Some(over_link(&new)));
        assert_eq!(corrections(&mut recent, over_link(&new)), expected);
    }
}

#[test]
fn late_value_from_a_link_is_corrected_although_the_store_refuses_a_write_meanwhile() {
    let ([old, new], mut recent) = (values([1_000, 5_000]), RecentValues::default());
    let stored = stamp(&new, "truck");
    assert!(admit(&mut recent, &new, "truck", None));
    let late = Stamp::new(old.timestamp_ms, Some("eu"), "truck", &old.payload);
    recent.doubt_link(NOW, &old.topic, late, Some(stored));
    recent.contested(NOW, "t");
    assert_eq!(corrections(&mut recent, stored), 1);
}
