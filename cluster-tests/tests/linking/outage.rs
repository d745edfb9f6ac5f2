//! Links during network cuts, node crashes and restarts, with timeouts scaled down.
#![allow(clippy::print_stderr, reason = "measured times are worth showing")]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{
    SETTLE, Setup, adds_up, create_link, link_becomes, link_body, linked, metrics_become,
    routes_learnt, running,
};
use cluster_tests::harness::{Cluster, Fault, FaultProxy, Node, eventually};
use serde_json::json;

const TTL: Duration = Duration::from_secs(4);

#[test]
fn only_the_routes_of_a_killed_remote_node_expire_after_the_ttl() -> anyhow::Result<()> {
    let setup = Setup::short_ttl(TTL);
    let (a, mut b) = linked(&setup, 1, 2, &["g/#"])?;
    let mut stays = Client::simple(b.nodes[0].mqtt_port(), "stays")?;
    stays.subscribe("g/stays", 1)?;
    let mut goes = Client::simple(b.nodes[1].mqtt_port(), "goes")?;
    goes.subscribe("g/goes", 1)?;
    routes_learnt(&a.nodes[0], "b", 2)?;
    b.nodes[1].kill();
    routes_learnt(&a.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    // Retry the publish, because a route's removal affects routing slightly later than the REST API
    // shows it.
    eventually(SETTLE, || {
        anyhow::ensure!(publisher.publish("g/goes", b"x", 1)? == 0x10, "the route is still there");
        Ok(())
    })?;
    assert_eq!(publisher.publish("g/stays", b"x", 1)?, 0);
    assert_eq!(stays.payload()?, b"x");
    Ok(())
}

// The network cut lasts twice as long as the TTL after which a silent remote actor's routes expire.
#[test]
fn network_cut_longer_than_the_route_ttl_causes_no_loss_or_reordering() -> anyhow::Result<()> {
    survive_a_cut(&Setup::short_ttl(TTL), 1, TTL * 2).map(drop)
}

// Uses the default timeouts instead of scaled-down ones.
#[test]
#[ignore = "takes 1.5 minutes; cargo test -p cluster-tests --test linking outage -- --ignored --nocapture"]
fn one_minute_cut_between_three_node_clusters_loses_no_message() -> anyhow::Result<()> {
    let summary = survive_a_cut(&Setup::default(), 3, Duration::from_secs(60))?;
    eprintln!("{summary}");
    Ok(())
}

// The network cut lasts ten times the default TTL after which a silent remote actor's routes
// expire.
#[test]
#[ignore = "takes 6 minutes; cargo test -p cluster-tests --test linking outage -- --ignored --nocapture"]
fn five_minute_cut_between_three_node_clusters_loses_no_message() -> anyhow::Result<()> {
    let summary = survive_a_cut(&Setup::default(), 3, Duration::from_secs(300))?;
    eprintln!("{summary}");
    Ok(())
}

/// Starts a proxy to each node of `remote`. Returns the proxies and a link `server` value for them.
fn proxied(remote: &Cluster) -> anyhow::Result<(Vec<FaultProxy>, String)> {
    let start = |node: &Node| FaultProxy::start(node.addresses().mqtt["tcp:default"]);
    let proxies = remote.nodes.iter().map(start).collect::<anyhow::Result<Vec<_>>>()?;
    let addresses: Vec<_> = proxies.iter().map(|proxy| proxy.address().to_string()).collect();
    Ok((proxies, addresses.join(",")))
}

/// Cuts the network between two clusters for `cut`, while three publishers in one send to a
/// subscriber in the other. Checks for loss and reordering, and returns a summary.
fn survive_a_cut(setup: &Setup, size: usize, cut: Duration) -> anyhow::Result<String> {
    let (a, b) = (setup.start("a", size)?, setup.start("b", size)?);
    let (to_b, to_a) = (proxied(&b)?, proxied(&a)?);
    for (local, remote, server) in [(&a, &b, &to_b.1), (&b, &a, &to_a.1)] {
        let mut body = link_body(&local.name, remote, &["g/#"]);
        body["server"] = json!(server);
        create_link(local, &body)?;
    }
    running(&a, "b")?;
    running(&b, "a")?;
    // Use a persistent session, because it stores messages beyond its memory queue on disk instead
    // of dropping them.
    let connect = Connect::new("sub").persistent();
    let (mut subscriber, _) = Client::connect(b.nodes[size - 1].mqtt_port(), &connect)?;
    subscriber.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;

    let proxies: Vec<_> = to_b.0.iter().chain(&to_a.0).collect();
    let given_up = AtomicBool::new(false);
    let (received, crossed) = std::thread::scope(|scope| {
        // Read continuously to keep the subscriber's queue short.
        let reader = scope.spawn(|| read_until_ends(&mut subscriber, &given_up));
        let crossed = publish_through_a_cut(&a, &b, &proxies, cut);
        given_up.store(crossed.is_err(), Ordering::Relaxed);
        (reader.join(), crossed)
    });
    let (sent, healed) = crossed?;
    let received = received.map_err(|_| anyhow::anyhow!("reader died"))??;
    let duplicates = count_duplicates(&received, &sent)?;
    // Allow duplicates if the clusters have several nodes: a message in flight during the cut may
    // be resent to another node, and each node detects only duplicates of what it received itself.
    anyhow::ensure!(size > 1 || duplicates == 0, "{duplicates} messages came twice");
    subscriber.expect_silence()?;
    Ok(format!(
        "cut for {} s: {} messages of 3 publishers, none lost, {duplicates} twice, in order; all were \
         forwarded {:.1} s after the cut",
        cut.as_secs(),
        received.len() - duplicates,
        healed.as_secs_f64()
    ))
}

/// Runs three publishers in `a` while its link is cut and restored. Returns the number of messages
/// that each sent, and the time from the end of the cut until the backlog was forwarded.
fn publish_through_a_cut(
    a: &Cluster,
    b: &Cluster,
    proxies: &[&FaultProxy],
    cut: Duration,
) -> anyhow::Result<(Vec<u16>, Duration)> {
    let stop = AtomicBool::new(false);
    let (sent, healed) = std::thread::scope(|scope| -> anyhow::Result<_> {
        let publishers: Vec<_> = (0..3_u8)
            .map(|name| {
                let node = &a.nodes[usize::from(name) % a.nodes.len()];
                let (stop, port) = (&stop, node.mqtt_port());
                scope.spawn(move || publish_until(stop, port, name))
            })
            .collect();
        std::thread::sleep(Duration::from_millis(500));
        proxies.iter().for_each(|proxy| proxy.set(Fault::reset()));
        std::thread::sleep(cut);
        proxies.iter().for_each(|proxy| proxy.heal());
        let healed = Instant::now();
        std::thread::sleep(Duration::from_millis(500));
        stop.store(true, Ordering::Relaxed);
        let join = |publisher: ScopedJoinHandle<'_, anyhow::Result<u16>>| {
            publisher.join().map_err(|_| anyhow::anyhow!("publisher died"))?
        };
        Ok((publishers.into_iter().map(join).collect::<anyhow::Result<Vec<_>>>()?, healed))
    })?;
    // Wait at least as long as the cut lasted, because a busy machine drains the backlog slowly.
    let metrics = eventually(SETTLE.max(cut), || {
        metrics_become(&a.nodes[0], "b", |m| adds_up(m) && m["forwarding"]["queuing"] == 0)
    })?;
    assert_eq!(metrics["forwarding"]["dropped"], 0, "{metrics:#}");
    let healed = healed.elapsed();
    Client::simple(b.nodes[0].mqtt_port(), "end")?.publish("g/x", &[END, 0, 0], 1)?;
    Ok((sent, healed))
}

