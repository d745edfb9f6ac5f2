//! What clients and operators see while a home moves, and after a move that did not complete.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually, on_node};
use serde_json::{Value, json};

use crate::{
    PUBCOMP, PUBREC, PUBREL, collect, is_elsewhere, offline_session, publish, wait_for_home, with,
};

const MESSAGE_EXPIRY: u8 = 0x02;
const WILL_DELAY: u8 = 0x18;
const RETAINED_IF_NEW: u8 = 0x10;

/// The only home that the balancer can move in a cluster from [`with_two_homes`].
const MOVING: &str = "n1@127.0.0.1/2";
/// The number of sessions that fill the first home and open the second.
const FILLERS: usize = 14;
/// The least time that messages wait before their home moves.
const WAITED_S: u32 = 2;

/// A check that runs after the move, with the former primary and the new one.
type Check = anyhow::Result<Box<dyn FnOnce(&Node, &Node) -> anyhow::Result<()>>>;

fn options() -> NodeOptions {
    with("session { home_size = 12, balance_delay = 1s }")
}

/// Starts a single node whose next ten persistent sessions go to the home [`MOVING`].
fn with_two_homes(name: &str) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start_with(name, 1, &options())?;
    for number in 0..FILLERS {
        offline_session(&cluster.nodes[0], &format!("filler{number}"))?;
    }
    Ok(cluster)
}

/// Adds a node that never reports that it is ready to serve [`MOVING`], and waits until it has a
/// complete copy of that home.
fn add_stalled_target(cluster: &mut Cluster) -> anyhow::Result<()> {
    let mut options = options();
    options.env.push(("FAILPOINTS".into(), "homes::standby=return".into()));
    let target = cluster.add(&options)?.options.name.clone();
    let is_copied = |home: &Value| {
        rows(&home["copies"]).any(|it| it["node"] == *target && it["in_sync"] == true)
    };
    wait_for_home(&cluster.nodes[0], "n1", |home| home["name"] == MOVING && is_copied(home))
        .map(drop)
}

fn until_moved(node: &Node) -> anyhow::Result<()> {
    wait_for_home(node, "n1", |home| home["name"] == MOVING && is_elsewhere(home)).map(drop)
}

