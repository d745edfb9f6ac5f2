use std::{sync::Arc, time::Duration};

use spanmq_clock::Instant;

use super::rig::{QOS1, QOS2, filter, message, meta};
use crate::{
    InboxEntry, JournalOp, Message, MessageId, Origin, Properties, QoS, RetainHandling,
    SessionExport, SubscriptionIds, SubscriptionOptions,
    codec::{
        CodecError, MessageReader, MessageWriter, RECORD_BYTES_MAX, decode_export, decode_message,
        decode_op, encode_export, encode_message, encode_op,
    },
};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn rich(now: Instant) -> Message {
    Message {
        received: now,
        retain: true,
        properties: Properties {
            payload_is_utf8: Some(true),
            message_expiry: Some(60),
            content_type: Some("c".into()),
            response_topic: Some("r".into()),
            correlation_data: Some(vec![1, 2].into()),
            user: vec![("k".into(), "v".into())],
        }
        .into(),
        publisher: crate::Publisher {
            username: Some("u".into()),
            peer: Some(([127, 0, 0, 1], 1883).into()),
            version: crate::ProtocolVersion::V5,
        },
        origin: Origin::Link("eu".into()),
        link_wait_s: 0,
        repeated: false,
        ..message(7, QOS2)
    }
}

fn all_ops() -> Vec<JournalOp> {
    let options = SubscriptionOptions {
        qos: QOS1,
        no_local: true,
        retain_as_published: true,
        retain_handling: RetainHandling::Skip,
        id: Some(300),
    };
    let spanmq_topic::Subscription::Shared(shared) = filter("$share/g/t/+") else {
        panic!("a shared filter");
    };
    let entry = InboxEntry {
        seq: 1,
        message: message(7, QOS1).id,
        size: 10,
        qos: QoS::ExactlyOnce,
        retain: true,
        ids: SubscriptionIds::Many(Arc::new([1, 2])),
        shared: Some(Arc::new(shared)),
    };
    vec![
        JournalOp::Meta(meta()),
        JournalOp::Subscribed { filter: filter("a/#"), options },
        JournalOp::Unsubscribed(filter("a/#")),
        JournalOp::Enqueued(entry),
        JournalOp::InFlight { seq: 1, packet_id: 2 },
        JournalOp::Released { seq: 1, packet_id: 2 },
        JournalOp::Acked { seq: 1, packet_id: 2 },
        JournalOp::Dropped { seq: 1 },
        JournalOp::Qos2Received { packet_id: 2 },
        JournalOp::Qos2Done { packet_id: 2 },
        JournalOp::Qos2Begun { packet_id: 2, message: MessageId([7; 16]) },
        JournalOp::Took { message: MessageId([7; 16]) },
    ]
}

#[test]
fn message_encoding_matches_the_golden_bytes() {
    let (now, mut bytes) = (Instant::now(), Vec::new());
    encode_message(&rich(now), now, &mut bytes).unwrap();
    assert_eq!(hex(&bytes), MESSAGE);
    assert_eq!(decode_message(&bytes, now, Duration::ZERO).unwrap(), rich(now));
}

#[test]
fn journal_op_encoding_matches_the_golden_bytes() {
    for (op, golden) in all_ops().into_iter().zip(OPS) {
        let mut bytes = Vec::new();
        encode_op(&op, &mut bytes).unwrap();
        assert_eq!(hex(&bytes), golden, "{op:?}");
        assert_eq!(decode_op(&bytes).unwrap(), op);
    }
}

#[test]
fn session_export_encoding_matches_the_golden_bytes() {
    let now = Instant::now();
    let export = SessionExport {
        client_id: "client".into(),
        ops: vec![JournalOp::Dropped { seq: 1 }],
        messages: vec![Arc::new(Message { received: now, ..message(7, QOS1) })],
    };
    let bytes = encode_export(&export, now).unwrap();
    assert_eq!(hex(&bytes), EXPORT);
    assert_eq!(decode_export(&bytes, now).unwrap(), export);
}

