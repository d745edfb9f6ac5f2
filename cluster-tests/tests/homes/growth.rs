//! Sessions spread over the nodes after a join, a drain or a death.

use std::time::Duration;

use anyhow::ensure;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually, on_node};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::{
    collect, destroy, is_elsewhere, offline_session, publish, under_load, wait_for_home, with,
};

pub(crate) const SPREAD_LIMIT: Duration = Duration::from_secs(120);

/// Homes of two sessions, which start to move after a second.
pub(crate) fn small_homes(more: &str) -> NodeOptions {
    with(&format!("session {{ home_size = 2, balance_delay = 1s }}\n{more}"))
}

pub(crate) fn homes(node: &Node) -> anyhow::Result<Value> {
    node.rest().get("/cluster/homes")?.expect(200)
}

pub(crate) fn numbers(rows: &Value, field: &str) -> Vec<u64> {
    rows.as_array().into_iter().flatten().filter_map(|row| row[field].as_u64()).collect()
}

/// Waits until exactly `count` nodes serve sessions, all the same number, and no home is moving.
pub(crate) fn until_spread(node: &Node, count: usize) -> anyhow::Result<()> {
    eventually(SPREAD_LIMIT, || {
        let all = homes(node)?;
        let mut loads = numbers(&all["nodes"], "sessions");
        loads.retain(|load| *load > 0);
        ensure!(loads.len() == count && loads.iter().all(|it| *it == loads[0]), "{all}");
        ensure!(!all.to_string().contains("copying"), "{all}");
        Ok(())
    })
}

pub(crate) fn moves(cluster: &Cluster) -> anyhow::Result<u64> {
    let all = cluster.nodes[0].rest().get("/metrics")?.expect(200)?;
    Ok(numbers(&all, "home_moves").iter().sum())
}

pub(crate) fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("s{number}")).collect()
}

pub(crate) fn with_queues(node: &Node, names: &[String]) -> anyhow::Result<()> {
    names
        .iter()
        .try_for_each(|name| offline_session(node, name).and_then(|()| publish(node, name, 0..3)))
}

/// Checks the queues of many sessions at once, because each check ends with a wait for silence.
pub(crate) fn collect_all(node: &Node, names: &[String]) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let checks: Vec<_> =
            names.iter().map(|name| scope.spawn(|| collect(node, name, 0..3))).collect();
        checks.into_iter().try_for_each(|check| cluster_tests::streams::joined(check.join()))
    })
}

#[test]
fn sessions_of_a_single_node_spread_after_joins_and_after_a_death() -> anyhow::Result<()> {
    let (options, names) = (small_homes(""), names(24));
    let mut cluster = Cluster::start_with("grows", 1, &options)?;
    with_queues(&cluster.nodes[0], &names)?;
    eventually(WAIT_TIMEOUT, || {
        let sizes = numbers(&homes(&cluster.nodes[0])?["homes"], "sessions");
        ensure!(sizes == [2; 12], "{sizes:?}");
        Ok(())
    })?;
    for count in 2..=4 {
        cluster.add(&options)?;
        until_spread(&cluster.nodes[0], count)?;
    }
    let (status, _) = on_node(&cluster.nodes[3], &["cluster", "status", "--wait", "healthy"], 0)?;
    ensure!(status.contains("n1@127.0.0.1/12") && status.contains("SESSIONS"), "{status}");
    destroy(&mut cluster.nodes[0])?;
    until_spread(&cluster.nodes[1], 3)?;
    collect_all(&cluster.nodes[3], &names)
}

#[test]
fn growing_and_shrinking_under_load_delivers_qos_2_exactly_once() -> anyhow::Result<()> {
    let options = small_homes("");
    under_load(&mut Cluster::start_with("loaded", 3, &options)?, |cluster, load| {
        cluster.add(&options)?;
        eventually(SPREAD_LIMIT, || {
            let all = homes(&cluster.nodes[3])?;
            ensure!(numbers(&all["nodes"], "sessions").iter().all(|it| *it >= 3), "{all}");
            Ok(())
        })?;
        load.wait_running()?;
        on_node(&cluster.nodes[3], &["cluster", "leave", "--yes", "--timeout", "120s"], 0)?;
        load.wait_running()
    })
}

