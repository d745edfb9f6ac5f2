//! A remote without the same `region` settings gets a plain link, and a link without them costs nothing.

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::Client;
use cluster_tests::harness::links::{Setup, change_link, create_link, link_becomes};
use cluster_tests::harness::users;
use cluster_tests::harness::{Cluster, WAIT_TIMEOUT, eventually};
use cluster_tests::simulator::{Profile, Upstream};
use serde_json::{Value, json};
use spanmq_link_protocol::ids::is_region;

use super::pair::{APP, Pair, half, setup};
use super::{
    BAD_LOGIN, SESSION_TAKEN_OVER, both_keys, connack, connack_becomes, connect, has_warning,
    login, shows, warns,
};

/// Checks that the pair behaves as without `region`: no login is copied, a client ID can be connected
/// to both clusters, and messages and wills cross.
fn is_plain(pair: &Pair) -> Result<()> {
    pair.import_in_both(&[APP, "truck-1"])?;
    users::import(&pair.us.nodes[0].rest(), &["local"])?;
    let device = login("truck-1").will("fleet/1/status", b"offline", 1, true);
    let (mut first, mut second) = (connect(&pair.us, &device)?, connect(&pair.eu, &device)?);
    pair.messages_cross()?;
    first.expect_idle()?;
    let mut watcher = connect(&pair.eu, &login(APP))?;
    watcher.subscribe("fleet/1/status", 1)?;
    drop(first);
    assert_eq!(watcher.payload()?, b"offline");
    assert_eq!(connack(&pair.eu, &login("local"))?, BAD_LOGIN);
    second.expect_idle()
}

/// Checks that logins are copied, and that a client has one connection.
fn has_regions(pair: &Pair) -> Result<()> {
    pair.settle()?;
    connack_becomes(&pair.eu, &login("local"), 0)?;
    let mut old = connect(&pair.us, &login("truck-1"))?;
    pair.settle()?;
    let _new = connect(&pair.eu, &login("truck-1"))?;
    assert_eq!(old.read_until_closed()?, Some(SESSION_TAKEN_OVER));
    Ok(())
}

/// The number of connections to `cluster` that carry the notes of regions.
fn note_connections(cluster: &Cluster) -> Result<usize> {
    let page = cluster.nodes[0].rest().get("/clients?conn_state=connected")?.expect(200)?;
    let clients = page["data"].as_array().context("no list")?;
    Ok(clients.iter().filter(|it| it["clientid"].as_str().is_some_and(is_region)).count())
}

fn note_connections_become(pair: &Pair, wanted: [usize; 2]) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let counts = [note_connections(&pair.us)?, note_connections(&pair.eu)?];
        ensure!(counts == wanted, "us and eu have {counts:?} connections for notes");
        Ok(())
    })
}

#[test]
fn only_a_link_with_region_settings_opens_further_connections() -> Result<()> {
    let setup = setup()?;
    let pair = Pair::link(setup.start("us", 1)?, setup.start("eu", 1)?, [&Value::Null; 2])?;
    is_plain(&pair)?;
    for (at, link) in pair.halves() {
        assert_eq!(note_connections(at)?, 0);
        assert!(link_becomes(at, link, |_| true)?["region_status"].is_null());
    }
    for (region, connections) in [(both_keys(), [1, 2]), (json!({}), [0, 0])] {
        for (at, link) in pair.halves() {
            change_link(at, link, &json!({ "region": region }))?;
        }
        note_connections_become(&pair, connections)?;
    }
    Ok(())
}

#[test]
fn double_connection_from_before_the_settings_ends_without_a_false_will() -> Result<()> {
    let setup = setup()?;
    let pair = Pair::link(setup.start("us", 1)?, setup.start("eu", 1)?, [&Value::Null; 2])?;
    pair.import_in_both(&[APP, "truck-1", "watcher"])?;
    let device = login("truck-1").will("fleet/1/status", b"offline", 1, true);
    let mut both = [connect(&pair.us, &device)?, connect(&pair.eu, &device)?];
    let mut watcher = connect(&pair.eu, &login("watcher"))?;
    watcher.subscribe("fleet/1/status", 1)?;
    for (at, link) in pair.halves() {
        let change = json!({ "region": { "clients": ["truck-"] } });
        change_link(at, link, &change)?;
    }
    let is_closed = |it: &mut Client| it.expect_idle().is_err();
    eventually(WAIT_TIMEOUT, || both.iter_mut().any(is_closed).then_some(()).context("both open"))?;
    pair.messages_cross()?;
    watcher.expect_idle()
}

