//! Request/response over a link: a client subscribes to its response topic, and publishes the
//! request as soon as it has the SUBACK.

use std::time::Duration;

use anyhow::Context as _;
use cluster_tests::harness::Fault;
use cluster_tests::harness::links::link_body;

use crate::brokers::Foreign;
use crate::*;

const CLIENTS: usize = 40;
const UNANNOUNCED: &str = "spanmq_subscribes_unannounced_total";

/// Replies on the topic named in each request's payload. An empty request stops it.
fn respond(mut responder: Client) -> Result<()> {
    loop {
        let topic = String::from_utf8(responder.received()?.payload)?;
        if topic.is_empty() {
            return Ok(());
        }
        responder.send_publish(&topic, b"reply", 0, false, &[])?;
    }
}

/// Connects a persistent client. For odd numbers, its session is on another node and it is relayed.
fn requester(local: &Cluster, name: &str, number: usize) -> Result<Client> {
    let port = |number: usize| local.nodes[number % local.nodes.len()].mqtt_port();
    let connect = Connect::new(name).persistent();
    Client::connect(port(number), &connect)?.0.disconnect()?;
    Ok(Client::connect(port(number + number % 2), &connect)?.0)
}

/// The number of SUBACKs that were sent before the remote knew their filter.
fn timed_out(local: &Cluster) -> Result<f64> {
    local.nodes.iter().map(|node| node.metric(UNANNOUNCED)).sum()
}

/// Checks that each request over the link gets its response. All clients send `count` requests
/// without added latency, and as many with a round trip of 150 ms.
fn all_are_answered(
    local: &Cluster,
    remote_port: u16,
    lines: &[FaultProxy],
    count: usize,
) -> Result<()> {
    let mut responder = client(remote_port)?;
    responder.subscribe("up/request", 0)?;
    let responder = std::thread::spawn(|| respond(responder));
    let ask = |name: String, number| -> Result<()> {
        let mut client = requester(local, &name, number)?;
        for request in 0..count {
            let topic = format!("down/{name}/{request}");
            client.subscribe(&topic, 0)?;
            client.send_publish("up/request", topic.as_bytes(), 1, false, &[])?;
            // Skip duplicate replies, which can occur while one subscription replaces another.
            let context = || format!("{topic}, with {:?} SUBACKs timed out", timed_out(local));
            while client.received().with_context(context)?.topic != topic {}
            client.unsubscribe(&topic)?;
        }
        Ok(())
    };
    for delay in [0, 75].map(Duration::from_millis) {
        lines.iter().for_each(|line| line.set(Fault { delay, ..Fault::default() }));
        std::thread::scope(|scope| {
            let name = |number| format!("{}-{number}", delay.as_millis());
            let start = |number| scope.spawn(move || ask(name(number), number));
            let clients: Vec<_> = (0..CLIENTS).map(start).collect();
            clients.into_iter().try_for_each(|client| client.join().expect("no panic"))
        })?;
    }
    publish(remote_port, "up/request", "")?;
    responder.join().expect("no panic")
}

/// Links `local` for `down/#` and `remote` for `up/#`, each through its own fault proxy.
fn cluster_link(local: &Cluster, remote: &Cluster) -> Result<[FaultProxy; 2]> {
    let half = |from: &Cluster, to: &Cluster, topic| -> Result<FaultProxy> {
        let (line, mut body) = (proxy(port(to))?, link_body(&from.name, to, &[topic]));
        body["server"] = line.address().to_string().into();
        create_link(from, &body)?;
        Ok(line)
    };
    let lines = [half(local, remote, "down/#")?, half(remote, local, "up/#")?];
    running(local, &remote.name)?;
    running(remote, &local.name)?;
    Ok(lines)
}

fn requests_over_a_cluster_link(count: usize) -> Result<()> {
    let (local, remote) = (Setup::default().start("site", 3)?, Setup::default().start(HUB, 2)?);
    let lines = cluster_link(&local, &remote)?;
    all_are_answered(&local, remote.nodes[1].mqtt_port(), &lines, count)
}

fn requests_over_an_mqtt_link(count: usize) -> Result<()> {
    let Some(broker) = Foreign::mosquitto("set_tcp_nodelay true", &[])? else { return Ok(()) };
    let (local, line) = (Setup::default().start("site", 3)?, proxy(broker.port)?);
    link(&local, line.address().port(), json!({}))?;
    all_are_answered(&local, broker.port, &[line], count)
}

#[test]
fn every_request_over_a_cluster_link_is_answered() -> Result<()> {
    requests_over_a_cluster_link(5)
}

#[test]
fn every_request_over_an_mqtt_link_to_mosquitto_is_answered() -> Result<()> {
    requests_over_an_mqtt_link(5)
}

#[test]
#[ignore = "takes 40 s and must run alone; .ci/full runs it"]
fn every_request_over_both_kinds_of_link_is_answered_in_a_long_series() -> Result<()> {
    requests_over_a_cluster_link(25)?;
    requests_over_an_mqtt_link(25)
}

#[test]
fn a_suback_waits_only_for_a_link_that_is_up_and_covers_its_filter() -> Result<()> {
    let (local, remote) = (single("site")?, single(HUB)?);
    let lines = cluster_link(&local, &remote)?;
    let mut client = client(port(&local))?;
    let mut suback_times_out = |filter| -> Result<bool> {
        let before = local.nodes[0].metric(UNANNOUNCED)?;
        client.subscribe(filter, 1)?;
        Ok(local.nodes[0].metric(UNANNOUNCED)? > before)
    };
    lines[0].set(Fault::partition());
    assert!(suback_times_out("down/1")?);
    assert!(!suback_times_out("elsewhere")?);
    lines[0].set(Fault::reset());
    link_becomes(&local, HUB, |link| link["status"] != "running")?;
    eventually(SETTLE, || {
        ensure!(!suback_times_out("down/2")?, "the link is down, and still holds a SUBACK");
        Ok(())
    })
}
