mod cluster;

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::BufMut as _;
use proptest::prelude::*;
use serde_json::json;

use super::batch::Sequence;
use super::*;
use crate::config::Sasl;
use crate::message::MessageRecord;
use crate::reason::ReasonWord;
use crate::sink::{Event, Verdict};
use cluster::{Cluster, Fault, message};

const MINUTE: Duration = Duration::from_secs(60);

/// Messages of one publisher for the Kafka topic `t`.
fn numbered(numbers: impl IntoIterator<Item = u16>) -> Vec<MessageRecord> {
    numbers.into_iter().map(|number| message("d", "t", number)).collect()
}

/// One message from each of 60 publishers.
fn fleet(first: u16) -> Vec<MessageRecord> {
    (0..60).map(|number| message(&format!("d{number}"), "t", first + number)).collect()
}

fn are_delivered(verdicts: &[Verdict]) -> bool {
    verdicts.iter().all(|verdict| *verdict == Verdict::Delivered)
}

fn unavailable(verdict: &Verdict) -> Option<(ReasonWord, &str)> {
    let Verdict::Unavailable(reason) = verdict else { return None };
    Some((reason.word, reason.detail.as_deref()?))
}

#[test]
fn partition_without_a_leader_fails_only_its_own_records() {
    let mut kafka = Cluster::new(json!({}), &[1, 2, -1]);
    let verdicts = kafka.send(&fleet(0));
    let stuck = Vec::from_iter(verdicts.iter().filter_map(unavailable));
    let expected = (ReasonWord::KafkaUnavailable, "Kafka topic t, partition 2: no leader");
    assert!(!stuck.is_empty() && stuck.iter().all(|it| *it == expected), "{stuck:?}");
    assert_eq!(kafka.log(0).len() + kafka.log(1).len() + stuck.len(), 60);
    kafka.leaders[2] = 1;
    assert!(are_delivered(&kafka.send(&fleet(100))));
}

#[test]
fn unknown_topic_fails_only_its_own_records_and_only_offered_topics_are_looked_up() {
    let mut kafka = Cluster::new(json!({}), &[1]);
    let messages = [message("d", "absent", 0), message("d", "t", 1)];
    for _ in 0..3 {
        let verdicts = kafka.send(&messages);
        let (word, detail) = unavailable(&verdicts[0]).unwrap();
        assert!(word == ReasonWord::KafkaTopicMissing && detail.contains("topic absent"));
        assert_eq!(verdicts[1], Verdict::Delivered);
    }
    assert_eq!(kafka.lookups, [["absent", "t"]]);
}

#[test]
fn records_without_a_key_avoid_a_partition_without_a_leader() {
    let mut kafka = Cluster::new(json!({ "key": "" }), &[1, -1, 2]);
    (0..6).for_each(|number| assert!(are_delivered(&kafka.send(&numbered([number])))));
    assert!(!kafka.log(0).is_empty() && !kafka.log(2).is_empty());
}

#[test]
fn batch_in_doubt_is_stored_once_when_its_messages_return_in_other_batches() {
    let mut kafka = Cluster::new(json!({}), &[1]);
    kafka.faults.extend([Fault::LoseResponse, Fault::LoseRequest]);
    assert!(kafka.send(&numbered(0..3)).iter().all(|it| unavailable(it).is_some()));
    kafka.now += MINUTE;
    // Message 2 has expired and never returns.
    for messages in [vec![message("other", "t", 9)], numbered([0]), numbered([1, 3])] {
        assert!(are_delivered(&kafka.send(&messages)));
    }
    assert_eq!((kafka.log(0), kafka.ids), (vec![0, 1, 2, 9, 3], 1));
}

#[test]
fn sequence_of_a_batch_in_doubt_is_not_reused_after_its_refusal() {
    let mut kafka = Cluster::new(json!({}), &[1]);
    kafka.faults.extend([Fault::LoseResponse, Fault::LoseRequest, Fault::Refuse(32)]);
    kafka.send(&numbered([0]));
    kafka.now += MINUTE;
    assert_eq!(kafka.send(&numbered([1])), [Verdict::Delivered]);
    assert_eq!(kafka.log(0), [0, 1]);
}

