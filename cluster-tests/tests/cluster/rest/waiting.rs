//! Looking at the messages that wait in a session's queue or in a link's buffer.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{create_link, running};
use cluster_tests::harness::receiver::Receiver;
use cluster_tests::harness::{API_KEY, Cluster, Node, NodeOptions, eventually, on_node};
use serde_json::{Value, json};

use super::SETTLE;

const PASSWORD: &str = "correct horse";
const QUEUE: &str = "/clients/reader/queue";
const BUFFER: &str = "/cluster/links/link/hook/buffer";

/// Starts a cluster whose sessions have 5 messages in flight, and queue 20 in memory.
fn start(name: &str, size: usize) -> Result<Cluster> {
    let config = Some("mqtt { max_mqueue_len = 20, max_inflight = 5 }".to_owned());
    let env = vec![("SPANMQ_DASHBOARD__DEFAULT_PASSWORD".to_owned(), PASSWORD.to_owned())];
    Cluster::start_with(name, size, &NodeOptions { config, env, ..NodeOptions::default() })
}

fn resume(node: &Node) -> Result<Client> {
    Ok(Client::connect(node.mqtt_port(), &Connect::new("reader").persistent())?.0)
}

fn subscribed(node: &Node) -> Result<Client> {
    let mut reader = resume(node)?;
    reader.subscribe("t/#", 1)?;
    Ok(reader)
}

/// Publishes each number on `t/PARITY/x`.
fn publish(node: &Node, client_id: &str, numbers: impl IntoIterator<Item = usize>) -> Result<()> {
    let mut source = Client::simple(node.mqtt_port(), client_id)?;
    for number in numbers {
        let topic = format!("t/{}/x", number % 2);
        ensure!(source.publish(&topic, number.to_string().as_bytes(), 1)? == 0);
    }
    Ok(())
}

fn get(node: &Node, path: &str) -> Result<Value> {
    node.rest().get(path)?.expect(200)
}

fn rows(page: &Value) -> &[Value] {
    page["data"].as_array().map(Vec::as_slice).unwrap_or_default()
}

fn numbers(page: &Value) -> Vec<usize> {
    rows(page).iter().filter_map(|row| row["payload"].as_str()?.parse().ok()).collect()
}

fn cursor(page: &Value) -> &str {
    page["meta"]["cursor"].as_str().unwrap_or_default()
}

/// Follows the cursor to the end, with each page from another node.
fn all_pages(nodes: &[Node], path: &str) -> Result<Vec<usize>> {
    let (mut all, mut page) = (Vec::new(), Value::Null);
    for node in nodes.iter().cycle().take(100) {
        page = get(node, &format!("{path}?payload=auto&limit=7&cursor={}", cursor(&page)))?;
        all.extend(numbers(&page));
        if page["meta"]["hasnext"] == false {
            break;
        }
    }
    Ok(all)
}

fn receive(reader: &mut Client, numbers: Range<usize>) -> Result<()> {
    for number in numbers {
        ensure!(reader.payload()? == number.to_string().as_bytes(), "message {number} is wrong");
    }
    Ok(())
}

