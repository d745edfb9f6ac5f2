//! A mosquitto broker with a bridge to SpanMQ, configured with little more than address and topics.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Fault, FaultProxy, Node, NodeOptions, eventually, free_port};

use super::node;
use cluster_tests::harness::tools::{LIMIT, Running, missing, program};

/// The values of mosquitto's `bridge_protocol_version` setting.
const VERSIONS: [&str; 3] = ["mqttv31", "mqttv311", "mqttv50"];

/// A mosquitto process with one bridge. `name` names both the bridge and the configuration file.
struct Site {
    name: String,
    port: u16,
    config: PathBuf,
    running: Option<Running>,
}

impl Site {
    /// Starts mosquitto with a bridge to port `remote`. Returns `None` if mosquitto is not
    /// installed.
    fn new(name: &str, version: &str, remote: u16) -> anyhow::Result<Option<Self>> {
        if program("mosquitto").is_none() {
            missing("mosquitto", "apt-get install mosquitto");
            return Ok(None);
        }
        let address: SocketAddr = free_port()?;
        let config = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}.conf"));
        let text = format!(
            "listener {} 127.0.0.1\nallow_anonymous true\n\
             connection {name}\naddress 127.0.0.1:{remote}\nbridge_protocol_version {version}\n\
             topic up/# out 2\ntopic down/# in 2\ntopic both/# both 2\nrestart_timeout 1\n",
            address.port()
        );
        fs::write(&config, text)?;
        let mut site = Self { name: name.to_owned(), port: address.port(), config, running: None };
        site.start()?;
        Ok(Some(site))
    }

    fn start(&mut self) -> anyhow::Result<()> {
        let mut command = Command::new("mosquitto");
        self.running = Some(Running::start(command.arg("-c").arg(&self.config))?);
        Ok(())
    }

    /// Waits until the bridge has subscribed to both of its inbound filters on `node`.
    fn wait_for(&self, node: &Node) -> anyhow::Result<()> {
        eventually(LIMIT, || {
            let path = format!("/clients?conn_state=connected&like_clientid={}", self.name);
            let found = node.rest().get(&path)?.expect(200)?;
            anyhow::ensure!(found["data"][0]["subscriptions_cnt"] == 2, "{found}");
            Ok(())
        })
    }
}

/// A received message: topic, QoS, retain flag, payload.
type ReceivedMessage = (String, u8, bool, Vec<u8>);

/// Collects the messages that a subscriber receives before the one with the payload `end`.
fn until_the_end(client: &mut Client) -> anyhow::Result<Vec<ReceivedMessage>> {
    let mut came = Vec::new();
    loop {
        let message = client.received()?;
        if message.payload == b"end" {
            return Ok(came);
        }
        came.push((message.topic, message.qos, message.retain, message.payload));
    }
}

/// Returns the retained payloads that a new subscriber to `filter` receives.
fn retained_at(port: u16, filter: &str) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut late = Client::simple(port, "late")?;
    // At QoS 1, mosquitto would hold the end marker back behind 20 unacknowledged messages.
    late.subscribe(filter, 0)?;
    late.subscribe("end", 0)?;
    late.publish("end", b"end", 1)?;
    let came = until_the_end(&mut late)?;
    Ok(came.into_iter().filter(|message| message.2).map(|message| message.3).collect())
}

#[test]
fn messages_cross_a_mosquitto_bridge_once_at_every_qos() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let name = format!("bridge-{version}");
        let Some(site) = Site::new(&name, version, node.mqtt_port())? else { return Ok(()) };
        site.wait_for(&node)?;
        let mut here = Client::simple(node.mqtt_port(), &format!("here-{version}"))?;
        let mut there = Client::simple(site.port, &format!("there-{version}"))?;
        let end = format!("both/end/{version}");
        for client in [&mut here, &mut there] {
            for topic in ["up", "down", "both"] {
                client.subscribe(&format!("{topic}/{version}"), 2)?;
            }
            client.subscribe(&end, 2)?;
        }
        for (client, one_way) in [(&mut there, "up"), (&mut here, "down")] {
            for topic in [one_way, "both"] {
                for qos in 0..3 {
                    client.publish(&format!("{topic}/{version}"), one_way.as_bytes(), qos)?;
                }
            }
            // Publish an end marker for the subscribers to read up to. It arrives after all earlier
            // messages, including any echoed by the bridge.
            client.publish(&end, b"end", 2)?;
        }
        for client in [&mut here, &mut there] {
            let mut came = until_the_end(client)?;
            came.extend(until_the_end(client)?);
            came.sort();
            let mut all = Vec::new();
            for (topic, payload) in
                [("both", "down"), ("both", "up"), ("down", "down"), ("up", "up")]
            {
                let message = |qos| (format!("{topic}/{version}"), qos, false, payload.into());
                all.extend((0..3).map(message));
            }
            all.sort();
            assert_eq!(came, all, "{version}");
        }
    }
    Ok(())
}