#[test]
fn batch_that_always_fails_stops_blocking_its_partition() {
    let mut kafka = Cluster::new(json!({}), &[1]);
    kafka.faults.extend([Fault::Refuse(-1); 32]);
    while !kafka.faults.is_empty() {
        kafka.send(&numbered([0]));
        kafka.now += MINUTE;
    }
    assert_eq!((kafka.send(&numbered([1])), kafka.log(0)), (vec![Verdict::Delivered], vec![1]));
}

#[test]
fn message_that_was_never_written_is_not_sent_unless_offered_again() {
    let mut kafka = Cluster::new(json!({}), &[1]);
    kafka.faults.extend([Fault::Unreachable, Fault::Refuse(19)]);
    kafka.send(&numbered([0]));
    kafka.now += MINUTE;
    assert_eq!((kafka.send(&numbered([1])), kafka.log(0)), (vec![Verdict::Delivered], vec![1]));
}

#[test]
fn producer_that_a_partition_has_forgotten_continues_with_a_new_id() {
    for code in [45, 47, 59] {
        let mut kafka = Cluster::new(json!({}), &[1, 1]);
        kafka.send(&fleet(0));
        kafka.faults.push_back(Fault::Refuse(code));
        assert!(are_delivered(&kafka.send(&fleet(100))));
        assert_eq!((kafka.log(0).len() + kafka.log(1).len(), kafka.ids), (120, 2));
    }
}

#[test]
fn refusal_marks_all_records_of_its_partition_and_no_others() {
    let mut kafka = Cluster::new(json!({}), &[1, 1]);
    kafka.faults.push_back(Fault::Refuse(32));
    let verdicts = kafka.send(&fleet(0));
    let is_refused = |verdict: &&Verdict| matches!(verdict, Verdict::Refused(it) if it.reason.word == ReasonWord::MessageRefused);
    assert!(kafka.log(0).is_empty() && !kafka.log(1).is_empty());
    assert_eq!(verdicts.iter().filter(is_refused).count() + kafka.log(1).len(), 60);
}

#[test]
fn silent_leader_holds_up_other_partitions_only_once() {
    let mut kafka = Cluster::new(json!({}), &[1, 2]);
    kafka.silent = Some(2);
    kafka.send(&fleet(0));
    let (waited_until, stored) = (kafka.now, kafka.log(0).len());
    let verdicts = kafka.send(&fleet(100));
    assert_eq!((kafka.now, kafka.log(0).len()), (waited_until, 2 * stored));
    assert_eq!(verdicts.iter().filter_map(unavailable).count(), 60 - stored);
    // The request to the former leader is still open, and does not delay the new one.
    (kafka.leaders[1], kafka.now) = (1, kafka.now + MINUTE);
    assert!(are_delivered(&kafka.send(&fleet(200))));
}

#[test]
fn eight_refused_producers_use_less_than_a_megabyte_a_day() {
    for topic in ["t", "absent"] {
        let mut kafka = Cluster::new(json!({}), &[1; 12]);
        kafka.faults.extend([Fault::Refuse(29); 1_000]);
        let backlog = Vec::from_iter((0..5).map(|it| message(&format!("d{it}"), topic, it)));
        for _ in 0..24 * 60 * 12 {
            assert!(kafka.send(&backlog).iter().all(|it| unavailable(it).is_some()));
            kafka.now += MINUTE / 12;
        }
        assert!(kafka.bytes * 8 < 1_000_000, "{topic}: {}", kafka.bytes);
    }
}

#[test]
fn destination_depends_only_on_the_kafka_topic_and_the_key() {
    let options = Cluster::new(json!({}), &[]).options;
    let of = |client, topic, number| {
        let record = &message(client, topic, number);
        KafkaRecord::destination(&options, Event { record, node: "n1" })
    };
    assert_eq!(of("d", "a/b", 0), of("d", "a.b", 1));
    assert_ne!(of("d", "a", 0), of("e", "a", 0));
    assert_ne!(of("bc", "a", 0), of("c", "ab", 0));
}

#[test]
fn sequence_numbers_wrap_to_zero() {
    let mut sequence = Sequence { producer: (1, 0), next: i32::MAX - 1 };
    sequence.advance(3);
    assert_eq!(sequence.next, 1);
}