#[test]
fn misspelt_source_of_logins_raises_the_alarm() -> Result<()> {
    let (setup, region) = (setup()?, json!({ "logins_from": "su" }));
    let pair = Pair::link(setup.start("us", 1)?, setup.start("eu", 1)?, [&region; 2])?;
    warns(&pair.eu, "us", "logins_stale")?;
    shows(&pair.eu, "/alarms", 200, "logins_from is su, which is neither this cluster nor a link")?;
    eventually(WAIT_TIMEOUT, || {
        let is_logged = pair.eu.nodes[0].log().contains("cluster_link_logins_stale:us");
        is_logged.then_some(()).context("the alarm is not logged")
    })
}

#[test]
fn disabled_link_that_has_copied_no_logins_raises_the_alarm() -> Result<()> {
    let (eu, mut link) = (setup()?.start("eu", 1)?, half("eu", "us", "127.0.0.1:1", &both_keys()));
    link["enable"] = false.into();
    create_link(&eu, &link)?;
    shows(&eu, "/alarms", 200, "cluster_link_logins_stale:us")
}

#[test]
fn mismatched_halves_are_a_plain_link_with_a_warning_until_they_agree() -> Result<()> {
    let (setup, other) = (setup()?, json!({ "clients": ["van-"], "logins_from": "eu" }));
    let pair = Pair::link(setup.start("us", 1)?, setup.start("eu", 1)?, [&both_keys(), &other])?;
    for (at, link) in pair.halves() {
        assert_eq!(warns(at, link, "region_mismatch")?["region_status"]["state"], "mismatch");
    }
    is_plain(&pair)?;
    change_link(&pair.eu, "us", &json!({ "region": {} }))?;
    link_becomes(&pair.us, "eu", |it| it["warnings"].to_string().contains("no region settings"))?;
    pair.messages_cross()?;

    // A prefix that both halves have works, although one of them has another.
    let mut old = connect(&pair.us, &login("truck-1"))?;
    change_link(&pair.eu, "us", &json!({ "region": { "clients": ["truck-", "van-"] } }))?;
    let new = connect(&pair.eu, &login("truck-1"))?;
    assert_eq!(old.read_until_closed()?, Some(SESSION_TAKEN_OVER));
    drop(new);

    change_link(&pair.eu, "us", &json!({ "region": both_keys() }))?;
    has_regions(&pair)?;
    link_becomes(&pair.us, "eu", |link| !has_warning(link, "region_mismatch")).map(drop)
}

#[test]
fn emqx_gets_a_plain_link_with_a_warning_and_no_notes() -> Result<()> {
    let us = Setup::default().start("us", 1)?;
    let port = us.nodes[0].mqtt_port();
    let mut truck = Client::simple(port, "truck-1")?;
    for profile in [Profile::P1, Profile::P6] {
        let (name, filter) = (profile.name(), format!("fleet/{}", profile.name()));
        let remote = Upstream::start(name, profile)?;
        let mut link = half("us", name, &remote.address().to_string(), &both_keys());
        link["retained"] = "off".into();
        create_link(&us, &link)?;
        assert_eq!(
            warns(&us, name, "region_unsupported")?["region_status"]["state"],
            "unsupported"
        );

        let mut watcher = Client::simple(port, "watcher")?;
        watcher.subscribe("wills", 1)?;
        drop(connect(&us, &login("truck-2").will("wills", b"offline", 1, false))?);
        assert_eq!(watcher.payload()?, b"offline");
        let is_idle = |it: &Value| it["pending"] == 0 && it["lag_ms"] == 0;
        link_becomes(&us, name, |it| is_idle(&it["region_status"]))?;
        truck.subscribe(&filter, 1)?;
        eventually(WAIT_TIMEOUT, || {
            let seen = remote.seen();
            ensure!(seen.routes.iter().any(|route| route.0 == filter), "{seen:?}");
            Ok(())
        })?;
        assert_eq!(remote.seen().errors, [""; 0], "{name}");
        us.nodes[0].rest().delete(&format!("/cluster/links/link/{name}"))?.expect(204)?;
    }
    Ok(())
}
