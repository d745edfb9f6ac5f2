//! Compression between SpanMQ clusters, and topic aliases towards other brokers.

use cluster_tests::client::{Packet, Property};
use cluster_tests::harness::links::{change_link, link_body, metrics_become, routes_learnt};
use cluster_tests::harness::{Fault, WAIT_TIMEOUT};

use crate::brokers::Foreign;
use crate::*;

const COUNT: usize = 200;
/// The packet with which a link client accepts the broker's offer of compression.
const ACCEPTANCE: &[u8] = b"\x30\x06\0\x02$z\0\x01";

fn reading(number: usize) -> String {
    format!(
        r#"{{"ts":{},"temperature":21.{},"humidity":45.5,"pressure":1013.2,"status":"ok"}}"#,
        1_800_000_000 + number,
        number % 97
    )
}

/// Sends sensor readings, and returns the average bytes per message on a site's link in
/// `direction`.
fn bytes_each(
    (site, link): (&Cluster, &str),
    direction: &str,
    from: u16,
    reader: &mut Client,
    topic: &str,
) -> Result<u64> {
    let bytes = || {
        anyhow::Ok(
            metrics_become(&site.nodes[0], link, |_| true)?["line"][direction]
                .as_u64()
                .unwrap_or(0),
        )
    };
    let (before, mut writer) = (bytes()?, client(from)?);
    for number in 0..COUNT {
        writer.publish(&format!("{topic}/{}", number % 5), reading(number).as_bytes(), 1)?;
    }
    for number in 0..COUNT {
        expect_messages(reader, &[&format!("{topic}/{}={}", number % 5, reading(number))])?;
    }
    Ok((bytes()? - before) / COUNT as u64)
}

fn is_compressed(bytes_each: u64) -> bool {
    (1..reading(0).len() as u64 * 2 / 3).contains(&bytes_each)
}

#[test]
fn cluster_link_compresses_until_compression_is_turned_off() -> Result<()> {
    let (site, hub) = (single("site")?, single(HUB)?);
    let mut reader = listener(port(&hub), "up/#")?;
    create_link(&site, &link_body("site", &hub, &[]))?;
    create_link(&hub, &link_body(HUB, &site, &["up/#"]))?;
    routes_learnt(&site.nodes[0], HUB, 1)?;
    for (mode, expected) in [("auto", true), ("off", false), ("always", true)] {
        change_link(&site, HUB, &json!({ "compression": mode }))?;
        running(&site, HUB)?;
        let bytes = bytes_each((&site, HUB), "sent", port(&site), &mut reader, "up")?;
        assert_eq!(is_compressed(bytes), expected, "{mode}: {bytes}");
        metrics_become(&site.nodes[0], HUB, |metrics| metrics["buffer"]["messages"] == 0)?;
    }
    Ok(())
}

#[test]
fn cluster_link_compresses_to_and_from_the_release() -> Result<()> {
    let Some(site) = release(&Setup::default(), "site")? else { return Ok(()) };
    let hub = single(HUB)?;
    create_link(&site, &link_body("site", &hub, &["down/#"]))?;
    create_link(&hub, &link_body(HUB, &site, &["up/#"]))?;
    for (from, to, topic) in [(&site, &hub, "up"), (&hub, &site, "down")] {
        let mut reader = listener(port(to), &format!("{topic}/#"))?;
        routes_learnt(&from.nodes[0], &to.name, 1)?;
        running(from, &to.name)?;
        let bytes = bytes_each((from, &to.name), "sent", port(from), &mut reader, topic)?;
        assert!(is_compressed(bytes), "{topic}: {bytes}");
    }
    Ok(())
}

