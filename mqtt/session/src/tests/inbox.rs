use std::{collections::HashMap, sync::Arc};

use super::rig::{QOS0, QOS1, QOS2, Rig, filter, message, v5};
use crate::{
    ConnectTerms, Delivered, DropReason, JournalOp, Limits, MatchedOptions, Message, Overflow,
    SessionExpiry,
};
use spanmq_topic::Subscription;

fn small() -> Limits {
    let overflow = Overflow::DropNewest;
    Limits { inbox_messages_max: 4, spill_messages_max: 6, overflow, ..Limits::default() }
}

/// Lets the session load one batch of its on-disk messages from `store` into its inbox. Returns how
/// many messages it requested.
fn refill(rig: &mut Rig, store: &HashMap<u8, Arc<Message>>) -> usize {
    let mut ids = Vec::new();
    rig.session.refill(u64::MAX, &mut ids);
    let count = ids.len();
    let found: Vec<_> = ids.into_iter().map(|id| (id, store.get(&id.0[0]).cloned())).collect();
    rig.session.loaded(found, &mut rig.ops);
    count
}

#[test]
fn a_full_inbox_of_a_clean_session_drops_the_newest_and_counts_it() {
    let mut rig = Rig::new(small(), &v5(SessionExpiry::AtClose));
    let delivered: Vec<_> = (0..5).map(|number| rig.deliver(number, QOS1)).collect();
    assert_eq!(delivered[3..], [Delivered::Queued, Delivered::Dropped(DropReason::QueueFull)]);
    assert_eq!(rig.dropped(DropReason::QueueFull), 1);
    assert_eq!(rig.pump().len(), 4);
}

#[test]
fn qos_0_is_evicted_first_at_the_byte_limit() {
    let overflow = Overflow::DropNewest;
    let limits = Limits { inbox_bytes_max: 2_500, overflow, ..Limits::default() };
    let mut rig = Rig::new(limits, &v5(SessionExpiry::AtClose));
    let large = |number, qos| Message { payload: vec![number; 800].into(), ..message(number, qos) };
    for (number, qos) in [(1, QOS0), (2, QOS0), (3, QOS1), (4, QOS2)] {
        assert_eq!(rig.deliver_message(large(number, qos)), Delivered::Queued, "{number}");
        assert!(rig.session.inbox_bytes() <= 2_500);
    }
    let dropped = rig.session.take_drops();
    assert_eq!((dropped.get(DropReason::Evicted), dropped.iter().count()), (2, 1));
    assert_eq!(rig.deliver_message(large(5, QOS0)), Delivered::Dropped(DropReason::QueueFull));
    assert_eq!(rig.pumped().len(), 2);
}

#[test]
fn empty_inbox_accepts_a_message_above_its_byte_limit() {
    let overflow = Overflow::DropNewest;
    let limits = Limits { inbox_bytes_max: 100, overflow, ..Limits::default() };
    let mut rig = Rig::new(limits, &v5(SessionExpiry::AtClose));
    assert_eq!(rig.deliver(1, QOS1), Delivered::Queued);
    assert_eq!(rig.deliver(2, QOS1), Delivered::Dropped(DropReason::QueueFull));
    assert_eq!(rig.pump().len(), 1);
}

#[test]
fn messages_that_overflow_a_persistent_inbox_to_disk_are_all_delivered_in_order() {
    let mut rig = Rig::new(small(), &v5(SessionExpiry::Never));
    rig.disconnect();
    let mut store = HashMap::new();
    for number in 0..10 {
        let expected = if number < 4 { Delivered::Queued } else { Delivered::Spilled };
        assert_eq!(rig.deliver(number, QOS1), expected);
        store.insert(number, Arc::new(message(number, QOS1)));
    }
    assert_eq!(rig.deliver(10, QOS1), Delivered::Dropped(DropReason::QueueFull));
    assert_eq!((rig.session.inbox_messages(), rig.session.spilled_messages()), (4, 6));
    assert_eq!(refill(&mut rig, &store), 0, "memory is still full");

    rig.connect(&v5(SessionExpiry::Never));
    let mut numbers = Vec::new();
    for _ in 0..4 {
        numbers.extend(rig.pumped().into_iter().map(|(number, ..)| number));
        refill(&mut rig, &store);
    }
    assert_eq!(numbers, (0..10).collect::<Vec<_>>());
    assert_eq!((rig.session.spilled_messages(), rig.session.spilled_bytes()), (0, 0));
}

#[test]
fn new_qos_1_message_goes_to_disk_while_older_messages_are_still_on_disk() {
    let mut rig = Rig::new(small(), &v5(SessionExpiry::Never));
    (0..5).for_each(|number| {
        rig.deliver(number, QOS1);
    });
    assert_eq!(rig.pump().len(), 4);
    assert_eq!(rig.deliver(5, QOS1), Delivered::Spilled);
    assert_eq!(rig.deliver(6, QOS0), Delivered::Queued);
}

