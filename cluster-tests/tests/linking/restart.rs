//! Links whose nodes die, stand still and come back, under load.
#![allow(clippy::print_stderr, reason = "counted duplicates are worth showing")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{
    SETTLE, Setup, change_link, create_link, link_body, linked, metrics_become, routes_learnt,
    running,
};
use cluster_tests::harness::{Cluster, Node, eventually};
use nix::sys::signal::Signal;
use serde_json::json;

const RESTARTS: u8 = 5;
const EACH: u8 = 20;
/// Longest wait until everything that was acknowledged has arrived.
const CATCH_UP: Duration = Duration::from_secs(60);

#[test]
fn what_is_acknowledged_right_after_a_restart_crosses() -> anyhow::Result<()> {
    let (mut a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let port = a.nodes[0].mqtt_port();
    let mut acknowledged = BTreeSet::new();
    for restart in 0..RESTARTS {
        a.nodes[0].kill();
        a.nodes[0].spawn()?;
        // As soon as anybody answers, long before the node says that it is ready.
        let mut publisher = eventually(Duration::from_secs(20), || {
            Client::simple(port, &format!("early{restart}"))
        })?;
        for number in 0..EACH {
            let code = publisher.publish("g/x", &[restart, number], 1)?;
            assert_eq!(code, 0, "restart {restart}, message {number}: the route is known");
            acknowledged.insert(vec![restart, number]);
        }
        a.nodes[0].wait_ready()?;
    }
    while !acknowledged.is_empty() {
        let next = subscriber.payload();
        acknowledged.remove(&next.with_context(|| format!("missing: {acknowledged:?}"))?);
    }
    Ok(())
}

/// One connection of one publisher: whose order counts.
type Stream = (u8, u16);

/// What publishers and the subscriber have seen.
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    /// Messages acknowledged, per connection.
    acknowledged: Mutex<BTreeMap<Stream, u16>>,
    received: Mutex<Received>,
}

/// A test thread that has failed shows in its own result.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Received {
    /// The number behind the highest that came, per connection.
    next: BTreeMap<Stream, u16>,
    repeated: usize,
    /// What is still to come although a later one is there.
    gaps: BTreeSet<(Stream, u16)>,
    /// The last one that came behind later ones.
    late: Option<String>,
}

impl Received {
    fn take(&mut self, payload: &[u8]) {
        let &[name, run_high, run_low, high, low] = payload else { return };
        let stream = (name, u16::from_be_bytes([run_high, run_low]));
        let number = u16::from_be_bytes([high, low]);
        let next = self.next.entry(stream).or_default();
        match number.cmp(next) {
            std::cmp::Ordering::Less if self.gaps.remove(&(stream, number)) => {
                self.late = Some(format!("{stream:?}: {number} came behind later ones"));
            }
            std::cmp::Ordering::Less => self.repeated += 1,
            std::cmp::Ordering::Equal => *next += 1,
            std::cmp::Ordering::Greater => {
                self.gaps.extend((*next..number).map(|missing| (stream, missing)));
                *next = number + 1;
            }
        }
    }
}