#[test]
fn tls_alert_is_not_awaited_as_a_large_response() {
    assert!(response_in(&[0x15, 3, 3, 0, 2], 1).is_err());
    assert_eq!(response_in(&[0, 0, 0, 5, 0, 0, 0, 1], 1), Ok(None));
    assert!(response_in(&[0, 0, 0, 4, 0, 0, 0, 2], 1).is_err());
}

#[test]
fn scram_rejects_a_weak_challenge_a_foreign_nonce_and_a_wrong_signature() {
    let response = |text: &str| {
        let mut bytes = vec![0; 4];
        bytes.put_i32(text.len() as i32);
        [&bytes, text.as_bytes()].concat()
    };
    let challenged = |challenge: &str| {
        let credentials = ("a,b".to_owned(), "secret".to_owned());
        let (mut login, _) = Login::start(Sasl::ScramSha256, credentials, "ours".to_owned());
        let greeting = login.next(&[0; 6]).unwrap().unwrap();
        assert!(greeting.body().ends_with(b"n,,n=a=2Cb,r=ours"));
        login.next(&response(challenge)).map(|_| login)
    };
    assert!(challenged("r=ours1,s=c2FsdA==,i=1").is_err());
    assert!(challenged("r=theirs,s=c2FsdA==,i=4096").is_err());
    let mut login = challenged("r=ours1,s=c2FsdA==,i=4096").unwrap();
    let forged = response(&format!("v={}", BASE64_STANDARD.encode([0; 32])));
    assert_eq!(login.next(&forged).err().unwrap().word, ReasonWord::SaslRefused);
}

fn fault() -> impl Strategy<Value = Fault> {
    use Fault as F;
    let faults = [F::None, F::Unreachable, F::LoseRequest, F::LoseResponse, F::Refuse(6)];
    let more = [F::Refuse(19), F::Refuse(29), F::StoreAndFail(6), F::StoreAndFail(7)];
    prop::sample::select([&faults[..], &more].concat())
}

proptest! {
    #[test]
    fn each_message_is_stored_once_and_in_order_whatever_is_lost(
        faults in prop::collection::vec(fault(), 0..30),
        offers in prop::collection::vec((0..4_u16, 1..12_usize), 40),
        is_keyed: bool,
    ) {
        let key = if is_keyed { "${clientid}" } else { "" };
        let mut kafka = Cluster::new(json!({ "key": key }), &[1, 2, 1]);
        kafka.faults.extend(faults);
        let mut waiting = Vec::from_iter(0..40_u16);
        // Each offer leaves out one of the four publishers, until the last ones take all.
        for (parked, count) in offers.into_iter().chain([(4, 40); 31]) {
            let offered = Vec::from_iter(waiting.iter().copied().filter(|it| it % 4 != parked).take(count));
            let messages = Vec::from_iter(offered.iter().map(|it| message(&format!("d{}", it % 4), "t", *it)));
            for (number, verdict) in offered.iter().zip(kafka.send(&messages)) {
                waiting.retain(|it| it != number || verdict != Verdict::Delivered);
            }
            kafka.now += MINUTE;
        }
        let mut stored = [0, 1, 2].map(|partition| kafka.log(partition)).concat();
        for publisher in (0..4).filter(|_| is_keyed) {
            prop_assert!(stored.iter().filter(|it| *it % 4 == publisher).is_sorted());
        }
        stored.sort_unstable();
        prop_assert_eq!((waiting, stored, kafka.ids), (vec![], Vec::from_iter(0..40), 1));
    }

    #[test]
    fn damaged_metadata_never_panics(at: prop::sample::Index, byte: u8, is_cut: bool) {
        let (mut kafka, names) = (Cluster::new(json!({}), &[1, 2]), ["t".to_owned()]);
        let mut response = kafka.metadata(&names);
        let at = at.index(response.len());
        response[at] = byte;
        let result = kafka.producer.described(kafka.now, &names, &response[..if is_cut { at } else { response.len() }]);
        prop_assert!(!is_cut || result.is_err());
        prop_assert_eq!(kafka.send(&fleet(0)).len(), 60);
    }
}
