//! A site with one link of any kind, and a remote that can be made to fail in the same ways for each.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster_tests::client::Packet;
use cluster_tests::harness::kafka::Kafka;
use cluster_tests::harness::links::{ACL, link_body, routes_learnt};
use cluster_tests::harness::receiver::{Receiver, Request, response};
use spanmq_link_protocol::config::merge;

use super::line::with_small_window;
use crate::*;

/// Every remote refuses a message of this size for good.
pub(super) const TOO_LARGE: usize = 300_000;
/// The number of messages that an offline session at a hub can queue.
const QUEUE: usize = 40;
/// A slow reader handles 300 messages a second.
const READ_TIME: Duration = Duration::from_micros(3_333);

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
    /// The remote asks the link to send `up/stuck` again later.
    Busy,
    /// The remote reads 300 messages a second.
    Slow,
}

/// How a test sets up the link and its remote.
#[derive(Default)]
pub(super) struct Rig {
    /// Settings for every kind of link.
    link: Option<Value>,
    /// One connection, a small buffer, and short queues at a hub.
    is_narrow: bool,
    is_impatient: bool,
    is_batched: bool,
    /// Whether a hub announces a small Receive Maximum, for which a cluster link grows its pool.
    is_distant: bool,
}

impl Rig {
    pub(super) fn with(link: Value) -> Self {
        Self { link: Some(link), ..Self::default() }
    }

    pub(super) fn narrow() -> Self {
        Self { is_narrow: true, ..Self::with(json!({ "buffer": { "disk_max_bytes": "4MB" } })) }
    }

    pub(super) fn impatient() -> Self {
        Self { is_impatient: true, ..Self::default() }
    }

    pub(super) fn distant() -> Self {
        Self { is_distant: true, ..Self::default() }
    }

    pub(super) fn batched(self) -> Self {
        Self { is_batched: true, ..self }
    }
}

/// The messages that a hub's subscribers have got.
#[derive(Default)]
pub(super) struct Heard {
    messages: Vec<(String, String)>,
    is_slow: bool,
}

pub(super) enum Remote {
    Hub(Cluster, Arc<Mutex<Heard>>),
    Http(Receiver),
    Kafka(Kafka),
}

/// The site sends `up/ok` and `up/stuck`. The first word of a payload identifies its message.
pub(super) struct Linked {
    pub(super) site: Cluster,
    pub(super) remote: Remote,
    /// The line to the remote. Kafka's mock cluster has its own.
    pub(super) proxy: Option<FaultProxy>,
    kind: Kind,
    mood: Mood,
}

fn first_word(payload: &str) -> String {
    payload.split(' ').next().unwrap_or_default().to_owned()
}

fn lock(heard: &Mutex<Heard>) -> MutexGuard<'_, Heard> {
    heard.lock().unwrap_or_else(PoisonError::into_inner)
}

fn messages_of(request: &Request) -> Vec<Value> {
    match request.json() {
        Value::Array(all) => all,
        single => vec![single],
    }
}

/// Notes the messages of a subscriber, until its connection ends. The pace of a slow one follows the
/// clock, so a busy machine does not lower it.
fn note(mut reader: Client, heard: &Arc<Mutex<Heard>>) {
    let (heard, mut next_at) = (heard.clone(), None);
    std::thread::spawn(move || {
        while let Ok(packet) = reader.receive(SETTLE) {
            let Some(Packet::Publish { topic, payload, id, qos, .. }) = packet else { continue };
            if qos > 0 && reader.send_packet(0x40, &id.to_be_bytes()).is_err() {
                return;
            }
            lock(&heard).messages.push((topic, first_word(&String::from_utf8_lossy(&payload))));
            if lock(&heard).is_slow {
                let at = next_at.insert(next_at.unwrap_or_else(Instant::now) + READ_TIME);
                std::thread::sleep(at.saturating_duration_since(Instant::now()));
            }
        }
    });
}

impl Linked {
    pub(super) fn start(kind: Kind, rig: Rig) -> Result<Option<Self>> {
        let site = single("site")?;
        let timeout = rig.is_impatient.then_some("4s");
        let (remote, proxy, mut link) = match kind {
            Kind::Cluster | Kind::Mqtt => Self::hub(kind, &rig, &site)?,
            Kind::Http => {
                let receiver = Receiver::start()?;
                let proxy = FaultProxy::line(receiver.address)?;
                let (path, size) = if rig.is_batched { ("", 50) } else { ("${topic.2}", 1) };
                let link = json!({ "protocol": "http", "server": format!("http://{}/{path}", proxy.address()),
                                   "http": { "batch_size": size, "timeout": timeout } });
                (Remote::Http(receiver), Some(proxy), link)
            }
            Kind::Kafka => {
                let options: &[_] = if rig.is_narrow { &[] } else { &["--small-buffers"] };
                let Some(mut kafka) = Kafka::start(options)? else { return Ok(None) };
                ["topic ok 8", "topic stuck 8"].iter().try_for_each(|it| kafka.command(it))?;
                let options = json!({ "topic": "${topic.2}", "max_record_bytes": "200KB", "compression": "lz4", "timeout": timeout });
                let link =
                    json!({ "protocol": "kafka", "server": kafka.servers, "kafka": options });
                (Remote::Kafka(kafka), None, link)
            }
        };
        // With one connection, a message that blocked it would hold back every other.
        let common = json!({ "name": HUB, "pool_size": (rig.is_narrow && kind != Kind::Mqtt).then_some(1),
                             "send": (kind != Kind::Cluster).then_some(["up/#"]) });
        let mut body = json!({});
        [link.take(), common].iter().chain(&rig.link).for_each(|it| merge(&mut body, it));
        create_link(&site, &body)?;
        running(&site, HUB)?;
        if kind == Kind::Cluster {
            routes_learnt(&site.nodes[0], HUB, 2)?;
        }
        let mut linked = Self { site, remote, proxy, kind, mood: Mood::RefusesAll };
        linked.set(Mood::Healthy)?;
        Ok(Some(linked))
    }

