//! The session state that is not journaled survives a planned move or stop.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::links::Setup;
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};
use serde_json::Value;

use crate::state::drain;
use crate::{collect, is_elsewhere, offline_session, wait_for_home, with};

const PUBACK: u8 = 4;
const CONTENT_TYPE: u8 = 0x03;
const SUBSCRIPTION_ID: u8 = 0x0b;
const RECEIVE_MAXIMUM: u8 = 0x21;
const RETAIN_AS_PUBLISHED: u8 = 8;
/// More than one page of retained messages, and many times what a queue holds.
const VALUES: usize = 400;

const CONFIG: &str = r#"
    mqtt.max_mqueue_len = 10
    node.workers = 2
    authorization.check_on_delivery = true
    listeners.tcp.tenants { bind = "127.0.0.1:0", mountpoint = "t/${username}/" }
"#;
const RULES: &str = r#"
    {allow, {ipaddr, "127.0.0.1"}, all, ["local"]}.
    {deny, all, all, ["local", "secret"]}.
    {allow, all}.
"#;

/// A check that runs after the move.
type Check = Result<Box<dyn FnOnce(&Node) -> Result<()>>>;

fn start(size: usize, config: &str) -> Result<Cluster> {
    Setup::default().config(CONFIG).config(config).file("acl.conf", RULES).start("volatile", size)
}

pub(crate) fn connect(node: &Node, login: &Connect) -> Result<(Client, bool)> {
    eventually(WAIT_TIMEOUT, || Client::connect(node.mqtt_port(), login))
}

pub(crate) fn resume(node: &Node, name: &str) -> Result<Client> {
    let (client, present) = connect(node, &Connect::new(name).persistent())?;
    ensure!(present, "the session of {name} is gone");
    Ok(client)
}

fn shown(node: &Node, name: &str) -> Result<Value> {
    node.rest().get(&format!("/clients/{name}"))?.expect(200)
}

pub(crate) fn until_shown(
    node: &Node,
    name: &str,
    field: &str,
    value: impl Into<Value>,
) -> Result<()> {
    let value = value.into();
    eventually(WAIT_TIMEOUT, || {
        let client = shown(node, name)?;
        ensure!(client[field] == value, "{field} is not {value}: {client}");
        Ok(())
    })
}

/// Publishes numbered messages to the topic of the offline session `name`.
fn queue(node: &Node, name: &str, qos: &[u8]) -> Result<()> {
    until_shown(node, name, "connected", false)?;
    let mut source = Client::simple(node.mqtt_port(), "")?;
    for (number, qos) in (0..).zip(qos) {
        source.publish(name, &[number], *qos)?;
    }
    source.expect_silence()?;
    until_shown(node, name, "mqueue_len", qos.len().min(10))
}

fn queue_keeps_its_order(node: &Node) -> Check {
    offline_session(node, "mixed")?;
    queue(node, "mixed", &[1, 0, 0, 2, 0, 1])?;
    Ok(Box::new(|node| collect(node, "mixed", 0..6)))
}

fn tenant_gets_its_group_message_unchanged(node: &Node) -> Check {
    let tenant = |node: &Node, user: &str| {
        let login = Connect::new("tenant").login(user, "").persistent();
        Client::connect(node.addresses().mqtt["tcp:tenants"].port(), &login).map(|it| it.0)
    };
    let id = [Property::Variable(SUBSCRIPTION_ID, 7)];
    tenant(node, "ann")?.subscribe_with(&[("$share/g/jobs", RETAIN_AS_PUBLISHED)], &id)?;
    until_shown(node, "tenant", "connected", false)?;
    let sent =
        [Property::Text(CONTENT_TYPE, "text".into()), Property::User("a".into(), "b".into())];
    Client::simple(node.mqtt_port(), "")?.send_publish("t/ann/jobs", b"job", 0, true, &sent)?;
    until_shown(node, "tenant", "mqueue_len", 1)?;
    Ok(Box::new(move |node| {
        ensure!(tenant(node, "bob").is_err(), "another user has taken the session");
        let got = tenant(node, "ann")?.received()?;
        assert_eq!((&*got.topic, &*got.payload, got.retain), ("jobs", &b"job"[..], true));
        ensure!(sent.iter().chain(&id).all(|it| got.properties.contains(it)), "{got:?}");
        Ok(())
    }))
}

