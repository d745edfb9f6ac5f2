//! Two real clusters and the link between them (docs/guarantees.md), configured over REST.

use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::links::{
    SETTLE, Setup, create_link, link_body, linked, routes_learnt, running,
};
use cluster_tests::harness::{Cluster, Rest, eventually};
use serde_json::json;

/// Starts a single-node cluster with these ACL rules.
fn cluster(name: &str, acl: &str) -> anyhow::Result<Cluster> {
    Setup::default().file("acl.conf", acl).start(name, 1)
}

/// Creates a link on `from` that connects to `to`.
fn link(from: &Cluster, to: &Cluster, topics: &[&str]) -> anyhow::Result<()> {
    create_link(from, &link_body(&from.name, to, topics)).map(|_| ())
}

// D-5, A-6: the first setup that a new user tries, without ACL rules or configuration files.
#[test]
fn two_local_dev_clusters_link_without_an_acl_rule() -> anyhow::Result<()> {
    let (a, b) = (Cluster::start("a", 1)?, Cluster::start("b", 1)?);
    for (from, to) in [(&a, &b), (&b, &a)] {
        let server = format!("localhost:{}", to.nodes[0].mqtt_port());
        create_link(from, &json!({ "name": to.name, "server": server, "topics": ["#"] }))?;
    }
    running(&a, "b")?;
    running(&b, "a")?;
    // Ordinary clients still may not publish or subscribe to `$LINK/` topics.
    let mut somebody = Client::simple(b.nodes[0].mqtt_port(), "somebody")?;
    assert_eq!(somebody.publish("$LINK/cluster/msg/a", b"a lie", 1)?, 0x87);
    assert_eq!(somebody.subscribe_with(&[("$LINK/#", 1)], &[])?, [0x87]);
    somebody.subscribe("t", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    Client::simple(a.nodes[0].mqtt_port(), "pub")?.publish("t", b"hello", 1)?;
    assert_eq!(somebody.payload()?, b"hello");
    Ok(())
}

#[test]
fn message_is_forwarded_once_to_a_remote_subscriber() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 2, 2, &["global/#"])?;
    let mut subscriber = Client::simple(b.nodes[1].mqtt_port(), "sub")?;
    subscriber.subscribe("global/+/news", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("global/1/news", b"hello", 1)?, 0);
    match subscriber.message()? {
        Packet::Publish { topic, payload, qos: 1, .. } => {
            assert_eq!(
                (topic.as_str(), payload.as_slice()),
                ("global/1/news", b"hello".as_slice())
            );
        }
        other => anyhow::bail!("{other:?}"),
    }
    subscriber.expect_silence()?;
    // A message without subscribers is not forwarded; PUBACK says "no matching subscribers".
    assert_eq!(publisher.publish("local/1", b"x", 1)?, 0x10);
    Ok(())
}

#[test]
fn route_is_removed_with_its_last_subscription() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let port = b.nodes[0].mqtt_port();
    let (mut one, mut two) = (Client::simple(port, "one")?, Client::simple(port, "two")?);
    one.subscribe("g/x", 0)?;
    two.subscribe("g/x", 0)?;
    two.subscribe("other/y", 0)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    one.unsubscribe("g/x")?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("g/x", b"1", 1)?, 0);
    assert_eq!(two.payload()?, b"1");
    two.unsubscribe("g/x")?;
    routes_learnt(&a.nodes[0], "b", 0)
}

// W-21: the remote refuses the handshake until it has a link back.
#[test]
fn link_reports_unknown_cluster_until_the_remote_links_back() -> anyhow::Result<()> {
    let (a, b) = (
        cluster("a", "{allow, all, all, [\"$LINK/#\", \"#\"]}.\n")?,
        cluster("b", "{allow, all, all, [\"$LINK/#\", \"#\"]}.\n")?,
    );
    link(&a, &b, &["t/#"])?;
    eventually(SETTLE, || {
        let link = a.nodes[0].rest().get("/cluster/links/b")?.expect(200)?;
        anyhow::ensure!(link["replication_status"] == "rejected", "{link:#}");
        anyhow::ensure!(link["reason"]["code"] == "unknown_cluster", "{link:#}");
        Ok(())
    })?;
    link(&b, &a, &["t/#"])?;
    running(&a, "b")?;
    running(&b, "a")
}

// neither cluster has an ACL rule for `$LINK/#`.
#[test]
fn link_status_names_the_missing_acl_rule() -> anyhow::Result<()> {
    let a = cluster("a", "{allow, all, all, [\"#\"]}.\n")?;
    let b = cluster("b", "{allow, all, all, [\"#\"]}.\n")?;
    link(&a, &b, &["t/#"])?;
    eventually(SETTLE, || {
        let link = a.nodes[0].rest().get("/cluster/links/b")?.expect(200)?;
        let advice = link["reason"]["advice"].as_str().unwrap_or_default();
        anyhow::ensure!(advice.contains("$LINK/"), "{link:#}");
        Ok(())
    })
}

