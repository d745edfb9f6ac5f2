//! A fleet with passwords and retained wills moves between two clusters of three nodes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::{Client, Connect, Packet, Version};
use cluster_tests::harness::links::{link_becomes, routes_learnt};
use cluster_tests::harness::users::{self, PASSWORD};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::pair::{APP, Pair, setup};
use super::{SESSION_TAKEN_OVER, both_keys, login};

const DEVICES: usize = 1_000;
/// The number of devices that connect at the same time.
const BATCH: usize = 100;
const STATUS_FILTER: &str = "fleet/+/status";
const OFFLINE: &str = "offline";

fn name(number: usize) -> String {
    format!("truck-{number}")
}

fn topic(number: usize) -> String {
    format!("fleet/{number}/status")
}

/// Half of the devices have persistent sessions, and one in seven speaks MQTT 3.1.1.
fn device(number: usize) -> Connect {
    let mut connect = login(&name(number)).will(&topic(number), OFFLINE.as_bytes(), 1, true);
    if number.is_multiple_of(7) {
        connect = connect.v311();
    }
    if number.is_multiple_of(2) { connect.persistent() } else { connect }
}

/// Whether the old connection of this device breaks during a move. The others stay open.
fn breaks(number: usize) -> bool {
    number.is_multiple_of(5)
}

/// The connections of the devices to one region, by their number.
struct Fleet(BTreeMap<usize, Client>);

impl Fleet {
    /// Connects all devices to `cluster`. Each retains `status` after its CONNACK.
    fn connect(cluster: &Cluster, status: &str) -> Result<Self> {
        let mut all = BTreeMap::new();
        for numbers in Vec::from_iter(0..DEVICES).chunks(BATCH) {
            let mut batch = Vec::new();
            for &number in numbers {
                let (node, connect) = (&cluster.nodes[number % 3], device(number));
                let mut client = Client::open(node.mqtt_port(), connect.version)?;
                client.send_connect(&connect)?;
                batch.push((number, client));
            }
            for (number, client) in &mut batch {
                let code = client.read_connack().with_context(|| name(*number))?.code;
                ensure!(code == 0, "{} was refused with {code:#04x}", name(*number));
                // The flags are QoS 1 and retain.
                client.publish_raw(0b011, &topic(*number), 1, status.as_bytes())?;
            }
            for (number, client) in &mut batch {
                let code = client.read_ack(4).with_context(|| name(*number))?.code;
                ensure!(code < 0x80, "the status of {} got {code:#04x}", name(*number));
            }
            all.extend(batch);
        }
        Ok(Self(all))
    }

    /// Closes the sockets of the devices that `breaks` selects, without a DISCONNECT.
    fn break_some(&mut self) {
        self.0.retain(|number, _| !breaks(*number));
    }

    fn expect_taken_over(self) -> Result<()> {
        for (number, mut client) in self.0 {
            let code = client.read_until_closed().with_context(|| name(number))?;
            let wanted = (client.version() == Version::V5).then_some(SESSION_TAKEN_OVER);
            ensure!(code == wanted, "{} was closed with {code:02x?}", name(number));
        }
        Ok(())
    }

    fn expect_open(&mut self) -> Result<()> {
        self.0
            .iter_mut()
            .try_for_each(|(at, client)| client.expect_idle().with_context(|| name(*at)))
    }
}

/// A subscriber of all statuses, with a persistent session.
struct Watcher {
    client: Client,
    /// The last payload of each topic.
    last: BTreeMap<String, String>,
    /// The topics on which a will has arrived.
    wills: BTreeSet<String>,
}

impl Watcher {
    fn start(cluster: &Cluster) -> Result<Self> {
        let (mut client, _) = Self::connect(cluster)?;
        client.subscribe(STATUS_FILTER, 1)?;
        Ok(Self { client, last: BTreeMap::new(), wills: BTreeSet::new() })
    }

    fn connect(cluster: &Cluster) -> Result<(Client, bool)> {
        let connect = Connect::new("watcher").login(APP, PASSWORD).persistent();
        Client::connect(cluster.nodes[0].mqtt_port(), &connect)
    }

