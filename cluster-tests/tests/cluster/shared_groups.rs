//! Shared groups across nodes: each strategy of `mqtt.shared_subscription_strategy`, and the
//! redelivery of messages that a member has not acknowledged (MQTT 5.0 §4.8.2).

use anyhow::Context;
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::links::Setup;
use cluster_tests::harness::{Cluster, NodeOptions};

const FILTER: &str = "$share/g/job/#";

fn cluster(strategy: &str) -> anyhow::Result<Cluster> {
    let options = NodeOptions {
        config: Some(format!("mqtt.shared_subscription_strategy = {strategy}\n")),
        ..NodeOptions::default()
    };
    Cluster::start_with(strategy, 2, &options)
}

/// Connects one group member for each node index in `on`. Consecutive members on a node land on
/// different workers, because connections are assigned round robin.
fn members(cluster: &Cluster, on: &[usize]) -> anyhow::Result<Vec<Client>> {
    let join = |(number, node): (usize, &usize)| {
        let mut member = Client::simple(cluster.nodes[*node].mqtt_port(), &format!("m{number}"))?;
        member.subscribe(FILTER, 1)?;
        Ok(member)
    };
    on.iter().enumerate().map(join).collect()
}

/// Publishes to each topic at QoS 1. On return, every message is queued in a member's session.
fn publish(client: &mut Client, topics: impl Iterator<Item = String>) -> anyhow::Result<()> {
    for topic in topics {
        let code = client.publish(&topic, topic.as_bytes(), 1)?;
        anyhow::ensure!(code == 0, "{topic}: {code:#x}");
    }
    Ok(())
}

fn numbered(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("job/{number}"))
}

/// Receives and acknowledges all pending messages, and returns the payloads per member.
fn got(members: &mut [Client]) -> anyhow::Result<Vec<Vec<String>>> {
    let texts = |payloads: Vec<Vec<u8>>| {
        payloads.into_iter().map(|payload| String::from_utf8_lossy(&payload).into_owned())
    };
    members.iter_mut().map(|m| Ok(texts(m.payloads_until_silence()?).collect())).collect()
}

fn counts(members: &mut [Client]) -> anyhow::Result<Vec<usize>> {
    Ok(got(members)?.iter().map(Vec::len).collect())
}

#[test]
fn round_robin_distributes_evenly_across_nodes_and_workers() -> anyhow::Result<()> {
    for strategy in ["round_robin", "round_robin_per_group"] {
        let cluster = cluster(strategy)?;
        let mut group = members(&cluster, &[0, 0, 0, 1, 1])?;
        let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "pub")?;
        publish(&mut publisher, numbered(100))?;
        assert_eq!(counts(&mut group)?, [20; 5], "{strategy}");
    }
    Ok(())
}

#[test]
fn heavy_load_from_two_workers_is_spread_evenly_over_a_shared_group_without_duplicates()
-> anyhow::Result<()> {
    const EACH: usize = 30_000;
    let config = "mqtt.max_inflight = 1000\nmqtt.max_mqueue_len = 100000\n";
    let options = NodeOptions { config: Some(config.to_owned()), ..NodeOptions::default() };
    let cluster = Cluster::start_with("flood", 1, &options)?;
    let mut group = members(&cluster, &[0, 0, 0])?;
    let flood = |name: &str| {
        let mut client = Client::simple(cluster.nodes[0].mqtt_port(), name)?;
        anyhow::Ok(move |name: &str| {
            for round in 0..EACH / 500 {
                let send = |number| {
                    let payload = format!("{name}/{round}/{number}");
                    client.send_publish("job/x", payload.as_bytes(), 1, false, &[])
                };
                for id in (0..500).map(send).collect::<anyhow::Result<Vec<_>>>()? {
                    anyhow::ensure!(client.finish_publish(id, 1)? == 0, "{name} was refused");
                }
            }
            anyhow::Ok(())
        })
    };
    let (mut one, mut two) = (flood("one")?, flood("two")?);
    std::thread::scope(|scope| {
        let other = scope.spawn(move || two("two"));
        one("one").and(other.join().expect("publishing does not panic"))
    })?;
    let got = got(&mut group)?;
    let counts: Vec<_> = got.iter().map(Vec::len).collect();
    let distinct: std::collections::HashSet<_> = got.iter().flatten().collect();
    assert_eq!((counts.iter().sum::<usize>(), distinct.len()), (2 * EACH, 2 * EACH));
    assert_eq!(counts, [2 * EACH / 3; 3]);
    Ok(())
}

