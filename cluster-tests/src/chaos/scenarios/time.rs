//! Scenarios in which the wall clock is wrong for a while (R16), was wrong before a restart (R17),
//! or the host is suspended (R21).

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};

use super::{REST_LIMIT, SETTLE};
use crate::chaos::clock;
use crate::chaos::grid::Grid;
use crate::client::{Client, Connect, Packet, Property};
use crate::harness::within;

const AHEAD_S: i64 = 7_200;
/// How long to watch whether a session expires. The leader looks for expired sessions every 5 s,
/// and ends them with a delay of 5 s.
const WATCHED: Duration = Duration::from_secs(12);

/// A session that expires in one hour must survive a wall clock jump of two hours.
pub(super) fn the_wall_clock_jumps(grid: &Grid) -> anyhow::Result<()> {
    let port = grid.mqtt_port(0);
    let keeper = Connect::new("keeper").persistent();
    let (mut client, _) = Client::connect(port, &keeper)?;
    client.subscribe("time/#", 1)?;
    client.disconnect()?;
    let mut publisher = Client::simple(port, "time-pub")?;
    anyhow::ensure!(publisher.publish_retained("time/kept", b"kept", 1)? == 0, "refused");
    set(grid, AHEAD_S)?;
    thread::sleep(WATCHED);
    let code = publisher.publish("time/late", b"late", 1)?;
    set(grid, 0)?;
    anyhow::ensure!(code == 0, "answered {code:#x}: the session's route is gone");
    let (mut client, present) = Client::connect(port, &keeper)?;
    anyhow::ensure!(present, "the one-hour session expired when the clock jumped");
    for wanted in [&b"kept"[..], b"late"] {
        let got = client.payload()?;
        anyhow::ensure!(got == wanted, "received {got:?}, not {wanted:?}");
    }
    let mut late = Client::simple(port, "time-late")?;
    late.subscribe("time/kept", 0)?;
    let retained = late.receive(SETTLE)?;
    anyhow::ensure!(matches!(retained, Some(Packet::Publish { retain: true, .. })), "{retained:?}");
    Ok(())
}

/// A session that expires in one hour must survive a restart that corrects a clock that was always
/// two hours behind.
pub(super) fn the_wall_clock_is_set_before_a_restart(grid: &Grid) -> anyhow::Result<()> {
    grid.node(0).kill();
    let mark = grid.data_dir(0).join("clock");
    if mark.exists() {
        fs::remove_file(mark)?;
    }
    set_offset(grid, -AHEAD_S)?;
    grid.node(0).start()?;
    let keeper = Connect::new("behind").persistent();
    let (mut client, _) = Client::connect(grid.mqtt_port(0), &keeper)?;
    client.subscribe("behind", 1)?;
    client.disconnect()?;
    let mut publisher = Client::simple(grid.mqtt_port(0), "behind-pub")?;
    anyhow::ensure!(publisher.publish("behind", b"kept", 1)? == 0, "refused");
    grid.node(0).kill();
    set_offset(grid, 0)?;
    grid.node(0).start()?;
    thread::sleep(WATCHED);
    let (mut client, present) = Client::connect(grid.mqtt_port(0), &keeper)?;
    anyhow::ensure!(present, "the one-hour session expired when the clock was set");
    let got = client.payload()?;
    anyhow::ensure!(got == b"kept", "received {got:?}");
    Ok(())
}

/// Simulates a two-hour suspend, during which timers stop but clocks advance. One-hour sessions
/// must expire and one-day sessions must survive. A message published afterwards with a one-minute
/// expiry must arrive.
pub(super) fn the_machine_sleeps(grid: &Grid) -> anyhow::Result<()> {
    let minute = Property::Four(0x02, 60);
    let day =
        Connect { resume: true, ..Connect::new("day") }.property(Property::Four(0x11, 86_400));
    let hour = Connect::new("hour").persistent();
    for connect in [&day, &hour] {
        let (mut client, _) = Client::connect(grid.mqtt_port(0), connect)?;
        client.subscribe("sleep/#", 1)?;
        client.disconnect()?;
    }
    let mut publisher = Client::simple(grid.mqtt_port(1), "sleep-pub")?;
    let mut publish = |payload: &[u8], properties: &[Property]| {
        let id = publisher.send_publish("sleep/t", payload, 1, false, properties)?;
        let code = publisher.finish_publish(id, 1)?;
        anyhow::ensure!(code == 0, "answered {code:#x}");
        Ok(())
    };
    publish(b"brief", std::slice::from_ref(&minute))?;
    publish(b"lasting", &[])?;
    let sessions = |place| -> anyhow::Result<u64> {
        let found = grid.direct(place, REST_LIMIT).get("/debug/sessions")?.expect(200)?;
        found["sessions"].as_u64().context("no number")
    };
    let mut live = Client::simple(grid.mqtt_port(2), "sleep-live")?;
    live.subscribe("sleep/#", 1)?;
    let before = sessions(0)?;
    // The leader comes last, because the others would take its suspend for a step of its clock.
    let mut places = Vec::from_iter(0..grid.places.len());
    let leader = grid.leader();
    places.sort_by_key(|place| Some(*place) == leader);
    for place in places {
        let asleep = json!({ "seconds": AHEAD_S });
        grid.direct(place, REST_LIMIT).post("/debug/sleep", &asleep)?.expect(204)?;
    }
    within(SETTLE, || {
        let left = sessions(0)?;
        anyhow::ensure!(left < before, "{left} sessions, none has ended");
        Ok(())
    })?;
    publish(b"fresh", &[minute])?;
    let got = live.payload()?;
    anyhow::ensure!(got == b"fresh", "the connected subscriber received {got:?}");
    let (_, present) = Client::connect(grid.mqtt_port(2), &hour)?;
    anyhow::ensure!(!present, "the one-hour session did not expire");
    let (mut client, present) = Client::connect(grid.mqtt_port(2), &day)?;
    anyhow::ensure!(present, "the one-day session is gone");
    for wanted in [&b"lasting"[..], b"fresh"] {
        let got = client.payload()?;
        anyhow::ensure!(got == wanted, "received {got:?}, not {wanted:?}");
    }
    Ok(())
}

/// Sets the offset of the node's wall clock, without waiting for the node to apply it. This
/// therefore also works while the node is stopped.
fn set_offset(grid: &Grid, ahead_s: i64) -> anyhow::Result<()> {
    clock::set(grid.data_dir(0).parent().unwrap_or(Path::new(".")), ahead_s)
}

fn set(grid: &Grid, ahead_s: i64) -> anyhow::Result<()> {
    set_offset(grid, ahead_s)?;
    within(SETTLE, || {
        let state: Value = grid.direct(0, REST_LIMIT).get("/debug/state")?.expect(200)?;
        let theirs = state["clock_ms"].as_i64().context("no clock_ms")? / 1_000;
        let ours = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_secs();
        let off = theirs - i64::try_from(ours)? - ahead_s;
        anyhow::ensure!(off.abs() < 3, "the clock is off by {off} s");
        Ok(())
    })
}
