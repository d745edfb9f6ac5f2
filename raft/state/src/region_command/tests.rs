mod ended;

use std::sync::Arc;

use super::RegionCommand;
use crate::command::{AccessCommand, Batch, SessionCommand, SessionReply, Will, WillAction};
use crate::region::logins::{LoginChange, LoginSource, SourceLink};
use crate::region::{Arrival, RegionClaim, RegionReply};
use crate::{AccessKind, Changes, Command, Event, Opaque, Reply, SecretText, State};

const TRUCK: &str = "truck-1";

fn apply(state: &mut State, command: Command) -> (Reply, Vec<Event>) {
    let mut changes = Changes::default();
    let mut replies = state.apply(state.applied() + 1, &Batch::new(vec![command]), &mut changes);
    (replies.remove(0), changes.events)
}

fn session_claim(arrival: Arrival) -> SessionCommand {
    let will =
        Will { topic: "s".into(), delay_s: 0, message: Opaque::new(vec![1]), ended_ms: None };
    SessionCommand::Claim {
        client_id: TRUCK.into(),
        node: 1,
        clean_start: arrival == Arrival::Clean,
        principal: "user:truck".into(),
        expiry_s: 60,
        persistent: true,
        will: Some(will),
        at_ms: 0,
    }
}

fn connect(state: &mut State, stamp: u64, arrival: Arrival) -> SessionReply {
    let claim = session_claim(arrival);
    match apply(state, Command::Region(RegionCommand::Connect { claim, stamp, arrival })).0 {
        Reply::Session(reply) => reply,
        other => panic!("{other:?}"),
    }
}

fn epoch(state: &State) -> u64 {
    state.sessions().get(TRUCK).unwrap().owner.epoch
}

fn disconnect(state: &mut State, expiry_s: u32) {
    let (client_id, epoch, will) = (TRUCK.into(), epoch(state), WillAction::Publish);
    let detached = SessionCommand::Detached { client_id, epoch, at_ms: 0, expiry_s, will };
    apply(state, Command::Session(detached));
}

fn claim(stamp: u64, clean_stamp: u64) -> RegionClaim {
    RegionClaim {
        client_id: TRUCK.into(),
        principal: "user:truck".into(),
        stamp,
        clean_stamp,
        has_ended: false,
    }
}

fn receive(state: &mut State, claims: Vec<RegionClaim>) -> (RegionReply, Vec<Event>) {
    match apply(state, Command::Region(RegionCommand::Claims { region: "eu".into(), claims })) {
        (Reply::Region(reply), events) => (reply, events),
        other => panic!("{other:?}"),
    }
}

#[test]
fn later_claim_closes_the_connection_once_and_discards_its_will() {
    let mut state = State::default();
    connect(&mut state, 100, Arrival::Resuming);
    let (_, events) = receive(&mut state, vec![claim(101, 0)]);
    let [Event::Departed { departure, .. }] = &*events else { panic!("{events:?}") };
    assert!(!departure.ends_session && state.sessions().will(TRUCK, epoch(&state)).is_none());
    assert_eq!(receive(&mut state, vec![claim(101, 0)]).1, []);
    assert!(matches!(connect(&mut state, 100, Arrival::Again), SessionReply::Stale { .. }));
}

#[test]
fn earlier_claim_changes_nothing_and_is_answered_with_the_later_one() {
    let mut state = State::default();
    connect(&mut state, 100, Arrival::Clean);
    let later = RegionReply::Claims { later: vec![claim(100, 100)], collision: None };
    assert_eq!(receive(&mut state, vec![claim(99, 99)]), (later, vec![]));
    assert!(state.sessions().will(TRUCK, epoch(&state)).is_some());
}

#[test]
fn clean_start_ends_only_a_session_without_a_later_connection() {
    for (clean_stamp, is_kept) in [(50, true), (150, false)] {
        let mut state = State::default();
        connect(&mut state, 100, Arrival::Resuming);
        receive(&mut state, vec![claim(200, clean_stamp)]);
        let reply = connect(&mut state, 300, Arrival::Resuming);
        let SessionReply::Claimed { session_present, .. } = reply else { panic!("{reply:?}") };
        assert_eq!((session_present, state.sessions().departure(TRUCK)), (is_kept, None));
    }
}