#[test]
fn move_keeps_clean_clients_and_publishes_no_will_of_a_client_that_returns() -> anyhow::Result<()> {
    let options = small_homes("");
    let mut cluster = Cluster::start_with("wills", 1, &options)?;
    let port = cluster.nodes[0].mqtt_port();
    let mut clean = Client::simple(port, "clean")?;
    clean.subscribe("will", 1)?;
    let connect =
        |name: &str| Connect::new(name).persistent().will("will", name.as_bytes(), 1, false);
    let names = names(8);
    let clients = names.iter().map(|name| Ok(Client::connect(port, &connect(name))?.0));
    let mut clients = clients.collect::<anyhow::Result<Vec<_>>>()?;
    cluster.add(&options)?;
    until_spread(&cluster.nodes[0], 2)?;
    let moved = names
        .iter()
        .zip(&mut clients)
        .filter_map(|(name, client)| client.publish("x", b"", 1).is_err().then_some(name));
    let moved: Vec<_> = moved.collect();
    assert_eq!((moved.len(), moves(&cluster)?), (4, 2), "each home moved once");
    let back = moved[1..].iter().map(|name| Client::connect(port, &connect(name)));
    let back = back.collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(back.iter().all(|(_, is_present)| *is_present));
    clean.expect_silence()?;
    // The first of the moved clients stays away.
    let will = eventually(SPREAD_LIMIT, || clean.payload())?;
    assert_eq!(will, moved[0].as_bytes());
    clean.expect_silence()
}

#[test]
fn drain_publishes_no_will_of_a_relayed_client_that_returns() -> anyhow::Result<()> {
    let cluster = Cluster::start("relayed-will", 2)?;
    let (home, relay) = (&cluster.nodes[0], &cluster.nodes[1]);
    offline_session(home, "s")?;
    let mut clean = Client::simple(home.mqtt_port(), "clean")?;
    clean.subscribe("will", 1)?;
    let connect = Connect::new("s").persistent().will("will", b"gone", 1, false);
    let (mut relayed, _) = Client::connect(relay.mqtt_port(), &connect)?;
    on_node(relay, &["cluster", "drain", "--timeout", "120s"], 0)?;
    relayed.expect_close(WAIT_TIMEOUT)?;
    clean.expect_silence()?;
    let _back = Client::connect(home.mqtt_port(), &connect)?;
    clean.expect_silence()
}

/// Calls `interrupt` while a home of the first node, which is also the leader, is moving to the
/// fourth. The three nodes other than `out` must then share all sessions, with their queues.
fn interrupt_a_move(
    out: usize,
    interrupt: impl FnOnce(&mut Node) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (options, names) = (with("session { home_size = 2, balance_delay = 3s }"), names(24));
    let mut cluster = Cluster::start_with("interrupted", 1, &options)?;
    with_queues(&cluster.nodes[0], &names)?;
    (0..2).try_for_each(|_| cluster.add(&options).map(drop))?;
    cluster.add(&options)?.fail_point("homes::standby", "return")?;
    wait_for_home(&cluster.nodes[0], "n1", |home| home["moving_to"] == "n4@127.0.0.1")?;
    interrupt(&mut cluster.nodes[out])?;
    if out != 3 {
        cluster.nodes[3].fail_point("homes::standby", "off")?;
    }
    until_spread(&cluster.nodes[1], 3)?;
    collect_all(&cluster.nodes[1], &names)
}

#[test]
fn balancing_continues_if_the_target_of_a_move_hangs() -> anyhow::Result<()> {
    interrupt_a_move(3, |node| node.signal(Signal::SIGSTOP))
}

#[test]
fn balancing_continues_if_the_target_of_a_move_is_drained() -> anyhow::Result<()> {
    interrupt_a_move(3, |node| {
        on_node(node, &["cluster", "drain", "--timeout", "120s"], 0).map(drop)
    })
}

#[test]
fn balancing_continues_if_the_source_of_a_move_dies_with_the_balancer() -> anyhow::Result<()> {
    interrupt_a_move(0, destroy)
}

