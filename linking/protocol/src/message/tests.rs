use super::*;
use crate::term::DecodeLimits;
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

const LIMITS: DecodeLimits = DecodeLimits { depth: 16, terms: 65_536, inflated_bytes: 1 << 20 };

fn record() -> MessageRecord {
    MessageRecord {
        id: [7; 16],
        qos: Qos::ExactlyOnce,
        from: Sender::Client("pub".into()),
        retain: true,
        dup: false,
        topic: "t/1".into(),
        payload: Bytes::from_static(b"hello"),
        timestamp_ms: 1_790_000_000_123,
        publisher: Publisher {
            username: Some("u".into()),
            address: Some("[2001:db8::1]:1883".parse().unwrap()),
            protocol_version: Some(4),
            client_attrs: BTreeMap::from([("k".into(), "v".into())]),
        },
        properties: MessageProperties::default(),
    }
}

#[test]
fn message_is_forwarded_over_a_link_with_at_most_qos_1() {
    assert_eq!(Qos::ExactlyOnce.on_carrier(), Qos::AtLeastOnce);
    assert_eq!(Qos::AtLeastOnce.on_carrier(), Qos::AtLeastOnce);
    assert_eq!(Qos::AtMostOnce.on_carrier(), Qos::AtMostOnce);
}

#[test]
fn erlang_message_record_with_a_field_too_few_or_too_many_is_refused() {
    let whole = record().encode(true);
    assert!(MessageRecord::decode(whole.clone(), LIMITS).is_ok());
    for arity in [9, 11] {
        let mut bytes = whole.to_vec();
        bytes[2] = arity;
        bytes.extend_from_slice(&[116, 0, 0, 0, 0]);
        assert_eq!(
            MessageRecord::decode(bytes.into(), LIMITS),
            Err(MessageError::NotARecord),
            "{arity}"
        );
    }
}

// W-51: EMQX leaves the trace context of OpenTelemetry in the last field.
#[test]
fn large_integer_and_function_are_accepted_only_in_an_unused_field() {
    let whole = record().encode(true);
    let trace_id = [&[110, 16, 0][..], &[0xff; 16]].concat();
    let function = [&[112, 0, 0, 0, 44][..], &[0; 40]].concat();
    let (head, _empty_map) = whole.split_at(whole.len() - 5);
    let traced = [head, &[116, 0, 0, 0, 1], &trace_id, &function].concat();
    assert_eq!(MessageRecord::decode(traced.into(), LIMITS).unwrap().message, record());

    let (head, _timestamp) = head.split_at(head.len() - 9);
    let invalid = [head, &trace_id, &[116, 0, 0, 0, 0]].concat();
    let decoded = MessageRecord::decode(invalid.into(), LIMITS);
    assert_eq!(decoded, Err(MessageError::BadField("timestamp")));
}

#[test]
fn payload_encoded_as_a_nested_erlang_iolist_decodes_to_flat_bytes() {
    let whole = record().encode(true);
    let binary = [&[109, 0, 0, 0, 5][..], b"hello"].concat();
    // The Erlang iolist [<<"h">>, [101, "ll"], <<"o">>].
    let nested = [
        &[108, 0, 0, 0, 3][..],
        &[109, 0, 0, 0, 1, b'h'],
        &[108, 0, 0, 0, 2, 97, b'e', 107, 0, 2, b'l', b'l', 106],
        &[109, 0, 0, 0, 1, b'o', 106],
    ]
    .concat();
    let at = whole.windows(binary.len()).position(|window| window == binary).unwrap();
    let bytes = [&whole[..at], &nested, &whole[at + binary.len()..]].concat();
    let received = MessageRecord::decode(bytes.into(), LIMITS).unwrap();
    assert_eq!(received.message, record());
}

#[test]
fn sender_name_of_a_broker_generated_message_decodes_as_a_client_id() {
    let internal = MessageRecord { from: Sender::Internal("sys".into()), ..record() };
    let decoded = MessageRecord::decode(internal.encode(true), LIMITS).unwrap().message;
    assert_eq!(decoded.from, Sender::Client("sys".into()));
}

#[test]
fn decoder_reports_extra_bytes_after_a_forwarded_message_or_a_heartbeat() {
    let mut bytes = record().encode(true).to_vec();
    bytes.push(0);
    assert_eq!(MessageRecord::decode(bytes.into(), LIMITS).unwrap().trailing_bytes, 1);
    let beat = ControlOp::Heartbeat(Heartbeat { actor: "n1@h".into(), incarnation: 1 });
    let mut bytes = beat.encode().to_vec();
    bytes.extend_from_slice(&[1, 2]);
    assert_eq!(ControlOp::decode(bytes.into(), LIMITS).unwrap().trailing_bytes, 2);
}

#[test]
fn actor_name_that_is_not_a_valid_topic_level_is_refused() {
    for actor in ["", "a/b", "a+", "#", "a\nb", &"x".repeat(ACTOR_BYTES_MAX + 1)] {
        let beat = ControlOp::Heartbeat(Heartbeat { actor: actor.into(), incarnation: 1 });
        let error = ControlOp::decode(beat.encode(), LIMITS).unwrap_err();
        assert_eq!(error, MessageError::BadField("actor (10)"), "{actor:?}");
    }
}

