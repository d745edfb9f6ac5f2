//! Splits the byte stream into packets, and decodes validated packets with the ntex-mqtt codecs.

use std::num::NonZeroU16;

use bytes::Bytes;
use ntex_bytes::BytesMut;
use ntex_codec::Decoder;
use ntex_mqtt::{QoS as NtexQoS, v3::codec as v3, v5::codec as v5};
use spanmq_reason_code::ReasonCode;
use spanmq_session::{Properties, QoS, RetainHandling, SubscriptionOptions};

use super::packet::{Ack, Connect, Packet, Password, Subscribe, Will};
use super::reader::{Reader, varint};
use super::{BadPacket, Version, check, kind};

/// Type and extent of the next packet in the read buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) first: u8,
    /// Length of the fixed header in bytes.
    pub(crate) header: usize,
    /// Length of the whole packet in bytes.
    pub(crate) total: usize,
}

impl Frame {
    pub(crate) fn kind(self) -> u8 {
        self.first >> 4
    }

    /// Whether the whole packet is in the read buffer.
    pub(crate) fn is_complete(self, buffered: usize) -> bool {
        buffered >= self.total
    }
}

/// Reads the fixed header; `None` while it is incomplete.
///
/// # Errors
/// [`BadPacket::TooLarge`] as soon as the header is read, without waiting for the body (L1).
pub(crate) fn cut(version: Version, bytes: &[u8], limit: u32) -> Result<Option<Frame>, BadPacket> {
    let Some((&first, rest)) = bytes.split_first() else { return Ok(None) };
    let Some((remaining, len)) = varint(version, rest)? else { return Ok(None) };
    let total = 1 + len + remaining as usize;
    if total > limit as usize {
        let announced = u32::try_from(total).unwrap_or(u32::MAX);
        return Err(BadPacket::TooLarge { announced, limit });
    }
    Ok(Some(Frame { first, header: 1 + len, total }))
}

/// Decodes the usual PUBACK, which has only a packet ID. Any other packet needs [`decode`].
#[inline]
pub(crate) fn plain_puback(bytes: &[u8]) -> Option<Ack> {
    let &[first, 2, high, low] = bytes else { return None };
    let id = NonZeroU16::new(u16::from_be_bytes([high, low]))?;
    (first == check::first_byte(kind::PUBACK)).then_some(Ack { id, code: ReasonCode::SUCCESS })
}

/// Checks and decodes one whole packet that is not a PUBLISH.
///
/// # Errors
/// [`BadPacket`] with the reason code for the client.
pub(crate) fn decode(version: Version, frame: Frame, bytes: &[u8]) -> Result<Packet, BadPacket> {
    let body = bytes.get(frame.header..).unwrap_or_default();
    check::check(version, frame.first, body)?;
    match frame.kind() {
        kind::PUBACK => Ok(Packet::PubAck(ack(body)?)),
        kind::PUBREC => Ok(Packet::PubRec(ack(body)?)),
        kind::PUBREL => Ok(Packet::PubRel(ack(body)?)),
        kind::PUBCOMP => Ok(Packet::PubComp(ack(body)?)),
        kind::PINGREQ => Ok(Packet::PingReq),
        kind::AUTH => Ok(Packet::Auth),
        kind::CONNECT => {
            let is_bridge = check::protocol_header(body)?.is_bridge;
            let connect = match version {
                Version::V5 => decode_connect_v5(frame, bytes)?,
                Version::V31 | Version::V311 => connect_v3(version, body)?,
            };
            let is_bridge = is_bridge || connect.is_bridge;
            Ok(Packet::Connect(Box::new(Connect { is_bridge, ..connect })))
        }
        _ if version.is_v5() => decode_v5(bytes),
        _ => decode_v3(frame, bytes),
    }
}

fn ack(body: &[u8]) -> Result<Ack, BadPacket> {
    let mut reader = Reader::new(body);
    let id = reader.packet_id()?;
    let code = if reader.is_empty() { ReasonCode::SUCCESS } else { reader.u8()?.into() };
    Ok(Ack { id, code })
}

