//! An edge node of `sparkplug-client`, in `applications/sparkplug.mjs`. The tests play the host.

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::eventually;
use cluster_tests::harness::links::SETTLE;
use cluster_tests::harness::tools::Running;

use super::{Application, Deployment, Observer, is_installed, script};

const STATE: &str = "spBv1.0/STATE/scada";
const REBIRTH: &str = "spBv1.0/plant-17/NCMD/line";
const COMMAND: &str = "spBv1.0/plant-17/DCMD/line/press";
const COMMANDS: &str = "spBv1.0/plant-17/DCMD/line/#";
const WITNESS: &str = "spBv1.0/plant-17/NDEATH/witness";
/// A Sparkplug payload that has only a timestamp.
const PAYLOAD: &[u8] = &[0x08, 0x01];

const BIRTH: &[&str] = &["NBIRTH", "DBIRTH"];
const DATA: &[&str] = &["DDATA"; 3];
const DEATH: &[&str] = &["NDEATH"];

fn start_edge(plant: &Deployment) -> Result<Application> {
    Application::start(script("sparkplug.mjs").arg("edge").arg(plant.port()))
}

fn state(is_online: bool, timestamp: u64) -> String {
    format!(r#"{{"online":{is_online},"timestamp":{timestamp}}}"#)
}

fn connect_host(plant: &Deployment, timestamp: u64) -> Result<Client> {
    let connect = Connect::new("scada").will(STATE, state(false, timestamp).as_bytes(), 1, true);
    let (mut host, _) = Client::connect(plant.at_hub.port, &connect)?;
    host.publish_retained(STATE, state(true, timestamp).as_bytes(), 1)?;
    Ok(host)
}

/// The type and payload of each message that the edge node has published.
fn messages(side: &Observer) -> Vec<(&str, &[u8])> {
    let parsed = side.heard.iter().filter_map(|(topic, payload)| {
        let (kind, node) = topic.strip_prefix("spBv1.0/plant-17/")?.split_once('/')?;
        (node.starts_with("line") && !kind.ends_with("CMD")).then_some((kind, &payload[..]))
    });
    parsed.collect()
}

/// Waits until the edge node's messages end with these types.
fn wait_for_end(side: &mut Observer, end: &[&[&str]]) -> Result<()> {
    eventually(SETTLE, || {
        side.listen()?;
        let kinds = Vec::from_iter(messages(side).into_iter().map(|(kind, _)| kind));
        ensure!(kinds.ends_with(&end.concat()), "{kinds:?} does not end with {end:?}");
        Ok(())
    })
}

fn wait_on_both_sides(plant: &mut Deployment, end: &[&[&str]]) -> Result<()> {
    wait_for_end(&mut plant.at_site, end)?;
    wait_for_end(&mut plant.at_hub, end)
}

/// Checks on both sides that the messages since the last NBIRTH are numbered without a gap, and that
/// none is retained.
fn check_sequence(plant: &Deployment) -> Result<()> {
    for side in [&plant.at_site, &plant.at_hub] {
        let all = messages(side);
        let since_birth = &all[all.iter().rposition(|(kind, _)| *kind == "NBIRTH").unwrap_or(0)..];
        let encoded = since_birth.iter().map(|(_, payload)| BASE64_STANDARD.encode(payload));
        let numbers =
            Running::start(script("sparkplug.mjs").arg("sequence").args(encoded))?.finish()?;
        assert_eq!(numbers, Vec::from_iter((0..since_birth.len()).map(|it| it.to_string())));
        let mut client = Client::simple(side.port, "")?;
        client.subscribe("spBv1.0/plant-17/#", 0)?;
        client.expect_silence()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs npm ci in cluster-tests/applications; .ci/full runs it"]
fn sparkplug_state_is_right_after_a_link_outage_and_a_hub_kill() -> Result<()> {
    if !is_installed() {
        return Ok(());
    }
    let mut plant = Deployment::start("plant-17", 1)?;
    let host = connect_host(&plant, 1)?;
    plant.wait_on_both_sides(STATE, &state(true, 1))?;
    let edge = start_edge(&plant)?;
    wait_on_both_sides(&mut plant, &[BIRTH])?;

    // The edge node and the host both crash and return during the outage.
    plant.cut_line()?;
    drop((edge, host));
    wait_for_end(&mut plant.at_site, &[DEATH])?;
    plant.at_hub.wait_for(STATE, &state(false, 1))?;
    let (edge, _host) = (start_edge(&plant)?, connect_host(&plant, 2)?);
    wait_for_end(&mut plant.at_site, &[DEATH, BIRTH])?;
    plant.wait_for_subscriber(COMMANDS)?;
    plant.at_site.publish(COMMAND, PAYLOAD, 0)?;
    wait_for_end(&mut plant.at_site, &[BIRTH, DATA])?;
    plant.at_hub.publish(COMMAND, PAYLOAD, 0)?;
    plant.heal_line()?;
    wait_on_both_sides(&mut plant, &[BIRTH, DEATH, BIRTH, DATA, DATA])?;
    check_sequence(&plant)?;
    plant.wait_on_both_sides(STATE, &state(true, 2))?;

    plant.restart_hub()?;
    let host = connect_host(&plant, 3)?;
    plant.at_hub.publish(REBIRTH, PAYLOAD, 0)?;
    wait_on_both_sides(&mut plant, &[DATA, BIRTH])?;
    check_sequence(&plant)?;
    plant.wait_on_both_sides(STATE, &state(true, 3))?;

    // Both crash during an outage, and stay away.
    plant.cut_line()?;
    drop((edge, host));
    plant.heal_line()?;
    wait_on_both_sides(&mut plant, &[BIRTH, DEATH])?;
    plant.wait_on_both_sides(STATE, &state(false, 3))
}

/// The edge node reconnects with the same `bdSeq`, so only the order shows that it is alive.
fn node_kill(site_size: usize) -> Result<()> {
    if !is_installed() {
        return Ok(());
    }
    let mut plant = Deployment::start("plant-17", site_size)?;
    let (_edge, _host) = (start_edge(&plant)?, connect_host(&plant, 1)?);
    wait_on_both_sides(&mut plant, &[BIRTH])?;
    plant.wait_on_both_sides(STATE, &state(true, 1))?;

    plant.kill_site_node(WITNESS)?;
    plant.recover_site()?;
    wait_on_both_sides(&mut plant, &[DEATH, BIRTH])?;
    plant.wait_for_wills(WITNESS)?;
    plant.wait_for_link()?;
    plant.at_hub.publish(COMMAND, PAYLOAD, 0)?;
    wait_on_both_sides(&mut plant, &[DEATH, BIRTH, DATA])?;
    check_sequence(&plant)?;
    plant.check_both_sides(STATE, &state(true, 1))
}

#[test]
#[ignore = "needs npm ci in cluster-tests/applications; .ci/full runs it"]
fn sparkplug_death_precedes_birth_after_the_killed_node_restarts() -> Result<()> {
    node_kill(1)
}

#[test]
#[ignore = "needs npm ci in cluster-tests/applications; .ci/full runs it"]
fn sparkplug_death_precedes_birth_on_another_node_after_a_kill() -> Result<()> {
    node_kill(3)
}