#[test]
fn message_lost_by_the_store_is_counted_and_journaled_as_dropped() {
    let mut rig = Rig::new(small(), &v5(SessionExpiry::Never));
    (0..6).for_each(|number| {
        rig.deliver(number, QOS1);
    });
    rig.pump();
    let store = HashMap::from([(5, Arc::new(message(5, QOS1)))]);
    assert_eq!(refill(&mut rig, &store), 2);
    assert_eq!(rig.dropped(DropReason::Lost), 1);
    assert_eq!(rig.ops.last(), Some(&JournalOp::Dropped { seq: 4 }));
    assert_eq!(rig.pumped(), [(5, 5, false)]);
}

#[test]
fn unrequested_message_from_the_store_is_ignored() {
    let mut rig = Rig::new(small(), &v5(SessionExpiry::Never));
    (0..6).for_each(|number| {
        rig.deliver(number, QOS1);
    });
    let unasked = Arc::new(message(4, QOS1));
    rig.session.loaded([(unasked.id, Some(unasked.clone()))], &mut rig.ops);
    assert_eq!(rig.session.spilled_messages(), 2);
}

#[test]
fn inbox_byte_limit_also_bounds_in_flight_messages() {
    let limits = Limits { inbox_bytes_max: 500, ..Limits::default() };
    let mut rig = Rig::new(limits, &v5(SessionExpiry::Never));
    for number in 0..6 {
        rig.deliver(number, QOS1);
        rig.pump();
    }
    assert_eq!(rig.session.in_flight(), 3, "two of about 200 bytes, and one that goes over");
}

#[test]
fn in_flight_limit_caps_a_larger_client_receive_maximum() {
    let limits = Limits { in_flight_max: 2, ..Limits::default() };
    let terms = ConnectTerms { receive_max: 10, ..v5(SessionExpiry::AtClose) };
    let mut rig = Rig::new(limits, &terms);
    (0..5).for_each(|number| {
        rig.deliver(number, QOS1);
    });
    assert_eq!(rig.pump().len(), 2);
}

fn drop_oldest() -> Limits {
    Limits { overflow: Overflow::DropOldest, ..small() }
}

#[test]
fn drop_oldest_policy_evicts_the_oldest_messages() {
    let mut rig = Rig::new(drop_oldest(), &v5(SessionExpiry::AtClose));
    for number in 0..6 {
        assert_eq!(rig.deliver(number, QOS1), Delivered::Queued);
    }
    for number in 10..16 {
        assert_eq!(rig.deliver(number, QOS0), Delivered::Queued);
    }
    assert_eq!(rig.dropped(DropReason::Evicted), 4);
    let numbers: Vec<_> = rig.pumped().into_iter().map(|(number, ..)| number).collect();
    assert_eq!(numbers, [2, 3, 4, 5, 12, 13, 14, 15]);
}

#[test]
fn halving_a_queue_drops_and_journals_its_oldest_messages() {
    let mut rig = Rig::new(drop_oldest(), &v5(SessionExpiry::Never));
    rig.disconnect();
    (0..9).for_each(|number| _ = rig.deliver(number, QOS1));
    rig.ops.clear();
    rig.session.halve_queue(&mut rig.ops);
    assert_eq!((rig.session.inbox_bytes(), rig.session.spilled_messages()), (0, 4));
    assert_eq!((rig.dropped(DropReason::Evicted), rig.ops.len()), (5, 5));
    assert!(rig.ops.iter().all(|op| matches!(op, JournalOp::Dropped { .. })));
}

#[test]
fn drop_oldest_evicts_messages_queued_on_disk_and_journals_the_drops() {
    let mut rig = Rig::new(drop_oldest(), &v5(SessionExpiry::Never));
    rig.disconnect();
    let mut store = HashMap::new();
    for number in 0..17 {
        assert!(!matches!(rig.deliver(number, QOS1), Delivered::Dropped(_)), "{number}");
        store.insert(number, Arc::new(message(number, QOS1)));
    }
    assert_eq!(rig.session.inbox_messages() + rig.session.spilled_messages(), 10);
    assert_eq!(rig.dropped(DropReason::Evicted), 7);
    let gone: Vec<_> = rig
        .ops
        .iter()
        .filter_map(|op| match op {
            JournalOp::Dropped { seq } => Some(*seq),
            _ => None,
        })
        .collect();
    assert_eq!(gone, (0..7).collect::<Vec<_>>());
    rig.connect(&v5(SessionExpiry::Never));
    let mut numbers = Vec::new();
    while numbers.len() < 10 {
        refill(&mut rig, &store);
        numbers.extend(rig.pumped().into_iter().map(|(number, ..)| number));
    }
    assert_eq!(numbers, (7..17).collect::<Vec<_>>());
}

#[test]
fn shared_subscription_message_never_evicts_an_older_one() {
    let mut rig = Rig::new(drop_oldest(), &v5(SessionExpiry::AtClose));
    for number in 0..4 {
        rig.deliver(number, QOS1);
    }
    let Subscription::Shared(shared) = filter("$share/g/t") else { panic!() };
    let options =
        MatchedOptions { qos: QOS1, shared: Some(Arc::new(shared)), ..Default::default() };
    let delivered = rig.deliver_with(message(9, QOS1), &options);
    assert_eq!(delivered, Delivered::Dropped(DropReason::QueueFull));
}

