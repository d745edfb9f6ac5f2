//! A persistent client whose messages cross no link, so that a full link buffer must not affect it.

use std::time::Duration;

use spanmq_test_client::{Packet, Version, publish, subscribe};
use tokio::time::{sleep, timeout};

use super::connection::{Client, Connection, PUBACK};

const TOPIC: &[u8] = b"local/bystander";
const QUOTA_EXCEEDED: u8 = 0x97;
const PAUSE: Duration = Duration::from_millis(500);
const ANSWER_LIMIT: Duration = Duration::from_secs(4);

pub(super) async fn run(mut client: Client) {
    loop {
        let connection = client.connect().await;
        if let Err(why) = serve(&client, connection).await {
            tracing::info!(client = client.name, %why, "disconnected");
        }
    }
}

/// Publishes to its own session, one message at a time.
async fn serve(client: &Client, mut connection: Connection) -> anyhow::Result<()> {
    connection.send(&subscribe(Version::V5, 1, &[], &[(TOPIC, 1)])).await?;
    loop {
        connection.send(&publish(Version::V5, 0x32, TOPIC, Some(2), &[], b"local")).await?;
        let code = loop {
            match timeout(ANSWER_LIMIT, connection.next()).await?? {
                Packet::Ack { kind: PUBACK, code, .. } => break code,
                Packet::Publish { qos: 1, id, .. } => connection.acknowledge(PUBACK, id).await?,
                _ => {}
            }
        };
        if code == QUOTA_EXCEEDED {
            client.all.history.borrow_mut().bystander_refused();
        }
        sleep(PAUSE).await;
    }
}
