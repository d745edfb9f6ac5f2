//! A selected client has one connection in both regions, and what becomes of its old session.

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::links::{change_link, link_becomes, routes_learnt};
use cluster_tests::harness::users::{self, PASSWORD};
use cluster_tests::harness::{Cluster, WAIT_TIMEOUT, eventually};
use serde_json::json;

use super::pair::{APP, Pair};
use super::{BAD_LOGIN, SESSION_TAKEN_OVER, both_keys, connack, connect, login, shows, warns};
use crate::trace::{EXPIRY, Trace};

const TRUCK: &str = "truck";
/// The flags of a PUBLISH at QoS 2, and the packet types of its acknowledgements.
const QOS_2: u8 = 0b100;
const PUBREC: u8 = 5;
const PUBREL: u8 = 6;
const PUBCOMP: u8 = 7;
const WILL_DELAY: u8 = 0x18;

fn truck(client_id: &str) -> Connect {
    Connect::new(client_id).login(TRUCK, PASSWORD)
}

/// Connects, and waits until the other region has the claim. A later connection there then has a
/// higher stamp, whatever the clocks show.
fn arrive(pair: &Pair, at: &Cluster, connect: &Connect) -> Result<(Client, bool)> {
    let connected = Client::connect(at.nodes[0].mqtt_port(), connect)?;
    pair.settle()?;
    Ok(connected)
}

fn expect_taken_over(client: &mut Client) -> Result<()> {
    let code = client.read_until_closed()?;
    ensure!(code == Some(SESSION_TAKEN_OVER), "closed with {code:02x?}");
    Ok(())
}

