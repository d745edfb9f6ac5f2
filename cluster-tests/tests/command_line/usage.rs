//! REST and `spanmq doctor` show what uses the memory and the disk of each node.

use anyhow::{Context as _, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{SETTLE, Setup, create_link};
use cluster_tests::harness::{Node, eventually, free_port, on_node};
use serde_json::{Value, json};

const PAYLOAD_BYTES: u64 = 100_000;
const MESSAGES: u64 = 10;
const SESSIONS: u64 = 20;

/// The bytes of one kind in the `memory` or `disk` of all nodes together.
fn bytes(page: &Value, resource: &str, kind: &str) -> u64 {
    let nodes = page["data"].as_array().unwrap().iter();
    let parts = nodes.flat_map(|node| node[resource]["parts"].as_array().unwrap());
    parts.filter(|part| part["kind"] == kind).map(|part| part["bytes"].as_u64().unwrap()).sum()
}

#[test]
fn any_node_reports_the_memory_and_disk_usage_of_all() -> anyhow::Result<()> {
    let mut site = Setup::default().config("limits.memory_bytes = 4GB").start("site", 3)?;
    let link = json!({ "name": "hub", "protocol": "mqtt", "server": free_port()?.to_string(),
                       "topics": [], "send": ["up/#"] });
    create_link(&site, &link)?;
    let port = site.nodes[0].mqtt_port();
    for number in 0..SESSIONS {
        let connect = Connect::new(&format!("away-{number}")).persistent();
        let (mut client, _) = Client::connect(port, &connect)?;
        client.subscribe("up/#", 1)?;
        client.disconnect()?;
    }
    let (mut writer, payload) = (Client::simple(port, "writer")?, vec![7; PAYLOAD_BYTES as usize]);
    for _ in 0..MESSAGES {
        writer.publish("up/1", &payload, 1)?;
    }
    writer.publish_retained("kept", &payload, 1)?;

    let (asked, backlog) = (&site.nodes[1], MESSAGES * PAYLOAD_BYTES);
    let page = eventually(SETTLE, || {
        let page = asked.rest().get("/cluster/usage")?.expect(200)?;
        ensure!(page["data"].as_array().map(Vec::len) == Some(3), "{page}");
        ensure!(bytes(&page, "memory", "retained") >= 3 * PAYLOAD_BYTES, "{page}");
        ensure!(bytes(&page, "disk", "sessions") >= backlog, "{page}");
        ensure!(bytes(&page, "disk", "link") > 0, "{page}");
        Ok(page)
    })?;
    // The sessions share their messages, which must not count once for each of them.
    let sessions = bytes(&page, "memory", "sessions");
    assert!((backlog / 4..backlog * SESSIONS / 2).contains(&sessions), "{page}");
    for node in page["data"].as_array().context("a list")? {
        for usage in [&node["memory"], &node["disk"]] {
            let parts = usage["parts"].as_array().context("a list")?.iter();
            let sum: Option<u64> = parts.map(|part| part["bytes"].as_u64()).sum();
            assert_eq!(sum, usage["used_bytes"].as_u64(), "{node}");
        }
        assert_eq!(node["memory"]["limit_bytes"], 4_u64 << 30);
        assert!(node["disk"]["capacity_bytes"].as_u64() > node["disk"]["free_bytes"].as_u64());
    }
    let (shown, _) = on_node(asked, &["link", "show", "hub"], 0)?;
    assert!(shown.contains("Buffer: ") && shown.contains(" of memory"), "{shown}");

    site.nodes[2].kill();
    expect_doctor_report([0, 1, 2].map(|index| &site.nodes[index]))
}

fn expect_doctor_report([first, asked, dead]: [&Node; 3]) -> anyhow::Result<()> {
    let data_dir = asked.data_dir().to_string_lossy().into_owned();
    let config = asked.data_dir().with_file_name("doctor.conf");
    // The check of the ports binds them, so let it choose free ones.
    let ports = ["cluster.listen", "dashboard.listeners.http.bind", "listeners.tcp.default.bind"];
    std::fs::write(&config, ports.map(|key| format!("{key} = \"127.0.0.1:0\"\n")).concat())?;
    let doctor = ["doctor", "--data-dir", &data_dir, "--config", &config.to_string_lossy()];
    // Accept exit code 5 too, because the checks of this machine may fail.
    let (report, _) = on_node(asked, &doctor, 0).or_else(|_| on_node(asked, &doctor, 5))?;
    let (first, dead) = (&first.options.name, &dead.options.name);
    for (start, part) in [
        (format!("{first}: memory"), "of 4.0 GiB"),
        (format!("{first}: disk"), "link hub"),
        (format!("{dead}: does not answer"), "skipped"),
    ] {
        let is_row = |line: &str| line.contains(&start) && line.contains(part);
        assert!(report.lines().any(is_row), "{start} with {part} in:\n{report}");
    }
    Ok(())
}
