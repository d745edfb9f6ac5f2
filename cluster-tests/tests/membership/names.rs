//! Members and links that are known by host names, while DNS is down.

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{Setup, change_link, linked, routes_learnt, running};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually, free_port};

/// Restarts a node whose look-ups then do as `actions` says.
fn restart_without_dns(node: &mut Node, actions: &str) -> Result<()> {
    let hosts = node.data_dir().join("hosts");
    eventually(WAIT_TIMEOUT, || Ok(std::fs::metadata(&hosts)?))?;
    node.kill();
    node.options.env.push(("FAILPOINTS".into(), format!("names::look_up={actions}")));
    node.start()
}

#[test]
fn member_returns_and_sessions_resume_on_other_nodes_while_no_name_server_answers() -> Result<()> {
    const SILENT: &str = "sleep(600000)";
    let named = || -> Result<NodeOptions> {
        let address = free_port()?;
        let config = Some(format!("cluster.advertise = \"localhost:{}\"", address.port()));
        Ok(NodeOptions { config, listen_cluster: Some(address), ..NodeOptions::default() })
    };
    let mut cluster = Cluster::start_with("named", 1, &named()?)?;
    for _ in 0..2 {
        cluster.add(&named()?)?;
    }
    let device = |number| Connect::new(&format!("device-{number}")).persistent();
    for (number, node) in cluster.nodes.iter().enumerate() {
        eventually(WAIT_TIMEOUT, || {
            let hosts = std::fs::read_to_string(node.data_dir().join("hosts"))?;
            ensure!(hosts.lines().count() == 2, "{hosts}");
            Client::connect(node.mqtt_port(), &device(number))?.0.disconnect()
        })?;
    }
    cluster.wait_for_copies()?;
    cluster.nodes.iter().try_for_each(|node| node.fail_point("names::look_up", SILENT))?;
    restart_without_dns(&mut cluster.nodes[2], SILENT)?;
    for number in 0..3 {
        let port = cluster.nodes[(number + 1) % 3].mqtt_port();
        let (_, is_present) = eventually(WAIT_TIMEOUT, || Client::connect(port, &device(number)))?;
        ensure!(is_present, "device {number} has lost its session");
    }
    Ok(())
}

#[test]
fn link_reconnects_after_a_restart_while_look_ups_fail() -> Result<()> {
    let (mut a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let server = format!("localhost:{}", b.nodes[0].mqtt_port());
    change_link(&a, "b", &serde_json::json!({ "server": server }))?;
    restart_without_dns(&mut a.nodes[0], "return")?;
    running(&a, "b")?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    Client::simple(a.nodes[0].mqtt_port(), "pub")?.publish("g/x", b"crosses", 1)?;
    assert_eq!(subscriber.payload()?, b"crosses");
    assert!(a.nodes[0].log().contains("check DNS"), "{}", a.nodes[0].log());
    Ok(())
}
