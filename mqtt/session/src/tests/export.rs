use std::sync::Arc;

use super::rig::{QOS0, QOS1, QOS2, Rig, v5};
use crate::{Delivered, DropReason, ImportError, Limits, Session, SessionExpiry};

fn import(previous: Session, epoch: u64) -> Result<Session, ImportError> {
    Session::import(previous, epoch, Arc::new(Limits::default()))
}

// [MQTT-3.1.2-5]
#[test]
fn session_hand_over_preserves_all_messages_in_order() {
    let mut rig = Rig::persistent();
    for (number, qos) in [(1, QOS1), (2, QOS2)] {
        rig.deliver(number, qos);
    }
    rig.pump();
    rig.session.on_pubrec(2, 0.into(), &mut rig.ops);
    for (number, qos) in [(3, QOS1), (4, QOS0), (5, QOS2)] {
        rig.deliver(number, qos);
    }
    let session = import(rig.session, 2).unwrap();
    assert_eq!((session.meta().epoch, &**session.client_id()), (2, "client"));
    let mut taken = Rig { now: rig.now, session, ops: Vec::new() };
    taken.connect(&v5(SessionExpiry::Never));
    let expected = [(255, 2, false), (1, 1, true), (3, 3, false), (4, 0, false), (5, 4, false)];
    assert_eq!(taken.pumped(), expected);
}

#[test]
fn session_frozen_for_a_hand_over_neither_accepts_nor_sends_messages() {
    let mut rig = Rig::persistent();
    rig.deliver(1, QOS1);
    rig.session.export();
    assert!(rig.session.has_moved() && !rig.session.is_connected());
    assert_eq!(rig.deliver(2, QOS1), Delivered::Dropped(DropReason::Moved));
    assert_eq!(rig.pumped(), []);
}

#[test]
fn handed_over_session_cannot_be_imported_with_an_older_epoch() {
    let refused = import(Rig::persistent().session, 0).unwrap_err();
    assert_eq!(refused, ImportError::Fenced { current: 1, given: 0 });
    assert!(import(Rig::persistent().session, 1).is_ok());
}

#[test]
fn spilled_messages_follow_the_others_after_a_hand_over() {
    for in_memory in [1, 2] {
        let limits = |inbox_messages_max| Limits { inbox_messages_max, ..Limits::default() };
        let mut rig = Rig::new(limits(2), &v5(SessionExpiry::Never));
        for (number, qos) in [(0, QOS1), (1, QOS2), (2, QOS1), (3, QOS1), (4, QOS2)] {
            rig.deliver(number, qos);
        }
        let before = rig.session.snapshot();
        rig.session = Session::import(rig.session, 1, Arc::new(limits(in_memory))).unwrap();
        assert_eq!(rig.session.snapshot(), before);
        assert_eq!(rig.session.inbox_messages(), in_memory as usize);
        rig.deliver(5, QOS1);
        let numbers = rig.session.snapshot_ops().filter_map(|op| op.seq());
        assert_eq!(Vec::from_iter(numbers), [0, 1, 2, 3, 4, 5]);
    }
}
