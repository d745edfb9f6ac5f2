//! Links to HTTP and Kafka under faults. Three nodes send the same messages to both receivers.
//!
//! Each node has a publisher. The receivers first fail briefly, then go down for a long outage,
//! during which one node is lost permanently. Every acknowledged message must arrive at both
//! receivers. First deliveries must be in each publisher's order, and duplicates must have the same
//! ID.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::client::Client;
use crate::harness::kafka::Kafka;
use crate::harness::links::{SETTLE, Setup, create_link, metrics_become, running};
use crate::harness::receiver::{Receiver, response};
use crate::harness::{Cluster, eventually, within};

/// About a hundred messages a second from each publisher.
const PUBLISH_PAUSE: Duration = Duration::from_millis(10);
const MOMENT: Duration = Duration::from_secs(1);

/// The ID and the payload of a message that has arrived.
type Arrival = (String, String);

/// Performs one run. The seed picks the lost node, the way the HTTP receiver fails, and the batch
/// size.
///
/// # Errors
/// If a guarantee is violated.
pub fn run(seed: u64, outage: Duration) -> Result<String> {
    let mut kafka = Kafka::start(&[])?.context("this needs kcat and confluent-kafka")?;
    kafka.command("topic out 6")?;
    let (receiver, lost) = (Receiver::start()?, (seed % 3) as usize);
    let mut cluster = Setup::default().config("cluster.lost_after = 3s").start("a", 3)?;
    let http = json!({ "batch_size": ([1, 100][(seed % 2) as usize]) });
    for link in [
        json!({ "name": "hook", "protocol": "http", "server": format!("http://{}", receiver.address), "send": ["c"], "http": http }),
        json!({ "name": "kafka", "protocol": "kafka", "server": kafka.servers, "send": ["c"], "kafka": { "topic": "out", "timeout": "3s" } }),
    ] {
        eventually(SETTLE, || create_link(&cluster, &link))?;
        running(&cluster, link["name"].as_str().unwrap_or_default())?;
    }
    cluster.wait_for_copies()?;
    let (ports, is_over) = (
        Vec::from_iter(cluster.nodes.iter().map(|node| node.mqtt_port())),
        &AtomicBool::new(false),
    );
    let acknowledged = std::thread::scope(|scope| {
        let publishers = Vec::from_iter(
            ports
                .iter()
                .enumerate()
                .map(|(at, port)| scope.spawn(move || publish(at, *port, is_over))),
        );
        let hit = faults(seed, outage, (&mut cluster, lost), &receiver, &mut kafka);
        is_over.store(true, Ordering::Relaxed);
        hit.map(|()| {
            Vec::from_iter(publishers.into_iter().flat_map(|it| it.join().unwrap_or_default()))
        })
    })?;
    ensure!(
        acknowledged.len() as u64 > outage.as_secs() * 10,
        "only {} were acknowledged",
        acknowledged.len()
    );
    let alive = &cluster.nodes[(lost + 1) % 3];
    let duplicates = eventually(SETTLE, || {
        for link in ["hook", "kafka"] {
            metrics_become(alive, link, |it| it["buffer"]["messages"] == 0)?;
        }
        let http = check(&acknowledged, &at_http(&receiver)).context("HTTP")?;
        Ok([http, check(&acknowledged, &at_kafka(&kafka)?).context("Kafka")?])
    })?;
    Ok(format!(
        "{} acknowledged, none lost; duplicates at HTTP and Kafka: {duplicates:?}",
        acknowledged.len()
    ))
}

