//! Tests of the delivery and order checkers (P1, P2, P3, P7, P8) on small synthetic histories.

use serde_json::json;

use super::{Exemption, Promise, Violation, delivery, order};
use crate::chaos::history::build::event;
use crate::chaos::history::{Event, Kind, Op};
use crate::chaos::plan::{LinkKind, Plan};

/// A history in which a persistent client on `a/n1` is subscribed to `#` at QoS 2 from 2 ms on.
fn subscribed() -> Vec<Event> {
    vec![
        event(1, Kind::Ok, "sub", Op::Connect, "", json!({"persistent": true, "present": false})),
        event(2, Kind::Ok, "sub", Op::Subscribe, "#", json!({"qos": 2})),
    ]
}

fn published(at: u64, number: u64, qos: u64, code: u64) -> [Event; 2] {
    let invoke = json!({"s": number, "c": 1, "qos": qos});
    let ok = json!({"s": number, "code": code});
    [
        event(at, Kind::Invoke, "pub", Op::Publish, "x/1", invoke),
        event(at + 1, Kind::Ok, "pub", Op::Publish, "x/1", ok),
    ]
}

fn received(at: u64, number: u64, qos: u64) -> Event {
    event(at, Kind::Recv, "sub", Op::Deliver, "x/1", json!({"p": "pub", "s": number, "qos": qos}))
}

fn without_copies() -> Plan {
    Plan { without_copies: true, ..Plan::default() }
}

/// The guarantees of the violations that have no exemption.
fn promises(found: &[Violation]) -> Vec<Promise> {
    found.iter().filter(|it| it.exemption.is_none()).map(|it| it.promise).collect()
}

fn delivered(history: &[Event]) -> Vec<Promise> {
    promises(&delivery::check(history, &Plan::default()).0)
}

#[test]
fn checker_accepts_an_acknowledged_message_that_was_delivered() {
    let mut history = subscribed();
    history.extend(published(3, 1, 1, 0));
    history.push(received(9, 1, 1));
    assert_eq!(delivered(&history), []);
}

#[test]
fn checker_reports_an_acknowledged_but_undelivered_message_as_lost() {
    let mut history = subscribed();
    history.extend(published(3, 1, 1, 0));
    let (found, counts) = delivery::check(&history, &Plan::default());
    assert_eq!(promises(&found), [Promise::P1]);
    assert_eq!(counts.lost, 1);
}

#[test]
fn checker_accepts_loss_of_a_publish_that_is_unacknowledged_or_precedes_the_suback() {
    let mut history = subscribed();
    // This publish starts before the SUBACK, so it need not be delivered.
    history.splice(0..0, published(0, 1, 1, 0));
    let invoke = json!({"s": 2, "c": 1, "qos": 1});
    history.push(event(5, Kind::Invoke, "pub", Op::Publish, "x/1", invoke));
    history.push(event(6, Kind::Info, "pub", Op::Publish, "x/1", json!({"s": 2})));
    assert_eq!(delivered(&history), []);
}

#[test]
fn checker_reports_delivery_of_a_message_that_was_never_published() {
    let mut history = subscribed();
    history.push(received(9, 7, 1));
    assert_eq!(delivered(&history), [Promise::P1]);
}

#[test]
fn checker_reports_a_qos_2_duplicate_even_after_a_disconnect() {
    let mut history = subscribed();
    history.extend(published(3, 1, 2, 0));
    history.push(received(5, 1, 2));
    history.push(event(6, Kind::Info, "sub", Op::Disconnect, "", json!(null)));
    history.push(received(9, 1, 2));
    assert_eq!(delivered(&history), [Promise::P2]);
}

#[test]
fn qos_2_duplicate_after_a_takeover_is_exempt_only_without_copies() {
    let mut history = subscribed();
    history.extend(published(3, 1, 2, 0));
    history.push(received(5, 1, 2));
    history.push(event(6, Kind::Nemesis, "nemesis", Op::Fault, "1", json!({})));
    history.push(event(7, Kind::Info, "sub", Op::Disconnect, "", json!(null)));
    let again = json!({"persistent": true, "present": true});
    history.push(event(8, Kind::Ok, "sub", Op::Connect, "", again).on("a/n2"));
    history.push(received(9, 1, 2));
    let (found, _) = delivery::check(&history, &Plan::default());
    assert_eq!(promises(&found), [Promise::P2]);
    let (found, _) = delivery::check(&history, &without_copies());
    assert_eq!(found[0].exemption, Some(Exemption::DuplicateWithoutCopies));
}

