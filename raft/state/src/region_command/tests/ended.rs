//! The stamps of clients whose sessions have ended.

use super::{TRUCK, apply, claim, connect, disconnect, epoch, receive};
use crate::command::SessionCommand;
use crate::region::{Arrival, ConnectionStamp, RegionClaim, RegionReply};
use crate::sessions::shard::{ENDED_STAMPS_MAX, SessionShard};
use crate::{Command, SnapshotDecoder, State};

/// The state after a connection with the stamp 100, its session and its will have ended.
fn ended() -> State {
    let mut state = State::default();
    connect(&mut state, 100, Arrival::Clean);
    let done = SessionCommand::WillDone { client_id: TRUCK.into(), epoch: epoch(&state) };
    disconnect(&mut state, 0);
    apply(&mut state, Command::Session(done));
    state
}

#[test]
fn stamp_outlives_its_session_and_a_restart_and_answers_an_earlier_claim() {
    let mut decoder = SnapshotDecoder::new(u64::MAX);
    ended().snapshot().encode_chunks().for_each(|chunk| decoder.push(&chunk).unwrap());
    let mut state = decoder.finish().unwrap();
    assert_eq!(state.sessions(), ended().sessions());
    let later = vec![RegionClaim { has_ended: true, ..claim(100, 100) }];
    let (reply, _) = receive(&mut state, vec![claim(99, 0)]);
    assert_eq!(reply, RegionReply::Claims { later, collision: None });
}

#[test]
fn client_that_has_left_for_another_region_leaves_no_stamp() {
    let (mut with_will, mut connected) = (State::default(), State::default());
    connect(&mut with_will, 100, Arrival::Clean);
    disconnect(&mut with_will, 0);
    connect(&mut connected, 100, Arrival::Clean);
    let mut all = [connected, with_will, ended()];
    for state in &mut all {
        receive(state, vec![claim(200, 0)]);
    }
    disconnect(&mut all[0], 0);
    for it in all {
        assert_eq!((it.sessions().stamps().count(), it.sessions().wills_of(TRUCK).count()), (0, 0));
    }
}

#[test]
fn client_id_of_an_ended_session_collides_with_no_other_identity() {
    let other = RegionClaim { principal: "user:other".into(), ..claim(200, 200) };
    let nothing = (RegionReply::Claims { later: vec![], collision: None }, vec![]);
    assert_eq!(receive(&mut ended(), vec![other.clone()]), nothing);
    let mut connected = State::default();
    connect(&mut connected, 100, Arrival::Clean);
    assert_eq!(receive(&mut connected, vec![RegionClaim { has_ended: true, ..other }]), nothing);
}

#[test]
fn only_the_latest_stamps_of_ended_sessions_are_kept() {
    let mut shard = SessionShard::default();
    let mut put = |stamp: u64, has_ended| {
        let client_id = stamp.to_string().into();
        let claim = RegionClaim { client_id, has_ended, ..claim(stamp, 0) };
        shard.put_stamp(ConnectionStamp { claim, departure: None });
    };
    // The first client has connected again.
    put(1, true);
    put(1, false);
    (2..).take(ENDED_STAMPS_MAX + 1).for_each(|stamp| put(stamp, true));
    assert_eq!(["1", "2", "3"].map(|it| shard.stamps.get(it).is_some()), [true, false, true]);
}
