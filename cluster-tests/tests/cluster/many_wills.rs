//! The wills and sessions of a whole fleet end at the same time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::{Client, Connect, Packet, Property};
use cluster_tests::harness::{Cluster, NodeOptions, WAIT_TIMEOUT, eventually};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Connects `count` devices, a hundred at a time.
fn fleet(port: u16, count: usize, device: impl Fn(&str) -> Connect) -> Result<Vec<Client>> {
    let mut all = Vec::new();
    for first in (0..count).step_by(100) {
        for connect in (first..count.min(first + 100)).map(|it| device(&it.to_string())) {
            all.push(Client::open(port, connect.version)?);
            all.last_mut().context("just added")?.send_connect(&connect)?;
        }
        all[first..].iter_mut().try_for_each(|it| it.read_connack().map(drop))?;
    }
    Ok(all)
}

/// Reads the wills of `count` devices. The first may take long, but the rest must follow it closely.
fn expect_wills(monitor: &mut Client, count: usize) -> Result<()> {
    let mut names = BTreeSet::new();
    while names.len() < count {
        let limit = Duration::from_secs(if names.is_empty() { 30 } else { 8 });
        let Some(Packet::Publish { payload, .. }) = monitor.receive(limit)? else { break };
        names.insert(payload);
    }
    ensure!(names.len() == count, "{} of {count} wills", names.len());
    Ok(())
}

#[test]
fn devices_that_share_a_retained_will_topic_each_have_their_will_delivered() -> Result<()> {
    let cluster = Cluster::start("shared", 1)?;
    let mut monitor = Client::simple(cluster.nodes[0].mqtt_port(), "monitor")?;
    monitor.subscribe("fleet/offline", 0)?;
    drop(fleet(cluster.nodes[0].mqtt_port(), 200, |name| {
        let mut connect =
            Connect::new(name).persistent().will("fleet/offline", name.as_bytes(), 1, true);
        connect.will.iter_mut().for_each(|it| it.properties.push(Property::Four(0x18, 2)));
        connect
    })?);
    expect_wills(&mut monitor, 200)
}

// The leader publishes wills in batches of 500, and ends sessions in batches of 1,000.
#[test]
fn wills_and_sessions_of_a_dead_node_end_without_pauses_between_batches() -> Result<()> {
    const DEVICES: usize = 10_000;
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files_max.min(65_536), files_max)?;
    let config = Some("cluster.lost_after = 2s\nmqtt.max_mqueue_len = 0".to_owned());
    let mut cluster =
        Cluster::start_with("dark", 3, &NodeOptions { config, ..NodeOptions::default() })?;
    let leader = cluster.leader()?;
    let mut monitor = Client::simple(cluster.nodes[leader].mqtt_port(), "monitor")?;
    monitor.subscribe("wills/#", 0)?;
    let device =
        |name: &str| Connect::new(name).will(&format!("wills/{name}"), name.as_bytes(), 0, false);
    let _devices = fleet(cluster.nodes[(leader + 1) % 3].mqtt_port(), DEVICES, device)?;
    cluster.nodes[(leader + 1) % 3].kill();
    expect_wills(&mut monitor, 1)?;
    // One batch in each round of five seconds would take 100 s for the wills, and 50 s for the sessions.
    let began = Instant::now();
    expect_wills(&mut monitor, DEVICES - 1)?;
    eventually(WAIT_TIMEOUT, || {
        let counts = cluster.nodes[leader].rest().get("/debug/sessions")?.expect(200)?;
        ensure!(counts["sessions"] == 1, "{counts}");
        Ok(())
    })?;
    ensure!(began.elapsed() < Duration::from_secs(45), "they have ended round by round");
    Ok(())
}
