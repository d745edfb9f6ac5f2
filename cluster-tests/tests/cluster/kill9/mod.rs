//! SIGKILL at random moments under load: nothing acknowledged is lost, QoS 2 is never doubled,
//! the order of each publisher and QoS is kept (docs/guarantees.md).
//!
//! `SPANMQ_KILLS` says how often each of the nodes dies (8, so that CI stays short), `SPANMQ_SEED` repeats a run.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use cluster_tests::client::Version;
use cluster_tests::harness::{Cluster, Node};
use cluster_tests::streams::{self, Load, Publisher, Subscriber, joined};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

mod rolling;

const KILLS: u32 = 8;
/// Nodes with clients of their own that are killed at the same time.
const AT_A_TIME: u64 = 3;

#[test]
fn nothing_acknowledged_is_lost_or_doubled_or_reordered_by_kill_9() -> anyhow::Result<()> {
    let seed = setting("SPANMQ_SEED")?.unwrap_or_else(|| {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_secs())
    });
    let kills = setting("SPANMQ_KILLS")?.map_or(KILLS, |kills| kills as u32);
    // Several at a time: what is slow finds races that a quiet machine hides.
    let seeds: Vec<u64> = (0..AT_A_TIME).map(|n| seed.wrapping_add(n)).collect();
    told(&format!("seeds {seeds:?}, {kills} kills each"));
    thread::scope(|scope| {
        let runs: Vec<_> = seeds.iter().map(|seed| scope.spawn(|| run(*seed, kills))).collect();
        runs.into_iter().try_for_each(|run| joined(run.join()))
    })
    .with_context(|| format!("SPANMQ_SEED={seed} SPANMQ_KILLS={kills} repeats it"))
}

fn setting(name: &str) -> anyhow::Result<Option<u64>> {
    let Ok(text) = std::env::var(name) else { return Ok(None) };
    Ok(Some(text.parse().with_context(|| format!("{name}={text} is no number"))?))
}

#[expect(clippy::print_stderr, reason = "a run is of no use without its seed")]
fn told(text: &str) {
    eprintln!("kill9: {text}");
}

fn run(seed: u64, kills: u32) -> anyhow::Result<()> {
    let mut cluster = Cluster::start("kill9", 1)?;
    let node = &mut cluster.nodes[0];
    let load = Load::new(vec![node.mqtt_port()]);
    let outcome = streams::run(&load, publishers(), subscribers(), || {
        kill_again_and_again(node, &load, seed, kills)
    })?;
    let resent = load.resent.load(Ordering::Relaxed);
    told(&format!(
        "{} messages, {resent} sent again, {} connections",
        outcome.messages(),
        load.connections()
    ));
    ensure!(resent > 0 || kills == 0, "no kill hit a message on its way; the load is too small");
    outcome.check()
}

fn publishers() -> Vec<Publisher> {
    let kinds = [(Version::V311, 1), (Version::V311, 2), (Version::V5, 1), (Version::V5, 2)];
    kinds.into_iter().map(|(version, qos)| Publisher::new(version, qos)).collect()
}

fn subscribers() -> Vec<Subscriber> {
    vec![
        Subscriber::new("all-v3", Version::V311, "kill9/#", 2),
        Subscriber::new("all-v5", Version::V5, "kill9/#", 2),
        Subscriber::new("half-v5", Version::V5, "kill9/V5/+", 1),
        // Comes when all is over, and finds everything in its session.
        Subscriber::new("late-v3", Version::V311, "kill9/V311/2", 2).absent(),
        Subscriber::new("late-v5", Version::V5, "kill9/V5/2", 2).absent(),
    ]
}

fn kill_again_and_again(node: &mut Node, load: &Load, seed: u64, kills: u32) -> anyhow::Result<()> {
    let mut random = StdRng::seed_from_u64(seed);
    load.wait_running()?;
    for number in 1..=kills {
        load.pause(Duration::from_millis(random.random_range(20..700)))?;
        node.kill();
        // Some come while the node reads its journal.
        while random.random_ratio(1, 4) {
            node.spawn()?;
            load.pause(Duration::from_millis(random.random_range(1..250)))?;
            node.kill();
        }
        start(node, load).with_context(|| format!("after kill {number}"))?;
    }
    load.pause(Duration::from_millis(300))
}

/// Starts the node on the ports of its first run; while it was away, somebody's outgoing connection
/// may have been given one of them.
fn start(node: &mut Node, load: &Load) -> anyhow::Result<()> {
    for _ in 0..50 {
        match node.start() {
            Err(error) if format!("{error:#}").contains("Address already in use") => {
                node.kill();
                load.pause(Duration::from_millis(200))?;
            }
            other => return other,
        }
    }
    bail!("somebody else keeps a port of the node")
}