#[test]
fn clean_client_stays_connected_when_the_first_home_of_its_node_returns_late() -> anyhow::Result<()>
{
    let cluster = Cluster::start("late", 3)?;
    let node = &cluster.nodes[0];
    offline_session(node, "s")?;
    on_node(node, &["cluster", "drain", "--timeout", "120s"], 0)?;
    node.fail_point("homes::standby", "return")?;
    on_node(node, &["cluster", "drain", "--cancel"], 0)?;
    let mut clean = eventually(WAIT_TIMEOUT, || Client::simple(node.mqtt_port(), "clean"))?;
    clean.subscribe("s", 2)?;
    node.fail_point("homes::standby", "off")?;
    wait_for_home(node, "n1", |home| {
        home["name"] == home["home"] && home["state"] == "ok" && !is_elsewhere(home)
    })?;
    publish(&cluster.nodes[1], "s", 0..1)?;
    assert_eq!(clean.payload()?, [0]);
    collect(node, "s", 0..1)
}

#[test]
fn first_home_that_stays_for_the_clean_sessions_of_another_node_is_shown_as_ok()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start("stays", 3)?;
    for (node, client_id) in cluster.nodes.iter().zip(["s1", "s2", "s3"]) {
        offline_session(node, client_id)?;
    }
    let is_on = |home: &Value, node| home["server"].as_str().is_some_and(|it| it.starts_with(node));
    // Keep the first home of n1 away, so that n1 has no home for clean sessions.
    on_node(&cluster.nodes[0], &["cluster", "drain", "--timeout", "120s"], 0)?;
    cluster.nodes[0].fail_point("homes::standby", "return")?;
    on_node(&cluster.nodes[0], &["cluster", "drain", "--cancel"], 0)?;
    let moved = wait_for_home(&cluster.nodes[0], "n1", is_elsewhere)?;
    let (second, third, name) = if is_on(&moved, "n2") { (1, 2, "n3") } else { (2, 1, "n2") };
    // Either mirror can win a failover, so leave only n1 to take the home of the third node.
    wait_for_home(&cluster.nodes[0], name, |home| home["state"] == "ok")?;
    cluster.nodes[second].fail_point("homes::take_over", "return")?;
    cluster.nodes[third].kill();
    wait_for_home(&cluster.nodes[0], name, |home| is_on(home, "n1") && is_elsewhere(home))?;
    let port = cluster.nodes[0].mqtt_port();
    let mut clean = eventually(WAIT_TIMEOUT, || Client::simple(port, "clean"))?;

    cluster.nodes[third].start()?;
    wait_for_home(&cluster.nodes[0], name, |home| is_on(home, "n1") && home["state"] == "ok")?;
    clean.subscribe("t", 1).map(drop)
}

#[test]
fn sessions_stay_where_they_are_if_one_node_turns_balancing_off() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("off", 1, &small_homes(""))?;
    with_queues(&cluster.nodes[0], &names(8))?;
    cluster.add(&small_homes("session.balance = false"))?;
    std::thread::sleep(Duration::from_secs(4));
    let (status, _) = on_node(&cluster.nodes[0], &["cluster", "status"], 0)?;
    ensure!(moves(&cluster)? == 0 && status.contains("Balancing is off"), "{status}");
    cluster.nodes[1].stop()?;
    cluster.nodes[1].write_config("")?;
    cluster.nodes[1].start()?;
    until_spread(&cluster.nodes[0], 2)
}

#[test]
fn homes_of_one_node_survive_its_restart_and_end_with_their_sessions() -> anyhow::Result<()> {
    let (mut cluster, names) = (Cluster::start_with("ends", 1, &small_homes(""))?, names(8));
    with_queues(&cluster.nodes[0], &names)?;
    cluster.nodes[0].kill();
    cluster.nodes[0].start()?;
    let node = &cluster.nodes[0];
    collect_all(node, &names)?;
    names.iter().try_for_each(|name| Client::simple(node.mqtt_port(), name)?.disconnect())?;
    eventually(WAIT_TIMEOUT, || {
        let (all, folders) = (homes(node)?, node.data_dir().join("homes").read_dir()?.count());
        ensure!(numbers(&all["homes"], "sessions") == [0] && folders == 0, "{all}");
        Ok(())
    })
}