#[test]
fn mqtt_link_compresses_both_directions_even_if_a_hub_node_relays_it() -> Result<()> {
    let hub = Setup::default().start(HUB, 2)?;
    let line = proxy(port(&hub))?;
    let site = site(line.address().port(), json!({}))?;
    let (mut at_hub, mut at_site) =
        (listener(port(&hub), "up/#")?, listener(port(&site), "down/#")?);
    subscribed(&site, 1)?;
    for is_relayed in [false, true] {
        let shown = hub.nodes[0].rest().get("/clients/site")?.expect(200)?;
        assert_eq!(shown["via"].is_string(), is_relayed, "{shown}");
        let up = bytes_each((&site, HUB), "sent", port(&site), &mut at_hub, "up")?;
        let down = bytes_each((&site, HUB), "received", port(&hub), &mut at_site, "down")?;
        assert!(is_compressed(up) && is_compressed(down), "{up}, {down}");
        eventually(SETTLE, || {
            let shown = hub.nodes[0].rest().get("/clients/site")?.expect(200)?;
            ensure!(shown["inflight_cnt"] == 0, "{shown}");
            metrics_become(&site.nodes[0], HUB, |metrics| metrics["buffer"]["messages"] == 0)
        })?;
        line.set(Fault::reset());
        is_down(&site, HUB)?;
        line.set_target(([127, 0, 0, 1], hub.nodes[1].mqtt_port()).into());
        line.heal();
        running(&site, HUB)?;
    }
    Ok(())
}

#[test]
fn compressed_link_to_a_rate_limited_hub_delivers_large_messages_in_order() -> Result<()> {
    let limits = r#"listeners.tcp.default { messages_rate = "100/s", limit_links = true }"#;
    let hub = Setup::default().config(limits).start(HUB, 1)?;
    let site = site(port(&hub), json!({ "compression": "always" }))?;
    let (mut reader, mut writer) = (listener(port(&hub), "up/#")?, client(port(&site))?);
    let noise: Vec<u8> = (0..300_000).map(|_| rand::random()).collect();
    let large = [reading(0).repeat(10_000).into_bytes(), noise.clone(), noise];
    let payloads = Vec::from_iter(
        large.into_iter().chain((0..300).map(|number| reading(number).into_bytes())),
    );
    payloads.iter().try_for_each(|payload| writer.publish("up/t", payload, 1).map(drop))?;
    payloads.iter().try_for_each(|payload| {
        ensure!(reader.payload()? == *payload);
        Ok(())
    })
}

#[test]
fn corrupt_compressed_packet_closes_only_its_own_connection() -> Result<()> {
    let hub = single(HUB)?;
    let mut other = listener(port(&hub), "t")?;
    let as_link = Connect::new("link").property(Property::User("spanmq-link".into(), "1".into()));
    let (mut link, _) = Client::connect(port(&hub), &as_link)?;
    link.send(ACCEPTANCE)?;
    link.publish("t", b"plain", 1)?;
    link.send(b"\x30\x07\0\x02$z\0\xff\xff")?;
    let last = link.expect_close(WAIT_TIMEOUT)?;
    assert!(matches!(last.last(), Some(Packet::Disconnect { code: 0x82, .. }) | None), "{last:?}");
    publish(port(&hub), "t", "later")?;
    expect_messages(&mut other, &["t=plain", "t=later"])
}

#[test]
fn link_to_mosquitto_uses_topic_aliases_and_redefines_them_after_a_reconnect() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let (line, topic) = (proxy(broker.port)?, format!("up/{}", "long/".repeat(60)));
    let site = site(line.address().port(), json!({}))?;
    let mut reader = listener(broker.port, "up/#")?;
    for _ in 0..2 {
        let bytes = bytes_each((&site, HUB), "sent", port(&site), &mut reader, &topic)?;
        assert!(bytes < topic.len() as u64, "{bytes}");
        metrics_become(&site.nodes[0], HUB, |metrics| metrics["buffer"]["messages"] == 0)?;
        line.set(Fault::reset());
        is_down(&site, HUB)?;
        line.heal();
        running(&site, HUB)?;
    }
    Ok(())
}