/// Checks that each publisher's messages all arrived in order. Returns the number of duplicates.
fn count_duplicates(received: &[Vec<u8>], sent: &[u16]) -> anyhow::Result<usize> {
    let mut next: BTreeMap<u8, u16> = BTreeMap::new();
    let mut duplicates = 0;
    for payload in received {
        let number = u16::from_be_bytes([payload[1], payload[2]]);
        let next = next.entry(payload[0]).or_default();
        if number > *next {
            let [high, low] = next.to_be_bytes();
            let late = received.contains(&vec![payload[0], high, low]);
            let what = if late { "came before" } else { "came, but never" };
            anyhow::bail!("publisher {}: {number} {what} {next}", payload[0]);
        }
        if number < *next {
            duplicates += 1;
        } else {
            *next += 1;
        }
    }
    for (name, sent) in (0..).zip(sent) {
        let came = next.get(&name).copied().unwrap_or(0);
        anyhow::ensure!(came == *sent, "publisher {name}: {came} of {sent} came");
    }
    Ok(duplicates)
}

/// First payload byte of the end marker, which stops the reader.
const END: u8 = u8::MAX;

/// Publishes `name` and a sequence number until `stop` is set. Returns the number of messages.
fn publish_until(stop: &AtomicBool, port: u16, name: u8) -> anyhow::Result<u16> {
    let mut client = Client::simple(port, &format!("pub-{name}"))?;
    let mut number = 0_u16;
    while !stop.load(Ordering::Relaxed) {
        let [high, low] = number.to_be_bytes();
        anyhow::ensure!(client.publish("g/x", &[name, high, low], 1)? == 0);
        number += 1;
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(number)
}

/// Collects payloads until the end marker. Polling keeps the connection alive during the cut.
fn read_until_ends(subscriber: &mut Client, given_up: &AtomicBool) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut received = Vec::new();
    while !given_up.load(Ordering::Relaxed) {
        for payload in subscriber.payloads_until_silence()? {
            if payload.first() == Some(&END) {
                return Ok(received);
            }
            received.push(payload);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(received)
}

// The link buffer must survive a crash of the sending node.
#[test]
fn acknowledged_messages_arrive_after_both_clusters_restart() -> anyhow::Result<()> {
    let (mut a, mut b) = linked(&Setup::short_ttl(TTL), 1, 1, &["g/#"])?;
    let connect = Connect::new("keeper").persistent();
    let (mut keeper, _) = Client::connect(b.nodes[0].mqtt_port(), &connect)?;
    keeper.subscribe("g/#", 1)?;
    metrics_become(&a.nodes[0], "b", |m| m["routers"].as_u64() >= Some(1))?;
    drop(keeper);
    // While `b` is down, `a` acknowledges the messages and is killed with them in its buffer.
    b.nodes[0].kill();
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    for number in 0..100u8 {
        assert_eq!(publisher.publish("g/x", &[number], 1)?, 0);
    }
    a.nodes[0].kill();
    a.nodes[0].start()?;
    let held =
        metrics_become(&a.nodes[0], "b", |m| m["forwarding"]["queuing"].as_u64() >= Some(100))?;
    assert!(adds_up(&held), "{held:#}");
    assert!(held["routers"].as_u64() >= Some(1), "learnt routes survive a restart");
    b.nodes[0].start()?;
    running(&a, "b")?;
    running(&b, "a")?;
    let (mut keeper, present) = Client::connect(b.nodes[0].mqtt_port(), &connect)?;
    assert!(present);
    for number in 0..100u8 {
        assert_eq!(keeper.payload()?, [number]);
    }
    // Forwarding must also resume after a graceful restart of `a`.
    a.nodes[0].stop()?;
    a.nodes[0].start()?;
    running(&a, "b")?;
    running(&b, "a")?;
    metrics_become(&a.nodes[0], "b", |m| m["routers"].as_u64() >= Some(1))?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("g/x", b"after", 1)?, 0);
    assert_eq!(keeper.payload()?, b"after");
    Ok(())
}

// R2: a shared subscription exists before the first route sync. R3: the remote restarts with an
// empty data directory and must receive all routes again.
#[test]
fn remote_that_lost_its_data_receives_all_routes_again() -> anyhow::Result<()> {
    let setup = Setup::short_ttl(TTL);
    let (mut a, b) = (setup.start("a", 1)?, setup.start("b", 1)?);
    let mut member = Client::simple(b.nodes[0].mqtt_port(), "member")?;
    member.subscribe("$share/team/g/x", 1)?;
    create_link(&b, &link_body("b", &a, &["g/#"]))?;
    for payload in [b"first", b"again"] {
        create_link(&a, &link_body("a", &b, &["g/#"]))?;
        running(&a, "b")?;
        running(&b, "a")?;
        routes_learnt(&a.nodes[0], "b", 1)?;
        let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
        assert_eq!(publisher.publish("g/x", payload, 1)?, 0);
        assert_eq!(member.payload()?, payload);
        a.nodes[0].kill();
        std::fs::remove_dir_all(a.nodes[0].data_dir())?;
        a.nodes[0].start()?;
    }
    Ok(())
}

// W-12, D-6: link actors also announce the routes of persistent sessions.
#[test]
fn persistent_subscription_is_announced_to_the_remote_as_one_route() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::short_ttl(TTL), 1, 1, &["g/#"])?;
    let connect = Connect::new("keeper").persistent();
    let (mut keeper, _) = Client::connect(b.nodes[0].mqtt_port(), &connect)?;
    keeper.subscribe("g/k", 1)?;
    // The session yields exactly one route at the remote.
    routes_learnt(&a.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    publisher.publish("g/k", b"once", 1)?;
    assert_eq!(keeper.payload()?, b"once");
    keeper.expect_silence()?;
    keeper.unsubscribe("g/k")?;
    routes_learnt(&a.nodes[0], "b", 0)
}