#[test]
fn waiting_queue_on_disk_is_listed_through_any_node_and_then_delivered_once() -> Result<()> {
    let cluster = start("waiting-queue", 3)?;
    let nodes = &cluster.nodes;
    subscribed(&nodes[0])?.disconnect()?;
    eventually(SETTLE, || {
        nodes[0].rest().get("/clients/reader")?.expect_text(200, "\"connected\":false")
    })?;
    publish(&nodes[1], "meter", 0..101)?;
    ensure!(get(&nodes[2], "/clients/reader")?["spilled_cnt"].as_u64() >= Some(81));
    assert_eq!(all_pages(nodes, QUEUE)?, Vec::from_iter(0..101));
    for node in nodes {
        let summary = get(node, &format!("{QUEUE}/topics?levels=2&limit=1"))?;
        let top = &summary["data"][0];
        ensure!(top["topic"] == "t/0/#" && top["messages"] == 51, "{summary}");
        ensure!(top["oldest_age_ms"].as_u64() > top["newest_age_ms"].as_u64(), "{summary}");
        ensure!(summary["other_messages"] == 50 && summary["complete"] == true, "{summary}");
    }
    let (shown, note) = on_node(&nodes[2], &["clients", "queue", "reader", "--limit", "3"], 0)?;
    ensure!(shown.lines().count() == 4 && !shown.contains("PAYLOAD"), "{shown}");
    let after = note.split("--cursor ").nth(1).context("no cursor")?;
    let words = ["clients", "queue", "reader", "--cursor", after, "--limit", "1", "--payloads"];
    let (shown, _) = on_node(&nodes[1], &words, 0)?;
    ensure!(shown.contains("t/1/x") && shown.ends_with(" 3"), "{shown}");

    // One cursor is overtaken by the delivery, and one is not.
    let [early, late] = [10, 60].map(|limit| get(&nodes[2], &format!("{QUEUE}?limit={limit}")));
    let (early, late, mut reader) = (early?, late?, resume(&nodes[0])?);
    receive(&mut reader, 0..30)?;
    eventually(SETTLE, || {
        for (page, first, state) in [(&early, 30, "in_flight"), (&late, 60, "queued")] {
            let path = format!("{QUEUE}?payload=auto&limit=2&cursor={}", cursor(page));
            let next = get(&nodes[1], &path)?;
            ensure!(numbers(&next) == [first, first + 1], "{next}");
            ensure!(next["data"][0]["state"] == state && next["meta"]["count"] == 71, "{next}");
        }
        Ok(())
    })?;
    receive(&mut reader, 30..101)?;
    reader.expect_silence()
}

#[test]
fn waiting_messages_of_a_slow_client_are_listed_in_emqx_format() -> Result<()> {
    let cluster = start("waiting-emqx", 1)?;
    let node = &cluster.nodes[0];
    let mut reader = subscribed(node)?;
    publish(node, "meter", 0..40)?;
    let list = |query: &str| get(node, &format!("/clients/reader/{query}"));
    let in_flight = eventually(SETTLE, || {
        let page = list("inflight_messages?payload=plain")?;
        ensure!(numbers(&page) == [0, 1, 2, 3, 4] && page["meta"]["count"] == 5, "{page}");
        Ok(page)
    })?;
    ensure!(in_flight["data"][0].get("mqueue_priority").is_none(), "{in_flight}");

    let first = list("mqueue_messages?limit=1&position=none&payload=base64")?;
    let message = &first["data"][0];
    ensure!(first["meta"]["start"] == first["meta"]["position"], "{first}");
    ensure!(message["payload"] == "NQ==" && message["mqueue_priority"] == 0, "{first}");
    ensure!(message["from_clientid"] == "meter" && message["publish_at"].is_u64(), "{first}");
    ensure!(message["msgid"].as_str().map(str::len) == Some(32), "{first}");
    let (mut page, mut all) = (first.clone(), Vec::new());
    while !rows(&page).is_empty() && all.len() < 100 {
        let position = page["meta"]["position"].as_str().context("no position")?;
        page = list(&format!(
            "mqueue_messages?position={position}&payload=plain&max_payload_bytes=9B"
        ))?;
        ensure!(numbers(&page).iter().map(|it| it.to_string().len()).sum::<usize>() <= 9, "{page}");
        all.extend(numbers(&page));
    }
    assert_eq!(all, Vec::from_iter(6..40));

    for (query, part) in [
        ("mqueue_messages?position=x", "position"),
        ("mqueue_messages?max_payload_bytes=0", "max_payload_bytes"),
        ("inflight_messages?limit=0", "limit"),
        ("queue?payload=hex", "base64"),
        ("queue?cursor=e30", "cursor"),
        ("queue/topics?levels=0", "levels"),
    ] {
        node.rest().get(&format!("/clients/reader/{query}"))?.expect_text(400, part)?;
    }
    node.rest().get("/clients/nobody/mqueue_messages")?.expect(404)?;
    receive(&mut reader, 0..40)?;
    reader.expect_silence()
}

