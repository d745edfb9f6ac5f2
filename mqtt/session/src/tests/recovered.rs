//! A session that another primary has rebuilt from the journal.

use std::sync::Arc;
use std::time::Duration;

use super::rig::{QOS0, QOS1, Rig, meta};
use crate::{DropReason, Limits, QoS, Session, SessionExpiry, SessionMeta};

fn rebuilt(session: &Session, limits: Limits) -> Session {
    Session::replay("client".into(), Arc::new(limits), session.snapshot(), |_| None).unwrap()
}

// [MQTT-4.1.0-2]
#[test]
fn expiry_interval_continues_through_several_primaries() {
    let mut session = Rig::persistent().session;
    assert_eq!(session.meta().time_left(0), None);
    for (now_s, left_s) in [(100, 3_600), (700, 3_000), (0, 3_600), (9_000, 0)] {
        session = rebuilt(&session, Limits::default());
        session.start_expiry(now_s * 1_000, &mut Vec::new());
        assert_eq!(session.meta().time_left(now_s * 1_000), Some(Duration::from_secs(left_s)));
    }
}

#[test]
fn session_without_expiry_has_no_deadline() {
    let meta = SessionMeta { expiry: SessionExpiry::Never, offline_since_ms: Some(0), ..meta() };
    assert_eq!(meta.time_left(u64::MAX), None);
}

/// Queues numbered messages, and continues the session on a primary with these limits.
fn moved(queue: &[QoS], limits: Limits) -> Rig {
    let mut rig = Rig::persistent();
    for (number, qos) in (0..).zip(queue) {
        rig.deliver(number, *qos);
    }
    let (entries, messages) = rig.session.qos0_queue();
    rig.session = rebuilt(&rig.session, limits);
    rig.session.restore_qos0(entries, |id| messages.iter().find(|it| it.id == id).cloned());
    rig.reconnect();
    rig
}

fn numbers(rig: &mut Rig) -> Vec<u8> {
    rig.pumped().into_iter().map(|it| it.0).collect()
}

#[test]
fn restored_qos_0_messages_keep_their_place_among_others() {
    let mut rig = moved(&[QOS1, QOS0, QOS1, QOS0, QOS0], Limits::default());
    rig.deliver(5, QOS1);
    assert_eq!(numbers(&mut rig), [0, 1, 2, 3, 4, 5]);
}

#[test]
fn restored_qos_0_queue_obeys_the_limits_of_the_new_primary() {
    let mut rig = moved(&[QOS0; 5], Limits { inbox_messages_max: 2, ..Limits::default() });
    assert_eq!((numbers(&mut rig), rig.dropped(DropReason::Evicted)), (vec![3, 4], 3));
}
