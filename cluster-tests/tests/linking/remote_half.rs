//! A backlog waits while the remote's half of the link does not work (W-37, W-41).

use anyhow::{Result, ensure};
use cluster_tests::client::Client;
use cluster_tests::harness::links::{
    SETTLE, Setup, change_link, create_link, link_becomes, link_body, linked, metrics_become,
    routes_learnt,
};
use cluster_tests::harness::{Cluster, eventually};
use cluster_tests::simulator::{Downstream, Profile, Upstream};
use serde_json::json;

fn publish(at: &Cluster, numbers: std::ops::Range<u8>) -> Result<()> {
    let mut publisher = Client::simple(at.nodes[0].mqtt_port(), "pub")?;
    numbers.into_iter().try_for_each(|it| publisher.publish("t/1", &[it], 1).map(drop))
}

fn expect_backlog(at: &Cluster, link: &str, reason: &str) -> Result<()> {
    link_becomes(at, link, |it| it["status"] != "running" && it["reason"]["code"] == reason)?;
    let holds = |it: &serde_json::Value| {
        it["buffer"]["messages"] == 100 && it["forwarding"]["dropped"] == 0
    };
    metrics_become(&at.nodes[0], link, holds).map(drop)
}

#[test]
fn backlog_waits_for_an_emqx_half_that_is_disabled_or_still_starting() -> Result<()> {
    let (us, remote) = (Setup::default().start("us", 1)?, Upstream::start("eu", Profile::P6)?);
    let server = remote.address().to_string();
    create_link(
        &us,
        &json!({ "name": "eu", "server": server, "topics": ["t/#"], "pool_size": 2 }),
    )?;
    let mut peer = Downstream::connect(Profile::P6, us.nodes[0].mqtt_port(), "eu", "us")?;
    peer.handshake(1)?;
    peer.subscribe(&["t/#"], "t/#")?;
    routes_learnt(&us.nodes[0], "eu", 1)?;
    let has_received = |count: u8| {
        eventually(SETTLE, || {
            let found = Vec::from_iter(remote.seen().messages.iter().map(|(it, _)| it.payload[0]));
            ensure!(found == Vec::from_iter(0..count), "{found:?}");
            Ok(())
        })
    };
    publish(&us, 0..1)?;
    has_received(1)?;
    for (first, reason) in [(1, "cluster_link_disabled"), (101, "unknown_cluster")] {
        remote.set_refusal(Some(reason));
        // A disabled half keeps its connections open, and a restarting node gets new ones.
        if first > 1 {
            remote.forget();
        }
        publish(&us, first..first + 100)?;
        expect_backlog(&us, "eu", reason)?;
        remote.set_refusal(None);
        has_received(first + 100)?;
    }
    assert_eq!(remote.seen().errors, [""; 0]);
    Ok(())
}

#[test]
fn restarted_link_presents_its_incarnation_to_emqx_before_any_check() -> Result<()> {
    let (us, remote) = (Setup::default().start("us", 1)?, Upstream::start("eu", Profile::P6)?);
    let server = remote.address().to_string();
    create_link(&us, &json!({ "name": "eu", "server": server, "topics": ["t/#"] }))?;
    for _ in 0..8 {
        link_becomes(&us, "eu", |it| it["status"] == "running")?;
        change_link(&us, "eu", &json!({ "enable": false }))?;
        change_link(&us, "eu", &json!({ "enable": true }))?;
    }
    assert_eq!(remote.seen().wipes_by_checks, 0);
    Ok(())
}

#[test]
fn backlog_waits_for_a_spanmq_half_that_is_disabled_or_missing() -> Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["t/#"])?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("t/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    change_link(&b, "a", &json!({ "enable": false }))?;
    publish(&a, 0..100)?;
    expect_backlog(&a, "b", "cluster_link_disabled")?;
    b.nodes[0].rest().delete("/cluster/links/link/a")?.expect(204)?;
    expect_backlog(&a, "b", "unknown_cluster")?;
    create_link(&b, &link_body("b", &a, &["t/#"]))?;
    for number in 0..100 {
        assert_eq!(subscriber.payload()?, [number]);
    }
    Ok(())
}

#[test]
fn link_goes_on_with_a_warning_if_a_full_remote_turns_its_check_away() -> Result<()> {
    let (us, remote) = (Setup::default().start("us", 1)?, Upstream::start("eu", Profile::P6)?);
    let server = remote.address().to_string();
    create_link(
        &us,
        &json!({ "name": "eu", "server": server, "topics": ["t/#"], "pool_size": 1 }),
    )?;
    let mut peer = Downstream::connect(Profile::P6, us.nodes[0].mqtt_port(), "eu", "us")?;
    peer.handshake(1)?;
    peer.subscribe(&["t/#"], "t/#")?;
    routes_learnt(&us.nodes[0], "eu", 1)?;
    let crosses = |payload: &[u8]| {
        Client::simple(us.nodes[0].mqtt_port(), "pub")?.publish("t/0", payload, 1)?;
        eventually(SETTLE, || {
            let seen = remote.seen();
            ensure!(seen.messages.iter().any(|(it, _)| it.payload == payload), "{seen:?}");
            Ok(())
        })
    };
    crosses(b"before")?;
    link_becomes(&us, "eu", |it| it["status"] == "running")?;
    remote.set_unmatched_topic("t/1");
    remote.fill_listener();
    publish(&us, 0..10)?;
    link_becomes(&us, "eu", |it| it["warnings"].to_string().contains("link_unconfirmed"))?;
    crosses(b"behind")?;
    metrics_become(&us.nodes[0], "eu", |it| it["buffer"]["messages"] == 0).map(drop)
}
