//! A scenario in which a session's queue fills up in an otherwise healthy cluster.

use anyhow::Context as _;

use super::{REST_LIMIT, SETTLE};
use crate::chaos::grid::Grid;
use crate::client::{Client, Connect};
use crate::harness::within;

/// A session's queue capacity in messages, in memory and in the store together.
pub(super) const CAPACITY: u32 = 40;

pub(super) fn a_queue_fills_up(grid: &Grid) -> anyhow::Result<()> {
    let abandoned = Connect::new("abandoned").persistent();
    let (mut client, _) = Client::connect(grid.mqtt_port(2), &abandoned)?;
    client.subscribe("#", 2)?;
    client.disconnect()?;
    let mut number = 0_u32;
    for place in 0..grid.places.len() {
        for (version, connect) in
            [("311", Connect::new("full-311").v311()), ("5", Connect::new("full-5"))]
        {
            let topic = format!("full/{place}/{version}");
            let mut here = Client::simple(grid.mqtt_port((place + 1) % 3), "here")?;
            here.subscribe(&topic, 2)?;
            let (mut publisher, _) = Client::connect(grid.mqtt_port(place), &connect)?;
            for _ in 0..CAPACITY {
                number += 1;
                let text = number.to_string();
                let qos = 1 + (number % 2) as u8;
                let code = publisher.publish(&topic, text.as_bytes(), qos).with_context(|| {
                    format!("{topic}: message {text} at QoS {qos} was not answered")
                })?;
                anyhow::ensure!(code == 0, "{topic}: message {text} was answered {code:#x}");
                let received = here.payload()?;
                let received = String::from_utf8_lossy(&received);
                anyhow::ensure!(received == text, "{topic}: received {received} instead of {text}");
            }
            here.expect_silence()?;
        }
    }
    let alarms = || grid.direct(0, REST_LIMIT).get("/alarms")?.expect(200);
    let has_alarm = |alarms: &serde_json::Value| alarms.to_string().contains("session_queue_full");
    within(SETTLE, || {
        let now = alarms()?;
        anyhow::ensure!(has_alarm(&now) && now.to_string().contains("abandoned"), "{now}");
        Ok(())
    })?;
    let (mut client, _) = Client::connect(grid.mqtt_port(2), &abandoned)?;
    for wanted in number - CAPACITY + 1..=number {
        let received = client.payload()?;
        anyhow::ensure!(
            received == wanted.to_string().as_bytes(),
            "expected the newest messages in order"
        );
    }
    within(SETTLE, || {
        let now = alarms()?;
        anyhow::ensure!(!has_alarm(&now), "the alarm is still active: {now}");
        Ok(())
    })?;
    client.disconnect()?;
    // Remove the abandoned session by connecting with its client ID and a clean start.
    Client::simple(grid.mqtt_port(2), "abandoned")?.disconnect()
}
