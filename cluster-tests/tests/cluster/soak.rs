//! Clients that never return leave nothing behind: memory, threads, descriptors and disk stay flat.
#![allow(clippy::print_stderr, reason = "the test reports each round")]

use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::chaos::usage::{process_status, size};
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};

const ROUNDS: usize = 10;
/// Caches and the memory of recent message IDs fill up during these first rounds.
const WARM_UP_ROUNDS: usize = 4;
const CLIENTS_AT_ONCE: usize = 128;

#[derive(Debug, Clone, Copy)]
struct Usage {
    memory_kb: u64,
    threads: u64,
    descriptors: usize,
    disk_kb: u64,
}

/// Waits until the node has no sessions, and measures it.
fn usage(node: &Node) -> Result<Usage> {
    eventually(WAIT_TIMEOUT, || {
        ensure!(node.metric("spanmq_sessions")? == 0.0, "sessions remain");
        Ok(())
    })?;
    let pid = node.pid().context("the node is not running")?;
    Ok(Usage {
        memory_kb: process_status(pid, "RssAnon:").context("no memory")?,
        threads: process_status(pid, "Threads:").context("no threads")?,
        descriptors: std::fs::read_dir(format!("/proc/{pid}/fd"))?.count(),
        disk_kb: size(&node.data_dir()) >> 10,
    })
}

/// Subscribes to the client's own topic, publishes to it, and leaves. Every fourth client has a session
/// that expires with that message unacknowledged, and every fourth leaves with a will.
fn visit(node: &Node, number: usize) -> Result<()> {
    let (name, topic) = (format!("device-{number}"), format!("devices/{number}/state"));
    let connect = match number % 4 {
        0 => Connect::new(&name).property(Property::Four(0x11, 1)),
        1 => Connect::new(&name).will(&topic, b"offline", 1, false),
        _ => Connect::new(&name).user(&name),
    };
    let (mut client, _) = Client::connect(node.mqtt_port(), &connect)?;
    client.subscribe(&topic, 1)?;
    ensure!(client.publish(&topic, &[0; 64], 1)? == 0, "{name} was refused");
    // Let the node close first, or this side would run out of ports.
    client.send(&[0xE0, 1, 0x04])?;
    client.expect_close(WAIT_TIMEOUT).map(drop)
}

fn soak(nodes: usize, clients: usize) -> Result<()> {
    let cluster = Cluster::start("soak", nodes)?;
    let mut rounds: Vec<Vec<Usage>> = Vec::new();
    for round in 0..ROUNDS {
        let (next, end) =
            (AtomicUsize::new(clients * round / ROUNDS), clients * (round + 1) / ROUNDS);
        let visit_all = || {
            std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed))
                .take_while(|number| *number < end)
                .try_for_each(|number| visit(&cluster.nodes[number % nodes], number))
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..CLIENTS_AT_ONCE).map(|_| scope.spawn(visit_all)).collect();
            threads.into_iter().try_for_each(|thread| thread.join().unwrap())
        })?;
        rounds.push(cluster.nodes.iter().map(usage).collect::<Result<_>>()?);
        eprintln!("after {end} clients: {:?}", rounds[round]);
    }
    for (at, node) in cluster.nodes.iter().enumerate() {
        let most = |of: fn(&Usage) -> u64| {
            rounds[..WARM_UP_ROUNDS].iter().map(|round| of(&round[at])).max().unwrap_or(0)
        };
        eventually(WAIT_TIMEOUT, || {
            let last = usage(node)?;
            // With a million clients, this finds a leak of 15 bytes each.
            ensure!(last.memory_kb <= most(|it| it.memory_kb) + (8 << 10), "memory: {last:?}");
            ensure!(last.threads <= most(|it| it.threads) + 4, "threads: {last:?}");
            ensure!(last.descriptors as u64 <= most(|it| it.descriptors as u64) + 8, "{last:?}");
            ensure!(last.disk_kb <= 64 << 10, "disk: {last:?}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "takes many minutes; cargo xtask test --ignored soak::"]
fn one_node_stays_flat_under_a_million_client_ids() -> Result<()> {
    soak(1, 1_000_000)
}

#[test]
#[ignore = "takes many minutes; cargo xtask test --ignored soak::"]
fn three_nodes_stay_flat_under_a_million_client_ids() -> Result<()> {
    soak(3, 1_000_000)
}
