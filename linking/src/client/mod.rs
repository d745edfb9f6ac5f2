//! The MQTT 5 client of a link: opens a connection to the remote, then hands every packet to its
//! actor. Knows nothing of routes or buffers.
//!
//! ntex-mqtt gives the codec and ntex the buffered I/O; its client session layer is not used,
//! because it matches acknowledgements in the order of sending (docs/ARCHITECTURE.md).

mod breaker;
mod connect;
mod failure;
mod key;
pub(crate) mod ordinary;
mod secret;
mod socket;
mod tls;
mod wire;

pub(crate) use breaker::Breaker;
pub use connect::Stage;
pub(crate) use connect::{ConnectSpec, Failed, millis, open};
pub(crate) use tls::check as check_tls;
pub(crate) use wire::{Connected, Wire, connect, lose, packets};

use ntex_bytes::{BufMut, ByteString, Bytes};
use ntex_io::IoRef;
use ntex_mqtt::v5::codec::{self, Codec, Decoded, Encoded, Packet};
use spanmq_link_protocol::message::CODES;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use std::num::NonZeroU16;
use std::rc::Rc;

/// A PUBLISH to send.
pub(crate) struct Outgoing<'a> {
    pub(crate) topic: &'a str,
    pub(crate) payload: &'a [u8],
    /// Packet id for QoS 1, none for QoS 0.
    pub(crate) id: Option<NonZeroU16>,
    pub(crate) dup: bool,
    /// Response-Topic and Correlation-Data.
    pub(crate) answer: Option<(&'a str, &'a str)>,
}

/// The sending half of an open connection. Dropping it closes the connection.
pub(crate) struct Link {
    io: IoRef,
    codec: Rc<Codec>,
}

impl Link {
    pub(crate) fn new(io: IoRef, codec: Rc<Codec>) -> Self {
        Self { io, codec }
    }

    /// Whether more is waiting to be written than the remote reads.
    pub(crate) fn is_full(&self) -> bool {
        self.io.is_wr_backpressure()
    }

    /// Appends to the output buffer, which the I/O task writes once per tick.
    fn send(&self, packet: Encoded) -> Result<(), Reason> {
        self.io
            .encode(packet, &self.codec)
            .map_err(|error| Reason::with_detail(ReasonWord::PacketTooLarge, &format!("{error:?}")))
    }

    pub(crate) fn publish(&self, publish: &Outgoing<'_>) -> Result<(), Reason> {
        let mut properties = codec::PublishProperties::default();
        if let Some((topic, correlation)) = publish.answer {
            properties.response_topic = Some(ByteString::from(topic));
            properties.correlation_data = Some(Bytes::copy_from_slice(correlation.as_bytes()));
        }
        let packet = codec::Publish {
            dup: publish.dup,
            retain: false,
            qos: match publish.id {
                Some(_) => codec::QoS::AtLeastOnce,
                None => codec::QoS::AtMostOnce,
            },
            packet_id: publish.id,
            topic: ByteString::from(publish.topic),
            payload_size: u32::try_from(publish.payload.len()).unwrap_or(u32::MAX),
            properties,
        };
        self.send(Encoded::Publish(packet, Some(Bytes::copy_from_slice(publish.payload))))
    }

    /// Appends a PUBLISH as all forwarded messages have it, without properties. The codec's packet
    /// would want copies of topic and payload of its own.
    pub(crate) fn forward(
        &self,
        topic: &str,
        id: Option<NonZeroU16>,
        payload: &[u8],
    ) -> Result<(), Reason> {
        let too_large = |_| Reason::from(ReasonWord::PacketTooLarge);
        let topic_bytes = u16::try_from(topic.len()).map_err(too_large)?;
        // PUBLISH with QoS 0, or with QoS 1 and two bytes of packet id.
        let (first, id_bytes) = if id.is_some() { (0x32, 2) } else { (0x30, 0) };
        let rest = 2 + topic.len() + id_bytes + 1 + payload.len();
        let (head, head_bytes) = fixed_header(first, rest);
        let written = self.io.with_write_buf(|out| {
            out.put_slice(head.get(..head_bytes).unwrap_or(&head));
            out.put_slice(&topic_bytes.to_be_bytes());
            out.put_slice(topic.as_bytes());
            if let Some(id) = id {
                out.put_slice(&id.get().to_be_bytes());
            }
            out.put_slice(&[0]);
            out.put_slice(payload);
        });
        // A connection that is gone says so itself.
        drop(written);
        Ok(())
    }

