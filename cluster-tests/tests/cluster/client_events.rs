//! The order of a client's events when it returns in another home or on another node.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect, Version};
use cluster_tests::harness::links::{SETTLE, Setup, create_link, running};
use cluster_tests::harness::receiver::{Receiver, response};
use cluster_tests::harness::{
    Cluster, Fault, FaultProxy, Node, NodeOptions, eventually, free_port,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const EVENTS: &str = "$SYS/brokers/+/clients/device/+";
const RULES: &str = r##"{allow, all, subscribe, ["$SYS/#"]}."##;

fn setup() -> Setup {
    Setup::default().file("acl.conf", RULES).config("node.workers = 3")
}

fn monitor(node: &Node, filter: &str) -> Result<Client> {
    let mut client = Client::simple(node.mqtt_port(), "")?;
    client.subscribe(filter, 0)?;
    Ok(client)
}

/// Connects `rounds` times with a new session, to each of the nodes in turn. The previous connection
/// is taken over, dropped or closed with DISCONNECT. Every fourth session is persistent.
fn roam(nodes: &[Node], rounds: usize) -> Result<()> {
    let mut previous = None::<Client>;
    for round in 0..rounds {
        match round % 5 {
            0 | 1 => {}
            2 => drop(previous.take()),
            _ => previous.take().map_or(Ok(()), Client::disconnect)?,
        }
        let connect = Connect::new("device");
        let connect = if round % 4 == 3 { connect.persistent() } else { connect };
        let port = nodes[round % nodes.len()].mqtt_port();
        previous = Some(Client::connect(port, &Connect { resume: false, ..connect })?.0);
    }
    Ok(())
}

/// Checks that the next events are `connected` and `disconnected` in turn, for `rounds` connections.
fn expect_alternating(monitor: &mut Client, rounds: usize) -> Result<()> {
    let mut misplaced = Vec::new();
    for (number, name) in (0..2 * rounds).zip(["/connected", "/disconnected"].iter().cycle()) {
        misplaced.extend((!monitor.received()?.topic.ends_with(name)).then_some(number));
    }
    ensure!(misplaced.is_empty(), "events out of order: {misplaced:?}");
    Ok(())
}

fn create_hook(cluster: &Cluster, receiver: &Receiver) -> Result<()> {
    let server = format!("http://{}/in", receiver.address);
    let link = json!({ "name": "hook", "protocol": "http", "server": server, "send": ["$events/#", "load"],
                       "http": { "batch_size": 100 } });
    create_link(cluster, &link)?;
    running(cluster, "hook")
}

/// Waits until a link has posted `count` events of the device, and returns them.
fn posted_events(receiver: &Receiver, count: usize) -> Result<Vec<Value>> {
    eventually(SETTLE, || {
        let bodies = receiver.requests().into_iter().map(|it| it.json());
        let all = bodies.flat_map(|it| it.as_array().cloned()).flatten();
        let events = Vec::from_iter(all.filter(|it| it["clientid"] == "device"));
        ensure!(events.len() == count, "{} events", events.len());
        Ok(events)
    })
}

/// Like [`expect_alternating`], for the events that a link has posted.
fn expect_alternating_posts(receiver: &Receiver, rounds: usize) -> Result<()> {
    let posted = posted_events(receiver, 2 * rounds)?;
    let names = ["client.connected", "client.disconnected"];
    let is_misplaced = |number: &usize| posted[*number]["event"] != names[number % 2];
    let misplaced = Vec::from_iter((0..posted.len()).filter(is_misplaced));
    ensure!(misplaced.is_empty(), "posts out of order: {misplaced:?}");
    Ok(())
}

#[test]
fn events_alternate_on_every_node_while_a_client_roams() -> Result<()> {
    const ROUNDS: usize = 180;
    let cluster = setup().start("roaming", 3)?;
    let mut monitors = vec![monitor(&cluster.nodes[1], &format!("$share/backend/{EVENTS}"))?];
    for node in &cluster.nodes {
        monitors.push(monitor(node, EVENTS)?);
    }
    roam(&cluster.nodes, ROUNDS)?;
    monitors.iter_mut().try_for_each(|monitor| expect_alternating(monitor, ROUNDS))
}

#[test]
fn connected_waits_for_a_delayed_event_of_an_ended_session() -> Result<()> {
    let (address, dir) = (free_port()?, tempfile::tempdir()?);
    let (line, dial_map) = (FaultProxy::start(address)?, dir.path().join("dial-map"));
    let rules = dir.path().join("acl.conf");
    std::fs::write(&dial_map, format!("n3@127.0.0.1 = {}\n", line.address()))?;
    std::fs::write(&rules, RULES)?;
    let config = Some(format!("authorization.sources = [{{ type = file, path = {rules:?} }}]"));
    let options = NodeOptions { config, ..NodeOptions::default() };
    let mut cluster = Cluster::start_with("slower", 1, &options)?;
    // Only the second node reaches the third through the proxy.
    let flags = vec!["--dial-map".to_owned(), dial_map.display().to_string()];
    cluster.add(&NodeOptions { flags, ..options.clone() })?;
    cluster.add(&NodeOptions { listen_cluster: Some(address), ..options })?;
    eventually(SETTLE, || {
        let view = cluster.nodes[2].rest().get("/cluster")?.expect(200)?;
        ensure!(view["settled"] == true && view["failures_tolerated"] == 1, "{view}");
        Ok(())
    })?;
    cluster.wait_for_copies()?;
    let mut monitor = monitor(&cluster.nodes[2], EVENTS)?;
    let (new, old) = (&cluster.nodes[0], &cluster.nodes[1]);
    // The first round asks every node, and the later ones only the node of the ended session.
    for _ in 0..6 {
        let device = Client::simple(old.mqtt_port(), "device")?;
        monitor.received()?;
        line.set(Fault::partition());
        device.disconnect()?;
        // Without a directory entry, the next claim does not name the previous home.
        eventually(SETTLE, || new.rest().get("/clients/device")?.expect(404))?;
        let mut device = Client::open(new.mqtt_port(), Version::V5)?;
        device.send_connect(&Connect::new("device"))?;
        std::thread::sleep(Duration::from_millis(200));
        line.heal();
        device.read_connack()?;
        device.disconnect()?;
        for (node, event) in [(old, "disconnected"), (new, "connected"), (new, "disconnected")] {
            let expected = format!("$SYS/brokers/{}/clients/device/{event}", node.options.name);
            assert_eq!(monitor.received()?.topic, expected);
        }
    }
    Ok(())
}

#[test]
fn events_alternate_for_subscribers_and_links_across_the_homes_of_a_node() -> Result<()> {
    const ROUNDS: usize = 200;
    let cluster = setup().config("session.home_size = 1").start("homes", 1)?;
    let (node, receiver) = (&cluster.nodes[0], Receiver::start()?);
    // Fill the first home, which takes the clean sessions, so that persistent ones go elsewhere.
    let mut monitors = Vec::new();
    for name in ["first", "second"] {
        let (mut client, _) = Client::connect(node.mqtt_port(), &Connect::new(name).persistent())?;
        client.subscribe(EVENTS, 0)?;
        monitors.push(client);
    }
    create_hook(&cluster, &receiver)?;
    roam(&cluster.nodes, ROUNDS)?;
    monitors.iter_mut().try_for_each(|monitor| expect_alternating(monitor, ROUNDS))?;
    expect_alternating_posts(&receiver, ROUNDS)
}

#[test]
fn http_link_posts_events_in_order_while_a_client_roams() -> Result<()> {
    const ROUNDS: usize = 100;
    let (cluster, receiver) = (setup().start("posting", 3)?, Receiver::start()?);
    create_hook(&cluster, &receiver)?;
    roam(&cluster.nodes, ROUNDS)?;
    expect_alternating_posts(&receiver, ROUNDS)?;

    // A receiver that is down does not keep the client from connecting.
    receiver.answer(|_| response("503 Service Unavailable"));
    roam(&cluster.nodes, 10)
}

#[test]
fn connected_waits_for_an_event_in_a_buffer_that_is_being_written() -> Result<()> {
    let (cluster, receiver) = (Setup::default().start("writing", 3)?, Receiver::start()?);
    create_hook(&cluster, &receiver)?;
    let leader = cluster.leader()?;
    let (new, old) = (&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]);
    let mut meter = Client::simple(old.mqtt_port(), "meter")?;
    eventually(SETTLE, || {
        ensure!(receiver.requests().iter().any(|it| it.json()[0]["clientid"] == "meter"));
        Ok(())
    })?;
    // The `disconnected` event stays in the buffer until the `connected` event is answered.
    let (arrived, arrival) = std::sync::mpsc::channel();
    let mut arrived = Some(arrived);
    receiver.answer(move |request| {
        let first = arrived.take_if(|_| request.json()[0]["clientid"] == "device");
        if first.is_some_and(|it| it.send(()).is_ok()) {
            std::thread::sleep(Duration::from_millis(500));
        }
        response("200 OK")
    });
    old.fail_point("disk::write", "sleep(30)")?;
    let began = Instant::now();
    let device = Client::simple(old.mqtt_port(), "device")?;
    arrival.recv_timeout(SETTLE)?;
    device.disconnect()?;
    // These messages keep the buffer locked.
    let load = std::thread::spawn(move || {
        for _ in 0..25 {
            meter.send_publish("load", b"x", 1, false, &[])?;
            std::thread::sleep(Duration::from_millis(10));
        }
        anyhow::Ok(meter)
    });
    let _device = Client::simple(new.mqtt_port(), "device")?;
    // The order is promised only while the link lags by less than a second.
    let is_promised = began.elapsed() < Duration::from_secs(1);
    let _meter = load.join().expect("the meter does not panic")?;
    let posted = posted_events(&receiver, 3)?;
    ensure!(posted[1]["event"] == "client.disconnected" || !is_promised, "{posted:?}");
    Ok(())
}

#[test]
fn client_of_a_hung_node_connects_elsewhere_and_is_announced() -> Result<()> {
    let cluster = setup().start("hung", 3)?;
    let leader = cluster.leader()?;
    let (healthy, hung) = (&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]);
    let mut monitor = monitor(healthy, EVENTS)?;
    let _old = Client::simple(hung.mqtt_port(), "device")?;
    monitor.received()?;
    hung.signal(Signal::SIGSTOP)?;
    let _new = Client::simple(healthy.mqtt_port(), "device")?;
    let expected = format!("$SYS/brokers/{}/clients/device/connected", healthy.options.name);
    assert_eq!(monitor.received()?.topic, expected);
    Ok(())
}
