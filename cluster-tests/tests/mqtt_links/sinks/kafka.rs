//! Kafka links against librdkafka's mock cluster; kcat reads the records back.

use std::collections::{BTreeMap, BTreeSet};

use cluster_tests::client::Property;
use cluster_tests::harness::kafka::{Kafka, LOGIN};

use super::*;

fn producing(kafka: &Kafka, mut more: Value) -> Result<Cluster> {
    spanmq_link_protocol::config::merge(
        &mut more,
        &json!({ "resource_opts": { "health_check_interval": "1s" } }),
    );
    sending("kafka", &kafka.servers, more)
}

fn payloads(kafka: &Kafka) -> Result<Vec<usize>> {
    kafka
        .records("out")?
        .iter()
        .map(|it| Ok(it["payload"].as_str().unwrap_or_default().parse()?))
        .collect()
}

fn partitions_by_key(kafka: &Kafka, topic: &str) -> Result<BTreeMap<String, u64>> {
    let pair = |it: &Value| Some((it["key"].as_str()?.to_owned(), it["partition"].as_u64()?));
    Ok(kafka.records(topic)?.iter().filter_map(pair).collect())
}

#[test]
fn key_partitioning_matches_the_java_client_also_after_adding_partitions() -> Result<()> {
    let Some(mut kafka) = Kafka::start(&[])? else { return Ok(()) };
    let (keys, file) = (
        Vec::from_iter((0..40).map(|number| format!("gerät-{}", number * 37))),
        tempfile::NamedTempFile::new()?,
    );
    std::fs::write(&file, keys.iter().map(|key| format!("{key}:x\n")).collect::<String>())?;
    kafka.command("topic out 2")?;
    let site = producing(&kafka, json!({ "kafka": { "topic": "${topic.2}" } }))?;
    for (round, count) in [(1, 2), (2, 7)] {
        ["out", "reference"]
            .iter()
            .try_for_each(|topic| kafka.command(&format!("topic {topic} {count}")))?;
        kafka.kcat(
            "reference",
            &[
                "-P",
                "-K:",
                "-X",
                "partitioner=murmur2_random",
                "-l",
                &file.path().to_string_lossy(),
            ],
        )?;
        std::thread::sleep(std::time::Duration::from_millis(1_100));
        keys.iter().try_for_each(|key| {
            Client::simple(port(&site), key)?.publish("up/out", b"x", 1).map(drop)
        })?;
        settles(&site, round * 40, 0)?;
        let ours = partitions_by_key(&kafka, "out")?;
        ensure!(
            ours == partitions_by_key(&kafka, "reference")?
                && BTreeSet::from_iter(ours.values()).len() == count,
            "{ours:?}"
        );
    }
    Ok(())
}

#[test]
fn user_properties_become_kafka_headers_with_every_compression_codec() -> Result<()> {
    let Some(kafka) = Kafka::start(&[])? else { return Ok(()) };
    let site = producing(&kafka, json!({ "kafka": { "topic": "out" } }))?;
    let (mut device, value) = (Client::simple(port(&site), "d1")?, "reading ".repeat(50));
    let properties = ["1", "2"].map(|value| Property::User("k".into(), value.into()));
    for (count, (codec, acks)) in
        (1..).zip([("none", "all"), ("gzip", "1"), ("snappy", "all"), ("lz4", "all")])
    {
        change_link(
            &site,
            HUB,
            &json!({ "kafka": { "topic": codec, "compression": codec, "acks": acks } }),
        )?;
        let id = device.send_publish("up/a", value.as_bytes(), 1, false, &properties)?;
        device.finish_publish(id, 1)?;
        settles(&site, count, 0)?;
        let record = &kafka.records(codec)?[0];
        ensure!(record["key"] == "d1" && record["payload"] == value, "{record}");
        let headers = record["headers"].as_array().cloned().unwrap_or_default();
        ensure!(
            headers[0] == "spanmq-id"
                && headers[2..] == ["spanmq-topic", "up/a", "k", "1", "k", "2"],
            "{record}"
        );
    }
    Ok(())
}

#[test]
fn kafka_link_follows_partition_leader_changes_and_keeps_the_order() -> Result<()> {
    let Some(mut kafka) = Kafka::start(&[])? else { return Ok(()) };
    ["topic out 1", "leader out 0 1"].iter().try_for_each(|line| kafka.command(line))?;
    let site = producing(&kafka, json!({ "kafka": { "topic": "out", "timeout": "3s" } }))?;
    let faults =
        [&[][..], &["leader out 0 2"], &["down 2", "leader out 0 3"], &["produce-errors 19 19 6"]];
    for (round, lines) in faults.iter().enumerate() {
        lines.iter().try_for_each(|line| kafka.command(line))?;
        publish_numbers(&site, round * 50..(round + 1) * 50)?;
        settles(&site, (round as u64 + 1) * 50, 0)?;
    }
    kafka.command("up")?;
    ensure!(payloads(&kafka)? == Vec::from_iter(0..200));
    kafka.command("down")?;
    fails_with(&site, "kafka_unavailable")
}

