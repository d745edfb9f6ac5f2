//! A three-node cluster linked to each kind of remote broker: traffic in both directions, an outage
//! of each side, and a crash of the node that holds the link's connection.

use std::collections::BTreeMap;

use anyhow::Context;
use cluster_tests::harness::links::{adds_up, change_link, metrics_become};
use cluster_tests::harness::{Fault, Node};

use nix::sys::signal::Signal;

use crate::brokers::{Foreign, Remote};
use crate::*;

/// Messages per batch; more than the in-flight windows of mosquitto and RabbitMQ.
const BURST: u32 = 40;

/// Counts the numbered messages sent and received in one direction, per topic. Each topic has one
/// publisher.
#[derive(Default)]
pub(crate) struct Flow {
    sent: BTreeMap<String, u32>,
    delivered: BTreeMap<String, u32>,
}

impl Flow {
    pub(crate) fn send(&mut self, port: u16, topic: &str) -> Result<()> {
        let count = self.sent.entry(topic.to_owned()).or_default();
        let end = *count + BURST;
        eventually(SETTLE, || {
            let (mut client, _) = Client::connect(port, &Connect::new(topic).v311())?;
            while *count < end {
                client.publish(topic, count.to_string().as_bytes(), 1)?;
                *count += 1;
            }
            Ok(())
        })
    }

    fn send_from_each(&mut self, site: &Cluster) -> Result<()> {
        let mut alive = site.nodes.iter().enumerate().filter(|(_, node)| node.pid().is_some());
        alive.try_for_each(|(index, node)| self.send(node.mqtt_port(), &format!("up/{index}")))
    }

    /// Checks that all sent messages arrive in order. Duplicates are allowed.
    pub(crate) fn arrives(&mut self, port: u16) -> Result<()> {
        let (mut client, mut tries) = (keeper(port)?, 0..3);
        while self.delivered != self.sent {
            let Ok(message) = next(&mut client) else {
                // Reconnect and retry, because the session may be moving to another node.
                tries.next().with_context(|| {
                    format!("sent {:?}, received {:?}", self.sent, self.delivered)
                })?;
                client = keeper(port)?;
                continue;
            };
            let number: u32 = String::from_utf8(message.payload)?.parse()?;
            let due = self.delivered.entry(message.topic.clone()).or_default();
            ensure!(number <= *due, "{}: {number} came before {due}", message.topic);
            *due += u32::from(number == *due);
        }
        Ok(())
    }
}

fn connected_node(site: &Cluster) -> Result<usize> {
    let link = link_becomes(site, HUB, |link| link["session"]["subscriptions"] == 1)?;
    site.nodes
        .iter()
        .position(|node| link["session"]["node"] == *node.options.name)
        .context("no node holds the link's connection")
}

fn survive_outages(remote: &mut dyn Remote) -> Result<()> {
    let (mut site, line) = (
        Setup::default().config("cluster.lost_after = 3s").start("site", 3)?,
        proxy(remote.port())?,
    );
    let (mut up, mut down) = (Flow::default(), Flow::default());
    keeper(remote.port())?.subscribe("up/#", 1)?;
    keeper(port(&site))?.subscribe("down/#", 1)?;
    link(&site, line.address().port(), json!({}))?;
    subscribed(&site, 1)?;
    up.send_from_each(&site)?;
    down.send(remote.port(), "down/x")?;
    up.arrives(remote.port()).and(down.arrives(port(&site))).context("at first")?;
    metrics_become(&site.nodes[0], HUB, |it| adds_up(it) && it["buffer"]["messages"] == 0)?;

    remote.stop()?;
    is_down(&site, HUB)?;
    up.send_from_each(&site)?;
    remote.start()?;
    line.set_target(([127, 0, 0, 1], remote.port()).into());
    down.send(remote.port(), "down/x")?;
    up.arrives(remote.port())
        .and(down.arrives(port(&site)))
        .context("after the remote's outage")?;

    line.set(Fault::reset());
    up.send_from_each(&site)?;
    site.nodes.iter_mut().for_each(Node::kill);
    line.heal();
    down.send(remote.port(), "down/x")?;
    site.nodes.iter_mut().try_for_each(Node::spawn)?;
    site.nodes.iter_mut().try_for_each(Node::wait_ready)?;
    up.arrives(remote.port()).and(down.arrives(port(&site))).context("after our outage")?;

    // Kill the node that holds the link's connection and leave it down. It has messages in its
    // buffer and in flight in both directions.
    site.wait_for_copies()?;
    let first = connected_node(&site)?;
    line.set(Fault::partition());
    up.send_from_each(&site)?;
    down.send(remote.port(), "down/x")?;
    site.nodes[first].kill();
    line.heal();
    up.send_from_each(&site)?;
    down.send(remote.port(), "down/x")?;
    let second = site.nodes[connected_node(&site)?].mqtt_port();
    up.arrives(remote.port()).and(down.arrives(second)).context("after the link's failover")
}

/// Checks that each side receives each message once when the link sends and receives the same
/// topics.
fn has_no_echo(remote: u16, version: &str, prevention: &str) -> Result<()> {
    let more = json!({ "clientid": prevention, "topics": ["both/#"], "send": ["both/#"], "mqtt": { "version": version } });
    let site = site(remote, more)?;
    let mut listeners = [listener(port(&site), "both/#")?, listener(remote, "both/#")?];
    assert_eq!(subscribed(&site, 1)?["session"]["loop_prevention"], prevention);
    for (number, from) in [port(&site), remote, port(&site), remote].into_iter().enumerate() {
        publish(from, "both/x", &number.to_string())?;
        listeners
            .iter_mut()
            .try_for_each(|it| expect_messages(it, &[&format!("both/x={number}")]))?;
    }
    Ok(())
}

