//! Encodes the packets that a link's client sends, in MQTT 5.0 and 3.1.1.

use std::num::NonZeroU16;

use ntex_bytes::{BytePages, ByteString, Bytes};
use ntex_codec::Encoder;
use ntex_mqtt::error::EncodeError;
use ntex_mqtt::v3::codec as v3;
use ntex_mqtt::v5::codec::{self as v5, QoS};
use smallvec::SmallVec;
use spanmq_clock::{expiry_clock_ms, shift_ms};
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::mqtt::{Alias, LINK_PROPERTY, STATE_DOWN, Variant};

use super::login::Login;

/// Maximum number of unacknowledged messages that the remote may send to this client.
const RECEIVE_MAXIMUM: Option<NonZeroU16> = NonZeroU16::new(1_024);
const BRIDGE_BIT: u8 = 0x80;

pub(super) type Encoded = Result<Bytes, EncodeError>;

/// The purpose of a subscription, which determines its QoS and options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Receive newly published messages, with their retain flag as published.
    Live,
    /// Receive the remote's retained messages. The retain flag distinguishes them from live ones.
    Retained,
    /// Receive the responses to the link protocol's handshake.
    Answers,
    /// Receive the control messages of a hub, which must not wait in the session's queue.
    Control,
}

fn encode<C: Encoder<Error = EncodeError>>(codec: &C, item: C::Item) -> Encoded {
    let mut pages = BytePages::default();
    codec.encode(item, &mut pages)?;
    Ok(pages.freeze())
}

fn of_v5(packet: v5::Packet) -> Encoded {
    encode(&v5::Codec::new(), v5::Encoded::Packet(packet))
}

fn of_v3(packet: v3::Packet) -> Encoded {
    encode(&v3::Codec::new(), packet.into())
}

fn text(text: &str) -> ByteString {
    text.into()
}

fn will(login: &Login) -> Option<v3::LastWill> {
    Some(v3::LastWill {
        qos: if login.will_flags.is_qos_1 { QoS::AtLeastOnce } else { QoS::AtMostOnce },
        retain: login.will_flags.retain,
        topic: text(login.will_topic.as_ref()?),
        message: Bytes::from_static(STATE_DOWN),
    })
}

fn as_v5(v3::LastWill { qos, retain, topic, message }: v3::LastWill) -> v5::LastWill {
    v5::LastWill {
        qos,
        retain,
        topic,
        message,
        will_delay_interval_sec: None,
        correlation_data: None,
        message_expiry_interval: None,
        content_type: None,
        user_properties: Vec::new(),
        is_utf8_payload: None,
        response_topic: None,
    }
}

pub(super) fn connect(variant: Variant, login: &Login, password: Option<String>) -> Encoded {
    let (client_id, keep_alive) = (text(&login.client_id), login.requested_keepalive_s());
    let (username, password) =
        (login.link.username.as_deref().map(text), password.map(Bytes::from));
    let clean = login.session_expiry_s == 0;
    if variant == Variant::V5 {
        let is_ordinary = !login.is_link_protocol;
        return of_v5(v5::Packet::Connect(Box::new(v5::Connect {
            clean_start: clean,
            last_will: will(login).map(as_v5),
            session_expiry_interval_secs: login.session_expiry_s,
            receive_max: RECEIVE_MAXIMUM.filter(|_| is_ordinary),
            user_properties: Vec::from_iter(is_ordinary.then(|| (text(LINK_PROPERTY), text("1")))),
            keep_alive,
            client_id,
            username,
            password,
            ..v5::Connect::default()
        })));
    }
    // MQTT 3.1.1 allows a password only together with a user name [MQTT311-3.1.2-22].
    let username = username.or_else(|| password.as_ref().map(|_| text("")));
    let connect = v3::Connect {
        clean_session: clean,
        keep_alive,
        last_will: will(login),
        client_id,
        username,
        password,
    };
    let mut bytes = of_v3(v3::Packet::Connect(Box::new(connect)))?.to_vec();
    let name = bytes.windows(4).position(|it| it == b"MQTT").filter(|_| variant == Variant::Bridge);
    if let Some(level) = name.and_then(|at| bytes.get_mut(at + 4)) {
        *level |= BRIDGE_BIT;
    }
    Ok(bytes.into())
}

pub(super) fn subscribe(
    variant: Variant,
    packet_id: NonZeroU16,
    filters: &[String],
    purpose: Purpose,
) -> Encoded {
    let is_live = purpose == Purpose::Live;
    // Subscribe at QoS 0 when fetching retained messages, because brokers usually send QoS 0
    // without putting it in the session's queue, which could overflow.
    let qos = if matches!(purpose, Purpose::Retained | Purpose::Control) {
        QoS::AtMostOnce
    } else {
        QoS::AtLeastOnce
    };
    if variant != Variant::V5 {
        let topic_filters = filters.iter().map(|filter| (text(filter), qos)).collect();
        return of_v3(v3::Packet::Subscribe { packet_id, topic_filters });
    }
    let retain_handling =
        if is_live { v5::RetainHandling::NoAtSubscribe } else { v5::RetainHandling::AtSubscribe };
    let options = v5::SubscriptionOptions {
        qos,
        no_local: is_live,
        retain_as_published: is_live,
        retain_handling,
    };
    let topic_filters = filters.iter().map(|filter| (text(filter), options)).collect();
    of_v5(v5::Packet::Subscribe(v5::Subscribe {
        packet_id,
        id: None,
        user_properties: Vec::new(),
        topic_filters,
    }))
}