#[test]
fn random_strategy_delivers_to_all_members_of_a_shared_group() -> anyhow::Result<()> {
    let cluster = cluster("random")?;
    let mut group = members(&cluster, &[0, 0, 1, 1])?;
    let mut publisher = Client::simple(cluster.nodes[1].mqtt_port(), "pub")?;
    publish(&mut publisher, numbered(200))?;
    let counts = counts(&mut group)?;
    assert_eq!(counts.iter().sum::<usize>(), 200);
    // Each member must get at least 20 of the 200 messages. By chance, this fails once in 10^9
    // runs.
    assert!(counts.iter().all(|count| *count >= 20), "{counts:?}");
    Ok(())
}

#[test]
fn sticky_strategy_keeps_one_member_until_it_unsubscribes() -> anyhow::Result<()> {
    let cluster = cluster("sticky")?;
    let mut group = members(&cluster, &[0, 1, 0, 1])?;
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "pub")?;
    for left in (1..=4).rev() {
        publish(&mut publisher, numbered(20))?;
        let counts = counts(&mut group)?;
        let chosen = counts.iter().position(|count| *count == 20);
        let chosen = chosen.with_context(|| format!("{left} left: {counts:?}"))?;
        // Unsubscribe instead of disconnecting: the UNSUBACK confirms that all nodes have seen it.
        group.remove(chosen).unsubscribe(FILTER)?;
    }
    Ok(())
}

#[test]
fn local_strategy_uses_other_nodes_only_without_a_local_member() -> anyhow::Result<()> {
    let cluster = cluster("local")?;
    let mut group = members(&cluster, &[0, 0, 1, 1])?;
    let mut publisher = Client::simple(cluster.nodes[1].mqtt_port(), "pub")?;
    publish(&mut publisher, numbered(60))?;
    let near = counts(&mut group)?;
    assert_eq!((near[0] + near[1], near[2] + near[3]), (0, 60), "{near:?}");
    for member in &mut group[2..] {
        member.unsubscribe(FILTER)?;
    }
    publish(&mut publisher, numbered(60))?;
    let far = counts(&mut group[..2])?;
    assert_eq!(far[0] + far[1], 60, "{far:?}");
    Ok(())
}

/// Maps each payload to the member that received it. Fails if several members received the same
/// one.
fn sole_receivers(got: &[Vec<String>]) -> anyhow::Result<Vec<(String, usize)>> {
    let mut owners: Vec<(String, usize)> = Vec::new();
    for (member, topic) in got.iter().enumerate().flat_map(|(m, g)| g.iter().map(move |t| (m, t))) {
        match owners.iter().find(|(of, _)| of == topic) {
            Some((_, owner)) => anyhow::ensure!(*owner == member, "{topic}: {got:?}"),
            None => owners.push((topic.clone(), member)),
        }
    }
    Ok(owners)
}

#[test]
fn hash_topic_strategy_picks_the_same_member_from_every_node() -> anyhow::Result<()> {
    let cluster = cluster("hash_topic")?;
    let mut group = members(&cluster, &[0, 0, 1, 1])?;
    for node in &cluster.nodes {
        let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
        publish(&mut publisher, numbered(40))?;
        publish(&mut publisher, numbered(40))?;
    }
    let owners = sole_receivers(&got(&mut group)?)?;
    assert_eq!(owners.len(), 40);
    for member in 0..4 {
        assert!(owners.iter().any(|(_, owner)| *owner == member), "{member}: {owners:?}");
    }
    Ok(())
}

#[test]
fn hash_clientid_strategy_picks_the_same_member_from_every_node() -> anyhow::Result<()> {
    let cluster = cluster("hash_clientid")?;
    let mut group = members(&cluster, &[0, 0, 1, 1])?;
    for node in &cluster.nodes {
        for number in 0..30 {
            let name = format!("pub-{number}");
            let mut publisher = Client::simple(node.mqtt_port(), &name)?;
            for topic in numbered(3) {
                assert_eq!(publisher.publish(&topic, name.as_bytes(), 1)?, 0);
            }
        }
    }
    let owners = sole_receivers(&got(&mut group)?)?;
    assert_eq!(owners.len(), 30);
    assert!(owners.iter().any(|(_, owner)| *owner != owners[0].1), "{owners:?}");
    Ok(())
}