#[test]
fn mqtt_link_to_spanmq_survives_outages_without_loss_or_echo() -> Result<()> {
    let mut hub = single(HUB)?;
    has_no_echo(hub.port(), "auto", "no_local")?;
    has_no_echo(hub.port(), "3.1.1", "bridge_bit")?;
    survive_outages(&mut hub)
}

#[test]
fn mqtt_link_to_mosquitto_survives_outages_without_loss_or_echo() -> Result<()> {
    let Some(mut broker) = Foreign::mosquitto("persistence true", &[])? else { return Ok(()) };
    has_no_echo(broker.port, "auto", "no_local")?;
    has_no_echo(broker.port, "3.1.1", "bridge_bit")?;
    survive_outages(&mut broker)
}

#[test]
fn mqtt_link_to_rabbitmq_survives_outages_and_refuses_looping_topics() -> Result<()> {
    let Some(mut broker) = Foreign::rabbitmq()? else { return Ok(()) };
    let site = single("other")?;
    let overlapping = body(
        broker.port,
        json!({ "send": ["+/status"], "username": "guest", "password": "guest" }),
    );
    let tested = site.nodes[0].rest().post("/cluster/links/test", &overlapping)?.expect(200)?;
    assert_eq!(tested["reason"], "loop_risk", "{tested:#}");
    create_link(&site, &overlapping)?;
    let refused = link_becomes(&site, HUB, |link| link["reason"]["code"] == "loop_risk")?;
    assert!(refused["reason"].to_string().contains("down/# of topics overlaps +/status of send"));
    change_link(&site, HUB, &json!({ "send": ["up/#"] }))?;
    assert_eq!(subscribed(&site, 0)?["session"]["loop_prevention"], "none");
    change_link(&site, HUB, &json!({ "password": "wrong" }))?;
    link_becomes(&site, HUB, |link| link["reason"]["code"] == "login_refused")?;
    drop(site);
    survive_outages(&mut broker)
}

#[test]
fn keepalive_detects_a_network_partition() -> Result<()> {
    let hub = single(HUB)?;
    let line = proxy(port(&hub))?;
    let site = site(line.address().port(), json!({ "mqtt": { "keepalive": "2s" } }))?;
    line.set(Fault::partition());
    link_becomes(&site, HUB, |link| link["reason"]["code"] == "keep_alive_timeout")?;
    line.heal();
    running(&site, HUB)
}

#[test]
fn mqtt_link_moves_off_a_suspended_node_and_keeps_working_when_that_node_resumes() -> Result<()> {
    let (hub, mut site, mut up) =
        (single(HUB)?, Setup::default().start("site", 3)?, Flow::default());
    keeper(port(&hub))?.subscribe("up/#", 1)?;
    keeper(port(&site))?.subscribe("down/#", 1)?;
    link(&site, port(&hub), json!({}))?;
    // Move the node that will be stopped with SIGSTOP to the end of the list, because the test
    // helpers query the first node.
    let frozen = connected_node(&site)?;
    site.nodes.swap(frozen, 2);
    up.send(port(&site), "up/0")?;
    site.nodes[2].signal(Signal::SIGSTOP)?;
    up.send(port(&site), "up/0")?;
    up.arrives(port(&hub))?;
    site.nodes[2].signal(Signal::SIGCONT)?;
    up.send_from_each(&site)?;
    up.arrives(port(&hub))?;
    running(&site, HUB)
}

#[test]
fn link_does_not_blame_the_quorum_for_a_message_that_a_full_disk_refuses() -> Result<()> {
    let hub = single(HUB)?;
    let mut site = site(port(&hub), json!({}))?;
    keeper(port(&site))?.subscribe("down/#", 1)?;
    subscribed(&site, 1)?;
    site.nodes[0].disable_log_check();
    site.nodes[0].fail_point("disk::write", "return(full)")?;
    eventually(SETTLE, || {
        publish(port(&hub), "down/x", "kept")?;
        let link = site.nodes[0].rest().get(&format!("/cluster/links/{HUB}"))?.expect(200)?;
        ensure!(link["reason"]["code"] == "cluster_busy", "{link:#}");
        Ok(())
    })?;
    site.nodes[0].fail_point("disk::write", "off")?;
    expect_messages(&mut keeper(port(&site))?, &["down/x=kept"])
}

#[test]
fn will_that_met_a_full_disk_is_written_once_there_is_space() -> Result<()> {
    let hub = single(HUB)?;
    let mut site = site(port(&hub), json!({}))?;
    let mut watcher = keeper(port(&hub))?;
    watcher.subscribe("up/#", 1)?;
    let (node, link) = (&mut site.nodes[0], format!("/cluster/links/link/{HUB}"));
    node.disable_log_check();
    node.rest().post(&format!("{link}/pause"), &json!({}))?.expect(200)?;
    let connect = Connect::new("device").will("up/state", b"offline", 1, false);
    let (device, _) = Client::connect(node.mqtt_port(), &connect)?;
    node.fail_point("disk::write", "return(full)")?;
    drop(device);
    metrics_become(node, HUB, |it| it["buffer"]["messages"] == 1)?;
    node.fail_point("disk::write", "off")?;
    metrics_become(node, HUB, |it| it["buffer"]["disk_bytes"].as_u64() > Some(0))?;
    node.kill();
    node.start()?;
    eventually(SETTLE, || node.rest().post(&format!("{link}/resume"), &json!({}))?.expect(200))?;
    expect_messages(&mut watcher, &["up/state=offline"])
}