#[test]
fn adoption_of_the_publisher_allows_a_qos_2_duplicate_only_of_its_unacknowledged_message() {
    let breaks = |plan: &Plan, is_adopted: bool, acknowledged_at: u64| {
        let connected = |at, present| {
            let value = json!({"persistent": true, "present": present});
            event(at, Kind::Ok, "pub", Op::Connect, "", value)
        };
        let mut history = subscribed();
        history.extend([
            connected(3, false),
            event(4, Kind::Invoke, "pub", Op::Publish, "x/1", json!({"s": 1, "c": 1, "qos": 2})),
            event(acknowledged_at, Kind::Ok, "pub", Op::Publish, "x/1", json!({"s": 1, "code": 0})),
            received(5, 1, 2),
            event(6, Kind::Nemesis, "nemesis", Op::Fault, "1", json!({})),
            event(7, Kind::Info, "pub", Op::Disconnect, "", json!(null)),
            connected(9, true).on("a/n2"),
            received(10, 1, 2),
        ]);
        let adoption = event(8, Kind::State, "observer", Op::Adopted, "", json!({}));
        history.extend(is_adopted.then_some(adoption));
        history.sort_by_key(|event| event.t_us);
        promises(&delivery::check(&history, plan).0)
    };
    assert_eq!(breaks(&without_copies(), true, 11), []);
    assert_eq!(breaks(&without_copies(), true, 6), [Promise::P2]);
    assert_eq!(breaks(&without_copies(), false, 11), [Promise::P2]);
    assert_eq!(breaks(&Plan::default(), true, 11), [Promise::P2]);
}

#[test]
fn retained_value_may_be_repeated_only_after_an_older_deletion_has_arrived() {
    let write = |at, number, clear| {
        let invoke = json!({"s": number, "c": 1, "qos": 1, "retain": true, "clear": clear});
        event(at, Kind::Invoke, "pub", Op::Publish, "x/1", invoke)
    };
    let cleared = |at, topic| event(at, Kind::Recv, "sub", Op::Cleared, topic, json!({"qos": 1}));
    for (between, violated) in [
        (vec![cleared(8, "x/1")], &[][..]),
        (vec![], &[Promise::P1]),
        (vec![cleared(8, "x/2")], &[Promise::P1]),
        (vec![write(7, 3, true), cleared(8, "x/1")], &[Promise::P1]),
    ] {
        let mut history = subscribed();
        history.extend([write(3, 1, true), write(4, 2, false), received(5, 2, 1)]);
        history.extend(between);
        history.push(received(9, 2, 1));
        assert_eq!(delivered(&history), violated);
    }
}

#[test]
fn retained_value_may_be_repeated_behind_a_concurrent_write_but_not_a_later_one() {
    for (other_sent_at, violated) in [(11, &[][..]), (21, &[Promise::P1])] {
        let write = json!({"s": 1, "c": 1, "qos": 1, "retain": true});
        let of_other = json!({"p": "other", "s": 1, "qos": 1});
        let mut history = subscribed();
        history.extend([
            event(10, Kind::Invoke, "pub", Op::Publish, "x/1", write.clone()),
            event(20, Kind::Ok, "pub", Op::Publish, "x/1", json!({"s": 1, "code": 0})),
            event(other_sent_at, Kind::Invoke, "other", Op::Publish, "x/1", write),
            received(30, 1, 1),
            event(31, Kind::Recv, "sub", Op::Deliver, "x/1", of_other),
            received(32, 1, 1),
        ]);
        history.sort_by_key(|event| event.t_us);
        assert_eq!(delivered(&history), violated);
    }
}

fn kill() -> Event {
    event(2, Kind::Nemesis, "nemesis", Op::Fault, "1", json!({"fault": "N8 kill Leader"}))
}

#[test]
fn crash_excuses_a_duplicate_only_at_qos_1() {
    for (qos, violated) in [(0, &[Promise::P8][..]), (1, &[]), (2, &[Promise::P2])] {
        let mut history = subscribed();
        history.push(kill());
        history.extend(published(3, 1, qos, 0));
        history.extend([received(5, 1, qos), received(9, 1, qos)]);
        assert_eq!(delivered(&history), violated);
    }
}

#[test]
fn crash_does_not_excuse_reordering_on_a_link() {
    let mut history = subscribed();
    history.push(kill());
    history.extend(
        [published(3, 1, 1, 0), published(5, 2, 1, 0)].concat().into_iter().map(|it| it.on("b/n1")),
    );
    history.extend([received(20, 2, 1), received(21, 1, 1)]);
    assert_eq!(promises(&order::check(&history, &Plan::default())), [Promise::P7]);
}