impl Load {
    fn goes_on(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    /// Publishes in order through one node, with a new connection whenever that has died.
    fn publish(&self, port: u16, name: u8) {
        for run in 0_u16.. {
            if !self.goes_on() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
            let Ok(mut client) = Client::simple(port, &format!("pub-{name}")) else { continue };
            for number in 0_u16.. {
                let ([r1, r2], [n1, n2]) = (run.to_be_bytes(), number.to_be_bytes());
                if !self.goes_on()
                    || !matches!(client.publish("g/x", &[name, r1, r2, n1, n2], 1), Ok(0))
                {
                    break;
                }
                lock(&self.acknowledged).insert((name, run), number + 1);
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }

    /// Reads a persistent session on one node, again and again.
    fn read(&self, port: u16, connect: &Connect) {
        while self.goes_on() {
            std::thread::sleep(Duration::from_millis(20));
            let Ok((mut client, _)) = Client::connect(port, connect) else { continue };
            let mut is_open = true;
            while is_open && self.goes_on() {
                let mut payloads = Vec::new();
                is_open = client.read_until_silence(&mut payloads).is_ok();
                let mut received = lock(&self.received);
                payloads.iter().for_each(|payload| received.take(payload));
                drop(received);
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }

    /// Waits until everything that is acknowledged by now has come; in order, but when a node of the
    /// remote has died with what it had taken (docs/guarantees.md).
    fn catches_up(&self, after: &str, in_order: bool) -> anyhow::Result<()> {
        let sent = lock(&self.acknowledged).clone();
        let mut missing = BTreeMap::new();
        let caught_up = eventually(CATCH_UP, || {
            let received = lock(&self.received);
            missing = sent.clone();
            missing.retain(|stream, sent| received.next.get(stream).is_none_or(|next| next < sent));
            anyhow::ensure!(missing.is_empty(), "missing of {missing:?}: {:?}", received.next);
            anyhow::ensure!(received.gaps.is_empty(), "missing: {:?}", received.gaps);
            Ok(())
        });
        caught_up.with_context(|| format!("after {after}"))?;
        let late = lock(&self.received).late.take();
        anyhow::ensure!(!in_order || late.is_none(), "{after}: {late:?}");
        Ok(())
    }
}

/// A link from each cluster to all nodes of the other.
fn link_all(a: &Cluster, b: &Cluster) -> anyhow::Result<()> {
    for (local, remote) in [(a, b), (b, a)] {
        let servers = remote.nodes.iter().map(|node| format!("127.0.0.1:{}", node.mqtt_port()));
        let mut body = link_body(&local.name, remote, &["g/#"]);
        body["server"] = json!(servers.collect::<Vec<_>>().join(","));
        create_link(local, &body)?;
    }
    running(a, "b")?;
    running(b, "a")
}

// Any node of either side dies, then all of a side at once
#[test]
fn between_clusters_of_three_nothing_acknowledged_is_lost_whoever_dies() -> anyhow::Result<()> {
    under_load(everybody_dies)
}

// A rolling restart of both sides: who stops answers for nothing that it does not hand on
#[test]
fn between_clusters_of_three_nothing_acknowledged_is_lost_whoever_stops() -> anyhow::Result<()> {
    under_load(everybody_stops)
}

/// Publishes on all nodes of a cluster for a persistent session of another one, while `trouble` has
/// its way with the nodes of both.
fn under_load(
    trouble: fn(&mut Cluster, &mut Cluster, &Load) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let setup = Setup::default();
    let (mut a, mut b) = (setup.start("a", 3)?, setup.start("b", 3)?);
    link_all(&a, &b)?;
    let connect = Connect::new("keeper").persistent();
    let port = b.nodes[1].mqtt_port();
    Client::connect(port, &connect)?.0.subscribe("g/#", 1)?;
    metrics_become(&a.nodes[0], "b", |metrics| metrics["routers"].as_u64() >= Some(1))?;
    let ports: Vec<u16> = a.nodes.iter().map(Node::mqtt_port).collect();
    let load = Load::default();
    std::thread::scope(|scope| {
        scope.spawn(|| load.read(port, &connect));
        for (name, port) in (0..).zip(&ports) {
            let load = &load;
            scope.spawn(move || load.publish(*port, name));
        }
        let result = trouble(&mut a, &mut b, &load);
        load.stop.store(true, Ordering::Relaxed);
        result
    })?;
    running(&a, "b")?;
    running(&b, "a")?;
    let received = lock(&load.received);
    let all: usize = received.next.values().map(|count| usize::from(*count)).sum();
    eprintln!("{all} messages, none lost, {} came twice", received.repeated);
    let metrics = metrics_become(&a.nodes[0], "b", |metrics| metrics["forwarding"].is_object())?;
    for count in ["dropped", "failed"] {
        assert_eq!(metrics["forwarding"][count], 0, "{metrics:#}");
    }
    Ok(())
}

fn everybody_stops(a: &mut Cluster, b: &mut Cluster, load: &Load) -> anyhow::Result<()> {
    for at in 0..3 {
        for cluster in [&mut *b, &mut *a] {
            let name =
                format!("the restart of {} of {}", cluster.nodes[at].options.name, cluster.name);
            std::thread::sleep(Duration::from_millis(300));
            cluster.nodes[at].stop()?;
            cluster.nodes[at].start()?;
            load.catches_up(&name, true)?;
        }
    }
    Ok(())
}

fn everybody_dies(a: &mut Cluster, b: &mut Cluster, load: &Load) -> anyhow::Result<()> {
    for at in 0..3 {
        for cluster in [&mut *b, &mut *a] {
            let name =
                format!("the death of {} of {}", cluster.nodes[at].options.name, cluster.name);
            std::thread::sleep(Duration::from_millis(300));
            cluster.nodes[at].kill();
            std::thread::sleep(Duration::from_millis(700));
            cluster.nodes[at].start()?;
            load.catches_up(&name, true)?;
        }
    }
    for cluster in [&mut *b, &mut *a] {
        cluster.nodes.iter_mut().for_each(Node::kill);
        std::thread::sleep(Duration::from_millis(300));
        // One alone has no quorum, so they start together.
        cluster.nodes.iter_mut().try_for_each(Node::spawn)?;
        cluster.nodes.iter_mut().try_for_each(Node::wait_ready)?;
        load.catches_up(&format!("the restart of {}", cluster.name), true)?;
    }
    Ok(())
}

// W-33: a refusal is final, so a node that does not know its links yet must not say any
#[test]
fn a_remote_that_has_just_started_refuses_nothing_that_waits_for_it() -> anyhow::Result<()> {
    let (a, mut b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let connect = Connect::new("keeper").persistent();
    Client::connect(b.nodes[0].mqtt_port(), &connect)?.0.subscribe("g/#", 1)?;
    metrics_become(&a.nodes[0], "b", |metrics| metrics["routers"].as_u64() >= Some(1))?;
    b.nodes[0].kill();
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    for number in 0..EACH {
        assert_eq!(publisher.publish("g/x", &[number], 1)?, 0);
    }
    // It listens long before it has read its links.
    let late = ("FAILPOINTS".to_owned(), "links::list=sleep(3000)".to_owned());
    b.nodes[0].options.env.push(late);
    b.nodes[0].start()?;
    let (mut keeper, _) = Client::connect(b.nodes[0].mqtt_port(), &connect)?;
    for number in 0..EACH {
        assert_eq!(keeper.payload()?, [number]);
    }
    Ok(())
}

// A remote that stands still for longer than its actors live, and goes on as if nothing had been
#[test]
fn a_remote_that_stood_still_gets_everything_once_and_in_order() -> anyhow::Result<()> {
    const TTL: Duration = Duration::from_secs(3);
    let (a, b) = linked(&Setup::short_ttl(TTL), 1, 1, &["g/#"])?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    b.nodes[0].signal(Signal::SIGSTOP)?;
    let pause = TTL * 2 / 200;
    for number in 0..200_u8 {
        assert_eq!(publisher.publish("g/x", &[number], 1)?, 0, "publishers do not wait");
        std::thread::sleep(pause);
    }
    b.nodes[0].signal(Signal::SIGCONT)?;
    for number in 0..200_u8 {
        assert_eq!(subscriber.payload()?, [number]);
    }
    subscriber.expect_silence()?;
    running(&a, "b")?;
    running(&b, "a")
}

/// Bytes of all files below a folder.
fn bytes_below(dir: &std::path::Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    };
    entries.map(size).sum()
}

// docs/guarantees.md: a slow node and the death of another one do not change the order over a link
#[test]
fn what_lay_in_a_spool_for_a_slow_node_keeps_its_order_when_its_node_dies() -> anyhow::Result<()> {
    // More than the system would still pass on for a dead node.
    const PAYLOAD_BYTES: usize = 900_000;
    let (a, mut b) = linked(&Setup::default().config("session.copies = 1"), 1, 3, &["g/#"])?;
    let (mut keeper, _) =
        Client::connect(b.nodes[1].mqtt_port(), &Connect::new("keeper").persistent())?;
    keeper.subscribe("g/#", 1)?;
    metrics_become(&a.nodes[0], "b", |metrics| metrics["routers"].as_u64() >= Some(1))?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    let mut publish = |numbers: std::ops::Range<u8>| {
        numbers.into_iter().try_for_each(|number| {
            let code = publisher.publish("g/x", &[number; PAYLOAD_BYTES], 1)?;
            anyhow::ensure!(code == 0, "message {number}: {code:#04x}");
            Ok(())
        })
    };
    // The way from node to node is open: one that has never been there would count as away.
    publish(0..1)?;
    assert_eq!(keeper.payload()?.first(), Some(&0));
    b.nodes[1].signal(Signal::SIGSTOP)?;
    publish(1..10)?;
    // The node that the link leads to has written all of it for the one that stands still.
    let spools = b.nodes[0].data_dir().join("peers");
    eventually(SETTLE, || {
        let bytes = bytes_below(&spools);
        anyhow::ensure!(bytes > 9 * PAYLOAD_BYTES as u64, "{bytes} bytes in the spools");
        Ok(())
    })?;
    // Enough for an acknowledgement, and too short for a node to count as away.
    std::thread::sleep(Duration::from_millis(500));
    b.nodes[0].kill();
    b.nodes[1].signal(Signal::SIGCONT)?;
    let other = format!("127.0.0.1:{}", b.nodes[2].mqtt_port());
    change_link(&a, "b", &json!({ "server": other }))?;
    publish(10..20)?;
    let mut next = 1;
    while next < 20 {
        let number = keeper.payload()?.first().copied().context("an empty payload")?;
        anyhow::ensure!(number <= next, "{number} came before {next}");
        next += u8::from(number == next);
    }
    Ok(())
}

#[test]
fn a_node_that_has_lost_a_vital_part_of_its_links_ends_and_its_links_go_on() -> anyhow::Result<()> {
    let (mut a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let node = &mut a.nodes[0];
    node.judge_log();
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("g/#", 1)?;
    for (point, end) in [
        ("link-store::round", "the writer of the link buffers has panicked; the node ends"),
        ("links::watch", "the thread of the links has lost its reconciler; the node ends"),
    ] {
        routes_learnt(node, "b", 1)?;
        let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
        assert_eq!(publisher.publish("g/t", point.as_bytes(), 1)?, 0);
        assert_eq!(subscriber.payload()?, point.as_bytes());
        let panic = json!({ "actions": "1*panic" });
        node.rest().put(&format!("/debug/fail-points/{point}"), &panic)?.expect(204)?;
        // What meets the panic is not acknowledged.
        let _ = publisher.publish("g/t", b"met", 1);
        let (code, log) = node.wait_exit(Duration::from_secs(20))?;
        assert_eq!(code, Some(70), "{log}");
        assert!(log.contains(end), "{log}");
        node.start()?;
    }
    Ok(())
}
