//! Scenarios in which nodes are killed and restarted, sometimes with damaged or missing data.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::Value;

use super::views::all_equal;
use super::{REST_LIMIT, SETTLE};
use crate::chaos::damage;
use crate::chaos::grid::Grid;
use crate::chaos::guest::Guest;
use crate::chaos::slowness::slowness;
use crate::client::{Client, Connect};
use crate::harness::{on_node, within};

/// Time limit for serving clients again after all nodes were killed (R8).
const SERVES_AGAIN: Duration = Duration::from_secs(15);
/// Pause between two messages of the background publisher.
const PACE: Duration = Duration::from_millis(20);
/// A number of Raft entries larger than the nodes keep in their logs after a snapshot.
const ENTRIES: u32 = 150;

/// Kills a follower. Returns the indexes of the leader and of the killed node.
fn kill_follower(grid: &Grid) -> anyhow::Result<(usize, usize)> {
    let leader = within(SETTLE, || grid.leader().context("no leader"))?;
    let victim = (0..grid.places.len()).find(|place| *place != leader).context("three nodes")?;
    grid.node(victim).kill();
    Ok((leader, victim))
}

pub(super) fn damaged_log_prevents_startup(grid: &Grid) -> anyhow::Result<()> {
    let (leader, victim) = kill_follower(grid)?;
    let damaged = damage::in_the_raft_log(&grid.data_dir(victim))?;
    grid.node(victim).spawn()?;
    let (code, text) = grid.node(victim).wait_exit(SETTLE)?;
    let named = text.contains(&*damaged.path.to_string_lossy()) && text.contains("spanmq repair");
    anyhow::ensure!(code == Some(1) && named, "exited with {code:?}:\n{text}");
    let mut publisher = Client::simple(grid.mqtt_port(leader), "r11")?;
    let code = publisher.publish_retained("r11", b"goes on", 1)?;
    anyhow::ensure!(code < 0x80, "the other nodes refused the publish: {code:#x}");
    damaged.repair()?;
    grid.node(victim).start()?;
    all_equal(grid)
}

/// Kills a follower, purges the log entries that it needs to catch up, and returns its index.
fn leave_behind(grid: &Grid) -> anyhow::Result<usize> {
    let (_, victim) = kill_follower(grid)?;
    purge_behind(grid, victim)?;
    Ok(victim)
}

/// Writes `ENTRIES` Raft entries while `victim` is unreachable, then purges the other nodes' logs,
/// so that `victim` needs a snapshot.
pub(super) fn purge_behind(grid: &Grid, victim: usize) -> anyhow::Result<()> {
    let other = (0..grid.places.len()).find(|place| *place != victim).context("three nodes")?;
    let mut publisher = within(SETTLE, || Client::simple(grid.mqtt_port(other), "behind"))?;
    for number in 0..ENTRIES {
        let code = publisher.publish_retained("behind", &number.to_be_bytes(), 1)?;
        anyhow::ensure!(code < 0x80, "refused: {code:#x}");
    }
    publisher.disconnect()?;
    within(SETTLE, || {
        for place in (0..grid.places.len()).filter(|place| *place != victim) {
            grid.direct(place, REST_LIMIT).post("/debug/snapshot", &Value::Null)?.expect(204)?;
            let state = grid.state(place)?;
            let (purged, applied) = (state["purged"].as_u64(), state["applied"].as_u64());
            let left = applied.unwrap_or(0).saturating_sub(purged.unwrap_or(0));
            anyhow::ensure!(left < u64::from(ENTRIES), "the log is not purged: {state}");
        }
        Ok(())
    })
}

pub(super) fn follower_catches_up_without_writes(grid: &Grid) -> anyhow::Result<()> {
    let victim = leave_behind(grid)?;
    grid.node(victim).start()?;
    all_equal(grid)
}

pub(super) fn members_change_during_a_snapshot(grid: &Grid) -> anyhow::Result<()> {
    let victim = leave_behind(grid)?;
    thread::scope(|scope| {
        let back = scope.spawn(|| grid.node(victim).start());
        let guest = Guest::join(grid, 13)?;
        back.join().map_err(|_| anyhow::anyhow!("the start panicked"))??;
        guest.leave(grid)
    })?;
    all_equal(grid)
}