fn rows(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn connect(node: &Node, connect: &Connect) -> anyhow::Result<(Client, bool)> {
    eventually(WAIT_TIMEOUT, || Client::connect(node.mqtt_port(), connect))
}

fn subscriber(node: &Node, name: &str, filter: &str, qos: u8) -> anyhow::Result<Client> {
    let (mut client, _) = connect(node, &Connect::new(name).persistent())?;
    client.subscribe(filter, qos)?;
    Ok(client)
}

/// Resumes the session `name`, and checks that `primary` serves it.
fn resume(primary: &Node, name: &str) -> anyhow::Result<Client> {
    let (client, is_present) = connect(primary, &Connect::new(name).persistent())?;
    ensure!(is_present, "the session of {name} is gone");
    let shown = primary.rest().get(&format!("/clients/{name}"))?.expect(200)?;
    ensure!(shown["node"] == *primary.options.name, "{name} has not moved: {shown}");
    Ok(client)
}

fn publish_expiring(node: &Node, topic: &str, expiry_s: u32) -> anyhow::Result<()> {
    let mut publisher = Client::simple(node.mqtt_port(), "")?;
    let expiry = [Property::Four(MESSAGE_EXPIRY, expiry_s)];
    let id = publisher.send_publish(topic, b"expires", 2, false, &expiry)?;
    ensure!(publisher.finish_publish(id, 2)? == 0, "the message for {topic} was refused");
    Ok(())
}

fn message_expiry_includes_the_time_on_the_former_primary(node: &Node) -> Check {
    offline_session(node, "waits")?;
    publish_expiring(node, "waits", 3_600)?;
    Ok(Box::new(|_, new| {
        let message = resume(new, "waits")?.received()?;
        let Some(Property::Four(_, left_s)) = message.property(MESSAGE_EXPIRY) else {
            bail!("the expiry is lost: {message:?}");
        };
        ensure!(*left_s <= 3_600 - WAITED_S, "the expiry has restarted: {left_s} s are left");
        Ok(())
    }))
}

fn pubrel_is_resent_although_its_message_has_expired(node: &Node) -> Check {
    let mut before = subscriber(node, "releases", "releases", 2)?;
    publish_expiring(node, "releases", WAITED_S)?;
    let id = before.received()?.id;
    before.ack(PUBREC, id)?;
    before.ack_code(PUBREL, id)?;
    Ok(Box::new(move |_, new| {
        drop(before);
        let mut client = resume(new, "releases")?;
        client.ack_code(PUBREL, id)?;
        client.ack(PUBCOMP, id)?;
        client.expect_silence()
    }))
}

fn retained_message_is_replayed_only_on_request(node: &Node) -> Check {
    // Use a payload that is large enough to be kept on disk.
    let stored = vec![7; 4_096];
    Client::simple(node.mqtt_port(), "")?.publish_retained("state", &stored, 1)?;
    let mut before = subscriber(node, "reads", "state", 1)?;
    ensure!(before.payload()? == stored);
    // The SUBACK comes only after the PUBACK above is in the journal.
    before.subscribe("state/written", 0)?;
    Ok(Box::new(move |former, new| {
        drop(before);
        let mut client = resume(new, "reads")?;
        assert_eq!(client.subscribe_with(&[("state", 1 | RETAINED_IF_NEW)], &[])?, [1]);
        publish(former, "state", 0..1)?;
        ensure!(client.payload()? == [0], "the retained message was replayed");
        client.expect_silence()?;
        client.subscribe("state", 1)?;
        ensure!(client.payload()? == stored);
        Ok(())
    }))
}

fn offline_group_member_gets_messages_from_both_nodes(node: &Node) -> Check {
    subscriber(node, "member", "$share/g/jobs", 2)?.disconnect()?;
    publish(node, "jobs", 0..3)?;
    Ok(Box::new(|former, new| {
        publish(former, "jobs", 3..6)?;
        publish(new, "jobs", 6..9)?;
        let mut member = resume(new, "member")?;
        let mut jobs = (0..9).map(|_| member.payload()).collect::<anyhow::Result<Vec<_>>>()?;
        jobs.sort();
        assert_eq!(jobs.concat(), [0, 1, 2, 3, 4, 5, 6, 7, 8]);
        member.expect_silence()
    }))
}

fn pending_will_is_cancelled_by_a_resume_and_published_by_a_clean_start(node: &Node) -> Check {
    let mut watcher = Client::simple(node.mqtt_port(), "watcher")?;
    watcher.subscribe("will", 1)?;
    for name in ["resumes", "restarts"] {
        let mut login = Connect::new(name).persistent().will("will", name.as_bytes(), 1, false);
        login.will.as_mut().context("no will")?.properties.push(Property::Four(WILL_DELAY, 600));
        drop(connect(node, &login)?);
        eventually(WAIT_TIMEOUT, || {
            node.rest().get(&format!("/clients/{name}"))?.expect_text(200, r#""connected":false"#)
        })?;
    }
    Ok(Box::new(move |_, new| {
        resume(new, "resumes")?.disconnect()?;
        // End both sessions, which publishes any will that is still pending.
        for name in ["resumes", "restarts"] {
            connect(new, &Connect::new(name))?.0.disconnect()?;
        }
        assert_eq!(watcher.payload()?, b"restarts");
        watcher.expect_silence()
    }))
}

// [MQTT-3.3.2-6] [MQTT-4.4.0-1] [MQTT-3.3.1-10] [MQTT-3.1.2-8] [MQTT-3.1.3-9]
#[test]
fn balancing_keeps_expiry_groups_and_pending_wills_and_replays_nothing() -> anyhow::Result<()> {
    let mut cluster = with_two_homes("keeps")?;
    let cases = [
        message_expiry_includes_the_time_on_the_former_primary,
        pubrel_is_resent_although_its_message_has_expired,
        retained_message_is_replayed_only_on_request,
        offline_group_member_gets_messages_from_both_nodes,
        pending_will_is_cancelled_by_a_resume_and_published_by_a_clean_start,
    ];
    let checks = cases.map(|case| case(&cluster.nodes[0]));
    // Let the messages age. A slower machine only makes them older.
    std::thread::sleep(Duration::from_secs(WAITED_S.into()));
    cluster.add(&options())?;
    let (former, new) = (&cluster.nodes[0], &cluster.nodes[1]);
    until_moved(former)?;
    checks.into_iter().enumerate().try_for_each(|(number, check)| {
        check.and_then(|check| check(former, new)).with_context(|| format!("case {number}"))
    })
}

/// Checks that the lists of clients and subscriptions have one row for each of `count` sessions.
fn listed_once(node: &Node, count: usize) -> anyhow::Result<()> {
    for path in ["/clients?limit=100", "/subscriptions?limit=100"] {
        let page = node.rest().get(path)?.expect(200)?;
        let mut names: Vec<_> = rows(&page["data"]).map(|row| row["clientid"].as_str()).collect();
        let listed = names.len();
        names.dedup();
        ensure!((listed, names.len()) == (count, count), "{path}: {page}");
    }
    Ok(())
}

/// The number of sessions that all nodes have loaded, including those loaded in advance.
fn loaded_sessions(node: &Node) -> anyhow::Result<usize> {
    let sum = node.rest().get("/stats?aggregate=true")?.expect(200)?;
    Ok(usize::try_from(sum[0]["sessions"].as_u64().with_context(|| sum.to_string())?)?)
}

#[test]
fn moving_sessions_are_listed_once_and_a_kicked_one_stays_deleted() -> anyhow::Result<()> {
    let mut cluster = with_two_homes("kicks")?;
    offline_session(&cluster.nodes[0], "stays")?;
    offline_session(&cluster.nodes[0], "kicked")?;
    ["stays", "kicked"].iter().try_for_each(|name| publish(&cluster.nodes[0], name, 0..3))?;
    add_stalled_target(&mut cluster)?;
    let (former, new) = (&cluster.nodes[0], &cluster.nodes[1]);
    eventually(WAIT_TIMEOUT, || {
        ensure!(loaded_sessions(new)? > FILLERS + 2, "the target has not loaded the sessions");
        Ok(())
    })?;
    listed_once(new, FILLERS + 2)?;
    new.rest().delete("/clients/kicked")?.expect(204)?;
    new.fail_point("homes::standby", "off")?;
    until_moved(former)?;
    eventually(WAIT_TIMEOUT, || {
        let loaded = loaded_sessions(former)?;
        ensure!(loaded == FILLERS + 1, "{loaded} sessions");
        listed_once(former, FILLERS + 1)
    })?;
    let (mut kicked, is_present) = connect(new, &Connect::new("kicked").persistent())?;
    ensure!(!is_present, "the kicked session is back");
    kicked.expect_silence()?;
    collect(new, "stays", 0..3)
}

#[test]
fn home_moves_intact_after_one_target_left_and_another_kept_a_stale_copy() -> anyhow::Result<()> {
    let mut cluster = with_two_homes("abandons")?;
    offline_session(&cluster.nodes[0], "s")?;
    publish(&cluster.nodes[0], "s", 0..3)?;
    let (mut online, _) = connect(&cluster.nodes[0], &Connect::new("online").persistent())?;
    add_stalled_target(&mut cluster)?;
    on_node(&cluster.nodes[1], &["cluster", "leave", "--yes", "--timeout", "120s"], 0)?;
    cluster.nodes[1].wait_exit(WAIT_TIMEOUT)?;
    add_stalled_target(&mut cluster)?;
    let primary = &cluster.nodes[0];
    // Cancel the second move with a drain of its target, whose copy keeps the first messages.
    on_node(&cluster.nodes[2], &["cluster", "drain", "--timeout", "120s"], 0)?;
    wait_for_home(primary, "n1", |home| {
        home["name"] == MOVING && home["moving_to"].is_null() && rows(&home["copies"]).count() == 1
    })?;
    online.expect_silence().context("a move that did not complete disconnected a client")?;
    collect(primary, "s", 0..3)?;
    publish(primary, "s", 3..6)?;
    let target = &mut cluster.nodes[2];
    target.stop()?;
    target.options.env.pop();
    target.start()?;
    until_moved(target)?;
    collect(target, "s", 3..6)
}

fn node_id(node: &Node) -> anyhow::Result<u64> {
    let shown = node.rest().get(&format!("/nodes/{}", node.options.name))?.expect(200)?;
    shown["id"].as_u64().with_context(|| shown.to_string())
}

#[test]
fn draining_two_nodes_at_once_moves_homes_and_leadership_to_the_third() -> anyhow::Result<()> {
    let cluster = Cluster::start("two-drains", 3)?;
    let names = ["a", "b", "c"];
    for (node, name) in cluster.nodes.iter().zip(names) {
        offline_session(node, name)?;
        publish(node, name, 0..3)?;
    }
    let leads = cluster.leader()?;
    // Drain the follower with the lower ID, which is the leader's first choice of a successor.
    let mut followers = [(leads + 1) % 3, (leads + 2) % 3].map(|place| &cluster.nodes[place]);
    if node_id(followers[0])? > node_id(followers[1])? {
        followers.reverse();
    }
    let [follower, third] = followers;
    let drained = [follower, &cluster.nodes[leads]];
    let path = |node: &Node| format!("/nodes/{}/drain", node.options.name);
    for node in drained {
        node.rest().post(&path(node), &json!({}))?.expect(200)?;
    }
    eventually(WAIT_TIMEOUT, || {
        let view = third.rest().get("/cluster")?.expect(200)?;
        ensure!(view["leader"] == *third.options.name, "a drained node leads: {view}");
        for node in drained {
            let state = node.rest().get(&path(node))?.expect(200)?;
            ensure!(state["homes"] == 0 && state["leader"] == false, "{state}");
        }
        Ok(())
    })?;
    for name in names {
        publish(third, name, 3..6)?;
        collect(third, name, 0..6)?;
    }
    Ok(())
}
