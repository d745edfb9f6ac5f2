//! Admission while the session directory does not keep up.

use anyhow::ensure;
use cluster_tests::client::{Client, Connect, Version};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};

/// The number of claims that a node starts with.
const WINDOW: usize = 16;

fn send_connect(node: &Node, name: &str) -> anyhow::Result<Client> {
    let mut client = Client::open(node.mqtt_port(), Version::V5)?;
    client.send_connect(&Connect::new(name).will("wills", name.as_bytes(), 1, false))?;
    Ok(client)
}

fn wait_for_metric(node: &Node, name: &str, at_least: usize) -> anyhow::Result<()> {
    eventually(WAIT_TIMEOUT, || {
        ensure!(node.metric(name)? >= at_least as f64, "{name} is below {at_least}");
        Ok(())
    })
}

#[test]
fn waiting_client_that_leaves_costs_no_will_and_a_sleeping_device_is_served() -> anyhow::Result<()>
{
    let cluster = Cluster::start("admission", 1)?;
    let node = &cluster.nodes[0];
    let mut watcher = Client::simple(node.mqtt_port(), "watcher")?;
    watcher.subscribe("#", 0)?;
    node.fail_point("raft::apply", "pause")?;
    let first = (0..WINDOW).map(|number| send_connect(node, &format!("first-{number}")));
    let mut first = first.collect::<anyhow::Result<Vec<_>>>()?;
    wait_for_metric(node, "spanmq_claims_running", WINDOW)?;

    let impatient = (0..40).map(|number| send_connect(node, &format!("impatient-{number}")));
    let impatient = impatient.collect::<anyhow::Result<Vec<_>>>()?;
    let mut patient = send_connect(node, "patient")?;
    let mut sleeper = send_connect(node, "sleeper")?;
    sleeper.send_publish("reading", b"21", 0, false, &[])?;
    sleeper.disconnect()?;
    wait_for_metric(node, "spanmq_claims_waiting", 42)?;
    drop(impatient);
    wait_for_metric(node, r#"spanmq_connects_total{result="left"}"#, 40)?;
    watcher.expect_idle()?;

    node.fail_point("raft::apply", "off")?;
    for client in first.iter_mut().chain([&mut patient]) {
        assert_eq!(client.read_connack()?.outcome(), (false, 0));
    }
    assert_eq!(watcher.payload()?, b"21");
    watcher.expect_silence()
}