#[test]
fn drop_oldest_evicts_messages_being_loaded_but_not_in_flight_ones() {
    let mut rig = Rig::new(drop_oldest(), &v5(SessionExpiry::Never));
    let mut store = HashMap::new();
    for number in 0..10 {
        rig.deliver(number, QOS1);
        store.insert(number, Arc::new(message(number, QOS1)));
    }
    assert_eq!(rig.pump().len(), 4);
    let mut ids = Vec::new();
    rig.session.refill(u64::MAX, &mut ids);
    assert_eq!(ids.iter().map(|id| id.0[0]).collect::<Vec<_>>(), [4, 5]);
    for number in 10..19 {
        assert_eq!(rig.deliver(number, QOS1), Delivered::Spilled, "{number}");
        store.insert(number, Arc::new(message(number, QOS1)));
    }
    assert_eq!((rig.dropped(DropReason::Evicted), rig.session.in_flight()), (5, 4));
    assert!(!rig.session.is_half_empty());
    // The store returns the two requested messages, which have been evicted in the meantime.
    let late: Vec<_> = ids.into_iter().map(|id| (id, store.get(&id.0[0]).cloned())).collect();
    rig.session.loaded(late, &mut rig.ops);
    let mut numbers = Vec::new();
    while numbers.len() < 10 {
        refill(&mut rig, &store);
        numbers.extend(rig.pumped().into_iter().map(|(number, ..)| number));
    }
    assert_eq!(numbers, (9..19).collect::<Vec<_>>());
    assert!(rig.session.is_half_empty());
}

#[test]
fn unloaded_queue_keeps_its_order_and_its_capacity() {
    let mut rig = Rig::new(small(), &v5(SessionExpiry::Never));
    rig.disconnect();
    let store = HashMap::from_iter((0..10).map(|number| (number, Arc::new(message(number, QOS1)))));
    for number in 0..10 {
        if number == 6 {
            rig.session.unload();
        }
        assert!(!matches!(rig.deliver(number, QOS1), Delivered::Dropped(_)), "{number}");
    }
    assert_eq!(rig.deliver(10, QOS1), Delivered::Dropped(DropReason::QueueFull));
    assert_eq!((rig.session.held_bytes(), rig.session.spilled_messages()), (0, 10));
    rig.connect(&v5(SessionExpiry::Never));
    let mut numbers = Vec::new();
    while refill(&mut rig, &store) > 0 {
        numbers.extend(rig.pumped().into_iter().map(|(number, ..)| number));
    }
    assert_eq!(numbers, (0..10).collect::<Vec<_>>());
}

// [MQTT-3.3.2-5]
#[test]
fn messages_on_disk_expire_without_being_loaded() {
    let mut rig = Rig::new(small(), &v5(SessionExpiry::Never));
    rig.disconnect();
    for number in 0..4 {
        let mut message = message(number, QOS1);
        message.properties.message_expiry = (number % 2 == 0).then_some(10);
        rig.deliver_message(message);
        rig.session.unload();
    }
    for (seconds, left) in [(9, 4), (2, 2)] {
        rig.wait(seconds);
        rig.session.sweep(rig.now, &mut rig.ops);
        assert_eq!(rig.session.spilled_messages(), left);
    }
    assert!(rig.ops.ends_with(&[JournalOp::Dropped { seq: 0 }, JournalOp::Dropped { seq: 2 }]));
    assert_eq!(rig.dropped(DropReason::Expired), 2);
}

#[test]
fn load_below_the_size_of_a_message_takes_one_and_blocks_unloading() {
    let mut rig = Rig::persistent();
    (0..3).for_each(|number| {
        rig.deliver(number, QOS1);
    });
    rig.session.unload();
    let mut ids = Vec::new();
    let bytes = rig.session.refill(1, &mut ids);
    assert_eq!((ids.len(), rig.session.held_bytes()), (1, bytes));
    assert!(!rig.session.can_unload() && !rig.session.wants_refill(1));
}

#[test]
fn queue_that_the_store_does_not_hold_is_never_unloaded() {
    let no_store = Limits { spill_messages_max: 0, ..Limits::default() };
    for mut rig in [Rig::clean(), Rig::new(no_store, &v5(SessionExpiry::Never))] {
        rig.deliver(1, QOS1);
        rig.session.unload();
        assert_eq!(rig.pump().len(), 1);
    }
}

#[test]
fn memory_estimate_divides_a_shared_message_among_its_holders() {
    let mut rig = Rig::persistent();
    rig.deliver_message(Message { payload: vec![0; 100_000].into(), ..message(1, QOS1) });
    let packet_id = rig.pumped()[0].1;
    assert!((100_000..101_000).contains(&rig.session.memory_bytes()));
    let _other_holder = rig.session.in_flight_as(packet_id).cloned();
    assert!((50_000..51_000).contains(&rig.session.memory_bytes()));
}
