//! The bytes that are sent and stored: a change here needs a new version.

use spanmq_session::codec::{BURST_REST_MAX, BurstRest};

use super::*;

fn burst(count: u32) -> Frame {
    let rest = Some(Box::new(BurstRest { count, bytes: vec![8, 9].into() }));
    Frame::Items { stream: 3, items: vec![Item { sequence: 4, rest, ..item(7) }] }
}

#[test]
fn a_frame_of_another_version_names_it() {
    let mut bytes = burst(1).encode(Version::Bursts);
    bytes[0] = 9;
    assert!(matches!(Frame::decode(&bytes.into()), Err(BadFrame::Version(9))));
}

#[test]
fn only_a_peer_of_the_first_protocol_gets_no_bursts() {
    let versions = [1, 2, 3].map(Version::for_protocol);
    assert_eq!(versions, [Version::Singles, Version::Bursts, Version::Bursts]);
}

#[test]
fn the_bytes_of_frames_are_golden() {
    let answers = || Frame::Answers { stream: 2, outcomes: vec![(3..5, Outcome::Refused(0x97))] };
    let cases = [
        (answers(), Version::Singles, &[1, 1, 2, 2, 3, 2, 0x97, 4, 2, 0x97][..]),
        (answers(), Version::Bursts, &[2, 1, 2, 1, 3, 2, 2, 0x97]),
        (burst(6), Version::Bursts, &[2, 0, 3, 1, 4, 1, 1, 0, 0, 1, 7, 1, 6, 2, 8, 9]),
    ];
    for (frame, version, golden) in cases {
        assert_eq!(frame.encode(version), golden);
        assert_eq!(Frame::decode(&golden.to_vec().into()).unwrap(), (frame, version));
    }
}

#[test]
fn a_count_that_nobody_writes_is_refused_before_memory_is_taken_for_it() {
    let bytes = burst(BURST_REST_MAX + 1).encode(Version::Bursts);
    assert!(matches!(Frame::decode(&bytes.into()), Err(BadFrame::Burst(256))));
}

/// Release 0.1.0 wrote frames and spools through serde.
#[test]
fn frames_of_singles_have_the_bytes_that_serde_gives_them() {
    #[derive(serde::Serialize)]
    enum Released<I> {
        Items(u64, Vec<I>),
        Answers(u64, Vec<(u64, Outcome)>),
    }
    let long = Item { sequence: u64::MAX, lane: 251, message: vec![7; 70_000].into(), ..item(0) };
    let empty = Item { acknowledged: true, message: Vec::new().into(), ..for_group(2) };
    let items = vec![item(1), long, empty];
    let fields =
        |it: Item| (it.sequence, it.lane, it.plain, it.groups, it.acknowledged, it.message);
    let singles = vec![(1, Outcome::Held), (300, Outcome::NoSubscribers), (9, Outcome::Refused(1))];
    let outcomes = singles.iter().map(|&(it, outcome)| (it..it + 1, outcome)).collect();
    let cases = [
        (
            Released::Items(1 << 40, items.iter().cloned().map(fields).collect()),
            Frame::Items { stream: 1 << 40, items },
        ),
        (Released::Answers(7, singles), Frame::Answers { stream: 7, outcomes }),
    ];
    for (released, frame) in cases {
        let bytes = bincode::serde::encode_to_vec((1_u8, released), bincode::config::standard());
        let bytes = Bytes::from(bytes.unwrap());
        assert_eq!(frame.encode(Version::Singles), bytes);
        assert_eq!(Frame::decode(&bytes).unwrap(), (frame, Version::Singles));
    }
}
