//! REST requests about a client while its home moves, and kicks that the cluster cannot commit.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::{is_elsewhere, offline_session, wait_for_home};

/// Drains the first node, and returns when its home has left it. The fail point's `action` delays the
/// next primary.
fn begin_move(cluster: &Cluster, action: &str) -> Result<()> {
    let primary = &cluster.nodes[0];
    cluster.nodes[1..].iter().try_for_each(|node| node.fail_point("homes::serve", action))?;
    let drain = format!("/nodes/{}/drain", primary.options.name);
    primary.rest().post(&drain, &json!({}))?.expect(200)?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(primary.log().contains("no longer serves a home"), "the home has not left");
        Ok(())
    })
}

fn status(node: &Node, method: &str, route: &str, body: &Value) -> Result<u16> {
    let response = match method {
        "GET" => node.rest().get(route)?,
        "POST" => node.rest().post(route, body)?,
        _ => node.rest().delete(route)?,
    };
    Ok(response.status)
}

/// Like [`status`], but repeats the request while it gets 503.
fn final_status(node: &Node, method: &str, route: &str, body: &Value) -> Result<u16> {
    eventually(WAIT_TIMEOUT, || {
        let status = status(node, method, route, body)?;
        ensure!(status != 503, "{route} is still unavailable");
        Ok(status)
    })
}

fn expect_no_session(node: &Node, name: &str) -> Result<()> {
    let connect = Connect::new(name).persistent();
    let (_, is_present) = eventually(WAIT_TIMEOUT, || Client::connect(node.mqtt_port(), &connect))?;
    ensure!(!is_present, "{name} has kept its session");
    Ok(())
}

#[test]
fn requests_about_a_client_find_its_session_while_its_home_moves() -> Result<()> {
    let cluster = Cluster::start("asked", 3)?;
    let other = &cluster.nodes[1];
    for name in ["kept", "kicked", "bulk"] {
        offline_session(&cluster.nodes[0], name)?;
    }
    begin_move(&cluster, "1*sleep(1500)")?;
    let requests = [
        ("GET", "/clients/kept", Value::Null, 200),
        ("GET", "/clients/kept/queue", Value::Null, 200),
        ("POST", "/clients/kept/subscribe", json!({"topic": "more"}), 200),
        ("DELETE", "/clients/kicked", Value::Null, 204),
        ("POST", "/clients/kickout/bulk", json!(["bulk"]), 204),
    ];
    std::thread::scope(|scope| {
        for (method, route, body, expected) in &requests {
            // On a busy machine the move can outlast a request, which then gets 503.
            scope.spawn(move || {
                assert_eq!(
                    final_status(other, method, route, body).ok(),
                    Some(*expected),
                    "{route}"
                )
            });
        }
    });
    wait_for_home(other, "n1", is_elsewhere)?;
    ["kicked", "bulk"].into_iter().try_for_each(|name| expect_no_session(other, name))
}

#[test]
fn bulk_kick_ends_the_sessions_of_clients_that_reconnect_during_a_move() -> Result<()> {
    let cluster = Cluster::start("rushed", 3)?;
    let other = &cluster.nodes[1];
    let names = Vec::from_iter((0..40).map(|n| format!("eager-{n}")));
    names.iter().try_for_each(|name| offline_session(&cluster.nodes[0], name))?;
    begin_move(&cluster, "1*sleep(1000)")?;
    let is_kicked = AtomicBool::new(false);
    let kicked = std::thread::scope(|scope| {
        for name in &names {
            let (connect, is_kicked) = (Connect::new(name).persistent(), &is_kicked);
            scope.spawn(move || {
                while !is_kicked.load(Ordering::Relaxed) {
                    drop(Client::connect(other.mqtt_port(), &connect));
                }
            });
        }
        let kicked = final_status(other, "POST", "/clients/kickout/bulk", &json!(names));
        is_kicked.store(true, Ordering::Relaxed);
        kicked
    })?;
    assert_eq!(kicked, 204);
    // A client that has connected after the kick has a new session, without a subscription.
    let left = other.rest().get("/subscriptions")?.expect(200)?;
    assert_eq!(left["data"], json!([]));
    Ok(())
}

#[test]
fn will_is_published_if_a_session_ends_before_its_client_returns_from_a_failover() -> Result<()> {
    let mut cluster = Cluster::start("orphans", 3)?;
    let mut reader = Client::simple(cluster.nodes[1].mqtt_port(), "reader")?;
    reader.subscribe("will", 1)?;
    let connect = Connect::new("device").persistent().will("will", b"gone", 1, false);
    let _device = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    // This request waits until the other node has caught up, and so knows the session.
    cluster.nodes[1].rest().get("/cluster/links")?.expect(200)?;
    cluster.nodes[0].kill();
    assert_eq!(final_status(&cluster.nodes[1], "DELETE", "/clients/device", &Value::Null)?, 204);
    assert_eq!(eventually(WAIT_TIMEOUT, || reader.payload())?, b"gone");
    reader.expect_silence()
}

#[test]
fn requests_about_a_client_get_503_while_no_node_serves_its_home() -> Result<()> {
    let cluster = Cluster::start("unserved", 3)?;
    let other = &cluster.nodes[1];
    offline_session(&cluster.nodes[0], "s")?;
    begin_move(&cluster, "pause")?;
    assert_eq!(status(other, "GET", "/clients/s", &Value::Null)?, 503);
    assert_eq!(status(other, "POST", "/clients/kickout/bulk", &json!(["s"]))?, 503);
    assert_eq!(status(other, "GET", "/clients/unknown", &Value::Null)?, 404);
    cluster.nodes[1..].iter().try_for_each(|node| node.fail_point("homes::serve", "off"))?;
    assert_eq!(final_status(other, "GET", "/clients/s", &Value::Null)?, 200);
    Ok(())
}

#[test]
fn kick_without_a_quorum_gets_503_and_its_repeat_ends_the_session_for_good() -> Result<()> {
    let mut cluster = Cluster::start("minority", 3)?;
    for name in ["kicked", "bulk"] {
        offline_session(&cluster.nodes[0], name)?;
    }
    let kicks = [
        ("DELETE", "/clients/kicked", Value::Null),
        ("POST", "/clients/kickout/bulk", json!(["bulk"])),
    ];
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    eventually(WAIT_TIMEOUT, || {
        ensure!(cluster.nodes[0].rest().get("/readyz")?.status == 503, "the node is still ready");
        Ok(())
    })?;
    for (method, route, body) in &kicks {
        assert_eq!(status(&cluster.nodes[0], method, route, body)?, 503, "{route}");
    }
    assert_eq!(status(&cluster.nodes[0], "GET", "/clients/kicked", &Value::Null)?, 503);

    cluster.nodes[1..].iter_mut().try_for_each(Node::spawn)?;
    cluster.nodes.iter_mut().try_for_each(Node::wait_ready)?;
    for (method, route, body) in &kicks {
        // The first kick may have been committed when the quorum returned.
        let status = final_status(&cluster.nodes[0], method, route, body)?;
        ensure!([204, 404].contains(&status), "{route}: {status}");
    }
    // The next primary restores the sessions that the directory lists.
    cluster.nodes[0].stop()?;
    ["kicked", "bulk"].into_iter().try_for_each(|name| expect_no_session(&cluster.nodes[1], name))
}
