//! A session that another primary has rebuilt from the journal.

use std::sync::Arc;
use std::time::Duration;

use super::rig::{Rig, meta};
use crate::{Limits, Session, SessionExpiry, SessionMeta};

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
