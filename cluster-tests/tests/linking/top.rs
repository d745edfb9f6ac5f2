//! `spanmq topics top` and `/topic_samples`, in a cluster and on each kind of link.

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::Client;
use cluster_tests::harness::links::{Setup, create_link, linked, routes_learnt, running};
use cluster_tests::harness::receiver::Receiver;
use cluster_tests::harness::{Node, WAIT_TIMEOUT, eventually, on_node};
use serde_json::{Value, json};

/// Starts a sample that outlasts the test, and returns its path.
pub(crate) fn start(node: &Node, mut body: Value) -> Result<String> {
    body["duration_s"] = json!(3_600);
    let started = node.rest().post("/topic_samples", &body)?.expect(201)?;
    Ok(format!("/topic_samples/{}", started["id"].as_str().context("no ID")?))
}

/// Waits until a sample has exactly these rows, each as `DIRECTION TOPIC MESSAGES BYTES`.
pub(crate) fn has_rows(node: &Node, path: &str, expected: &[&str]) -> Result<Value> {
    eventually(WAIT_TIMEOUT, || {
        let sample = node.rest().get(path)?.expect(200)?;
        let mut rows = Vec::new();
        for part in sample["directions"].as_array().context("no directions")? {
            for row in part["data"].as_array().context("no rows")? {
                let cells = [&part["direction"], &row["topic"], &row["messages"], &row["bytes"]];
                rows.push(cells.map(Value::to_string).join(" ").replace('"', ""));
            }
        }
        ensure!(rows == expected, "{rows:?} in {sample}");
        Ok(sample)
    })
}

fn publish(node: &Node, topic: &str, bytes: usize) -> Result<()> {
    Client::simple(node.mqtt_port(), "")?.publish(topic, &vec![b'x'; bytes], 1).map(drop)
}

#[test]
fn sample_adds_up_all_nodes_and_both_directions_of_a_link() -> Result<()> {
    let (mut a, b) = linked(&Setup::default(), 3, 1, &["t/#"])?;
    let mut far = Client::simple(b.nodes[0].mqtt_port(), "far")?;
    let mut near = Client::simple(a.nodes[1].mqtt_port(), "near")?;
    far.subscribe("t/up/#", 1)?;
    near.subscribe("t/down", 1)?;
    a.nodes.iter().try_for_each(|node| routes_learnt(node, "b", 1))?;
    routes_learnt(&b.nodes[0], "a", 1)?;

    let all = start(&a.nodes[0], json!({ "levels": 2, "topic": "t/#" }))?;
    let link = start(&a.nodes[1], json!({ "link": "b" }))?;
    a.nodes.iter().try_for_each(|node| publish(node, "t/up/1", 4))?;
    publish(&a.nodes[2], "t/up/2", 94)?;
    publish(&a.nodes[0], "t/local", 493)?;
    publish(&b.nodes[0], "t/down", 14)?;
    let rows = ["published t/local 1 500", "published t/up/# 4 130", "published t/down 1 20"];
    assert_eq!(has_rows(&a.nodes[2], &all, &rows)?["unreachable"], json!([]));
    has_rows(&a.nodes[0], &link, &["out t/up/2 1 100", "out t/up/1 3 30", "in t/down 1 20"])?;
    let first = format!("{link}?sort=messages&limit=1");
    let sample = has_rows(&a.nodes[0], &first, &["out t/up/1 3 30", "in t/down 1 20"])?;
    assert_eq!(sample["directions"][0]["other"]["bytes"], 100);

    a.nodes[2].kill();
    let lost = a.nodes[2].options.name.clone();
    assert_eq!(a.nodes[0].rest().get(&all)?.expect(200)?["unreachable"], json!([lost]));
    let (shown, notes) = on_node(&a.nodes[0], &["topics", "top", "--link=b", "--duration=1s"], 0)?;
    assert!(shown.contains("Sent to b in ") && shown.contains("Received from b in "), "{shown}");
    assert!(notes.contains(&format!("the messages of {lost} are missing")), "{notes}");
    Ok(())
}

#[test]
fn sample_of_an_http_link_counts_what_it_sends() -> Result<()> {
    let (cluster, receiver) = (Setup::default().start("a", 1)?, Receiver::start()?);
    let server = format!("http://{}/", receiver.address);
    let link = json!({ "name": "db", "protocol": "http", "server": server, "send": ["up/#"] });
    create_link(&cluster, &link)?;
    running(&cluster, "db")?;
    let node = &cluster.nodes[0];
    let path = start(node, json!({ "link": "db" }))?;
    ["stays", "up/1"].iter().try_for_each(|topic| publish(node, topic, 6))?;
    has_rows(node, &path, &["out up/1 1 10"]).map(drop)
}

#[test]
fn command_finds_the_heavy_topic_among_too_many() -> Result<()> {
    let cluster = Setup::default().start("a", 1)?;
    let node = &cluster.nodes[0];
    let path = start(node, json!({}))?;
    let mut client = Client::simple(node.mqtt_port(), "many")?;
    (0..10_000).try_for_each(|n| client.publish(&format!("n/{n}"), b"", 0).map(drop))?;
    client.publish("heavy", &[0; 9_995], 1)?;
    let sample = has_rows(node, &format!("{path}?limit=1"), &["published heavy 1 10000"])?;
    let counts = &sample["directions"][0];
    assert!(counts["exact"] == false && counts["topics"].is_null(), "{counts}");
    assert!(counts["messages"].as_u64() >= Some(10_001), "{counts}");

    let body = json!({ "topic": "heavy", "payload": "x" });
    eventually(WAIT_TIMEOUT, || {
        let shown = std::thread::scope(|scope| {
            let words = ["topics", "top", "--topic=heavy", "--duration=1s", "-o", "json"];
            let command = scope.spawn(move || on_node(node, &words, 0));
            while !command.is_finished() {
                node.rest().post("/publish", &body)?;
            }
            command.join().expect("no panic")
        })?;
        let sample: Value = serde_json::from_str(&shown.0)?;
        let topic = &sample["directions"][0]["data"][0]["topic"];
        ensure!(sample["state"] == "finished" && topic == "heavy", "{sample}");
        Ok(())
    })
}

#[test]
fn bad_requests_and_a_fifth_sample_are_refused() -> Result<()> {
    let cluster = Setup::default().start("a", 1)?;
    let (node, rest) = (&cluster.nodes[0], cluster.nodes[0].rest());
    for (body, status, text) in [
        (json!({ "duration_s": 0 }), 400, "duration_s"),
        (json!({ "duration_s": u64::MAX }), 400, "duration_s"),
        (json!({ "levels": 0 }), 400, "levels"),
        (json!({ "topic": "a/#/b" }), 400, "a/#/b"),
        (json!({ "link": "nobody" }), 404, "no link or site"),
    ] {
        rest.post("/topic_samples", &body)?.expect_text(status, text)?;
    }
    let paths = (0..4).map(|_| start(node, json!({}))).collect::<Result<Vec<_>>>()?;
    rest.post("/topic_samples", &json!({}))?.expect_text(409, "4 samples")?;
    rest.get(&format!("{}?sort=size", paths[0]))?.expect_text(400, "sort")?;
    rest.get(&format!("{}?limit=0", paths[0]))?.expect_text(400, "limit")?;
    rest.delete(&paths[0])?.expect(204)?;
    rest.get(&paths[0])?.expect_text(404, "no such sample")?;
    start(node, json!({})).map(drop)
}