fn rest_shows_the_same_client(node: &Node) -> Check {
    let login = Connect::new("full").user("eve").persistent();
    let (mut client, _) = connect(node, &login)?;
    client.subscribe("full", 0)?;
    assert_eq!(client.publish("secret", b"", 1)?, 0x87);
    drop(client);
    queue(node, "full", &[0; 13])?;
    until_shown(node, "full", "mqueue_dropped", 3)?;
    let before = shown(node, "full")?;
    Ok(Box::new(move |node| {
        let mut after = eventually(WAIT_TIMEOUT, || shown(node, "full"))?;
        after["node"] = before["node"].clone();
        assert_eq!(after, before);
        let _client = connect(node, &login)?;
        until_shown(node, "full", "mqueue_dropped", 3)
    }))
}

fn rules_know_the_address_of_an_offline_client(node: &Node) -> Check {
    offline_session(node, "local")?;
    Ok(Box::new(|node| queue(node, "local", &[1])))
}

fn retain_all(node: &Node, payload: &[u8], qos: u8) -> Result<()> {
    let mut source = Client::connect(node.mqtt_port(), &Connect::new("source").v311())?.0;
    for number in 0..VALUES {
        source.send_publish(&format!("state/{number}"), payload, qos, true, &[])?;
    }
    // The writes of one client are stored in order.
    source.publish_retained("stored", b"all", 1).map(drop)
}

/// Starts a replay that stalls at its first message, until the client acknowledges that.
fn stalled_reader(node: &Node, name: &str) -> Result<Client> {
    let login = Connect::new(name).persistent().property(Property::Two(RECEIVE_MAXIMUM, 1));
    let (mut client, present) = connect(node, &login)?;
    if !present {
        client.subscribe_with(&[("state/#", 1)], &[Property::Variable(SUBSCRIPTION_ID, 9)])?;
    }
    client.received()?;
    Ok(client)
}

/// Checks that the client gets each retained value exactly once.
fn read_all(mut client: Client) -> Result<()> {
    let mut topics = BTreeMap::new();
    while topics.len() < VALUES {
        let got = client.received().with_context(|| format!("after {} values", topics.len()))?;
        client.ack(PUBACK, got.id)?;
        ensure!(got.retain && got.property(SUBSCRIPTION_ID).is_some(), "{got:?}");
        assert_eq!(topics.insert(got.topic.clone(), got), None);
    }
    client.expect_silence()
}

fn retained_replay_continues(node: &Node) -> Check {
    retain_all(node, b"old", 1)?;
    let connected = stalled_reader(node, "reader")?;
    Ok(Box::new(move |node| {
        drop(connected);
        read_all(resume(node, "reader")?)
    }))
}

fn survives(cluster: &mut Cluster, moved_by: fn(&mut Node) -> Result<()>) -> Result<()> {
    let cases = [
        queue_keeps_its_order,
        tenant_gets_its_group_message_unchanged,
        rest_shows_the_same_client,
        rules_know_the_address_of_an_offline_client,
        retained_replay_continues,
    ];
    let checks = cases.iter().map(|case| case(&cluster.nodes[0])).collect::<Result<Vec<_>>>()?;
    cluster.wait_for_copies()?;
    moved_by(&mut cluster.nodes[0])?;
    let node = cluster.nodes.last().context("no nodes")?;
    wait_for_home(node, "n1", |home| cluster.nodes.len() == 1 || is_elsewhere(home))?;
    (0..).zip(checks).try_for_each(|(at, check)| check(node).with_context(|| format!("case {at}")))
}