// K5, P8: a message that arrives over one link is not forwarded over another.
#[test]
fn message_arrives_once_in_a_mesh_of_three_clusters() -> anyhow::Result<()> {
    let acl = "{allow, all, all, [\"$LINK/#\", \"#\"]}.\n";
    let ring = [cluster("a", acl)?, cluster("b", acl)?, cluster("c", acl)?];
    for from in &ring {
        for to in ring.iter().filter(|to| to.name != from.name) {
            link(from, to, &["ring/#"])?;
        }
    }
    for from in &ring {
        for to in ring.iter().filter(|to| to.name != from.name) {
            running(from, &to.name)?;
        }
    }
    let mut subscribers = Vec::new();
    for cluster in &ring {
        let mut subscriber = Client::simple(cluster.nodes[0].mqtt_port(), "sub")?;
        subscriber.subscribe("ring/#", 1)?;
        subscribers.push(subscriber);
    }
    routes_learnt(&ring[0].nodes[0], "b", 1)?;
    routes_learnt(&ring[0].nodes[0], "c", 1)?;
    let mut publisher = Client::simple(ring[0].nodes[0].mqtt_port(), "pub")?;
    for number in 0..100u8 {
        publisher.publish("ring/x", &[number], 1)?;
    }
    for subscriber in &mut subscribers {
        for number in 0..100u8 {
            assert_eq!(subscriber.payload()?, [number]);
        }
        subscriber.expect_silence()?;
    }
    Ok(())
}

// W-31: after a reconnect, sending resumes at the oldest unacknowledged message.
#[test]
fn messages_buffered_during_a_remote_outage_arrive_in_order() -> anyhow::Result<()> {
    let (a, mut b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let connect = Connect::new("keeper").persistent();
    let (mut keeper, _) = Client::connect(b.nodes[0].mqtt_port(), &connect)?;
    keeper.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    drop(keeper);
    b.nodes[0].kill();
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    // Publishers never wait for the remote: all messages are acknowledged while it is down.
    for number in 0..200u8 {
        assert_eq!(publisher.publish("g/x", &[number], 1)?, 0);
    }
    b.nodes[0].start()?;
    let (mut keeper, present) = Client::connect(b.nodes[0].mqtt_port(), &connect)?;
    assert!(present);
    for number in 0..200u8 {
        assert_eq!(keeper.payload()?, [number]);
    }
    Ok(())
}

// The link must retry messages that the remote refuses only temporarily, instead of dropping them.
#[test]
fn messages_arrive_after_the_remote_recovers_from_a_full_disk() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let connect = Connect::new("keeper").persistent();
    let (mut keeper, _) = Client::connect(b.nodes[0].mqtt_port(), &connect)?;
    keeper.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    drop(keeper);
    let disk = |actions: &str| {
        let actions = json!({ "actions": actions });
        let answer = b.nodes[0].rest().put("/debug/fail-points/disk::write", &actions)?;
        answer.expect(204).map(drop)
    };
    disk("return(full)")?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    for number in 0..20u8 {
        assert_eq!(publisher.publish("g/x", &[number], 1)?, 0);
    }
    eventually(SETTLE, || {
        let log = b.nodes[0].log();
        anyhow::ensure!(log.contains("the session journal cannot be written"), "not tried yet");
        Ok(())
    })?;
    disk("off")?;
    let mut keeper = eventually(SETTLE, || {
        let (keeper, present) = Client::connect(b.nodes[0].mqtt_port(), &connect)?;
        anyhow::ensure!(present, "the session is gone");
        Ok(keeper)
    })?;
    let mut got = Vec::new();
    while got.len() < 20 {
        got.push(keeper.payload()?);
    }
    assert_eq!(got, (0..20u8).map(|number| vec![number]).collect::<Vec<_>>());
    let metrics = a.nodes[0].rest().get("/cluster/links/link/b/metrics")?.expect(200)?;
    assert_eq!(metrics["metrics"]["forwarding"]["failed"], 0, "{metrics}");
    Ok(())
}

#[test]
fn will_crosses_a_link_whose_buffer_cannot_be_written() -> anyhow::Result<()> {
    let (mut a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let mut watcher = Client::simple(b.nodes[0].mqtt_port(), "watcher")?;
    watcher.subscribe("g/#", 1)?;
    let node = &mut a.nodes[0];
    node.disable_log_check();
    routes_learnt(node, "b", 1)?;
    let connect = Connect::new("device").will("g/status", b"offline", 1, false);
    let (mut device, _) = Client::connect(node.mqtt_port(), &connect)?;
    let actions = json!({ "actions": "return(full)" });
    node.rest().put("/debug/fail-points/disk::write", &actions)?.expect(204)?;
    assert_eq!(device.publish("g/value", b"refused", 1)?, 0x97);
    drop(device);
    assert_eq!(watcher.payload()?, b"offline");
    Ok(())
}

// of several identical concurrent requests, only the first in the Raft log succeeds.
#[test]
fn only_one_concurrent_link_create_or_delete_succeeds() -> anyhow::Result<()> {
    let a = cluster("a", "{allow, all}.\n")?;
    let rest = a.nodes[0].rest();
    let body = json!({"name": "b", "server": "127.0.0.1:1", "topics": []});
    let statuses = |ask: &(dyn Fn(&Rest) -> anyhow::Result<u16> + Sync)| -> Vec<u16> {
        let mut all: Vec<u16> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..8).map(|_| scope.spawn(|| ask(&rest).unwrap_or(0))).collect();
            threads.into_iter().filter_map(|t| t.join().ok()).collect()
        });
        all.sort_unstable();
        all
    };
    let created = statuses(&|rest| Ok(rest.post("/cluster/links", &body)?.status));
    assert_eq!(created, [201, 400, 400, 400, 400, 400, 400, 400]);
    let deleted = statuses(&|rest| Ok(rest.delete("/cluster/links/link/b")?.status));
    assert_eq!(deleted, [204, 404, 404, 404, 404, 404, 404, 404]);
    Ok(())
}