#[test]
fn kafka_topic_errors_buffer_messages_and_oversized_records_are_dead_lettered() -> Result<()> {
    let Some(mut kafka) = Kafka::start(&[])? else { return Ok(()) };
    // Kafka error 3 is UNKNOWN_TOPIC_OR_PARTITION; 29, used below, is TOPIC_AUTHORIZATION_FAILED.
    ["topic out 1", "topic-error out 3"].iter().try_for_each(|line| kafka.command(line))?;
    let site =
        producing(&kafka, json!({ "kafka": { "topic": "out", "max_record_bytes": "10KB" } }))?;
    let mut reader = listener(port(&site), "up/dead")?;
    publish_numbers(&site, 0..3)?;
    fails_with(&site, "kafka_topic_missing")?;
    kafka.command("topic-error out 29")?;
    fails_with(&site, "kafka_topic_denied")?;
    let (steps, said) = on_node(&site.nodes[0], &["link", "test", HUB], 5)?;
    ensure!(steps.contains("login      ok") && said.contains("kafka-acls.sh"), "{steps}{said}");
    kafka.command("topic-error out 0")?;
    settles(&site, 3, 0)?;
    publish(port(&site), "up/large", &"x".repeat(20_000))?;
    // The errors below are MESSAGE_TOO_LARGE (10), RECORD_LIST_TOO_LARGE (18), INVALID_RECORD (87).
    ensure!(dead_letter(&mut reader)?["reason"] == "kafka_record_too_large");
    for (error, reason) in
        [(10, "kafka_record_too_large"), (18, "kafka_record_too_large"), (87, "message_refused")]
    {
        kafka.command(&format!("produce-errors {error}"))?;
        publish_numbers(&site, [error])?;
        let letter = dead_letter(&mut reader)?;
        ensure!(letter["reason"] == reason, "{letter}");
    }
    publish_numbers(&site, [3])?;
    settles(&site, 4, 4)?;
    ensure!(payloads(&kafka)? == [0, 1, 2, 3]);
    warns(&site, "kafka_record_too_large").map(drop)
}

#[test]
fn buffered_messages_arrive_in_order_when_kafka_refuses_one_batch() -> Result<()> {
    let Some(mut kafka) = Kafka::start(&[])? else { return Ok(()) };
    kafka.command("topic out 1")?;
    let site =
        producing(&kafka, json!({ "kafka": { "topic": "out", "max_record_bytes": "2KB" } }))?;
    on_node(&site.nodes[0], &["link", "pause", HUB], 0)?;
    publish_numbers(&site, 0..200)?;
    // Kafka error 87 is INVALID_RECORD.
    kafka.command("produce-errors 87")?;
    on_node(&site.nodes[0], &["link", "resume", HUB], 0)?;
    settles(&site, 200, 0)?;
    ensure!(payloads(&kafka)? == Vec::from_iter(0..200));
    Ok(())
}

#[test]
fn kafka_record_that_takes_longer_than_the_timeout_is_written_once() -> Result<()> {
    let Some(mut kafka) = Kafka::start(&["--small-buffers"])? else { return Ok(()) };
    ["topic out 1", "rate 25000"].iter().try_for_each(|line| kafka.command(line))?;
    let site = producing(&kafka, json!({ "kafka": { "topic": "out", "timeout": "3s" } }))?;
    publish(port(&site), "up/picture", &"x".repeat(200_000))?;
    settles(&site, 1, 0)?;
    let [sent, _] = kafka.traffic()?;
    ensure!(sent < 230_000 && kafka.records("out")?.len() == 1, "{sent} bytes were sent");
    Ok(())
}

#[test]
fn kafka_batch_whose_responses_are_lost_is_repeated_unchanged() -> Result<()> {
    let Some(mut kafka) = Kafka::start(&[])? else { return Ok(()) };
    ["topic out 1", "lose-responses 4"].iter().try_for_each(|line| kafka.command(line))?;
    let site = producing(&kafka, json!({ "kafka": { "topic": "out" } }))?;
    publish_numbers(&site, 0..100)?;
    settles(&site, 100, 0)?;
    ensure!(payloads(&kafka)? == Vec::from_iter(0..100));
    Ok(())
}

