//! A backlog that enters a cluster waits for the subscribers that keep reading (decision 56).

use std::time::{Duration, Instant};

use anyhow::Context as _;
use cluster_tests::harness::Fault;
use cluster_tests::harness::links::{link_body, metrics_become, routes_learnt};

use crate::*;

/// Three times the length of a session's queue.
const BACKLOG: u32 = 3_000;
/// The slow subscriber reads 300 messages a second.
const READ_TIME: Duration = Duration::from_micros(3_333);
/// Six times what the replay needs. A link that waited for a stalled subscriber would need minutes.
const REPLAY_LIMIT: Duration = Duration::from_secs(60);

/// A link that carries `up/#` from one node to a cluster of two.
struct Path {
    from: Cluster,
    to: Cluster,
    line: FaultProxy,
    /// Whether `to` has the link, and subscribes at `from`.
    is_pulled: bool,
}

impl Path {
    fn pushed(protocol: &str) -> Result<Self> {
        let (from, to) = (single("site")?, Setup::default().start(HUB, 2)?);
        let line = proxy(port(&to))?;
        let classes = json!([{ "name": "alarms", "topics": ["up/alarm"], "priority": 9 }]);
        let mut settings = json!({ "classes": classes });
        if protocol == "link" {
            settings = json!({ "classes": classes, "protocol": "link", "send": null, "clientid": "clink-site-" });
            create_link(&to, &link_body(HUB, &from, &["up/#"]))?;
        }
        link(&from, line.address().port(), settings)?;
        Ok(Self { from, to, line, is_pulled: false })
    }

    fn pulled() -> Result<Self> {
        let (from, to) = (single(HUB)?, Setup::default().start("site", 2)?);
        let line = proxy(port(&from))?;
        link(&to, line.address().port(), json!({ "topics": ["up/#"], "send": [] }))?;
        Ok(Self { from, to, line, is_pulled: true })
    }

    /// Subscribes on the receiver's node with this index.
    fn listener(&self, node: usize, filter: &str) -> Result<Client> {
        listener(self.to.nodes[node].mqtt_port(), filter)
    }

    /// Publishes the backlog during an outage, and ends the outage.
    fn replay(&self) -> Result<()> {
        self.line.set(Fault::reset());
        is_down(if self.is_pulled { &self.to } else { &self.from }, HUB)?;
        let mut meter = client(port(&self.from))?;
        for number in 0..BACKLOG {
            ensure!(meter.publish("up/meter", number.to_string().as_bytes(), 1)? < 0x80);
        }
        self.line.heal();
        Ok(())
    }
}

/// Reads these numbers slowly. The pace follows the clock, so a busy machine does not lower it.
fn read_slowly(reader: &mut Client, numbers: std::ops::Range<u32>) -> Result<()> {
    let mut start = None;
    for (count, number) in (0..).zip(numbers) {
        expect_messages(reader, &[&format!("up/meter={number}")])?;
        let elapsed = start.get_or_insert_with(Instant::now).elapsed();
        ensure!(elapsed < REPLAY_LIMIT, "the replay has only reached {number}");
        std::thread::sleep((READ_TIME * count).saturating_sub(elapsed));
    }
    Ok(())
}

/// Checks that a slow subscriber on either node gets the whole backlog, although another subscriber
/// has stalled, and that an alarm overtakes the backlog.
fn slow_subscriber_gets_all(path: &Path, has_routes: impl Fn() -> Result<()>) -> Result<()> {
    let mut alarms = path.listener(0, "up/alarm")?;
    for node in 0..2 {
        let (mut reader, _stalled) =
            (path.listener(node, "up/meter")?, path.listener(0, "up/meter")?);
        has_routes()?;
        path.replay()?;
        read_slowly(&mut reader, 0..300).with_context(|| format!("on node {node}"))?;
        let rest = std::thread::spawn(move || read_slowly(&mut reader, 300..BACKLOG));
        if !path.is_pulled {
            publish(port(&path.from), "up/alarm", "fire")?;
            expect_messages(&mut alarms, &["up/alarm=fire"])?;
            let metrics = metrics_become(&path.from.nodes[0], HUB, |_| true)?;
            ensure!(metrics["buffer"]["messages"].as_u64() > Some(0), "the alarm came last");
        }
        rest.join().expect("no panic").with_context(|| format!("on node {node}"))?;
    }
    Ok(())
}

