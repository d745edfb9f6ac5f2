use proptest::prelude::*;
use spanmq_clock::Instant;

use super::codec::rich;
use crate::codec::{BURST_REST_MAX, BurstRest, BurstWriter, encode_message};
use crate::{Message, MessageId, QoS};

const NOW: Instant = Instant::BOOT;

fn rest(first: &Message, later: &[Message]) -> BurstRest {
    let mut rest = BurstWriter::default();
    let taken = later.iter().take_while(|message| rest.push(first, message)).count();
    assert_eq!(rest.count() as usize, taken);
    rest.into()
}

fn record(message: &Message) -> Vec<u8> {
    let mut record = Vec::new();
    encode_message(message, NOW, &mut record).unwrap();
    record
}

fn like(first: &Message, step: u128, topic: &str, payload: Vec<u8>) -> Message {
    let id = MessageId(u128::from_be_bytes(first.id.0).wrapping_add(step).to_be_bytes());
    Message { id, topic: topic.parse().unwrap(), payload: payload.into(), ..first.clone() }
}

#[test]
fn burst_encoding_matches_the_golden_bytes() {
    let first = rich(NOW);
    let later = [like(&first, 1, first.topic.as_str(), vec![7]), like(&first, 300, "b", vec![])];
    assert_eq!(rest(&first, &later).bytes[..], [1, 0, 1, 7, 251, 44, 1, 1, b'b', 0]);
}

#[test]
fn burst_ends_at_a_large_message_or_one_with_different_metadata() {
    let first = rich(NOW);
    let changes: [fn(&mut Message); 7] = [
        |it| it.qos = QoS::AtMostOnce,
        |it| it.retain = false,
        |it| it.repeated = true,
        |it| it.from = "another".into(),
        |it| it.properties.message_expiry = None,
        |it| it.timestamp_ms += 1,
        |it| it.payload = vec![0; 2_048].into(),
    ];
    for change in changes {
        let mut later = vec![first.clone(); 3];
        change(&mut later[1]);
        assert_eq!(rest(&first, &later).count, 1, "{:?}", later[1]);
        assert_eq!(rest(&later[1], &later[2..]).count, 0, "{:?}", later[1]);
    }
    assert_eq!(rest(&first, &vec![first.clone(); 1_000]).count, BURST_REST_MAX);
}

proptest! {
    #[test]
    fn burst_expands_to_the_original_messages_and_records(
        parts in prop::collection::vec(
            (prop_oneof![0..400_u128, any::<u128>()], "a|b/[a-z]{0,300}", 0..300_usize),
            1..20,
        ),
    ) {
        let base = rich(NOW);
        let message = |(step, topic, size): (u128, String, usize)| like(&base, step, &topic, vec![7; size]);
        let all: Vec<_> = parts.into_iter().map(message).collect();
        let (first, later) = all.split_first().unwrap();
        let rest = rest(first, later);
        prop_assert_eq!(rest.messages(first).collect::<Result<Vec<_>, _>>().unwrap(), later);
        let first = record(first);
        let records = rest.records(&first).collect::<Result<Vec<_>, _>>().unwrap();
        prop_assert_eq!(&records, &later.iter().map(record).collect::<Vec<_>>());
        prop_assert!(records.concat().len() <= rest.records_bytes_max(first.len()));
    }

    #[test]
    fn burst_of_garbage_bytes_decodes_to_as_many_results_as_its_message_count(
        bytes in prop::collection::vec(0..4_u8, 0..60),
        count in 0..20_u32,
    ) {
        let (first, rest) = (rich(NOW), BurstRest { count, bytes: bytes.into() });
        prop_assert_eq!(rest.messages(&first).count(), count as usize);
        prop_assert_eq!(rest.records(&record(&first)).count(), count as usize);
    }
}

#[test]
fn all_topics_of_a_burst_is_false_for_a_rejected_topic_or_undecodable_message() {
    let first = rich(NOW);
    let topics = ["a", "a", first.topic.as_str(), "b/c"];
    let rest = rest(&first, &topics.map(|topic| like(&first, 1, topic, vec![7])));
    let mut asked = Vec::new();
    assert!(rest.all_topics(|topic| {
        asked.push(topic.to_owned());
        true
    }));
    assert_eq!(asked, ["a", "b/c"]);
    assert!(!rest.all_topics(|topic| topic == "a"));
    for at in 0..rest.bytes.len() {
        for byte in 0..=u8::MAX {
            let mut bytes = rest.bytes.to_vec();
            bytes[at] = byte;
            let rest = BurstRest { bytes: bytes.into(), ..rest };
            assert_eq!(rest.all_topics(|_| true), rest.messages(&first).all(|it| it.is_ok()));
        }
    }
}
