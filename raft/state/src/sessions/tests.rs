use super::*;
use crate::old_forms::decoded;
use crate::routes::command::RouteChange;
use crate::types::Holder;
use command::{Subscription, Will};

fn subscription(filter: &str) -> Subscription {
    Subscription { filter: filter.into(), options: 1, id: None }
}

fn will(delay_s: u32) -> Option<Will> {
    Some(Will { topic: "w".into(), delay_s, message: crate::Opaque::new(vec![1]), ended_ms: None })
}

#[derive(Default)]
struct Rig {
    sessions: Sessions,
    changes: Changes,
}

/// The parameters of a claim, with defaults for tests.
struct Connect {
    node: NodeId,
    clean_start: bool,
    principal: &'static str,
    expiry_s: u32,
    will: Option<Will>,
    at_ms: Millis,
}

impl Connect {
    fn to(node: NodeId) -> Self {
        Self { node, clean_start: false, principal: "p", expiry_s: 60, will: None, at_ms: 1000 }
    }
}

impl Rig {
    fn apply(&mut self, command: &SessionCommand) -> SessionReply {
        self.sessions.apply(command, &mut self.changes)
    }

    fn claim(&mut self, connect: Connect) -> SessionReply {
        let Connect { node, clean_start, principal, expiry_s, will, at_ms } = connect;
        self.apply(&SessionCommand::Claim {
            client_id: "c".into(),
            node,
            clean_start,
            principal: principal.into(),
            expiry_s,
            persistent: expiry_s > 0,
            will,
            at_ms,
        })
    }

    /// Applies a claim that must succeed, and returns its epoch.
    fn epoch(&mut self, connect: Connect) -> Epoch {
        match self.claim(connect) {
            SessionReply::Claimed { epoch, .. } => epoch,
            other => panic!("{other:?}"),
        }
    }

    fn installed(&mut self, epoch: Epoch) -> SessionReply {
        self.apply(&SessionCommand::Installed(decoded(("c", epoch, false))))
    }

    fn subscribe(&mut self, epoch: Epoch, filter: &str) -> SessionReply {
        let changes = vec![SubscriptionChange::Put(subscription(filter))];
        self.apply(&SessionCommand::Subscriptions { client_id: "c".into(), epoch, changes })
    }

    fn detach(
        &mut self,
        epoch: Epoch,
        at_ms: Millis,
        expiry_s: u32,
        will: WillAction,
    ) -> SessionReply {
        let client_id = "c".into();
        self.apply(&SessionCommand::Detached { client_id, epoch, at_ms, expiry_s, will })
    }

    fn get(&self) -> &Session {
        self.sessions.get("c").unwrap()
    }

    fn due_wills(&self, now_ms: Millis) -> Vec<Epoch> {
        self.sessions.due_wills(now_ms, 9).iter().map(|(_, epoch, _)| *epoch).collect()
    }
}

#[test]
fn claim_of_a_new_client_id_takes_effect_immediately() {
    let mut rig = Rig::default();
    let expected = SessionReply::Claimed {
        epoch: 1,
        previous: None,
        session_present: false,
        installed: true,
        subscriptions: vec![],
    };
    assert_eq!(rig.claim(Connect::to(1)), expected);
    assert_eq!(rig.installed(1), SessionReply::Done, "a redundant step 2");
    assert_eq!(rig.get().owner, Holder { node: 1, epoch: 1 });
}

#[test]
fn owner_cannot_change_a_session_while_a_takeover_is_pending() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect::to(1));
    rig.subscribe(e1, "a");
    let reply = rig.claim(Connect::to(2));
    let expected = SessionReply::Claimed {
        epoch: 2,
        previous: Some(Holder { node: 1, epoch: e1 }),
        session_present: true,
        installed: false,
        subscriptions: vec![subscription("a")],
    };
    assert_eq!(reply, expected);
    assert_eq!(rig.get().owner.node, 1);
    assert_eq!(rig.subscribe(e1, "b"), SessionReply::Stale { current: 2 }, "the owner is frozen");
    assert_eq!(rig.subscribe(2, "b"), SessionReply::Stale { current: 2 }, "not installed yet");
    assert_eq!(rig.installed(2), SessionReply::Done);
    assert_eq!(rig.get().owner, Holder { node: 2, epoch: 2 });
    assert_eq!(rig.subscribe(2, "b"), SessionReply::Done);
    assert_eq!(rig.subscribe(e1, "x"), SessionReply::Stale { current: 2 });
}

