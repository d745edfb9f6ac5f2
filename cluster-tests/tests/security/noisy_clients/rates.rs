//! Rate limits. The tests assert only minimum durations, so a busy machine cannot fail them.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::Result;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{Setup, create_link, link_body, routes_learnt};
use cluster_tests::harness::{Cluster, on_node};

fn limited(size: usize, limits: &str) -> Result<Cluster> {
    Setup::default().config(&format!("listeners.tcp.default {{ {limits} }}")).start("rates", size)
}

/// Sends `count` messages without waiting, and returns the time until the last one has arrived.
fn time_of(
    publisher: &mut Client,
    reader: &mut Client,
    count: usize,
    bytes: usize,
) -> Result<Duration> {
    let (began, payload) = (Instant::now(), |number: usize| vec![number as u8; bytes]);
    (0..count).try_for_each(|number| {
        publisher.send_publish("t", &payload(number), 0, false, &[]).map(drop)
    })?;
    for number in 0..count {
        assert_eq!(reader.payload()?, payload(number));
    }
    Ok(began.elapsed())
}

fn reader(cluster: &Cluster) -> Result<Client> {
    let mut reader = Client::simple(cluster.nodes[0].mqtt_port(), "reader")?;
    reader.subscribe("t", 0)?;
    Ok(reader)
}

#[test]
fn throttled_client_loses_no_message_and_does_not_time_out_even_if_relayed() -> Result<()> {
    let cluster = limited(2, r#"messages_rate = "20/s", messages_burst = "20/1h""#)?;
    let (home, mut reader) = (&cluster.nodes[0], reader(&cluster)?);
    let connect = Connect { keep_alive_s: 2, ..Connect::new("fast").persistent() };
    for node in &cluster.nodes {
        let (mut fast, _) = Client::connect(node.mqtt_port(), &connect)?;
        assert!(time_of(&mut fast, &mut reader, 130, 1)? >= Duration::from_secs(4));
        assert!(fast.publish("other", b"", 1)? < 0x80);
        let top = on_node(home, &["clients", "top", "--limit", "2"], 0)?.0;
        assert!(top.lines().any(|row| row.contains("fast") && row.contains(" 131 ")), "{top}");
        fast.disconnect()?;
    }
    assert!(home.metric("spanmq_publishes_rate_limited_total")? > 0.0);
    let listeners = on_node(home, &["listeners"], 0)?.0;
    assert!(listeners.contains("messages_burst 20/1h, messages_rate 20/1s"), "{listeners}");
    Ok(())
}

#[test]
fn message_larger_than_the_byte_rate_passes_and_delays_the_next() -> Result<()> {
    let cluster = limited(1, r#"bytes_rate = "10KB/s""#)?;
    let mut large = Client::simple(cluster.nodes[0].mqtt_port(), "large")?;
    assert!(
        time_of(&mut large, &mut reader(&cluster)?, 2, 30_000)? >= Duration::from_millis(1_800)
    );
    Ok(())
}

#[test]
fn rate_limited_client_that_disconnects_loses_no_publish_and_triggers_no_will() -> Result<()> {
    let cluster = limited(1, r#"messages_rate = "20/s""#)?;
    let mut reader = reader(&cluster)?;
    let (mut brief, _) = Client::connect(
        cluster.nodes[0].mqtt_port(),
        &Connect::new("brief").will("t", b"gone", 0, false),
    )?;
    (0..50).try_for_each(|number| brief.send_publish("t", &[number], 0, false, &[]).map(drop))?;
    brief.disconnect()?;
    for number in 0..50 {
        assert_eq!(reader.payload()?, [number]);
    }
    reader.expect_silence()
}

#[test]
fn connections_above_the_rate_limit_are_delayed_not_refused() -> Result<()> {
    let cluster = limited(1, r#"max_conn_rate = "5/s""#)?;
    let began = Instant::now();
    for number in 0..16 {
        Client::simple(cluster.nodes[0].mqtt_port(), &format!("c{number}"))?;
    }
    assert!(began.elapsed() >= Duration::from_secs(2));
    Ok(())
}

#[test]
fn links_are_exempt_from_rate_limits_unless_limit_links_is_set() -> Result<()> {
    for limits_links in [false, true] {
        let here = limited(1, &format!(r#"bytes_rate = "1KB/s", limit_links = {limits_links}"#))?;
        let (there, mut reader) = (Setup::default().start("there", 1)?, reader(&here)?);
        create_link(&here, &link_body("rates", &there, &["t"]))?;
        create_link(&there, &link_body("there", &here, &[]))?;
        routes_learnt(&there.nodes[0], "rates", 1)?;
        let mut source = Client::simple(there.nodes[0].mqtt_port(), "source")?;
        // Send one message at a time, because a link would batch queued messages into one packet.
        for _ in 0..2 {
            time_of(&mut source, &mut reader, 1, 4_000)?;
        }
        assert_eq!(
            here.nodes[0].metric("spanmq_publishes_rate_limited_total")? > 0.0,
            limits_links
        );
    }
    Ok(())
}

#[test]
fn throttled_client_that_disconnects_and_returns_loses_no_publish_and_triggers_no_will()
-> Result<()> {
    let cluster = limited(2, r#"messages_rate = "5/1h""#)?;
    let mut reader = reader(&cluster)?;
    for (is_persistent, returns_to) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let connect = Connect::new(&format!("logger-{is_persistent}-{returns_to}"));
        let connect = if is_persistent { connect.persistent() } else { connect };
        let with_will = connect.clone().will("t", b"gone", 0, false);
        let (mut old, _) = Client::connect(cluster.nodes[0].mqtt_port(), &with_will)?;
        (0..200)
            .try_for_each(|number| old.send_publish("t", &[number], 0, false, &[]).map(drop))?;
        old.send(&[0xE0, 0])?;
        for number in 0..5 {
            assert_eq!(reader.payload()?, [number]);
        }
        let (mut new, _) = Client::connect(cluster.nodes[returns_to].mqtt_port(), &connect)?;
        new.send_publish("t", &[200], 0, false, &[])?;
        for number in 5..=200 {
            assert_eq!(reader.payload()?, [number], "{is_persistent}, node {returns_to}");
        }
    }
    reader.expect_silence()
}

#[test]
fn clients_that_gave_up_use_none_of_the_connection_rate() -> Result<()> {
    let cluster = limited(1, r#"max_conn_rate = "1/2s""#)?;
    let (node, mut reader) = (&cluster.nodes[0], reader(&cluster)?);
    let send = |bytes: &[u8]| TcpStream::connect(("127.0.0.1", node.mqtt_port()))?.write_all(bytes);
    let connect = b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01c";
    // At this rate, serving these attempts would take longer than the reader waits.
    (0..200).try_for_each(|_| send(connect))?;
    // This client does not wait for its CONNACK either, but has something to say.
    send(&[&connect[..], b"\x30\x05\0\x01thi\xe0\0"].concat())?;
    assert_eq!(reader.payload()?, b"hi");
    assert!(node.metric(r#"spanmq_connects_total{result="left"}"#)? >= 190.0);
    Ok(())
}