#[test]
fn session_from_before_the_selection_ends_only_if_it_was_offline_at_the_clean_start() {
    for was_offline in [false, true] {
        let mut state = State::default();
        apply(&mut state, Command::Session(session_claim(Arrival::Resuming)));
        if was_offline {
            disconnect(&mut state, 60);
        }
        receive(&mut state, vec![claim(200, 200)]);
        assert_eq!(state.sessions().departure(TRUCK).unwrap().ends_session, was_offline);
    }
}

#[test]
fn ended_connection_displaces_neither_a_connection_without_a_stamp_nor_its_will() {
    let mut other = State::default();
    connect(&mut other, 200, Arrival::Clean);
    disconnect(&mut other, 60);
    let (RegionReply::Claims { later, .. }, _) = receive(&mut other, vec![claim(1, 0)]) else {
        panic!("no claims")
    };
    assert_eq!(later, [RegionClaim { has_ended: true, ..claim(200, 200) }]);

    let mut state = State::default();
    apply(&mut state, Command::Session(session_claim(Arrival::Resuming)));
    assert_eq!(receive(&mut state, later.clone()).1, []);
    disconnect(&mut state, 0);
    receive(&mut state, later.clone());
    assert_eq!(state.sessions().wills_of(TRUCK).count(), 1);

    connect(&mut state, 100, Arrival::Resuming);
    receive(&mut state, later);
    assert!(state.sessions().departure(TRUCK).is_some(), "an earlier stamp still loses");
}

#[test]
fn client_with_another_principal_stays_and_is_reported() {
    let mut state = State::default();
    connect(&mut state, 100, Arrival::Resuming);
    let other = RegionClaim { principal: "user:other".into(), ..claim(200, 200) };
    let reply = RegionReply::Claims { later: vec![], collision: Some(TRUCK.into()) };
    assert_eq!(receive(&mut state, vec![other]), (reply, vec![]));
}

#[test]
fn stamps_exceed_those_of_a_region_whose_clock_is_ahead_and_never_decrease() {
    let mut state = State::default();
    receive(&mut state, vec![claim(9_000, 0)]);
    assert_eq!([100, 9_500].map(|it| state.sessions().next_stamp(it)), [9_001, 9_500]);
    for (stamp, arrival, expected) in
        [(9_001, Arrival::Clean, 9_001), (5, Arrival::Resuming, 9_002), (7, Arrival::Again, 9_002)]
    {
        connect(&mut state, stamp, arrival);
        assert_eq!(state.sessions().stamp(TRUCK).unwrap().claim, claim(expected, 9_001));
    }
}

#[test]
fn claims_of_unknown_clients_leave_nothing_behind_but_the_highest_stamp() {
    let mut state = State::default();
    let of = |stamp: u64| RegionClaim { client_id: stamp.to_string().into(), ..claim(stamp, 0) };
    let all = Vec::from_iter((1..=1_000).map(of));
    assert_eq!(state.sessions().relevant_claims(all.clone()), [of(1_000)]);
    receive(&mut state, all.clone());
    assert_eq!(state.sessions().stamps().count(), 0);
    assert_eq!(state.sessions().relevant_claims(all), []);
}

fn copy(state: &mut State, source: (&str, u128, u64), name: &str, text: Option<&str>) -> bool {
    let (region, cluster_id, revision) = (Arc::from(source.0), source.1, source.2);
    let source = LoginSource { region, cluster_id, revision, compared_ms: 0 };
    let changes = vec![LoginChange { name: name.into(), record: text.map(SecretText::new) }];
    let (reply, _) = apply(state, Command::Region(RegionCommand::Copy { source, changes }));
    reply == Reply::Region(RegionReply::Copied { omitted: 0 })
}

fn forget_source(state: &mut State) {
    for command in LoginSource::forget(state.access()) {
        apply(state, Command::Access(command));
    }
}

const US: (&str, u128, u64) = ("us", 7, 10);
const RECORD: &str = r#"{"v":"1"}"#;

