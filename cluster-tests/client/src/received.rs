//! Receiving application messages with all their fields, and acknowledging them explicitly.

use std::io::{Read, Write};

use anyhow::bail;

use super::packet::{Packet, Properties, Property};
use super::session::Client;

/// The fields of a PUBLISH from the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Received {
    pub dup: bool,
    pub qos: u8,
    pub retain: bool,
    pub topic: String,
    pub id: u16,
    pub properties: Properties,
    pub payload: Vec<u8>,
}

impl Received {
    /// The first property with this identifier.
    #[must_use]
    pub fn property(&self, id: u8) -> Option<&Property> {
        self.properties.iter().find(|property| property.id() == id)
    }
}

impl TryFrom<Packet> for Received {
    type Error = anyhow::Error;

    fn try_from(packet: Packet) -> anyhow::Result<Self> {
        match packet {
            Packet::Publish { dup, qos, retain, topic, id, properties, payload } => {
                Ok(Self { dup, qos, retain, topic, id, properties, payload })
            }
            other => bail!("expected a PUBLISH, got {other:?}"),
        }
    }
}

impl<S: Read + Write> Client<S> {
    /// Receives the next application message without acknowledging it.
    ///
    /// # Errors
    /// When no message arrives in time, or the connection has ended.
    pub fn received(&mut self) -> anyhow::Result<Received> {
        self.answer(|packet| matches!(packet, Packet::Publish { .. }))?.try_into()
    }

    /// Receives messages, acknowledges those at QoS 1, and returns their payloads. Stops after two
    /// consecutive PINGREQs are answered without a message in between. One is not enough: a message
    /// that an acknowledgement unblocked may follow the PINGRESP, if the server read the
    /// acknowledgement and the PINGREQ together.
    ///
    /// # Errors
    /// When the connection ended.
    pub fn payloads_until_silence(&mut self) -> anyhow::Result<Vec<Vec<u8>>> {
        let mut payloads = Vec::new();
        self.read_until_silence(&mut payloads)?;
        Ok(payloads)
    }

    /// Like `payloads_until_silence`, for connections that may break. After an error, `payloads`
    /// still holds the messages received so far, which the server does not resend.
    ///
    /// # Errors
    /// When the connection ended.
    pub fn read_until_silence(&mut self, payloads: &mut Vec<Vec<u8>>) -> anyhow::Result<()> {
        let mut silent = 0;
        while silent < 2 {
            silent += 1;
            self.send_packet(0xc0, &[])?;
            let awaited = |p: &Packet| matches!(p, Packet::PingResp | Packet::Publish { .. });
            while let Packet::Publish { qos, id, payload, .. } = self.answer(awaited)? {
                payloads.push(payload);
                if qos == 1 {
                    self.send_packet(0x40, &id.to_be_bytes())?;
                }
                silent = 0;
            }
        }
        Ok(())
    }

    /// Sends a PUBACK, PUBREC, PUBREL or PUBCOMP (`kind` 4 to 7) without a reason code.
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn ack(&mut self, kind: u8, id: u16) -> anyhow::Result<()> {
        self.send_packet(first(kind), &id.to_be_bytes())
    }

    /// As [`Client::ack`], with a reason code (MQTT 5.0).
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn ack_with(&mut self, kind: u8, id: u16, code: u8) -> anyhow::Result<()> {
        let [high, low] = id.to_be_bytes();
        self.send_packet(first(kind), &[high, low, code])
    }
}

fn first(kind: u8) -> u8 {
    kind << 4 | if kind == 6 { 2 } else { 0 }
}
