//! Which drops count as the loss of an acknowledged message.

use spanmq_queue::backlog::Size;
use spanmq_queue::loss::{LossCounts, LossReason};

use super::rig::{QOS0, QOS1, Rig, message, v5};
use crate::{DropReason, Limits, SessionExpiry};

/// A queue of two messages in memory and two in the store, which may wait for 100 s.
fn small() -> Rig {
    let limits = Limits { inbox_messages_max: 2, spill_messages_max: 2, ..Limits::default() };
    let limits = Limits { message_expiry_max_s: Some(100), ..limits };
    Rig::new(limits, &v5(SessionExpiry::After(3_600)))
}

#[test]
fn overflow_loses_only_messages_of_qos_1_and_2() {
    let mut rig = small();
    (0..5).for_each(|number| _ = rig.deliver(number, QOS0));
    assert_eq!((rig.dropped(DropReason::Evicted), rig.session.take_losses()), (3, None));
    (5..12).for_each(|number| _ = rig.deliver(number, QOS1));
    assert_eq!(rig.session.take_losses(), Some(LossCounts::of(LossReason::QueueFull, 3)));
    assert_eq!((rig.session.take_losses(), rig.session.lost_at_end()), (None, 4));
    assert!(matches!(rig.session.waiting_size(), Size { messages: 6, .. }));
    assert_eq!(rig.session.queued_size().messages, rig.session.queued_size_max().messages);
}

#[test]
fn maximum_age_is_a_loss_in_memory_and_in_the_store_but_the_publishers_expiry_is_not() {
    for sends in [false, true] {
        let mut rig = small();
        for (number, own_s) in [(0, Some(50)), (1, None), (2, Some(50)), (3, Some(500))] {
            let mut message = message(number, QOS1);
            message.properties.message_expiry = own_s;
            rig.deliver_message(message);
        }
        rig.wait(102);
        if sends {
            assert_eq!(rig.pumped(), []);
        }
        rig.session.sweep(rig.now, &mut rig.ops);
        assert_eq!(rig.dropped(DropReason::Expired), 4);
        assert_eq!(rig.session.take_losses(), Some(LossCounts::of(LossReason::TooOld, 2)));
    }
}

#[test]
fn message_that_the_store_lacks_is_lost() {
    let mut rig = small();
    (0..3).for_each(|number| _ = rig.deliver(number, QOS1));
    rig.pump();
    let mut ids = Vec::new();
    rig.session.refill(u64::MAX, &mut ids);
    rig.session.loaded(ids.into_iter().map(|id| (id, None)), &mut rig.ops);
    assert_eq!(rig.session.take_losses(), Some(LossCounts::of(LossReason::Damaged, 1)));
}