#[test]
fn later_claim_supersedes_a_pending_claim() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect::to(1));
    let e2 = rig.epoch(Connect::to(2));
    let SessionReply::Claimed { epoch: e3, previous, .. } = rig.claim(Connect::to(3)) else {
        panic!("claimed")
    };
    assert_eq!(previous, Some(Holder { node: 1, epoch: e1 }), "the last installed owner has it");
    assert_eq!(rig.installed(e2), SessionReply::Stale { current: e3 });
    assert_eq!(rig.installed(e3), SessionReply::Done);
    assert_eq!(rig.get().owner.node, 3);
}

#[test]
fn abandoned_claim_returns_the_session_to_its_owner() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect::to(1));
    let e2 = rig.epoch(Connect::to(2));
    let abandon = SessionCommand::Abandon { client_id: "c".into(), epoch: e2 };
    assert_eq!(rig.apply(&abandon), SessionReply::Done);
    assert_eq!(rig.apply(&abandon), SessionReply::Stale { current: e1 });
    assert_eq!(rig.subscribe(e1, "a"), SessionReply::Done);
    assert_eq!(rig.installed(e2), SessionReply::Stale { current: e1 });
}

#[test]
fn takeover_on_the_same_node_needs_only_the_claim_command() {
    let mut rig = Rig::default();
    rig.epoch(Connect::to(1));
    let reply = rig.claim(Connect::to(1));
    assert!(matches!(reply, SessionReply::Claimed { installed: true, session_present: true, .. }));
    assert_eq!(rig.get().owner, Holder { node: 1, epoch: 2 });
}

#[test]
fn other_user_cannot_take_over_a_session_even_with_clean_start_a6() {
    let mut rig = Rig::default();
    rig.epoch(Connect::to(1));
    for clean_start in [false, true] {
        let thief = Connect { principal: "q", clean_start, ..Connect::to(2) };
        assert_eq!(rig.claim(thief), SessionReply::PrincipalDiffers);
    }
    assert_eq!(rig.get().newest_epoch(), 1);
}

#[test]
fn clean_start_discards_the_session_and_reports_the_previous_owner() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect::to(1));
    rig.subscribe(e1, "a");
    rig.changes.events.clear();
    let reply = rig.claim(Connect { clean_start: true, ..Connect::to(2) });
    let expected = SessionReply::Claimed {
        epoch: 2,
        previous: Some(Holder { node: 1, epoch: e1 }),
        session_present: false,
        installed: true,
        subscriptions: vec![],
    };
    assert_eq!(reply, expected);
    assert!(rig.get().subscriptions().is_empty());
    let gone =
        Event::PersistentSubscribed { client_id: "c".into(), filter: "a".into(), present: false };
    assert_eq!(rig.changes.events[0], gone);
    assert_eq!(rig.sessions.count(), 1);
}

#[test]
fn non_persistent_session_ends_with_its_connection_mqtt5_4_1() {
    let mut rig = Rig::default();
    rig.epoch(Connect { expiry_s: 0, ..Connect::to(1) });
    let reply = rig.claim(Connect::to(2));
    assert!(matches!(reply, SessionReply::Claimed { session_present: false, .. }));
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect { expiry_s: 0, ..Connect::to(1) });
    assert_eq!(rig.detach(e1, 5, 0, WillAction::Discard), SessionReply::Done);
    assert_eq!((rig.sessions.get("c"), rig.sessions.count()), (None, 0));
}

