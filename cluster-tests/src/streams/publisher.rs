//! A conforming publisher: after each reconnect it resends its unacknowledged messages in order,
//! with the same packet IDs (MQTT 5.0 §4.4).

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::client::{Client, Connect, Packet, Version, binary};
use anyhow::{Context, ensure};

use super::load::{Load, Next, next};

/// The maximum number of messages in flight.
const WINDOW: usize = 8;
/// How long the publisher waits for an acknowledgement before it publishes the next message. This
/// slows it down, so that offline subscribers' queues stay below their limit.
const PACE: Duration = Duration::from_millis(4);
const PACKET_ID_NOT_FOUND: u8 = 0x92;
const ACK_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Publisher {
    pub topic: String,
    pub qos: u8,
    connect: Connect,
    next: u64,
    /// The minimum interval between two messages.
    every: Duration,
    due: Instant,
    window: VecDeque<InFlight>,
}

struct InFlight {
    number: u64,
    /// Set once the PUBREC has arrived. A reconnect then resends the PUBREL instead of the PUBLISH.
    released: bool,
    /// Whether the message was resent after a reconnect.
    was_resent: bool,
    since: Instant,
}

/// How a connection ended.
enum End {
    Finished,
    Lost,
}

impl Publisher {
    pub fn new(version: Version, qos: u8) -> Self {
        let id = format!("publisher-{version:?}-{qos}");
        Self {
            topic: format!("kill9/{version:?}/{qos}"),
            qos,
            connect: Connect { version, ..Connect::new(&id) }.persistent(),
            next: 0,
            every: Duration::ZERO,
            due: Instant::now(),
            window: VecDeque::new(),
        }
    }

    /// Makes the publisher send to its own `topic`, one message per `every`.
    #[must_use]
    pub fn steady(mut self, topic: &str, every: Duration) -> Self {
        (self.connect.client_id, self.topic, self.every) =
            (format!("from-{topic}"), topic.to_owned(), every);
        self
    }

    /// Publishes until `load.stop` is set. Returns the topic, the QoS and the number of messages,
    /// all of which were acknowledged.
    pub fn run(mut self, load: &Load) -> anyhow::Result<(String, u8, u64)> {
        let mut again = false;
        loop {
            let mut client = load.connect(&self.connect, again)?;
            again = true;
            if self.resend(&mut client, load).is_err() {
                continue;
            }
            match self
                .exchange(&mut client, load)
                .with_context(|| self.connect.client_id.clone())?
            {
                End::Finished => return Ok((self.topic, self.qos, self.next)),
                End::Lost => load.ensure_ok()?,
            }
        }
    }

    /// Resends the in-flight messages. An error means that the connection was lost.
    fn resend(&mut self, client: &mut Client, load: &Load) -> anyhow::Result<()> {
        self.window.iter_mut().for_each(|message| message.was_resent = true);
        for message in &self.window {
            load.resent.fetch_add(1, Ordering::Relaxed);
            if message.released {
                client.ack(6, packet_id(message.number))?;
            } else {
                self.send(client, message.number, true)?;
            }
        }
        Ok(())
    }

    fn exchange(&mut self, client: &mut Client, load: &Load) -> anyhow::Result<End> {
        loop {
            let stopping = load.stop.load(Ordering::Relaxed);
            if stopping && self.window.is_empty() {
                return Ok(End::Finished);
            }
            let may_send = !stopping && self.window.len() < WINDOW;
            if may_send && Instant::now() >= self.due {
                self.due = (self.due + self.every).max(Instant::now());
                let number = self.next;
                self.next += 1;
                self.window.push_back(InFlight {
                    number,
                    released: false,
                    was_resent: false,
                    since: Instant::now(),
                });
                if self.send(client, number, false).is_err() {
                    return Ok(End::Lost);
                }
            }
            let pace = self.due.saturating_duration_since(Instant::now()).max(PACE);
            match next(client, if may_send { pace } else { ACK_TIMEOUT })? {
                Next::Packet(packet) => {
                    if self.on_ack(client, load, &packet)?.is_err() {
                        return Ok(End::Lost);
                    }
                }
                Next::Nothing => ensure!(may_send, "no acknowledgement in {ACK_TIMEOUT:?}"),
                Next::Ended => return Ok(End::Lost),
            }
        }
    }

    /// Handles an acknowledgement. The inner error means that the connection was lost.
    fn on_ack(
        &mut self,
        client: &mut Client,
        load: &Load,
        packet: &Packet,
    ) -> anyhow::Result<anyhow::Result<()>> {
        let Packet::Ack { kind, id, code, .. } = *packet else {
            anyhow::bail!("unexpected {packet:?}")
        };
        let place = self.window.iter().position(|message| packet_id(message.number) == id);
        // Accept "Packet Identifier not found" in the PUBCOMP for a resent message, because the
        // server may have handled the PUBREL before it was killed (MQTT 5.0 §4.3.3).
        let forgotten = kind == 7
            && code == PACKET_ID_NOT_FOUND
            && place.is_some_and(|place| self.window[place].was_resent);
        ensure!(code == 0 || forgotten, "refused: {packet:?}");
        if let Some(place) = place {
            load.longest_wait_ms.fetch_max(
                self.window[place].since.elapsed().as_millis() as u64,
                Ordering::Relaxed,
            );
        }
        match (kind, place) {
            (4, Some(place)) if self.qos == 1 => {
                self.window.remove(place);
                load.acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            (5, Some(place)) if self.qos == 2 => {
                self.window[place].released = true;
                return Ok(client.ack(6, id));
            }
            (7, Some(place)) if self.window[place].released => {
                self.window.remove(place);
                load.acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            _ => anyhow::bail!("unexpected acknowledgement {packet:?}"),
        }
        Ok(Ok(()))
    }

    /// Sends a PUBLISH with the message number and variable padding, so that packet sizes vary.
    fn send(&self, client: &mut Client, number: u64, dup: bool) -> anyhow::Result<()> {
        let mut body = Vec::new();
        binary(&mut body, self.topic.as_bytes());
        body.extend_from_slice(&packet_id(number).to_be_bytes());
        if self.connect.version == Version::V5 {
            body.push(0);
        }
        body.extend_from_slice(&number.to_be_bytes());
        body.resize(body.len() + (number * 37 % 400) as usize, b'.');
        client.send_packet(0x30 | u8::from(dup) << 3 | self.qos << 1, &body)
    }
}

/// The packet ID of a message: never 0, and unique among the messages in flight.
fn packet_id(number: u64) -> u16 {
    (number % 65_535) as u16 + 1
}