    fn hub(kind: Kind, rig: &Rig, site: &Cluster) -> Result<(Remote, Option<FaultProxy>, Value)> {
        let config = format!(
            "mqtt {{ max_packet_size = 200KB, max_mqueue_len = {half} }}\n\
             limits {{ session_stored_messages = {half}, session_overflow = drop_newest }}",
            half = QUEUE / 2
        );
        let setup = Setup::default().config(if rig.is_narrow { &config } else { "" });
        let (hub, heard) = (setup.start(HUB, 1)?, Arc::default());
        note(listener(port(&hub), "up/ok/#")?, &heard);
        let mut holder = keeper(port(&hub))?;
        holder.subscribe("up/stuck", 1)?;
        holder.disconnect()?;
        let direct = SocketAddr::from(([127, 0, 0, 1], port(&hub)));
        let proxy =
            FaultProxy::line(if rig.is_distant { with_small_window(direct)? } else { direct })?;
        let mut link = link_body("site", &hub, &[]);
        link["server"] = proxy.address().to_string().into();
        link["max_inflight"] = json!(rig.is_narrow.then_some(8));
        if kind == Kind::Cluster {
            create_link(&hub, &link_body(HUB, site, &["up/#"]))?;
        } else {
            let options = json!({ "keepalive": rig.is_impatient.then_some("4s") });
            merge(&mut link, &json!({ "protocol": "mqtt", "mqtt": options }));
        }
        Ok((Remote::Hub(hub, heard), Some(proxy), link))
    }

    /// `more` for a cluster link, which is the only kind that grows its pool.
    pub(super) fn if_pool_adapts(&self, more: usize, otherwise: usize) -> usize {
        if self.kind == Kind::Cluster { more } else { otherwise }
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
                let is_full = |mood| matches!(mood, Mood::OneTopicWaits | Mood::Busy);
                lock(heard).is_slow = mood == Mood::Slow;
                if is_full(mood) {
                    let mut filler = client(port(hub))?;
                    while filler.publish("up/stuck", b"filler", 1)? < 0x80 {}
                } else if is_full(before) {
                    note(keeper(port(hub))?, heard);
                }
            }
            Remote::Http(receiver) => receiver.answer(move |request| {
                if mood == Mood::Slow {
                    std::thread::sleep(READ_TIME * messages_of(request).len() as u32);
                }
                response(match mood {
                    Mood::Busy => "429 Later",
                    Mood::RefusesAll => "400 Bad Request",
                    Mood::OneTopicWaits if request.line.ends_with("/stuck") => "404 Not Found",
                    _ if request.body.len() >= TOO_LARGE => "413 Too Large",
                    _ => "200 OK",
                })
            }),
            Remote::Kafka(kafka) => {
                // The error codes are UNKNOWN_TOPIC_OR_PARTITION, INVALID_TIMESTAMP and NOT_ENOUGH_REPLICAS.
                kafka.command(&format!(
                    "topic-error stuck {}",
                    3 * u8::from(mood == Mood::OneTopicWaits)
                ))?;
                let errors = match mood {
                    Mood::RefusesAll => " 32",
                    Mood::Busy => " 19",
                    _ => "",
                };
                kafka.command(&format!("produce-errors{}", errors.repeat(2_000)))?;
                kafka.command(if mood == Mood::Slow { "rate 30000" } else { "rate 0" })?;
            }
        }
        Ok(())
    }

    /// The messages that the remote has accepted on `up/LEVEL`, in order.
    pub(super) fn arrived(&self, level: &str) -> Result<Vec<String>> {
        let payload = |it: Value| first_word(it["payload"].as_str().unwrap_or_default());
        let is_on_level = |topic: &str| topic.split('/').nth(1) == Some(level);
        Ok(match &self.remote {
            Remote::Hub(_, heard) => {
                let heard = lock(heard).messages.clone().into_iter();
                heard.filter(|it| is_on_level(&it.0) && it.1 != "filler").map(|it| it.1).collect()
            }
            Remote::Http(receiver) => {
                let accepted = receiver.requests().into_iter().filter(|it| it.is_accepted);
                let messages = accepted.flat_map(|it| messages_of(&it));
                messages
                    .filter(|it| it["topic"].as_str().is_some_and(is_on_level))
                    .map(payload)
                    .collect()
            }
            Remote::Kafka(kafka) => kafka.records(level)?.into_iter().map(payload).collect(),
        })
    }

    /// Waits until exactly these messages have arrived on `up/LEVEL`, in this order.
    pub(super) fn expect(&self, level: &str, numbers: Range<usize>) -> Result<()> {
        self.expect_after(level, numbers, |_| ())
    }

    pub(super) fn expect_in_any_order(&self, level: &str, numbers: Range<usize>) -> Result<()> {
        self.expect_after(level, numbers, |all| all.sort_by_key(|it| it.parse::<usize>().ok()))
    }

    fn expect_after(
        &self,
        level: &str,
        numbers: Range<usize>,
        arrange: impl Fn(&mut [String]),
    ) -> Result<()> {
        let expected = Vec::from_iter(numbers.map(|it| it.to_string()));
        eventually(SETTLE + Duration::from_secs(10), || {
            let mut arrived = self.arrived(level)?;
            arrange(&mut arrived);
            ensure!(arrived == expected, "{level}: {arrived:?}");
            Ok(())
        })
    }
}
