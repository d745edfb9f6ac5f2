//! A cluster whose wall clock is wrong, and is then corrected (decision 68).

use anyhow::{Result, ensure};
use cluster_tests::chaos::clock;
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::links::{
    ACL, SETTLE, Setup, create_link, link_becomes, link_body, metrics_become, routes_learnt,
    running,
};
use cluster_tests::harness::tools::missing;
use cluster_tests::harness::{Cluster, Fault, FaultProxy, Node, NodeOptions, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

const HOURS_3: i64 = 3 * 3_600;
const EXPIRY: u8 = 0x02;

/// The options of a node whose clock is `ahead_s` off, and the folder through which it is set.
fn with_clock(ahead_s: i64) -> Result<Option<(NodeOptions, TempDir)>> {
    if clock::library().is_none() {
        missing("libfaketime", "apt-get install libfaketime");
        return Ok(None);
    }
    let dir = tempfile::tempdir()?;
    let (env, rules) = (clock::environment(dir.path())?, dir.path().join("acl.conf"));
    clock::set(dir.path(), ahead_s)?;
    std::fs::write(&rules, ACL)?;
    let config = Some(format!("authorization.sources = [{{type = file, path = {rules:?}}}]"));
    Ok(Some((NodeOptions { env, config, ..NodeOptions::default() }, dir)))
}

fn warns(link: &Value) -> bool {
    link["warnings"].to_string().contains("clock_skew")
}

/// A box that is `ahead_s` off buffers alarms and a retained value, and then gets the right time.
fn box_is_corrected_during_an_outage(ahead_s: i64, is_cluster_link: bool) -> Result<()> {
    let Some((options, dir)) = with_clock(ahead_s)? else { return Ok(()) };
    let (site, hub) = (Cluster::start_with("box", 1, &options)?, Setup::default().start("hub", 1)?);
    let (here, there) = (site.nodes[0].mqtt_port(), hub.nodes[0].mqtt_port());
    let line = FaultProxy::start(([127, 0, 0, 1], there).into())?;
    let mut reader = Client::simple(there, "reader")?;
    reader.publish_retained("up/state", b"old", 1)?;
    reader.subscribe("up/alarm", 1)?;
    let mut link = json!({ "name": "hub", "protocol": "mqtt", "topics": [], "send": ["up/#"] });
    if is_cluster_link {
        link = link_body("box", &hub, &[]);
        let mut back = link_body("hub", &site, &["up/#"]);
        back["retained"] = "sync".into();
        create_link(&hub, &back)?;
    }
    link["server"] = line.address().to_string().into();
    create_link(&site, &link)?;
    running(&site, "hub")?;
    if is_cluster_link {
        // One route is the reader's, and one that of retained sync.
        routes_learnt(&site.nodes[0], "hub", 2)?;
    }
    link_becomes(&site, "hub", warns)?;

    let mut sensor = Client::simple(here, "sensor")?;
    let mut alarm = |number: u8| {
        let id =
            sensor.send_publish("up/alarm", &[number], 1, false, &[Property::Four(EXPIRY, 600)])?;
        sensor.finish_publish(id, 1).map(drop)
    };
    let mut expect_alarm = |number: u8| {
        let message = reader.received()?;
        let is_fresh = matches!(message.property(EXPIRY), Some(Property::Four(_, 540..=600)));
        ensure!(
            message.payload == [number] && (is_fresh || ahead_s > 0 && number == 0),
            "{message:?}"
        );
        reader.ack(4, message.id)
    };
    alarm(0)?;
    expect_alarm(0)?;
    metrics_become(&site.nodes[0], "hub", |it| it["forwarding"]["success"] == 1)?;
    line.set(Fault::reset());
    link_becomes(&site, "hub", |link| link["status"] != "running")?;
    (1..20).try_for_each(&mut alarm)?;
    Client::simple(here, "valve")?.publish_retained("up/state", b"new", 1)?;
    clock::set(dir.path(), 0)?;
    // The node reads its clock's file once a second, and the expiry clock follows within another.
    std::thread::sleep(std::time::Duration::from_secs(4));
    alarm(20)?;
    line.heal();
    (1..=20).try_for_each(&mut expect_alarm)?;
    link_becomes(&site, "hub", |link| link["status"] == "running" && !warns(link))?;
    eventually(SETTLE, || {
        let mut late = Client::simple(there, "late")?;
        late.subscribe("up/state", 0)?;
        ensure!(late.payload()? == b"new", "the hub keeps the older value");
        Ok(())
    })
}

#[test]
fn messages_for_an_mqtt_link_keep_their_lifetime_when_a_late_clock_is_corrected() -> Result<()> {
    box_is_corrected_during_an_outage(-HOURS_3, false)
}

#[test]
fn messages_for_a_cluster_link_keep_their_lifetime_when_a_late_clock_is_corrected() -> Result<()> {
    box_is_corrected_during_an_outage(-40 * 86_400, true)
}

#[test]
fn messages_for_a_cluster_link_keep_their_lifetime_when_an_early_clock_is_corrected() -> Result<()>
{
    box_is_corrected_during_an_outage(HOURS_3, true)
}

#[test]
fn messages_keep_their_lifetime_when_the_receiver_jumps_ahead_of_a_connected_link() -> Result<()> {
    let Some((options, dir)) = with_clock(0)? else { return Ok(()) };
    let (site, hub) = (Setup::default().start("box", 1)?, Cluster::start_with("hub", 1, &options)?);
    let mut reader = Client::simple(hub.nodes[0].mqtt_port(), "reader")?;
    reader.subscribe("up/#", 0)?;
    create_link(&hub, &link_body("hub", &site, &["up/#"]))?;
    create_link(&site, &link_body("box", &hub, &[]))?;
    running(&site, "hub")?;
    routes_learnt(&site.nodes[0], "hub", 1)?;
    let mut sensor = Client::simple(site.nodes[0].mqtt_port(), "sensor")?;
    for ahead_s in [HOURS_3, 0] {
        clock::set(dir.path(), ahead_s)?;
        // The node reads its clock's file once a second, and the expiry clock follows within another.
        std::thread::sleep(std::time::Duration::from_secs(4));
        for retain in [false, true] {
            sensor.send_publish("up/alarm", b"x", 0, retain, &[Property::Four(EXPIRY, 600)])?;
            let message = reader.received()?;
            let is_fresh = matches!(message.property(EXPIRY), Some(Property::Four(_, 540..=600)));
            ensure!(is_fresh, "{ahead_s} s ahead: {message:?}");
        }
    }
    Ok(())
}

#[test]
fn member_with_a_wrong_clock_raises_an_alarm_until_it_is_corrected() -> Result<()> {
    let Some((options, dir)) = with_clock(-HOURS_3)? else { return Ok(()) };
    let mut cluster = Cluster::start("skewed", 1)?;
    cluster.add(&options)?;
    let has_alarm = |node: &Node, expected: bool| {
        eventually(SETTLE, || {
            let active = node.rest().get("/alarms?activated=true")?.expect(200)?.to_string();
            ensure!(active.contains("clock_skew") == expected, "{active}");
            Ok(())
        })
    };
    has_alarm(&cluster.nodes[0], true)?;
    clock::set(dir.path(), 0)?;
    has_alarm(&cluster.nodes[0], false)
}

#[test]
fn member_that_boots_behind_serves_no_home_before_it_has_the_clusters_time() -> Result<()> {
    let Some((mut options, _dir)) = with_clock(-HOURS_3)? else { return Ok(()) };
    options.env.push(("FAILPOINTS".into(), "raft::lease_request=50*return".into()));
    let mut cluster = Cluster::start("booting", 1)?;
    cluster.add(&options)?;
    eventually(SETTLE, || {
        let log = cluster.nodes[1].log();
        let steps = ["the clock has jumped forwards", "this node serves a home"];
        let [jumped, served] = steps.map(|step| log.find(step));
        ensure!(jumped.is_some() && jumped < served, "{log}");
        Ok(())
    })
}

#[test]
fn members_that_join_after_a_step_keep_the_deadlines_from_before_it() -> Result<()> {
    let Some((options, dir)) = with_clock(-HOURS_3)? else { return Ok(()) };
    let mut cluster = Cluster::start_with("grown", 1, &options)?;
    let (mut sensor, _) = Client::connect(cluster.nodes[0].mqtt_port(), &Connect::new("sensor"))?;
    let id = sensor.send_publish("state", b"on", 1, true, &[Property::Four(EXPIRY, 600)])?;
    sensor.finish_publish(id, 1)?;
    clock::set(dir.path(), 0)?;
    eventually(SETTLE, || {
        ensure!(cluster.nodes[0].log().contains("the clock has jumped forwards"));
        Ok(())
    })?;
    cluster.add(&NodeOptions::default())?;
    let mut reader = Client::simple(cluster.nodes[1].mqtt_port(), "reader")?;
    reader.subscribe("state", 0)?;
    let message = reader.received()?;
    ensure!(matches!(message.property(EXPIRY), Some(Property::Four(_, 480..=600))), "{message:?}");
    Ok(())
}

#[test]
fn reboot_just_after_a_step_expires_no_queued_message() -> Result<()> {
    let Some((options, dir)) = with_clock(0)? else { return Ok(()) };
    let mut cluster = Cluster::start_with("rebooted", 1, &options)?;
    let (node, keeper) = (&mut cluster.nodes[0], Connect::new("keeper").persistent());
    let (mut client, _) = Client::connect(node.mqtt_port(), &keeper)?;
    client.subscribe("alarm", 1)?;
    client.disconnect()?;
    let mut sensor = Client::simple(node.mqtt_port(), "sensor")?;
    let id = sensor.send_publish("alarm", b"on", 1, false, &[Property::Four(EXPIRY, 600)])?;
    sensor.finish_publish(id, 1)?;
    clock::set(dir.path(), 900)?;
    eventually(SETTLE, || {
        ensure!(node.log().contains("the clock has jumped forwards"));
        Ok(())
    })?;
    // That is much less than the period of the regular checkpoint.
    std::thread::sleep(std::time::Duration::from_secs(2));
    node.kill();
    // The checkpoint names the boot in which it was written.
    let file = node.data_dir().join("clock");
    std::fs::write(&file, std::fs::read_to_string(&file)?.replacen("1 ", "1 earlier-", 1))?;
    node.start()?;
    ensure!(Client::connect(node.mqtt_port(), &keeper)?.0.payload()? == b"on");
    Ok(())
}