#[test]
fn kafka_link_does_not_wait_for_silent_bootstrap_servers_that_lead_nothing() -> Result<()> {
    let Some(mut kafka) = Kafka::start(&[])? else { return Ok(()) };
    ["topic out 1", "leader out 0 3", "silent 1 2"].iter().try_for_each(|it| kafka.command(it))?;
    let site = producing(&kafka, json!({ "kafka": { "topic": "out", "timeout": "10m" } }))?;
    (0..20).try_for_each(|_| publish(port(&site), "up/n", "1"))?;
    settles(&site, 20, 0).map(drop)
}

#[test]
fn kafka_link_leaves_a_silent_leader_for_its_successor() -> Result<()> {
    let Some(mut kafka) = Kafka::start(&[])? else { return Ok(()) };
    ["topic out 1", "leader out 0 1", "silent 1"].iter().try_for_each(|it| kafka.command(it))?;
    let site = producing(&kafka, json!({ "kafka": { "topic": "out", "timeout": "2s" } }))?;
    publish_numbers(&site, 0..10)?;
    link_becomes(&site, HUB, |link| link.to_string().contains("Kafka topic out, partition 0"))?;
    kafka.command("leader out 0 2")?;
    settles(&site, 10, 0)?;
    kafka.command("silent")?;
    ensure!(payloads(&kafka)? == Vec::from_iter(0..10));
    Ok(())
}

#[test]
fn kafka_link_counts_every_byte_in_both_directions() -> Result<()> {
    let Some(mut kafka) = Kafka::start(&[])? else { return Ok(()) };
    let settings = json!({ "kafka": { "topic": "out", "compression": "gzip" }, "pool_size": 1 });
    let site = sending("kafka", &kafka.servers, settings)?;
    publish_numbers(&site, 0..50)?;
    settles(&site, 50, 0)?;
    eventually(SETTLE, || {
        let (line, seen) = (&settles(&site, 50, 0)?["line"], kafka.traffic()?);
        ensure!(line["sent"] == seen[0] && line["received"] == seen[1], "{line}, not {seen:?}");
        Ok(())
    })
}

/// kcat also logs in, which confirms that the mock cluster's proxy implements Kafka's SASL
/// correctly. kcat uses PLAIN, because its SCRAM implementation repeats the nonce.
#[test]
fn kafka_link_logs_in_with_sasl_plain_and_scram_over_mutual_tls() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (ssl, file) =
        (certificates(dir.path())?, |name: &str| dir.path().join(name).display().to_string());
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        let options =
            ["--sasl", mechanism, "--tls", &file("server"), &file("server.key"), &file("ca")];
        let Some(mut kafka) = Kafka::start(&options)? else { return Ok(()) };
        kafka.kcat_settings = vec![
            "security.protocol=sasl_ssl".to_owned(),
            "sasl.mechanism=PLAIN".to_owned(),
            "sasl.username=reader".to_owned(),
            format!("sasl.password={}", LOGIN.1),
            format!("ssl.ca.location={}", file("ca")),
            format!("ssl.certificate.location={}", file("client")),
            format!("ssl.key.location={}", file("client.key")),
            "ssl.endpoint.identification.algorithm=none".to_owned(),
        ];
        let section = json!({ "topic": "out", "sasl": mechanism.to_lowercase() });
        let site = producing(
            &kafka,
            json!({ "kafka": section, "ssl": ssl, "username": LOGIN.0, "password": "planted" }),
        )?;
        publish_numbers(&site, [7])?;
        fails_with(&site, "sasl_refused")?;
        change_link(&site, HUB, &json!({ "password": LOGIN.1 }))?;
        settles(&site, 1, 0)?;
        ensure!(payloads(&kafka)? == [7] && !site.nodes[0].log().contains("planted"));
    }
    Ok(())
}

#[test]
fn broker_with_outdated_metadata_does_not_hide_the_new_leader() -> Result<()> {
    let Some(mut kafka) = Kafka::start(&[])? else { return Ok(()) };
    ["topic out 1", "leader out 0 2"].iter().try_for_each(|it| kafka.command(it))?;
    let first = kafka.servers.split(',').next().unwrap_or_default().to_owned();
    let site = sending("kafka", &first, json!({ "kafka": { "topic": "out" } }))?;
    publish_numbers(&site, 0..5)?;
    settles(&site, 5, 0)?;
    ["outdated 1", "leader out 0 3", "down 2"].iter().try_for_each(|it| kafka.command(it))?;
    publish_numbers(&site, 5..10)?;
    settles(&site, 10, 0).map(drop)
}
