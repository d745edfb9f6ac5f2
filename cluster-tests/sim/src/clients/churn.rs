//! A client whose subscriptions keep changing, so that the route tables of its cluster and of the remote do.

use std::time::Duration;

use anyhow::bail;
use spanmq_test_client::{Packet, Version, subscribe, unsubscribe};
use tokio::time::timeout;

use super::connection::{Client, Connection};

const FILTERS: u32 = 6;
const PAUSE: Duration = Duration::from_millis(700);
const ANSWER_LIMIT: Duration = Duration::from_secs(4);

pub(super) async fn run(mut client: Client) {
    loop {
        let connection = client.connect().await;
        if let Err(why) = serve(&client, connection).await {
            tracing::info!(client = client.name, %why, "disconnected");
        }
        client.all.routes.take();
    }
}

async fn serve(
    Client { all, name, .. }: &Client,
    mut connection: Connection,
) -> anyhow::Result<()> {
    loop {
        if all.are_publishing.get() || all.routes.borrow().is_empty() {
            let filter = format!("r/{}", rand::random_range(0..FILTERS));
            let is_held = all.routes.borrow_mut().remove(&filter);
            tracing::debug!(client = name, filter, subscribes = !is_held, "changes a subscription");
            let packet = match is_held {
                true => unsubscribe(Version::V5, 1, &[filter.as_bytes()]),
                false => subscribe(Version::V5, 1, &[], &[(filter.as_bytes(), 0)]),
            };
            connection.send(&packet).await?;
            match timeout(ANSWER_LIMIT, connection.next()).await?? {
                Packet::SubAck { codes, .. } if codes == [0] => {
                    all.routes.borrow_mut().insert(filter);
                }
                Packet::UnsubAck { codes, .. } if codes == [0] => {}
                other => bail!("{other:?}"),
            }
        }
        if let Ok(unexpected) = timeout(PAUSE, connection.next()).await {
            bail!("{unexpected:?}");
        }
    }
}
