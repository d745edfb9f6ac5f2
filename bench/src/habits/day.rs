//! `lday`: devices on three nodes, and their backend on a linked cluster of three.
//!
//! A device has TLS, a password, a persistent session and a retained will. It retains a reading at
//! QoS 0 every 30 s, and answers a QoS 1 command every 5 minutes. Every 10 minutes its connection
//! breaks, and it returns to the next node. The run plays these rates in real time.

use std::collections::HashSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::{Fleet, SETTLE, eventually};
use crate::process::Monitored as _;
use crate::report::Numbers;
use crate::scenario::Subscribing;
use crate::tls;
use crate::wire::{self, Packet, Version};

const READING_EVERY: Duration = Duration::from_secs(30);
const READINGS_PER_COMMAND: usize = 10;
const READINGS_PER_RECONNECT: usize = 20;
const DAY_S: f64 = 86_400.0;
/// The number of devices that connect, or store their first state, at a time.
const WINDOW: usize = 90;
const WARM_UP: Duration = Duration::from_secs(3);
/// How long messages may still arrive after the load has ended.
const DRAIN: Duration = Duration::from_secs(10);
const LIMIT: Duration = Duration::from_secs(600);
const READING: &[u8] = &[b'r'; 100];
const PASSWORD: &str = "secret";
/// The SHA-256 of "salt" and `PASSWORD`, and that salt.
const HASH_AND_SALT: &str = "bede90386d450cea8b77b822f8887065e4e5abf132c2f9dccfcc7fbd4cba5e35,salt";

pub(super) fn run(
    binary: &str,
    count: usize,
    version: Version,
    length: Duration,
) -> anyhow::Result<Numbers> {
    let names: Vec<_> = (0..count).map(|number| format!("device-{number}")).collect();
    let dir = tempfile::tempdir()?;
    let mut net = Net::with_tls(Some(tls::issue(dir.path())?))?;
    let (edge, cloud) = clusters(binary, dir.path(), &names)?;
    let (empty, cpu) = (edge.memory()?, edge.cpu()?);
    let mut day = Day::new(version, names, edge.mqtt_tls());
    day.arrive(&mut net, &edge, &cloud)?;
    let arrival = edge.cpu()?.saturating_sub(cpu);
    day.play(&mut net, WARM_UP)?;
    let (cpu, cloud_cpu, written) = (edge.cpu()?, cloud.cpu()?, edge.written()?);
    let (start, wills) = (Instant::now(), day.wills);
    day.play(&mut net, length)?;
    let (cpu, cloud_cpu) =
        (edge.cpu()?.saturating_sub(cpu), cloud.cpu()?.saturating_sub(cloud_cpu));
    let (devices, took) = (count as f64, start.elapsed().as_secs_f64());
    let daily = |amount: f64| amount / took * DAY_S / devices;
    let mut numbers = vec![
        ("CPU s per device and day", daily(cpu.as_secs_f64())),
        ("in the backend's cluster", daily(cloud_cpu.as_secs_f64())),
        ("cores", cpu.as_secs_f64() / took),
        ("MB written per device and day", daily((edge.written()? - written) as f64 / 1e6)),
        ("memory KB per device", edge.memory()?.saturating_sub(empty) as f64 / 1e3 / devices),
        ("arrival, CPU ms per device", arrival.as_secs_f64() * 1e3 / devices),
        ("wills", (day.wills - wills) as f64),
    ];
    let start = Instant::now();
    while (day.readings_missing > 0 || !day.commands.is_empty()) && start.elapsed() < DRAIN {
        net.tick(&mut day, Duration::from_millis(10))?;
    }
    numbers.push(("readings missing", day.readings_missing as f64));
    numbers.push(("commands unanswered", day.commands.len() as f64));
    Ok(numbers)
}

/// Starts and links the cluster of the devices and that of the backend. `dir` has the certificate.
fn clusters(
    binary: &str,
    dir: &std::path::Path,
    names: &[String],
) -> anyhow::Result<(Fleet, Fleet)> {
    let users = Vec::from_iter(names.iter().map(|name| format!("{name},{HASH_AND_SALT}\n")));
    std::fs::write(
        dir.join("users.csv"),
        format!("user_id,password_hash,salt\n{}", users.concat()),
    )?;
    let (dir, host) = (dir.display(), Ipv4Addr::LOCALHOST.into());
    let tls = format!(
        "listeners.ssl.default {{ bind = \"127.0.0.1:0\", ssl_options {{\n\
         certfile = \"{dir}/cert.pem\", keyfile = \"{dir}/key.pem\" }} }}\n"
    );
    let passwords = format!(
        "{tls}authentication = [{{ bootstrap_file = \"{dir}/users.csv\", bootstrap_type = hash\n\
         password_hash_algorithm {{ name = sha256, salt_position = prefix }} }}]\n"
    );
    let edge = Fleet::start_with(binary, "edge", 3, host, &passwords)?;
    let cloud = Fleet::start_with(binary, "cloud", 3, host, &tls)?;
    edge.link(cloud.name, &cloud.mqtt(), &["command/#"])?;
    cloud.link(edge.name, &edge.mqtt(), &["fleet/#"])?;
    edge.runs(cloud.name)?;
    cloud.runs(edge.name)?;
    Ok((edge, cloud))
}

fn connect_packet(version: Version, name: &str) -> Vec<u8> {
    let connect = version.connect(name).persistent().login(name, PASSWORD);
    connect.will(&format!("fleet/{name}/status"), b"offline", 1, true).encode()
}

