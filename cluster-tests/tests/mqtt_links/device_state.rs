//! Device state across a link, when devices change their connection, node or region during an outage.

use cluster_tests::client::Property;
use cluster_tests::harness::links::{change_link, metrics_become, routes_learnt};
use cluster_tests::harness::receiver::Receiver;
use cluster_tests::harness::{Fault, Node, on_node};
use nix::sys::signal::Signal;

use crate::brokers::Foreign;
use crate::retained::{retain, wait_for_retained};
use crate::*;

fn online(node: &Node, client_id: &str, topic: &str) -> Result<Client> {
    let connect = Connect::new(client_id).will(topic, b"offline", 1, true);
    let (mut client, _) = eventually(SETTLE, || Client::connect(node.mqtt_port(), &connect))?;
    ensure!(client.publish_retained(topic, b"online", 1)? < 0x80);
    Ok(client)
}

/// Reads until `is_done` holds for all messages so far, each as `topic=payload`.
fn read_until(watcher: &mut Client, is_done: impl Fn(&[String]) -> bool) -> Result<Vec<String>> {
    let mut all = Vec::new();
    while !is_done(&all) {
        let message = next(watcher).map_err(|error| error.context(format!("after {all:?}")))?;
        all.push(format!("{}={}", message.topic, String::from_utf8_lossy(&message.payload)));
    }
    Ok(all)
}

/// During an outage, a device writes many values through one node and then its last through another.
/// `remote` must get all of them, and end with the last.
fn change_node(site: &Cluster, line: &FaultProxy, remote: u16, is_stored: bool) -> Result<()> {
    const OLDER: usize = 2_000;
    let mut watcher = listener(remote, "up/#")?;
    publish(port(site), "up/hello", "")?;
    expect_messages(&mut watcher, &["up/hello="])?;
    line.set(Fault::reset());
    is_down(site, HUB)?;
    let mut device = Client::simple(site.nodes[0].mqtt_port(), "device")?;
    for _ in 0..OLDER / 20 {
        let ids = (0..20).map(|_| device.send_publish("up/state", b"older", 1, true, &[]));
        for id in ids.collect::<Result<Vec<_>>>()? {
            ensure!(device.finish_publish(id, 1)? < 0x80);
        }
    }
    let mut device = Client::simple(site.nodes[1].mqtt_port(), "device")?;
    ensure!(device.publish_retained("up/state", b"newest", 1)? < 0x80);
    line.heal();
    read_until(&mut watcher, |all| {
        all.last().is_some_and(|it| it == "up/state=newest")
            && all.iter().filter(|it| *it == "up/state=older").count() >= OLDER
    })?;
    wait_for_retained(remote, if is_stored { &["up/state=newest"] } else { &[] })
}

#[test]
fn mosquitto_ends_with_the_newest_value_of_a_publisher_that_changed_its_node() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("max_queued_messages 0", &[])? else { return Ok(()) };
    let (site, line) = (Setup::default().start("site", 2)?, proxy(broker.port)?);
    link(&site, line.address().port(), json!({}))?;
    change_node(&site, &line, broker.port, true)
}

#[test]
fn linked_cluster_ends_with_the_newest_value_of_a_publisher_that_changed_its_node() -> Result<()> {
    for retained in ["off", "sync"] {
        // The watcher's queue holds the whole backlog, because a busy machine can make it read too
        // slowly for the replay to wait.
        let hub = Setup::default().config("mqtt.max_mqueue_len = 10000").start(HUB, 1)?;
        let (site, line) = (Setup::default().start("site", 2)?, proxy(port(&hub))?);
        transit::half(&site, &hub, json!({ "server": line.address() }))?;
        transit::half(&hub, &site, json!({ "topics": ["up/#"], "retained": retained }))?;
        running(&site, HUB)?;
        change_node(&site, &line, port(&hub), retained == "sync")?;
    }
    Ok(())
}