#[test]
fn epoch_is_not_reused_after_the_session_ends() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect { expiry_s: 0, ..Connect::to(1) });
    rig.detach(e1, 5, 0, WillAction::Discard);
    assert!(rig.epoch(Connect::to(1)) > e1);
}

#[test]
fn unreachable_former_owner_is_remembered_until_it_passes_on_the_sessions_messages() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect::to(1));
    let e2 = rig.epoch(Connect::to(2));
    rig.apply(&SessionCommand::Installed(decoded(("c", e2, true))));
    assert_eq!(rig.get().orphans, [Holder { node: 1, epoch: e1 }]);
    assert_eq!(rig.sessions.owed_by(1, 2), [("c".into(), e1)]);
    assert_eq!(rig.sessions.owed_by(2, 2), []);
    let drained = SessionCommand::OrphanDrained { client_id: "c".into(), epoch: e1 };
    assert_eq!(rig.apply(&drained), SessionReply::Done);
    assert_eq!(rig.apply(&drained), SessionReply::Unknown);
    assert!(rig.get().orphans.is_empty());
}

#[test]
fn every_member_gives_the_queues_of_an_adopted_home_the_same_epochs() {
    let adopt = || {
        let mut rig = Rig::default();
        for number in 0..5_000 {
            rig.apply(&SessionCommand::Claim {
                client_id: format!("c{number}").into(),
                node: 1,
                clean_start: false,
                principal: "p".into(),
                expiry_s: 60,
                persistent: true,
                will: None,
                at_ms: 0,
            });
        }
        rig.sessions.leave_queues(1, 7);
        std::collections::BTreeMap::from_iter(rig.sessions.owed_by(7, 1))
    };
    let (first, second) = (adopt(), adopt());
    assert_eq!(first.len(), 5_000);
    assert!(first == second);
}

#[test]
fn session_expiry_starts_at_disconnect_and_a_reconnect_cancels_it() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect::to(1));
    assert_eq!(rig.sessions.due(u64::MAX, 9, |_| 0), [], "connected");
    rig.detach(e1, 10_000, 60, WillAction::Discard);
    assert_eq!(rig.sessions.due(69_999, 9, |_| 0), []);
    assert_eq!(rig.sessions.due(70_000, 9, |_| 0), [("c".into(), e1)]);
    let e2 = rig.epoch(Connect::to(1));
    let expire = |epoch| SessionCommand::Expire { client_id: "c".into(), epoch, at_ms: 70_000 };
    assert_eq!(rig.apply(&expire(e1)), SessionReply::Stale { current: e2 });
    assert_eq!(rig.apply(&expire(e2)), SessionReply::Stale { current: e2 });
    assert_eq!(rig.sessions.due(u64::MAX, 9, |_| 0), []);
    rig.detach(e2, 80_000, NEVER, WillAction::Discard);
    assert_eq!(rig.sessions.due(u64::MAX, 9, |_| 0), [], "this one never expires");
    assert_eq!(rig.apply(&expire(e2)), SessionReply::Done);
    assert_eq!(rig.sessions.count(), 0);
}

const NEVER: u32 = session::NEVER_EXPIRES;

#[test]
fn will_is_due_after_its_delay_or_at_session_end() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect { will: will(30), ..Connect::to(1) });
    rig.detach(e1, 10_000, 60, WillAction::Publish);
    assert_eq!(rig.due_wills(39_999), []);
    assert_eq!(rig.due_wills(40_000), [e1]);
    let end = SessionCommand::End {
        client_id: "c".into(),
        epoch: e1,
        will: WillAction::Publish,
        at_ms: 20_000,
    };
    rig.apply(&end);
    assert_eq!(rig.due_wills(20_000), [e1], "the session has ended before the delay");
    let done = SessionCommand::WillDone { client_id: "c".into(), epoch: e1 };
    assert_eq!(rig.apply(&done), SessionReply::Done);
    assert_eq!(rig.apply(&done), SessionReply::Unknown);
}