/// A member on node `on[0]` receives ten messages and disconnects without acknowledging them.
/// Checks that the members on `on[1..]` receive all ten.
fn check_redelivery(on: &[usize], persistent: bool) -> anyhow::Result<()> {
    let cluster = cluster("round_robin")?;
    let connect = Connect::new("leaver");
    let connect = if persistent { connect.persistent() } else { connect };
    let (mut leaver, _) = Client::connect(cluster.nodes[on[0]].mqtt_port(), &connect)?;
    leaver.subscribe(FILTER, 1)?;
    let mut publisher = Client::simple(cluster.nodes[1].mqtt_port(), "pub")?;
    publish(&mut publisher, numbered(10))?;
    // Get all messages in flight to this member before the other members subscribe.
    for _ in 0..10 {
        leaver.received()?;
    }
    let mut others = members(&cluster, &on[1..])?;
    drop(leaver);
    let mut redelivered = Vec::new();
    cluster_tests::harness::eventually(std::time::Duration::from_secs(10), || {
        redelivered.extend(got(&mut others)?.concat());
        anyhow::ensure!(redelivered.len() >= 10, "{redelivered:?}");
        Ok(())
    })?;
    redelivered.sort();
    let mut all: Vec<_> = numbered(10).collect();
    all.sort();
    assert_eq!(redelivered, all, "each once");
    if persistent {
        let (mut leaver, present) = Client::connect(cluster.nodes[on[0]].mqtt_port(), &connect)?;
        assert!(present);
        leaver.expect_silence()?;
    }
    Ok(())
}

// [MQTT-4.8.2-5]
#[test]
fn inflight_messages_of_a_disconnected_group_member_go_to_members_on_other_workers()
-> anyhow::Result<()> {
    check_redelivery(&[0, 0, 0], false)?;
    check_redelivery(&[0, 0, 0], true)
}

// [MQTT-4.8.2-5]
#[test]
fn inflight_messages_go_to_another_node_when_the_last_local_group_member_leaves()
-> anyhow::Result<()> {
    check_redelivery(&[0, 1], false)?;
    check_redelivery(&[0, 1], true)
}

/// Three persistent members on the first node go offline, and get more messages than fit in memory.
/// Checks that a new member on the last node receives them all, and that no copies stay behind.
fn check_backlog_of_offline_members(nodes: usize, restarts: bool) -> anyhow::Result<()> {
    let config = Some("mqtt.max_mqueue_len = 10\n".to_owned());
    let options = NodeOptions { config, ..NodeOptions::default() };
    let mut cluster = Cluster::start_with("stranded", nodes, &options)?;
    let absent = ["a", "b", "c"].map(|name| Connect::new(name).persistent());
    for connect in &absent {
        Client::connect(cluster.nodes[0].mqtt_port(), connect)?.0.subscribe(FILTER, 1)?;
    }
    publish(&mut Client::simple(cluster.nodes[0].mqtt_port(), "pub")?, numbered(45))?;
    if restarts {
        cluster.nodes[0].stop()?;
        cluster.nodes[0].start()?;
    }
    let (mut online, mut received) = (members(&cluster, &[nodes - 1])?, Vec::new());
    cluster_tests::harness::eventually(cluster_tests::harness::WAIT_TIMEOUT, || {
        received.extend(got(&mut online)?.concat());
        anyhow::ensure!(received.len() >= 45, "{received:?}");
        Ok(())
    })?;
    let mut all = Vec::from_iter(numbered(45));
    all.sort();
    received.sort();
    assert_eq!(received, all, "each once");
    for connect in &absent {
        Client::connect(cluster.nodes[0].mqtt_port(), connect)?.0.expect_silence()?;
    }
    Ok(())
}

#[test]
fn backlog_of_offline_members_goes_to_a_new_member_after_a_restart() -> anyhow::Result<()> {
    check_backlog_of_offline_members(1, true)
}

#[test]
fn backlog_of_offline_members_goes_to_a_new_member_on_another_node() -> anyhow::Result<()> {
    check_backlog_of_offline_members(2, false)
}

/// A member on the last node may not read the older part of an offline member's backlog. When the
/// newest message reaches it, all others have been offered to it, and must still be queued.
fn check_backlog_with_a_denied_member(nodes: usize) -> anyhow::Result<()> {
    let rules = r#"{deny, {user, "guest"}, subscribe, ["job/0", "job/1"]}. {allow, all}."#;
    let setup = Setup::default().config("authorization.check_on_delivery = true");
    let cluster = setup.file("acl.conf", rules).start("denied-member", nodes)?;
    let (first, last) = (cluster.nodes[0].mqtt_port(), cluster.nodes[nodes - 1].mqtt_port());
    let absent = Connect::new("absent").persistent();
    Client::connect(first, &absent)?.0.subscribe(FILTER, 1)?;
    publish(&mut Client::simple(first, "pub")?, numbered(3))?;
    let mut guest = Client::connect(last, &Connect::new("guest").user("guest"))?.0;
    guest.subscribe(FILTER, 1)?;
    assert_eq!(guest.received()?.topic, "job/2");
    let mut returned = Client::connect(first, &absent)?.0;
    assert_eq!([returned.received()?.topic, returned.received()?.topic], ["job/0", "job/1"]);
    Ok(())
}

