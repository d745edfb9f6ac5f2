//! Retained settings that have no lasting subscriber. A visitor in the linked cluster subscribes now and
//! then, so its link must fetch them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use spanmq_test_client::{Packet, Version, publish, subscribe};
use tokio::time::{sleep, timeout};

use super::connection::{Client, Connection, PUBACK};
use crate::history::Payload;
use crate::plan::{Cluster, Link, LinkKind};

pub(crate) const FILTER: &str = "set/#";
const TOPICS: u32 = 5;
const PAUSE: Duration = Duration::from_millis(400);
const ANSWER_LIMIT: Duration = Duration::from_secs(4);

type Values = BTreeMap<String, Payload>;

#[derive(Default)]
pub(crate) struct Settings {
    is_in_use: bool,
    written: Values,
    /// Whether the last write is acknowledged.
    is_final: bool,
    /// What a visit has got that began after that.
    seen: Option<Values>,
}

impl Settings {
    pub(crate) fn wrong(&self) -> Option<String> {
        let Self { written, seen, .. } = self;
        (self.is_in_use && seen.as_ref() != Some(written))
            .then(|| format!("the settings are {written:?}, but their visitor has {seen:?}"))
    }
}

/// The clusters of the writer and of the visitor, if `link` fetches retained values.
pub(crate) fn clusters(link: Link) -> Option<(Cluster, Cluster)> {
    match link.kind {
        _ if link.syncs_retained => None,
        LinkKind::Cluster | LinkKind::Site => Some((Cluster::A, Cluster::B)),
        LinkKind::Mqtt | LinkKind::OnDemand => Some((Cluster::B, Cluster::A)),
        LinkKind::None | LinkKind::Regions | LinkKind::Emqx => None,
    }
}

fn note(values: &mut Values, topic: String, payload: Payload) {
    match payload {
        Payload::Empty => values.remove(&topic),
        value => values.insert(topic, value),
    };
}

pub(super) async fn write(mut client: Client) {
    let (all, mut connection) = (client.all.clone(), None);
    all.settings.borrow_mut().is_in_use = true;
    while !all.have_devices.get() {
        sleep(PAUSE).await;
    }
    for number in (0..).take_while(|_| all.are_publishing.get()) {
        let topic = format!("set/{}", rand::random_range(0..TOPICS));
        let payload =
            if rand::random_ratio(1, 4) { Payload::Empty } else { Payload::Value(number) };
        tracing::debug!(client = client.name, topic, ?payload, "writes a setting");
        loop {
            let mut open = match connection.take() {
                Some(open) => open,
                None => client.connect().await,
            };
            let is_stored = store(&mut open, &topic, payload).await.is_ok();
            sleep(PAUSE).await;
            if is_stored {
                connection = Some(open);
                break;
            }
        }
        note(&mut all.settings.borrow_mut().written, topic, payload);
    }
    all.settings.borrow_mut().is_final = true;
}

async fn store(connection: &mut Connection, topic: &str, payload: Payload) -> anyhow::Result<()> {
    connection
        .send(&publish(Version::V5, 0x33, topic.as_bytes(), Some(1), &[], &payload.encode()))
        .await?;
    match timeout(ANSWER_LIMIT, connection.next()).await?? {
        Packet::Ack { kind: PUBACK, code: ..0x80, .. } => Ok(()),
        other => bail!("{other:?}"),
    }
}

/// Visits briefly until the last write, and then stays.
pub(super) async fn visit(mut client: Client) {
    loop {
        sleep(PAUSE * rand::random_range(1..8)).await;
        let (connection, is_final) =
            (client.connect().await, client.all.settings.borrow().is_final);
        let stay =
            if is_final { Duration::from_secs(3_600) } else { PAUSE * rand::random_range(1..8) };
        if let Ok(Err(why)) = timeout(stay, read(&client, connection, is_final)).await {
            tracing::info!(client = client.name, %why, "disconnected");
        }
        client.all.settings.borrow_mut().seen = None;
    }
}

async fn read(client: &Client, mut connection: Connection, is_final: bool) -> anyhow::Result<()> {
    connection.send(&subscribe(Version::V5, 1, &[], &[(FILTER.as_bytes(), 0)])).await?;
    let mut seen = Values::new();
    loop {
        match connection.next().await? {
            Packet::SubAck { codes, .. } if codes == [0] => {}
            Packet::Publish { topic, payload, retain, .. } => {
                let payload = Payload::decode(&payload);
                tracing::debug!(client = client.name, topic, ?payload, retain, "gets a setting");
                note(&mut seen, topic, payload);
            }
            other => bail!("{other:?}"),
        }
        client.all.settings.borrow_mut().seen = is_final.then(|| seen.clone());
    }
}