#[test]
fn superseded_wills_in_a_backlog_do_not_reach_the_remote() -> Result<()> {
    let hub = single(HUB)?;
    let line = proxy(port(&hub))?;
    let site = site(line.address().port(), json!({}))?;
    let (mut near, mut far) = (listener(port(&site), "up/#")?, listener(port(&hub), "up/#")?);
    let gateways = ["returns", "gone"].map(|it| online(&site.nodes[0], it, &format!("up/{it}")));
    read_until(&mut far, |all| all.len() == 2)?;
    line.set(Fault::reset());
    is_down(&site, HUB)?;
    drop(gateways);
    read_until(&mut near, |all| all.len() == 4)?;
    let _returned = online(&site.nodes[0], "new-id", "up/returns")?;
    line.heal();
    let all = read_until(&mut far, |all| all.iter().any(|it| it == "up/gone=offline"))?;
    assert!(!all.contains(&"up/returns=offline".to_owned()), "{all:?}");
    wait_for_retained(port(&hub), &["up/gone=offline", "up/returns=online"])
}

fn resume_link(node: &Node) -> Result<()> {
    let path = format!("/cluster/links/link/{HUB}/resume");
    node.rest().post(&path, &json!({}))?.expect(200).map(drop)
}

/// Connects a device under its old ID, with a will that is delayed by two seconds.
fn old_connection(site: &Cluster) -> Result<Client> {
    let mut connect = Connect::new("old-id").persistent().will("up/state", b"offline", 1, true);
    connect.will.iter_mut().for_each(|will| will.properties.push(Property::Four(0x18, 2)));
    Ok(Client::connect(port(site), &connect)?.0)
}

/// Breaks that connection, and waits until a new write is newer than its will.
fn break_connection(node: &Node, old: Client) -> Result<()> {
    drop(old);
    eventually(SETTLE, || {
        ensure!(node.rest().get("/clients/old-id")?.expect(200)?["connected"] == false);
        Ok(())
    })?;
    // Writes that are closer than half a second count as concurrent.
    std::thread::sleep(std::time::Duration::from_millis(600));
    Ok(())
}

#[test]
fn newest_value_is_repeated_if_the_acknowledgement_of_an_older_will_was_lost() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let line = proxy(broker.port)?;
    let site = site(line.address().port(), json!({}))?;
    let (node, mut watcher) = (&site.nodes[0], listener(broker.port, "up/#")?);
    let (old, mut new) = (old_connection(&site)?, client(port(&site))?);
    break_connection(node, old)?;
    // The delayed will is published because the newer value is not stored yet.
    node.fail_point("raft::apply", "pause")?;
    let id = new.send_publish("up/state", b"online", 1, true, &[])?;
    metrics_become(node, HUB, |it| it["forwarding"]["success"] == 1)?;
    line.set(Fault { hold_replies: true, ..Fault::default() });
    expect_messages(&mut watcher, &["up/state=online", "up/state=offline"])?;
    node.fail_point("raft::apply", "off")?;
    ensure!(new.finish_publish(id, 1)? < 0x80);
    // The will is not sent again, because it is now known to be outdated.
    line.set(Fault::reset());
    is_down(&site, HUB)?;
    line.heal();
    expect_messages(&mut watcher, &["up/state=online"])?;
    wait_for_retained(broker.port, &["up/state=online"])
}

/// Starts a site with a paused link, in whose buffer an older will has replaced `up/state=online`.
fn site_with_replaced_value(hub: &Cluster) -> Result<Cluster> {
    let classes = json!([{ "name": "state", "topics": ["up/#"], "latest": true }]);
    let site = site(port(hub), json!({ "classes": classes }))?;
    let (node, link) = (&site.nodes[0], format!("/cluster/links/link/{HUB}"));
    let apply = |actions| node.fail_point("raft::apply", actions);
    let (old, mut new) = (old_connection(&site)?, client(port(&site))?);
    node.rest().post(&format!("{link}/pause"), &json!({}))?.expect(200)?;
    break_connection(node, old)?;
    // The delayed will is published because the newer value is not stored yet.
    apply("pause")?;
    let id = new.send_publish("up/state", b"online", 1, true, &[])?;
    let replaced = metrics_become(node, HUB, |it| it["forwarding"]["dropped_replaced"] == 1);
    apply("off")?;
    replaced?;
    ensure!(new.finish_publish(id, 1)? < 0x80);
    Ok(site)
}

#[test]
fn newest_value_crosses_although_an_older_will_has_replaced_it_in_a_latest_class() -> Result<()> {
    let hub = single(HUB)?;
    let site = site_with_replaced_value(&hub)?;
    resume_link(&site.nodes[0])?;
    wait_for_retained(port(&hub), &["up/state=online"])
}