// O-3: the replication alarm of a link.
#[test]
fn alarm_is_active_while_the_remote_refuses_the_link() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let alarms = || -> anyhow::Result<Vec<String>> {
        let all = a.nodes[0].rest().get("/alarms?activated=true")?.expect(200)?;
        let rows = all.get("data").cloned().unwrap_or(all);
        let names = rows.as_array().context("alarms")?.iter();
        Ok(names.filter_map(|a| a["name"].as_str().map(str::to_owned)).collect())
    };
    b.nodes[0].rest().delete("/cluster/links/link/a")?.expect(204)?;
    // Subscribe to send a route update, because the remote refuses the existing link connection
    // only when it is used.
    let mut client = Client::simple(a.nodes[0].mqtt_port(), "sub")?;
    client.subscribe("g/x", 1)?;
    link_becomes(&a, "b", |link| link["reason"]["code"] == "unknown_cluster")?;
    let alarm = "cluster_link_replication:b".to_owned();
    let alarm_is_active = |wanted: bool| {
        eventually(SETTLE, || {
            let names = alarms()?;
            anyhow::ensure!(names.contains(&alarm) == wanted, "{names:?}");
            Ok(())
        })
    };
    alarm_is_active(true)?;
    create_link(&b, &link_body("b", &a, &["g/#"]))?;
    alarm_is_active(false)
}