/// Replaces a member as docs/operations.md describes: it leaves, then rejoins as a new member with
/// an empty disk. Clients that publish and subscribe through another node must be unaffected.
pub(super) fn a_member_is_replaced(grid: &Grid) -> anyhow::Result<()> {
    let leader = within(SETTLE, || grid.leader().context("no leader"))?;
    // Skip node 0, because it starts with `--init` instead of `--join`.
    let old = (1..grid.places.len()).find(|place| *place != leader).context("three nodes")?;
    let keeper = Connect::new("replaced").persistent();
    let (mut client, _) = Client::connect(grid.mqtt_port(old), &keeper)?;
    client.subscribe("replaced/#", 1)?;
    client.disconnect()?;
    let mut publisher = Client::simple(grid.mqtt_port(leader), "replaced-pub")?;
    let mut publish = |number: u32| {
        let code = publisher.publish("replaced/1", &number.to_be_bytes(), 1)?;
        anyhow::ensure!(code == 0, "#{number} was answered {code:#x}");
        anyhow::Ok(number + 1)
    };
    // These messages are queued on the node whose disk will be wiped, so draining that node must
    // move them along with the session.
    let queued = (0..20).try_fold(0, |_, number| publish(number))?;
    on_node(&grid.node(old), &["cluster", "drain", "--timeout", "30s"], 0)?;
    let (mut client, present) = Client::connect(grid.mqtt_port(leader), &keeper)?;
    anyhow::ensure!(present, "the session is gone");
    let done = AtomicBool::new(false);
    let published = thread::scope(|scope| {
        let publishing = scope.spawn(|| {
            let mut next = queued;
            while !done.load(Ordering::Relaxed) {
                next = publish(next)?;
                thread::sleep(PACE);
            }
            anyhow::Ok(next)
        });
        let replaced = replace(grid, old);
        done.store(true, Ordering::Relaxed);
        let published = publishing.join().map_err(|_| anyhow::anyhow!("the publisher panicked"))?;
        replaced.and(published)
    })?;
    let mut newcomer = Client::simple(grid.mqtt_port(old), "replaced-new")?;
    let code = newcomer.publish("replaced/2", &published.to_be_bytes(), 1)?;
    anyhow::ensure!(code == 0, "the new member answers {code:#x}");
    for number in 0..=published {
        let got = client.payload()?;
        anyhow::ensure!(
            got == number.to_be_bytes(),
            "#{number} was acknowledged, but received {got:?}"
        );
    }
    client.disconnect()?;
    Client::simple(grid.mqtt_port(leader), "replaced")?.disconnect()?;
    all_equal(grid)
}

fn replace(grid: &Grid, place: usize) -> anyhow::Result<()> {
    let mut node = grid.node(place);
    on_node(&node, &["cluster", "leave", "--yes", "--timeout", "30s"], 0)?;
    let (code, text) = node.wait_exit(SETTLE)?;
    anyhow::ensure!(code == Some(0), "after leaving, the node exited with {code:?}:\n{text}");
    std::fs::remove_dir_all(node.data_dir())?;
    node.start()?;
    drop(node);
    votes(grid, place)
}

/// The first node loses its disk, restarts with `--init`, and creates a second cluster. It must
/// exit, and then rejoin by the steps in its error message.
pub(super) fn first_node_loses_its_disk(grid: &Grid) -> anyhow::Result<()> {
    let mut node = grid.node(0);
    node.kill();
    std::fs::remove_dir_all(node.data_dir())?;
    node.spawn()?;
    let (code, text) = node.wait_exit(SETTLE)?;
    anyhow::ensure!(
        code == Some(1) && text.contains("founded a second cluster and serves nobody"),
        "exited with {code:?}:\n{text}"
    );
    let mut publisher = Client::simple(grid.mqtt_port(1), "j9")?;
    let code = within(SETTLE, || publisher.publish_retained("j9", b"goes on", 1))?;
    anyhow::ensure!(code < 0x80, "the other nodes refused the publish: {code:#x}");
    let name = node.options.name.clone();
    within(SETTLE, || on_node(&grid.node(1), &["cluster", "remove", &name, "--yes"], 0))?;
    std::fs::remove_dir_all(node.data_dir())?;
    let seed = grid.node(1).addresses().cluster.to_string();
    let flags = &mut node.options.flags;
    let init = flags
        .iter()
        .position(|flag| flag == "--init")
        .context("the first node has no --init flag")?;
    flags.splice(init..=init, ["--join".to_owned(), seed]);
    node.start()?;
    drop(node);
    votes(grid, 0)?;
    all_equal(grid)
}

fn votes(grid: &Grid, place: usize) -> anyhow::Result<()> {
    within(SETTLE, || {
        let state = grid.state(place)?;
        let members = state["members"].as_array().map_or(0, Vec::len);
        let votes = state["role"] != "learner" && members == grid.places.len();
        anyhow::ensure!(votes, "the new member does not vote yet: {state}");
        Ok(())
    })
}

