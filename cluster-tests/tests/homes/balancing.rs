//! When balancing starts and ends, the bound on homes, and nodes that keep failing.

use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::tools::{Running, missing, program};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually, on_node};
use nix::sys::signal::Signal;

use crate::growth::{
    SPREAD_LIMIT, collect_all, homes, moves, names, numbers, small_homes, until_spread, with_queues,
};
use crate::{is_elsewhere, offline_session, publish, wait_for_home, with};

/// Long enough for a balancer with a delay of 1 s to start, if it wrongly would.
const QUIET: Duration = Duration::from_secs(3);

fn connect(node: &Node, connect: &Connect) -> anyhow::Result<Client> {
    Ok(eventually(WAIT_TIMEOUT, || Client::connect(node.mqtt_port(), connect))?.0)
}

fn connect_all(node: &Node, names: &[String]) -> anyhow::Result<Vec<Client>> {
    names.iter().map(|name| connect(node, &Connect::new(name).persistent())).collect()
}

fn home_count(node: &Node) -> anyhow::Result<usize> {
    Ok(numbers(&homes(node)?["homes"], "sessions").len())
}

#[test]
fn new_clients_on_one_node_move_only_when_the_operator_rebalances() -> anyhow::Result<()> {
    let (cluster, names) = (Cluster::start_with("calm", 3, &small_homes(""))?, names(24));
    let (busy, other) = (&cluster.nodes[0], &cluster.nodes[2]);
    let mut clients = connect_all(busy, &names[..12])?;
    // The plan leaves out a new home until that node knows of its sessions and copies.
    eventually(WAIT_TIMEOUT, || {
        let (plan, _) = on_node(other, &["cluster", "rebalance", "--dry-run"], 0)?;
        ensure!(plan.contains("n2@") && plan.contains("n3@"), "{plan}");
        Ok(())
    })?;
    std::thread::sleep(QUIET);
    clients.iter_mut().try_for_each(Client::expect_idle)?;
    let (status, _) = on_node(other, &["cluster", "status"], 0)?;
    ensure!(status.contains("`spanmq cluster rebalance`"), "{status}");

    on_node(other, &["cluster", "rebalance", "--wait", "--timeout", "120s"], 0)?;
    let (_, again) = on_node(other, &["cluster", "rebalance"], 0)?;
    ensure!(again.contains("nothing to move"), "{again}");

    let mut later = connect_all(busy, &names[12..])?;
    std::thread::sleep(QUIET);
    later.iter_mut().try_for_each(Client::expect_idle)?;
    assert_eq!((home_count(busy)?, moves(&cluster)?), (6, 2));
    Ok(())
}

#[test]
fn client_that_returns_with_clean_start_is_disconnected_only_once() -> anyhow::Result<()> {
    let (options, names) = (small_homes(""), names(12));
    let mut cluster = Cluster::start_with("clean-start", 1, &options)?;
    let mut clients = connect_all(&cluster.nodes[0], &names)?;
    cluster.add(&options)?;
    let mut moved = Vec::new();
    eventually(SPREAD_LIMIT, || {
        let has_ended =
            moves(&cluster)? > 0 && homes(&cluster.nodes[0])?["balancing"]["state"] != "moving";
        for (name, client) in names.iter().zip(&mut clients) {
            if client.publish("x", b"", 1).is_err() {
                assert!(!moved.contains(&name), "{name} was disconnected twice");
                moved.push(name);
                let clean_start = Connect { resume: false, ..Connect::new(name).persistent() };
                *client = connect(&cluster.nodes[0], &clean_start)?;
            }
        }
        ensure!(has_ended, "{}", homes(&cluster.nodes[0])?);
        Ok(())
    })?;
    std::thread::sleep(QUIET);
    clients.iter_mut().try_for_each(Client::expect_idle)
}

#[test]
fn growth_from_three_to_six_nodes_ends_even() -> anyhow::Result<()> {
    let options = small_homes("");
    let mut cluster = Cluster::start_with("doubles", 3, &options)?;
    for (node, name) in cluster.nodes.iter().cycle().zip(names(24)) {
        offline_session(node, &name)?;
    }
    (0..3).try_for_each(|_| cluster.add(&options).map(drop))?;
    until_spread(&cluster.nodes[0], 6)
}

#[test]
fn node_above_the_bound_serves_all_its_homes_and_opens_no_more() -> anyhow::Result<()> {
    let (options, names) = (with("session { home_size = 1, homes_per_node = 64 }"), names(20));
    let mut cluster = Cluster::start_with("many", 1, &options)?;
    let node = &mut cluster.nodes[0];
    with_queues(node, &names[..16])?;
    node.stop()?;
    node.write_config("session.home_size = 1")?;
    node.start()?;
    let before = home_count(node)?;
    with_queues(node, &names[16..])?;
    let after = home_count(node)?;
    ensure!(after > 12 && after <= before, "{before} homes have become {after}");
    collect_all(node, &names)
}

#[test]
fn mosquitto_sub_with_mqtt_5_continues_after_a_move() -> anyhow::Result<()> {
    if program("mosquitto_sub").is_none() {
        missing("mosquitto_sub", "apt-get install mosquitto-clients");
        return Ok(());
    }
    let options = small_homes("");
    let mut cluster = Cluster::start_with("tool", 1, &options)?;
    names(3).iter().try_for_each(|name| offline_session(&cluster.nodes[0], name))?;
    offline_session(&cluster.nodes[0], "reader")?;
    let port = cluster.nodes[0].mqtt_port();
    let args = format!("-h 127.0.0.1 -p {port} -V 5 -i reader -c -q 1 -t reader -C 1");
    let reader = Running::start(Command::new("mosquitto_sub").args(args.split(' ')))?;
    eventually(WAIT_TIMEOUT, || {
        cluster.nodes[0].rest().get("/clients/reader")?.expect_text(200, r#""connected":true"#)
    })?;
    cluster.add(&options)?;
    until_spread(&cluster.nodes[0], 2)?;
    Client::simple(port, "")?.publish("reader", b"moved", 1)?;
    assert_eq!(reader.finish()?, ["moved"]);
    Ok(())
}

#[test]
fn node_that_fails_twice_gets_its_home_back_only_after_its_probation() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("flaps", 3, &with("session.balance_delay = 5m"))?;
    let [healthy, _, failing] = &mut cluster.nodes[..] else { unreachable!() };
    let is_back =
        |home: &serde_json::Value| home["name"] == home["server"] && home["state"] == "ok";
    offline_session(failing, "s")?;
    failing.kill();
    wait_for_home(healthy, "n3", is_elsewhere)?;
    failing.start()?;
    wait_for_home(healthy, "n3", is_back)?;

    failing.signal(Signal::SIGSTOP)?;
    eventually(WAIT_TIMEOUT, || {
        healthy.rest().get("/cluster/homes")?.expect_text(200, r#""probation_s":600"#)
    })?;
    let mut client = connect(healthy, &Connect::new("s").persistent())?;
    failing.signal(Signal::SIGCONT)?;
    healthy.wait_for_copies()?;
    let (status, _) = on_node(healthy, &["cluster", "status"], 0)?;
    ensure!(status.contains("n3@127.0.0.1 has failed 2 times"), "{status}");
    // The node still takes new clients, both clean and persistent ones.
    connect(failing, &Connect::new("new").persistent())?;
    publish(failing, "s", 0..1)?;
    assert_eq!(client.payload()?, [0]);
    failing.kill();
    client.expect_idle()?;

    failing.write_config("session.balance_delay = 1s")?;
    failing.start()?;
    wait_for_home(healthy, "n3", is_back).map(drop)
}
