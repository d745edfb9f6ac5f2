use std::time::Duration;

use super::rig::{QOS0, QOS1, Rig, v5};
use crate::{Limits, QueuePart, SessionExpiry};

/// An offline session with messages 0 and 1 in flight, 2 to 5 in memory and 6 to 9 in the store.
/// Message 3 has QoS 0.
fn backlog() -> Rig {
    let limits = Limits {
        inbox_messages_max: 3,
        spill_messages_max: 10,
        store_offline_qos0: true,
        ..Limits::default()
    };
    let mut rig = Rig::new(limits, &v5(SessionExpiry::Never));
    for number in 0..10 {
        if number == 2 {
            assert_eq!(rig.pump().len(), 2);
            rig.disconnect();
        }
        rig.deliver(number, if number == 3 { QOS0 } else { QOS1 });
    }
    rig
}

fn numbers(rig: &Rig, part: QueuePart, after: Option<u64>, limit: usize) -> Vec<u8> {
    rig.session.waiting(part, after, limit).iter().map(|it| it.entry.message.0[0]).collect()
}

#[test]
fn waiting_entries_come_in_arrival_order_from_window_memory_and_store() {
    let rig = backlog();
    let all = rig.session.waiting(QueuePart::All, None, 100);
    let places = all.iter().map(|it| (it.is_in_flight, it.message.is_some()));
    assert!(places.eq((0..10).map(|number| (number < 2, number < 6))));
    assert_eq!(numbers(&rig, QueuePart::All, Some(0), 3), [1, 2, 3]);
    assert_eq!(numbers(&rig, QueuePart::All, Some(4), 3), [5, 6, 7]);
    assert_eq!(numbers(&rig, QueuePart::All, Some(7), 3), [8, 9]);
    assert_eq!(numbers(&rig, QueuePart::Queued, None, 2), [2, 3]);
    assert_eq!(numbers(&rig, QueuePart::InFlight, None, 5), [0, 1]);
    assert!(numbers(&rig, QueuePart::All, Some(u64::MAX), 5).is_empty());
    let parts = [QueuePart::All, QueuePart::Queued, QueuePart::InFlight];
    assert_eq!(parts.map(|part| rig.session.waiting_count(part)), [10, 8, 2]);
}

#[test]
fn listing_continues_at_the_same_entry_after_messages_are_sent_or_unloaded() {
    let mut rig = backlog();
    rig.session.unload();
    assert_eq!(numbers(&rig, QueuePart::All, Some(1), 4), [2, 3, 4, 5]);
    let mut rig = backlog();
    rig.connect(&v5(SessionExpiry::Never));
    assert_eq!(rig.pump().len(), 6);
    assert_eq!(numbers(&rig, QueuePart::All, Some(1), 4), [2, 4, 5, 6]);
    assert_eq!(numbers(&rig, QueuePart::Queued, Some(1), 2), [6, 7]);
}

#[test]
fn waiting_entry_expires_by_the_configured_maximum() {
    let rig = backlog();
    let first = &rig.session.waiting(QueuePart::Queued, None, 1)[0];
    assert_eq!(first.expiry(None), None);
    assert_eq!(first.expiry(Some(5)), Some(rig.now + Duration::from_secs(5)));
}
