//! A client with a persistent session that receives all messages, and often leaves for a while.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, bail};
use spanmq_test_client::{Packet, Version, subscribe};
use tokio::time::{sleep, timeout};

use super::connection::{Client, Connection, PUBACK, PUBCOMP, PUBREC, PUBREL};

const ONLINE_MAX_MS: u64 = 8_000;
const OFFLINE_MAX_MS: u64 = 6_000;

struct Subscriber {
    client: Client,
    /// The SUBSCRIBE, until it is acknowledged.
    subscribe: Option<Vec<u8>>,
    receiver: usize,
    /// The packet IDs of the QoS 2 messages whose PUBREL has not come.
    unreleased: BTreeSet<u16>,
}

pub(super) fn run(
    client: Client,
    filters: &[&str],
    qos: u8,
    receiver: usize,
) -> impl Future<Output = ()> + use<> {
    let filters = Vec::from_iter(filters.iter().map(|it| (it.as_bytes(), qos)));
    let subscribe = Some(subscribe(Version::V5, 1, &[], &filters));
    come_and_go(Subscriber { client, subscribe, receiver, unreleased: BTreeSet::new() })
}

async fn come_and_go(mut subscriber: Subscriber) {
    let up_to = |millis| Duration::from_millis(rand::random_range(0..millis));
    loop {
        let connection = subscriber.client.connect().await;
        let ended = timeout(up_to(ONLINE_MAX_MS), subscriber.serve(connection)).await;
        let Client { name, all, .. } = &subscriber.client;
        let why = ended.context("it leaves").and_then(|it| it).err().map(|it| it.to_string());
        tracing::info!(client = name, why, "disconnected");
        if all.are_publishing.get() && !all.are_draining.get() && rand::random() {
            sleep(up_to(OFFLINE_MAX_MS)).await;
        }
        if name == super::LEAVING_MEMBER && all.are_draining.get() {
            return;
        }
    }
}

impl Subscriber {
    async fn serve(&mut self, mut connection: Connection) -> anyhow::Result<()> {
        if let Some(subscribe) = &self.subscribe {
            connection.send(subscribe).await?;
        }
        loop {
            match connection.next().await? {
                Packet::SubAck { codes, .. } if codes.iter().all(|code| *code < 0x80) => {
                    self.subscribe = None;
                    self.client.all.subscribing.update(|count| count.map(|it| it - 1));
                }
                Packet::Publish { qos, id, topic, payload, dup, .. } => {
                    if !dup {
                        let history = &mut self.client.all.history.borrow_mut();
                        history.note_repeated_value(self.receiver, &topic, &payload);
                    }
                    self.received(qos, id, &topic, &payload);
                    if qos > 0 {
                        connection.acknowledge(if qos == 2 { PUBREC } else { PUBACK }, id).await?;
                    }
                }
                Packet::Ack { kind: PUBREL, id, .. } => {
                    self.unreleased.remove(&id);
                    connection.acknowledge(PUBCOMP, id).await?;
                }
                other => bail!("{other:?}"),
            }
        }
    }

    fn received(&mut self, qos: u8, id: u16, topic: &str, payload: &[u8]) {
        // An adopted session has forgotten which packet IDs are in use.
        let is_repeat = qos == 2 && !self.unreleased.insert(id) && self.client.has_copies;
        if !is_repeat {
            self.client.all.history.borrow_mut().received(self.receiver, topic, payload);
            self.client.all.trucks.borrow_mut().received(topic, payload);
        }
    }
}