// Release 0.1.0 encoded messages with serde, so the bytes must stay identical.
#[test]
fn socket_address_encoding_matches_the_serde_encoding() {
    let config = bincode::config::standard();
    for address in ["10.0.0.1:1883", "[2001:db8::7]:250", "[::ffff:10.0.0.1]:65535"] {
        let peer: Option<std::net::SocketAddr> = address.parse().ok();
        let by_serde = bincode::serde::encode_to_vec(peer, config).unwrap();
        assert_eq!(bincode::encode_to_vec(peer, config).unwrap(), by_serde, "{address}");
    }
}

/// Builds a list that alternates one test message (from the `rich` helper) with variants of it that
/// each have some field changed.
fn series(now: Instant) -> Vec<Message> {
    let changes: [fn(&mut Message); 13] = [
        |_| {},
        |it| it.id = MessageId([9; 16]),
        |it| it.topic = "other".parse().unwrap(),
        |it| it.payload = vec![3; 300].into(),
        |it| (it.qos, it.retain, it.repeated) = (QoS::AtMostOnce, false, true),
        |it| it.properties.user.clear(),
        |it| it.properties = Properties::default().into(),
        |it| it.from = "other".into(),
        |it| it.publisher.username = None,
        |it| it.publisher.peer = None,
        |it| it.timestamp_ms += 1,
        |it| it.received += Duration::from_secs(1),
        |it| it.origin = Origin::Local,
    ];
    let usual = rich(now);
    let pair = |change: fn(&mut Message)| {
        let mut changed = usual.clone();
        change(&mut changed);
        [usual.clone(), changed]
    };
    changes.into_iter().flat_map(pair).chain([usual.clone()]).collect()
}

#[test]
fn batch_writer_produces_the_same_records_as_single_encoding() {
    let start = Instant::now();
    let (messages, now) = (series(start), start + Duration::from_secs(2));
    let mut records = vec![0xEE];
    let mut writer = MessageWriter::new(now, &mut records);
    let places: Vec<_> = messages.iter().map(|message| writer.write(message).unwrap()).collect();
    let mut reader = MessageReader::new(now);
    for (message, place) in messages.iter().zip(places) {
        let mut alone = Vec::new();
        encode_message(message, now, &mut alone).unwrap();
        assert_eq!(records[place], alone);
        assert_eq!(&reader.read(&alone).unwrap(), message);
    }
}

#[test]
fn record_writer_and_reader_stay_usable_after_an_encoding_or_decoding_error() {
    let now = Instant::now();
    let good = rich(now);
    let large = Message { payload: vec![0; RECORD_BYTES_MAX].into(), ..good.clone() };
    let mut records = Vec::new();
    let mut writer = MessageWriter::new(now, &mut records);
    let written = [&large, &good, &large, &good].map(|message| writer.write(message).ok());
    let [None, Some(first), None, Some(second)] = written else { panic!("{written:?}") };
    assert_eq!((first.start, first.end, second.end), (0, second.start, records.len()));

    let mut reader = MessageReader::new(now);
    let first = reader.read(&records[first]).unwrap();
    for end in second.clone() {
        assert!(reader.read(&records[second.start..end]).is_err(), "{end}");
    }
    let second = reader.read(&records[second]).unwrap();
    assert_eq!((&first, &second), (&good, &good));
    assert!(Arc::ptr_eq(&first.from, &second.from), "strings are shared");
}

#[test]
fn flag_that_marks_a_message_as_resent_survives_an_encoding_round_trip() {
    let (now, mut bytes) = (Instant::now(), Vec::new());
    let message = Message { repeated: true, ..rich(now) };
    encode_message(&message, now, &mut bytes).unwrap();
    assert_eq!(decode_message(&bytes, now, Duration::ZERO).unwrap(), message);
}

#[test]
fn time_in_a_link_survives_an_encoding_round_trip() {
    let (now, mut bytes) = (Instant::now(), Vec::new());
    let message = Message { link_wait_s: 3_000_000, ..rich(now) };
    encode_message(&message, now, &mut bytes).unwrap();
    assert_eq!(decode_message(&bytes, now, Duration::ZERO).unwrap(), message);
    assert!(decode_message(&bytes[..bytes.len() - 1], now, Duration::ZERO).is_err());
}

#[test]
fn message_age_survives_an_encoding_round_trip() {
    let (now, mut bytes) = (Instant::now(), Vec::new());
    let later = now + Duration::from_millis(1_500);
    encode_message(&rich(now), later, &mut bytes).unwrap();
    let read = decode_message(&bytes, later, Duration::from_secs(20)).unwrap();
    assert_eq!(read.remaining_expiry(later), Some(60 - 21));
}

