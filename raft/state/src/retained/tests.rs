use super::command::{RetainedCommand, RetainedReply};
use super::*;
use crate::changes::{Changes, Event, StoredWrite};
use crate::command::{FEATURES, Limits};
use crate::old_forms::{OldRules, decoded};
use crate::types::Opaque;

const LIMITS: Limits = Limits {
    retained_count_max: 2,
    retained_bytes_max: 20,
    retained_message_max: 10,
    remote_routes_max: 0,
    remote_actors_max: 0,
    links_max: 0,
    alarm_history_max: 0,
};

fn apply(retained: &mut Retained, index: u64, command: RetainedCommand) -> RetainedReply {
    retained.apply(index, (&LIMITS, OldRules::at(FEATURES)), &command, &mut Changes::default())
}

fn set(topic: &str, bytes: usize, expiry_at_ms: Option<Millis>) -> RetainedCommand {
    let message = Opaque::new(vec![7; bytes]);
    RetainedCommand::Set { topic: topic.into(), message, expiry_at_ms }
}

fn done(revision: Revision, replaced: u32) -> RetainedReply {
    RetainedReply::Done { revision, replaced }
}

#[test]
fn set_replaces_and_clear_removes_the_retained_message() {
    let mut r = Retained::default();
    let empty = r.digest();
    assert_eq!(apply(&mut r, 1, set("a", 3, None)), done(1, 0));
    assert_eq!(apply(&mut r, 2, set("a", 4, Some(9))), done(2, 1));
    assert_eq!((r.count(), r.bytes()), (1, 5));
    assert_eq!(apply(&mut r, 3, RetainedCommand::Clear { topic: "a".into() }), done(3, 1));
    assert_eq!(apply(&mut r, 4, RetainedCommand::Clear { topic: "a".into() }), done(4, 0));
    assert_eq!(r, Retained::default());
    assert_eq!(r.digest(), empty);
}

#[test]
fn write_over_a_limit_keeps_the_old_retained_value_l8() {
    let mut r = Retained::default();
    assert_eq!(apply(&mut r, 1, set("a", 11, None)), RetainedReply::TooLarge { limit: 10 });
    apply(&mut r, 2, set("a", 9, None));
    apply(&mut r, 3, set("b", 9, None));
    let full = RetainedReply::Full { count: 2, bytes: 20 };
    assert_eq!(apply(&mut r, 4, set("b", 10, None)), full);
    assert_eq!(apply(&mut r, 5, set("c", 0, None)), full);
    assert_eq!(apply(&mut r, 6, set("b", 9, None)), done(6, 1), "the same size still fits");
    assert_eq!(apply(&mut r, 7, set("a/+", 1, None)), RetainedReply::InvalidTopic);
}

#[test]
fn expire_command_keeps_a_message_that_was_rewritten_meanwhile() {
    let mut r = Retained::default();
    apply(&mut r, 1, set("a", 1, Some(100)));
    apply(&mut r, 2, set("b", 1, Some(100)));
    assert_eq!(r.due(99, 10, |_| 0), []);
    let due = r.due(100, 10, |_| 0);
    assert_eq!(due.len(), 2);
    apply(&mut r, 3, set("b", 1, Some(500)));
    assert_eq!(apply(&mut r, 4, RetainedCommand::Expire { messages: due }), done(4, 1));
    assert!(r.get("a").is_none() && r.get("b").is_some());
    assert_eq!(r.due(1000, 10, |_| 0), [RetainedRef { topic: "b".into(), revision: 3 }]);
}

#[test]
fn paging_by_filter_returns_every_match_once() {
    let limits = Limits::default();
    let mut r = Retained::default();
    for n in 0..300 {
        r.apply(
            1,
            (&limits, OldRules::at(FEATURES)),
            &set(&format!("a/{n}"), 1, None),
            &mut Changes::default(),
        );
    }
    r.apply(1, (&limits, OldRules::at(FEATURES)), &set("$SYS/x", 1, None), &mut Changes::default());
    let (mut cursor, mut topics) = (Some(0), BTreeSet::new());
    while let Some(at) = cursor {
        let (page, next) = r.page("#", at, 20);
        assert!(page.iter().all(|(topic, _)| topics.insert(topic.to_string())));
        cursor = next;
    }
    assert_eq!(topics.len(), 300, "`#` does not match $-topics");
    let (page, next) = r.page("a/7", 0, 20);
    assert_eq!((page.len(), next), (1, None));
}

fn write(topic: &str, payload: &str, client: &str, at_ms: Millis) -> RetainedCommand {
    let message = (!payload.is_empty()).then(|| Opaque::new(payload.as_bytes().to_vec()));
    let stamp = Stamp::new(at_ms, Some("eu"), client, payload.as_bytes());
    RetainedCommand::Write(decoded((topic, message, None::<Millis>, stamp, true)))
}

