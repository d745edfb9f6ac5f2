//! Session expiry, will delay and message expiry continue on a home's next primary.

use anyhow::{Context, Result, ensure};
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};

use crate::state::drain;
use crate::volatile::{connect, resume, until_shown};
use crate::{PUBREC, PUBREL, destroy, is_elsewhere, offline_session, wait_for_home};

const MESSAGE_EXPIRY: u8 = 0x02;
const SESSION_EXPIRY: u8 = 0x11;
const WILL_DELAY: u8 = 0x18;
/// The clocks advance by this much before the move, and again after it.
const STEP_S: u32 = 200;
/// An interval that ends in the second step, unless the move restarts it.
const INTERVAL_S: u32 = 2 * STEP_S - 1;

/// Breaks the connection of a client whose will has its name as the payload.
fn break_connection(node: &Node, name: &str, expiry_s: u32, delay_s: u32) -> Result<()> {
    let login = Connect::new(name).property(Property::Four(SESSION_EXPIRY, expiry_s));
    let mut login = login.will("wills", name.as_bytes(), 1, false);
    login.will.as_mut().context("no will")?.properties.push(Property::Four(WILL_DELAY, delay_s));
    drop(Client::connect(node.mqtt_port(), &login)?);
    until_shown(node, name, "connected", false)
}

/// The nodes are suspended one by one. A follower that renews its lease in between sees a clock step,
/// which rightly shifts its deadlines. Such a run has not simulated a suspend, and is repeated.
/// So the checks must return an error instead of panicking.
fn timers_continue(moved_by: fn(&mut Node) -> Result<()>) -> Result<()> {
    let mut repeats = 0..8;
    loop {
        let mut cluster = Cluster::start("timers", 3)?;
        let result = check_timers(&mut cluster, moved_by);
        let has_step = cluster.nodes.iter().any(|it| it.log().contains("has jumped forwards"));
        if result.is_ok() || !has_step || repeats.next().is_none() {
            return result;
        }
    }
}

// [MQTT-4.1.0-2] [MQTT-3.1.2-8] [MQTT-3.1.3-9] [MQTT-3.3.2-5]
fn check_timers(cluster: &mut Cluster, moved_by: fn(&mut Node) -> Result<()>) -> Result<()> {
    let first = &cluster.nodes[0];
    break_connection(first, "expires", INTERVAL_S, 3_600)?;
    break_connection(first, "delayed", 3_600, INTERVAL_S)?;
    break_connection(first, "returns", 3_600, INTERVAL_S)?;
    offline_session(first, "wills")?;
    // A QoS 2 flow that is past PUBREC must outlive its message, and queued messages must not.
    let (mut reader, _) = connect(first, &Connect::new("reader").persistent())?;
    reader.subscribe("brief", 2)?;
    let mut source = Client::simple(first.mqtt_port(), "")?;
    let mut publish = |qos| {
        let expiry = [Property::Four(MESSAGE_EXPIRY, INTERVAL_S)];
        let id = source.send_publish("brief", b"", qos, false, &expiry)?;
        source.finish_publish(id, qos)
    };
    publish(2)?;
    let id = reader.received()?.id;
    reader.ack(PUBREC, id)?;
    reader.ack_code(PUBREL, id)?;
    drop(reader);
    until_shown(first, "reader", "connected", false)?;
    publish(0)?;
    publish(1)?;

    cluster.suspend(STEP_S)?;
    cluster.wait_for_copies()?;
    moved_by(&mut cluster.nodes[0])?;
    let node = &cluster.nodes[1];
    wait_for_home(node, "n1", is_elsewhere)?;
    resume(node, "returns")?.disconnect()?;
    until_shown(node, "expires", "connected", false)?;
    until_shown(node, "wills", "mqueue_len", 0)?;
    cluster.suspend(STEP_S)?;

    let (_, present) = connect(node, &Connect::new("expires").persistent())?;
    ensure!(!present, "an expired session was resumed");
    let mut watcher = resume(node, "wills")?;
    let mut wills = [watcher.payload()?, watcher.payload()?];
    wills.sort();
    ensure!(wills == [b"delayed", b"expires"], "the wills are {wills:?}");
    watcher.expect_silence()?;
    let mut reader = resume(node, "reader")?;
    reader.ack_code(PUBREL, id)?;
    let late = reader.payloads_until_silence()?.len();
    ensure!(late == 0, "{late} expired messages were delivered");
    // This counter leaves out the wills that the leader publishes late.
    eventually(WAIT_TIMEOUT, || {
        let counts = cluster.nodes[1..].iter().map(|it| it.metric("spanmq_wills_published_total"));
        let count = counts.sum::<Result<f64>>()?;
        ensure!(count == 2.0, "the primary has published {count} wills");
        Ok(())
    })
}

#[test]
fn timers_continue_after_a_drain() -> Result<()> {
    timers_continue(drain)
}

#[test]
fn timers_continue_after_a_failover() -> Result<()> {
    timers_continue(destroy)
}
