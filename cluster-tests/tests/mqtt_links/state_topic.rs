//! `mqtt.state_topic`: the remote retains whether the link is connected.

use cluster_tests::harness::links::change_link;
use cluster_tests::harness::{Fault, on_node};

use crate::brokers::{Foreign, Remote};
use crate::retained::wait_for_retained;
use crate::*;

#[test]
fn remote_retains_the_state_through_a_cut_a_kill_and_disabling() -> Result<()> {
    let (hub, broker) = (single(HUB)?, Foreign::mosquitto("", &[])?);
    let others = broker.iter().flat_map(|it| [(it.port(), "5.0"), (it.port(), "3.1.1")]);
    for (remote, version) in others.chain([(port(&hub), "5.0")]) {
        let (line, mqtt) = (proxy(remote)?, json!({ "version": version, "state_topic": "state" }));
        let mut site = site(line.address().port(), json!({ "remote_prefix": "p/", "mqtt": mqtt }))?;
        let state_is = |state: u8| wait_for_retained(remote, &[&format!("p/state={state}")]);
        state_is(1)?;
        // The connection of a test has no will.
        on_node(&site.nodes[0], &["link", "test", HUB], 0)?;
        state_is(1)?;
        line.set(Fault::reset());
        state_is(0)?;
        line.heal();
        state_is(1)?;
        site.nodes[0].kill();
        state_is(0)?;
        site.nodes[0].start()?;
        state_is(1)?;
        change_link(&site, HUB, &json!({ "enable": false }))?;
        state_is(0)?;
    }
    Ok(())
}

#[test]
fn link_whose_state_is_denied_warns_and_forwards_messages() -> Result<()> {
    let rules = r#"{deny, all, publish, ["state"]}. {allow, all}."#;
    let setup = Setup::default().file("acl.conf", rules).config("authorization.denied_will = drop");
    let hub = setup.start(HUB, 1)?;
    let site = site(port(&hub), json!({ "mqtt": { "state_topic": "state" } }))?;
    let warnings = warns(&site, "state_topic_refused")?["warnings"].to_string();
    assert!(warnings.contains("state: 0x87"), "{warnings}");
    let mut there = listener(port(&hub), "up/#")?;
    publish(port(&site), "up/a", "1")?;
    expect_messages(&mut there, &["up/a=1"])
}

#[test]
fn own_will_is_not_sent_back_if_the_state_topic_is_synced_both_ways() -> Result<()> {
    let hub = single(HUB)?;
    let (line, mut there) = (proxy(port(&hub))?, listener(port(&hub), "#")?);
    let settings = json!({
        "topics": ["#"], "send": ["#"], "retained": "sync", "mqtt": { "state_topic": "state" }
    });
    let site = site(line.address().port(), settings)?;
    expect_messages(&mut there, &["state=1"])?;
    line.set(Fault::reset());
    is_down(&site, HUB)?;
    publish(port(&site), "data", "backlog")?;
    line.heal();
    expect_messages(&mut there, &["state=0", "state=1", "data=backlog"])?;
    [&site, &hub].into_iter().try_for_each(|side| wait_for_retained(port(side), &["state=1"]))
}

#[test]
fn state_ends_as_connected_after_a_flapping_line_and_a_quick_restart() -> Result<()> {
    let (hub, broker) = (single(HUB)?, Foreign::mosquitto("", &[])?);
    for remote in broker.iter().map(Remote::port).chain([port(&hub)]) {
        let line = proxy(remote)?;
        let mut site = site(line.address().port(), json!({ "mqtt": { "state_topic": "state" } }))?;
        let mut there = listener(remote, "state")?;
        for _ in 0..3 {
            while next(&mut there)?.payload != b"1" {}
            line.set(Fault::reset());
            while next(&mut there)?.payload != b"0" {}
            line.heal();
        }
        running(&site, HUB)?;
        // The remote still has the old connection when the new one arrives.
        line.set(Fault::partition());
        site.nodes[0].kill();
        site.nodes[0].start()?;
        line.heal();
        running(&site, HUB)?;
        wait_for_retained(remote, &["state=1"])?;
        assert_eq!(there.payloads_until_silence()?.pop().as_deref(), Some(&b"1"[..]));
    }
    Ok(())
}