#[test]
fn message_older_than_the_monotonic_clock_keeps_its_remaining_expiry() {
    let (now, mut bytes) = (Instant::now(), Vec::new());
    let mut message = rich(now);
    message.properties.message_expiry = Some(u32::MAX);
    encode_message(&message, now, &mut bytes).unwrap();
    let ages = Duration::from_secs(u64::from(u32::MAX) - 10);
    let read = decode_message(&bytes, now, ages).unwrap();
    assert_eq!(read.remaining_expiry(now), Some(10));
}

#[test]
fn truncated_or_padded_records_and_unknown_versions_fail_to_decode() {
    let now = Instant::now();
    let mut bytes = Vec::new();
    encode_message(&rich(now), now, &mut bytes).unwrap();
    let decode = |bytes: &[u8]| decode_message(bytes, now, Duration::ZERO);
    for end in 0..bytes.len() {
        assert!(decode(&bytes[..end]).is_err(), "{end}");
    }
    bytes.push(0);
    assert!(matches!(decode(&bytes), Err(CodecError::Trailing { bytes: 1 })));
    bytes[0] = 2;
    assert!(matches!(decode(&bytes), Err(CodecError::Version { version: 2 })));
    assert!(matches!(decode_op(&[]), Err(CodecError::Empty)));
}

// [MQTT-1.5.4-2] [MQTT-3.3.2-14]
#[test]
fn stored_message_is_read_without_the_properties_that_mqtt_forbids() {
    let now = Instant::now();
    let (mut stored, mut expected, mut bytes) = (rich(now), rich(now), Vec::new());
    stored.properties.content_type = Some("c\0".into());
    stored.properties.response_topic = Some("r/#".into());
    stored.properties.correlation_data = Some(vec![1; 65_536].into());
    stored.properties.user.push(("serial".into(), "A17\0".into()));
    encode_message(&stored, now, &mut bytes).unwrap();
    let kept = &mut *expected.properties;
    (kept.content_type, kept.response_topic, kept.correlation_data) = (None, None, None);
    assert_eq!(decode_message(&bytes, now, Duration::ZERO).unwrap(), expected);
}

#[test]
fn decoder_rejects_a_huge_declared_length_without_allocating() {
    // Version, 16 bytes of id, then a topic that claims 2^63 bytes.
    let mut bytes = vec![1; 17];
    bytes.extend([0xFD, 0, 0, 0, 0, 0, 0, 0, 0x80]);
    let read = decode_message(&bytes, Instant::now(), Duration::ZERO);
    assert!(matches!(read, Err(CodecError::Decode { .. })));
    let claims = [&[1, 0, 0, 0, 2, 1, 0][..], &[0xFF; 4]].concat();
    assert!(decode_export(&claims, Instant::now()).is_err());
}

#[test]
fn encoding_a_record_above_the_size_limit_writes_nothing() {
    let payload = vec![0; RECORD_BYTES_MAX].into();
    let mut out = vec![9];
    let large = Message { payload, ..message(1, QOS1) };
    let refused = encode_message(&large, Instant::now(), &mut out);
    assert!(matches!(refused, Err(CodecError::TooLarge { .. })));
    assert_eq!(out, [9]);
}

const MESSAGE: &str = "01070707070707070707070707070707070174010702010101013c0101630101720102010201016b0176\
     097075626c697368657201017501007f000001fb5b0705fd0068e5cf8b0100000001026575";
const OPS: [&str; 12] = [
    "0100010104757365720000",
    "010103612f230101010201fb2c01",
    "010203612f23",
    "010301070707070707070707070707070707070a020102020102010c2473686172652f672f742f2b",
    "01040102",
    "01050102",
    "01060102",
    "010701",
    "010802",
    "010902",
    "010a0207070707070707070707070707070707",
    "010b07070707070707070707070707070707",
];
const EXPORT: &str = "01000000080106636c69656e740000000100000003010701000000010000003501070707070707070707\
     07070707070707017401070100000000000000097075626c6973686572000005fd0068e5cf8b01000000\
     00";
