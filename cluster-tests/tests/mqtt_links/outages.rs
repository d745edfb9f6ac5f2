//! A cluster of three against each kind of remote: both directions, an outage of each side, and the
//! death of the node that runs the link.

use std::collections::BTreeMap;

use anyhow::Context;
use cluster_tests::harness::links::{adds_up, change_link, metrics_become};
use cluster_tests::harness::{Fault, Node};

use nix::sys::signal::Signal;

use crate::brokers::{Foreign, Remote};
use crate::*;

/// More than mosquitto and RabbitMQ allow under way.
const BURST: u32 = 40;

/// Numbered messages of one direction, by topic; each topic has one publisher.
#[derive(Default)]
struct Flow {
    sent: BTreeMap<String, u32>,
    heard: BTreeMap<String, u32>,
}

impl Flow {
    fn send(&mut self, port: u16, topic: &str) -> Result<()> {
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

    /// Everything arrives, and nothing before its predecessor. Repeats are allowed.
    fn arrives(&mut self, port: u16) -> Result<()> {
        let (mut client, mut tries) = (keeper(port)?, 0..3);
        while self.heard != self.sent {
            let Ok(message) = next(&mut client) else {
                // The session may be moving to another node.
                tries
                    .next()
                    .with_context(|| format!("sent {:?}, heard {:?}", self.sent, self.heard))?;
                client = keeper(port)?;
                continue;
            };
            let number: u32 = String::from_utf8(message.payload)?.parse()?;
            let due = self.heard.entry(message.topic.clone()).or_default();
            ensure!(number <= *due, "{}: {number} came before {due}", message.topic);
            *due += u32::from(number == *due);
        }
        Ok(())
    }
}

fn runner(site: &Cluster) -> Result<usize> {
    let link = link_becomes(site, HUB, |link| link["session"]["subscriptions"] == 1)?;
    site.nodes
        .iter()
        .position(|node| link["session"]["node"] == *node.options.name)
        .context("no runner")
}

fn survive(remote: &mut dyn Remote) -> Result<()> {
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
    line.aim(([127, 0, 0, 1], remote.port()).into());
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

    // The runner dies for good, with messages under way in both directions and in its buffer.
    site.wait_for_copies()?;
    let first = runner(&site)?;
    line.set(Fault::partition());
    up.send_from_each(&site)?;
    down.send(remote.port(), "down/x")?;
    site.nodes[first].kill();
    line.heal();
    up.send_from_each(&site)?;
    down.send(remote.port(), "down/x")?;
    let second = site.nodes[runner(&site)?].mqtt_port();
    up.arrives(remote.port()).and(down.arrives(second)).context("after the runner's death")
}

/// With the same topics in both directions, each side hears each message once.
fn has_no_echo(remote: u16, version: &str, prevention: &str) -> Result<()> {
    let more = json!({ "clientid": prevention, "topics": ["both/#"], "send": ["both/#"], "mqtt": { "version": version } });
    let site = site(remote, more)?;
    let mut listeners = [listener(port(&site), "both/#")?, listener(remote, "both/#")?];
    assert_eq!(subscribed(&site, 1)?["session"]["loop_prevention"], prevention);
    for (number, from) in [port(&site), remote, port(&site), remote].into_iter().enumerate() {
        publish(from, "both/x", &number.to_string())?;
        listeners.iter_mut().try_for_each(|it| hears(it, &[&format!("both/x={number}")]))?;
    }
    Ok(())
}

#[test]
fn nothing_is_lost_or_echoed_with_spanmq() -> Result<()> {
    let mut hub = single(HUB)?;
    has_no_echo(hub.port(), "auto", "no_local")?;
    has_no_echo(hub.port(), "3.1.1", "bridge_bit")?;
    survive(&mut hub)
}

#[test]
fn nothing_is_lost_or_echoed_with_mosquitto() -> Result<()> {
    let Some(mut broker) = Foreign::mosquitto("persistence true", &[])? else { return Ok(()) };
    has_no_echo(broker.port, "auto", "no_local")?;
    has_no_echo(broker.port, "3.1.1", "bridge_bit")?;
    survive(&mut broker)
}

#[test]
fn nothing_is_lost_with_rabbitmq_and_topics_that_would_loop_are_refused() -> Result<()> {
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
    survive(&mut broker)
}

#[test]
fn a_line_that_falls_silent_is_noticed_by_the_keepalive() -> Result<()> {
    let hub = single(HUB)?;
    let line = proxy(port(&hub))?;
    let site = site(line.address().port(), json!({ "mqtt": { "keepalive": "2s" } }))?;
    line.set(Fault::partition());
    link_becomes(&site, HUB, |link| link["reason"]["code"] == "keep_alive_timeout")?;
    line.heal();
    running(&site, HUB)
}

#[test]
fn a_runner_that_freezes_is_replaced_and_gives_way_when_it_wakes() -> Result<()> {
    let (hub, mut site, mut up) =
        (single(HUB)?, Setup::default().start("site", 3)?, Flow::default());
    keeper(port(&hub))?.subscribe("up/#", 1)?;
    keeper(port(&site))?.subscribe("down/#", 1)?;
    link(&site, port(&hub), json!({}))?;
    // The first node answers the test's questions.
    let frozen = runner(&site)?;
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
