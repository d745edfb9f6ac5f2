//! A site with one link of any kind, and a remote that can be made to fail in the same ways for each.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cluster_tests::harness::kafka::Kafka;
use cluster_tests::harness::links::{ACL, link_body, routes_learnt};
use cluster_tests::harness::receiver::{Receiver, response};

use crate::*;

/// Every remote refuses a message of this size for good.
pub(super) const TOO_LARGE: usize = 300_000;
/// The number of messages that an offline session at a hub can queue.
const QUEUE: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Cluster,
    Mqtt,
    Http,
    Kafka,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mood {
    Healthy,
    /// A wrong setting makes the remote refuse every message for good.
    RefusesAll,
    /// The remote cannot take the topic `up/stuck` now.
    OneTopicWaits,
}

enum Remote {
    /// A SpanMQ cluster, and the messages that its subscribers have got.
    Hub(Cluster, Arc<Mutex<Vec<(String, String)>>>),
    Http(Receiver),
    Kafka(Kafka),
}

/// The site sends `up/ok` and `up/stuck`. The first word of a payload identifies its message.
pub(super) struct Linked {
    pub(super) site: Cluster,
    remote: Remote,
    mood: Mood,
}

fn first_word(payload: &str) -> String {
    payload.split(' ').next().unwrap_or_default().to_owned()
}

/// Notes the messages of a subscriber, until its connection ends.
fn note(mut reader: Client, heard: &Arc<Mutex<Vec<(String, String)>>>) {
    let heard = heard.clone();
    std::thread::spawn(move || {
        while let Ok(message) = next(&mut reader) {
            let word = first_word(&String::from_utf8_lossy(&message.payload));
            heard.lock().unwrap_or_else(PoisonError::into_inner).push((message.topic, word));
        }
    });
}

impl Linked {
    pub(super) fn start(kind: Kind) -> Result<Option<Self>> {
        let site = single("site")?;
        let (remote, mut link) = match kind {
            Kind::Cluster | Kind::Mqtt => Self::hub(kind, &site)?,
            Kind::Http => {
                let receiver = Receiver::start()?;
                let server = format!("http://{}/${{topic.2}}", receiver.address);
                (Remote::Http(receiver), json!({ "protocol": "http", "server": server }))
            }
            Kind::Kafka => {
                let Some(mut kafka) = Kafka::start(&[])? else { return Ok(None) };
                ["topic ok 8", "topic stuck 8"].iter().try_for_each(|it| kafka.command(it))?;
                let options = json!({ "topic": "${topic.2}", "max_record_bytes": "200KB", "compression": "lz4" });
                let link =
                    json!({ "protocol": "kafka", "server": kafka.servers, "kafka": options });
                (Remote::Kafka(kafka), link)
            }
        };
        // With one connection, a message that blocked it would hold back every other.
        let common = json!({ "name": HUB, "pool_size": (kind != Kind::Mqtt).then_some(1), "buffer": { "disk_max_bytes": "4MB" },
                             "send": (kind != Kind::Cluster).then_some(["up/#"]) });
        spanmq_link_protocol::config::merge(&mut link, &common);
        create_link(&site, &link)?;
        running(&site, HUB)?;
        if kind == Kind::Cluster {
            routes_learnt(&site.nodes[0], HUB, 2)?;
        }
        let mut linked = Self { site, remote, mood: Mood::RefusesAll };
        linked.set(Mood::Healthy)?;
        Ok(Some(linked))
    }

    fn hub(kind: Kind, site: &Cluster) -> Result<(Remote, Value)> {
        let config = format!(
            "mqtt {{ max_packet_size = 200KB, max_mqueue_len = {half} }}\n\
             limits {{ session_stored_messages = {half}, session_overflow = drop_newest }}",
            half = QUEUE / 2
        );
        let (hub, heard) = (Setup::default().config(&config).start(HUB, 1)?, Arc::default());
        note(listener(port(&hub), "up/ok")?, &heard);
        let mut holder = keeper(port(&hub))?;
        holder.subscribe("up/stuck", 1)?;
        holder.disconnect()?;
        let mut link = link_body("site", &hub, &[]);
        link["max_inflight"] = 8.into();
        match kind {
            Kind::Cluster => drop(create_link(&hub, &link_body(HUB, site, &["up/#"]))?),
            _ => link["protocol"] = "mqtt".into(),
        }
        Ok((Remote::Hub(hub, heard), link))
    }

    pub(super) fn set(&mut self, mood: Mood) -> Result<()> {
        let before = std::mem::replace(&mut self.mood, mood);
        match &mut self.remote {
            Remote::Hub(hub, heard) => {
                let deny = r##"{deny, {clientid, {re, "^clink-"}}, publish, ["up/#", "$LINK/cluster/msg/#"]}."##;
                let text =
                    if mood == Mood::RefusesAll { format!("{deny}\n{ACL}") } else { ACL.into() };
                hub.nodes[0]
                    .rest()
                    .put("/authorization/rules", &json!({ "text": text }))?
                    .expect(200)?;
                if mood == Mood::OneTopicWaits {
                    let mut filler = client(port(hub))?;
                    while filler.publish("up/stuck", b"filler", 1)? < 0x80 {}
                } else if before == Mood::OneTopicWaits {
                    note(keeper(port(hub))?, heard);
                }
            }
            Remote::Http(receiver) => receiver.answer(move |request| {
                response(match mood {
                    Mood::RefusesAll => "400 Bad Request",
                    Mood::OneTopicWaits if request.line.ends_with("/stuck") => "404 Not Found",
                    _ if request.body.len() >= TOO_LARGE => "413 Too Large",
                    _ => "200 OK",
                })
            }),
            Remote::Kafka(kafka) => {
                // The error codes are UNKNOWN_TOPIC_OR_PARTITION and INVALID_TIMESTAMP.
                kafka.command(&format!(
                    "topic-error stuck {}",
                    3 * u8::from(mood == Mood::OneTopicWaits)
                ))?;
                let count = if mood == Mood::RefusesAll { 2_000 } else { 0 };
                kafka.command(&format!("produce-errors{}", " 32".repeat(count)))?;
            }
        }
        Ok(())
    }

    /// The messages that the remote has accepted on `up/LEVEL`, in order.
    pub(super) fn arrived(&self, level: &str) -> Result<Vec<String>> {
        let payload = |it: Value| first_word(it["payload"].as_str().unwrap_or_default());
        Ok(match &self.remote {
            Remote::Hub(_, heard) => {
                let heard =
                    heard.lock().unwrap_or_else(PoisonError::into_inner).clone().into_iter();
                heard
                    .filter(|it| it.0.ends_with(level) && it.1 != "filler")
                    .map(|it| it.1)
                    .collect()
            }
            Remote::Http(receiver) => {
                let requests = receiver.requests().into_iter();
                let accepted = requests.filter(|it| it.is_accepted && it.line.ends_with(level));
                accepted.map(|it| payload(it.json())).collect()
            }
            Remote::Kafka(kafka) => kafka.records(level)?.into_iter().map(payload).collect(),
        })
    }

    /// Waits until exactly these messages have arrived on `up/LEVEL`, in this order.
    pub(super) fn expect(
        &self,
        level: &str,
        numbers: impl IntoIterator<Item = usize>,
    ) -> Result<()> {
        let expected = Vec::from_iter(numbers.into_iter().map(|it| it.to_string()));
        eventually(SETTLE + Duration::from_secs(10), || {
            let arrived = self.arrived(level)?;
            ensure!(arrived == expected, "{level}: {arrived:?}");
            Ok(())
        })
    }
}
