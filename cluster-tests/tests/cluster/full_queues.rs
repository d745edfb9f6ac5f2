//! A full session queue or a full spool for a dead peer does not block publishers.

use std::time::Duration;

use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Node, NodeOptions, eventually, on_node};
use serde_json::Value;

const SETTLE: Duration = Duration::from_secs(30);

fn options(config: &str) -> NodeOptions {
    NodeOptions { config: Some(config.to_owned()), ..NodeOptions::default() }
}

fn create_offline_session(node: &Node, id: &str, filter: &str) -> anyhow::Result<()> {
    let (mut client, _) = Client::connect(node.mqtt_port(), &Connect::new(id).persistent())?;
    client.subscribe(filter, 1)?;
    client.send_packet(0xe0, &[])?;
    // Wait for the node to close the connection. Until then, messages would go to the connection
    // instead of the offline session's queue.
    client.expect_close(SETTLE)?;
    Ok(())
}

/// Waits until the alarm `name` contains `text`, or until it is cleared if `text` is `None`.
fn alarm(node: &Node, name: &str, text: Option<&str>) -> anyhow::Result<()> {
    eventually(SETTLE, || {
        let alarms = node.rest().get("/alarms")?.expect(200)?;
        let found = alarms.as_array().into_iter().flatten().find(|alarm| alarm["name"] == name);
        let said = found.and_then(|alarm| alarm["message"].as_str());
        let is_expected = match (said, text) {
            (Some(said), Some(text)) => said.contains(text),
            (said, text) => said.is_none() && text.is_none(),
        };
        anyhow::ensure!(is_expected, "{alarms}");
        Ok(())
    })
}

/// Waits until the node exports exactly this line.
fn exports(node: &Node, sample: &str) -> anyhow::Result<()> {
    let line = format!("\nspanmq_{sample}\n");
    eventually(SETTLE, || node.rest().get("/prometheus/stats")?.expect_text(200, &line))
}

fn logs(node: &Node, text: &str) -> anyhow::Result<()> {
    eventually(SETTLE, || {
        anyhow::ensure!(node.log().contains(text), "the log lacks {text}");
        Ok(())
    })
}

