//! Scenarios about conflicting or stale state: an unresponsive link target, one client ID on both
//! sides of a partition, and a paused leader.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{REST_LIMIT, SETTLE};
use crate::chaos::grid::{Grid, Hop};
use crate::client::{Client, Connect, Packet};
use crate::harness::{Fault, within};

pub(super) fn unresponsive_link_is_deleted(grid: &Grid) -> anyhow::Result<()> {
    // A listener that accepts connections but never responds.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let rest = grid.direct(0, REST_LIMIT);
    let body = json!({
        "name": "silence", "server": silent.local_addr()?.to_string(), "topics": ["#"],
        "clientid": "clink-silence-",
    });
    rest.post("/cluster/links", &body)?.expect(201)?;
    let (connection, _) = silent.accept()?;
    let begun = Instant::now();
    rest.delete("/cluster/links/link/silence")?.expect(204)?;
    let took = begun.elapsed();
    drop(connection);
    anyhow::ensure!(took < Duration::from_secs(5), "the delete took {took:?}");
    for place in 0..grid.places.len() {
        grid.direct(place, REST_LIMIT).get("/cluster/links/link/silence")?.expect(404)?;
    }
    Ok(())
}

pub(super) fn one_client_id_on_both_sides(grid: &Grid) -> anyhow::Result<()> {
    let alone = follower(grid)?;
    let other = (0..grid.places.len()).find(|place| *place != alone).context("three nodes")?;
    let twin = Connect::new("twin").persistent();
    let (mut old, _) = Client::connect(grid.mqtt_port(alone), &twin)?;
    old.subscribe("twin", 1)?;
    let cut = |hop| matches!(hop, Hop::Peer { from, to } if from == alone || to == alone);
    grid.apply(0, Fault::partition(), cut);
    // Retry connecting on the majority side, which allows the takeover only once it detects that
    // the isolated node is gone.
    let moved = within(SETTLE, || Client::connect(grid.mqtt_port(other), &twin));
    grid.lift(0);
    let _during_the_cut = moved?;
    // After the partition, the isolated node must learn of the takeover and close the old
    // connection.
    within(SETTLE, || {
        let asked = Instant::now();
        let ended = match old.receive(Duration::from_secs(1)) {
            Ok(None | Some(Packet::Disconnect { .. })) => true,
            Ok(Some(_)) => false,
            Err(_) => asked.elapsed() < Duration::from_secs(1),
        };
        anyhow::ensure!(ended, "the old connection is still open");
        Ok(())
    })?;
    within(SETTLE, || {
        let clients = grid.direct(other, REST_LIMIT).get("/clients?clientid=twin")?.expect(200)?;
        let rows = clients["data"].as_array().map_or(0, Vec::len);
        anyhow::ensure!(rows == 1, "{rows} sessions: {clients}");
        Ok(())
    })?;
    // Wait until the home has moved back to its original node, as that move disconnects clients.
    all_equal(grid)?;
    let (mut new, present) = Client::connect(grid.mqtt_port(other), &twin)?;
    anyhow::ensure!(present, "the session is gone");
    let mut publisher = Client::simple(grid.mqtt_port(alone), "twin-pub")?;
    anyhow::ensure!(publisher.publish("twin", b"one", 1)? == 0, "the session is not found");
    anyhow::ensure!(new.payload()? == b"one", "received an unexpected message");
    new.expect_silence()?;
    end_session(grid, other, "twin")
}

pub(super) fn paused_leader_resumes(grid: &Grid) -> anyhow::Result<()> {
    let leader = within(SETTLE, || grid.leader().context("no leader"))?;
    let other = (0..grid.places.len()).find(|place| *place != leader).context("three nodes")?;
    let link = |value: u64| {
        json!({
            "name": "slept", "server": "127.0.0.1:9", "enable": false, "topics": ["slept"],
            "clientid": "clink-slept-", "max_inflight": value,
        })
    };
    grid.direct(other, REST_LIMIT).post("/cluster/links", &link(1))?.expect(201)?;
    let mut publisher = Client::simple(grid.mqtt_port(leader), "early")?;
    grid.node(leader).signal(Signal::SIGSTOP)?;
    let meanwhile = (|| {
        let path = "/cluster/links/link/slept";
        within(SETTLE, || {
            grid.direct(other, REST_LIMIT).put(path, &link(2))?.expect(200)?;
            Ok(())
        })?;
        let (mut subscriber, _) =
            Client::connect(grid.mqtt_port(other), &Connect::new("late").persistent())?;
        within(SETTLE, || subscriber.subscribe("slept", 1))?;
        Ok::<_, anyhow::Error>(subscriber)
    })();
    grid.node(leader).signal(Signal::SIGCONT)?;
    let mut subscriber = meanwhile?;
    // Send a publish and a read to the old leader immediately after it resumes.
    let code = publisher.publish("slept", b"awake", 1)?;
    let read = grid.direct(leader, REST_LIMIT).get("/cluster/links/link/slept")?;
    anyhow::ensure!(
        read.stale || read.status != 200 || read.json()?["max_inflight"] == 2,
        "a stale read is not marked as one: {}",
        read.text
    );
    match code {
        0 => anyhow::ensure!(subscriber.payload()? == b"awake", "received an unexpected message"),
        0x80.. => {}
        _ => anyhow::bail!("answered {code:#x} based on routes from before the pause"),
    }
    grid.direct(other, REST_LIMIT).delete("/cluster/links/link/slept")?.expect(204)?;
    end_session(grid, other, "late")
}

fn follower(grid: &Grid) -> anyhow::Result<usize> {
    let leader = within(SETTLE, || grid.leader().context("no leader"))?;
    (0..grid.places.len()).find(|place| *place != leader).context("three nodes")
}

/// Deletes the client's session by connecting with a clean start.
fn end_session(grid: &Grid, place: usize, client_id: &str) -> anyhow::Result<()> {
    Client::simple(grid.mqtt_port(place), client_id)?.disconnect()
}

/// Waits until all nodes have the same Raft state, and every home is on its own node.
pub(super) fn all_equal(grid: &Grid) -> anyhow::Result<()> {
    within(SETTLE, || {
        let states: Vec<Value> =
            (0..grid.places.len()).map(|place| grid.state(place)).collect::<Result<_, _>>()?;
        let same = |field: &str| states.iter().all(|state| state[field] == states[0][field]);
        let agree = same("applied") && same("digest") && same("leader");
        anyhow::ensure!(agree && !states[0]["leader"].is_null(), "{states:?}");
        Ok(())
    })?;
    (0..grid.places.len()).try_for_each(|place| grid.node(place).wait_for_copies())
}