fn old_session_stays_with_its_queue(pair: &Pair) -> Result<()> {
    let device = truck("truck-resuming").persistent();
    let (mut old, _) = arrive(pair, &pair.us, &device)?;
    old.subscribe("orders/1", 1)?;
    let (mut new, has_session) = arrive(pair, &pair.eu, &device)?;
    assert!(!has_session, "a session does not follow its client");
    expect_taken_over(&mut old)?;
    shows(&pair.us, "/clients/truck-resuming", 200, r#""connected":false"#)?;
    let shown = pair.us.nodes[0].rest().get("/clients/truck-resuming")?.expect(200)?;
    assert!(shown["departed"]["region"] == "eu" && !shown["departed"]["at"].is_null(), "{shown}");
    connect(&pair.us, &login(APP))?.publish("orders/1", b"queued", 1)?;

    let (mut back, has_session) = arrive(pair, &pair.us, &device)?;
    assert!(has_session);
    assert_eq!(back.payload()?, b"queued");
    let shown = pair.us.nodes[0].rest().get("/clients/truck-resuming")?.expect(200)?;
    assert!(shown["departed"].is_null(), "{shown}");
    expect_taken_over(&mut new)
}

fn clean_start_ends_the_old_session(pair: &Pair) -> Result<()> {
    for (client_id, is_connected) in [("truck-connected", true), ("truck-offline", false)] {
        let device = truck(client_id).persistent();
        let (mut old, _) = arrive(pair, &pair.us, &device)?;
        old.subscribe("orders/2", 1)?;
        let old = if is_connected { Some(old) } else { old.disconnect().map(|()| None)? };
        let _new = arrive(pair, &pair.eu, &Connect { resume: false, ..device.clone() })?;
        old.into_iter().try_for_each(|mut it| expect_taken_over(&mut it))?;
        eventually(WAIT_TIMEOUT, || {
            let path = format!("/clients?like_clientid={client_id}");
            pair.us.nodes[0].rest().get(&path)?.expect_text(200, r#""data":[]"#)
        })?;
        assert!(!arrive(pair, &pair.us, &device)?.1, "{client_id} has kept its session");
    }
    Ok(())
}

/// The delay never passes, so only the end of the session would publish this will.
fn delayed_will_is_discarded(pair: &Pair) -> Result<()> {
    let mut watcher = connect(&pair.us, &login(APP))?;
    watcher.subscribe("wills/#", 1)?;
    let mut device = truck("truck-delayed").persistent().will("wills/1", b"offline", 1, false);
    device.will.iter_mut().for_each(|it| it.properties.push(Property::Four(WILL_DELAY, 1_800)));
    drop(arrive(pair, &pair.us, &device)?);
    shows(&pair.us, "/clients/truck-delayed", 200, r#""connected":false"#)?;
    let _new = arrive(pair, &pair.eu, &truck("truck-delayed"))?;
    shows(&pair.us, "/clients?like_clientid=truck-delayed", 200, r#""data":[]"#)?;
    drop(connect(&pair.us, &truck("truck-dying").will("wills/2", b"offline", 1, false))?);
    assert_eq!(watcher.received()?.topic, "wills/2");
    Ok(())
}

/// The device leaves a publish open in `us`, releases it in `eu`, and reuses its packet ID in `us`.
fn reused_packet_id_is_a_new_message(pair: &Pair, client_id: &str, is_cut: bool) -> Result<()> {
    let (device, mut reader) = (truck(client_id).persistent(), connect(&pair.us, &login(APP))?);
    reader.subscribe("readings", 1)?;
    let (mut first, _) = arrive(pair, &pair.us, &device)?;
    first.publish_raw(QOS_2, "readings", 7, b"first")?;
    first.read_ack(PUBREC)?;
    assert_eq!(reader.payload()?, b"first");
    if is_cut {
        pair.cut()?;
    }
    let mut second = connect(&pair.eu, &device)?;
    second.ack(PUBREL, 7)?;
    second.read_ack(PUBCOMP)?;
    if !is_cut {
        expect_taken_over(&mut first)?;
    }
    let mut third = connect(&pair.us, &device)?;
    // With DUP, as if a first attempt was lost, only the claim of `eu` can have freed the ID.
    let dup = if is_cut { 0 } else { 0b1000 };
    third.publish_raw(QOS_2 | dup, "readings", 7, b"second")?;
    third.finish_publish(7, 2)?;
    third.publish("readings", b"third", 2)?;
    assert_eq!(reader.payload()?, b"second");
    pair.heal()
}

/// A device that still holds the ID of one region's QoS 2 message would discard the other's as a duplicate.
fn regions_send_with_different_packet_ids(pair: &Pair) -> Result<()> {
    let first_id = |at| -> Result<u16> {
        let (mut device, _) = arrive(pair, at, &truck("commanded").persistent())?;
        device.subscribe("commands", 2)?;
        connect(at, &truck("dispatcher"))?.publish("commands", b"open", 2)?;
        Ok(device.read_publish()?.id)
    };
    assert_ne!(first_id(&pair.us)?, first_id(&pair.eu)?);
    Ok(())
}

fn colliding_ids_stay_connected(pair: &Pair) -> Result<()> {
    let (mut first, _) = arrive(pair, &pair.us, &truck("truck-twin"))?;
    let (mut second, _) = arrive(pair, &pair.eu, &Connect::new("truck-twin").login(APP, PASSWORD))?;
    for (at, link) in pair.halves() {
        let warnings = warns(at, link, "clientid_collision")?["warnings"].to_string();
        assert!(warnings.contains("truck-twin"), "{warnings}");
    }
    first.expect_idle()?;
    second.expect_idle()
}

fn trace_names_the_move_and_other_clients_stay(pair: &Pair) -> Result<()> {
    let started = json!({ "clientid": "truck-traced" });
    let trace = Trace::start(&pair.us.nodes[0], &started, "not_allowed")?;
    let mut vans = [connect(&pair.us, &truck("van"))?, connect(&pair.eu, &truck("van"))?];
    let device = truck("truck-traced").will("wills/3", b"offline", 1, false);
    let (mut old, _) = arrive(pair, &pair.us, &device)?;
    let _new = connect(&pair.eu, &device)?;
    expect_taken_over(&mut old)?;
    let step = trace
        .step("us", "truck-traced disconnected: the client has connected to another region")?;
    assert!(step.to_string().contains("changed_region"), "{step}");
    vans.iter_mut().try_for_each(Client::expect_idle)
}

#[test]
fn clients_alone_keeps_one_connection_and_copies_no_logins() -> Result<()> {
    let pair = Pair::start(&json!({ "clients": ["truck-"] }))?;
    pair.import_in_both(&[APP, TRUCK])?;
    users::import(&pair.us.nodes[0].rest(), &["local"])?;
    old_session_stays_with_its_queue(&pair).context("a resumed session")?;
    clean_start_ends_the_old_session(&pair).context("a clean start")?;
    delayed_will_is_discarded(&pair).context("a delayed will")?;
    colliding_ids_stay_connected(&pair).context("colliding IDs")?;
    trace_names_the_move_and_other_clients_stay(&pair).context("a trace")?;
    assert_eq!(connack(&pair.eu, &login("local"))?, BAD_LOGIN);
    Ok(())
}

#[test]
fn qos_2_packet_ids_do_not_collide_after_a_change_of_region() -> Result<()> {
    // The empty prefix selects all clients, but never the link's own.
    let pair = Pair::start(&json!({ "clients": [""] }))?;
    pair.import_in_both(&[APP, TRUCK])?;
    regions_send_with_different_packet_ids(&pair).context("to the device")?;
    reused_packet_id_is_a_new_message(&pair, "linked", false).context("with a healthy link")?;
    reused_packet_id_is_a_new_message(&pair, "cut", true).context("during a cut")
}

#[test]
fn status_that_a_full_buffer_has_dropped_reaches_the_other_region() -> Result<()> {
    let pair = Pair::start(&json!({ "clients": ["truck-"] }))?;
    pair.import_in_both(&[APP, TRUCK])?;
    let buffer = json!({ "disk_max_bytes": "64KB", "overflow": "drop_oldest" });
    change_link(&pair.us, "eu", &json!({ "buffer": buffer }))?;
    let mut watcher = connect(&pair.eu, &login(APP))?;
    watcher.subscribe("fleet/#", 0)?;
    // One route is for the watcher, and one for retained sync.
    routes_learnt(&pair.us.nodes[0], "eu", 2)?;
    let mut device = connect(&pair.us, &truck("truck-1"))?;
    device.publish_retained("fleet/status", b"online", 1)?;
    assert_eq!(watcher.payload()?, b"online");
    link_becomes(&pair.eu, "us", |it| it["retained_sync"]["state"] == "complete")?;

    // A pause ends no connection of the other region, so that has no reason of its own to compare.
    let rest = pair.us.nodes[0].rest();
    rest.post("/cluster/links/link/eu/pause", &json!({}))?.expect(200)?;
    device.publish_retained("fleet/status", b"parked", 1)?;
    for _ in 0..100 {
        device.publish("fleet/position", &[0; 2_000], 1)?;
    }
    rest.post("/cluster/links/link/eu/resume", &json!({}))?.expect(200)?;
    eventually(WAIT_TIMEOUT, || {
        let mut reader = connect(&pair.eu, &Connect::new("reader").login(APP, PASSWORD))?;
        reader.subscribe("fleet/status", 1)?;
        ensure!(reader.payload()? == b"parked", "the other region has the old status");
        Ok(())
    })
}

/// Connects as the retained sync of a link with this client ID, and subscribes to `topic`.
fn sync_reader(at: &Cluster, link_id: &str, topic: &str) -> Result<Client> {
    let mut reader =
        connect(at, &Connect::new(&format!("{link_id}:retained")).login(APP, PASSWORD))?;
    reader.subscribe(topic, 1)?;
    Ok(reader)
}

/// Waits until `topic` has this retained payload. An empty one is a deletion.
fn value_becomes(at: &Cluster, topic: &str, payload: &[u8]) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let found = sync_reader(at, "other", topic)?.payload()?;
        ensure!(found == payload, "{} has {:?}", at.name, String::from_utf8_lossy(&found));
        Ok(())
    })
}

#[test]
fn will_that_expires_during_a_cut_deletes_the_older_status_in_both_regions() -> Result<()> {
    const STATUS: &str = "fleet/status";
    let pair = Pair::start(&json!({ "clients": ["truck-"] }))?;
    pair.import_in_both(&[APP, TRUCK])?;
    connect(&pair.eu, &truck("truck-1"))?.publish_retained(STATUS, b"online", 1)?;
    value_becomes(&pair.us, STATUS, b"online")?;
    pair.cut()?;
    let mut device = truck("truck-1").will(STATUS, b"offline", 1, true);
    device.will.iter_mut().for_each(|will| will.properties.push(Property::Four(EXPIRY, 1)));
    drop(connect(&pair.us, &device)?);
    value_becomes(&pair.us, STATUS, b"")?;
    // A link is not told that its own message has expired here.
    sync_reader(&pair.us, "truck-1", STATUS)?.expect_silence()?;
    pair.heal()?;
    [&pair.eu, &pair.us].into_iter().try_for_each(|at| value_becomes(at, STATUS, b""))
}

#[test]
fn will_yields_to_a_status_that_overtakes_the_answer_of_the_new_region() -> Result<()> {
    let (pair, topic) = (Pair::start(&both_keys())?, "fleet/1/status");
    let (old, device) = (&pair.us.nodes[0], login("truck-1").will(topic, b"offline", 1, true));
    users::import(&old.rest(), &["truck-1".to_owned(), APP.to_owned()])?;
    shows(&pair.eu, &format!("{}/truck-1", users::USERS), 200, "truck-1")?;
    let mut watcher = eventually(WAIT_TIMEOUT, || connect(&pair.us, &login(APP)))?;
    watcher.subscribe(topic, 1)?;
    routes_learnt(&pair.eu.nodes[0], "us", 2)?;

    // `eu` answers that it does not know the device, and only then does the device connect there.
    old.fail_point("regions::hold_will", "return")?;
    drop(arrive(&pair, &pair.us, &device)?);
    shows(&pair.us, "/clients?like_clientid=truck-1", 200, r#""data":[]"#)?;
    pair.settle()?;
    let (mut new, _) = arrive(&pair, &pair.eu, &device)?;
    new.publish_retained(topic, b"online", 1)?;
    assert_eq!(watcher.payload()?, b"online");
    shows(&pair.us, "/mqtt/retainer/message/fleet%2F1%2Fstatus", 200, "status")?;

    old.fail_point("regions::hold_will", "off")?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(old.metric("spanmq_wills_superseded_total")? == 1.0, "the will was not dropped");
        Ok(())
    })?;
    watcher.expect_silence()
}