#[test]
fn checker_accepts_a_qos_1_duplicate_only_after_a_disconnect() {
    let mut history = subscribed();
    history.extend(published(3, 1, 1, 0));
    history.push(received(5, 1, 1));
    history.push(received(9, 1, 1));
    assert_eq!(delivered(&history), [Promise::P1]);
    history.insert(5, event(6, Kind::Info, "sub", Op::Disconnect, "", json!(null)));
    assert_eq!(delivered(&history), []);
}

#[test]
fn checker_accepts_a_repeated_retained_value_only_behind_an_older_one() {
    let check = |retain: bool, numbers: [u64; 3]| {
        let mut history = subscribed();
        for number in [1, 2] {
            let invoke = json!({"s": number, "c": 1, "qos": 1, "retain": retain});
            history.push(event(10 * number, Kind::Invoke, "pub", Op::Publish, "x/1", invoke));
            history.push(published(10 * number, number, 1, 0)[1].clone());
        }
        history.extend((30..).zip(numbers).map(|(at, number)| received(at, number, 1)));
        delivered(&history)
    };
    assert_eq!(check(true, [2, 1, 2]), []);
    for (retain, numbers) in [(false, [2, 1, 2]), (true, [1, 2, 1]), (true, [1, 2, 2])] {
        assert_eq!(check(retain, numbers), [Promise::P1]);
    }
}

#[test]
fn checker_blames_a_duplicate_on_a_home_move_only_if_published_during_the_move() {
    let is_named = |published_at: u64, moves: u64| {
        let seen = |at, moves| {
            event(at, Kind::State, "observer", Op::Raft, "", json!({"home_moves": moves}))
        };
        let mut history = subscribed();
        history.extend([
            event(3, Kind::Nemesis, "nemesis", Op::Fault, "1", json!({})),
            seen(2_000, 0),
            seen(2_200, moves),
        ]);
        history.extend(published(published_at, 1, 1, 0));
        history.extend([received(4_000, 1, 1), received(4_001, 1, 1)]);
        history.sort_by_key(|event| event.t_us);
        delivery::check(&history, &Plan::default()).0[0].exemption == Some(Exemption::Qos1Resent)
    };
    assert!(is_named(2_100, 1));
    assert!(!is_named(2_100, 0) && !is_named(1_000, 1) && !is_named(2_300, 1));
}

#[test]
fn checker_reports_a_qos_0_duplicate_as_a_forwarding_loop() {
    let mut history = subscribed();
    history.extend(published(3, 1, 0, 0));
    history.extend([received(5, 1, 0), received(6, 1, 0)]);
    assert_eq!(delivered(&history), [Promise::P8]);
}

#[test]
fn checker_expects_only_topics_covered_by_the_link_to_reach_the_other_cluster() {
    let mut history = subscribed();
    history.push(event(3, Kind::State, "run", Op::Phase, "load", json!(null)));
    history.extend(published(4, 1, 1, 0).map(|event| event.on("b/n1")));
    assert_eq!(delivered(&history), [Promise::P7]);
    history.iter_mut().filter(|e| e.op == Op::Publish).for_each(|e| e.key = "seq/1".into());
    assert_eq!(delivered(&history), []);
}

#[test]
fn checker_reports_the_no_matching_subscribers_code_if_a_subscriber_exists() {
    let mut history = subscribed();
    history.extend(published(3, 1, 1, 0x10));
    history.push(received(5, 1, 1));
    assert_eq!(delivered(&history), [Promise::P1]);
}

#[test]
fn checker_reports_a_lost_persistent_session() {
    let mut history = subscribed();
    history.push(event(6, Kind::Info, "sub", Op::Disconnect, "", json!(null)));
    let again = json!({"persistent": true, "present": false});
    history.push(event(8, Kind::Ok, "sub", Op::Connect, "", again));
    assert_eq!(delivered(&history), [Promise::P1]);
}

#[test]
fn checker_expects_a_shared_group_to_receive_each_acknowledged_message() {
    let mut history = subscribed();
    history[1].key = "$share/g/x/#".into();
    history.extend(published(3, 1, 1, 0));
    assert_eq!(delivered(&history), [Promise::P1]);
    history.push(received(5, 1, 1));
    assert_eq!(delivered(&history), []);
}

