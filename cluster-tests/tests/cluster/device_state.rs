//! After a failure, an older retained value or will never replaces a newer one, neither in the store
//! nor as a subscriber's last message.

use anyhow::{Result, ensure};
use cluster_tests::chaos::clock;
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually, tools};
use nix::sys::signal::Signal;
use serde_json::json;

fn start(name: &str, size: usize, config: &str) -> Result<Cluster> {
    let options = NodeOptions { config: Some(config.to_owned()), ..NodeOptions::default() };
    Cluster::start_with(name, size, &options)
}

fn client(node: &Node) -> Result<Client> {
    eventually(WAIT_TIMEOUT, || Client::simple(node.mqtt_port(), ""))
}

fn watch(node: &Node, filter: &str) -> Result<Client> {
    let mut watcher = client(node)?;
    watcher.subscribe(filter, 1)?;
    Ok(watcher)
}

fn retain(client: &mut Client, topic: &str, payload: &str) -> Result<()> {
    ensure!(client.publish_retained(topic, payload.as_bytes(), 1)? < 0x80, "refused");
    Ok(())
}

fn device(client_id: &str, topic: &str) -> Connect {
    Connect::new(client_id).will(topic, b"offline", 1, true)
}

/// Connects, and retains "online" on the will's topic.
fn online(node: &Node, connect: &Connect) -> Result<Client> {
    eventually(WAIT_TIMEOUT, || {
        let (mut client, _) = Client::connect(node.mqtt_port(), connect)?;
        retain(&mut client, &connect.will.as_ref().unwrap().topic, "online")?;
        Ok(client)
    })
}

fn texts(watcher: &mut Client) -> Result<Vec<String>> {
    Ok(watcher
        .payloads_until_silence()?
        .into_iter()
        .map(|it| String::from_utf8(it).unwrap())
        .collect())
}

fn is_retained(node: &Node, topic: &str, payload: &str) -> Result<()> {
    let found = watch(node, topic)?.payload()?;
    ensure!(found == payload.as_bytes(), "{topic} is {}", String::from_utf8_lossy(&found));
    Ok(())
}

/// Waits until a counter, summed over `nodes`, has reached `count`.
fn counts(nodes: &[Node], name: &str, count: u8) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let name = format!("spanmq_{name}_total");
        let sum: f64 = nodes.iter().map(|node| node.metric(&name)).sum::<Result<_>>()?;
        ensure!(sum >= count.into(), "{name} is {sum}");
        Ok(())
    })
}

/// The indexes of the leader and the two followers.
fn roles(cluster: &Cluster) -> Result<[usize; 3]> {
    let leader = cluster.leader()?;
    Ok([0, 1, 2].map(|offset| (leader + offset) % 3))
}

#[test]
fn woken_node_does_not_publish_old_writes_and_wills_over_newer_values() -> Result<()> {
    let cluster = start("woken", 3, "")?;
    let [stays, hangs, next] = roles(&cluster)?.map(|at| &cluster.nodes[at]);
    let [same_id, old_id] = [device("valve", "valve/state"), device("gw-1", "gw/state")];
    let mut old = [online(hangs, &same_id.clone().persistent())?, online(hangs, &old_id)?];
    let mut watcher = watch(stays, "#")?;
    hangs.signal(Signal::SIGSTOP)?;
    for (client, topic) in old.iter_mut().zip(["valve/value", "gw/value"]) {
        client.send_publish(topic, b"old", 0, true, &[])?;
    }
    old[1].send_publish("gw/acknowledged", b"old", 1, true, &[])?;
    drop(old);
    // The persistent session resumes only after its home has failed over, which takes seconds.
    let mut new =
        [online(next, &same_id.persistent())?, online(next, &device("gw-2", "gw/state"))?];
    for (client, topic) in new.iter_mut().zip(["valve/value", "gw/value"]) {
        retain(client, topic, "new")?;
    }
    retain(&mut new[1], "gw/acknowledged", "new")?;
    texts(&mut watcher)?;
    hangs.signal(Signal::SIGCONT)?;
    counts(&cluster.nodes, "wills_superseded", 1)?;
    cluster.wait_for_copies()?;
    for name in ["valve", "gw"] {
        is_retained(stays, &format!("{name}/value"), "new")?;
        is_retained(stays, &format!("{name}/state"), "online")?;
    }
    assert!(!texts(&mut watcher)?.contains(&"old".to_owned()));
    Ok(())
}