    /// Reads until the last message of each device is the one that `wanted` gives for its number.
    fn sees<'a>(&mut self, wanted: impl Fn(usize) -> Option<&'a str>) -> Result<()> {
        let wanted =
            BTreeMap::from_iter((0..DEVICES).filter_map(|it| Some((topic(it), wanted(it)?))));
        let mut wrong = BTreeSet::from_iter(wanted.keys().cloned());
        wrong.retain(|it| self.last.get(it).is_none_or(|last| last != wanted[it]));
        // Read on until a PINGRESP finds nothing wrong, because a will may follow the right value.
        self.client.send_packet(0xc0, &[])?;
        let mut is_answered = false;
        while !is_answered || !wrong.is_empty() {
            let packet = self.client.receive(WAIT_TIMEOUT).and_then(|it| it.context("closed"));
            let packet = packet.with_context(|| {
                let some = Vec::from_iter(wrong.iter().take(8).map(|it| (it, self.last.get(it))));
                format!("the subscriber has {} wrong statuses, such as {some:?}", wrong.len())
            })?;
            let Packet::Publish { topic, payload, id, .. } = packet else {
                is_answered = true;
                continue;
            };
            self.client.ack(4, id)?;
            let payload = String::from_utf8(payload)?;
            match wanted.get(&topic) {
                Some(it) if *it != payload => wrong.insert(topic.clone()),
                _ => wrong.remove(&topic),
            };
            self.wills.extend((payload == OFFLINE).then(|| topic.clone()));
            self.last.insert(topic, payload);
        }
        Ok(())
    }
}

/// Checks the retained statuses that a new subscriber of `node` gets.
fn stores<'a>(node: &Node, wanted: impl Fn(usize) -> &'a str) -> Result<()> {
    let connect = Connect::new("reader").login(APP, PASSWORD);
    let (mut reader, _) = Client::connect(node.mqtt_port(), &connect)?;
    reader.subscribe(STATUS_FILTER, 0)?;
    let mut stored = BTreeMap::new();
    while stored.len() < DEVICES {
        let message = reader.received().with_context(|| format!("{} statuses", stored.len()))?;
        stored.insert(message.topic, String::from_utf8(message.payload)?);
    }
    let wrong = Vec::from_iter((0..DEVICES).filter(|it| stored[&topic(*it)] != wanted(*it)));
    let some = Vec::from_iter(wrong.iter().take(8).map(|it| (it, &stored[&topic(*it)])));
    ensure!(wrong.is_empty(), "{} wrong statuses are stored, such as {some:?}", wrong.len());
    Ok(())
}

fn has_connected(cluster: &Cluster, wanted: usize) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let path = "/clients?conn_state=connected&like_clientid=truck-&limit=1000";
        let page = cluster.nodes[1].rest().get(path)?.expect(200)?;
        let count = page["data"].as_array().context("no list")?.len();
        ensure!(count == wanted, "{count} devices are connected to {}", cluster.name);
        Ok(())
    })
}

struct Regions {
    pair: Pair,
    /// The subscribers in `us` and in `eu`.
    watchers: [Watcher; 2],
}

impl Regions {
    /// Starts both regions. Only `us` is given the users.
    fn start() -> Result<Self> {
        let pair = Pair::of_size(3, &setup()?, &both_keys())?;
        let names = Vec::from_iter((0..DEVICES).map(name).chain([APP.to_owned()]));
        users::import(&pair.us.nodes[0].rest(), &names)?;
        link_becomes(&pair.eu, "us", |it| it["region_status"]["logins"]["copies"] == names.len())?;
        for node in &pair.eu.nodes {
            for name in &names[DEVICES - 1..] {
                let path = format!("{}/{name}", users::USERS);
                eventually(WAIT_TIMEOUT, || node.rest().get(&path)?.expect(200))?;
            }
        }
        let watchers = [Watcher::start(&pair.us)?, Watcher::start(&pair.eu)?];
        for (cluster, link) in pair.halves() {
            // One route is the subscriber's, and one that of retained sync.
            cluster.nodes.iter().try_for_each(|node| routes_learnt(node, link, 2))?;
        }
        Ok(Self { pair, watchers })
    }