#[test]
fn a_batch_past_ten_thousand_routes_is_refused() {
    let batch = |count: usize| {
        let ops = (0..count).map(|n| RouteOp::add(&format!("t/{n}"), "#")).collect();
        ControlOp::Route(RouteBatch { actor: "n1@h".into(), incarnation: 1, ops })
    };
    let full = batch(BATCH_ENTRIES_ACCEPTED_MAX);
    assert_eq!(ControlOp::decode(full.encode(), LIMITS).unwrap().message, full);
    let over = batch(BATCH_ENTRIES_ACCEPTED_MAX + 1);
    assert_eq!(ControlOp::decode(over.encode(), LIMITS), Err(MessageError::TooManyRoutes));
}

#[test]
fn route_batches_split_at_4000_entries_or_the_packet_size_limit() {
    let ops: Vec<RouteOp> = (0..9000).map(|n| RouteOp::add(&format!("t/{n}"), "#")).collect();
    let sizes: Vec<usize> =
        Batches::new(ops.clone(), "n1@h", BatchLimits::default()).map(|b| b.len()).collect();
    assert_eq!(sizes, [4000, 4000, 1000]);

    let limits = BatchLimits::for_packet_size(Some(8192));
    let mut sent = Vec::new();
    for batch in Batches::new(ops.clone(), "n1@h", limits) {
        let payload = encode_batch("n1@h", u64::MAX, batch.iter());
        assert!(payload.len() <= limits.bytes, "{}", payload.len());
        sent.extend(batch);
    }
    assert_eq!(sent, ops);
    assert_eq!(limits.bytes, 8192 - 1024);
}

#[test]
fn predicted_size_of_a_route_operation_equals_its_encoded_size() {
    for op in [RouteOp::add("t/1", "$s/g/t/1"), RouteOp::delete("", "x")] {
        let with = encode_batch("a", 1, [op.clone(), op.clone()].iter()).len();
        let without = encode_batch("a", 1, [op.clone()].iter()).len();
        assert_eq!(with - without, entry_bytes(&op));
    }
}

#[test]
fn empty_operation_list_yields_no_batch() {
    let mut batches = Batches::new(Vec::new(), "n1@h", BatchLimits::default());
    assert!(batches.is_empty());
    assert_eq!(batches.next(), None);
}

fn text() -> impl Strategy<Value = String> {
    "[a-zA-Z0-9/+#$äß]{0,12}"
}

proptest! {
    #[test]
    fn any_message_record_round_trips(
        id in any::<[u8; 16]>(),
        qos in 0_i64..3,
        (retain, dup) in any::<(bool, bool)>(),
        (from, topic) in (text(), text()),
        payload in proptest::collection::vec(any::<u8>(), 0..600),
        timestamp_ms in any::<i64>(),
        username in proptest::option::of(text()),
        version in 3_u8..=5,
        (expiry, format) in any::<(Option<u32>, Option<bool>)>(),
        correlation in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..20)),
        pairs in proptest::collection::vec((text(), text()), 0..5),
        content_type in proptest::option::of(text()),
    ) {
        let record = MessageRecord {
            id,
            qos: Qos::from_int(qos).unwrap(),
            from: Sender::Client(from.into()),
            retain,
            dup,
            topic: topic.into(),
            payload: payload.into(),
            timestamp_ms,
            publisher: Publisher {
                username: username.map(Arc::from),
                protocol_version: Some(version),
                ..record().publisher
            },
            properties: MessageProperties {
                payload_format_indicator: format.map(u8::from),
                message_expiry_interval_s: expiry,
                response_topic: content_type.clone(),
                content_type,
                correlation_data: correlation.map(Bytes::from),
                user_properties: pairs,
            },
        };
        for payload in [record.encode(true), record.encode_compressed(true)] {
            let received = MessageRecord::decode(payload, LIMITS).unwrap();
            prop_assert_eq!(&received.message, &record);
        }
    }

    #[test]
    fn any_route_batch_round_trips(
        entries in proptest::collection::vec((any::<bool>(), text(), text()), 0..40),
        incarnation in 0..i64::MAX as u64,
    ) {
        let op = |(add, filter, id): &(bool, String, String)| {
            if *add { RouteOp::add(filter, id) } else { RouteOp::delete(filter, id) }
        };
        let ops = entries.iter().map(op).collect();
        let batch = ControlOp::Route(RouteBatch { actor: "n1@h".into(), incarnation, ops });
        let received = ControlOp::decode(batch.encode(), LIMITS).unwrap();
        prop_assert_eq!(received.message, batch);
    }
}

#[test]
fn batch_of_thousands_of_long_filters_fits_the_route_decode_limits() {
    let filter = |n| format!("plant/{n:04}/{}/+", "x".repeat(130));
    let ops = (0..5_000).map(|n| RouteOp::add(&filter(n), &filter(n))).collect();
    let batch = RouteBatch { actor: "a".to_owned(), incarnation: 1, ops };
    let packed = crate::term::compress_when_smaller(ControlOp::Route(batch).encode());
    assert!(packed.len() < 200_000, "{}", packed.len());
    assert!(ControlOp::decode(packed.clone(), DecodeLimits::default()).is_err(), "over 1 MiB");
    let read = ControlOp::decode(packed, DecodeLimits::for_routes()).unwrap().message;
    assert!(matches!(read, ControlOp::Route(batch) if batch.ops.len() == 5_000));
}