#[test]
fn order_check_reports_reordering_but_ignores_duplicates() {
    let mut history = subscribed();
    for number in 1..=3 {
        history.extend(published(3 + 2 * number, number, 1, 0));
    }
    history.extend([
        received(20, 1, 1),
        received(21, 2, 1),
        received(22, 1, 1),
        received(23, 3, 1),
    ]);
    assert_eq!(promises(&order::check(&history, &without_copies())), []);
    history.truncate(history.len() - 4);
    history.extend([received(20, 2, 1), received(21, 1, 1), received(22, 3, 1)]);
    assert_eq!(promises(&order::check(&history, &without_copies())), [Promise::P3]);
}

#[test]
fn adoption_allows_a_late_batch_only_for_a_client_that_reconnected() {
    let breaks = |is_adopted: bool, reconnects: bool| {
        let mut history = subscribed();
        history.extend([published(3, 1, 1, 0), published(5, 2, 1, 0)].concat());
        if is_adopted {
            history.push(event(12, Kind::State, "observer", Op::Adopted, "", json!({})));
        }
        if reconnects {
            let again = json!({"persistent": true, "present": true});
            history.push(event(13, Kind::Info, "sub", Op::Disconnect, "", json!(null)));
            history.push(event(14, Kind::Ok, "sub", Op::Connect, "", again));
        }
        history.extend([received(20, 2, 1), received(21, 1, 1)]);
        promises(&order::check(&history, &without_copies())).len()
    };
    assert_eq!([breaks(true, true), breaks(true, false), breaks(false, true)], [0, 1, 1]);
}

#[test]
fn adoption_at_a_hub_allows_a_late_batch_at_its_site() {
    let breaks = |link, is_adopted: bool| {
        let mut history = Vec::from_iter(subscribed().into_iter().map(|it| it.on("b/n1")));
        history.extend([published(3, 1, 1, 0), published(5, 2, 1, 0)].concat());
        let adoption = event(12, Kind::State, "observer", Op::Adopted, "", json!({}));
        history.extend(is_adopted.then_some(adoption));
        history.extend([received(20, 2, 1), received(21, 1, 1)].map(|it| it.on("b/n1")));
        promises(&order::check(&history, &Plan { link, ..without_copies() })).len()
    };
    assert_eq!([breaks(LinkKind::Site, true), breaks(LinkKind::Site, false)], [0, 1]);
    assert_eq!([breaks(LinkKind::Cluster, true), breaks(LinkKind::Mqtt, true)], [1, 1]);
}

#[test]
fn checker_accepts_only_one_jump_back_in_order_after_takeover_from_a_dead_node() {
    let mut history = subscribed();
    for number in 1..=4 {
        history.extend(published(3 + 2 * number, number, 1, 0));
    }
    let taken_over = [
        event(12, Kind::Nemesis, "nemesis", Op::Fault, "1", json!({})),
        event(13, Kind::Info, "sub", Op::Disconnect, "", json!(null)),
        event(14, Kind::Ok, "sub", Op::Connect, "", json!({"persistent": true, "present": true}))
            .on("a/n2"),
    ];
    history.extend(taken_over);
    history.extend([received(20, 3, 1), received(21, 1, 1), received(22, 2, 1)]);
    assert_eq!(promises(&order::check(&history, &without_copies())), []);
    assert_eq!(promises(&order::check(&history, &Plan::default())), [Promise::P3], "with copies");
    history.truncate(history.len() - 3);
    history.extend([received(20, 3, 1), received(21, 2, 1), received(22, 1, 1)]);
    assert_eq!(promises(&order::check(&history, &without_copies())), [Promise::P3]);
}

#[test]
fn checker_accepts_loss_on_a_link_only_for_messages_published_while_it_is_deleted() {
    let fault = |at, op, what: &str| {
        event(at, Kind::Nemesis, "nemesis", op, "0", json!({"fault": what, "effective": true}))
    };
    for (what, lost) in [("N16 link Recreated", 2), ("N16 link Edited", 3)] {
        let mut history = subscribed();
        history.extend(published(3, 1, 1, 0).map(|event| event.on("b/n1")));
        history.push(fault(10, Op::Fault, what));
        history.extend(published(12, 2, 1, 0).map(|event| event.on("b/n1")));
        history.push(fault(20, Op::Healed, what));
        history.extend(published(22, 3, 1, 0).map(|event| event.on("b/n1")));
        let (found, counts) = delivery::check(&history, &Plan::default());
        assert_eq!(counts.lost, lost, "{what}: {found:?}");
        assert!(found.iter().all(|violation| violation.promise == Promise::P7));
    }
}