#[test]
fn copy_is_read_only_until_its_source_is_forgotten() {
    let mut state = State::default();
    copy(&mut state, US, "mqtt/ann", Some(RECORD));
    let record = state.access().login("mqtt/ann").unwrap().clone();
    assert_eq!(record.original().reveal(), RECORD);
    assert_eq!(state.access().copied_from(&record).as_deref(), Some("us"));
    forget_source(&mut state);
    assert_eq!((state.access().copied_from(&record), state.access().copies()), (None, 1));
}

#[test]
fn rebuilt_renamed_or_older_source_deletes_nothing() {
    let mut state = State::default();
    copy(&mut state, US, "mqtt/ann", Some(RECORD));
    assert!(!copy(&mut state, ("us", 8, 99), "mqtt/ann", None));
    assert!(!copy(&mut state, ("us", 7, 9), "mqtt/ann", None));
    assert!(!copy(&mut state, ("asia", 9, 1), "mqtt/ann", None));
    assert!(state.access().login("mqtt/ann").is_some());
    assert!(copy(&mut state, US, "mqtt/ann", None));
    assert!(state.access().login("mqtt/ann").is_none());
    assert!(state.access().get(AccessKind::User, "mqtt_deleted/ann").is_some());
}

/// Lets the leader see the link `name` as `link`, and no other link.
fn follow(state: &mut State, name: &str, link: SourceLink) {
    let link_of = |it: &str| Some(if it == name { link } else { SourceLink::Ended });
    for command in LoginSource::follow_links(state.access(), link_of) {
        apply(state, Command::Access(command));
    }
    assert_eq!(LoginSource::follow_links(state.access(), link_of), []);
}

#[test]
fn new_source_is_refused_however_the_old_link_has_ended() {
    for (end, name) in
        [SourceLink::Ended, SourceLink::Unset].into_iter().flat_map(|it| [(it, "us"), (it, "us-2")])
    {
        let mut state = State::default();
        copy(&mut state, US, "mqtt/ann", Some(RECORD));
        follow(&mut state, "us", end);
        assert_eq!(LoginSource::find(state.access()), None, "the copies can be changed");
        assert!(copy(&mut state.clone(), US, "mqtt/ann", None), "the old source may return");
        // Neither deleting the new link nor creating it as a plain one accepts its remote.
        for link in [SourceLink::Ended, SourceLink::Unset] {
            follow(&mut state, name, link);
        }
        for _ in 0..2 {
            follow(&mut state, name, SourceLink::Copying);
            assert!(!copy(&mut state, (name, 8, 99), "mqtt/ann", None));
            follow(&mut state, name, SourceLink::Ended);
            follow(&mut state, name, SourceLink::Unset);
        }
        assert_eq!(state.access().copies(), 1);
    }
}

#[test]
fn removing_logins_from_after_a_refusal_accepts_only_the_refused_cluster() {
    for refused in [("us", 8, 1), ("us-2", 8, 1), ("us", 7, u64::MAX)] {
        let (mut state, (name, cluster_id, _)) = (State::default(), refused);
        copy(&mut state, US, "mqtt/ann", Some(RECORD));
        copy(&mut state, refused, "mqtt/bob", None);
        assert!(!copy(&mut state, (name, cluster_id, 1), "mqtt/ann", None));
        follow(&mut state, name, SourceLink::Unset);
        follow(&mut state, name, SourceLink::Copying);
        assert!(!copy(&mut state, (name, 99, 1), "mqtt/ann", None));
        assert!(copy(&mut state, (name, cluster_id, 1), "mqtt/ann", None));
        assert_eq!(LoginSource::refused(state.access()), None);
    }
}

#[test]
fn successor_has_copied_from_the_pinned_source_or_from_this_cluster() {
    const OWN_ID: u128 = 5;
    let mut state = State::default();
    copy(&mut state, US, "mqtt/ann", Some(RECORD));
    let succeeds = |state: &State, region: &str, origins: &[u128]| {
        let next =
            LoginSource { region: region.into(), cluster_id: 9, revision: 1, compared_ms: 0 };
        next.is_successor(state.access(), OWN_ID, origins)
    };
    assert!(succeeds(&state, "asia", &[7]));
    assert!(!succeeds(&state, "asia", &[]) && !succeeds(&state, "us", &[7, OWN_ID]));
    apply(&mut state, Command::Access(AccessCommand::set_shared("us", 1)));
    assert!(succeeds(&state, "us", &[OWN_ID]) && !succeeds(&state, "us", &[]));
}