fn decode_v3(frame: Frame, bytes: &[u8]) -> Result<Packet, BadPacket> {
    let mut bytes = BytesMut::copy_from_slice(bytes);
    // ntex-mqtt rejects the header flags that MQTT 3.1 allows, so normalise them first.
    if let Some(first) = bytes.first_mut() {
        *first = check::first_byte(frame.kind());
    }
    let decoded = v3::Codec::new()
        .decode(&mut bytes)
        .map_err(|_| BadPacket::Malformed("not a 3.1.1 packet"))?;
    match decoded {
        Some(v3::Decoded::Packet(v3::Packet::Subscribe { packet_id, topic_filters }, _)) => {
            let filters = topic_filters.into_iter().map(|(filter, level)| {
                let options = SubscriptionOptions { qos: qos(level), ..Default::default() };
                (filter.as_str().to_owned(), options)
            });
            let filters = filters.collect();
            Ok(Packet::Subscribe(Subscribe { id: packet_id, filters, query: None }))
        }
        Some(v3::Decoded::Packet(v3::Packet::Unsubscribe { packet_id, topic_filters }, _)) => {
            Ok(unsubscribe(packet_id, topic_filters))
        }
        Some(v3::Decoded::Packet(v3::Packet::Disconnect, _)) => Ok(Packet::Disconnect {
            code: ReasonCode::NORMAL_DISCONNECTION,
            session_expiry_secs: None,
        }),
        _ => Err(BadPacket::Malformed("not a packet of a client")),
    }
}

/// Decodes a 5.0 CONNECT. ntex-mqtt rejects the bridge bit, so it gets a copy without it.
fn decode_connect_v5(frame: Frame, bytes: &[u8]) -> Result<Connect, BadPacket> {
    let mut bytes = BytesMut::copy_from_slice(bytes);
    let body = bytes.get_mut(frame.header..).unwrap_or_default();
    if let Some(level) = body.get_mut(b"\0\x04MQTT".len()) {
        *level &= !check::BRIDGE;
    }
    let Ok(Some(v5::Decoded::Packet(v5::Packet::Connect(connect), _))) =
        v5::Codec::new().decode(&mut bytes)
    else {
        return Err(BadPacket::Malformed("not a 5.0 CONNECT"));
    };
    Ok(connect_v5(*connect))
}

fn decode_v5(bytes: &[u8]) -> Result<Packet, BadPacket> {
    let decoded = v5::Codec::new()
        .decode(&mut BytesMut::copy_from_slice(bytes))
        .map_err(|_| BadPacket::Malformed("not a 5.0 packet"))?;
    match decoded {
        Some(v5::Decoded::Packet(v5::Packet::Subscribe(subscribe), _)) => {
            Ok(Packet::Subscribe(subscribe_v5(subscribe)))
        }
        Some(v5::Decoded::Packet(v5::Packet::Unsubscribe(packet), _)) => {
            Ok(unsubscribe(packet.packet_id, packet.topic_filters))
        }
        Some(v5::Decoded::Packet(v5::Packet::Disconnect(packet), _)) => Ok(Packet::Disconnect {
            code: ReasonCode::new(packet.reason_code.into()),
            session_expiry_secs: packet.session_expiry_interval_secs,
        }),
        _ => Err(BadPacket::Malformed("not a packet of a client")),
    }
}

fn unsubscribe(id: NonZeroU16, filters: Vec<ntex_bytes::ByteString>) -> Packet {
    let filters = filters.iter().map(|filter| filter.as_str().to_owned()).collect();
    Packet::Unsubscribe { id, filters }
}

const DIGEST_QUERY_PROPERTY: &str = "spanmq-digest-query";
const FETCH_QUERY_PROPERTY: &str = "spanmq-fetch-query";

fn subscribe_v5(packet: v5::Subscribe) -> Subscribe {
    let id = packet.id.map(std::num::NonZeroU32::get);
    let filters = packet.topic_filters.into_iter().map(|(filter, wanted)| {
        let options = SubscriptionOptions {
            qos: qos(wanted.qos),
            no_local: wanted.no_local,
            retain_as_published: wanted.retain_as_published,
            retain_handling: match wanted.retain_handling {
                v5::RetainHandling::AtSubscribe => RetainHandling::Send,
                v5::RetainHandling::AtSubscribeNew => RetainHandling::SendIfNew,
                v5::RetainHandling::NoAtSubscribe => RetainHandling::Skip,
            },
            id,
        };
        (filter.as_str().to_owned(), options)
    });
    let query = packet.user_properties.iter().find_map(|(name, text)| match &**name {
        DIGEST_QUERY_PROPERTY => Some((super::QueryKind::Digest, text.to_string())),
        FETCH_QUERY_PROPERTY => Some((super::QueryKind::Fetch, text.to_string())),
        _ => None,
    });
    Subscribe { id: packet.packet_id, filters: filters.collect(), query }
}