#[test]
fn newest_value_is_repeated_although_the_disk_is_full() -> Result<()> {
    let hub = single(HUB)?;
    let mut site = site_with_replaced_value(&hub)?;
    let node = &mut site.nodes[0];
    node.disable_log_check();
    // Hold the repeat back until the disk is full, because resuming the link needs a disk write.
    node.fail_point("link-store::round", "pause")?;
    resume_link(node)?;
    node.fail_point("disk::write", "return(full)")?;
    node.fail_point("link-store::round", "off")?;
    wait_for_retained(port(&hub), &["up/state=online"])?;
    node.fail_point("disk::write", "off")
}

/// Region `dies` is killed, and one of its two devices connects to region `stays`. Meanwhile the
/// link `paused` of that region is disabled, so that it misses the device's new "online".
fn region_restarts(dies: &mut Cluster, stays: &Cluster, paused: Option<&str>) -> Result<()> {
    let enable = |is_on: bool| -> Result<()> {
        let Some(link) = paused else { return Ok(()) };
        change_link(stays, link, &json!({ "enable": is_on }))?;
        link_becomes(stays, link, |it| (it["status"] == "stopped") != is_on).map(drop)
    };
    let _old = ["s/moves", "s/gone"].map(|topic| online(&dies.nodes[0], topic, topic));
    wait_for_retained(port(stays), &["s/gone=online", "s/moves=online"])?;
    dies.nodes[0].kill();
    enable(false)?;
    let _moved = online(&stays.nodes[0], "s/moves", "s/moves")?;
    enable(true)?;
    dies.nodes[0].start()?;
    let expected = ["s/gone=offline", "s/moves=online"];
    [stays, dies, stays].into_iter().try_for_each(|side| wait_for_retained(port(side), &expected))
}

#[test]
fn wills_of_a_restarted_region_yield_to_devices_that_moved_over_a_cluster_link() -> Result<()> {
    for paused in [None, Some("a")] {
        let (mut a, b) = (single("a")?, single("b")?);
        for (local, remote) in [(&a, &b), (&b, &a)] {
            transit::half(local, remote, json!({ "retained": "sync", "topics": ["s/#"] }))?;
        }
        region_restarts(&mut a, &b, paused)?;
    }
    Ok(())
}

#[test]
fn wills_of_a_restarted_site_or_hub_yield_to_devices_that_moved_over_an_mqtt_link() -> Result<()> {
    for is_hub_lost in [false, true] {
        let mut hub = single(HUB)?;
        let mut site =
            site(port(&hub), json!({ "retained": "sync", "topics": ["s/#"], "send": ["s/#"] }))?;
        match is_hub_lost {
            true => region_restarts(&mut hub, &site, None)?,
            false => region_restarts(&mut site, &hub, None)?,
        }
    }
    Ok(())
}

#[test]
fn backdated_write_that_the_remote_supersedes_does_not_block_the_link() -> Result<()> {
    let (a, b) = (single("a")?, single("b")?);
    transit::half(&a, &b, json!({}))?;
    transit::half(&b, &a, json!({ "retained": "sync", "topics": ["s/#"] }))?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let (mut device, mut far) = (client(port(&a))?, listener(port(&b), "s/later")?);
    a.nodes[0].signal(Signal::SIGSTOP)?;
    let id = device.send_publish("s/value", b"old", 1, true, &[])?;
    // A worker backdates its input after a hang of more than a second.
    std::thread::sleep(std::time::Duration::from_secs(2));
    retain(port(&b), &["s/value=new"])?;
    a.nodes[0].signal(Signal::SIGCONT)?;
    ensure!(device.finish_publish(id, 1)? < 0x80);
    ensure!(device.publish("s/later", b"1", 1)? < 0x80);
    expect_messages(&mut far, &["s/later=1"])?;
    metrics_become(&a.nodes[0], "b", |it| it["buffer"]["messages"] == 0)?;
    wait_for_retained(port(&b), &["s/value=new"])
}

const MOVED: usize = 400;

