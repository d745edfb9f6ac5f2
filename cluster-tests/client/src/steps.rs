//! Single steps of the protocol, for tests that check the exact order of packets. The test chooses
//! the packet IDs, and each read takes the very next packet and fails if it has another type.

use std::io::{self, ErrorKind, Read, Write};

use anyhow::{Context, bail, ensure};

use super::bytes;
use super::connect::Connect;
use super::packet::{Frame, Packet, Properties, Property};
use super::received::Received;
use super::session::Client;

/// The fields of a CONNACK.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnAck {
    pub session_present: bool,
    pub code: u8,
    pub properties: Properties,
}

impl ConnAck {
    /// The Session Present flag and the reason code.
    #[must_use]
    pub fn outcome(&self) -> (bool, u8) {
        (self.session_present, self.code)
    }

    /// The first property with this identifier.
    #[must_use]
    pub fn property(&self, id: u8) -> Option<&Property> {
        self.properties.iter().find(|property| property.id() == id)
    }
}

/// The fields of a PUBACK, PUBREC, PUBREL or PUBCOMP. An omitted reason code is 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    pub id: u16,
    pub code: u8,
    pub properties: Properties,
}

/// The fields of a SUBACK.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubAck {
    pub id: u16,
    pub codes: Vec<u8>,
    pub properties: Properties,
}

impl<S: Read + Write> Client<S> {
    /// Sends a CONNECT in the version of this connection, which overrides that of `connect`.
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn send_connect(&mut self, connect: &Connect) -> anyhow::Result<()> {
        self.send(&Connect { version: self.version(), ..connect.clone() }.encode())
    }

    /// As [`Client::send_connect`], and returns the CONNACK, even if it is a refusal.
    ///
    /// # Errors
    /// When another packet arrives, or as [`Client::read`].
    pub fn handshake(&mut self, connect: &Connect) -> anyhow::Result<ConnAck> {
        self.send_connect(connect)?;
        self.read_connack()
    }

    /// Subscribes to one filter with packet ID 1, and returns the reason code, even of a refusal.
    ///
    /// # Errors
    /// When another packet arrives, or as [`Client::read`].
    pub fn try_subscribe(&mut self, filter: &str, options: u8) -> anyhow::Result<u8> {
        self.send_subscribe(1, &[(filter, options)], &[])?;
        let suback = self.read_suback()?;
        ensure!(suback.id == 1 && suback.codes.len() == 1, "unexpected {suback:?}");
        Ok(suback.codes[0])
    }

    /// Sends a PUBLISH. `flags` holds the DUP, QoS and retain bits, and `id` is unused at QoS 0.
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn publish_raw(
        &mut self,
        flags: u8,
        topic: &str,
        id: u16,
        payload: &[u8],
    ) -> anyhow::Result<()> {
        self.publish_raw_with(flags, topic, id, &[], payload)
    }

    /// As [`Client::publish_raw`], with properties.
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn publish_raw_with(
        &mut self,
        flags: u8,
        topic: &str,
        id: u16,
        properties: &[Property],
        payload: &[u8],
    ) -> anyhow::Result<()> {
        let (version, id) = (self.version(), (flags & 6 != 0).then_some(id));
        self.send(&bytes::publish(version, 0x30 | flags, topic.as_bytes(), id, properties, payload))
    }

    /// Reads the next packet.
    ///
    /// # Errors
    /// When none arrives in time, it is malformed, or the connection has ended.
    pub fn read(&mut self) -> anyhow::Result<Packet> {
        let Frame { first, body } =
            self.read_frame()?.context("the server closed the connection")?;
        Packet::read(first, &body, self.version())
    }

    /// Reads a CONNACK.
    ///
    /// # Errors
    /// When another packet arrives, or as [`Client::read`].
    pub fn read_connack(&mut self) -> anyhow::Result<ConnAck> {
        match self.read()? {
            Packet::ConnAck { session_present, code, properties } => {
                Ok(ConnAck { session_present, code, properties })
            }
            other => bail!("expected a CONNACK, got {other:?}"),
        }
    }

    /// Reads a PUBLISH without acknowledging it.
    ///
    /// # Errors
    /// When another packet arrives, or as [`Client::read`].
    pub fn read_publish(&mut self) -> anyhow::Result<Received> {
        self.read()?.try_into()
    }

    /// Reads a PUBACK, PUBREC, PUBREL or PUBCOMP (`kind` 4 to 7).
    ///
    /// # Errors
    /// When another packet arrives, or as [`Client::read`].
    pub fn read_ack(&mut self, kind: u8) -> anyhow::Result<Ack> {
        match self.read()? {
            Packet::Ack { kind: got, id, code, properties } if got == kind => {
                Ok(Ack { id, code, properties })
            }
            other => bail!("expected packet type {kind}, got {other:?}"),
        }
    }

    /// Reads a SUBACK.
    ///
    /// # Errors
    /// When another packet arrives, or as [`Client::read`].
    pub fn read_suback(&mut self) -> anyhow::Result<SubAck> {
        match self.read()? {
            Packet::SubAck { id, codes, properties } => Ok(SubAck { id, codes, properties }),
            other => bail!("expected a SUBACK, got {other:?}"),
        }
    }

    /// Checks that no packet of any type is pending: sends a PINGREQ and reads the PINGRESP.
    ///
    /// # Errors
    /// When another packet arrives, or as [`Client::read`].
    pub fn expect_idle(&mut self) -> anyhow::Result<()> {
        self.send_packet(0xc0, &[])?;
        let packet = self.read()?;
        ensure!(packet == Packet::PingResp, "expected a PINGRESP, got {packet:?}");
        Ok(())
    }

    /// Reads until the server closes or resets the connection, and returns the reason code of its
    /// DISCONNECT, if any. Other data is not decoded, so it need not be valid MQTT.
    ///
    /// # Errors
    /// When the connection stays open.
    pub fn read_until_closed(&mut self) -> anyhow::Result<Option<u8>> {
        let is_reset = |error: &io::Error| error.kind() == ErrorKind::ConnectionReset;
        let mut code = None;
        loop {
            match self.read_frame() {
                Ok(Some(frame)) if frame.first >> 4 == 14 => {
                    code = Some(frame.body.first().copied().unwrap_or(0))
                }
                Ok(Some(_)) => {}
                Ok(None) => return Ok(code),
                Err(error) if error.downcast_ref().is_some_and(is_reset) => return Ok(code),
                Err(error) => return Err(error.context("the server did not close the connection")),
            }
        }
    }
}
