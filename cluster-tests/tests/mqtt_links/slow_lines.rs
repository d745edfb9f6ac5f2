//! Cluster links and MQTT links over a connection limited to 20 kB/s.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_tests::client::Packet;
use cluster_tests::harness::Fault;
use cluster_tests::harness::links::{link_body, metrics_become, routes_learnt};

use crate::*;

const BYTES_PER_S: u32 = 20_000;

/// A site that sends `up/#` through a bandwidth-limited proxy to a hub with a subscriber.
struct Slow {
    site: Cluster,
    _hub: Cluster,
    line: FaultProxy,
    subscriber: Client,
    connections: u64,
}

impl Slow {
    fn start(protocol: &str) -> Result<Self> {
        let (site, hub) = (single("site")?, single(HUB)?);
        let line = FaultProxy::line(([127, 0, 0, 1], port(&hub)).into())?;
        let subscriber = listener(port(&hub), "up/#")?;
        if protocol == "mqtt" {
            link(&site, line.address().port(), json!({}))?;
        } else {
            let mut body = link_body("site", &hub, &[]);
            body["server"] = line.address().to_string().into();
            create_link(&site, &body)?;
            create_link(&hub, &link_body(HUB, &site, &["up/#"]))?;
            running(&site, HUB)?;
            routes_learnt(&site.nodes[0], HUB, 1)?;
        }
        line.set(Fault::bandwidth(BYTES_PER_S));
        let connections = line.effects.connections.load(Ordering::Relaxed);
        Ok(Self { site, _hub: hub, line, subscriber, connections })
    }

    fn has_not_reconnected(&self) -> Result<()> {
        ensure!(self.line.effects.connections.load(Ordering::Relaxed) == self.connections);
        Ok(())
    }

    /// Sends a message that takes 35 s to transfer, which exceeds the acknowledgement timeout.
    fn forwards_a_large_message(mut self) -> Result<()> {
        let large: Vec<u8> = (0..35 * BYTES_PER_S).map(|_| rand::random()).collect();
        let mut publisher = client(port(&self.site))?;
        for payload in [&large[..], b"behind"] {
            publisher.publish("up/t", payload, 1)?;
        }
        let first = self.subscriber.receive(2 * SETTLE)?;
        ensure!(matches!(first, Some(Packet::Publish { payload, .. }) if payload == large));
        ensure!(self.subscriber.payload()? == b"behind");
        self.has_not_reconnected()
    }

    /// Publishes at twice the available bandwidth, and expects a backlog warning and an alarm.
    fn warns_of_a_growing_backlog(mut self) -> Result<()> {
        let (mut publisher, mut sent) = (client(port(&self.site))?, 0);
        let rest = self.site.nodes[0].rest();
        let began = std::time::Instant::now();
        let link = eventually(2 * SETTLE, || {
            // Keep up 40 messages a second, however long the REST call takes.
            while u128::from(sent) < 20 + began.elapsed().as_millis() / 25 {
                let payload: Vec<u8> = (0..1_000).map(|_| rand::random()).collect();
                publisher.publish("up/t", &payload, 0)?;
                sent += 1;
            }
            std::thread::sleep(Duration::from_millis(500));
            let link = rest.get(&format!("/cluster/links/{HUB}"))?.expect(200)?;
            ensure!(link["warnings"].to_string().contains("backlog_not_shrinking"), "{link}");
            Ok(link)
        })?;
        let warnings = link["warnings"].to_string();
        ensure!(link["status"] == "running", "{link}");
        ensure!(warnings.contains("kB/s") && warnings.contains("drains in"), "{warnings}");
        eventually(SETTLE, || {
            let alarms = rest.get("/alarms")?.expect(200)?.to_string();
            ensure!(alarms.contains("cluster_link_backlog:hub"), "{alarms}");
            Ok(())
        })?;
        let metrics = metrics_become(&self.site.nodes[0], HUB, |_| true)?;
        let successes = metrics["forwarding"]["success"].as_u64();
        ensure!(successes < Some(sent * 3 / 4), "{successes:?} of {sent} exceed the bandwidth");
        self.line.heal();
        (0..sent).try_for_each(|_| self.subscriber.payload().map(drop))?;
        metrics_become(&self.site.nodes[0], HUB, |it| it["forwarding"]["success"] == sent)?;
        self.has_not_reconnected()
    }
}

/// Runs the large-message case and the backlog case, each on a cluster link and on an MQTT link.
/// All four run in parallel, because they mostly wait.
#[test]
fn slow_link_forwards_a_large_message_and_a_backlog_without_reconnecting() -> Result<()> {
    let cases = [Slow::forwards_a_large_message, Slow::warns_of_a_growing_backlog];
    let runs = ["link", "mqtt"].map(|protocol| {
        let run = move |case: fn(Slow) -> Result<()>| {
            Slow::start(protocol).and_then(case).map_err(|error| error.context(protocol))
        };
        cases.map(|case| std::thread::spawn(move || run(case)))
    });
    runs.into_iter().flatten().try_for_each(|run| run.join().expect("no panic"))
}
