//! Tests a three-node hub with many one-node sites. Each site joins with one command. Numbered
//! messages then flow in both directions during a network outage and a restart of the whole hub.

mod hub;
mod network;
mod plant;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::client::{Client, Connect};
use crate::harness::{Node, WAIT_TIMEOUT, eventually};
pub use hub::Hub;
use network::Network;
use plant::Plant;
pub use plant::serve_site;

const ROUND: Duration = Duration::from_secs(1);

/// The results of a run in which no message was lost or reordered.
#[derive(Debug)]
pub struct Outcome {
    pub messages: usize,
    pub repeats: usize,
    /// The time from the end of the outage until the last message arrived.
    pub caught_up: Duration,
    /// The time from restarting the hub's processes until it listed all sites as connected.
    pub back: Duration,
}

/// A test client on the hub or a site. It expects the messages that it receives to be numbered from
/// 0 and in order, and counts duplicates.
struct End {
    client: Client,
    next: usize,
    repeats: usize,
}

impl End {
    fn new(mut client: Client, filter: &str) -> Result<Self> {
        client.subscribe(filter, 1)?;
        Ok(Self { client, next: 0, repeats: 0 })
    }

    fn send(&mut self, topic: &str, number: usize) -> Result<()> {
        let code = self.client.publish(topic, number.to_string().as_bytes(), 1)?;
        ensure!(code < 0x80, "{topic}: refused with {code:#x}");
        Ok(())
    }

    fn receive(&mut self, count: usize) -> Result<()> {
        while self.next < count {
            let payload =
                self.client.payload().with_context(|| format!("message {} is lost", self.next))?;
            let number: usize = str::from_utf8(&payload)?.parse()?;
            ensure!(number <= self.next, "{number} arrived, and {} is missing", self.next);
            *if number == self.next { &mut self.next } else { &mut self.repeats } += 1;
        }
        Ok(())
    }
}

fn connect(node: &Node, client_id: &str) -> Result<Client> {
    Ok(Client::connect(node.mqtt_port(), &Connect::new(client_id).persistent())?.0)
}

struct Site {
    name: String,
    device: End,
    at_hub: End,
    _plant: Plant,
}

struct Fleet {
    hub: Hub,
    sites: Vec<Site>,
    rounds: usize,
}

impl Fleet {
    fn add(&mut self, number: u16, server: &str) -> Result<()> {
        let name = format!("plant-{number}");
        let terms = format!("--prefix {name}/ --from-site up --to-site down --server {server}");
        let token = self.hub.invite(&format!("{name} {terms}"))?;
        let (_plant, device) = Plant::start(number, &token)?;
        let device = End::new(device, "down")?;
        let node = &self.hub.cluster.nodes[usize::from(number) % 3];
        let route = format!("/routes?topic={name}/down");
        eventually(WAIT_TIMEOUT, || node.rest().get(&route)?.expect_text(200, &name))?;
        let at_hub = End::new(connect(node, &name)?, &format!("{name}/up"))?;
        self.sites.push(Site { name, device, at_hub, _plant });
        Ok(())
    }

    fn send_up(&mut self) -> Result<()> {
        self.sites.iter_mut().try_for_each(|site| site.device.send("up", self.rounds))
    }

    /// Sends one message from the hub to each site, which ends the round that [`Self::send_up`]
    /// began.
    fn send_down(&mut self) -> Result<()> {
        for site in &mut self.sites {
            site.at_hub.send(&format!("{}/down", site.name), self.rounds)?;
        }
        self.rounds += 1;
        Ok(())
    }

    fn load_for(&mut self, time: Duration) -> Result<()> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            let begun = Instant::now();
            self.send_up()?;
            self.send_down()?;
            std::thread::sleep(ROUND.saturating_sub(begun.elapsed()));
        }
        Ok(())
    }

    fn receive(&mut self) -> Result<()> {
        for Site { name, device, at_hub, .. } in &mut self.sites {
            device.receive(self.rounds).with_context(|| format!("to {name}"))?;
            at_hub.receive(self.rounds).with_context(|| format!("from {name}"))?;
        }
        Ok(())
    }

    fn restart_hub(&mut self) -> Result<Duration> {
        self.hub.cluster.nodes.iter_mut().for_each(Node::kill);
        self.send_up()?;
        let begun = Instant::now();
        self.hub.cluster.nodes.iter_mut().try_for_each(Node::spawn)?;
        self.hub.cluster.nodes.iter_mut().try_for_each(Node::wait_ready)?;
        eventually(WAIT_TIMEOUT, || {
            std::thread::sleep(ROUND / 5);
            let connected = self.hub.sites("connected")?.len();
            ensure!(connected == self.sites.len(), "only {connected} sites reconnected");
            Ok(())
        })?;
        let back = begun.elapsed();
        self.hub.cluster.wait_for_copies()?;
        for (site, node) in self.sites.iter_mut().zip(self.hub.cluster.nodes.iter().cycle()) {
            site.at_hub.client = eventually(WAIT_TIMEOUT, || connect(node, &site.name))?;
        }
        self.send_down()?;
        Ok(back)
    }
}

/// Runs the test. If [`crate::chaos::netns::enter`] was called, each site gets its own network
/// namespace.
///
/// # Errors
/// When a step fails or a message is lost. The error names the step or the message.
pub fn run(count: u16, cut: Duration, progress: &dyn Fn(&str)) -> Result<Outcome> {
    let (mut network, host) = Network::new()?;
    let mut fleet = Fleet { hub: Hub::start(3, host)?, sites: Vec::new(), rounds: 0 };
    let routes = fleet.hub.listeners().into_iter().map(|to| Ok(network.route_to(to)?.to_string()));
    let server = routes.collect::<Result<Vec<_>>>()?.join(",");
    (0..count).try_for_each(|number| fleet.add(number, &server))?;
    progress(&format!("{count} sites have accepted their invitations"));
    fleet.load_for(ROUND)?;
    fleet.receive()?;
    network.set_cut(true)?;
    fleet.load_for(cut)?;
    for end in fleet.sites.iter_mut().flat_map(|site| [&mut site.device, &mut site.at_hub]) {
        end.client.expect_silence().context("a message arrived during the outage")?;
    }
    progress(&format!(
        "the outage ends; the hub lists {} sites as connected",
        fleet.hub.sites("connected")?.len()
    ));
    network.set_cut(false)?;
    let healed = Instant::now();
    fleet.receive()?;
    let caught_up = healed.elapsed();
    progress("all messages have arrived; killing the hub");
    let back = fleet.restart_hub()?;
    fleet.receive()?;
    let repeats = fleet.sites.iter().map(|site| site.device.repeats + site.at_hub.repeats).sum();
    Ok(Outcome { messages: 2 * fleet.rounds * fleet.sites.len(), repeats, caught_up, back })
}
