//! Traffic classes under faults. Cluster `a` of three nodes sends to `b` over a 20 kB/s connection.
//!
//! In each round the connection is cut, a backlog of every class builds up on one node, and a fault
//! is injected. Then the connection is restored, new messages are published, and a second fault is
//! injected while the backlog drains. `check` allows exactly the loss and reordering that each
//! class's options permit.

mod check;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};

use super::plan::LinkKind;
use crate::client::{Client, Connect, Packet};
use crate::harness::links::{
    SETTLE, Setup, change_link, create_link, link_becomes, link_body, metrics_become, routes_learnt,
};
use crate::harness::{Cluster, Fault, FaultProxy, Node, eventually};
use check::{Class, Published, Receipt};

const TOPICS: usize = 5;
const PAYLOAD_BYTES: usize = 1_000;
/// For each class, the number of messages published during an outage and after it.
const COUNTS: [(Class, usize, usize); 6] = [
    (Class::Urgent, 10, 5),
    (Class::Aging, 10, 0),
    (Class::Latest, 30, 10),
    (Class::Plain, 20, 10),
    (Class::LiveFirst, 200, 10),
    (Class::Small, 60, 0),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hit {
    ResetLine,
    /// Kill the node that has buffered the link's messages with SIGKILL, and restart it.
    KillSender,
    KillLeader,
    /// Kill the node that has buffered the link's messages, and delete its data, without a restart.
    LoseSender,
}

struct Run {
    a: Cluster,
    b: Cluster,
    line: FaultProxy,
    published: Vec<Published>,
}

/// Performs one run and returns a one-line summary. The seed picks the link kind, nodes and faults.
///
/// # Errors
/// If a guarantee is violated.
pub fn run(seed: u64) -> Result<String> {
    let kind = [LinkKind::Cluster, LinkKind::Mqtt, LinkKind::Site][(seed % 3) as usize];
    let (mut run, mut random) = (Run::start(kind)?, StdRng::seed_from_u64(seed));
    let mut summary = format!("{kind:?}");
    for round in 0..2 {
        let mut draw = || {
            *[Hit::ResetLine, Hit::KillSender, Hit::KillLeader]
                .choose(&mut random)
                .unwrap_or(&Hit::ResetLine)
        };
        // Lose a node only in the last round, because the remaining two cannot tolerate another
        // failure.
        let hits = if round == 0 { [draw(), draw()] } else { [Hit::LoseSender, Hit::ResetLine] };
        summary += &format!(", {hits:?}");
        run.round(round, hits, &mut random).context(summary.clone())?;
    }
    let receipts = run.receipts()?;
    let broken = check::all(&run.published, &receipts, kind != LinkKind::Cluster);
    ensure!(broken.is_empty(), "{summary}: {}", broken[..broken.len().min(10)].join("; "));
    Ok(format!("{summary}: {} published, {} received", run.published.len(), receipts.len()))
}

fn settings() -> Value {
    let class = |class: Class, mut options: Value| {
        options["name"] = class.name().into();
        options["topics"] = json!([format!("c/{}/#", class.name())]);
        options["priority"] = class.priority().into();
        options
    };
    let classes = [
        class(Class::Urgent, json!({})),
        class(Class::Aging, json!({ "max_age": "1s" })),
        class(Class::Latest, json!({ "latest": true })),
        class(Class::LiveFirst, json!({ "live_first": true })),
        class(Class::Small, json!({ "buffer_share": "1%" })),
    ];
    json!({ "classes": classes, "pool_size": 8, "buffer": { "disk_max_bytes": "2MB" }, "resource_opts": {} })
}

fn reader(b: &Cluster) -> Result<Client> {
    Ok(Client::connect(b.nodes[0].mqtt_port(), &Connect::new("reader").persistent())?.0)
}

impl Run {
    fn start(kind: LinkKind) -> Result<Self> {
        let setup = Setup::default().config("cluster.lost_after = 3s");
        let (a, b) = (setup.start("a", 3)?, setup.start("b", 1)?);
        let line = FaultProxy::line(([127, 0, 0, 1], b.nodes[0].mqtt_port()).into())?;
        // Subscription options: QoS 1 and Retain As Published.
        reader(&b)?.subscribe_with(&[("c/#", 1 | 8)], &[])?;
        let server = line.address().to_string();
        let mut link =
            json!({ "name": "b", "server": server, "clientid": "clink-a-", "topics": [] });
        match kind {
            LinkKind::Cluster => {
                create_link(&a, &link)?;
                let mut back = link_body("b", &a, &["c/#"]);
                let all = a.nodes.iter().map(|node| format!("127.0.0.1:{}", node.mqtt_port()));
                back["server"] = Vec::from_iter(all).join(",").into();
                create_link(&b, &back)?;
                a.nodes.iter().try_for_each(|node| routes_learnt(node, "b", 1))?;
            }
            LinkKind::Mqtt => {
                (link["protocol"], link["send"]) = (json!("mqtt"), json!(["c/#"]));
                eventually(SETTLE, || create_link(&a, &link))?;
            }
            LinkKind::Site => {
                let terms = json!({
                    "name": "a", "server": server, "trust": "plaintext", "from_site": ["c/#"], "on_demand": true,
                });
                let issued =
                    eventually(SETTLE, || b.nodes[0].rest().post("/sites", &terms)?.expect(201))?;
                let token = json!({ "token": issued["token"] });
                eventually(SETTLE, || {
                    a.nodes[0].rest().post("/cluster/invitation", &token)?.expect(200)
                })?;
            }
        }
        eventually(SETTLE, || change_link(&a, "b", &settings()))?;
        let run = Self { a, b, line, published: Vec::new() };
        run.link_is(true)?;
        Ok(run)
    }

    fn alive(&self) -> impl Iterator<Item = &Node> {
        self.a.nodes.iter().filter(|node| node.pid().is_some())
    }

    /// Waits until the link is up (`is_up`) or down on every running node.
    fn link_is(&self, is_up: bool) -> Result<()> {
        link_becomes(&self.a, "b", |link| {
            let nodes = link["node_status"].as_array().into_iter().flatten();
            let up = nodes.filter(|node| node["status"] == "running").count();
            up == if is_up { self.alive().count() } else { 0 }
        })
        .map(drop)
    }

    /// Waits until the metrics of `class` satisfy `wanted`, and returns them.
    fn class_becomes(&self, class: Class, wanted: impl Fn(&Value) -> bool) -> Result<Value> {
        let of = |link: &Value| {
            let mut all = link["classes"].as_array().into_iter().flatten();
            all.find(|it| it["name"] == class.name()).cloned().unwrap_or_default()
        };
        let node = self.alive().next().context("no node is running")?;
        metrics_become(node, "b", |link| wanted(&of(link))).map(|link| of(&link))
    }

    fn round(&mut self, round: usize, hits: [Hit; 2], random: &mut StdRng) -> Result<()> {
        let mut sender = random.random_range(0..3);
        self.line.set(Fault::reset());
        self.link_is(false)?;
        self.publish(sender, round, false, random)?;
        self.hit(hits[0], sender)?;
        // Wait until the whole backlog is buffered. If the sending node was lost, that happens only
        // once another node has recovered its messages.
        for (class, count, _) in COUNTS.into_iter().filter(|it| it.0.is_lossless()) {
            self.class_becomes(class, |it| {
                it["buffer"]["messages"].as_u64() >= Some(count as u64)
            })?;
        }
        // Wait so that the messages of the `max_age` class expire, and those of the `live_first`
        // class become old enough for new messages to overtake them.
        std::thread::sleep(Duration::from_millis(1_500));
        self.line.set(Fault::bandwidth(20_000));
        self.link_is(true)?;
        self.class_becomes(Class::Urgent, |it| it["buffer"]["messages"] == 0)?;
        if hits[0] == Hit::LoseSender {
            sender = self.node_with_backlog()?;
        }
        let first_new = self.published.len();
        self.publish(sender, round, true, random)?;
        let waiting =
            self.class_becomes(Class::LiveFirst, |_| true)?["buffer"]["messages"].as_u64();
        self.published[first_new..]
            .iter_mut()
            .for_each(|it| it.waiting = waiting.unwrap_or(0) as usize);
        std::thread::sleep(Duration::from_millis(random.random_range(0..3_000)));
        self.hit(hits[1], sender)?;
        self.line.heal();
        self.link_is(true)?;
        let node = self.alive().next().context("no node is running")?;
        // Check twice that the buffer is empty: messages recovered from a lost node wait for space
        // in their class, and are retried four times a second.
        for _ in 0..2 {
            std::thread::sleep(Duration::from_millis(600));
            metrics_become(node, "b", |link| link["buffer"]["messages"] == 0)?;
        }
        Ok(())
    }

    fn node_with_backlog(&self) -> Result<usize> {
        let node = self.alive().next().context("no node is running")?;
        let report = node.rest().get("/cluster/links/b/metrics")?.expect(200)?;
        let rows = report["node_metrics"].as_array().into_iter().flatten();
        let fullest = rows.max_by_key(|row| row["metrics"]["buffer"]["messages"].as_u64());
        let name = fullest.and_then(|row| row["node"].as_str()).unwrap_or_default();
        self.a
            .nodes
            .iter()
            .position(|it| name.starts_with(&it.options.name))
            .context("no such node")
    }

    fn hit(&mut self, hit: Hit, sender: usize) -> Result<()> {
        let victim = if hit == Hit::KillLeader { self.a.leader()? } else { sender };
        let node = &mut self.a.nodes[victim];
        match hit {
            Hit::ResetLine => {
                self.line.set(Fault::reset());
                self.link_is(false)
            }
            Hit::KillSender | Hit::KillLeader => {
                node.kill();
                node.start()?;
                self.a.wait_for_copies()
            }
            Hit::LoseSender => {
                node.kill();
                Ok(std::fs::remove_dir_all(node.data_dir())?)
            }
        }
    }

    /// Publishes the messages of all classes in a random order, and waits for each PUBACK.
    fn publish(
        &mut self,
        node: usize,
        round: usize,
        is_new: bool,
        random: &mut StdRng,
    ) -> Result<()> {
        let repeated = |(class, old, new)| vec![class; if is_new { new } else { old }];
        let mut classes = COUNTS.map(repeated).concat();
        classes.shuffle(random);
        let port = self.a.nodes[node].mqtt_port();
        let mut client = eventually(SETTLE, || Client::simple(port, "publisher"))?;
        for class in classes {
            let (number, topic) = (self.published.len(), random.random_range(0..TOPICS));
            let mut payload = number.to_be_bytes().to_vec();
            payload.resize_with(PAYLOAD_BYTES, || random.random());
            let (name, retain) = (format!("c/{}/{topic}", class.name()), class == Class::LiveFirst);
            let id = client.send_publish(&name, &payload, 1, retain, &[])?;
            ensure!(client.finish_publish(id, 1)? < 0x80, "message {number} was refused");
            self.published.push(Published { class, topic, round, is_new, waiting: 0 });
        }
        Ok(())
    }

    fn receipts(&self) -> Result<Vec<Receipt>> {
        Client::simple(self.b.nodes[0].mqtt_port(), "")?.publish("c/end", b"", 1)?;
        let (mut reader, mut receipts) = (reader(&self.b)?, Vec::new());
        while let Packet::Publish { payload, retain, .. } = reader.message()?
            && let Some(number) = payload.first_chunk()
        {
            receipts.push(Receipt { number: usize::from_be_bytes(*number), retain });
        }
        Ok(receipts)
    }
}
