//! Traffic classes and rate and volume caps, on cluster links and MQTT links. The `cluster-tests
//! classes` scenario also injects faults.

use std::time::{Duration, Instant};

use cluster_tests::harness::links::{
    adds_up, change_link, link_body, metrics_become, routes_learnt,
};
use cluster_tests::harness::{Fault, Node, on_node};

use crate::brokers::Foreign;
use crate::*;

/// A site that sends `up/#` through a fault proxy to a hub with a subscriber.
struct Linked {
    site: Cluster,
    hub: Cluster,
    line: FaultProxy,
    reader: Client,
}

/// Runs a test case on a cluster link and on an MQTT link in parallel.
fn on_both(nodes: usize, settings: Value, case: fn(Linked) -> Result<()>) -> Result<()> {
    let runs = ["link", "mqtt"].map(|protocol| {
        let settings = settings.clone();
        let run = move || Linked::start(protocol, nodes, settings).and_then(case);
        std::thread::spawn(move || run().map_err(|error| error.context(protocol)))
    });
    runs.map(|run| run.join().expect("no panic")).into_iter().collect()
}

impl Linked {
    fn start(protocol: &str, nodes: usize, mut settings: Value) -> Result<Self> {
        let (site, hub) = (Setup::default().start("site", nodes)?, single(HUB)?);
        // Leave the proxy's socket buffers at their large default size, to imitate the buffering of
        // a TLS proxy or a modem.
        let line = proxy(port(&hub))?;
        let reader = listener(port(&hub), "up/#")?;
        if protocol == "link" {
            let plain = json!({ "protocol": "link", "clientid": "clink-site-" });
            spanmq_link_protocol::config::merge(&mut settings, &plain);
            settings["send"] = Value::Null;
            create_link(&hub, &link_body(HUB, &site, &["up/#"]))?;
        }
        create_link(&site, &body(line.address().port(), settings.clone()))?;
        running(&site, HUB)?;
        if protocol == "link" {
            site.nodes.iter().try_for_each(|node| routes_learnt(node, HUB, 1))?;
        }
        Ok(Self { site, hub, line, reader })
    }

    fn metrics(&self, wanted: impl Fn(&Value) -> bool) -> Result<Value> {
        metrics_become(&self.site.nodes[0], HUB, wanted)
    }

    fn cut(&self) -> Result<()> {
        self.line.set(Fault::reset());
        is_down(&self.site, HUB).map(drop)
    }

    fn has_alarm(&self, name: &str, expected: bool) -> Result<()> {
        eventually(SETTLE, || {
            let alarms = self.site.nodes[0].rest().get("/alarms?activated=true")?.expect(200)?;
            ensure!(alarms.to_string().contains(name) == expected, "{alarms}");
            Ok(())
        })
    }
}

/// Publishes `count` incompressible messages of 1,000 bytes each.
fn noise(node: &Node, topic: &str, count: usize) -> Result<()> {
    let mut publisher = client(node.mqtt_port())?;
    (0..count).try_for_each(|_| {
        let payload: Vec<u8> = (0..1_000).map(|_| rand::random()).collect();
        publisher.publish(topic, &payload, 1).map(drop)
    })
}

fn alarms() -> Value {
    json!([{ "name": "alarms", "topics": ["up/alarm"], "priority": 9, "exempt": true }])
}

