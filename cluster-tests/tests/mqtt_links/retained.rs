//! Syncing retained messages (`retained = sync`) over cluster links and MQTT links.

use std::time::Duration;

use cluster_tests::client::Packet;
use cluster_tests::harness::Fault;
use cluster_tests::harness::links::metrics_become;

use crate::brokers::{Foreign, Remote};
use crate::*;

/// Publishes each `topic=payload` as a retained message, with distinct millisecond timestamps.
pub(crate) fn retain(port: u16, values: &[&str]) -> Result<()> {
    let mut client = client(port)?;
    for (topic, payload) in values.iter().filter_map(|value| value.split_once('=')) {
        ensure!(client.publish_retained(topic, payload.as_bytes(), 1)? < 0x80);
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// Waits until a new subscriber gets exactly these retained messages.
pub(crate) fn wait_for_retained(port: u16, expected: &[&str]) -> Result<()> {
    eventually(SETTLE, || {
        let (mut client, mut found) = (client(port)?, Vec::new());
        client.subscribe("#", 0)?;
        while let Ok(Some(Packet::Publish { retain, topic, payload, .. })) =
            client.receive(Duration::from_millis(200))
        {
            found.extend(retain.then(|| format!("{topic}={}", String::from_utf8_lossy(&payload))));
        }
        found.sort();
        ensure!(found == expected, "expected {expected:?}, found {found:?}");
        Ok(())
    })
}

/// Waits until the cluster has `count` retained messages. Uses REST, so it adds no subscription.
pub(crate) fn wait_for_retained_count(cluster: &Cluster, count: usize) -> Result<()> {
    eventually(SETTLE, || {
        let found = cluster.nodes[0].rest().get("/retainer/messages?limit=10000")?.expect(200)?;
        let found = found["data"].as_array().map_or(0, Vec::len);
        ensure!(found == count, "{found} of {count}");
        Ok(())
    })
}

#[test]
fn mosquitto_retained_values_and_deletions_sync_under_the_local_prefix() -> Result<()> {
    for version in ["5.0", "3.1.1"] {
        let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
        retain(broker.port, &["down/a=1", "down/b=1", "other=1"])?;
        let line = proxy(broker.port)?;
        // Use a session expiry of 0, so that the remote queues nothing during an outage and only
        // retained sync can find the changes.
        let mqtt = json!({ "version": version, "session_expiry": "0s" });
        let site = site(
            line.address().port(),
            json!({ "retained": "sync", "local_prefix": "m/", "mqtt": mqtt }),
        )?;
        wait_for_retained_count(&site, 2)?;
        retain(broker.port, &["down/c=1"])?;
        wait_for_retained_count(&site, 3)?;
        line.set(Fault::reset());
        is_down(&site, HUB)?;
        retain(broker.port, &["down/a=", "down/b=2"])?;
        line.heal();
        wait_for_retained(port(&site), &["m/down/b=2", "m/down/c=1"])?;
    }
    Ok(())
}

#[test]
fn retained_sync_fetches_more_values_than_the_remote_queue_holds() -> Result<()> {
    let (hub, broker) = (single(HUB)?, Foreign::mosquitto("", &[])?);
    for remote in broker.iter().map(Remote::port).chain([port(&hub)]) {
        let mut writer = client(remote)?;
        for n in 0..2_500 {
            writer.publish_retained(&format!("down/{n}"), &[b'x'; 200], u8::from(n % 100 == 99))?;
        }
        wait_for_retained_count(&site(remote, json!({ "retained": "sync" }))?, 2_500)?;
    }
    Ok(())
}

/// Both sides write and delete the same topics during a network cut; the later write must win.
fn the_later_write_wins(a: &Cluster, b: &Cluster, lines: &[FaultProxy]) -> Result<()> {
    retain(port(a), &["s/3=old", "s/4=old", "s/5=old", "s/6=old"])?;
    wait_for_retained_count(b, 4)?;
    lines.iter().for_each(|line| line.set(Fault::reset()));
    is_down(a, &b.name)?;
    retain(port(a), &["s/1=early", "s/3=early", "s/5="])?;
    retain(port(b), &["s/1=late", "s/3=", "s/5=late", "s/2=early", "s/4=early", "s/6="])?;
    retain(port(a), &["s/2=late", "s/4=", "s/6=late"])?;
    lines.iter().for_each(FaultProxy::heal);
    [a, b, a].into_iter().try_for_each(|side| {
        wait_for_retained(port(side), &["s/1=late", "s/2=late", "s/5=late", "s/6=late"])
    })
}

#[test]
fn later_retained_write_wins_on_both_sides_of_an_mqtt_link() -> Result<()> {
    let hub = single(HUB)?;
    let line = proxy(port(&hub))?;
    let site = site(
        line.address().port(),
        json!({ "retained": "sync", "topics": ["s/#"], "send": ["s/#"] }),
    )?;
    the_later_write_wins(&site, &hub, &[line])
}

#[test]
fn later_retained_write_wins_on_both_sides_of_a_cluster_link() -> Result<()> {
    later_write_wins_over_a_cluster_link(&single("a")?, &single("b")?)
}

#[test]
fn later_retained_write_wins_on_both_sides_of_a_link_to_the_release() -> Result<()> {
    let Some(release) = release(&Setup::default(), "b")? else { return Ok(()) };
    later_write_wins_over_a_cluster_link(&single("a")?, &release)
}

fn later_write_wins_over_a_cluster_link(a: &Cluster, b: &Cluster) -> Result<()> {
    retain(port(a), &["s/3=from before the link"])?;
    let lines = [proxy(port(b))?, proxy(port(a))?];
    for (local, remote, line) in [(a, b, &lines[0]), (b, a, &lines[1])] {
        transit::half(
            local,
            remote,
            json!({ "retained": "sync", "topics": ["s/#"], "server": line.address() }),
        )?;
    }
    running(a, "b")?;
    wait_for_retained_count(b, 1)?;
    the_later_write_wins(a, b, &lines)
}

#[test]
fn retained_sync_restores_local_values_that_mosquitto_lost_or_overwrote() -> Result<()> {
    let Some(mut broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let (site, line) = (single("site")?, proxy(broker.port)?);
    retain(port(&site), &["ours=1"])?;
    link(
        &site,
        line.address().port(),
        json!({ "retained": "sync", "topics": ["#"], "send": ["#"] }),
    )?;
    wait_for_retained(broker.port, &["ours=1"])?;
    broker.stop()?;
    broker.start()?;
    wait_for_retained(broker.port, &["ours=1"])?;
    line.set(Fault::reset());
    is_down(&site, HUB)?;
    retain(port(&site), &["both=site"])?;
    retain(broker.port, &["both=broker"])?;
    line.heal();
    [broker.port, port(&site)]
        .into_iter()
        .try_for_each(|side| wait_for_retained(side, &["both=site", "ours=1"]))
}

#[test]
fn without_sync_inbound_retained_values_are_neither_stored_nor_replayed() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let line = proxy(broker.port)?;
    retain(broker.port, &["down/old=0"])?;
    let site = site(line.address().port(), json!({}))?;
    let (mut here, mut there) = (listener(port(&site), "down/#")?, listener(broker.port, "up/#")?);
    subscribed(&site, 1)?;
    for round in 1..=2 {
        let [down, up] = ["down", "up"].map(|way| format!("{way}/x={round}"));
        line.set(Fault::reset());
        is_down(&site, HUB)?;
        line.heal();
        running(&site, HUB)?;
        retain(broker.port, &[&down])?;
        expect_messages(&mut here, &[&down])?;
        metrics_become(&site.nodes[0], HUB, |it| it["inbound"]["delivered"] == round)?;
        retain(port(&site), &[&up])?;
        expect_messages(&mut there, &[&up])?;
        metrics_become(&site.nodes[0], HUB, |it| it["forwarding"]["success"] == round)?;
    }
    wait_for_retained(port(&site), &["up/x=2"])
}

#[test]
fn resync_does_not_resend_a_value_that_the_remote_cannot_retain() -> Result<()> {
    for (config, flag) in [("retain_available false", true), ("", false)] {
        let Some(broker) = Foreign::mosquitto(config, &[])? else { return Ok(()) };
        let site = Setup::default().config("links.resync_interval = 1s").start("site", 1)?;
        let mut there = listener(broker.port, "s/#")?;
        let mqtt = json!({ "retain": flag });
        link(
            &site,
            broker.port,
            json!({ "retained": "sync", "topics": ["s/#"], "send": ["s/#"], "mqtt": mqtt }),
        )?;
        retain(port(&site), &["s/1=once"])?;
        expect_messages(&mut there, &["s/1=once"])?;
        let readers = || broker.log().matches("site:retained disconnected").count();
        let before = readers();
        eventually(SETTLE, || {
            ensure!(readers() >= before + 2, "{}", broker.log());
            Ok(())
        })?;
        publish(port(&site), "s/2", "last")?;
        expect_messages(&mut there, &["s/2=last"])?;
    }
    Ok(())
}

#[test]
fn retained_sync_denied_by_acl_warns_but_newly_retained_messages_still_arrive() -> Result<()> {
    let rules = r#"{deny, {clientid, "site:retained"}, subscribe, ["down/#"]}. {allow, all}."#;
    let hub = Setup::default().file("acl.conf", rules).start(HUB, 1)?;
    let site = site(port(&hub), json!({ "retained": "sync" }))?;
    let warnings = warns(&site, "retained_sync_failed")?["warnings"].to_string();
    assert!(
        warnings.contains("the subscription to down/#") && warnings.contains("site:retained"),
        "{warnings}"
    );
    retain(port(&hub), &["down/a=1"])?;
    wait_for_retained_count(&site, 1)
}

#[test]
fn link_without_sync_warns_of_retained_values_that_it_has_not_sent() -> Result<()> {
    let (hub, site) = (single(HUB)?, single("site")?);
    retain(port(&site), &["up/earlier=1", "other=1"])?;
    link(&site, port(&hub), json!({}))?;
    retain(port(&site), &["up/later=1"])?;
    let link = warns(&site, "retained_not_synced")?;
    let warnings = link["warnings"].to_string();
    assert!(warnings.contains("up/#") && warnings.contains("retained = sync"), "{warnings}");
    assert_eq!(link["status"], "running");
    wait_for_retained(port(&hub), &["up/later=1"])?;
    retain(port(&site), &["up/earlier="])?;
    let is_clear = |link: &Value| !link["warnings"].to_string().contains("retained");
    eventually(10 * SETTLE, || link_becomes(&site, HUB, is_clear)).map(drop)
}