/// Starts all nodes concurrently, because none becomes ready without the others.
fn start_all(grid: &Grid) -> anyhow::Result<()> {
    thread::scope(|scope| {
        let places = 0..grid.places.len();
        let starts: Vec<_> =
            places.map(|place| scope.spawn(move || grid.node(place).start())).collect();
        starts.into_iter().try_for_each(|start| {
            start.join().map_err(|_| anyhow::anyhow!("the start panicked"))?
        })
    })
}

pub(super) fn the_power_is_lost(grid: &Grid) -> anyhow::Result<()> {
    let mut publisher = Client::simple(grid.mqtt_port(0), "n12")?;
    let code = publisher.publish_retained("n12", b"committed", 1)?;
    anyhow::ensure!(code < 0x80, "refused: {code:#x}");
    let keepers = [1, 2].map(|place| Connect::new(&format!("n12-at-{place}")).persistent());
    for (place, keeper) in (1..).zip(&keepers) {
        let (mut client, _) = Client::connect(grid.mqtt_port(place), keeper)?;
        client.subscribe("n12/kept", 1)?;
        client.disconnect()?;
    }
    // Publish while the node of one of the two sessions is down.
    grid.node(2).kill();
    let code = publisher.publish("n12/kept", b"acknowledged", 1)?;
    anyhow::ensure!(code == 0, "answered {code:#x}");
    let places = 0..grid.places.len();
    places.clone().for_each(|place| grid.node(place).kill());
    for place in places.clone() {
        damage::power_loss(&grid.data_dir(place))?;
    }
    start_all(grid)?;
    for (place, keeper) in (1..).zip(&keepers) {
        let (mut client, present) =
            within(SETTLE, || Client::connect(grid.mqtt_port(place), keeper))?;
        anyhow::ensure!(present, "the session at node {place} is gone");
        let got = client.payload()?;
        anyhow::ensure!(got == b"acknowledged", "received {got:?} at node {place}");
        client.disconnect()?;
        Client::simple(grid.mqtt_port(place), &format!("n12-at-{place}"))?.disconnect()?;
    }
    for place in places {
        let mut late = within(SETTLE, || Client::simple(grid.mqtt_port(place), "n12-late"))?;
        within(SETTLE, || late.subscribe("n12", 0))?;
        let got = late.payload()?;
        anyhow::ensure!(got == b"committed", "{got:?} is retained");
    }
    all_equal(grid)
}

pub(super) fn all_nodes_restart(grid: &Grid) -> anyhow::Result<()> {
    let places = 0..grid.places.len();
    places.clone().for_each(|place| grid.node(place).kill());
    let limit = SERVES_AGAIN.mul_f64(slowness());
    let begun = Instant::now();
    start_all(grid)?;
    for place in places {
        let mut client = within(SETTLE, || Client::simple(grid.mqtt_port(place), "r8"))?;
        within(SETTLE, || client.subscribe("r8", 1))?;
        let code = client.publish("r8", b"served", 1)?;
        anyhow::ensure!(code == 0, "answered {code:#x}");
    }
    let took = begun.elapsed();
    anyhow::ensure!(took < limit, "recovery took {took:?}; the limit is {limit:?}");
    Ok(())
}

pub(super) fn kill_after_each_acknowledgement(grid: &Grid) -> anyhow::Result<()> {
    let keeper = Connect::new("r10").persistent();
    let (mut client, _) = Client::connect(grid.mqtt_port(0), &keeper)?;
    client.subscribe("r10", 1)?;
    client.disconnect()?;
    for number in 0..20_u8 {
        let mut publisher = Client::simple(grid.mqtt_port(0), "r10-pub")?;
        let code = publisher.publish("r10", &[number], 1)?;
        grid.node(0).kill();
        anyhow::ensure!(code == 0, "#{number} was answered {code:#x}");
        grid.node(0).start()?;
    }
    let (mut client, present) = Client::connect(grid.mqtt_port(0), &keeper)?;
    anyhow::ensure!(present, "the session is gone");
    for number in 0..20_u8 {
        let got = client.payload()?;
        anyhow::ensure!(got == [number], "#{number} was acknowledged, but received {got:?}");
    }
    end(grid, "r10")
}

fn end(grid: &Grid, client_id: &str) -> anyhow::Result<()> {
    Client::simple(grid.mqtt_port(0), client_id)?.disconnect()
}
