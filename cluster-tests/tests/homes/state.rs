//! Session state other than the queue. Other brokers have lost each of these parts in a failover or
//! restart.

use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually, on_node};

use crate::{
    PUBCOMP, PUBREC, PUBREL, collect, destroy, is_elsewhere, offline_session, publish,
    wait_for_home, with,
};

const PUBACK: u8 = 4;
const MESSAGE_EXPIRY: u8 = 0x02;
const SUBSCRIPTION_ID: u8 = 0x0b;
const SESSION_EXPIRY: u8 = 0x11;
const WILL_DELAY: u8 = 0x18;
const RECEIVE_MAXIMUM: u8 = 0x21;
const NO_LOCAL: u8 = 4;

/// A check that runs after the home has moved, against a surviving node.
type Check = anyhow::Result<Box<dyn FnOnce(&Node) -> anyhow::Result<()>>>;

fn connect(node: &Node, name: &str) -> anyhow::Result<Client> {
    let connect = Connect::new(name).persistent().property(Property::Two(RECEIVE_MAXIMUM, 2));
    Ok(eventually(WAIT_TIMEOUT, || Client::connect(node.mqtt_port(), &connect))?.0)
}

fn inflight_messages_are_resent_with_their_ids(primary: &Node, other: &Node) -> Check {
    let mut before = connect(primary, "window")?;
    before.subscribe("window", 2)?;
    publish(other, "window", 0..5)?;
    let sent = [before.received()?, before.received()?];
    Ok(Box::new(move |node| {
        drop(before);
        let mut client = connect(node, "window")?;
        for first in sent {
            let again = client.received()?;
            assert_eq!((again.id, again.dup, again.payload), (first.id, true, first.payload));
        }
        collect(node, "window", 0..5)
    }))
}

fn puback_does_not_cover_earlier_messages(primary: &Node, other: &Node) -> Check {
    let mut client = connect(primary, "gap")?;
    client.subscribe("gap", 1)?;
    publish(other, "gap", 0..2)?;
    let [_, second] = [client.received()?, client.received()?];
    client.ack(PUBACK, second.id)?;
    // Subscribe as a barrier: the SUBACK comes only after all earlier journal writes, including the
    // record of the PUBACK above, are replicated.
    client.subscribe("gap/written", 0)?;
    Ok(Box::new(|node| collect(node, "gap", 0..1)))
}

fn pubrel_is_resent_without_its_publish(primary: &Node, other: &Node) -> Check {
    let mut client = connect(primary, "release")?;
    client.subscribe("release", 2)?;
    publish(other, "release", 0..1)?;
    let id = client.received()?.id;
    client.ack(PUBREC, id)?;
    client.ack_code(PUBREL, id)?;
    Ok(Box::new(move |node| {
        let mut client = connect(node, "release")?;
        client.ack_code(PUBREL, id)?;
        client.ack(PUBCOMP, id)?;
        client.expect_silence()
    }))
}

fn resent_qos_2_publish_is_deduplicated(primary: &Node, other: &Node) -> Check {
    offline_session(other, "once")?;
    let mut client = connect(primary, "repeater")?;
    let id = client.send_publish("once", &[0], 2, false, &[])?;
    client.ack_code(PUBREC, id)?;
    Ok(Box::new(move |node| {
        let mut client = connect(node, "repeater")?;
        assert_eq!(client.send_publish("once", &[0], 2, false, &[])?, id);
        client.finish_publish(id, 2)?;
        collect(node, "once", 0..1)
    }))
}

fn offline_subscription_keeps_its_options(primary: &Node, _: &Node) -> Check {
    let id = Property::Variable(SUBSCRIPTION_ID, 77);
    connect(primary, "options")?
        .subscribe_with(&[("options", 1 | NO_LOCAL)], std::slice::from_ref(&id))?;
    Ok(Box::new(move |node| {
        publish(node, "options", 0..1)?;
        let mut client = connect(node, "options")?;
        let got = client.received()?;
        assert_eq!((got.qos, got.property(SUBSCRIPTION_ID)), (1, Some(&id)));
        client.publish("options", b"its own", 1)?;
        client.expect_silence()
    }))
}

