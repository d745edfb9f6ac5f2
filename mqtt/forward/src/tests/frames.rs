//! Pins the encoding of frames on the wire and in the spool. Any change needs a new format version.

use spanmq_session::codec::{BURST_REST_MAX, BurstRest};

use super::*;

fn burst(count: u32) -> Frame {
    let rest = Some(Box::new(BurstRest { count, bytes: vec![8, 9].into() }));
    Frame::Items { stream: 3, items: vec![Item { sequence: 4, rest, ..item(7) }] }
}

#[test]
fn unknown_frame_version_is_reported_in_the_error() {
    let mut bytes = burst(1).encode(Version::Bursts);
    bytes[0] = 9;
    assert!(matches!(Frame::decode(&bytes.into()), Err(BadFrame::Version(9))));
}

#[test]
fn bursts_require_peer_protocol_version_2() {
    let versions = [1, 2, 3].map(Version::for_protocol);
    assert_eq!(versions, [Version::Singles, Version::Bursts, Version::Bursts]);
}

#[test]
fn frame_encoding_matches_the_golden_bytes() {
    let answers =
        || Frame::Answers { stream: 2, outcomes: vec![(3..5, Outcome::Refused(0x97.into()))] };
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
fn frame_with_too_many_messages_in_a_burst_is_rejected() {
    let bytes = burst(BURST_REST_MAX + 1).encode(Version::Bursts);
    assert!(matches!(Frame::decode(&bytes.into()), Err(BadFrame::Burst(256))));
}

/// Release 0.1.0 encoded frames and spools with serde, so the bytes must stay identical.
#[test]
fn version_1_frames_match_the_serde_encoding() {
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
    let singles =
        vec![(1, Outcome::Held), (300, Outcome::NoSubscribers), (9, Outcome::Refused(1.into()))];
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

#[test]
fn only_the_bytes_of_fanned_out_items_are_marked() {
    let rest =
        Some(Box::new(spanmq_session::codec::BurstRest { count: 1, bytes: vec![8, 9].into() }));
    let items = vec![item(6), Item { rest, is_fanned_out: true, ..item(7) }];
    let mut spans = Vec::new();
    let bytes =
        Frame::Items { stream: 3, items }.encode_marking(Version::Bursts, |it| spans.push(it));
    assert_eq!(Vec::from_iter(spans.into_iter().map(|it| &bytes[it])), [&[7][..], &[8, 9]]);
}