    /// Checks the status of each device in both regions: at the subscriber, and in every node's store.
    fn show<'a>(&mut self, wanted: impl Fn(usize) -> &'a str) -> Result<()> {
        self.pair.settle()?;
        for (watcher, (cluster, _)) in self.watchers.iter_mut().zip(self.pair.halves()) {
            let place = || format!("in {}", cluster.name);
            watcher.sees(|it| Some(wanted(it))).with_context(place)?;
            for node in &cluster.nodes {
                eventually(WAIT_TIMEOUT, || stores(node, &wanted)).with_context(place)?;
            }
        }
        Ok(())
    }

    /// Checks that each device has only its connection of `fleet`, and has `status` in both regions.
    fn hold(&mut self, fleet: &mut Fleet, region: &str, status: &str) -> Result<()> {
        for (cluster, _) in self.pair.halves() {
            has_connected(cluster, if cluster.name == region { DEVICES } else { 0 })?;
        }
        self.show(|_| status)?;
        fleet.expect_open()
    }

    fn move_over_a_healthy_link(&mut self, mut old: Fleet) -> Result<Fleet> {
        old.break_some();
        let mut new = Fleet::connect(&self.pair.eu, "online 2")?;
        old.expect_taken_over()?;
        self.hold(&mut new, "eu", "online 2")?;
        let allowed = BTreeSet::from_iter((0..DEVICES).filter(|it| breaks(*it)).map(topic));
        for watcher in &self.watchers {
            let false_wills = Vec::from_iter(watcher.wills.difference(&allowed));
            ensure!(false_wills.is_empty(), "wills of open connections: {false_wills:?}");
        }
        Ok(new)
    }

    /// The old region notices the broken connections only after their devices have reported from the
    /// new one, and publishes their wills.
    fn move_during_a_cut(&mut self, mut old: Fleet) -> Result<Fleet> {
        self.pair.cut()?;
        let mut new = Fleet::connect(&self.pair.us, "online 3")?;
        old.break_some();
        self.watchers[1].sees(|it| breaks(it).then_some(OFFLINE)).context("the late wills")?;
        self.pair.heal()?;
        old.expect_taken_over()?;
        self.hold(&mut new, "us", "online 3")?;
        Ok(new)
    }

    /// The region that dies is also the source of the logins.
    fn move_from_a_dead_region(&mut self, old: Fleet) -> Result<Fleet> {
        self.pair.us.nodes.iter_mut().for_each(Node::kill);
        drop(old);
        let mut new = Fleet::connect(&self.pair.eu, "online 4")?;
        self.watchers[1].sees(|_| Some("online 4"))?;
        self.pair.us.nodes.iter_mut().try_for_each(Node::spawn)?;
        self.pair.us.nodes.iter_mut().try_for_each(Node::wait_ready)?;
        self.pair.us.wait_for_copies()?;
        let (client, has_session) = eventually(WAIT_TIMEOUT, || Watcher::connect(&self.pair.us))?;
        ensure!(has_session, "the subscriber has lost its session");
        self.watchers[0].client = client;
        self.hold(&mut new, "eu", "online 4")?;
        Ok(new)
    }
}

#[test]
fn thousand_devices_change_region_with_a_healthy_link_a_cut_and_a_dead_region() -> Result<()> {
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files_max.min(65_536), files_max)?;
    let mut regions = Regions::start()?;
    let fleet = Fleet::connect(&regions.pair.us, "online 1")?;
    regions.show(|_| "online 1").context("before the first move")?;
    let fleet = regions.move_over_a_healthy_link(fleet).context("with a healthy link")?;
    let fleet = regions.move_during_a_cut(fleet).context("with a cut link")?;
    let mut fleet = regions.move_from_a_dead_region(fleet).context("with a dead region")?;

    fleet.break_some();
    let status = |it| if breaks(it) { OFFLINE } else { "online 4" };
    regions.show(status).context("after some devices have died")?;
    fleet.expect_open()
}