/// A persistent device publishes the numbers below `MOVED`. Before the last one, its node is drained,
/// or killed if it `crashes`.
fn publish_through_two_nodes(site: &mut Cluster, crashes: bool) -> Result<Vec<String>> {
    let connect = Connect::new("device").persistent();
    let (mut device, _) = Client::connect(site.nodes[0].mqtt_port(), &connect)?;
    for number in 0..MOVED {
        if number == MOVED - 1 {
            if crashes {
                site.nodes[0].wait_for_copies()?;
                site.nodes[0].kill();
            } else {
                on_node(&site.nodes[0], &["cluster", "drain", "--timeout", "120s"], 0)?;
            }
            (device, _) =
                eventually(SETTLE, || Client::connect(site.nodes[1].mqtt_port(), &connect))?;
        }
        let id =
            device.send_publish("up/n", number.to_string().as_bytes(), 1, number % 2 == 1, &[])?;
        ensure!(device.finish_publish(id, 1)? < 0x80);
    }
    Ok((0..MOVED).map(|number| format!("up/n={number}")).collect())
}

#[test]
fn planned_move_keeps_a_publishers_order_over_every_kind_of_link() -> Result<()> {
    change_of_node_keeps_the_order(false)
}

#[test]
fn crash_keeps_a_publishers_order_over_every_kind_of_link() -> Result<()> {
    change_of_node_keeps_the_order(true)
}

fn change_of_node_keeps_the_order(crashes: bool) -> Result<()> {
    let mut site = Setup::default().config("cluster.lost_after = 1h").start("site", 3)?;
    let (hub, peer) = (single(HUB)?, single("peer")?);
    let receiver = Receiver::start()?;
    let lines = [proxy(port(&hub))?, proxy(port(&peer))?, proxy(receiver.address.port())?];
    let mut watchers = [listener(port(&hub), "up/#")?, listener(port(&peer), "up/#")?];
    link(&site, lines[0].address().port(), json!({}))?;
    transit::half(&site, &peer, json!({ "server": lines[1].address() }))?;
    transit::half(&peer, &site, json!({ "topics": ["up/#"] }))?;
    let server = format!("http://{}/in", lines[2].address());
    create_link(
        &site,
        &json!({ "name": "hook", "protocol": "http", "server": server, "send": ["up/#"] }),
    )?;
    site.nodes.iter().try_for_each(|node| routes_learnt(node, "peer", 1))?;
    lines.iter().for_each(|line| line.set(Fault::reset()));
    let expected = publish_through_two_nodes(&mut site, crashes)?;
    lines.iter().for_each(FaultProxy::heal);
    for watcher in &mut watchers {
        assert_eq!(read_until(watcher, |all| all.len() == MOVED)?, expected);
    }
    let posted = receiver.accepted(MOVED)?.into_iter().map(|it| it.json());
    let posted = posted.map(|it| format!("up/n={}", it["payload"].as_str().unwrap_or_default()));
    assert_eq!(Vec::from_iter(posted), expected);
    watchers.iter_mut().try_for_each(Client::expect_silence)
}

#[test]
fn messages_wait_only_until_lost_after_for_a_node_that_stopped_with_a_backlog() -> Result<()> {
    let mut site = Setup::default().config("cluster.lost_after = 2s").start("site", 3)?;
    let hub = single(HUB)?;
    let (line, mut watcher) = (proxy(port(&hub))?, listener(port(&hub), "up/#")?);
    link(&site, line.address().port(), json!({}))?;
    line.set(Fault::reset());
    let expected = publish_through_two_nodes(&mut site, false)?;
    site.nodes[0].kill();
    line.heal();
    let all = read_until(&mut watcher, |all| {
        all.last() == expected.last() && expected.iter().all(|it| all.contains(it))
    })?;
    assert!(all.len() <= 2 * MOVED);
    wait_for_retained(port(&hub), &[&expected[MOVED - 1]])
}

#[test]
fn order_survives_the_loss_of_a_link_buffer_after_a_planned_move() -> Result<()> {
    let mut site = Setup::default().config("cluster.lost_after = 1h").start("site", 3)?;
    let hub = single(HUB)?;
    let (line, mut watcher) = (proxy(port(&hub))?, listener(port(&hub), "up/#")?);
    link(&site, line.address().port(), json!({}))?;
    site.wait_for_copies()?;
    line.set(Fault::reset());
    let expected = publish_through_two_nodes(&mut site, false)?;
    site.nodes[0].stop()?;
    std::fs::remove_dir_all(site.nodes[0].data_dir().join("links").join(HUB).join("buffer"))?;
    line.heal();
    site.nodes[0].start()?;
    assert_eq!(read_until(&mut watcher, |all| all.len() == MOVED)?, expected);
    Ok(())
}

