//! Pins the encoding of frames on the wire and in the spool. Any change needs a new format version.

use spanmq_session::codec::{BURST_REST_MAX, BurstRest};

use super::*;

fn burst(count: u32) -> Frame {
    let rest = Some(Box::new(BurstRest { count, bytes: vec![8, 9].into() }));
    Frame::Items { stream: 3, items: vec![Item { sequence: 4, rest, ..item(7) }] }
}

#[test]
fn unknown_frame_version_is_reported_in_the_error() {
    let mut bytes = burst(1).encode();
    bytes[0] = 9;
    assert!(matches!(Frame::decode(&bytes.into()), Err(BadFrame::Version(9))));
}

#[test]
fn frame_encoding_matches_the_golden_bytes() {
    let answers =
        Frame::Answers { stream: 2, outcomes: vec![(3..5, Outcome::Refused(0x97.into()))] };
    let cases = [
        (answers, &[2, 1, 2, 1, 3, 2, 2, 0x97][..]),
        (burst(6), &[2, 0, 3, 1, 4, 1, 1, 0, 0, 1, 7, 1, 6, 2, 8, 9]),
    ];
    for (frame, golden) in cases {
        assert_eq!(frame.encode(), golden);
        assert_eq!(Frame::decode(&golden.to_vec().into()).unwrap(), frame);
    }
}

#[test]
fn frame_with_too_many_messages_in_a_burst_is_rejected() {
    let bytes = burst(BURST_REST_MAX + 1).encode();
    assert!(matches!(Frame::decode(&bytes.into()), Err(BadFrame::Burst(256))));
}

#[test]
fn spool_record_matches_the_golden_bytes() {
    let (spooled, golden) = (Item { sequence: 4, ..item(7) }, [1, 0, 3, 1, 4, 1, 1, 0, 0, 1, 7]);
    assert_eq!(encode_record(3, &spooled), golden);
    assert_eq!(decode_record(&golden.to_vec().into()), Some((3, vec![spooled])));
    assert_eq!(decode_record(&burst(1).encode().into()), None);
}

/// Release 0.1.0 encoded its spools with serde, so the bytes must stay identical.
#[test]
fn spool_records_match_the_serde_encoding() {
    let long = Item { sequence: u64::MAX, lane: 251, message: vec![7; 70_000].into(), ..item(0) };
    let empty = Item { acknowledged: true, message: Vec::new().into(), ..for_group(2) };
    for it in [item(1), long, empty] {
        let fields = (it.sequence, it.lane, it.plain, &it.groups, it.acknowledged, &it.message);
        let record = (1_u8, 0_u32, 1_u64 << 40, vec![fields]);
        let bytes = bincode::serde::encode_to_vec(record, bincode::config::standard()).unwrap();
        assert_eq!(encode_record(1 << 40, &it), bytes);
        assert_eq!(decode_record(&bytes.into()), Some((1 << 40, vec![it])));
    }
}

#[test]
fn only_the_bytes_of_fanned_out_items_are_marked() {
    let rest =
        Some(Box::new(spanmq_session::codec::BurstRest { count: 1, bytes: vec![8, 9].into() }));
    let items = vec![item(6), Item { rest, is_fanned_out: true, ..item(7) }];
    let mut spans = Vec::new();
    let bytes = Frame::Items { stream: 3, items }.encode_marking(|it| spans.push(it));
    assert_eq!(Vec::from_iter(spans.into_iter().map(|it| &bytes[it])), [&[7][..], &[8, 9]]);
}