#[test]
fn a_delayed_will_is_cancelled_when_the_session_resumes_in_time() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect { will: will(30), ..Connect::to(1) });
    rig.detach(e1, 10_000, 60, WillAction::Publish);
    let e2 = rig.epoch(Connect { at_ms: 20_000, ..Connect::to(2) });
    assert_eq!(rig.due_wills(u64::MAX), [e1], "not before step 2");
    rig.installed(e2);
    assert_eq!(rig.due_wills(u64::MAX), []);
}

#[test]
fn undelayed_will_is_published_at_takeover_despite_clock_skew() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect { will: will(0), at_ms: 9_000_000, ..Connect::to(1) });
    rig.detach(e1, 9_000_000, 60, WillAction::Publish);
    let e2 = rig.epoch(Connect { will: will(0), at_ms: 5, ..Connect::to(1) });
    assert_eq!(rig.due_wills(0), [e1]);
    rig.epoch(Connect { at_ms: 6, ..Connect::to(1) });
    assert_eq!(rig.due_wills(0), [e1, e2]);
}

#[test]
fn will_becomes_due_only_after_an_unclean_disconnect() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect { will: will(0), ..Connect::to(1) });
    rig.detach(e1, 10, 60, WillAction::Discard);
    assert_eq!(rig.due_wills(u64::MAX), []);
    let e2 = rig.epoch(Connect { will: will(0), expiry_s: 0, ..Connect::to(1) });
    rig.detach(e2, 20, 0, WillAction::Publish);
    let due = rig.sessions.due_wills(20, 9);
    assert_eq!((due[0].1, due[0].2.node, &*due[0].2.principal), (e2, 1, "p"));
}

#[test]
fn disconnect_with_expiry_0_ends_the_session_unless_a_takeover_is_pending() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect::to(1));
    let e2 = rig.epoch(Connect::to(2));
    assert_eq!(rig.detach(e1, 10, 0, WillAction::Discard), SessionReply::Done);
    assert_eq!(rig.installed(e2), SessionReply::Done);
    assert_eq!(rig.get().detached_at_ms, None);
    assert_eq!(rig.detach(e2, 20, 0, WillAction::Discard), SessionReply::Done);
    assert_eq!(rig.sessions.get("c"), None);
}

#[test]
fn scans_find_all_sessions_of_a_home() {
    let mut rig = Rig::default();
    for n in 0..500u64 {
        rig.apply(&SessionCommand::Claim {
            client_id: format!("c{n}").into(),
            node: n % 2,
            clean_start: false,
            principal: "p".into(),
            expiry_s: 1,
            persistent: true,
            will: None,
            at_ms: 0,
        });
    }
    let parts = || (0..).map_while(|number| rig.sessions.part(number));
    assert_eq!(rig.sessions.of_home(1).count(), 250);
    assert_eq!(parts().flat_map(|part| part.persistent_of(1)).count(), 250);
    assert_eq!(parts().flat_map(|part| part.attached_to(1)).count(), 250);
}

#[test]
fn digest_returns_to_its_earlier_value_after_removing_added_subscriptions() {
    let mut rig = Rig::default();
    let e1 = rig.epoch(Connect::to(1));
    let before = rig.sessions.digest();
    rig.subscribe(e1, "b");
    rig.subscribe(e1, "a");
    assert_ne!(rig.sessions.digest(), before);
    let changes = ["a", "b"].map(|f| SubscriptionChange::Remove(f.into())).to_vec();
    rig.apply(&SessionCommand::Subscriptions { client_id: "c".into(), epoch: e1, changes });
    assert_eq!(rig.sessions.digest(), before);
}

