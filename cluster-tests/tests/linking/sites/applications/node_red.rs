//! Node-RED as a gateway with Zigbee2MQTT's topics. Its flow is in `applications/node_red.mjs`.

use anyhow::{Result, ensure};
use cluster_tests::harness::eventually;
use cluster_tests::harness::links::SETTLE;

use super::{Application, Deployment, is_installed, script};

const STATE: &str = "zigbee2mqtt/bridge/state";
const LAMP: &str = "zigbee2mqtt/lamp";
const COMMAND: &str = "zigbee2mqtt/lamp/set";
const DISCOVERY: &str = "homeassistant/light/lamp/config";
const STATUS: &str = "homeassistant/status";
const WITNESS: &str = "zigbee2mqtt/witness";

/// Starts Node-RED, which chooses a new client ID each time.
fn start(house: &Deployment, folder: &tempfile::TempDir) -> Result<Application> {
    Application::start(script("node_red.mjs").arg(house.port()).arg(folder.path()))
}

/// Sends a command from the hub until the gateway has answered it.
fn command(house: &mut Deployment, topic: &str, payload: &str, answer: (&str, &str)) -> Result<()> {
    eventually(SETTLE, || {
        house.at_hub.publish(topic, payload.as_bytes(), 1)?;
        house.check_both_sides(answer.0, answer.1)
    })
}

#[test]
#[ignore = "needs npm ci in cluster-tests/applications; .ci/full runs it"]
fn node_red_state_is_right_after_a_link_outage_and_a_hub_kill() -> Result<()> {
    if !is_installed() {
        return Ok(());
    }
    let (mut house, folder) = (Deployment::start("house", 1)?, tempfile::tempdir()?);
    let gateway = start(&house, &folder)?;
    house.wait_on_both_sides(STATE, "online")?;
    command(&mut house, STATUS, "online", (DISCOVERY, "lamp"))?;
    command(&mut house, COMMAND, "on", (LAMP, "on"))?;

    // The gateway crashes and returns during the outage, and a command waits at the hub.
    house.cut_line()?;
    drop(gateway);
    house.at_site.wait_for(STATE, "offline")?;
    let gateway = start(&house, &folder)?;
    house.at_site.wait_for(STATE, "online")?;
    house.wait_for_subscriber(COMMAND)?;
    house.at_hub.publish(COMMAND, b"off", 1)?;
    house.heal_line()?;
    house.wait_on_both_sides(LAMP, "off")?;
    house.check_both_sides(STATE, "online")?;

    house.restart_hub()?;
    command(&mut house, COMMAND, "dim", (LAMP, "dim"))?;
    house.check_both_sides(STATE, "online")?;
    house.check_both_sides(DISCOVERY, "lamp")?;

    // The gateway crashes during an outage, and stays away.
    house.cut_line()?;
    drop(gateway);
    house.at_site.wait_for(STATE, "offline")?;
    house.heal_line()?;
    house.wait_on_both_sides(STATE, "offline")
}

/// A power cut takes down Node-RED and its node, and Node-RED returns before its old will is due.
fn power_cut(site_size: usize) -> Result<()> {
    if !is_installed() {
        return Ok(());
    }
    let (mut house, folder) = (Deployment::start("house", site_size)?, tempfile::tempdir()?);
    let gateway = start(&house, &folder)?;
    house.wait_on_both_sides(STATE, "online")?;
    command(&mut house, COMMAND, "on", (LAMP, "on"))?;

    house.kill_site_node(WITNESS)?;
    drop(gateway);
    let gateway = start(&house, &folder)?;
    house.recover_site()?;
    command(&mut house, COMMAND, "off", (LAMP, "off"))?;
    house.wait_on_both_sides(STATE, "online")?;
    let births = house.at_site.payloads(STATE)?.iter().filter(|it| *it == "online").count();
    ensure!(births >= 2, "the second birth message is missing");

    house.wait_for_wills(WITNESS)?;
    house.check_both_sides(STATE, "online")?;
    house.check_both_sides(LAMP, "off")?;

    // The will of the new connection still counts.
    drop(gateway);
    house.wait_on_both_sides(STATE, "offline")
}

#[test]
#[ignore = "needs npm ci in cluster-tests/applications; .ci/full runs it"]
fn node_red_stays_online_after_its_killed_node_restarts() -> Result<()> {
    power_cut(1)
}

#[test]
#[ignore = "needs npm ci in cluster-tests/applications; .ci/full runs it"]
fn node_red_stays_online_on_another_node_after_a_kill() -> Result<()> {
    power_cut(3)
}
