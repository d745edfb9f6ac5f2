//! A single-node cluster keeps the routes of clean sessions out of Raft. This must not be visible
//! to clients, links or operators.

use anyhow::Result;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{Setup, create_link, link_body, routes_learnt};
use cluster_tests::harness::{Cluster, Node, eventually};
use serde_json::{Value, json};

use crate::{SETTLE, debug_state, node};

const CLUSTER: &str = "growing";

fn second(dir: &std::path::Path, first: &Node) -> Result<Node> {
    node(dir, 2, CLUSTER, &["--dev", "--join", &first.addresses().cluster.to_string()])
}

/// Lists the routes as `[filter, number of nodes, number of shared groups]`.
fn routes(node: &Node, query: &str) -> Result<Value> {
    let page = node.rest().get(&format!("/routes?limit=100{query}"))?.expect(200)?;
    let count = |list: &Value| list.as_array().map_or(0, Vec::len);
    let row = |row: &Value| json!([row["topic"], count(&row["nodes"]), count(&row["groups"])]);
    Ok(page["data"].as_array().into_iter().flatten().map(row).collect())
}

fn routes_in_stats(node: &Node) -> Result<Value> {
    Ok(node.rest().get("/stats?aggregate=true")?.expect(200)?[0]["routes"].clone())
}

#[test]
fn single_node_lists_and_counts_routes_without_raft_entries() -> Result<()> {
    let cluster = Cluster::start(CLUSTER, 1)?;
    let first = &cluster.nodes[0];
    let (mut kept, _) = Client::connect(first.mqtt_port(), &Connect::new("kept").persistent())?;
    kept.subscribe("both", 1)?;
    let mut clean = Client::simple(first.mqtt_port(), "clean")?;
    clean.subscribe("$share/g/grouped", 0)?;
    let applied = || Ok::<_, anyhow::Error>(debug_state(first)?["applied"].as_u64().unwrap_or(0));
    let before = applied()?;
    for number in 0..100 {
        clean.subscribe(&format!("passing/{number}"), 0)?;
        clean.unsubscribe(&format!("passing/{number}"))?;
    }
    // Allow for a few Raft entries that the node itself writes after startup.
    assert!(before > 0 && applied()? < before + 50, "{before}, then {}", applied()?);
    for filter in ["both", "grouped", "only/+"] {
        clean.subscribe(filter, 0)?;
    }
    assert_eq!(routes(first, "")?, json!([["both", 1, 0], ["grouped", 1, 1], ["only/+", 1, 0]]));
    assert_eq!(routes(first, "&topic=grouped")?, json!([["grouped", 1, 1]]));
    assert_eq!(routes(first, "&topic=only/%2B")?, json!([["only/+", 1, 0]]));
    assert_eq!(routes_in_stats(first)?, 3);
    let explained = first.rest().get("/cluster/links/explain?topic=only/1")?.expect(200)?;
    assert_eq!(explained["local"], json!(["only/+"]));
    clean.disconnect()?;
    eventually(SETTLE, || {
        let left = (routes(first, "")?, routes_in_stats(first)?);
        anyhow::ensure!(left == (json!([["both", 1, 0]]), json!(1)), "{left:?}");
        Ok(())
    })
}

#[test]
fn single_node_announces_and_lists_link_routes_without_storing_them_in_raft() -> Result<()> {
    let setup = Setup::default();
    let (a, b) = (setup.start("a", 1)?, setup.start("b", 1)?);
    create_link(&a, &link_body("a", &b, &[]))?;
    create_link(&b, &link_body("b", &a, &["t/#"]))?;
    let single = &b.nodes[0];
    let mut subscriber = Client::simple(single.mqtt_port(), "sub")?;
    let applied = || anyhow::Ok(debug_state(single)?["applied"].as_u64().unwrap_or(0));
    let before = applied()?;
    (0..200).try_for_each(|number| subscriber.subscribe(&format!("t/{number}"), 0))?;
    // Allow for a few Raft entries that the node and its link write themselves.
    assert!(before > 0 && applied()? < before + 100, "{before}, then {}", applied()?);
    routes_learnt(&a.nodes[0], "b", 200)?;
    let sent = single.rest().get("/cluster/links/link/a/routes")?.expect(200)?;
    assert_eq!(sent["sent"][0]["topic"], "t/0", "{sent}");
    Ok(())
}

/// A client keeps subscribing while the second node joins.
#[test]
fn newly_joined_node_routes_to_all_existing_subscriptions() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let cluster = Cluster::start(CLUSTER, 1)?;
    let first = &cluster.nodes[0];
    let mut subscriber = Client::simple(first.mqtt_port(), "sub")?;
    let mut second = second(dir.path(), first)?;
    let mut count = 0;
    let mut subscribe = || {
        count += 1;
        subscriber.subscribe(&format!("t/{count}"), 1).map(|()| count)
    };
    (0..3_000).try_for_each(|_| subscribe().map(drop))?;
    let count = std::thread::scope(|scope| {
        let starting = scope.spawn(|| second.start());
        let mut count = subscribe()?;
        while !starting.is_finished() && count < 6_000 {
            std::thread::sleep(std::time::Duration::from_millis(1));
            count = subscribe()?;
        }
        starting.join().expect("starting does not panic").map(|()| count)
    })?;
    let mut publisher = Client::simple(second.mqtt_port(), "pub")?;
    for number in (2_990..=count).rev().chain([1]) {
        let topic = format!("t/{number}");
        assert_eq!(publisher.publish(&topic, topic.as_bytes(), 1)?, 0, "{topic}");
        assert_eq!(subscriber.payload()?, topic.as_bytes());
    }
    assert_eq!([routes_in_stats(first)?, routes_in_stats(&second)?], [count, count]);
    Ok(())
}

#[test]
fn routes_are_committed_before_a_second_node_becomes_a_member() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let cluster = Cluster::start(CLUSTER, 1)?;
    let first = &cluster.nodes[0];
    let mut subscriber = Client::simple(first.mqtt_port(), "sub")?;
    // Enough routes that announcing them takes several Raft entries.
    (0..3_000).try_for_each(|number| subscriber.subscribe(&format!("t/{number}"), 0))?;
    let pause = json!({ "actions": "sleep(60000)" });
    let before = debug_state(first)?["applied"].as_u64().unwrap_or(0);
    first.rest().put("/debug/fail-points/join::asked", &pause)?.expect(204)?;
    let mut second = second(dir.path(), first)?;
    second.spawn()?;
    eventually(SETTLE, || {
        let applied = debug_state(first)?["applied"].as_u64().unwrap_or(0);
        anyhow::ensure!(applied >= before + 3, "{applied} after {before}");
        Ok(())
    })?;
    assert_eq!(crate::members(first)?.len(), 1);
    eventually(SETTLE, || {
        let routes = routes_in_stats(first)?;
        anyhow::ensure!(routes == 3_000, "{routes}");
        Ok(())
    })
}

#[test]
fn subscribe_sees_a_qos_0_retained_message_sent_just_before() -> Result<()> {
    let cluster = Cluster::start(CLUSTER, 1)?;
    let mut client = Client::simple(cluster.nodes[0].mqtt_port(), "both")?;
    for number in 0..200 {
        let topic = format!("r/{number}");
        client.send_publish(&topic, topic.as_bytes(), 0, true, &[])?;
        client.subscribe(&topic, 0)?;
        assert_eq!(client.payload()?, topic.as_bytes());
    }
    Ok(())
}
