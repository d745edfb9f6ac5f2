//! The unsent bytes in client sockets are bounded, and count as memory.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::{Client, Connect, Version};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually};
use socket2::{Domain, Socket, Type};

use super::exchange;
use crate::damage::report;

const PICTURE_BYTES: usize = 40_000;

fn start(config: &str) -> Result<Cluster> {
    let options = NodeOptions { config: Some(config.to_owned()), ..NodeOptions::default() };
    Cluster::start_with("sockets", 1, &options)
}

/// A subscriber to `camera` with a small receive buffer, so that what it does not read stays on the
/// node.
fn stalled_subscriber(node: &Node, name: &str) -> Result<Client> {
    stalled_with(node, &Connect::new(name), 0)
}

fn stalled_with(node: &Node, connect: &Connect, qos: u8) -> Result<Client> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_recv_buffer_size(16 << 10)?;
    socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
    socket.connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, node.mqtt_port())).into())?;
    let mut client = Client::over(TcpStream::from(socket), Version::V5);
    ensure!(client.handshake(connect)?.code == 0, "a subscriber is refused");
    client.subscribe("camera", qos)?;
    Ok(client)
}

/// The bytes in the send queues of the node's client sockets.
fn bytes_in_sockets(node: &Node) -> Result<u64> {
    let port = format!(":{:04X}", node.mqtt_port());
    let queued = |line: &str| {
        let fields = Vec::from_iter(line.split_whitespace());
        let [_, local, _, state, queues, ..] = fields[..] else { return None };
        let is_connection = local.ends_with(&port) && state != "0A";
        u64::from_str_radix(queues.split_once(':')?.0, 16).ok().filter(|_| is_connection)
    };
    Ok(fs::read_to_string("/proc/net/tcp")?.lines().filter_map(queued).sum())
}

fn bytes_in_process(node: &Node) -> Result<u64> {
    let pid = node.pid().context("the node does not run")?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|it| it.strip_prefix("RssAnon:")).context("no RssAnon")?;
    Ok(line.trim_end_matches("kB").trim().parse::<u64>()? << 10)
}

#[test]
fn hundreds_of_stalled_subscribers_stay_within_the_memory_and_spare_others() -> Result<()> {
    let cluster = start("limits.memory_bytes = 256MB")?;
    let node = &cluster.nodes[0];
    let stalled = (0..400).map(|number| stalled_subscriber(node, &format!("dashboard-{number}")));
    let _stalled = stalled.collect::<Result<Vec<_>>>()?;
    let mut bystander = Client::simple(node.mqtt_port(), "bystander")?;
    bystander.subscribe("camera", 0)?;
    bystander.subscribe("valve", 1)?;
    let mut camera = Client::simple(node.mqtt_port(), "camera")?;
    // The stalled subscribers are offered 1.6 GB in all.
    for number in 0..100_u8 {
        let picture = vec![number; PICTURE_BYTES];
        camera.publish("camera", &picture, 0)?;
        ensure!(bystander.payload()? == picture, "the bystander lacks picture {number}");
        exchange(&mut camera, &mut bystander, "valve", &[number])?;
        if number % 5 == 4 {
            let (own, sockets) = (bytes_in_process(node)?, bytes_in_sockets(node)?);
            ensure!(own + sockets < 256 << 20, "{own} bytes, and {sockets} more in sockets");
            Client::simple(node.mqtt_port(), "newcomer")?.disconnect()?;
        }
    }
    node.rest().get("/readyz")?.expect_text(200, "")
}

#[test]
fn large_message_is_not_copied_for_all_stalled_persistent_subscribers() -> Result<()> {
    let cluster = start("limits.memory_bytes = 256MB")?;
    let node = &cluster.nodes[0];
    let connect = |number| Connect::new(&format!("archive-{number}")).persistent();
    let stalled = (0..300).map(|number| stalled_with(node, &connect(number), 1));
    let _stalled = stalled.collect::<Result<Vec<_>>>()?;
    let mut bystander = Client::simple(node.mqtt_port(), "bystander")?;
    bystander.subscribe("valve", 1)?;
    let mut camera = Client::simple(node.mqtt_port(), "camera")?;
    for number in 0..3 {
        assert_eq!(camera.publish("camera", &vec![number; 1_000_000], 1)?, 0);
        exchange(&mut camera, &mut bystander, "valve", &[number])?;
        let (own, sockets) = (bytes_in_process(node)?, bytes_in_sockets(node)?);
        ensure!(own + sockets < 256 << 20, "{own} bytes, and {sockets} more in sockets");
    }
    Ok(())
}

#[test]
fn subscriber_that_pauses_gets_a_whole_burst_of_qos0_that_exceeds_its_queue() -> Result<()> {
    let cluster = start("limits.memory_bytes = 256MB")?;
    let node = &cluster.nodes[0];
    let mut subscriber = Client::simple(node.mqtt_port(), "historian")?;
    subscriber.subscribe("readings", 0)?;
    let mut meter = Client::simple(node.mqtt_port(), "meter")?;
    let reading = |number: u32| format!("{number:0200}").into_bytes();
    for number in 0..10_000 {
        meter.publish("readings", &reading(number), 0)?;
        if number % 100 == 99 {
            meter.publish("nobody", b"wait for the node", 1)?;
        }
    }
    for number in 0..10_000 {
        ensure!(subscriber.payload()? == reading(number), "reading {number} is missing");
    }
    Ok(())
}

#[test]
fn sndbuf_sets_the_send_buffer_of_client_sockets() -> Result<()> {
    let cluster = start("listeners.tcp.default.tcp_options.sndbuf = 12KB")?;
    let node = &cluster.nodes[0];
    let _stalled = stalled_subscriber(node, "dashboard")?;
    let mut camera = Client::simple(node.mqtt_port(), "camera")?;
    for _ in 0..50 {
        assert_eq!(camera.publish("camera", &vec![0; PICTURE_BYTES], 1)?, 0);
    }
    let queued = eventually(WAIT_TIMEOUT, || {
        Some(bytes_in_sockets(node)?).filter(|bytes| *bytes > 0).context("no socket is full")
    })?;
    // Linux doubles the size, and lets the last segment of up to 64 KB exceed it.
    ensure!(queued <= (24 + 64) << 10, "{queued} bytes are in the socket");

    let filter = format!("sport = :{}", node.mqtt_port());
    let Ok(output) = Command::new("ss").args(["-Htmn", "state", "established", &filter]).output()
    else {
        report("NOT TESTED: the exact size of a send buffer, because `ss` is not installed");
        return Ok(());
    };
    let sockets = String::from_utf8_lossy(&output.stdout);
    ensure!(sockets.matches(",tb24576,").count() == 2, "{sockets}");
    Ok(())
}