#[test]
fn volatile_state_survives_a_drain_with_one_copy() -> Result<()> {
    survives(&mut start(2, "")?, drain)
}

#[test]
fn volatile_state_survives_a_drain_without_a_journal() -> Result<()> {
    survives(&mut start(2, "durability = memory")?, drain)
}

#[test]
fn volatile_state_survives_sigterm_with_three_copies() -> Result<()> {
    survives(&mut start(3, "")?, Node::stop)
}

#[test]
fn volatile_state_survives_two_restarts_and_a_crash_repeats_nothing() -> Result<()> {
    let mut cluster = start(1, "")?;
    survives(&mut cluster, |node| {
        (0..2).try_for_each(|_| node.stop().and_then(|()| node.start()))
    })?;
    cluster.nodes[0].kill();
    cluster.nodes[0].start()?;
    // The crash may lose the last acknowledgements, so only QoS 1 can arrive again.
    let again = resume(&cluster.nodes[0], "mixed")?.payloads_until_silence()?;
    ensure!(again.iter().all(|it| matches!(it[..], [0 | 5])), "{again:?}");
    Ok(())
}

#[test]
fn qos_0_queues_survive_balancing() -> Result<()> {
    let (options, names) =
        (with("session { home_size = 2, balance_delay = 1s }"), ["a", "b", "c", "d"]);
    let mut cluster = Cluster::start_with("balanced", 1, &options)?;
    for name in names {
        offline_session(&cluster.nodes[0], name)?;
        queue(&cluster.nodes[0], name, &[0; 5])?;
    }
    let joined = cluster.add(&options)?;
    wait_for_home(joined, "n1", |home| home["server"] == *joined.options.name)?;
    names.iter().try_for_each(|name| collect(joined, name, 0..5))
}

#[test]
fn retained_replay_continues_after_a_takeover_unless_it_was_ended() -> Result<()> {
    let cluster = start(1, "")?;
    let node = &cluster.nodes[0];
    retain_all(node, b"old", 1)?;
    // Several takeovers, so that some lead to the other worker.
    let _open = (0..6).map(|_| stalled_reader(node, "taken")).collect::<Result<Vec<_>>>()?;
    read_all(resume(node, "taken")?)?;

    stalled_reader(node, "left")?.unsubscribe("state/#")?;
    ensure!(resume(node, "left")?.payloads_until_silence()?.len() <= 11, "more than its queue");
    stalled_reader(node, "clean")?;
    Client::simple(node.mqtt_port(), "clean")?.expect_silence()?;

    stalled_reader(node, "again")?;
    stalled_reader(node, "again")?.subscribe("state/#", 1)?;
    let count = resume(node, "again")?.payloads_until_silence()?.len();
    ensure!(count < VALUES + 50, "{count} messages: the earlier replay has continued too");
    Ok(())
}

#[test]
fn stalled_replay_sends_no_value_that_was_replaced_meanwhile() -> Result<()> {
    let cluster = start(1, "mqtt.mqueue_store_qos0 = false")?;
    let node = &cluster.nodes[0];
    retain_all(node, b"old", 1)?;
    stalled_reader(node, "offline")?;
    until_shown(node, "offline", "connected", false)?;
    let mut slow = stalled_reader(node, "slow")?;
    retain_all(node, b"new", 0)?;
    // Outlast the workers' memory of live values.
    std::thread::sleep(Duration::from_millis(2_500));
    slow.ack(PUBACK, 1)?;
    ensure!(slow.payloads_until_silence()?.iter().all(|it| it == b"new"));
    let mut offline = resume(node, "offline")?;
    let payloads = (0..VALUES).map(|_| offline.payload()).collect::<Result<Vec<_>>>()?;
    ensure!(payloads.iter().filter(|it| *it == b"old").count() <= 11, "more than its queue");
    Ok(())
}
