//! Scenarios for the safety rules of session replication. Each forces the situation that one rule
//! guards against.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{REST_LIMIT, SETTLE};
use crate::chaos::grid::Grid;
use crate::client::{Client, Connect};
use crate::harness::within;

const PRIMARY: usize = 0;
const MIRRORS: [usize; 2] = [1, 2];
/// How long a scenario waits before it concludes that a forbidden event did not happen.
const MOMENT: Duration = Duration::from_secs(1);

fn all_in_sync(grid: &Grid) -> anyhow::Result<()> {
    within(SETTLE, || {
        let all = grid.direct(PRIMARY, REST_LIMIT).get("/cluster/homes")?.expect(200)?;
        let mut homes = all["homes"].as_array().context("no homes")?.iter();
        // Only a node's first home returns to it. The others are named `NODE/2`, `NODE/3`, ….
        let is_placed = |it: &Value| {
            it["server"] == it["home"] || it["name"].as_str().is_some_and(|name| name.contains('/'))
        };
        ensure!(homes.all(|it| it["state"] == "ok" && is_placed(it)), "{all}");
        Ok(())
    })
}

/// Connects a persistent client that subscribes to the topic equal to its client ID.
fn subscriber(grid: &Grid, name: &str) -> anyhow::Result<Client> {
    all_in_sync(grid)?;
    let (mut client, _) =
        Client::connect(grid.mqtt_port(PRIMARY), &Connect::new(name).persistent())?;
    client.subscribe(name, 1)?;
    Ok(client)
}

fn resume(grid: &Grid, place: usize, name: &str) -> anyhow::Result<Client> {
    let connect = Connect::new(name).persistent();
    Ok(within(SETTLE, || Client::connect(grid.mqtt_port(place), &connect))?.0)
}

fn mirrors_write(grid: &Grid, write: bool) -> anyhow::Result<()> {
    let body = json!({ "actions": if write { "off" } else { "return" } });
    for place in MIRRORS {
        grid.direct(place, REST_LIMIT)
            .put("/debug/fail-points/homes::mirror", &body)?
            .expect(204)?;
    }
    Ok(())
}

pub(super) fn primary_is_deposed(grid: &Grid) -> anyhow::Result<()> {
    subscriber(grid, "h1")?.disconnect()?;
    let mut publisher = Client::simple(grid.mqtt_port(PRIMARY), "")?;
    mirrors_write(grid, false)?;
    let id = publisher.send_publish("h1", b"only here", 1, false, &[])?;
    std::thread::sleep(MOMENT);
    grid.node(PRIMARY).signal(Signal::SIGSTOP)?;
    std::thread::sleep(MOMENT);
    mirrors_write(grid, true)?;
    let resumed = resume(grid, MIRRORS[0], "h1").and_then(|mut it| it.payloads_until_silence());
    grid.node(PRIMARY).signal(Signal::SIGCONT)?;
    let is_acknowledged = publisher.finish_publish(id, 1).is_ok_and(|code| code < 0x80);
    ensure!(!(resumed?.is_empty() && is_acknowledged), "an acknowledged message is lost");
    all_in_sync(grid)
}

fn oldest_segment(grid: &Grid) -> anyhow::Result<PathBuf> {
    let files = std::fs::read_dir(grid.data_dir(PRIMARY).join("sessions"))?;
    files.flatten().map(|file| file.path()).min().context("there is no journal")
}

pub(super) fn cleaning_waits_for_the_mirrors(grid: &Grid) -> anyhow::Result<()> {
    subscriber(grid, "h2")?.disconnect()?;
    subscriber(grid, "h2-garbage")?.disconnect()?;
    let oldest = oldest_segment(grid)?;
    let (mut publisher, payload) = (Client::simple(grid.mqtt_port(PRIMARY), "")?, vec![0; 900_000]);
    for _ in 0..45 {
        publisher.publish("h2-garbage", &payload, 1)?;
    }
    ensure!(oldest.exists(), "the journal was cleaned before it had garbage");
    mirrors_write(grid, false)?;
    // A clean start discards the 40 MB queue, which is enough garbage to trigger journal cleaning.
    Client::simple(grid.mqtt_port(PRIMARY), "h2-garbage")?.disconnect()?;
    std::thread::sleep(MOMENT);
    ensure!(oldest.exists(), "old records were purged before the mirrors had their replacements");
    mirrors_write(grid, true)?;
    within(SETTLE, || {
        publisher.publish("h2", b"more", 1)?;
        ensure!(!oldest.exists(), "the journal is not cleaned");
        Ok(())
    })
}

pub(super) fn primary_loses_its_journal(grid: &Grid) -> anyhow::Result<()> {
    subscriber(grid, "h3")?.disconnect()?;
    ensure!(
        Client::simple(grid.mqtt_port(PRIMARY), "")?.publish("h3", b"kept", 1)? == 0,
        "refused"
    );
    (0..3).for_each(|place| grid.node(place).kill());
    std::fs::remove_dir_all(grid.data_dir(PRIMARY).join("sessions"))?;
    std::thread::scope(|scope| {
        let starts = [0, 1, 2].map(|place| scope.spawn(move || grid.node(place).start()));
        starts.into_iter().try_for_each(|start| crate::streams::joined(start.join()))
    })?;
    // Look for the message even if the copies never agree, because its loss is the worse finding.
    let in_sync = all_in_sync(grid);
    let kept = resume(grid, PRIMARY, "h3")?.payload().context("an acknowledged message is lost")?;
    ensure!(kept == b"kept", "received an unexpected message");
    in_sync
}