    pub(crate) fn subscribe(&self, id: NonZeroU16, topic: &str) -> Result<(), Reason> {
        let options = codec::SubscriptionOptions {
            qos: codec::QoS::AtLeastOnce,
            ..codec::SubscriptionOptions::default()
        };
        self.send(Encoded::Packet(Packet::Subscribe(codec::Subscribe {
            packet_id: id,
            id: None,
            user_properties: Vec::new(),
            topic_filters: vec![(ByteString::from(topic), options)],
        })))
    }

    pub(crate) fn acknowledge(&self, id: NonZeroU16) -> Result<(), Reason> {
        self.send(Encoded::Packet(Packet::PublishAck(codec::PublishAck {
            packet_id: id,
            reason_code: codec::PublishAckReason::Success,
            properties: Vec::new(),
            reason_string: None,
        })))
    }

    pub(crate) fn ping(&self) -> Result<(), Reason> {
        self.send(Encoded::Packet(Packet::PingRequest))
    }

    /// Says good-bye and closes after the buffered bytes are written.
    pub(crate) fn disconnect(&self) {
        let _ = self.send(Encoded::Packet(Packet::Disconnect(codec::Disconnect::default())));
        self.io.close();
    }
}

/// First byte and remaining length (MQTT 5.0 §2.1), and how many bytes they take.
fn fixed_header(first: u8, mut rest: usize) -> ([u8; 5], usize) {
    let mut head = [first, 0, 0, 0, 0];
    let mut used = 1;
    for byte in head.iter_mut().skip(1) {
        *byte = (rest & 0x7f) as u8;
        rest >>= 7;
        used += 1;
        if rest == 0 {
            break;
        }
        *byte |= 0x80;
    }
    (head, used)
}

impl Drop for Link {
    fn drop(&mut self) {
        self.io.close();
    }
}

/// What arrived, as far as a link looks at it.
#[derive(Debug)]
pub(crate) enum Incoming {
    /// PUBACK, or PUBREC with a refusal.
    Ack {
        id: NonZeroU16,
        code: u8,
        /// Of each message, where they differ.
        codes: Option<String>,
    },
    SubAck {
        code: u8,
    },
    Publish {
        id: Option<NonZeroU16>,
        correlation_data: bytes::Bytes,
        payload: bytes::Bytes,
    },
    Pong,
    /// The remote ended the connection.
    Disconnect(Reason),
    /// Nothing that concerns a link.
    Other,
}

/// Reads one decoded item.
pub(crate) fn incoming(item: Decoded) -> Incoming {
    match item {
        Decoded::Publish(publish, payload, _) => Incoming::Publish {
            id: publish.packet_id,
            correlation_data: publish
                .properties
                .correlation_data
                .map(|data| bytes::Bytes::copy_from_slice(&data))
                .unwrap_or_default(),
            payload: bytes::Bytes::copy_from_slice(&payload),
        },
        Decoded::Packet(Packet::PublishAck(ack), _) => {
            let told = ack.properties.iter().find(|(name, _)| &**name == CODES);
            let codes = told.map(|(_, codes)| codes.to_string());
            Incoming::Ack { id: ack.packet_id, code: ack.reason_code.into(), codes }
        }
        Decoded::Packet(Packet::SubscribeAck(ack), _) => {
            Incoming::SubAck { code: ack.status.first().map_or(0x80, |code| (*code).into()) }
        }
        Decoded::Packet(Packet::PingResponse, _) => Incoming::Pong,
        Decoded::Packet(Packet::Disconnect(end), _) => {
            let text = end.reason_string.as_deref().map(AsRef::as_ref);
            Incoming::Disconnect(failure::disconnected(end.reason_code.into(), text))
        }
        Decoded::Packet(..) | Decoded::PayloadChunk(..) => Incoming::Other,
    }
}

/// The next packet id after `last` that no unanswered packet has.
pub(crate) fn free_id(last: &mut u16, is_used: impl Fn(&NonZeroU16) -> bool) -> NonZeroU16 {
    loop {
        *last = last.wrapping_add(1);
        match NonZeroU16::new(*last) {
            Some(id) if !is_used(&id) => return id,
            _ => {}
        }
    }
}