#[test]
fn clients_in_different_homes_of_one_node_share_routes_groups_and_client_ids() -> anyhow::Result<()>
{
    let cluster = Cluster::start_with("shares", 1, &small_homes(""))?;
    let node = &cluster.nodes[0];
    let mut clean = Client::simple(node.mqtt_port(), "clean")?;
    clean.subscribe("up", 1)?;
    let join = |name: &String| {
        let (mut member, _) = Client::connect(node.mqtt_port(), &Connect::new(name).persistent())?;
        member.subscribe("$share/g/jobs", 1)?;
        anyhow::Ok(member)
    };
    let mut members = names(6).iter().map(join).collect::<anyhow::Result<Vec<_>>>()?;
    assert_eq!(members[5].publish("up", b"hello", 1)?, 0);
    assert_eq!(clean.payload()?, b"hello");
    publish(node, "jobs", 0..6)?;
    let mut jobs = members.iter_mut().map(Client::payload).collect::<anyhow::Result<Vec<_>>>()?;
    jobs.sort();
    assert_eq!(jobs.concat(), [0, 1, 2, 3, 4, 5]);
    let routes = node.rest().get("/routes?topic=jobs")?.expect(200)?;
    assert_eq!(numbers(&routes["data"][0]["groups"][0]["nodes"], "members"), [6], "{routes}");
    let _next = Client::simple(node.mqtt_port(), "s5")?;
    members[5].expect_close(WAIT_TIMEOUT)?;
    let _next = Client::connect(node.mqtt_port(), &Connect::new("clean").persistent())?;
    clean.expect_close(WAIT_TIMEOUT).map(drop)
}

#[test]
fn round_robin_per_group_keeps_strict_turns_across_the_homes_of_a_node() -> anyhow::Result<()> {
    let options = small_homes("mqtt.shared_subscription_strategy = round_robin_per_group");
    let cluster = Cluster::start_with("turns", 1, &options)?;
    let port = cluster.nodes[0].mqtt_port();
    let connect = |name: &String| Ok(Client::connect(port, &Connect::new(name).persistent())?.0);
    let mut members = names(7).iter().map(connect).collect::<anyhow::Result<Vec<_>>>()?;
    members.iter_mut().try_for_each(|it| it.subscribe("$share/g/jobs", 1))?;
    // The publishers are in different homes, and publish in an irregular order.
    let publishers = ["p1", "p2", "p3", "p4", "p5"].map(String::from);
    let mut publishers = publishers.iter().map(connect).collect::<anyhow::Result<Vec<_>>>()?;
    publishers.push(Client::simple(port, "clean")?);
    for number in 0..70 {
        let publisher = &mut publishers[usize::from(number).pow(2) % 11 % 6];
        assert_eq!(publisher.publish("jobs", &[number], 1)?, 0);
    }
    for member in &mut members {
        let jobs = (0..10).map(|_| member.payload()).collect::<anyhow::Result<Vec<_>>>()?.concat();
        assert!(jobs.windows(2).all(|it| it[1] == it[0] + 7), "{jobs:?}");
    }
    Ok(())
}

#[test]
fn home_ends_with_its_last_client_and_leaves_no_spool_behind() -> anyhow::Result<()> {
    let options = small_homes("session { balance = false, copies = 1 }");
    let mut cluster = Cluster::start_with("ends", 3, &options)?;
    // The third session is alone in a further home.
    with_queues(&cluster.nodes[0], &names(3))?;
    cluster.nodes[0].kill();
    publish(&cluster.nodes[1], "s2", 3..4)?;
    let spools = cluster.nodes[1].data_dir().join("peers");
    assert_eq!(spools.read_dir()?.count(), 1);
    cluster.nodes[0].start()?;
    // Without an expiry the session is no longer persistent, but it lasts as long as its connection.
    let ending = Connect { resume: true, ..Connect::new("s2") };
    let (mut last, is_present) =
        eventually(WAIT_TIMEOUT, || Client::connect(cluster.nodes[1].mqtt_port(), &ending))?;
    ensure!(is_present);
    (0..4).try_for_each(|_| last.payload().map(drop))?;
    // Outlast the 5 s after which an empty home ends.
    std::thread::sleep(Duration::from_secs(7));
    last.expect_idle()?;
    last.disconnect()?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(spools.read_dir()?.count() == 0, "{}", homes(&cluster.nodes[1])?);
        Ok(())
    })
}