#[test]
fn backlog_on_disk_is_measured_after_a_restart_and_announced_before_its_end() -> anyhow::Result<()>
{
    let config = "mqtt.max_mqueue_len = 5\nlimits.session_stored_messages = 15\n";
    let mut cluster = Cluster::start_with("backlog", 1, &options(config))?;
    let node = &mut cluster.nodes[0];
    create_offline_session(node, "away", "t")?;
    let mut publisher = Client::simple(node.mqtt_port(), "publisher")?;
    for _ in 0..20 {
        assert_eq!(publisher.publish("t", b"waiting", 1)?, 0);
    }
    node.kill();
    node.start()?;
    exports(node, r#"backlog_messages{kind="session"} 20"#)?;
    exports(node, r#"backlog_top_messages{kind="session",queue="away"} 20"#)?;
    eventually(SETTLE, || {
        let text = node.rest().get("/prometheus/stats")?.text;
        let series = r#"spanmq_backlog_oldest_age_seconds{kind="session"} "#;
        let age_s = text.lines().find_map(|it| it.strip_prefix(series)?.parse::<f64>().ok());
        anyhow::ensure!(age_s >= Some(5.0), "{age_s:?}");
        Ok(())
    })?;
    alarm(node, "backlog_ending", Some("session \"away\" has reached its limit on messages"))?;
    // What an operator discards is counted and logged, but raises no alarm.
    on_node(node, &["clients", "kick", "away", "--yes"], 0)?;
    exports(node, r#"messages_lost_total{reason="discarded"} 20"#)?;
    logs(node, "acknowledged messages of session \"away\" are discarded")?;
    alarm(node, "backlog_ending", None)?;
    alarm(node, "messages_lost", None)
}

#[test]
fn queue_of_a_session_that_is_resumed_without_an_expiry_is_reported_as_lost() -> anyhow::Result<()>
{
    let cluster = Cluster::start_with("resumed", 1, &options(""))?;
    let node = &cluster.nodes[0];
    create_offline_session(node, "away", "t")?;
    let mut publisher = Client::simple(node.mqtt_port(), "publisher")?;
    // More than fit into the window, so that some are never sent.
    for _ in 0..120 {
        assert_eq!(publisher.publish("t", b"waiting", 1)?, 0);
    }
    let connect = Connect { resume: true, ..Connect::new("away") };
    let (away, is_present) = Client::connect(node.mqtt_port(), &connect)?;
    assert!(is_present);
    drop(away);
    exports(node, r#"messages_lost_total{reason="disconnected"} 120"#)?;
    alarm(node, "messages_lost", Some("session \"away\": the connection has ended"))
}

#[test]
fn full_queue_of_an_offline_session_affects_no_other_client() -> anyhow::Result<()> {
    let config = "mqtt.max_mqueue_len = 5\nlimits.session_stored_messages = 5\n";
    let cluster = Cluster::start_with("full", 1, &options(config))?;
    let node = &cluster.nodes[0];
    create_offline_session(node, "away", "#")?;
    let mut here = Client::simple(node.mqtt_port(), "here")?;
    here.subscribe("t", 1)?;
    let (mut publisher, _) = Client::connect(node.mqtt_port(), &Connect::new("old").v311())?;
    for number in 0..100 {
        let payload = number.to_string().into_bytes();
        assert_eq!(publisher.publish("t", &payload, 1)?, 0);
        assert_eq!(here.payload()?, payload);
    }
    here.expect_silence()?;
    alarm(node, "session_queue_full", Some("(\"away\" on n1@127.0.0.1)"))?;
    let metrics = node.rest().get("/metrics")?.expect(200)?;
    assert_eq!(metrics[0]["messages_dropped_evicted"], 90, "{metrics}");
    alarm(node, "messages_lost", Some("session \"away\": the queue has reached its limit"))?;
    exports(node, r#"messages_lost_total{reason="queue_full"} 90"#)?;
    logs(node, "acknowledged messages of session \"away\" are lost")?;
    let (mut away, _) = Client::connect(node.mqtt_port(), &Connect::new("away").persistent())?;
    for number in 90..100 {
        assert_eq!(away.payload()?, number.to_string().as_bytes());
    }
    alarm(node, "session_queue_full", None)
}

#[test]
fn kicking_a_full_offline_session_deletes_it_and_clears_the_queue_alarm() -> anyhow::Result<()> {
    let config = "mqtt.max_mqueue_len = 5\nlimits.session_stored_messages = 5\n";
    let cluster = Cluster::start_with("full", 1, &options(config))?;
    let node = &cluster.nodes[0];
    create_offline_session(node, "away", "#")?;
    let mut publisher = Client::simple(node.mqtt_port(), "publisher")?;
    for _ in 0..20 {
        assert_eq!(publisher.publish("t", b"waiting", 1)?, 0);
    }
    alarm(node, "session_queue_full", Some("away"))?;
    on_node(node, &["clients", "kick", "away", "--yes"], 0)?;
    alarm(node, "session_queue_full", None)?;
    let (_, present) = Client::connect(node.mqtt_port(), &Connect::new("away").persistent())?;
    assert!(!present);
    Ok(())
}

#[test]
fn full_spool_evicts_from_the_session_with_the_largest_backlog() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(
        "spool",
        3,
        &options("session.copies = 1\nlimits.peer_spool_bytes = 1MB\n"),
    )?;
    create_offline_session(&cluster.nodes[2], "everything", "#")?;
    create_offline_session(&cluster.nodes[2], "alarms", "alarm")?;
    let mut here = Client::simple(cluster.nodes[1].mqtt_port(), "here")?;
    here.subscribe("+", 1)?;
    cluster.nodes[2].kill();
    let connect = Connect::new("publisher").v311();
    let (mut publisher, _) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    let mut alarms = Vec::new();
    // Publish three times the spool's capacity.
    for number in 0..200 {
        let (topic, size) = if number % 10 == 0 { ("alarm", 10) } else { ("position", 16_000) };
        let payload = format!("{number:0size$}").into_bytes();
        assert_eq!(publisher.publish(topic, &payload, 1)?, 0, "{number}");
        assert!(here.payload()? == payload, "{number}");
        if topic == "alarm" {
            alarms.push(payload);
        }
    }
    here.expect_silence()?;
    let expected_text = "\"everything\" on n3@127.0.0.1";
    alarm(&cluster.nodes[0], "peer_sessions_full", Some(expected_text))?;
    alarm(&cluster.nodes[0], "messages_lost", Some("spool \"n3@127.0.0.1\""))?;
    cluster.nodes[2].start()?;
    let port = cluster.nodes[2].mqtt_port();
    let (mut client, _) = Client::connect(port, &Connect::new("alarms").persistent())?;
    for alarm in alarms {
        assert!(client.payload()? == alarm, "all of them, in order");
    }
    let (mut client, _) = Client::connect(port, &Connect::new("everything").persistent())?;
    let mut last = Value::Null;
    while last != 199 {
        last = serde_json::from_str(String::from_utf8(client.payload()?)?.trim_start_matches('0'))
            .unwrap_or(Value::from(0));
    }
    alarm(&cluster.nodes[0], "peer_sessions_full", None)
}

#[test]
fn spool_grows_beyond_its_base_size_and_the_memory_threshold_across_a_crash() -> anyhow::Result<()>
{
    let config = options("session.copies = 1\nlimits.memory_bytes = 160MB\n");
    let mut cluster = Cluster::start_with("spool-room", 3, &config)?;
    create_offline_session(&cluster.nodes[2], "away", "t")?;
    cluster.nodes[2].kill();
    let payload = |number: u16| number.to_be_bytes().repeat(125_000);
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "publisher")?;
    for number in 0..500 {
        assert_eq!(publisher.publish("t", &payload(number), 1)?, 0, "{number}");
    }
    cluster.nodes[0].kill();
    cluster.nodes[0].start()?;
    cluster.nodes[2].start()?;
    let port = cluster.nodes[2].mqtt_port();
    let (mut client, _) = Client::connect(port, &Connect::new("away").persistent())?;
    for number in 0..500 {
        assert!(client.payload()? == payload(number), "message {number} is missing");
    }
    Ok(())
}

#[test]
fn drop_newest_overflow_disconnects_a_3_1_1_publisher_and_logs_why() -> anyhow::Result<()> {
    let config = "mqtt.max_mqueue_len = 1\n\
                  limits { session_stored_messages = 1, session_overflow = drop_newest }\n";
    let cluster = Cluster::start_with("refuse", 1, &options(config))?;
    let node = &cluster.nodes[0];
    create_offline_session(node, "away", "t")?;
    let (mut publisher, _) = Client::connect(node.mqtt_port(), &Connect::new("old").v311())?;
    for _ in 0..2 {
        assert_eq!(publisher.publish("t", b"x", 1)?, 0);
    }
    publisher.send_publish("t", b"x", 1, false, &[])?;
    publisher.expect_close(SETTLE)?;
    eventually(SETTLE, || {
        let log = node.log();
        let why = log.lines().find(|line| line.contains("MQTT 3.1.1 cannot report a refusal"));
        let named = why.is_some_and(|line| line.contains("old") && line.contains("is full"));
        anyhow::ensure!(named, "{log}");
        Ok(())
    })
}
