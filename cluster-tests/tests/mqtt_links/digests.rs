//! Retained sync between SpanMQ clusters, which compares digests.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_tests::client::{Packet, Property};
use cluster_tests::harness::Fault;

use crate::retained::{retain, wait_for_retained, wait_for_retained_count};
use crate::*;

/// What one comparison without differences may cost, in both directions together.
const IDLE_BYTES_MAX: u64 = 2_000;

fn compares_every_second() -> Setup {
    Setup::default().config("links.resync_interval = 1s")
}

fn comparing(name: &str) -> Result<Cluster> {
    compares_every_second().start(name, 1)
}

fn hub_with(setup: Setup) -> Result<Cluster> {
    setup.start(HUB, 1)
}

/// Settings with which only a comparison can find what changed during an outage.
fn synced(more: Value) -> Value {
    let mqtt = json!({ "session_expiry": "0s" });
    let mut settings = json!({ "retained": "sync", "compression": "off", "mqtt": mqtt });
    spanmq_link_protocol::config::merge(&mut settings, &more);
    settings
}

fn fill(port: u16, prefix: &str, count: u64) -> Result<()> {
    let mut writer = client(port)?;
    for n in (0..count).rev() {
        let payload = format!("{:032x}", rand::random::<u128>());
        let qos = u8::from(n % 500 == 0);
        ensure!(writer.publish_retained(&format!("{prefix}/{n}"), payload.as_bytes(), qos)? < 0x80);
    }
    Ok(())
}

fn compared(local: &Cluster, link: &str, values: u64) -> Result<()> {
    let report = json!({ "state": "complete", "received": values, "repaired": 0 });
    eventually(10 * SETTLE, || link_becomes(local, link, |it| it["retained_sync"] == report))
        .map(drop)
}

fn bytes_so_far(line: &FaultProxy) -> u64 {
    line.effects.bytes.load(Ordering::Relaxed)
}

/// The bytes on the line from the start of the next comparison to the start of the one after it.
fn cost_of_a_comparison(line: &FaultProxy) -> Result<u64> {
    let at_next_connection = || {
        let connections = || line.effects.connections.load(Ordering::Relaxed);
        let before = connections();
        eventually(SETTLE, || {
            ensure!(connections() > before, "no comparison starts");
            Ok(bytes_so_far(line))
        })
    };
    let before = at_next_connection()?;
    Ok(at_next_connection()? - before)
}

/// Publishes retained messages while the link is cut.
fn during_an_outage(site: &Cluster, line: &FaultProxy, port: u16, values: &[&str]) -> Result<()> {
    line.set(Fault::reset());
    is_down(site, HUB)?;
    retain(port, values)?;
    line.heal();
    Ok(())
}

fn stored(port: u16, topic: &str) -> Result<Vec<Vec<u8>>> {
    let mut reader = client(port)?;
    reader.subscribe(topic, 0)?;
    reader.payloads_until_silence()
}

/// Returns the bytes of a comparison without differences, and those of finding and repairing three.
fn costs_with(values: u64) -> Result<(u64, u64)> {
    let (hub, site) = (hub_with(Setup::default())?, comparing("site")?);
    fill(port(&hub), "down", values)?;
    let line = proxy(port(&hub))?;
    link(&site, line.address().port(), synced(json!({})))?;
    compared(&site, HUB, values)?;
    let idle = cost_of_a_comparison(&line)?;

    let before = bytes_so_far(&line);
    during_an_outage(&site, &line, port(&hub), &["down/1=changed", "down/2=", "down/new=1"])?;
    eventually(4 * SETTLE, || {
        let [changed, deleted, new] =
            ["down/1", "down/2", "down/new"].map(|it| stored(port(&site), it));
        ensure!(changed? == [b"changed"] && deleted?.is_empty() && new? == [b"1"]);
        Ok(())
    })?;
    Ok((idle, bytes_so_far(&line) - before))
}

#[test]
fn cost_of_a_comparison_follows_the_differences_and_not_the_values() -> Result<()> {
    // A download would take 400 kB.
    let (idle, repair) = costs_with(5_000)?;
    ensure!(idle < IDLE_BYTES_MAX && repair < 30_000, "{idle} and {repair} bytes");
    Ok(())
}

#[test]
#[ignore = "takes a minute in a debug build"]
#[allow(clippy::print_stdout)]
fn comparison_of_100_000_unchanged_values_costs_less_than_10_kb() -> Result<()> {
    let (idle, repair) = costs_with(100_000)?;
    println!("{idle} bytes without differences, {repair} bytes with three");
    ensure!(idle < IDLE_BYTES_MAX && repair < 30_000);
    Ok(())
}

#[test]
fn cluster_link_compares_digests() -> Result<()> {
    compares_digests(&comparing("a")?, &comparing("b")?)
}

