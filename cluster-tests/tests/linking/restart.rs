//! Links under load while nodes crash, freeze and restart.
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
/// Timeout for all acknowledged messages to arrive.
const CATCH_UP: Duration = Duration::from_secs(60);

#[test]
fn messages_acknowledged_right_after_a_restart_are_forwarded() -> anyhow::Result<()> {
    let (mut a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let port = a.nodes[0].mqtt_port();
    let mut acknowledged = BTreeSet::new();
    for restart in 0..RESTARTS {
        a.nodes[0].kill();
        a.nodes[0].spawn()?;
        // Connect as soon as the listener accepts, long before the node reports that it is ready.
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

/// Publisher number and connection number. Message order is checked within each such stream.
type Stream = (u8, u16);

/// State shared by the publisher threads and the subscriber thread.
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    /// Number of acknowledged messages per publisher connection.
    acknowledged: Mutex<BTreeMap<Stream, u16>>,
    received: Mutex<Received>,
}

/// Locks and ignores poisoning, because a thread that panicked fails the test anyway.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Received {
    /// The highest received sequence number plus one, per publisher connection.
    next: BTreeMap<Stream, u16>,
    duplicates: usize,
    /// Messages that are missing although a later one has arrived.
    gaps: BTreeSet<(Stream, u16)>,
    /// Description of the most recent message that arrived out of order.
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
                self.late = Some(format!("{stream:?}: {number} arrived out of order"));
            }
            std::cmp::Ordering::Less => self.duplicates += 1,
            std::cmp::Ordering::Equal => *next += 1,
            std::cmp::Ordering::Greater => {
                self.gaps.extend((*next..number).map(|missing| (stream, missing)));
                *next = number + 1;
            }
        }
    }
}