fn expired_message_does_not_block_the_next(primary: &Node, other: &Node) -> Check {
    offline_session(primary, "expiry")?;
    let mut publisher = Client::simple(other.mqtt_port(), "")?;
    let id =
        publisher.send_publish("expiry", b"old", 1, false, &[Property::Four(MESSAGE_EXPIRY, 1)])?;
    publisher.finish_publish(id, 1)?;
    publish(other, "expiry", 0..1)?;
    std::thread::sleep(Duration::from_secs(2));
    Ok(Box::new(|node| collect(node, "expiry", 0..1)))
}

fn a_queue_that_was_cleared_stays_empty(primary: &Node, other: &Node) -> Check {
    offline_session(primary, "cleared")?;
    publish(other, "cleared", 0..3)?;
    Client::simple(primary.mqtt_port(), "cleared")?.disconnect()?;
    offline_session(primary, "cleared")?;
    Ok(Box::new(|node| collect(node, "cleared", 0..0)))
}

fn redistributed_group_message_is_not_resent(primary: &Node, other: &Node) -> Check {
    let (mut first, mut second) = (connect(primary, "member")?, connect(other, "colleague")?);
    first.subscribe("$share/g/jobs", 1)?;
    publish(other, "jobs", 0..1)?;
    first.received()?;
    second.subscribe("$share/g/jobs", 1)?;
    drop(first);
    assert_eq!(second.payload()?, [0]);
    Ok(Box::new(move |node| {
        publish(node, "jobs", 1..7)?;
        let mut got = second.payloads_until_silence()?;
        let mut first = connect(node, "member")?;
        while got.len() < 6 {
            got.push(first.payload()?);
        }
        got.sort();
        assert_eq!(got.concat(), [1, 2, 3, 4, 5, 6]);
        first.expect_silence()
    }))
}

fn a_session_still_expires(primary: &Node, _: &Node) -> Check {
    let connect = Connect::new("brief").property(Property::Four(SESSION_EXPIRY, 4));
    Client::connect(primary.mqtt_port(), &connect)?.0.subscribe("brief", 1)?;
    Ok(Box::new(|node| {
        eventually(WAIT_TIMEOUT, || node.rest().get("/clients/brief")?.expect(404).map(drop))
    }))
}

fn delayed_will_is_published_once(primary: &Node, other: &Node) -> Check {
    let mut watcher = connect(other, "heir")?;
    watcher.subscribe("will", 1)?;
    let mut connect = Connect::new("testator").persistent().will("will", b"gone", 1, false);
    connect.will.as_mut().context("no will")?.properties.push(Property::Four(WILL_DELAY, 3));
    let connected = Client::connect(primary.mqtt_port(), &connect)?;
    Ok(Box::new(move |_| {
        drop(connected);
        ensure!(watcher.payload()? == b"gone");
        watcher.expect_silence()
    }))
}

pub(crate) fn drain(node: &mut Node) -> anyhow::Result<()> {
    on_node(node, &["cluster", "drain", "--timeout", "120s"], 0).map(drop)
}

fn survives(config: &str, moved_by: fn(&mut Node) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let options = with(&format!("cluster.lost_after = 5s\n{config}"));
    let mut cluster = Cluster::start_with("state", 3, &options)?;
    let cases = [
        redistributed_group_message_is_not_resent,
        inflight_messages_are_resent_with_their_ids,
        puback_does_not_cover_earlier_messages,
        pubrel_is_resent_without_its_publish,
        resent_qos_2_publish_is_deduplicated,
        offline_subscription_keeps_its_options,
        expired_message_does_not_block_the_next,
        a_queue_that_was_cleared_stays_empty,
        a_session_still_expires,
        delayed_will_is_published_once,
    ];
    let checks = cases.map(|case| case(&cluster.nodes[0], &cluster.nodes[1]));
    moved_by(&mut cluster.nodes[0])?;
    wait_for_home(&cluster.nodes[1], "n1", is_elsewhere)?;
    checks.into_iter().enumerate().try_for_each(|(number, check)| {
        check.and_then(|check| check(&cluster.nodes[2])).with_context(|| format!("case {number}"))
    })
}

#[test]
fn all_session_state_survives_the_loss_of_its_node() -> anyhow::Result<()> {
    survives("", destroy)
}

#[test]
fn all_session_state_survives_a_drain() -> anyhow::Result<()> {
    survives("", drain)
}

#[test]
fn all_session_state_survives_a_drain_without_a_journal() -> anyhow::Result<()> {
    survives("durability = memory", drain)
}