#[test]
fn link_that_waits_for_a_stopped_node_names_that_node() -> Result<()> {
    let mut site = Setup::default().config("cluster.lost_after = 1h").start("site", 3)?;
    let hub = single(HUB)?;
    let line = proxy(port(&hub))?;
    link(&site, line.address().port(), json!({}))?;
    line.set(Fault::reset());
    publish_through_two_nodes(&mut site, false)?;
    site.nodes[0].kill();
    line.heal();
    let cause = format!("they wait for the earlier messages of {}", site.nodes[0].options.name);
    link_becomes(&site, HUB, |it| it.to_string().contains(&cause)).map(drop)
}

#[test]
fn node_that_wakes_from_a_hang_does_not_send_its_recovered_backlog() -> Result<()> {
    let (site, hub) = (Setup::default().start("site", 3)?, single(HUB)?);
    let (line, mut watcher) = (proxy(port(&hub))?, listener(port(&hub), "up/#")?);
    link(&site, line.address().port(), json!({}))?;
    running(&site, HUB)?;
    let act = |node: &Node, action| {
        node.rest().post(&format!("/cluster/links/link/{HUB}/{action}"), &json!({}))?.expect(200)
    };
    act(&site.nodes[2], "pause")?;
    let connect = Connect::new("device").persistent();
    let (mut device, _) = Client::connect(site.nodes[2].mqtt_port(), &connect)?;
    (0..50).try_for_each(|_| device.publish("up/n", b"older", 1).map(drop))?;
    site.nodes[2].wait_for_copies()?;
    site.nodes[2].signal(Signal::SIGSTOP)?;
    let (mut device, _) =
        eventually(SETTLE, || Client::connect(site.nodes[0].mqtt_port(), &connect))?;
    device.publish("up/n", b"newest", 1)?;
    eventually(SETTLE, || act(&site.nodes[0], "resume"))?;
    read_until(&mut watcher, |all| all.last().is_some_and(|it| it == "up/n=newest"))?;
    site.nodes[2].signal(Signal::SIGCONT)?;
    metrics_become(&site.nodes[2], HUB, |it| it["buffer"]["messages"] == 0)?;
    running(&site, HUB)?;
    watcher.expect_silence()
}

#[test]
fn deletion_during_an_outage_arrives_and_unchanged_values_are_not_repeated() -> Result<()> {
    for retained in ["off", "sync"] {
        let hub = single(HUB)?;
        let (line, mut far) = (proxy(port(&hub))?, listener(port(&hub), "up/#")?);
        let site = site(line.address().port(), json!({ "retained": retained }))?;
        retain(port(&site), &["up/kept=1", "up/removed=1"])?;
        expect_messages(&mut far, &["up/kept=1", "up/removed=1"])?;
        metrics_become(&site.nodes[0], HUB, |it| it["buffer"]["messages"] == 0)?;
        line.set(Fault::reset());
        is_down(&site, HUB)?;
        retain(port(&site), &["up/removed="])?;
        line.heal();
        expect_messages(&mut far, &["up/removed="])?;
        wait_for_retained(port(&hub), &["up/kept=1"])?;
        far.expect_silence()?;
    }
    Ok(())
}

#[test]
fn live_retained_message_is_stored_over_mqtt_311_although_its_flag_is_cleared() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let site = site(broker.port, json!({ "retained": "sync", "mqtt": { "version": "3.1.1" } }))?;
    subscribed(&site, 1)?;
    retain(broker.port, &["down/a=1", "down/a=2"])?;
    wait_for_retained(port(&site), &["down/a=2"])
}

#[test]
fn application_that_subscribes_and_announces_itself_at_once_gets_the_answer() -> Result<()> {
    let hub = single(HUB)?;
    let site = site(port(&hub), json!({}))?;
    let mut far = listener(port(&hub), "up/#")?;
    for round in 0..10 {
        let (topic, mut application) = (format!("down/{round}"), client(port(&site))?);
        application.subscribe(&topic, 1)?;
        application.publish("up/birth", b"online", 0)?;
        expect_messages(&mut far, &["up/birth=online"])?;
        publish(port(&hub), &topic, "answer")?;
        expect_messages(&mut application, &[&format!("{topic}=answer")])?;
    }
    Ok(())
}