#[test]
fn restored_copies_refuse_a_rebuilt_source_until_that_is_forgotten() {
    let saved = LoginSource { region: "us".into(), cluster_id: 7, revision: 0, compared_ms: 0 };
    let mut state = State::default();
    assert!(copy(&mut state, ("us", 8, 99), "mqtt/ann", None));
    for command in saved.restore(state.access()) {
        apply(&mut state, Command::Access(command));
    }
    assert!(copy(&mut state.clone(), US, "mqtt/ann", None));
    for _ in 0..2 {
        assert!(!copy(&mut state, ("us", 8, 99), "mqtt/ann", None));
    }
    forget_source(&mut state);
    assert!(copy(&mut state, ("us", 8, 99), "mqtt/ann", None));
}

#[test]
fn restored_source_makes_its_copies_read_only_and_can_be_replaced_before_it_is_heard() {
    let saved = LoginSource { region: "us".into(), cluster_id: 7, revision: 9, compared_ms: 0 };
    let mut state = State::default();
    for command in saved.restore(state.access()).into_iter().chain([saved.activate()]) {
        apply(&mut state, Command::Access(command));
    }
    assert_eq!(LoginSource::find(state.access()).as_ref(), Some(&saved));
    forget_source(&mut state);
    assert_eq!(LoginSource::for_backup(state.access()), None);
    assert_eq!(Vec::from_iter(LoginSource::all_former(state.access())), [saved]);
}

#[test]
fn checkpoint_advances_only_from_the_last_one() {
    let mut state = State::default();
    let mut advance = |last| {
        apply(&mut state, Command::Access(AccessCommand::next_checkpoint("eu", last)));
        state.access().checkpoint("eu")
    };
    let first = advance(0);
    assert!(first > 0 && advance(0) == first);
    let second = advance(first);
    assert!(second > first && advance(first) == second);
}

#[test]
fn replaced_source_is_remembered_only_after_a_complete_comparison() {
    for compared_ms in [0, 1] {
        let source = LoginSource { region: "us".into(), cluster_id: 7, revision: 10, compared_ms };
        let command = RegionCommand::Copy { source: source.clone(), changes: Vec::new() };
        let mut state = State::default();
        apply(&mut state, Command::Region(command));
        let origins = LoginSource::origins(state.access());
        assert_eq!(origins, Vec::from_iter((compared_ms > 0).then_some(7)));
        follow(&mut state, "us", SourceLink::Ended);
        assert_eq!(LoginSource::origins(state.access()), origins);
        let expected = (compared_ms > 0).then_some(source);
        assert_eq!(LoginSource::former(state.access(), "us"), expected);
    }
}

#[test]
fn source_changes_neither_local_records_nor_other_secrets() {
    let mut state = State::default();
    for name in ["mqtt/ann", "dashboard/admin"] {
        let (kind, record) = (AccessKind::User, SecretText::new("{local}"));
        let (create_only, expected) = (true, None);
        let put = AccessCommand::Put { kind, name: name.into(), record, create_only, expected };
        apply(&mut state, Command::Access(put));
        for text in [None, Some(RECORD)] {
            copy(&mut state, US, name, text);
            assert_eq!(state.access().get(kind, name).unwrap().record.reveal(), "{local}");
        }
    }
    let (names, count) = state.access().conflicts();
    assert_eq!((Vec::from_iter(names), count), (vec!["mqtt/ann"], 1));
}

#[test]
fn snapshot_keeps_stamps_departures_and_copies() {
    let mut state = State::default();
    connect(&mut state, 100, Arrival::Clean);
    receive(&mut state, vec![claim(200, 0)]);
    copy(&mut state, US, "mqtt/ann", Some(RECORD));
    let mut decoder = crate::SnapshotDecoder::new(u64::MAX);
    state.snapshot().encode_chunks().for_each(|chunk| decoder.push(&chunk).unwrap());
    let restored = decoder.finish().unwrap();
    assert_eq!((restored.digest(), restored.access().copies()), (state.digest(), 1));
    assert_eq!(restored.sessions().stamp(TRUCK), state.sessions().stamp(TRUCK));
    assert_eq!(restored.sessions().next_stamp(0), 201);
}