#[test]
fn waiting_payloads_are_for_administrators_on_request_and_audited() -> Result<()> {
    let cluster = start("waiting-roles", 1)?;
    let node = &cluster.nodes[0];
    subscribed(node)?.disconnect()?;
    publish(node, "meter", [7])?;
    create_link(
        &cluster,
        &json!({ "name": "hook", "server": "127.0.0.1:1", "topics": [], "enable": false }),
    )?;
    let admin = eventually(SETTLE, || node.rest().login("admin", PASSWORD))?;
    admin.post("/users", &json!({ "username": "ann", "password": PASSWORD, "role": "viewer" }))?;
    let viewer = node.rest().login("ann", PASSWORD)?;
    let paths =
        [QUEUE, BUFFER, "/clients/reader/mqueue_messages", "/clients/reader/inflight_messages"];
    for path in paths {
        for rest in [&viewer, &node.rest()] {
            let page = rest.get(path)?.expect(200)?;
            ensure!(rows(&page).iter().all(|row| row.get("payload").is_none()), "{page}");
        }
        viewer.get(&format!("{path}?p%61yload=base64"))?.expect_text(403, "administrators")?;
        get(node, &format!("{path}?payload=plain"))?;
    }
    let audit = get(node, "/audit")?;
    for path in paths {
        let is_of_path = |row: &&Value| row["operation"] == format!("/api/v5{path}");
        let records = audit.as_array().into_iter().flatten().filter(is_of_path);
        let mut seen = Vec::from_iter(
            records.map(|it| (it["http_status_code"].as_u64(), it["source"].as_str())),
        );
        seen.sort_unstable();
        assert_eq!(seen, [(Some(200), Some(API_KEY)), (Some(403), Some("ann"))], "{path}");
    }
    Ok(())
}

#[test]
fn waiting_buffer_of_three_nodes_is_merged_by_age_and_then_delivered_once() -> Result<()> {
    let (mut cluster, receiver) = (start("waiting-buffer", 3)?, Receiver::start()?);
    let link = json!({ "name": "hook", "protocol": "http", "send": ["t/#"],
        "server": format!("http://{}/", receiver.address), "http": { "batch_size": 1 },
        "buffer": { "memory_max_bytes": "64KB" } });
    create_link(&cluster, &link)?;
    running(&cluster, "hook")?;
    for node in &cluster.nodes {
        on_node(node, &["link", "pause", "hook"], 0)?;
    }
    // Against the order of the nodes' names, and more than a window on each.
    for (turn, node) in cluster.nodes.iter().rev().enumerate() {
        publish(node, &format!("meter-{turn}"), turn * 50..turn * 50 + 50)?;
    }
    let listed = all_pages(&cluster.nodes, BUFFER)?;
    let of_turn =
        |all: &[usize], turn| Vec::from_iter(all.iter().copied().filter(|it| it / 50 == turn));
    let is_each_once_in_order = |all: &[usize]| {
        (0..3).all(|turn| of_turn(all, turn) == Vec::from_iter(turn * 50..turn * 50 + 50))
    };
    ensure!(is_each_once_in_order(&listed) && listed[0] == 0 && listed[149] == 149, "{listed:?}");
    let summary = get(&cluster.nodes[1], &format!("{BUFFER}/topics?levels=1"))?;
    ensure!(summary["data"][0]["messages"] == 150 && summary["complete"] == true, "{summary}");
    let last = cluster.nodes[2].options.name.clone();
    let own = get(&cluster.nodes[0], &format!("{BUFFER}?payload=auto&node={last}"))?;
    assert_eq!(numbers(&own), Vec::from_iter(0..50));
    cluster.nodes[0].rest().get(&format!("{BUFFER}?node=nobody"))?.expect(404)?;

    on_node(&cluster.nodes[0], &["link", "resume", "hook"], 0)?;
    let sent = receiver.accepted(150)?;
    let sent = sent.iter().filter_map(|it| it.json()["payload"].as_str()?.parse().ok());
    ensure!(is_each_once_in_order(&Vec::from_iter(sent)));
    cluster.nodes[2].kill();
    eventually(SETTLE, || {
        let summary = get(&cluster.nodes[0], &format!("{BUFFER}/topics"))?;
        ensure!(
            summary["unreachable"] == json!([last]) && summary["complete"] == false,
            "{summary}"
        );
        Ok(())
    })
}

#[test]
fn buffer_of_a_site_points_to_its_queue() -> Result<()> {
    let cluster = start("site-buffer", 1)?;
    let invite = ["link", "invite", "a", "--trust", "plaintext", "--topic", "t/#"];
    on_node(&cluster.nodes[0], &invite, 0)?;
    let (_, error) = on_node(&cluster.nodes[0], &["link", "buffer", "a"], 3)?;
    ensure!(error.contains("spanmq-site:a"), "{error}");
    Ok(())
}