/// Decodes a 3.1 or 3.1.1 CONNECT by hand, because ntex-mqtt does not support 3.1.
fn connect_v3(version: Version, body: &[u8]) -> Result<Connect, BadPacket> {
    let mut reader = Reader::new(body);
    let (_name, _level) = (reader.binary()?, reader.u8()?);
    let flags = reader.u8()?;
    let has = |bit: u8| flags & bit != 0;
    let keep_alive = reader.u16()?;
    let client_id = reader.string()?.to_owned();
    let will = has(0x04).then(|| will_v3(&mut reader, flags)).transpose()?;
    // In MQTT 3.1 the user name and password may be missing although their flags are set.
    let username = has(0x80) && !reader.is_empty();
    let username = username.then(|| reader.string().map(str::to_owned)).transpose()?;
    let password = has(0x40) && !reader.is_empty();
    let password = password.then(|| reader.binary().map(Bytes::copy_from_slice)).transpose()?;
    Ok(Connect {
        version,
        is_bridge: false,
        clean_start: has(0x02),
        keep_alive,
        client_id,
        username,
        password: password.map(Password),
        will,
        session_expiry_secs: if has(0x02) { 0 } else { u32::MAX },
        receive_max: None,
        max_packet_size: None,
        topic_alias_max: 0,
        request_problem_info: false,
        request_response_info: false,
        has_auth_method: false,
    })
}

fn will_v3(reader: &mut Reader<'_>, flags: u8) -> Result<Will, BadPacket> {
    Ok(Will {
        topic: reader.string()?.to_owned(),
        payload: Bytes::copy_from_slice(reader.binary()?),
        qos: QoS::from_u8(flags >> 3 & 3).ok_or(BadPacket::Malformed("QoS 3"))?,
        retain: flags & 0x20 != 0,
        delay_secs: 0,
        properties: Properties::default(),
    })
}

/// MQTT 5 has no bridge bit. The MQTT link of another SpanMQ cluster sends this user property instead.
const LINK_PROPERTY: &str = "spanmq-link";

fn connect_v5(packet: v5::Connect) -> Connect {
    Connect {
        version: Version::V5,
        is_bridge: packet.user_properties.iter().any(|(name, _)| &**name == LINK_PROPERTY),
        clean_start: packet.clean_start,
        keep_alive: packet.keep_alive,
        client_id: packet.client_id.as_str().to_owned(),
        username: packet.username.map(|name| name.as_str().to_owned()),
        password: packet.password.map(|bytes| Password(Bytes::copy_from_slice(&bytes))),
        will: packet.last_will.map(will_v5),
        session_expiry_secs: packet.session_expiry_interval_secs,
        receive_max: packet.receive_max.map(NonZeroU16::get),
        max_packet_size: packet.max_packet_size.map(std::num::NonZeroU32::get),
        topic_alias_max: packet.topic_alias_max,
        request_problem_info: packet.request_problem_info,
        request_response_info: packet.request_response_info,
        has_auth_method: packet.auth_method.is_some(),
    }
}

fn will_v5(will: v5::LastWill) -> Will {
    Will {
        topic: will.topic.as_str().to_owned(),
        payload: Bytes::copy_from_slice(&will.message),
        qos: qos(will.qos),
        retain: will.retain,
        delay_secs: will.will_delay_interval_sec.unwrap_or(0),
        properties: Properties {
            payload_is_utf8: will.is_utf8_payload,
            message_expiry: will.message_expiry_interval,
            content_type: will.content_type.map(|text| text.as_str().into()),
            response_topic: will.response_topic.map(|text| text.as_str().into()),
            correlation_data: will.correlation_data.map(|data| Bytes::copy_from_slice(&data)),
            user: will
                .user_properties
                .iter()
                .map(|(key, value)| (key.as_str().into(), value.as_str().into()))
                .collect(),
        },
    }
}