/// Checks a history in which two messages published on `origin` reach `a/n1` in reverse order, at
/// 30 and 40 ms, and a link connects to `node` at `dialed_at` ms.
fn reordered(origin: &str, qos: u64, dialed_at: u64, node: &str) -> Vec<Promise> {
    let mut history = subscribed();
    history.extend(published(10, 1, qos, 0).map(|event| event.on(origin)));
    history.extend(published(20, 2, qos, 0).map(|event| event.on(origin)));
    history.extend([received(30, 2, qos), received(40, 1, qos)]);
    let dial = json!({"count": 1, "within_us": 2_000});
    history.push(event(dialed_at, Kind::State, "observer", Op::LinkDialed, "", dial).on(node));
    history.sort_by_key(|event| event.t_us);
    promises(&order::check(&history, &without_copies()))
}

#[test]
fn fault_excuses_a_duplicate_on_a_link_only_if_a_connection_broke() {
    let mut history = subscribed();
    history.extend(published(10, 1, 1, 0).map(|it| it.on("b/n1")));
    history.push(event(15, Kind::Nemesis, "nemesis", Op::Fault, "0", json!({"fault": "N9 pause"})));
    history.extend([received(20, 1, 1), received(40, 1, 1)]);
    assert_eq!(delivered(&history), [Promise::P7]);
    history.push(event(30, Kind::State, "observer", Op::LinkDialed, "", json!({"within_us": 0})));
    assert_eq!(delivered(&history), []);
}

#[test]
fn cut_between_nodes_excuses_a_duplicate_only_on_an_mqtt_link_of_their_cluster() {
    let found = |link, fault| {
        let on_remote = subscribed().into_iter().chain([received(20, 1, 1), received(40, 1, 1)]);
        let mut history = Vec::from_iter(on_remote.map(|it| it.on("b/n1")));
        history.extend(published(10, 1, 1, 0).map(|it| it.on("a/n1")));
        history.push(event(15, Kind::Nemesis, "nemesis", Op::Fault, "0", json!({"fault": fault})));
        history.sort_by_key(|event| event.t_us);
        promises(&delivery::check(&history, &Plan { link, nodes: 3, ..Plan::default() }).0)
    };
    assert_eq!(found(LinkKind::Mqtt, "N1 partition"), []);
    assert_eq!(found(LinkKind::Mqtt, "N10 clock"), [Promise::P7]);
    assert_eq!(found(LinkKind::Cluster, "N1 partition"), [Promise::P7]);
}

#[test]
fn checker_accepts_qos_0_messages_reordered_by_a_new_link_connection() {
    assert_eq!(reordered("b/n1", 0, 15, "a/n2"), []);
    assert_eq!(reordered("b/n1", 0, 31, "a/n2"), [], "the observer sees it late");
}

#[test]
fn checker_reports_reordering_that_a_new_link_connection_cannot_have_caused() {
    assert_eq!(reordered("b/n1", 0, 5, "a/n2"), [Promise::P7], "opened earlier");
    assert_eq!(reordered("b/n1", 0, 35, "a/n2"), [Promise::P7], "opened later");
    assert_eq!(reordered("b/n1", 1, 15, "a/n2"), [Promise::P7], "QoS 1");
    assert_eq!(reordered("b/n1", 0, 15, "a/n1"), [Promise::P7], "a cluster of one");
    assert_eq!(reordered("b/n1", 0, 15, "b/n2"), [Promise::P7], "the other direction");
    assert_eq!(reordered("a/n1", 0, 15, "a/n2"), [Promise::P3], "no link crossed");
}

#[test]
fn retained_value_may_repeat_after_a_later_write_only_if_that_was_refused_as_superseded() {
    for (kind, code, expected) in [(Kind::Fail, 0x83, &[][..]), (Kind::Ok, 0, &[Promise::P1])] {
        let mut history = subscribed();
        for (at, number, kind, code) in [(3, 1, Kind::Ok, 0), (6, 2, kind, code)] {
            let invoke = json!({"s": number, "c": 1, "qos": 1, "retain": true});
            history.push(event(at, Kind::Invoke, "pub", Op::Publish, "x/1", invoke));
            history.push(received(at + 1, number, 1));
            let end = json!({"s": number, "code": code});
            history.push(event(at + 2, kind, "pub", Op::Publish, "x/1", end));
        }
        history.push(received(20, 1, 1));
        assert_eq!(delivered(&history), expected);
    }
}