#[test]
fn replay_over_a_cluster_link_waits_only_for_a_reading_subscriber() -> Result<()> {
    let path = Path::pushed("link")?;
    slow_subscriber_gets_all(&path, || routes_learnt(&path.from.nodes[0], HUB, 2).map(drop))
}

#[test]
fn replay_sent_by_an_mqtt_link_waits_only_for_a_reading_subscriber() -> Result<()> {
    slow_subscriber_gets_all(&Path::pushed("mqtt")?, || Ok(()))
}

#[test]
fn replay_pulled_by_an_mqtt_link_waits_only_for_a_reading_subscriber() -> Result<()> {
    let path = Path::pulled()?;
    slow_subscriber_gets_all(&path, || subscribed(&path.to, 2).map(drop))
}

#[test]
fn mqtt_link_sends_and_subscribes_while_a_received_message_waits_for_the_disk() -> Result<()> {
    let hub = single(HUB)?;
    let site = site(port(&hub), json!({ "topics": ["down/a", "down/b"] }))?;
    let (node, mut commands) = (&site.nodes[0], keeper(port(&site))?);
    commands.subscribe("down/a", 1)?;
    subscribed(&site, 1)?;
    let mut readings = listener(port(&hub), "up/#")?;
    node.fail_point("store::round", "pause")?;
    publish(port(&hub), "down/a", "open")?;
    metrics_become(node, HUB, |it| it["inbound"]["received"] == 1)?;

    publish(port(&site), "up/meter", "7")?;
    expect_messages(&mut readings, &["up/meter=7"])?;
    let _other = listener(port(&site), "down/b")?;
    subscribed(&site, 2)?;
    let metrics = metrics_become(node, HUB, |it| it["forwarding"]["success"] == 1)?;
    ensure!(metrics["inbound"]["delivered"] == 0, "{metrics:#}");
    ensure!(metrics["replication"]["bootstraps"] == 1, "{metrics:#}");

    node.fail_point("store::round", "off")?;
    expect_messages(&mut commands, &["down/a=open"])
}

#[test]
fn mqtt_link_counts_a_pause_when_its_read_ahead_is_full_and_loses_nothing() -> Result<()> {
    let hub = single(HUB)?;
    let site = site(port(&hub), json!({}))?;
    let (node, mut commands) = (&site.nodes[0], keeper(port(&site))?);
    commands.subscribe("down/#", 1)?;
    subscribed(&site, 1)?;
    metrics_become(node, HUB, |it| it["inbound"]["read_pauses"] == 0)?;
    node.fail_point("store::round", "pause")?;
    let (topics, payload) = ((0..30).map(|it| format!("down/{it}")), "x".repeat(100_000));
    topics.clone().try_for_each(|topic| publish(port(&hub), &topic, &payload))?;
    metrics_become(node, HUB, |it| it["inbound"]["read_pauses"].as_u64() >= Some(1))?;

    node.fail_point("store::round", "off")?;
    for topic in topics {
        let message = next(&mut commands)?;
        ensure!(message.topic == topic, "expected {topic}, got {}", message.topic);
    }
    Ok(())
}

#[test]
fn mqtt_link_reports_a_delivery_that_hangs_and_loses_nothing() -> Result<()> {
    let hub = single(HUB)?;
    let site = site(port(&hub), json!({ "mqtt": { "keepalive": "4s" } }))?;
    let (node, mut commands) = (&site.nodes[0], keeper(port(&site))?);
    commands.subscribe("down/#", 1)?;
    subscribed(&site, 1)?;
    node.fail_point("store::round", "pause")?;
    publish(port(&hub), "down/a", "open")?;
    let events = "/cluster/links/link/hub/events";
    eventually(SETTLE, || node.rest().get(events)?.expect_text(200, "delivery_timeout"))?;
    node.fail_point("store::round", "off")?;
    running(&site, HUB)?;
    expect_messages(&mut commands, &["down/a=open"])
}
