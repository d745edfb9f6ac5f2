//! N18: a node is killed under load, and its data folder is deleted. 1,000 messages a second at QoS
//! 1 and 2 go to 100 sessions, half of them offline. No acknowledged message may be lost, out of
//! order or, at QoS 2, duplicated.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::client::Version;
use crate::harness::Cluster;
use crate::streams::{self, Load, Publisher, Subscriber};

const PUBLISHERS: usize = 50;
const EVERY: Duration = Duration::from_millis(50);

/// Builds publishers that cover both MQTT versions and QoS 1 and 2. Each has one online and one
/// offline subscriber.
#[must_use]
pub fn clients(publishers: usize) -> (Vec<Publisher>, Vec<Subscriber>) {
    let mut all = (Vec::new(), Vec::new());
    for number in 0..publishers {
        let (version, topic) =
            ([Version::V5, Version::V311][number / 2 % 2], format!("n/{number:03}"));
        all.0.push(Publisher::new(version, 1 + (number % 2) as u8).steady(&topic, EVERY));
        all.1.push(Subscriber::new(&format!("here-{number}"), version, &topic, 2));
        all.1.push(Subscriber::new(&format!("away-{number}"), version, &topic, 2).absent());
    }
    all
}

/// Performs one run and returns a one-line summary. The seed picks the node and the time of the
/// kill.
///
/// # Errors
/// If a guarantee is violated.
pub fn run(seed: u64) -> anyhow::Result<String> {
    let mut cluster = Cluster::start("lost-disk", 3)?;
    let load = Load::new(cluster.nodes.iter().map(|node| node.mqtt_port()).collect());
    let (publishers, subscribers) = clients(PUBLISHERS);
    let behind_leader = (seed % 3) as usize;
    let outcome = streams::run(&load, publishers, subscribers, || {
        load.pause(Duration::from_millis(StdRng::seed_from_u64(seed).random_range(200..1_200)))?;
        let victim = (cluster.leader()? + behind_leader) % 3;
        cluster.nodes[victim].kill();
        std::fs::remove_dir_all(cluster.nodes[victim].data_dir())?;
        load.pause(Duration::from_millis(1_500))
    })?;
    outcome.check()?;
    let (role, waited) = (
        if behind_leader == 0 { "leader" } else { "follower" },
        load.longest_wait_ms.load(Ordering::Relaxed),
    );
    Ok(format!(
        "{role} lost, {} messages, the slowest acknowledged after {waited} ms",
        outcome.messages()
    ))
}
