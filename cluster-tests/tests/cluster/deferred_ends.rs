//! The end of a connection without a will shares a later Raft entry, and no client can tell.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};
use serde_json::json;

const USERS: &str = "/authentication/password_based:built_in_database/users";

fn number(node: &Node, path: &str, field: &str) -> Result<u64> {
    node.rest().get(path)?.expect(200)?[field].as_u64().context("a number")
}

fn wait_for_no_sessions(node: &Node) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let count = number(node, "/debug/sessions", "sessions")?;
        ensure!(count == 0, "{count} sessions");
        Ok(())
    })
}

fn visit(node: &Node, connect: &Connect) -> Result<()> {
    let (mut client, _) = Client::connect(node.mqtt_port(), connect)?;
    client.publish("reading", b"21", 1)?;
    client.disconnect()
}

#[test]
fn client_that_connects_publishes_and_leaves_takes_one_entry() -> Result<()> {
    const CLIENTS: u64 = 60;
    let cluster = Cluster::start("trio", 3)?;
    let first = &cluster.nodes[0];
    let (before, began) = (number(first, "/debug/state", "applied")?, Instant::now());
    for (index, node) in (0..CLIENTS).zip(cluster.nodes.iter().cycle()) {
        visit(node, &Connect::new(&format!("sensor-{index}")))?;
    }
    // No later proposal takes the last ends along.
    wait_for_no_sessions(first)?;
    let entries = number(first, "/debug/state", "applied")? - before;
    // Each node may send its ends on their own once a second.
    let on_their_own = 3 * (began.elapsed().as_secs() + 1);
    ensure!(entries <= CLIENTS + CLIENTS / 10 + on_their_own, "{entries} entries");
    Ok(())
}

#[test]
fn client_id_is_free_for_another_user_on_another_node_once_its_client_has_left() -> Result<()> {
    let cluster = Cluster::start("duo", 2)?;
    let (here, there) = (&cluster.nodes[0], &cluster.nodes[1]);
    for name in ["old", "new"] {
        here.rest().post(USERS, &json!({ "user_id": name, "password": "secret" }))?.expect(201)?;
    }
    let login = |name| Connect::new("truck").login(name, "secret");
    // Wait until the other node knows the user.
    eventually(WAIT_TIMEOUT, || visit(there, &Connect::new("probe").login("new", "secret")))?;

    let (old, _) = Client::connect(here.mqtt_port(), &login("old"))?;
    let (_, refusal) = Client::try_connect(there.mqtt_port(), &login("new"))?;
    ensure!(matches!(refusal, Packet::ConnAck { code: 0x87, .. }), "{refusal:?}");
    old.disconnect()?;
    visit(there, &login("new"))?;
    visit(here, &Connect::new("truck"))?;

    visit(here, &login("old").persistent())?;
    there.rest().delete(&format!("{USERS}/old"))?.expect(204)?;
    let (_, is_present) = Client::connect(there.mqtt_port(), &login("new").persistent())?;
    ensure!(!is_present);
    Ok(())
}

#[test]
fn late_end_leaves_the_clients_next_connection_on_another_node_alone() -> Result<()> {
    let cluster = Cluster::start("duo", 2)?;
    let (here, there) = (&cluster.nodes[0], &cluster.nodes[1]);
    visit(here, &Connect::new("device"))?;
    let mut device = Client::simple(there.mqtt_port(), "device")?;
    device.subscribe("orders", 1)?;
    // This claim takes the end along.
    let mut office = Client::simple(here.mqtt_port(), "office")?;
    assert_eq!(number(here, "/debug/sessions", "sessions")?, 2);
    office.publish("orders", b"go", 1)?;
    assert_eq!(device.payload()?, b"go");
    Ok(())
}

#[test]
fn stopping_node_records_the_ends_that_it_has_deferred() -> Result<()> {
    let mut cluster = Cluster::start("trio", 3)?;
    visit(&cluster.nodes[2], &Connect::new("sensor"))?;
    cluster.nodes[2].stop()?;
    // This entry follows all that the stopped node has written.
    let port = cluster.nodes[0].mqtt_port();
    let _office = eventually(WAIT_TIMEOUT, || Client::simple(port, "office"))?;
    assert_eq!(number(&cluster.nodes[0], "/debug/sessions", "sessions")?, 1);
    Ok(())
}
