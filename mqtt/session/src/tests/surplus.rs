use std::sync::Arc;

use spanmq_queue::room::{PerTier, Verdict, Yields};

use super::rig::{QOS0, QOS1, Rig, message, v5};
use crate::{
    Delivered, DropReason, Elastic, JournalOp, Limits, Overflow, QueuePart, QueueSize, Session,
    SessionExpiry,
};

const ALL: QueueSize = QueueSize { messages: u64::MAX, bytes: u64::MAX };

/// A base size of 4 messages in memory, and 6 more in the store.
fn elastic() -> Limits {
    let both = Elastic { messages: true, bytes: true };
    let limits = Limits { inbox_elastic: both, spill_elastic: both, ..Limits::default() };
    Limits { inbox_messages_max: 4, spill_messages_max: 6, ..limits }
}

fn filled(limits: Limits, expiry: SessionExpiry, count: u8) -> Rig {
    let mut rig = Rig::new(limits, &v5(expiry));
    (0..count).for_each(|number| _ = rig.deliver(number, QOS1));
    rig
}

fn queued(session: &Session) -> Vec<u8> {
    session.waiting(QueuePart::All, None, 100).iter().map(|it| it.entry.message.0[0]).collect()
}

#[test]
fn queue_grows_beyond_its_base_size_except_for_qos0() {
    for (expiry, base) in [(SessionExpiry::AtClose, 4), (SessionExpiry::After(60), 10)] {
        let mut rig = filled(elastic(), expiry, base);
        assert!(!rig.session.has_surplus() && rig.session.needs_room_for(&message(0, QOS1), QOS1));
        assert_eq!(rig.deliver(base, QOS1), Delivered::Surplus { is_spilled: base == 10 });
        assert!(rig.session.has_surplus() && rig.session.take_drops().is_empty());
        (50..55).for_each(|number| _ = rig.deliver(number, QOS0));
        assert_eq!(rig.dropped(DropReason::Evicted), 1);
    }
}

#[test]
fn written_limit_holds_beside_an_elastic_one() {
    let limits = Limits { spill_elastic: Elastic { messages: false, bytes: true }, ..elastic() };
    let rig = filled(limits, SessionExpiry::After(60), 15);
    assert_eq!((queued(&rig.session), rig.session.has_surplus()), (Vec::from_iter(5..15), false));
}

#[test]
fn shedding_takes_the_oldest_and_stops_at_the_base_size() {
    let mut rig = filled(elastic(), SessionExpiry::After(60), 20);
    let backlog = rig.session.backlog(3);
    let cut = PerTier { disk: backlog.taken.disk.surplus / 2, memory: 0 };
    let part = rig.session.part_to_shed(&backlog, Verdict { is_held: true, cut });
    rig.ops.clear();
    assert_eq!(rig.session.shed(part, u64::MAX, &mut rig.ops).messages, 5);
    assert_eq!(rig.session.shed(ALL, 2, &mut rig.ops).messages, 2);
    assert_eq!(rig.session.shed(ALL, u64::MAX, &mut rig.ops).messages, 3);
    assert_eq!(queued(&rig.session), Vec::from_iter(10..20));
    assert_eq!(rig.ops, Vec::from_iter((0..10).map(|seq| JournalOp::Dropped { seq })));
    assert_eq!(rig.dropped(DropReason::Evicted), 10);
}

#[test]
fn held_queue_keeps_its_length_by_its_overflow_policy() {
    for (overflow, yields, first) in
        [(Overflow::DropOldest, Yields::Oldest, 3), (Overflow::DropNewest, Yields::Never, 0)]
    {
        let mut rig = filled(Limits { overflow, ..elastic() }, SessionExpiry::After(60), 15);
        rig.session.hold_back(true);
        (15..18).for_each(|number| _ = rig.deliver(number, QOS1));
        assert_eq!(queued(&rig.session), Vec::from_iter(first..first + 15));
        assert_eq!(rig.session.backlog(1).yields, yields);
    }
}

#[test]
fn clean_queue_needs_room_only_for_its_bytes() {
    let surplus =
        |limits| filled(limits, SessionExpiry::AtClose, 20).session.backlog(0).taken.memory.surplus;
    assert_eq!(surplus(elastic()), 0);
    assert!(surplus(Limits { inbox_bytes_max: 1_000, ..elastic() }) > 0);
}

#[test]
fn clean_session_takes_its_surplus_to_another_worker() {
    let rig = filled(elastic(), SessionExpiry::AtClose, 9);
    let moved = Session::import(rig.session, 2, Arc::new(elastic())).unwrap();
    assert_eq!((moved.inbox_messages(), moved.backlog(0).yields), (9, Yields::Whole));
}