impl Load {
    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    /// Publishes numbered messages to one node, and reconnects whenever a publish fails.
    fn publish(&self, port: u16, name: u8) {
        for run in 0_u16.. {
            if !self.is_running() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
            let Ok(mut client) = Client::simple(port, &format!("pub-{name}")) else { continue };
            for number in 0_u16.. {
                let ([r1, r2], [n1, n2]) = (run.to_be_bytes(), number.to_be_bytes());
                if !self.is_running()
                    || !matches!(client.publish("g/x", &[name, r1, r2, n1, n2], 1), Ok(0))
                {
                    break;
                }
                lock(&self.acknowledged).insert((name, run), number + 1);
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }

    /// Receives from a persistent session until the test stops, reconnecting when necessary.
    fn read(&self, port: u16, connect: &Connect) {
        while self.is_running() {
            std::thread::sleep(Duration::from_millis(20));
            let Ok((mut client, _)) = Client::connect(port, connect) else { continue };
            let mut is_open = true;
            while is_open && self.is_running() {
                let mut payloads = Vec::new();
                is_open = client.read_until_silence(&mut payloads).is_ok();
                let mut received = lock(&self.received);
                payloads.iter().for_each(|payload| received.take(payload));
                drop(received);
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }

    /// Waits until all messages acknowledged so far have arrived. With `in_order`, also checks
    /// their order, which only the crash of a remote node with undelivered messages may break
    /// (docs/guarantees.md).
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

/// Links the clusters in both directions, each link listing all nodes of its remote.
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

// Kills each node of both clusters in turn, and then all nodes of each cluster at once.
#[test]
fn node_crashes_in_linked_clusters_lose_no_acknowledged_message() -> anyhow::Result<()> {
    under_load(kill_each_node)
}

// A rolling restart of both clusters. A stopping node must acknowledge only messages that it also
// passes on.
#[test]
fn rolling_restart_of_linked_clusters_loses_no_acknowledged_message() -> anyhow::Result<()> {
    under_load(restart_each_node)
}

/// Publishes on all nodes of one cluster to a persistent session in another, while `inject_faults`
/// stops or kills nodes of both.
fn under_load(
    inject_faults: fn(&mut Cluster, &mut Cluster, &Load) -> anyhow::Result<()>,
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
        let result = inject_faults(&mut a, &mut b, &load);
        load.stop.store(true, Ordering::Relaxed);
        result
    })?;
    running(&a, "b")?;
    running(&b, "a")?;
    let received = lock(&load.received);
    let all: usize = received.next.values().map(|count| usize::from(*count)).sum();
    eprintln!("{all} messages, none lost, {} came twice", received.duplicates);
    let metrics = metrics_become(&a.nodes[0], "b", |metrics| metrics["forwarding"].is_object())?;
    for count in ["dropped", "failed"] {
        assert_eq!(metrics["forwarding"][count], 0, "{metrics:#}");
    }
    Ok(())
}

fn restart_each_node(a: &mut Cluster, b: &mut Cluster, load: &Load) -> anyhow::Result<()> {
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

fn kill_each_node(a: &mut Cluster, b: &mut Cluster, load: &Load) -> anyhow::Result<()> {
    for at in 0..3 {
        for cluster in [&mut *b, &mut *a] {
            let name =
                format!("the crash of {} of {}", cluster.nodes[at].options.name, cluster.name);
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
        // A single node has no quorum, so spawn all before waiting for any to be ready.
        cluster.nodes.iter_mut().try_for_each(Node::spawn)?;
        cluster.nodes.iter_mut().try_for_each(Node::wait_ready)?;
        load.catches_up(&format!("the restart of {}", cluster.name), true)?;
    }
    Ok(())
}

// W-33: the sender does not retry a refused message, so a starting node must not refuse link
// messages just because it has not loaded its links yet.
#[test]
fn starting_remote_does_not_refuse_buffered_messages() -> anyhow::Result<()> {
    let (a, mut b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let connect = Connect::new("keeper").persistent();
    Client::connect(b.nodes[0].mqtt_port(), &connect)?.0.subscribe("g/#", 1)?;
    metrics_become(&a.nodes[0], "b", |metrics| metrics["routers"].as_u64() >= Some(1))?;
    b.nodes[0].kill();
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    for number in 0..EACH {
        assert_eq!(publisher.publish("g/x", &[number], 1)?, 0);
    }
    // The fail point makes the node accept connections 3 s before it has loaded its links.
    let late = ("FAILPOINTS".to_owned(), "links::list=sleep(3000)".to_owned());
    b.nodes[0].options.env.push(late);
    b.nodes[0].start()?;
    let (mut keeper, _) = Client::connect(b.nodes[0].mqtt_port(), &connect)?;
    for number in 0..EACH {
        assert_eq!(keeper.payload()?, [number]);
    }
    Ok(())
}

// The remote is frozen with SIGSTOP for longer than the TTL of link actors, and then resumes.
#[test]
fn frozen_remote_receives_all_messages_once_and_in_order_after_resuming() -> anyhow::Result<()> {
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

/// Total size of all files below `dir`, in bytes.
fn bytes_below(dir: &std::path::Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    };
    entries.map(size).sum()
}

// A slow node plus the crash of another must not reorder link messages (docs/guarantees.md).
#[test]
fn link_messages_spooled_for_a_slow_peer_keep_their_order_after_a_crash() -> anyhow::Result<()> {
    // Large enough that the messages do not fit in socket buffers, which would survive the kill.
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
    // Send one message first, so that the remote's nodes connect to each other before one is
    // frozen. A peer that never connected would count as down.
    publish(0..1)?;
    assert_eq!(keeper.payload()?.first(), Some(&0));
    b.nodes[1].signal(Signal::SIGSTOP)?;
    publish(1..10)?;
    // Wait until the node that receives from the link has spooled all messages for the frozen node.
    let spools = b.nodes[0].data_dir().join("peers");
    eventually(SETTLE, || {
        let bytes = bytes_below(&spools);
        anyhow::ensure!(bytes > 9 * PAYLOAD_BYTES as u64, "{bytes} bytes in the spools");
        Ok(())
    })?;
    // Wait long enough for the receiving node to acknowledge the messages over the link, but not so
    // long that it declares the frozen node down.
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
fn panic_in_a_critical_link_task_exits_the_node_and_links_resume_on_restart() -> anyhow::Result<()>
{
    let (mut a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let node = &mut a.nodes[0];
    node.disable_log_check();
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("g/#", 1)?;
    for (point, end) in [
        ("link-store::round", "the writer of the link buffers has panicked; the node exits"),
        ("links::watch", "the thread of the links has lost its reconciler; the node exits"),
    ] {
        routes_learnt(node, "b", 1)?;
        let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
        assert_eq!(publisher.publish("g/t", point.as_bytes(), 1)?, 0);
        assert_eq!(subscriber.payload()?, point.as_bytes());
        let panic = json!({ "actions": "1*panic" });
        node.rest().put(&format!("/debug/fail-points/{point}"), &panic)?.expect(204)?;
        // The message that triggers the panic is not acknowledged, so ignore the result.
        let _ = publisher.publish("g/t", b"met", 1);
        let (code, log) = node.wait_exit(Duration::from_secs(20))?;
        assert_eq!(code, Some(70), "{log}");
        assert!(log.contains(end), "{log}");
        node.start()?;
    }
    Ok(())
}