/// A SUBSCRIBE that the user property `name` turns into a query. It is authorized at `qos`.
pub(super) fn query(
    packet_id: NonZeroU16,
    (filters, qos): (&[String], QoS),
    name: &str,
    query: &str,
) -> Encoded {
    let options = v5::SubscriptionOptions {
        qos,
        no_local: false,
        retain_as_published: false,
        retain_handling: v5::RetainHandling::NoAtSubscribe,
    };
    of_v5(v5::Packet::Subscribe(v5::Subscribe {
        packet_id,
        id: None,
        user_properties: vec![(text(name), text(query))],
        topic_filters: filters.iter().map(|filter| (text(filter), options)).collect(),
    }))
}

pub(super) fn unsubscribe(variant: Variant, packet_id: NonZeroU16, filters: &[String]) -> Encoded {
    let topic_filters = filters.iter().map(|filter| text(filter)).collect();
    match variant {
        Variant::V5 => of_v5(v5::Packet::Unsubscribe(v5::Unsubscribe {
            packet_id,
            user_properties: Vec::new(),
            topic_filters,
        })),
        _ => of_v3(v3::Packet::Unsubscribe { packet_id, topic_filters }),
    }
}

pub(super) fn publish(
    variant: Variant,
    packet_id: Option<NonZeroU16>,
    record: &MessageRecord,
    alias: Alias,
) -> Encoded {
    let qos = if packet_id.is_some() { QoS::AtLeastOnce } else { QoS::AtMostOnce };
    let (topic, topic_alias) = match alias {
        Alias::None => (text(&record.topic), None),
        Alias::Set(alias) => (text(&record.topic), Some(alias)),
        Alias::Use(alias) => (text(""), Some(alias)),
    };
    let retain = record.retain;
    let payload_size = u32::try_from(record.payload.len()).unwrap_or(u32::MAX);
    let payload = Some(Bytes::copy_from_slice(&record.payload));
    if variant != Variant::V5 {
        let publish = v3::Publish { dup: false, retain, qos, topic, packet_id, payload_size };
        return encode(&v3::Codec::new(), v3::Encoded::Publish(publish, payload));
    }
    // Subtract the time spent in the buffer from the Message Expiry Interval [MQTT-3.3.2-6].
    let left_s = record.ends_ms().map(|ends_ms| {
        // The clock may have stepped since the message left its buffer.
        let now_ms = expiry_clock_ms();
        let ends_ms = ends_ms.saturating_add(shift_ms(record.timestamp_ms.cast_unsigned()));
        ends_ms.saturating_sub(now_ms).div_ceil(1_000)
    });
    let given = &record.properties;
    let properties = v5::PublishProperties {
        message_expiry_interval: left_s.and_then(|s| u32::try_from(s.max(1)).ok()),
        correlation_data: given.correlation_data.as_deref().map(Bytes::copy_from_slice),
        content_type: given.content_type.as_deref().map(text),
        response_topic: given.response_topic.as_deref().map(text),
        topic_alias,
        is_utf8_payload: given.payload_format_indicator == Some(1),
        user_properties: given
            .user_properties
            .iter()
            .map(|(name, value)| (text(name), text(value)))
            .collect(),
        ..v5::PublishProperties::default()
    };
    let publish =
        v5::Publish { dup: false, retain, qos, packet_id, topic, payload_size, properties };
    encode(&v5::Codec::new(), v5::Encoded::Publish(publish, payload))
}

/// Encodes a PUBLISH on a link control topic, with optional Response-Topic and Correlation-Data.
pub(super) fn control(
    topic: &str,
    packet_id: Option<NonZeroU16>,
    payload: &[u8],
    answer: Option<(&str, &str)>,
) -> Encoded {
    let properties = v5::PublishProperties {
        response_topic: answer.map(|(topic, _)| text(topic)),
        correlation_data: answer.map(|(_, data)| Bytes::copy_from_slice(data.as_bytes())),
        ..v5::PublishProperties::default()
    };
    let publish = v5::Publish {
        dup: false,
        retain: false,
        qos: if packet_id.is_some() { QoS::AtLeastOnce } else { QoS::AtMostOnce },
        packet_id,
        topic: text(topic),
        payload_size: u32::try_from(payload.len()).unwrap_or(u32::MAX),
        properties,
    };
    encode(&v5::Codec::new(), v5::Encoded::Publish(publish, Some(Bytes::copy_from_slice(payload))))
}

/// Encodes the part of a forwarded PUBLISH that precedes the payload, without properties (MQTT 5.0
/// §3.3). This bypasses the codec, which would copy the topic and the payload.
pub(super) fn forward_head(
    topic: &str,
    id: Option<NonZeroU16>,
    payload_bytes: usize,
) -> SmallVec<u8, 128> {
    let (first, id_bytes) = if id.is_some() { (0x32, 2) } else { (0x30, 0) };
    let mut head = SmallVec::from([first]);
    let mut rest = 2 + topic.len() + id_bytes + 1 + payload_bytes;
    while rest > 0x7f {
        head.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    head.push(rest as u8);
    // The topic is a fixed prefix plus a cluster name, so its length fits in 16 bits.
    head.extend((topic.len() as u16).to_be_bytes());
    head.extend_from_slice_copy(topic.as_bytes());
    head.extend(id.into_iter().flat_map(|id| id.get().to_be_bytes()));
    head.push(0);
    head
}