fn after(writes: [(&str, &str, Millis); 2]) -> Option<Vec<u8>> {
    let mut r = Retained::default();
    for (payload, client, at_ms) in writes {
        apply(&mut r, 1, write("t", payload, client, at_ms));
    }
    r.get("t").map(|value| value.message.read().to_vec())
}

#[test]
fn retained_writes_of_two_clients_give_the_same_value_in_either_order() {
    for (a, b) in [("a", "b"), ("a", ""), ("", "b")] {
        let later = (!b.is_empty()).then(|| b.into());
        assert_eq!(after([(a, "1", 5), (b, "2", 6)]), later);
        assert_eq!(after([(b, "2", 6), (a, "1", 5)]), later);
        assert_eq!(after([(a, "1", 5), (b, "2", 5)]), after([(b, "2", 5), (a, "1", 5)]));
    }
}

#[test]
fn a_client_whose_clock_jumps_back_still_replaces_its_own_value() {
    assert_eq!(after([("a", "1", 9), ("b", "1", 2)]), Some(b"b".into()));
}

#[test]
fn oldest_tombstones_are_evicted_at_the_memory_limit() {
    let (mut r, topic) = (Retained::default(), |n: u64| format!("{n:060000}"));
    for n in 1..=100 {
        apply(&mut r, n, write(&topic(n), "", "c", n));
    }
    assert!(r.stamp(&topic(1)).is_none() && r.stamp(&topic(100)).is_some());
}

/// Writes a will with this date, and removes it as expired at this feature level.
fn expire(retained: &mut Retained, topic: &str, at_ms: Millis, level: u32) {
    expire_from(retained, topic, (Stamp::new(at_ms, None, "valve", b"off"), true), level);
}

fn expire_from(retained: &mut Retained, topic: &str, (stamp, is_will): (Stamp, bool), level: u32) {
    let messages = vec![RetainedRef { topic: topic.into(), revision: 1 }];
    let put = RetainedCommand::Put {
        topic: topic.into(),
        message: Some(Opaque::new(b"off".to_vec())),
        expiry_at_ms: None,
        stamp,
        writer: Writer { is_will, ..Writer::default() },
        timing: Timing::Prompt,
    };
    for command in [put, RetainedCommand::Expire { messages }] {
        let reply = retained.apply(
            1,
            (&Limits::default(), OldRules::at(level)),
            &command,
            &mut Changes::default(),
        );
        assert!(matches!(reply, RetainedReply::Done { .. }), "{reply:?}");
    }
}

#[test]
fn expired_value_or_copy_of_a_will_leaves_no_tombstone() {
    for (link, is_will) in [(None, false), (Some("eu"), true)] {
        let (mut r, stamp) = (Retained::default(), Stamp::new(100, link, "valve", b"off"));
        expire_from(&mut r, "t", (stamp, is_will), FEATURES);
        assert_eq!(r.stamp("t"), None);
    }
}

#[test]
fn expired_will_keeps_older_writes_out_except_in_old_logs() {
    for (level, at_ms, is_stored) in [(11, 99, false), (11, 101, true), (10, 99, true)] {
        let mut r = Retained::default();
        expire(&mut r, "t", 100, level);
        assert_eq!((r.count(), r.bytes()), (0, 0));
        apply(&mut r, 2, write("t", "on", "controller", at_ms));
        assert_eq!(r.get("t").is_some(), is_stored, "level {level}, date {at_ms}");
    }
}

#[test]
fn deletions_and_expired_wills_do_not_evict_each_other() {
    let (mut r, topic) = (Retained::default(), |n: u64| format!("{n:060000}"));
    apply(&mut r, 1, write("deleted", "", "c", 1));
    (101..=200).for_each(|n| expire(&mut r, &topic(n), n, FEATURES));
    assert!(r.stamp("deleted").is_some() && r.stamp(&topic(101)).is_none());
    (201..=300).for_each(|n| _ = apply(&mut r, n, write(&topic(n), "", "c", n)));
    assert!(r.stamp("deleted").is_none() && r.stamp(&topic(200)).is_some());
}

fn put(payload: &str, epoch: u64, at_ms: Millis) -> RetainedCommand {
    RetainedCommand::Put {
        topic: "t".into(),
        message: (!payload.is_empty()).then(|| Opaque::new(payload.as_bytes().to_vec())),
        expiry_at_ms: None,
        stamp: Stamp::new(at_ms, None, "valve", payload.as_bytes()),
        writer: Writer { epoch, ..Writer::default() },
        timing: Timing::Prompt,
    }
}

