//! Benchmarks links to HTTP and Kafka: first under a steady load at the target rate, then sending a
//! filled buffer as fast as possible.
//!
//! The HTTP receiver is nginx, which answers 204 to every request. Kafka is librdkafka's mock
//! cluster.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use serde_json::{Value, json};

use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::{Fleet, SETTLE, eventually};
use crate::process::Monitored as _;
use crate::report::Numbers;
use crate::wire::{self, Packet, Version};

/// The sink workloads and their target rates in messages per second.
const RATES: [(&str, usize); 3] = [("lhttp", 5_000), ("lhttpbatch", 20_000), ("lkafka", 100_000)];
const PUBLISHERS: usize = 100;
const TOPICS: usize = 1_000;
const UNACKNOWLEDGED_MAX: usize = 200;
const PAYLOAD_BYTES: usize = 200;
/// How many messages are buffered before the maximum speed is measured, expressed in seconds of
/// load at the target rate.
const BACKLOG_S: usize = 10;
const LINK: &str = "out";

pub(crate) fn rate(workload: &str) -> Option<usize> {
    RATES.iter().find(|(name, _)| *name == workload).map(|(_, rate)| *rate)
}

struct Receiver(Child);

impl Drop for Receiver {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn nginx(dir: &std::path::Path, batch_size: usize) -> anyhow::Result<(Receiver, Value)> {
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let config = format!(
        "daemon off; master_process off; pid pid; error_log error.log; events {{}}
         http {{ access_log off; client_body_temp_path t; server {{ listen {address}; return 204; }} }}"
    );
    std::fs::write(dir.join("conf"), config)?;
    let child = Command::new("nginx").args(["-e", "stderr", "-c", "conf", "-p"]).arg(dir).spawn();
    let link = json!({ "protocol": "http", "server": format!("http://{address}/"), "http": { "batch_size": batch_size } });
    Ok((Receiver(child.context("nginx is needed")?), link))
}

fn kafka() -> anyhow::Result<(Receiver, Value)> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../cluster-tests/clients/kafka_cluster.py");
    let mut command = Command::new("python3");
    command.arg(script).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut mock = Receiver(command.spawn()?);
    let servers = BufReader::new(mock.0.stdout.as_mut().context("it is piped")?).lines().next();
    let servers = servers.context("the Python packages of .ci/requirements.txt are needed")??;
    Ok((mock, json!({ "protocol": "kafka", "server": servers, "kafka": { "topic": LINK } })))
}

pub(crate) fn run(
    workload: &str,
    binary: &str,
    version: Version,
    length: Duration,
) -> anyhow::Result<Numbers> {
    let (dir, rate) = (tempfile::tempdir()?, rate(workload).context("no such workload")?);
    let (_receiver, mut link) = match workload {
        "lkafka" => kafka()?,
        _ => nginx(dir.path(), if workload == "lhttp" { 1 } else { 500 })?,
    };
    link["send"] = json!(["bench/#"]);
    let fleet = Fleet::start(binary, "bench-a", 1)?;
    fleet.link_with(LINK, &[], link)?;
    fleet.runs(LINK)?;
    let mut net = Net::new()?;
    net.connect(
        &fleet.mqtt(),
        version,
        &Vec::from_iter((0..PUBLISHERS).map(|it| format!("bench-{it}"))),
        PUBLISHERS,
        false,
    )?;
    net.tick_every(Duration::from_millis(1))?;
    let mut offer =
        |count, rate| net.run(&mut Load::new(version, count, rate), length + 5 * SETTLE);
    let delivered =
        || anyhow::Ok(fleet.link_metrics(LINK)?["forwarding"]["success"].as_f64().unwrap_or(0.0));
    offer(rate * 2, rate)?;
    let (start, cpu, memory, before) =
        (Instant::now(), fleet.cpu()?, fleet.memory()?, delivered()?);
    offer(rate * length.as_secs() as usize, rate)?;
    let (count, took, cpu) =
        (delivered()? - before, start.elapsed(), fleet.cpu()?.saturating_sub(cpu));
    let (memory_after, total) =
        (fleet.memory()?, rate * (2 + length.as_secs() as usize + BACKLOG_S));
    fleet.act_on_link(LINK, "pause")?;
    offer(rate * BACKLOG_S, rate * 100)?;
    let (start, before) = (Instant::now(), delivered()?);
    fleet.act_on_link(LINK, "resume")?;
    eventually(SETTLE, || {
        ensure!(
            delivered()? == total as f64,
            "not all of {total} were delivered: {}",
            fleet.link_metrics(LINK)?
        );
        Ok(())
    })?;
    Ok(vec![
        ("messages/s", count / took.as_secs_f64()),
        ("CPU µs each", cpu.as_secs_f64() * 1e6 / count),
        ("memory MB at first", memory as f64 / 1e6),
        ("memory MB at last", memory_after as f64 / 1e6),
        ("backlog messages/s", (total as f64 - before) / start.elapsed().as_secs_f64()),
    ])
}

/// Publishes `count` QoS 1 messages at `rate` per second. A publisher sends up to ten in a row,
/// each on a different topic.
struct Load {
    version: Version,
    count: usize,
    rate: usize,
    start: Instant,
    sent: usize,
    unacknowledged: [usize; PUBLISHERS],
    topics: Vec<String>,
}

impl Load {
    fn new(version: Version, count: usize, rate: usize) -> Self {
        let topics = (0..TOPICS).map(|number| format!("bench/{number}")).collect();
        Self {
            version,
            count,
            rate,
            topics,
            start: Instant::now(),
            sent: 0,
            unacknowledged: [0; PUBLISHERS],
        }
    }
}

impl Scenario for Load {
    fn on_packet(
        &mut self,
        _: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        let Packet::Ack { kind: 4, .. } = packet else { bail!("unexpected packet {packet:?}") };
        self.unacknowledged[index] -= 1;
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, now: Instant) {
        let due =
            (now.saturating_duration_since(self.start).as_secs_f64() * self.rate as f64) as usize;
        while self.sent < due.min(self.count) {
            let publisher = self.sent / 10 % PUBLISHERS;
            if self.unacknowledged[publisher] == UNACKNOWLEDGED_MAX {
                return;
            }
            let (topic, id) =
                (&self.topics[self.sent % TOPICS], (self.sent % usize::from(u16::MAX)) as u16 + 1);
            let payload = [b'x'; PAYLOAD_BYTES];
            wire::publish(net.out(publisher), self.version, topic, (1, false), id, &payload);
            self.sent += 1;
            self.unacknowledged[publisher] += 1;
        }
    }

    fn done(&self) -> bool {
        self.sent == self.count && self.unacknowledged == [0; PUBLISHERS]
    }
}