/// Kills all nodes and starts them again. One gateway returns under a new ID, and one does not.
fn power_cut(cluster: &mut Cluster, before_start: impl Fn(&mut Node)) -> Result<()> {
    let last = cluster.nodes.len() - 1;
    let _old = ["returns", "gone"].map(|name| online(&cluster.nodes[last], &device(name, name)));
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(before_start);
    cluster.nodes.iter_mut().try_for_each(Node::spawn)?;
    cluster.nodes.iter_mut().try_for_each(Node::wait_ready)?;
    let _new = online(&cluster.nodes[0], &device("new-id", "returns"))?;
    counts(&cluster.nodes, "wills_superseded", 1)?;
    eventually(WAIT_TIMEOUT, || is_retained(&cluster.nodes[0], "gone", "offline"))?;
    is_retained(&cluster.nodes[0], "returns", "online")
}

#[test]
fn will_from_before_a_power_cut_yields_to_a_gateway_with_a_new_id() -> Result<()> {
    power_cut(&mut start("box", 1, "")?, |_| ())
}

#[test]
fn wills_do_not_wait_for_lost_after_when_all_nodes_restart() -> Result<()> {
    power_cut(&mut start("cut", 3, "cluster.lost_after = 1h")?, |_| ())
}

#[test]
fn order_holds_if_the_wall_clock_is_an_hour_behind_after_a_power_cut() -> Result<()> {
    let Some(library) = clock::library() else {
        tools::missing("libfaketime", "apt-get install libfaketime");
        return Ok(());
    };
    let env = [("LD_PRELOAD", library), ("FAKETIME", "-1h"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
    power_cut(&mut start("clock", 1, "")?, |node| node.options.env.extend(env.clone()))
}

#[test]
fn will_of_a_dead_node_replaces_only_what_was_written_before_its_death() -> Result<()> {
    let mut cluster = start("dead", 3, "cluster.lost_after = 2s")?;
    let [stays, dies, _] = roles(&cluster)?;
    let _old = ["before", "after"].map(|name| online(&cluster.nodes[dies], &device(name, name)));
    let mut controller = client(&cluster.nodes[stays])?;
    retain(&mut controller, "before", "checked")?;
    // This subscription shows that the node has renewed its lease since that write.
    is_retained(&cluster.nodes[dies], "before", "checked")?;
    let dead = &mut cluster.nodes.remove(dies);
    dead.kill();
    retain(&mut controller, "after", "checked")?;
    counts(&cluster.nodes, "wills_superseded", 1)?;
    eventually(WAIT_TIMEOUT, || is_retained(&cluster.nodes[0], "before", "offline"))?;
    is_retained(&cluster.nodes[0], "after", "checked")
}

#[test]
fn healthy_node_publishes_a_will_over_another_clients_value() -> Result<()> {
    let cluster = start("healthy", 1, "")?;
    let (node, mut watcher) = (&cluster.nodes[0], watch(&cluster.nodes[0], "state")?);
    let [old, _new] = ["old", "new"].map(|name| online(node, &device(name, "state")));
    drop(old);
    for expected in ["online", "online", "offline"] {
        assert_eq!(watcher.payload()?, expected.as_bytes());
    }
    eventually(WAIT_TIMEOUT, || is_retained(node, "state", "offline"))
}

#[test]
fn delayed_will_is_dated_when_its_connection_ends_and_only_a_retained_one_yields() -> Result<()> {
    let cluster = start("delay", 1, "")?;
    let node = &cluster.nodes[0];
    for (topic, is_will_retained) in [("retained", true), ("plain", false)] {
        let mut connect =
            Connect::new(topic).persistent().will(topic, b"offline", 1, is_will_retained);
        connect.will.as_mut().unwrap().properties.push(Property::Four(0x18, 3_600));
        drop(online(node, &connect)?);
        eventually(WAIT_TIMEOUT, || {
            ensure!(
                node.rest().get(&format!("/clients/{topic}"))?.expect(200)?["connected"] == false
            );
            Ok(())
        })?;
        let _new = online(node, &device(&format!("{topic}-2"), topic))?;
        let mut watcher = watch(node, topic)?;
        assert_eq!(watcher.payload()?, b"online");
        // A clean start ends the session, which makes its will due.
        Client::simple(node.mqtt_port(), topic)?.disconnect()?;
        match is_will_retained {
            true => counts(&cluster.nodes, "wills_superseded", 1)?,
            false => assert_eq!(watcher.payload()?, b"offline"),
        }
        watcher.expect_silence()?;
        is_retained(node, topic, "online")?;
    }
    Ok(())
}

#[test]
fn subscription_between_routing_and_storing_gets_the_write_or_deletion() -> Result<()> {
    let cluster = start("gap", 3, "node.workers = 1")?;
    let [reads, writes, _] = roles(&cluster)?.map(|at| &cluster.nodes[at]);
    // With this route in place, the next SUBSCRIBE does not wait for Raft.
    let (mut regular, mut publisher) = (watch(reads, "t")?, client(writes)?);
    for value in ["first", "second", ""] {
        let mut late = client(reads)?;
        writes.fail_point("raft::propose", "1*sleep(800)")?;
        publisher.send_publish("t", value.as_bytes(), 0, true, &[])?;
        assert_eq!(regular.payload()?, value.as_bytes());
        late.subscribe("t", 1)?;
        // On a slow machine the deletion can be stored first, and then nothing arrives.
        let mut last = String::new();
        eventually(WAIT_TIMEOUT, || {
            last = texts(&mut late)?.pop().unwrap_or(std::mem::take(&mut last));
            ensure!(last == value, "the last message is {last:?}");
            Ok(())
        })?;
    }
    regular.expect_silence()
}

/// Writes and subscriptions that are closer than half a second count as concurrent.
fn leave_concurrency_window() {
    std::thread::sleep(std::time::Duration::from_millis(600));
}

/// Makes "old" from node `slow` reach a subscriber of `t` after "new" from node `fast`.
fn deliver_late(watcher: &mut Client, slow: &Node, fast: &Node) -> Result<()> {
    let (mut old, mut new) = (client(slow)?, client(fast)?);
    leave_concurrency_window();
    slow.fail_point("peers::queue", "1*pause")?;
    old.send_publish("t", b"old", 1, true, &[])?;
    eventually(WAIT_TIMEOUT, || slow.rest().get("/retainer/message/t")?.expect(200).map(drop))?;
    leave_concurrency_window();
    retain(&mut new, "t", "new")?;
    assert_eq!(watcher.payload()?, b"new");
    slow.fail_point("peers::queue", "off")?;
    assert_eq!(watcher.payload()?, b"old");
    Ok(())
}

#[test]
fn value_that_arrives_late_from_another_node_is_followed_by_the_newest() -> Result<()> {
    let cluster = start("late", 3, "")?;
    let [reads, slow, fast] = roles(&cluster)?.map(|at| &cluster.nodes[at]);
    let mut watcher = watch(reads, "t")?;
    deliver_late(&mut watcher, slow, fast)?;
    assert_eq!(watcher.payload()?, b"new");
    watcher.expect_silence()?;
    counts(&cluster.nodes, "retained_corrections", 1)
}

/// Lets the correction "new" overtake its live message, and checks that the watcher, which reconnects
/// so many times in between, gets it once.
fn correction_overtakes_its_value(qos: u8, reconnects: usize) -> Result<()> {
    let cluster = start("overtaken", 3, "node.workers = 2")?;
    let [reads, first, second] = roles(&cluster)?.map(|at| &cluster.nodes[at]);
    let connect = Connect::new("watcher").persistent();
    let (mut watcher, _) = Client::connect(reads.mqtt_port(), &connect)?;
    watcher.subscribe("t", qos)?;
    let mut writers = [(first, client(first)?, "old"), (second, client(second)?, "new")];
    for (node, writer, value) in &mut writers {
        leave_concurrency_window();
        node.fail_point("peers::queue", "1*pause")?;
        writer.send_publish("t", value.as_bytes(), 1, true, &[])?;
        eventually(WAIT_TIMEOUT, || is_retained(reads, "t", value))?;
    }
    first.fail_point("peers::queue", "off")?;
    assert_eq!([watcher.payload()?, watcher.payload()?], [b"old", b"new"]);
    // Each connection opens while the last one exists, and so tends to land on the other worker.
    for _ in 0..reconnects {
        watcher = Client::connect(reads.mqtt_port(), &connect)?.0;
    }
    second.fail_point("peers::queue", "off")?;
    let [_, (_, writer, _)] = &mut writers;
    writer.send_publish("t", b"next", 1, true, &[])?;
    assert_eq!(watcher.payload()?, b"next");
    Ok(())
}

#[test]
fn value_is_not_repeated_if_its_correction_overtakes_it() -> Result<()> {
    correction_overtakes_its_value(1, 0)
}

#[test]
fn value_is_not_repeated_if_the_subscriber_reconnects_after_its_correction() -> Result<()> {
    // At QoS 1, a PUBACK that the reconnect cuts off would cause a repeat of its own.
    correction_overtakes_its_value(0, 3)
}

#[test]
fn newest_value_follows_a_late_one_if_the_session_moves_in_between() -> Result<()> {
    for is_drained in [false, true] {
        let cluster = start("late-move", 3, "node.workers = 2")?;
        let [reads, slow, fast] = roles(&cluster)?.map(|at| &cluster.nodes[at]);
        let connect = Connect::new("watcher").persistent();
        let (mut watcher, _) = Client::connect(reads.mqtt_port(), &connect)?;
        watcher.subscribe("t", 1)?;
        reads.fail_point("retained::corrections", "return")?;
        deliver_late(&mut watcher, slow, fast)?;
        watcher.expect_silence()?;
        if is_drained {
            let drain = format!("/nodes/{}/drain", reads.options.name);
            reads.rest().post(&drain, &json!({}))?.expect(200)?;
        }
        // Sooner or later, a new connection lands on the other worker, or finds its home moved.
        let port = if is_drained { fast.mqtt_port() } else { reads.mqtt_port() };
        let mut former = vec![watcher];
        eventually(WAIT_TIMEOUT, || {
            let (mut watcher, mut got) = (Client::connect(port, &connect)?.0, Vec::new());
            let read = watcher.read_until_silence(&mut got);
            former.push(watcher);
            ensure!(got == [b"new"], "drained: {is_drained}, got {got:?}, {read:?}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn write_just_before_a_close_is_stored_and_precedes_the_will() -> Result<()> {
    let cluster = start("close", 3, "")?;
    for round in 0..12 {
        let (value, status) = (format!("value/{round}"), format!("status/{round}"));
        let [here, there] = [round, round + 1].map(|it| &cluster.nodes[it % 3]);
        let mut watcher = watch(there, &status)?;
        let (mut device, _) = Client::connect(here.mqtt_port(), &device(&status, &status))?;
        device.send_publish(&value, b"last", 0, true, &[])?;
        device.send_publish(&status, b"online", 0, true, &[])?;
        drop(device);
        is_retained(there, &value, "last")?;
        while watcher.payload()? != b"offline" {}
        eventually(WAIT_TIMEOUT, || is_retained(there, &status, "offline"))?;
    }
    Ok(())
}

#[test]
fn device_that_returns_before_its_keep_alive_timeout_stays_online() -> Result<()> {
    let cluster = start("silent", 3, "")?;
    let silent = Connect { keep_alive_s: 1, ..device("gateway", "status") };
    let mut old = online(&cluster.nodes[0], &silent)?;
    let mut watcher = watch(&cluster.nodes[2], "status")?;
    let _new = online(&cluster.nodes[1], &device("gateway", "status"))?;
    old.expect_close(WAIT_TIMEOUT)?;
    assert_eq!(texts(&mut watcher)?.last().map(String::as_str), Some("online"));
    is_retained(&cluster.nodes[2], "status", "online")
}

#[test]
fn will_of_a_connect_that_was_committed_after_its_refusal_yields_to_a_newer_value() -> Result<()> {
    let cluster = start("refused", 2, "")?;
    let leader = cluster.leader()?;
    let (node, other) = (&cluster.nodes[leader], &cluster.nodes[1 - leader]);
    other.signal(Signal::SIGSTOP)?;
    // The claim is in the leader's log, but cannot be committed.
    assert!(Client::connect(node.mqtt_port(), &device("gw-1", "state")).is_err());
    other.signal(Signal::SIGCONT)?;
    let _new = online(node, &device("gw-2", "state"))?;
    counts(&cluster.nodes, "wills_superseded", 1)?;
    is_retained(node, "state", "online")
}