#[test]
fn bridge_copies_retained_messages_and_publishes_its_connection_state() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let name = format!("keeping-{version}");
        let mut here = Client::simple(node.mqtt_port(), &format!("keeper-{version}"))?;
        here.subscribe("$SYS/broker/connection/#", 1)?;
        let Some(site) = Site::new(&name, version, node.mqtt_port())? else { return Ok(()) };
        site.wait_for(&node)?;
        let topic = format!("down/kept/{version}");
        assert_eq!(here.publish_retained(&topic, b"on", 1)?, 0);
        eventually(LIMIT, || {
            let retained = retained_at(site.port, &topic)?;
            anyhow::ensure!(retained == [b"on"], "{topic} there: {retained:?}");
            Ok(())
        })?;
        let state = |client: &mut Client, payload: &[u8]| loop {
            let message = client.received()?;
            if message.topic.contains(&name) && message.payload == payload {
                return anyhow::Ok(());
            }
        };
        state(&mut here, b"1")?;
        drop(site);
        state(&mut here, b"0")?;
    }
    Ok(())
}

#[test]
fn bridge_delivers_missed_messages_after_either_side_restarts() -> anyhow::Result<()> {
    let dir =
        PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("away-{}", std::process::id()));
    let options = NodeOptions {
        name: "n1@127.0.0.1".to_owned(),
        cluster: "away".to_owned(),
        flags: vec!["--dev".to_owned()],
        ..NodeOptions::default()
    };
    let mut node = Node::new(&dir, options)?;
    node.start()?;
    for version in VERSIONS {
        let name = format!("away-{version}");
        let Some(mut site) = Site::new(&name, version, node.mqtt_port())? else { return Ok(()) };
        site.wait_for(&node)?;
        // While the node is down, mosquitto queues the messages on `up/#`.
        let mut there = Client::simple(site.port, "there")?;
        let keeper = Connect::new(&format!("keeper-{version}")).persistent();
        let (mut here, _) = Client::connect(node.mqtt_port(), &keeper)?;
        here.subscribe(&format!("up/{version}"), 1)?;
        node.kill();
        for number in 0..10_u8 {
            there.publish(&format!("up/{version}"), &[number], 1)?;
        }
        node.start()?;
        let (mut here, _) = Client::connect(node.mqtt_port(), &keeper)?;
        for number in 0..10_u8 {
            assert_eq!(here.payload()?, [number], "{version}");
        }
        site.wait_for(&node)?;
        // While mosquitto is down, the node retains the messages on `down/#` for the bridge.
        site.running = None;
        for number in 0..10_u8 {
            here.publish_retained(&format!("down/{version}/{number}"), &[number], 1)?;
        }
        site.start()?;
        eventually(LIMIT, || {
            let mut came = retained_at(site.port, &format!("down/{version}/#"))?;
            came.sort();
            let all: Vec<_> = (0..10_u8).map(|number| vec![number]).collect();
            anyhow::ensure!(came == all, "{version}: {came:?}");
            Ok(())
        })?;
    }
    Ok(())
}

// L7: after a reconnect, mosquitto 2.0 sends its whole queue at once and ignores the node's Receive
// Maximum.
#[test]
fn a_full_qos_2_backlog_of_a_bridge_arrives_once_and_in_order() -> anyhow::Result<()> {
    const QUEUED: u16 = 1_000;
    let node = node();
    for version in ["mqttv311", "mqttv50"] {
        let (name, topic) = (format!("backlog-{version}"), format!("up/backlog/{version}"));
        let line = FaultProxy::start(([127, 0, 0, 1], node.mqtt_port()).into())?;
        let Some(site) = Site::new(&name, version, line.address().port())? else { return Ok(()) };
        site.wait_for(&node)?;
        let mut here = Client::simple(node.mqtt_port(), &format!("reader-{version}"))?;
        here.subscribe(&topic, 1)?;
        line.set(Fault::reset());
        // Wait for the bridge to disconnect before publishing. A 5.0 bridge keeps no session on the
        // node, so a message that is in flight during the cut could arrive twice.
        eventually(LIMIT, || {
            let path = format!("/clients?conn_state=connected&like_clientid={name}");
            let found = node.rest().get(&path)?.expect(200)?;
            anyhow::ensure!(found["data"][0].is_null(), "{found}");
            Ok(())
        })?;
        let mut there = Client::simple(site.port, "there")?;
        for number in 0..QUEUED {
            there.publish(&topic, &number.to_be_bytes(), 2)?;
        }
        line.heal();
        for number in 0..QUEUED {
            assert_eq!(here.payload()?, number.to_be_bytes(), "{version}");
        }
        here.expect_silence()?;
        let log = node.log();
        assert!(!log.lines().any(|it| it.contains(&name) && it.contains("broke a rule")), "{log}");
    }
    Ok(())
}
