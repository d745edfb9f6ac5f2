//! A connection to any MQTT broker: 5.0 or 3.1.1, over TCP, TLS or WebSocket.

mod decode;
mod encode;
mod open;
mod websocket;

pub(crate) use decode::{Packet, Receipt};
pub(crate) use encode::Purpose;
pub(crate) use open::{Login, Opened, open, publisher_id};

use std::cell::RefCell;
use std::num::NonZeroU16;
use std::time::Duration;

use ntex_bytes::Bytes;
use ntex_codec::BytesCodec;
use ntex_io::IoBoxed;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::mqtt::Variant;
use spanmq_link_protocol::reason::{Reason, ReasonWord};

use super::failure;

/// Packets of one batch, so that the other actors of the thread get their turns.
const BATCH_PACKETS_MAX: usize = 1_024;
const CLOSE_LIMIT: Duration = Duration::from_secs(1);

/// Dropping it closes the socket.
pub(crate) struct Connection {
    io: IoBoxed,
    pub(crate) variant: Variant,
    frames: Option<RefCell<websocket::Frames>>,
    packets: RefCell<decode::Packets>,
}

fn not_mqtt(detail: &str) -> Reason {
    Reason::with_detail(ReasonWord::NotMqtt, detail)
}

async fn read(io: &IoBoxed) -> Result<Bytes, Reason> {
    let bytes = io.recv(&BytesCodec).await.map_err(|error| failure::broken(&error.into_inner()))?;
    bytes.ok_or_else(|| ReasonWord::ConnectionLost.into())
}

impl Connection {
    /// Waits for bytes, and returns the packets that they complete; perhaps none. Cancel-safe.
    pub(crate) async fn receive(&self) -> Result<Vec<Packet>, Reason> {
        let mut first = self.packets.borrow_mut().next()?;
        if first.is_none() {
            self.fill().await?;
            first = self.packets.borrow_mut().next()?;
        }
        let more = std::iter::from_fn(|| self.packets.borrow_mut().next().ok()?);
        Ok(first.into_iter().chain(more).take(BATCH_PACKETS_MAX).collect())
    }

    async fn fill(&self) -> Result<(), Reason> {
        let bytes = read(&self.io).await?;
        let into = &mut self.packets.borrow_mut().bytes;
        match &self.frames {
            None => into.extend_from_slice(&bytes),
            Some(frames) => {
                frames.borrow_mut().unwrap_into(&bytes, into)?;
                self.write(&[]);
            }
        }
        Ok(())
    }

    fn write(&self, bytes: &[u8]) {
        let framed = self.frames.as_ref().map(|frames| frames.borrow_mut().wrap(bytes));
        // A connection that is gone says so to its reader.
        let _ =
            self.io.with_write_buf(|out| out.extend_from_slice(framed.as_deref().unwrap_or(bytes)));
    }

    fn send(&self, packet: encode::Encoded) {
        match packet {
            Ok(bytes) => self.write(&bytes),
            Err(error) => {
                tracing::warn!(?error, "a packet of a link cannot be encoded");
                self.io.close();
            }
        }
    }

    /// Whether more is waiting to be written than the remote reads.
    pub(crate) fn is_full(&self) -> bool {
        self.io.is_wr_backpressure()
    }

    pub(crate) fn publish(&self, id: Option<NonZeroU16>, record: &MessageRecord) {
        self.send(encode::publish(self.variant, id, record));
    }

    pub(crate) fn subscribe(&self, id: NonZeroU16, filters: &[String], purpose: Purpose) {
        self.send(encode::subscribe(self.variant, id, filters, purpose));
    }

    pub(crate) fn unsubscribe(&self, id: NonZeroU16, filters: &[String]) {
        self.send(encode::unsubscribe(self.variant, id, filters));
    }

    pub(crate) fn acknowledge(&self, receipt: Receipt) {
        self.write(&receipt.0);
    }

    pub(crate) fn ping(&self) {
        self.write(&[0xC0, 0]);
    }

    pub(crate) async fn disconnect(&self) {
        self.write(&[0xE0, 0]);
        let _ = tokio::time::timeout(CLOSE_LIMIT, self.io.shutdown()).await;
    }
}