#[test]
fn write_of_a_lost_session_replaces_neither_a_value_nor_a_deletion() {
    for newer in ["new", ""] {
        let (mut r, mut changes) = (Retained::default(), Changes::default());
        apply(&mut r, 1, put(newer, 2, 100));
        let reply =
            r.apply(2, (&LIMITS, OldRules::at(FEATURES)), &put("old", 1, 200), &mut changes);
        assert_eq!(reply, RetainedReply::Superseded);
        assert_eq!(r.get("t").map(|it| it.message.read()).unwrap_or_default(), newer);
        let event = Event::Retained(StoredWrite {
            topic: "t".into(),
            at_ms: 201,
            revision: 2,
            is_contested: true,
            needs_comparison: false,
            is_fetched: false,
        });
        assert_eq!((changes.events, r.newest_date_ms()), (vec![event], Some(201)));
    }
}

/// A write or deletion that `client` made through `node`.
fn put_through(node: u32, client: &str, payload: &str, at: (Millis, Timing)) -> RetainedCommand {
    RetainedCommand::Put {
        topic: "t".into(),
        message: (!payload.is_empty()).then(|| Opaque::new(payload.as_bytes().to_vec())),
        expiry_at_ms: None,
        stamp: Stamp::new(at.0, None, client, payload.as_bytes()),
        writer: Writer { epoch: 1, node, ..Writer::default() },
        timing: at.1,
    }
}

#[test]
fn newest_write_wins_wherever_gathered_writes_enter_the_log() {
    let cases = [Timing::Prompt, Timing::Gathered].map(|it| [(it, "x"), (it, "")]);
    for (timing, newest) in cases.into_iter().flatten() {
        let all = [
            put_through(1, "a", "1", (1_000, Timing::Gathered)),
            put_through(2, "b", "", (1_010, Timing::Gathered)),
            put_through(3, "c", newest, (1_020, timing)),
        ];
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let mut r = Retained::default();
            for (index, at) in (1..).zip(order) {
                apply(&mut r, index, all[at].clone());
            }
            let value = r.get("t").map(|it| it.message.read()).unwrap_or_default();
            assert_eq!(value, newest, "{timing:?} {order:?}");
        }
    }
}

#[test]
fn local_writes_and_deletions_remember_the_last_value_that_the_remote_had() {
    let mut r = Retained::default();
    let follows = |r: &Retained, payload: &str| {
        r.stamp("t").is_some_and(|it| it.follows_copy("eu", payload.as_bytes()))
    };
    apply(&mut r, 1, write("t", "offline", "door", 1));
    for (index, payload) in [(2, "online"), (3, ""), (4, "open")] {
        apply(&mut r, index, put(payload, 1, index * 1_000));
        assert!(follows(&r, "offline") && !follows(&r, "online"), "{payload}");
    }
    let matched = |revision| RetainedCommand::Matched {
        link: "eu".into(),
        messages: vec![RetainedRef { topic: "t".into(), revision }],
    };
    apply(&mut r, 5, matched(2));
    assert!(follows(&r, "offline"), "the comparison saw an earlier value");
    apply(&mut r, 6, matched(4));
    apply(&mut r, 7, put("shut", 1, 7_000));
    assert!(follows(&r, "open") && !follows(&r, "offline"));
}

#[test]
fn step_of_the_clock_moves_a_reported_date_no_further_than_it_was_clamped() {
    for payload in ["x", ""] {
        let mut r = Retained::default();
        let shared = |r: &Retained, reported_ms| {
            r.stamp("t").map(|it| it.shared_date_ms(it.at_ms + 600_000, reported_ms))
        };
        apply(&mut r, 1, put_through(1, "link", payload, (1_000, Timing::Remote)));
        let dates = [None, Some(1_000), Some(1_020), Some(900_000)].map(|it| shared(&r, it));
        assert_eq!(dates, [1_000, 1_000, 1_020, 601_000].map(Some));
        apply(&mut r, 2, put_through(1, "valve", payload, (2_000, Timing::Prompt)));
        assert_eq!(shared(&r, None), Some(602_000));
    }
}

#[test]
fn replacement_applies_only_if_the_topic_has_had_no_other_write() {
    let replace = |seen| RetainedCommand::Replace {
        topic: "t".into(),
        message: Some(Opaque::new(vec![1])),
        expiry_at_ms: None,
        stamp: Stamp::new(50, Some("eu"), "c", &[1]),
        is_will: false,
        seen,
    };
    for newer in ["new", ""] {
        let mut r = Retained::default();
        apply(&mut r, 1, put("old", 1, 100));
        let old = r.stamp("t");
        apply(&mut r, 2, put(newer, 1, 200));
        for seen in [None, old] {
            assert_eq!(apply(&mut r, 3, replace(seen)), RetainedReply::Superseded);
        }
        let present = r.stamp("t");
        apply(&mut r, 4, replace(present));
        assert_eq!(r.get("t").map(|it| (it.stamp.at_ms, it.fetched_at())), Some((50, 4)));
    }
}
