//! A client that publishes numbered messages.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{bail, ensure};
use spanmq_test_client::{Packet, Property, Version, publish};
use tokio::time::{Instant, sleep_until};

use super::connection::{Client, Connection, PUBCOMP, PUBREC, PUBREL};
use super::topic;
use crate::history::Payload;

const WINDOW: usize = 4;
const PAUSE_MAX_MS: u64 = 200;
/// The publisher tries another node after this long without an answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(4);
/// Every tenth message has this size, so that the journals need cleaning.
const LARGE_BYTES: usize = 8 << 10;
/// A Message Expiry Interval that outlasts a run, but not a step of a clock.
const EXPIRY: Property = Property::Four(0x02, 400);

struct Publisher {
    client: Client,
    index: u8,
    qos: u8,
    last_number: u32,
    /// The unfinished messages by number, each with whether its PUBREC has come.
    in_flight: BTreeMap<u32, bool>,
}

pub(super) async fn run(client: Client, index: u8, qos: u8) {
    let mut publisher =
        Publisher { client, index, qos, last_number: 0, in_flight: BTreeMap::new() };
    loop {
        let connection = publisher.client.connect().await;
        if let Err(why) = publisher.serve(connection).await {
            tracing::info!(client = publisher.client.name, %why, "disconnected");
        }
        publisher.in_flight.retain(|_, _| publisher.client.is_persistent);
    }
}

/// A run has fewer messages than there are packet IDs.
fn packet_id(number: u32) -> u16 {
    number.try_into().expect("a run ends earlier")
}

impl Publisher {
    async fn serve(&mut self, mut connection: Connection) -> anyhow::Result<()> {
        for (number, is_received) in self.in_flight.clone() {
            match is_received {
                true => connection.acknowledge(PUBREL, packet_id(number)).await?,
                false => connection.send(&self.packet(number, true)).await?,
            }
        }
        let (mut next_at, mut waits_since) = (Instant::now(), Instant::now());
        loop {
            tokio::select! {
                packet = connection.next() => {
                    waits_since = Instant::now();
                    self.answered(packet?, &mut connection).await?;
                }
                () = sleep_until(next_at) => {
                    next_at += Duration::from_millis(rand::random_range(1..PAUSE_MAX_MS));
                    if self.in_flight.is_empty() {
                        waits_since = Instant::now();
                    }
                    ensure!(waits_since.elapsed() < ANSWER_LIMIT, "the node does not answer");
                    if self.in_flight.len() < WINDOW && self.client.all.are_publishing.get() {
                        self.last_number += 1;
                        self.in_flight.extend((self.qos > 0).then_some((self.last_number, false)));
                        connection.send(&self.packet(self.last_number, false)).await?;
                    }
                }
            }
        }
    }

    fn packet(&self, number: u32, is_resent: bool) -> Vec<u8> {
        let Self { client, index, qos, .. } = self;
        tracing::debug!(client = client.name, number, is_resent, "sent");
        client.all.history.borrow_mut().sent((*index, number), client.connections);
        let mut payload = Payload::Message((*index, number)).encode();
        payload.resize(if number.is_multiple_of(10) { LARGE_BYTES } else { 64 }, 0);
        let (first, topic) = (0x30 | u8::from(is_resent) << 3 | qos << 1, topic(*index));
        let id = (*qos > 0).then(|| packet_id(number));
        publish(Version::V5, first, topic.as_bytes(), id, &[EXPIRY], &payload)
    }

    async fn answered(
        &mut self,
        packet: Packet,
        connection: &mut Connection,
    ) -> anyhow::Result<()> {
        let Packet::Ack { kind, id, code, .. } = packet else { bail!("{packet:?}") };
        let (number, is_accepted) = (u32::from(id), code < 0x80);
        tracing::debug!(client = self.client.name, number, kind, code, "answered");
        self.in_flight.remove(&number);
        if is_accepted && kind != PUBCOMP {
            self.client.all.history.borrow_mut().acknowledged((self.index, number));
        }
        if is_accepted && kind == PUBREC {
            self.in_flight.insert(number, true);
            connection.acknowledge(PUBREL, id).await?;
        }
        Ok(())
    }
}