fn faults(
    seed: u64,
    outage: Duration,
    (cluster, lost): (&mut Cluster, usize),
    receiver: &Receiver,
    kafka: &mut Kafka,
) -> Result<()> {
    std::thread::sleep(MOMENT);
    let mut count = 0;
    receiver.answer(move |_| {
        count += 1;
        [response("200 OK"), None, response("500 Failed"), response("429 Later")][count % 4].clone()
    });
    // Kafka's error codes NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT and NOT_ENOUGH_REPLICAS.
    kafka.command("produce-errors 6 7 19")?;
    (0..6).try_for_each(|partition| {
        kafka.command(&format!("leader out {partition} {}", (seed + partition) % 3 + 1))
    })?;
    std::thread::sleep(MOMENT);
    let down = [None, response("502 Bad Gateway"), response("401 Unauthorized")]
        [(seed / 2 % 3) as usize]
        .clone();
    receiver.answer(move |_| down.clone());
    kafka.command("down")?;
    std::thread::sleep(outage / 2);
    cluster.nodes[lost].kill();
    std::fs::remove_dir_all(cluster.nodes[lost].data_dir())?;
    std::thread::sleep(outage / 2);
    receiver.answer(|_| response("204 No Content"));
    kafka.command("up")?;
    std::thread::sleep(MOMENT);
    Ok(())
}

/// Publishes until the run ends or the node stays down. Returns the acknowledged payloads, each of
/// the form `PUBLISHER NUMBER`.
fn publish(publisher: usize, port: u16, is_over: &AtomicBool) -> Vec<String> {
    let (mut acknowledged, mut numbers) = (Vec::new(), 0..);
    while !is_over.load(Ordering::Relaxed)
        && let Ok(mut client) =
            within(MOMENT * 3, || Client::simple(port, &format!("p{publisher}")))
    {
        for number in numbers.by_ref().take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let payload = format!("{publisher} {number}");
            let Ok(code) = client.publish("c", payload.as_bytes(), 1) else { break };
            acknowledged.extend((code < 0x80).then_some(payload));
            std::thread::sleep(PUBLISH_PAUSE);
        }
    }
    acknowledged
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn at_http(receiver: &Receiver) -> Vec<Arrival> {
    let bodies = receiver.requests().into_iter().filter(|it| it.is_accepted).map(|it| it.json());
    let events = bodies.flat_map(|body| body.as_array().cloned().unwrap_or(vec![body]));
    events.map(|event| (text(&event["id"]), text(&event["payload"]))).collect()
}

fn at_kafka(kafka: &Kafka) -> Result<Vec<Arrival>> {
    Ok(kafka
        .records("out")?
        .iter()
        .map(|it| (text(&it["headers"][1]), text(&it["payload"])))
        .collect())
}

/// Checks the arrivals for loss, reordering and inconsistent IDs. Returns the number of duplicates.
fn check(acknowledged: &[String], arrivals: &[Arrival]) -> Result<usize> {
    let (mut ids, mut payloads, mut last) = (HashMap::new(), HashMap::new(), HashMap::new());
    for (id, payload) in arrivals {
        ensure!(*payloads.entry(id).or_insert(payload) == payload, "two messages have the ID {id}");
        match ids.insert(payload, id) {
            Some(first) => ensure!(first == id, "{payload} came again with another ID"),
            None => {
                let (publisher, number) =
                    payload.split_once(' ').context("a payload was changed")?;
                let number: u64 = number.parse()?;
                ensure!(
                    last.insert(publisher, number) < Some(number),
                    "{payload} came out of order"
                );
            }
        }
    }
    let lost: Vec<_> = acknowledged.iter().filter(|payload| !ids.contains_key(payload)).collect();
    ensure!(lost.is_empty(), "{} are lost, first {}", lost.len(), lost[0]);
    Ok(arrivals.len() - ids.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checker_accepts_duplicates_but_reports_loss_reordering_and_changed_message_ids() {
        let judge = |arrivals: &[(&str, &str)]| {
            let arrivals = Vec::from_iter(
                arrivals.iter().map(|(id, payload)| (id.to_string(), payload.to_string())),
            );
            check(&["0 0".to_owned(), "0 1".to_owned()], &arrivals)
                .map_err(|error| error.to_string())
        };
        let (first, second) = (("a", "0 0"), ("b", "0 1"));
        assert_eq!(judge(&[first, second, first]), Ok(1));
        for (arrivals, fault) in [
            (&[first][..], "lost"),
            (&[second, first], "out of order"),
            (&[first, second, ("c", "0 0")], "another ID"),
            (&[first, ("a", "0 1")], "two messages"),
        ] {
            assert!(judge(arrivals).is_err_and(|error| error.contains(fault)), "{fault}");
        }
    }
}