#[test]
fn routes_of_an_offline_node_cover_only_its_persistent_sessions() {
    let mut sessions = Sessions::default();
    let mut changes = Changes::default();
    let mut connect = |client_id: &str, node, persistent, filters: &[&str]| {
        let client_id: Arc<str> = client_id.into();
        let claim = SessionCommand::Claim {
            client_id: client_id.clone(),
            node,
            clean_start: false,
            principal: "p".into(),
            expiry_s: u32::from(persistent) * 60,
            persistent,
            will: None,
            at_ms: 1000,
        };
        let SessionReply::Claimed { epoch, .. } = sessions.apply(&claim, &mut changes) else {
            panic!("{client_id} was not admitted")
        };
        let filters = filters.iter().map(|filter| SubscriptionChange::Put(subscription(filter)));
        let wants = SessionCommand::Subscriptions { client_id, epoch, changes: filters.collect() };
        sessions.apply(&wants, &mut changes);
    };
    connect("a", 2, true, &["t", "$share/g/j"]);
    connect("b", 2, true, &["t", "u/+", "$share/g/j"]);
    connect("clean", 2, false, &["gone", "$share/g/j"]);
    connect("elsewhere", 3, true, &["v"]);
    let add = |filter: &str| RouteChange::Add(filter.into());
    let group = RouteChange::Shared { group: "g".into(), filter: "j".into(), members: 2 };
    assert_eq!(sessions.routes_of(2), [add("t"), add("u/+"), group]);
    assert_eq!(sessions.routes_of(4), []);
}

#[test]
fn only_the_same_user_replaces_a_session_of_another_mountpoint() {
    for (owner, claimant, may_remount, is_admitted) in [
        ("user:ann", "user:ann\0north/", true, true),
        ("user:ann\0south/", "user:ann", true, true),
        ("user:ann", "user:ann\0north/", false, false),
        ("user:ann\0north/", "user:bob\0north/", true, false),
        ("anonymous\0south/", "anonymous\0north/", true, false),
    ] {
        let mut rig = Rig::default();
        rig.epoch(Connect { principal: owner, ..Connect::to(1) });
        let claim = SessionCommand::Claim {
            client_id: "c".into(),
            node: 1,
            clean_start: false,
            principal: claimant.into(),
            expiry_s: 60,
            persistent: true,
            will: None,
            at_ms: 2000,
        };
        match rig.sessions.claim(&claim, may_remount, &mut rig.changes) {
            SessionReply::Claimed { session_present, .. } => {
                assert!(is_admitted && !session_present)
            }
            reply => assert!(!is_admitted && reply == SessionReply::PrincipalDiffers, "{claimant}"),
        }
    }
}

fn end_of(epoch: Epoch, expiry_s: u32) -> SessionCommand {
    let will = WillAction::Discard;
    SessionCommand::Detached { client_id: "c".into(), epoch, at_ms: 2000, expiry_s, will }
}

#[test]
fn only_an_end_without_wills_and_with_the_same_expiry_may_be_deferred() {
    let mut rig = Rig::default();
    let epoch = rig.epoch(Connect::to(1));
    let ends = [end_of(epoch, 60), end_of(epoch, 0), end_of(epoch + 1, 60)];
    assert_eq!(ends.map(|it| rig.sessions.may_defer(&it)), [true, false, false]);
    let epoch = rig.epoch(Connect { will: will(0), ..Connect::to(1) });
    assert!(!rig.sessions.may_defer(&end_of(epoch, 60)), "a crash would publish the will");
    let epoch = rig.epoch(Connect::to(1));
    assert!(!rig.sessions.may_defer(&end_of(epoch, 60)), "the earlier will is pending");
}

#[test]
fn claim_that_overtakes_a_deferred_end_gives_the_same_directory() {
    for (expiry_s, node, clean_start) in
        [(0, 2, false), (0, 1, true), (60, 2, true), (60, 1, false)]
    {
        let [in_order, overtaken] = [false, true].map(|is_late| {
            let mut rig = Rig::default();
            let end = end_of(rig.epoch(Connect { expiry_s, ..Connect::to(1) }), expiry_s);
            if !is_late {
                rig.apply(&end);
            }
            rig.epoch(Connect { clean_start, ..Connect::to(node) });
            if is_late {
                rig.apply(&end);
            }
            rig.sessions.get("c").cloned().unwrap()
        });
        assert_eq!(in_order, overtaken);
    }
}