fn qos(level: NtexQoS) -> QoS {
    match level {
        NtexQoS::AtMostOnce => QoS::AtMostOnce,
        NtexQoS::AtLeastOnce => QoS::AtLeastOnce,
        NtexQoS::ExactlyOnce => QoS::ExactlyOnce,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(version: Version, bytes: &[u8]) -> Result<Packet, BadPacket> {
        let frame = cut(version, bytes, 1 << 20)?.unwrap();
        decode(version, frame, bytes)
    }

    #[test]
    fn plain_puback_agrees_with_the_full_decoder() {
        assert_eq!(plain_puback(&[0x40, 2, 1, 7]).map(|it| it.id.get()), Some(263));
        let bodies: [&[u8]; 5] = [&[1, 1], &[2, 0, 0], &[2, 1, 7], &[3, 1, 7, 0x80], &[2, 255, 0]];
        for (first, body) in (0..=u8::MAX).flat_map(|first| bodies.map(|body| (first, body))) {
            let bytes = [&[first], body].concat();
            let Some(ack) = plain_puback(&bytes) else { continue };
            for version in [Version::V31, Version::V311, Version::V5] {
                assert_eq!(packet(version, &bytes), Ok(Packet::PubAck(ack)), "{bytes:?}");
            }
        }
    }

    #[test]
    fn oversized_packet_is_refused_before_its_body_arrives() {
        let header = [0x30, 0x80, 0x80, 0x80, 0x01];
        assert!(matches!(cut(Version::V5, &header, 1 << 20), Err(BadPacket::TooLarge { .. })));
        assert_eq!(cut(Version::V5, &[0x30], 1 << 20), Ok(None));
        assert_eq!(cut(Version::V5, &[0x30, 0x85], 1 << 20), Ok(None));
    }

    #[test]
    fn a_v5_connect_is_decoded_with_its_properties_and_will() {
        let mut body = b"\x00\x04MQTT\x05\xc6\x00\x3c".to_vec();
        body.extend(b"\x05\x11\x00\x00\x00\x0a\x00\x01c");
        body.extend(b"\x05\x18\x00\x00\x00\x05\x00\x01t\x00\x02hi");
        body.extend(b"\x00\x01u\x00\x01p");
        let mut bytes = vec![0x10, u8::try_from(body.len()).unwrap()];
        bytes.extend(body);
        let Ok(Packet::Connect(connect)) = packet(Version::V5, &bytes) else { panic!() };
        assert_eq!((connect.session_expiry_secs, connect.keep_alive), (10, 60));
        assert_eq!(connect.will.as_ref().unwrap().delay_secs, 5);
        assert_eq!(connect.username.as_deref(), Some("u"));
        assert!(!format!("{connect:?}").contains("Password(b"));
    }

    #[test]
    fn mqtt_3_1_connect_is_decoded_with_will_and_credentials() {
        let body = b"\x00\x06MQIsdp\x83\xee\x00\x3c\x00\x01c\x00\x01t\x00\x02hi\x00\x01u\x00\x01p";
        let mut bytes = vec![0x10, u8::try_from(body.len()).unwrap()];
        bytes.extend(body);
        let Ok(Packet::Connect(connect)) = packet(Version::V31, &bytes) else { panic!() };
        assert_eq!((connect.version, connect.is_bridge), (Version::V31, true));
        assert_eq!((connect.keep_alive, connect.clean_start), (60, true));
        let will = connect.will.as_ref().unwrap();
        assert_eq!((will.qos, will.retain, &*will.payload), (QoS::AtLeastOnce, true, &b"hi"[..]));
        assert_eq!(connect.username.as_deref(), Some("u"));
        assert_eq!(connect.password, Some(Password(Bytes::from_static(b"p"))));
    }

    #[test]
    fn mqtt_3_1_subscribe_with_dup_flag_is_accepted() {
        let again = [0x8a, 6, 0, 1, 0, 1, b'a', 1];
        assert!(matches!(packet(Version::V31, &again), Ok(Packet::Subscribe(_))));
    }

    #[test]
    fn will_with_message_expiry_0_is_accepted() {
        let will = |properties: &[u8]| {
            let mut body = b"\x00\x04MQTT\x05\x06\x00\x3c".to_vec();
            body.extend(b"\x05\x11\x00\x00\x00\x0a\x00\x01c");
            body.push(u8::try_from(properties.len()).unwrap());
            body.extend(properties);
            body.extend(b"\x00\x01t\x00\x02hi");
            let mut bytes = vec![0x10, u8::try_from(body.len()).unwrap()];
            bytes.extend(body);
            let Ok(Packet::Connect(connect)) = packet(Version::V5, &bytes) else { panic!() };
            connect.will.unwrap()
        };
        let properties =
            b"\x26\x00\x01k\x00\x02\x02v\x03\x00\x01x\x02\x00\x00\x00\x00\x18\x00\x00\x00\x05";
        let read = will(properties);
        assert_eq!((read.properties.message_expiry, read.delay_secs), (Some(0), 5));
        assert_eq!(&*read.properties.user[0].1, "\u{2}v");
        assert_eq!(read.properties.content_type.as_deref(), Some("x"));
        assert_eq!(will(b"\x02\x00\x00\x00\x07").properties.message_expiry, Some(7));
        assert_eq!(will(b"").properties.message_expiry, None);
    }

    #[test]
    fn acknowledgements_are_decoded_with_their_reason_code() {
        let ack = Ack { id: NonZeroU16::new(1).unwrap(), code: 0x80.into() };
        assert_eq!(packet(Version::V5, &[0x50, 3, 0, 1, 0x80]), Ok(Packet::PubRec(ack)));
        let ack = Ack { id: NonZeroU16::new(1).unwrap(), code: 0.into() };
        assert_eq!(packet(Version::V311, &[0x40, 2, 0, 1]), Ok(Packet::PubAck(ack)));
        assert!(packet(Version::V311, &[0x40, 3, 0, 1, 0]).is_err());
    }
}