#[test]
fn release_asks_for_digests_and_answers_with_them() -> Result<()> {
    let Some(a) = release(&compares_every_second(), "a")? else { return Ok(()) };
    compares_digests(&a, &comparing("b")?)?;
    drop(a);
    let Some(b) = release(&compares_every_second(), "b")? else { return Ok(()) };
    compares_digests(&comparing("a")?, &b)
}

fn compares_digests(a: &Cluster, b: &Cluster) -> Result<()> {
    fill(port(b), "s", 1_000)?;
    let line = proxy(port(b))?;
    let settings = json!({ "retained": "sync", "topics": ["s/#"], "server": line.address(), "compression": "off" });
    transit::half(a, b, settings)?;
    transit::half(b, a, json!({ "topics": [] }))?;
    compared(a, "b", 1_000)?;
    let cost = cost_of_a_comparison(&line)?;
    ensure!(cost < IDLE_BYTES_MAX, "{cost} bytes");
    Ok(())
}

#[test]
fn differences_that_need_no_repair_do_not_cost_again() -> Result<()> {
    let (hub, site) = (hub_with(Setup::default())?, comparing("site")?);
    for (cluster, prefix) in [(&hub, "down/hub"), (&hub, "up/hub"), (&site, "down/site")] {
        fill(port(cluster), prefix, 500)?;
    }
    retain(port(&site), &["up/site=1"])?;
    let line = proxy(port(&hub))?;
    link(&site, line.address().port(), synced(json!({})))?;
    compared(&site, HUB, 1_001)?;
    let cost = cost_of_a_comparison(&line)?;
    ensure!(cost < IDLE_BYTES_MAX, "{cost} bytes");
    // A remembered difference still ends when the remote deletes the topic.
    during_an_outage(&site, &line, port(&hub), &["down/site/7="])?;
    wait_for_retained_count(&site, 1_000)
}