/// The devices are the first connections, and the backend is the one after them.
struct Day {
    version: Version,
    names: Vec<String>,
    servers: Vec<SocketAddr>,
    /// For each device, the index of its server, and whether it waits for a CONNACK.
    places: Vec<(usize, bool)>,
    /// The number of devices that have sent their first state.
    announced: usize,
    unacknowledged: usize,
    last_id: u16,
    /// The number of readings that have been due, the time of the next, and when they end.
    step: usize,
    next_at: Instant,
    end: Instant,
    readings_missing: i64,
    /// The payloads of the commands without an answer.
    commands: HashSet<Vec<u8>>,
    wills: usize,
}

impl Day {
    fn new(version: Version, names: Vec<String>, servers: Vec<SocketAddr>) -> Self {
        let now = Instant::now();
        Self {
            version,
            places: (0..names.len()).map(|device| (device, false)).collect(),
            names,
            servers,
            announced: 0,
            unacknowledged: 0,
            last_id: 0,
            step: 0,
            next_at: now,
            end: now,
            readings_missing: 0,
            commands: HashSet::new(),
            wills: 0,
        }
    }

    /// The devices connect, subscribe and store their state. Then the backend subscribes.
    fn arrive(&mut self, net: &mut Net, edge: &Fleet, cloud: &Fleet) -> anyhow::Result<()> {
        let (version, count) = (self.version, self.names.len());
        net.connect_packet = Some(connect_packet);
        net.connect(&self.servers, version, &self.names, WINDOW, true)?;
        net.connect_packet = None;
        let filters = self.names.iter().map(|name| vec![format!("command/{name}")]).collect();
        net.run(&mut Subscribing::new(version, 0, filters, 1), LIMIT).context("subscribing")?;
        net.run(self, LIMIT).context("storing the first state")?;
        net.connect(&cloud.mqtt_tls(), version, &["backend".to_owned()], 1, true)?;
        net.run(&mut Subscribing::new(version, count, vec![vec!["fleet/#".into()]], 1), LIMIT)?;
        eventually(SETTLE, || {
            for (local, remote, routes) in [(cloud, edge, count as u64), (edge, cloud, 1)] {
                let known = local.link_metrics(remote.name)?["routers"].as_u64().unwrap_or(0);
                ensure!(known >= routes, "{} knows {known} of {routes} routes", local.name);
            }
            Ok(())
        })
    }

    fn play(&mut self, net: &mut Net, length: Duration) -> anyhow::Result<()> {
        self.next_at = Instant::now();
        self.end = self.next_at + length;
        net.run(self, length + LIMIT)
    }

    /// Publishes from connection `from`; `flags` are the QoS and the retain flag.
    fn publish(
        &mut self,
        net: &mut Outputs<'_>,
        from: usize,
        topic: &str,
        flags: (u8, bool),
        payload: &[u8],
    ) {
        self.last_id = self.last_id % u16::MAX + 1;
        wire::publish(net.out(from), self.version, topic, flags, self.last_id, payload);
    }

    fn topic(&self, device: usize, leaf: &str) -> String {
        format!("fleet/{}/{leaf}", self.names[device])
    }

    /// Plays the next reading, and the command and the reconnect that are due with it.
    fn advance(&mut self, net: &mut Outputs<'_>) {
        let (step, count) = (self.step, self.names.len());
        self.step += 1;
        self.next_at += READING_EVERY / count as u32;
        let device = step % count;
        if !self.places[device].1 {
            self.readings_missing += 1;
            self.publish(net, device, &self.topic(device, "state"), (0, true), READING);
        }
        if step.is_multiple_of(READINGS_PER_COMMAND) {
            let topic = format!("command/{}", self.names[step / READINGS_PER_COMMAND % count]);
            let payload = step.to_string().into_bytes();
            self.publish(net, count, &topic, (1, false), &payload);
            self.commands.insert(payload);
        }
        if step.is_multiple_of(READINGS_PER_RECONNECT) {
            let device = count - 1 - step / READINGS_PER_RECONNECT % count;
            let server = (self.places[device].0 + 1) % self.servers.len();
            self.places[device] = (server, true);
            net.redial(device, self.servers[server]);
            net.out(device).extend(connect_packet(self.version, &self.names[device]));
        }
    }
}

impl Scenario for Day {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        match packet {
            Packet::Connack { code: 0 } => {
                self.places[index].1 = false;
                self.publish(net, index, &self.topic(index, "status"), (1, true), b"online");
            }
            Packet::Ack { refused: false, .. } => {
                self.unacknowledged = self.unacknowledged.saturating_sub(1);
            }
            Packet::Publish { qos, id, payload } => {
                if index < self.names.len() {
                    self.publish(net, index, &self.topic(index, "answer"), (1, false), payload);
                } else {
                    self.readings_missing -= i64::from(payload == READING);
                    self.wills += usize::from(payload == b"offline");
                    self.commands.remove(payload);
                }
                if qos == 1 {
                    wire::ack(net.out(index), 4, id);
                }
            }
            other => bail!("unexpected packet {other:?} on connection {index}"),
        }
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, now: Instant) {
        while self.announced < self.names.len() && self.unacknowledged < WINDOW {
            let device = self.announced;
            self.publish(net, device, &self.topic(device, "state"), (0, true), &[b'i'; 100]);
            self.publish(net, device, &self.topic(device, "status"), (1, true), b"online");
            self.announced += 1;
            self.unacknowledged += 1;
        }
        while self.next_at <= now && self.next_at < self.end {
            self.advance(net);
        }
    }

    fn done(&self) -> bool {
        self.announced == self.names.len() && self.unacknowledged == 0 && Instant::now() >= self.end
    }
}
