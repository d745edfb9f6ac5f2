//! Migrates clients under load from a real mosquitto to a cluster, with the commands in
//! `docs/moving.md`.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::{API_KEY, API_SECRET, Node, WAIT_TIMEOUT, binary, eventually};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::import::Etc;
use super::mosquitto::{configure, run};
use super::user;
use cluster_tests::harness::tools::Running;

const GROUPS: usize = 4;

/// Runs the first shell block in `docs/moving.md` that contains `part`.
fn guide(etc: &Etc, old: u16, new: Option<&Node>, part: &str) -> Result<()> {
    let blocks = include_str!("../../../../docs/moving.md").split("```sh\n").skip(1);
    let block =
        blocks.filter_map(|block| block.split("```").next()).find(|block| block.contains(part));
    let api = new.map(|node| node.addresses().api.to_string()).unwrap_or_default();
    let new = new.map_or(0, Node::mqtt_port);
    let script = format!(
        "OLD_HOST=127.0.0.1 OLD_PORT={old} NEW_HOST=127.0.0.1 NEW_PORT={new} MOVER_PASSWORD=secret PID_FILE=pid\n\
         export SPANMQ_API=http://{api} SPANMQ_API_KEY={API_KEY} SPANMQ_API_SECRET={API_SECRET}\n\
         spanmq() {{ {:?} \"$@\"; }}\n{}",
        binary()?.canonicalize()?,
        block.context("no such block")?
    );
    Running::start(Command::new("bash").args(["-euc", &script]).current_dir(etc.path("")))?
        .finish()
        .map(drop)
}

struct Device {
    login: Connect,
    filter: String,
    client: Client,
    received: Vec<Vec<u8>>,
}

impl Device {
    fn new(port: u16, login: Connect, filter: &str) -> Result<Self> {
        let mut client = Client::connect(port, &login)?.0;
        client.subscribe(filter, 1)?;
        Ok(Self { login, filter: filter.to_owned(), client, received: Vec::new() })
    }

    /// Reads and acknowledges messages until a ping is answered with no message before it.
    fn catch_up(&mut self) -> Result<()> {
        loop {
            let before = self.received.len();
            self.client.send_packet(0xC0, &[])?;
            while let Packet::Publish { id, payload, .. } =
                self.client.receive(WAIT_TIMEOUT)?.context("closed")?
            {
                self.client.ack(4, id)?;
                self.received.push(payload);
            }
            if self.received.len() == before {
                return Ok(());
            }
        }
    }

    fn wait_for(&mut self, count: usize) -> Result<()> {
        eventually(WAIT_TIMEOUT, || {
            self.catch_up()?;
            let got = self.received.iter().collect::<BTreeSet<_>>().len();
            ensure!(got == count, "{} has {got} of {count}", self.login.client_id);
            Ok(())
        })
    }
}

struct Fleet {
    devices: Vec<Device>,
    /// One subscriber per broker. They never switch brokers, so a duplicate that one of them
    /// receives indicates a message loop between the brokers.
    observers: Vec<Device>,
    rounds: usize,
}

impl Fleet {
    /// Each device publishes to a device in the next group. Devices in `offline` do not read.
    fn round(&mut self, offline: &std::ops::Range<usize>) -> Result<()> {
        let count = self.devices.len();
        for (number, device) in self.devices.iter_mut().enumerate() {
            let topic = format!("to/d{}", (number + count / GROUPS) % count);
            device.client.publish(&topic, format!("{number}/{}", self.rounds).as_bytes(), 1)?;
            if !offline.contains(&number) {
                device.catch_up()?;
            }
        }
        self.rounds += 1;
        self.observers.iter_mut().try_for_each(Device::catch_up)
    }

    /// Moves a group of devices to `ports`. One round of messages is published between their last
    /// read at one broker and their connection to the other.
    fn switch(&mut self, group: std::ops::Range<usize>, ports: &[u16]) -> Result<()> {
        self.devices[group.clone()].iter_mut().try_for_each(Device::catch_up)?;
        self.round(&group)?;
        for (device, port) in self.devices[group].iter_mut().zip(ports.iter().cycle()) {
            device.client = Device::new(*port, device.login.clone(), &device.filter)?.client;
        }
        Ok(())
    }
}

/// `SPANMQ_MOVING_CLIENTS` sets the number of clients (default 100).
#[test]
#[expect(clippy::print_stderr, reason = "the figures for the benchmarks page")]
fn a_fleet_migrates_from_mosquitto_and_back_without_loss_or_loops() -> Result<()> {
    let count = std::env::var("SPANMQ_MOVING_CLIENTS").map_or(Ok(100), |count| count.parse())?;
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files_max.min(65_536), files_max)?;
    let names: Vec<_> = (0..count).map(|number| format!("d{number}")).collect();
    let Some((etc, old)) = configure(&names, "pattern read to/%u\npattern write to/+")? else {
        return Ok(());
    };
    let _mosquitto = run(&etc, "mosquitto.conf", old)?;
    guide(&etc, old, None, "config import mosquitto.conf")?;
    let cluster = etc.start(3)?;
    let new: Vec<_> = cluster.nodes.iter().map(|node| node.mqtt_port()).collect();
    let step = |part| guide(&etc, old, cluster.nodes.first(), part);
    Client::connect(old, &user("mover", "secret"))?.0.publish_retained("state", b"kept", 1)?;
    step("link add")?;
    step("marker=")?;
    let device = |port, name: &str, filter: &str| {
        Device::new(port, user(name, "secret").persistent().v311(), filter)
    };
    let mut fleet = Fleet {
        devices: names
            .iter()
            .map(|name| device(old, name, &format!("to/{name}")))
            .collect::<Result<_>>()?,
        observers: vec![device(old, "mover", "to/#")?, device(new[2], "mover", "to/#")?],
        rounds: 0,
    };
    for group in (0..GROUPS).map(|group| group * count / GROUPS..(group + 1) * count / GROUPS) {
        let lines =
            names[group.clone()].iter().map(|name| format!("{name} {name} secret to/{name}\n"));
        std::fs::write(etc.path("group.txt"), lines.collect::<String>())?;
        std::thread::scope(|scope| {
            let operator = scope.spawn(|| step("group.txt").and_then(|()| step("marker=")));
            while !operator.is_finished() {
                fleet.round(&(0..0))?;
                std::thread::sleep(Duration::from_millis(500));
            }
            operator.join().unwrap()
        })?;
        fleet.switch(group, &new)?;
    }
    fleet.switch(0..count / GROUPS, &[old])?;
    fleet.round(&(0..0))?;
    let sent = fleet.rounds * count;
    fleet.devices.iter_mut().try_for_each(|device| device.wait_for(fleet.rounds))?;
    for observer in &mut fleet.observers {
        observer.wait_for(sent)?;
        assert_eq!(observer.received.len(), sent);
    }
    let received: usize = fleet.devices.iter().map(|device| device.received.len()).sum();
    eprintln!("{count} clients, {sent} messages, 0 lost, {} duplicates", received - sent);
    step("link rm")?;
    Device::new(new[1], Connect::new("late").login("mover", "secret"), "state")?.wait_for(1)
}
