//! A device: it has a retained will, retains its status after each CONNACK, and reports retained values.
//!
//! It writes each value topic only a few times and then goes on to the next, so that no later write repairs
//! a wrong value before the run ends.

use std::time::Duration;

use anyhow::bail;
use spanmq_test_checks::state::Truth;
use spanmq_test_client::{Packet, Version, publish};
use tokio::time::{Instant, sleep, timeout};

use super::connection::{Client, Connection};
use crate::history::Payload;

const PAUSE_MAX_MS: u64 = 1_200;
const ANSWER_LIMIT: Duration = Duration::from_secs(4);
const WRITES_PER_TOPIC: u32 = 4;
/// A device crashes after one in this many writes, and starts again.
const CRASH_ODDS: u32 = 30;
/// The first device is switched off for good within this time, if the run lasts that long.
const LIFE_MAX_MS: u64 = 50_000;

pub(crate) fn status_topic(index: usize) -> String {
    format!("dev/{index}/status")
}

struct Device {
    client: Client,
    index: usize,
    /// Counts the publishes.
    number: u32,
    /// Counts the acknowledged values.
    values: u32,
    off_at: Option<Instant>,
}

pub(super) async fn run(client: Client, index: usize) {
    while !client.all.have_devices.get() {
        sleep(Duration::from_millis(100)).await;
    }
    let life = Duration::from_millis(rand::random_range(0..LIFE_MAX_MS));
    let off_at = (index == 0).then(|| Instant::now() + life);
    let mut device = Device { client, index, number: 0, values: 0, off_at };
    // The will of a CONNECT that gets no answer can be published too.
    for attempt in 1.. {
        let (topic, will) = (status_topic(index), Payload::Will(attempt).encode());
        let connecting = device.client.try_connect(|it| it.will(&topic, &will, 1, true));
        let Some(connection) = connecting.await else { continue };
        let Err(why) = device.serve(connection).await else {
            tracing::info!(client = device.client.name, attempt, "switched off");
            return device.client.all.history.borrow_mut().set_truth(&topic, Some(Truth::Offline));
        };
        tracing::info!(client = device.client.name, attempt, %why, "disconnected");
    }
}

impl Device {
    /// Works until the connection ends with an error, or the device is switched off.
    async fn serve(&mut self, mut connection: Connection) -> anyhow::Result<()> {
        let mut is_announced = false;
        loop {
            if !is_announced {
                is_announced =
                    self.write(&mut connection, &status_topic(self.index), false).await?;
            } else if self.client.all.are_publishing.get() {
                let (series, is_last) = (
                    self.values / WRITES_PER_TOPIC,
                    (self.values + 1).is_multiple_of(WRITES_PER_TOPIC),
                );
                let (topic, deletes) =
                    (format!("dev/{}/{series}", self.index), is_last && series % 3 == 1);
                self.values += u32::from(self.write(&mut connection, &topic, deletes).await?);
                if self.off_at.is_some_and(|at| at <= Instant::now()) {
                    return Ok(());
                }
                if rand::random_ratio(1, CRASH_ODDS) {
                    bail!("it crashes");
                }
            }
            let pause = Duration::from_millis(rand::random_range(1..PAUSE_MAX_MS));
            if let Ok(unexpected) = timeout(pause, connection.next()).await {
                bail!("{unexpected:?}");
            }
        }
    }

    /// Writes or deletes a retained value, and returns whether that was accepted.
    async fn write(
        &mut self,
        connection: &mut Connection,
        topic: &str,
        deletes: bool,
    ) -> anyhow::Result<bool> {
        self.number += 1;
        let (Client { name, all, .. }, number) = (&self.client, self.number);
        let mut payload = Payload::Value(number).encode();
        if deletes {
            payload.clear();
            all.history.borrow_mut().set_truth(topic, None);
        }
        tracing::debug!(client = name, topic, number, deletes, "writes");
        connection
            .send(&publish(Version::V5, 0x33, topic.as_bytes(), Some(1), &[], &payload))
            .await?;
        let answer = timeout(ANSWER_LIMIT, connection.next()).await??;
        let Packet::Ack { code, .. } = answer else { bail!("{answer:?}") };
        tracing::debug!(client = name, number, code, "answered");
        if code < 0x80 {
            let truth = if deletes { Truth::Deleted } else { Truth::AtLeast(number.into()) };
            all.history.borrow_mut().set_truth(topic, Some(truth));
        }
        Ok(code < 0x80)
    }
}