#[test]
fn high_priority_message_overtakes_a_backlog_despite_large_proxy_buffers() -> Result<()> {
    on_both(1, json!({ "classes": alarms() }), |mut linked| {
        linked.cut()?;
        noise(&linked.site.nodes[0], "up/bulk", 900)?;
        linked.line.set(Fault::bandwidth(20_000));
        (0..40).try_for_each(|_| linked.reader.payload().map(drop))?;
        // The counter is published periodically, so wait until it includes these messages.
        linked.metrics(|it| it["classes"][1]["sent"].as_u64() >= Some(40))?;
        publish(port(&linked.site), "up/alarm", "fire")?;
        let sent = linked.metrics(|_| true)?["classes"][1]["sent"].as_u64().unwrap_or(0);
        let mut before = 40;
        while linked.reader.payload()? != b"fire" {
            before += 1;
        }
        ensure!(before <= sent + 40, "{before} came before the alarm, {sent} were sent before it");
        let metrics =
            linked.metrics(|it| it["classes"][1]["buffer"]["drain_s"].as_u64() > Some(5))?;
        let bytes = |class: usize| metrics["classes"][class]["line_bytes"].as_u64().unwrap_or(0);
        ensure!((1..500).contains(&bytes(0)) && bytes(1) > 40_000, "{metrics:#}");
        let (shown, _) = on_node(&linked.site.nodes[0], &["link", "show", HUB], 0)?;
        ensure!(
            shown.contains("alarms,topic=up/alarm,priority=9,exempt")
                && shown.contains("DRAINS IN"),
            "{shown}"
        );
        eventually(SETTLE, || {
            let history = linked.site.nodes[0].rest().get("/metrics/history?link=hub")?;
            history.expect_text(200, "class/default/line_bytes_per_s")
        })
    })
}

#[test]
fn high_priority_message_does_not_wait_for_a_download() -> Result<()> {
    let mut linked = Linked::start("mqtt", 1, json!({ "classes": alarms() }))?;
    let mut machine = listener(port(&linked.site), "down/#")?;
    eventually(SETTLE, || {
        publish(port(&linked.hub), "down/hello", "")?;
        ensure!(!machine.payloads_until_silence()?.is_empty(), "no route yet");
        Ok(())
    })?;
    linked.line.set(Fault::bandwidth(20_000));
    // The download takes a minute, and all of it fits into the hub's window.
    let mut office = client(port(&linked.hub))?;
    for _ in 0..30 {
        let part: Vec<u8> = (0..40_000).map(|_| rand::random()).collect();
        office.publish("down/firmware", &part, 1)?;
    }
    while next(&mut machine)?.topic != "down/firmware" {}
    // These are more than the link sends without acknowledgements.
    noise(&linked.site.nodes[0], "up/bulk", 60)?;
    (0..32).try_for_each(|_| next(&mut linked.reader).map(drop))?;
    publish(port(&linked.site), "up/alarm", "fire")?;
    while next(&mut linked.reader)?.payload != b"fire" {}
    let parts = machine.payloads_until_silence()?.len();
    ensure!(parts < 10, "the alarm waited for {parts} parts of the download");
    Ok(())
}

#[test]
fn latest_only_class_sends_one_value_per_topic_after_an_outage_and_crash() -> Result<()> {
    let classes = json!([{ "name": "state", "topics": ["up/#"], "latest": true }]);
    on_both(1, json!({ "classes": classes }), |mut linked| {
        linked.cut()?;
        let mut publisher = client(port(&linked.site))?;
        for number in 0..300 {
            publisher.publish(&format!("up/{}", number % 3), number.to_string().as_bytes(), 1)?;
        }
        linked.metrics(|it| it["forwarding"]["dropped_replaced"] == 297 && adds_up(it))?;
        linked.site.nodes[0].kill();
        linked.site.nodes[0].start()?;
        linked.line.heal();
        let mut values = [(); 3].map(|()| linked.reader.payload().unwrap_or_default());
        values.sort();
        ensure!(values == [b"297", b"298", b"299"], "{values:?}");
        linked
            .metrics(|it| it["buffer"]["messages"] == 0 && it["forwarding"]["success"] == 3)
            .map(drop)
    })
}