#[test]
fn backlog_stays_if_the_online_member_may_not_read_it() -> anyhow::Result<()> {
    check_backlog_with_a_denied_member(1)?;
    check_backlog_with_a_denied_member(2)
}

#[test]
fn backlog_leaves_a_member_on_another_node_room_for_new_messages() -> anyhow::Result<()> {
    let setup = Setup::default().config("mqtt.max_mqueue_len = 10\nmqtt.max_inflight = 1");
    let cluster = setup.start("spare-room", 2)?;
    let (first, last) = (cluster.nodes[0].mqtt_port(), cluster.nodes[1].mqtt_port());
    Client::connect(first, &Connect::new("absent").persistent())?.0.subscribe(FILTER, 1)?;
    let mut publisher = Client::simple(first, "pub")?;
    publish(&mut publisher, numbered(14))?;
    let mut online = Client::simple(last, "online")?;
    online.subscribe(FILTER, 1)?;
    // The member stalls after its first message, so the rest of that portion meets its queue.
    let stalled = online.received()?;
    publish(&mut publisher, std::iter::once("job/new".to_owned()))?;
    online.ack(4, stalled.id)?;
    let mut received = vec![stalled.topic];
    for _ in 0..14 {
        let next = online.received()?;
        online.ack(4, next.id)?;
        received.push(next.topic);
    }
    assert_ne!(received[14], "job/new", "it must not wait behind the whole backlog");
    received.sort();
    received.dedup();
    assert_eq!(received.len(), 15, "each once: {received:?}");
    Ok(())
}

#[test]
fn member_that_reconnects_during_a_redelivery_does_not_get_its_messages_too() -> anyhow::Result<()>
{
    let cluster = cluster("round_robin")?;
    let (node, connect) = (&cluster.nodes[0], Connect::new("leaver").persistent());
    let (mut leaver, _) = Client::connect(node.mqtt_port(), &connect)?;
    leaver.subscribe(FILTER, 1)?;
    let slow = &cluster.nodes[1];
    let (mut other, _) = Client::connect(slow.mqtt_port(), &Connect::new("other").persistent())?;
    other.subscribe(FILTER, 1)?;
    let mut publisher = Client::simple(slow.mqtt_port(), "pub")?;
    // Further connections in between vary whether the session stays on its worker.
    for connections_between in [0, 1, 0, 1] {
        publish(&mut publisher, numbered(10))?;
        let delay = serde_json::json!({ "actions": "2*sleep(150)" });
        slow.rest().put("/debug/fail-points/store::round", &delay)?.expect(204)?;
        for _ in 0..connections_between {
            Client::simple(node.mqtt_port(), "")?;
        }
        drop(leaver);
        (leaver, _) = Client::connect(node.mqtt_port(), &connect)?;
        let mut count = 0;
        cluster_tests::harness::eventually(cluster_tests::harness::WAIT_TIMEOUT, || {
            count += leaver.payloads_until_silence()?.len() + other.payloads_until_silence()?.len();
            anyhow::ensure!(count >= 10, "only {count} messages");
            Ok(())
        })?;
        assert_eq!(count, 10);
    }
    Ok(())
}

// The members are on different workers, and the first never reads. Once its queue is full, its
// worker passes messages to the other member, so none is lost or refused.
#[test]
fn member_with_a_full_queue_is_skipped_for_members_on_other_workers() -> anyhow::Result<()> {
    let options = NodeOptions {
        config: Some("mqtt.max_mqueue_len = 10\n".to_owned()),
        ..NodeOptions::default()
    };
    let cluster = Cluster::start_with("full-member", 1, &options)?;
    let port = cluster.nodes[0].mqtt_port();
    let connect = Connect::new("full").property(Property::Two(0x21, 4));
    let (mut full, _) = Client::connect(port, &connect)?;
    full.subscribe(FILTER, 1)?;
    let mut group = members(&cluster, &[0])?;
    let mut publisher = Client::simple(port, "pub")?;
    let mut taken = 0;
    for topic in numbered(60) {
        assert_eq!(publisher.publish(&topic, b"x", 1)?, 0, "{topic}");
        taken += counts(&mut group)?[0];
    }
    // The stalled member holds the other 14 messages: 4 in flight and 10 queued.
    assert_eq!(taken, 46);
    Ok(())
}