#[test]
fn digests_apply_the_mountpoint_the_prefixes_and_the_rules_for_each_delivery() -> Result<()> {
    let setup = Setup::default()
        .config(r#"listeners.tcp.tenants { bind = "127.0.0.1:0", mountpoint = "t/" }"#)
        .config("authorization.check_on_delivery = true")
        .file(
            "acl.conf",
            r#"{deny, {user, "site"}, subscribe, ["r/down/secret/#"]}. {allow, all}."#,
        );
    let (hub, site) = (hub_with(setup)?, comparing("site")?);
    retain(port(&hub), &["t/r/down/a=1", "t/r/down/b=1", "t/r/down/secret/a=1", "r/down/c=1"])?;
    retain(port(&hub), &["t/r/down/secret/b="])?;
    let line = proxy(hub.nodes[0].addresses().mqtt["tcp:tenants"].port())?;
    let settings = json!({ "username": "site", "local_prefix": "l/", "remote_prefix": "r/" });
    link(&site, line.address().port(), synced(settings))?;
    compared(&site, HUB, 2)?;
    during_an_outage(&site, &line, port(&hub), &["t/r/down/a=2", "t/r/down/b="])?;
    wait_for_retained(port(&site), &["l/down/a=2"])?;

    let connect = Connect::new("curious").user("site");
    let mut reader = Client::connect(line.address().port(), &connect)?.0;
    let (code, answer) = ask(&mut reader, "#", WHOLE_FILTER)?;
    ensure!(code == 0 && answer.contains("r/down/a"), "{answer}");
    ensure!(!answer.contains("secret") && !answer.contains("down/c"), "{answer}");
    Ok(())
}

/// A query about all topics of a filter, with an answer of up to 100 bytes.
const WHOLE_FILTER: &str = "B2QBAQ==";

/// Sends a digest query. Returns the code of its SUBACK, and its answer as text.
fn ask(client: &mut Client, filter: &str, query: &str) -> Result<(u8, String)> {
    let mut body = vec![0, 1];
    let query = Property::User("spanmq-digest-query".into(), query.into());
    cluster_tests::client::properties(&mut body, &[query]);
    cluster_tests::client::binary(&mut body, filter.as_bytes());
    body.push(0);
    client.send_packet(0x82, &body)?;
    let mut answer = String::new();
    loop {
        match client.read()? {
            Packet::Publish { payload, .. } => answer = String::from_utf8_lossy(&payload).into(),
            Packet::SubAck { codes, .. } => return Ok((codes[0], answer)),
            other => anyhow::bail!("unexpected {other:?}"),
        }
    }
}

#[test]
fn digest_query_needs_the_right_to_subscribe_and_subscribes_to_nothing() -> Result<()> {
    let rules = r#"{deny, all, subscribe, ["closed/#"]}. {allow, all}."#;
    let hub = hub_with(Setup::default().file("acl.conf", rules))?;
    retain(port(&hub), &["closed/a=1", "open/a=1"])?;
    let mut reader = Client::simple(port(&hub), "reader")?;
    assert_eq!(ask(&mut reader, "closed/#", WHOLE_FILTER)?, (0x87, String::new()));
    assert_eq!(ask(&mut reader, "open/#", "malformed")?, (0x80, String::new()));
    assert_eq!(ask(&mut reader, "$share/g/open/#", WHOLE_FILTER)?, (0x80, String::new()));
    assert!(ask(&mut reader, "open/#", WHOLE_FILTER)?.1.contains("open/a"));
    has_filters(&hub, "reader", &[])
}

#[test]
fn filter_is_downloaded_if_the_remote_denies_a_topic_by_its_name() -> Result<()> {
    let rules = r#"{allow, all, subscribe, [{eq, "down/#"}]}.
        {deny, {clientid, "site:retained"}, subscribe, ["down/a"]}. {allow, all}."#;
    let (hub, site) = (hub_with(Setup::default().file("acl.conf", rules))?, single("site")?);
    retain(port(&hub), &["down/a=1", "down/b=1"])?;
    let line = proxy(port(&hub))?;
    link(&site, line.address().port(), synced(json!({})))?;
    wait_for_retained_count(&site, 2)?;
    during_an_outage(&site, &line, port(&hub), &["down/a=2"])?;
    wait_for_retained(port(&site), &["down/a=2", "down/b=1"])
}

#[test]
fn received_topics_are_repaired_although_a_wider_sent_filter_is_denied() -> Result<()> {
    let rules = r#"{allow, all, subscribe, ["t/down/#"]}. {deny, {clientid, "site:retained"}, subscribe, ["t/#"]}. {allow, all}."#;
    let (hub, site) = (hub_with(Setup::default().file("acl.conf", rules))?, single("site")?);
    retain(port(&hub), &["t/down/a=1"])?;
    fill(port(&hub), "t/down/more", 200)?;
    let line = proxy(port(&hub))?;
    link(&site, line.address().port(), synced(json!({ "topics": ["t/down/#"], "send": ["t/#"] })))?;
    wait_for_retained_count(&site, 201)?;
    link_becomes(&site, HUB, |it| it["retained_sync"]["state"] == "complete")?;
    during_an_outage(&site, &line, port(&hub), &["t/down/a=2"])?;
    eventually(SETTLE, || {
        ensure!(stored(port(&site), "t/down/a")? == [b"2"], "the value is not repaired");
        Ok(())
    })
}

#[test]
fn value_that_expires_only_at_the_remote_is_deleted() -> Result<()> {
    let hub = hub_with(Setup::default().config("retainer.msg_expiry_interval = 3s"))?;
    let site = comparing("site")?;
    link(&site, port(&hub), synced(json!({})))?;
    subscribed(&site, 1)?;
    let mut here = listener(port(&site), "down/a")?;
    retain(port(&hub), &["down/a=1"])?;
    expect_messages(&mut here, &["down/a=1"])?;
    let deletion = here.receive(SETTLE + Duration::from_secs(3))?;
    ensure!(matches!(deletion, Some(Packet::Publish { payload, .. }) if payload.is_empty()));
    Ok(())
}

/// A payload that ends with its own CRC-32. All such payloads have the same CRC-32.
fn frame(body: &[u8]) -> Vec<u8> {
    let step = |crc: u32, _| (crc >> 1) ^ (0xedb8_8320 * (crc & 1));
    let crc = body.iter().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), step));
    [body, &(!crc).to_le_bytes()].concat()
}

#[test]
fn values_with_equal_checksums_are_compared_in_memory_and_on_disk() -> Result<()> {
    let hub = hub_with(Setup::default().config("retainer.backend.cache_size = 1KB"))?;
    let (site, line, mut device) = (comparing("site")?, proxy(port(&hub))?, client(port(&hub))?);
    let mut write = |byte| {
        let mut values = [("down/small", 10), ("down/large", 100_000)].into_iter();
        values.try_for_each(|(topic, size)| {
            device.publish_retained(topic, &frame(&vec![byte; size]), 1).map(drop)
        })
    };
    write(1)?;
    link(&site, line.address().port(), synced(json!({})))?;
    compared(&site, HUB, 2)?;
    eventually(SETTLE, || {
        ensure!(cost_of_a_comparison(&line)? < IDLE_BYTES_MAX, "the large value is read again");
        Ok(())
    })?;
    line.set(Fault::reset());
    is_down(&site, HUB)?;
    write(2)?;
    line.heal();
    eventually(SETTLE, || {
        ensure!(stored(port(&site), "down/small")? == [frame(&[2; 10])]);
        ensure!(stored(port(&site), "down/large")? == [frame(&vec![2; 100_000])]);
        Ok(())
    })
}