#[test]
fn used_up_volume_cap_passes_only_classes_exempt_from_it_even_after_a_restart() -> Result<()> {
    let settings = json!({ "classes": alarms(), "cap": { "volume": "100KB/month" } });
    on_both(3, settings, |mut linked| {
        linked.site.nodes.iter().try_for_each(|node| noise(node, "up/bulk", 100))?;
        warns(&linked.site, "volume_used_up")?;
        linked.has_alarm("cluster_link_volume:hub", true)?;
        linked.site.nodes.iter_mut().for_each(Node::kill);
        linked.site.nodes.iter_mut().try_for_each(Node::spawn)?;
        linked.site.nodes.iter_mut().try_for_each(Node::wait_ready)?;
        running(&linked.site, HUB)?;
        eventually(SETTLE, || publish(linked.site.nodes[2].mqtt_port(), "up/alarm", "fire"))?;
        let mut crossed = std::collections::HashSet::new();
        while !crossed.contains(&b"fire"[..]) {
            crossed.insert(linked.reader.payload()?);
        }
        // Accept a range of message counts, because the link's logins and routes also use up the
        // volume cap, and each node may exceed the cap by one message.
        ensure!((60..=106).contains(&crossed.len()), "{} have crossed", crossed.len());
        linked.metrics(|it| it["volume"]["used"].as_u64() >= Some(102_400))?;
        linked.reader.expect_silence()?;
        change_link(&linked.site, HUB, &json!({ "cap": { "volume": "10MB/month" } }))?;
        while crossed.len() < 301 {
            crossed.insert(linked.reader.payload()?);
        }
        linked.has_alarm("cluster_link_volume:hub", false)
    })
}

/// Checks only a lower bound on the duration, which a slow machine cannot violate.
#[test]
fn link_rate_cap_applies_to_the_sum_of_all_nodes() -> Result<()> {
    on_both(3, json!({ "cap": { "rate": "50KB/s" } }), |mut linked| {
        let start = Instant::now();
        for (node, count) in linked.site.nodes.iter().zip([40, 240, 20]) {
            noise(node, "up/bulk", count)?;
        }
        (0..300).try_for_each(|_| linked.reader.payload().map(drop))?;
        ensure!(start.elapsed() > Duration::from_secs(5), "{:?}", start.elapsed());
        Ok(())
    })
}

#[test]
fn older_retained_value_sent_late_does_not_overwrite_a_newer_one_at_mosquitto() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let line = proxy(broker.port)?;
    let class = |name: &str, topic: &str, priority: u8| json!({ "name": name, "topics": [topic], "priority": priority });
    let mut site = site(line.address().port(), json!({ "classes": [class("low", "up/#", 1)] }))?;
    let mut reader = listener(broker.port, "up/#")?;
    line.set(Fault::reset());
    is_down(&site, HUB)?;
    let retain = |site: &Cluster, values: [(&str, &str); 2]| {
        let mut publisher = client(port(site))?;
        values.iter().try_for_each(|(topic, it)| {
            publisher.publish_retained(topic, it.as_bytes(), 1).map(drop)
        })
    };
    retain(&site, [("up/t", "old"), ("up/gone", "old")])?;
    change_link(&site, HUB, &json!({ "classes": [class("high", "up/#", 9)] }))?;
    retain(&site, [("up/t", "new"), ("up/gone", "")])?;
    site.nodes[0].kill();
    site.nodes[0].start()?;
    line.heal();
    expect_messages(&mut reader, &["up/t=new", "up/gone=", "up/t=old", "up/gone=old"])?;
    let mut late = listener(broker.port, "up/#")?;
    expect_messages(&mut late, &["up/t=new"])?;
    late.expect_silence()
}

#[test]
fn retained_sync_does_not_overtake_the_backlog_of_another_node() -> Result<()> {
    let settings = json!({ "classes": alarms(), "retained": "sync", "topics": ["up/state"] });
    let mut linked = Linked::start("mqtt", 3, settings)?;
    let link = link_becomes(&linked.site, HUB, |link| link["session"]["node"].is_string())?;
    let is_other = |node: &&Node| link["session"]["node"] != *node.options.name;
    let other = linked.site.nodes.iter().find(is_other).expect("two nodes do not run the link");
    linked.cut()?;
    noise(other, "up/bulk", 80)?;
    client(other.mqtt_port())?.publish_retained("up/state", b"done", 1)?;
    linked.line.set(Fault::bandwidth(20_000));
    let mut before = 0;
    while linked.reader.payload()? != b"done" {
        before += 1;
    }
    ensure!(before >= 80, "the retained value came after {before} of 80 earlier messages");
    Ok(())
}
