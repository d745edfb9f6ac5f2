//! Remote brokers that echo messages, throttle or enforce quotas. Each is simulated by a mosquitto
//! behind a proxy that rewrites packets.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster_tests::harness::Fault;
use cluster_tests::harness::links::{change_link, metrics_become};

use crate::brokers::{Foreign, Remote};
use crate::retained::{retain, wait_for_retained, wait_for_retained_count};
use crate::*;

const CONNECT: u8 = 1;
const PUBLISH: u8 = 3;
const SUBSCRIBE: u8 = 8;
const UNSUBSCRIBE: u8 = 10;
/// Later packets overtake one that ends with these bytes.
const LATE: &[u8] = b"late";

/// Inspects or edits each packet (type and body) in one direction of a connection. Returning false
/// closes the connection, and emptying a PUBLISH drops it.
type Filter = Box<dyn FnMut(u8, &mut Vec<u8>) -> bool + Send>;

fn passes() -> Filter {
    Box::new(|_, _| true)
}

/// Starts a proxy to `broker` and returns its port. For each connection, `filters` creates the
/// filter towards the broker and the one from it.
fn relay(broker: &Foreign, filters: fn() -> (Filter, Filter)) -> Result<u16> {
    let (listener, target) = (TcpListener::bind("127.0.0.1:0")?, broker.port);
    let port = listener.local_addr()?.port();
    std::thread::spawn(move || -> Result<()> {
        loop {
            let (link, _) = listener.accept()?;
            let (broker, (towards, from)) = (TcpStream::connect(("127.0.0.1", target))?, filters());
            for (input, output, mut filter) in
                [(link.try_clone()?, broker.try_clone()?, towards), (broker, link, from)]
            {
                std::thread::spawn(move || {
                    while let Ok(true) = pass_packet(&input, &output, &mut filter) {}
                    [input, output].iter().for_each(|it| _ = it.shutdown(Shutdown::Both));
                });
            }
        }
    });
    Ok(port)
}

fn pass_packet(mut input: &TcpStream, mut output: &TcpStream, filter: &mut Filter) -> Result<bool> {
    let mut byte = || {
        let mut byte = [0];
        input.read_exact(&mut byte).map(|()| byte[0])
    };
    let (first, mut length) = (byte()?, 0);
    for shift in [0, 7, 14, 21] {
        let next = byte()?;
        length |= usize::from(next & 0x7F) << shift;
        if next < 0x80 {
            break;
        }
    }
    let (mut body, mut packet) = (vec![0; length], Vec::new());
    input.read_exact(&mut body)?;
    if !filter(first >> 4, &mut body) {
        return Ok(false);
    }
    cluster_tests::client::frame(&mut packet, first, &body);
    output.set_nodelay(true)?;
    if body.ends_with(LATE) {
        let (mut output, packet) = (output.try_clone()?, packet);
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_secs(2));
            output.write_all(&packet)
        });
    } else if !body.is_empty() || first >> 4 != PUBLISH {
        output.write_all(&packet)?;
    }
    Ok(true)
}

fn sync_ends(site: &Cluster, state: &str) -> Result<Value> {
    link_becomes(site, HUB, |link| link["retained_sync"]["state"] == state)
}

fn store(port: u16, topics: impl Iterator<Item = String>) -> Result<()> {
    let mut writer = client(port)?;
    topics.map(|topic| writer.publish_retained(&topic, b"x", 1)).try_for_each(|it| it.map(drop))
}

#[test]
fn echo_from_a_remote_that_ignores_the_bridge_bit_is_filtered_out() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let echoing = relay(&broker, || {
        let clear_bit = |kind, body: &mut Vec<u8>| {
            body.iter_mut().skip(6).take(1).filter(|_| kind == CONNECT).for_each(|it| *it &= 0x7F);
            true
        };
        (Box::new(clear_bit), passes())
    })?;
    let both = json!({ "topics": ["t/#"], "send": ["t/#"], "mqtt": { "version": "3.1.1" } });
    let site = site(echoing, both)?;
    let (mut here, mut there) = (listener(port(&site), "t/#")?, listener(broker.port, "t/#")?);
    for payload in ["1", "1", "2"] {
        publish(port(&site), "t/a", payload)?;
    }
    expect_messages(&mut there, &["t/a=1", "t/a=1", "t/a=2"])?;
    publish(broker.port, "t/a", "from there")?;
    expect_messages(&mut here, &["t/a=1", "t/a=1", "t/a=2", "t/a=from there"])?;
    assert_eq!(warns(&site, "remote_echoes")?["session"]["loop_prevention"], "echo_filter");
    Ok(())
}

#[test]
fn retained_sync_completes_with_a_remote_that_pauses_between_values() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    store(broker.port, (0..300).map(|number| format!("down/{number}")))?;
    let pacing = relay(&broker, || {
        let mut count = 0;
        let pause = move |kind, _: &mut Vec<u8>| {
            count += usize::from(kind == PUBLISH);
            if kind == PUBLISH && count % 100 == 1 {
                std::thread::sleep(Duration::from_secs(1));
            }
            true
        };
        (passes(), Box::new(pause))
    })?;
    let site = site(pacing, json!({ "retained": "sync" }))?;
    assert_eq!(sync_ends(&site, "complete")?["retained_sync"]["received"], 300);
    wait_for_retained_count(&site, 300)
}

#[test]
fn value_whose_answer_is_overtaken_by_that_to_a_later_subscription_is_not_deleted() -> Result<()> {
    static IS_PACING: AtomicBool = AtomicBool::new(false);
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    retain(broker.port, &["down/a=1", "down/b=late"])?;
    let pacing = relay(&broker, || {
        let mut is_first = IS_PACING.load(Ordering::SeqCst);
        let omit_once = move |_, body: &mut Vec<u8>| {
            if body.ends_with(LATE) && std::mem::take(&mut is_first) {
                body.clear();
            }
            true
        };
        (passes(), Box::new(omit_once))
    })?;
    let site = site(pacing, json!({ "retained": "sync" }))?;
    wait_for_retained_count(&site, 2)?;
    let mut watcher = listener(port(&site), "down/b")?;
    IS_PACING.store(true, Ordering::SeqCst);
    change_link(&site, HUB, &json!({ "topics": ["down/+"] }))?;
    sync_ends(&site, "incomplete")?;
    ensure!(watcher.payloads_until_silence()?.iter().all(|it| it == LATE), "it was deleted");
    wait_for_retained_count(&site, 2)
}

#[test]
fn unchanged_remote_value_replaces_no_later_write_or_deletion() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    retain(broker.port, &["t/door=offline", "t/gone=old", "t/other=1"])?;
    // The remote delivers what the link sends but does not store it, like EMQX on a cluster link.
    let (line, mqtt) = (proxy(broker.port)?, json!({ "retain": false, "session_expiry": "0s" }));
    let both = json!({ "topics": ["t/#"], "send": ["t/#"], "retained": "sync", "mqtt": mqtt });
    let site = site(line.address().port(), both)?;
    wait_for_retained_count(&site, 3)?;
    retain(port(&site), &["t/door=online", "t/gone=", "t/other=2"])?;
    metrics_become(&site.nodes[0], HUB, |it| it["forwarding"]["success"] == 3)?;
    line.set(Fault::reset());
    is_down(&site, HUB)?;
    retain(broker.port, &["t/other=3"])?;
    line.heal();
    wait_for_retained(port(&site), &["t/door=online", "t/other=3"])
}

#[test]
fn interrupted_retained_sync_keeps_the_values_received_so_far() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    store(broker.port, (0..300).map(|number| format!("down/{number}")))?;
    let breaking = relay(&broker, || {
        let mut count = 0;
        let cut = move |kind, _: &mut Vec<u8>| {
            count += usize::from(kind == PUBLISH);
            count <= 200
        };
        (passes(), Box::new(cut))
    })?;
    let site = site(breaking, json!({ "retained": "sync" }))?;
    sync_ends(&site, "incomplete")?;
    wait_for_retained_count(&site, 200)
}

/// Parses the topic filters of an MQTT 3.1.1 SUBSCRIBE or UNSUBSCRIBE.
fn filters(kind: u8, body: &[u8]) -> Vec<Vec<u8>> {
    let mut rest = &body[2..];
    std::iter::from_fn(|| {
        let (length, after) = rest.split_first_chunk()?;
        let (filter, after) = after.split_at(u16::from_be_bytes(*length).into());
        rest = &after[usize::from(kind == SUBSCRIBE)..];
        Some(filter.to_vec())
    })
    .collect()
}

/// Simulates the documented limits of AWS IoT Core: at most 50 subscriptions, and no retained
/// messages for wildcard filters.
fn hosted_broker() -> (Filter, Filter) {
    let mut held = BTreeSet::new();
    let limit = move |kind, body: &mut Vec<u8>| {
        if kind == SUBSCRIBE {
            held.extend(filters(kind, body));
            // Replace `#` with `-`, so that a wildcard filter matches nothing.
            body.iter_mut().skip(2).filter(|it| **it == b'#').for_each(|it| *it = b'-');
        } else if kind == UNSUBSCRIBE {
            filters(kind, body).iter().for_each(|filter| _ = held.remove(filter));
        }
        held.len() <= 50
    };
    (Box::new(limit), passes())
}

#[test]
fn retained_sync_respects_a_subscription_quota_and_warns_of_ignored_wildcards() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let topics = || (0..130).map(|number| format!("down/{number}"));
    store(broker.port, topics())?;
    let site = site(broker.port, json!({ "retained": "sync", "mqtt": { "version": "3.1.1" } }))?;
    sync_ends(&site, "complete")?;
    change_link(&site, HUB, &json!({ "enable": false }))?;
    link_becomes(&site, HUB, |link| link["status"] != "running")?;
    let mut writer = client(broker.port)?;
    topics().try_for_each(|topic| writer.publish_retained(&topic, b"new", 0).map(drop))?;
    let server = format!("127.0.0.1:{}", relay(&broker, hosted_broker)?);
    change_link(&site, HUB, &json!({ "enable": true, "server": server }))?;
    warns(&site, "retained_wildcards_ignored")?;
    assert_eq!(sync_ends(&site, "incomplete")?["retained_sync"]["repaired"], 130);
    Ok(())
}

#[test]
fn send_only_link_restores_retained_values_after_the_remote_loses_them() -> Result<()> {
    let Some(mut broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let site = single("site")?;
    retain(port(&site), &["up/a=1", "up/b=2", "other=3"])?;
    link(&site, broker.port, json!({ "topics": [], "retained": "sync" }))?;
    wait_for_retained(broker.port, &["up/a=1", "up/b=2"])?;
    broker.stop()?;
    broker.start()?;
    wait_for_retained(broker.port, &["up/a=1", "up/b=2"])
}

#[test]
fn values_are_restored_at_a_remote_that_restarts_during_a_comparison() -> Result<()> {
    let Some(mut broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let site = single("site")?;
    [port(&site), broker.port].into_iter().try_for_each(|side| retain(side, &["up/a=1"]))?;
    link(&site, broker.port, json!({ "retained": "sync" }))?;
    link_becomes(&site, HUB, |link| link["retained_sync"]["received"] == 1)?;
    broker.stop()?;
    broker.start()?;
    wait_for_retained(broker.port, &["up/a=1"])
}

/// Simulates a busy broker that grants subscriptions, but sends retained messages only for the
/// first `ANSWERS` of each connection.
fn busy_broker<const ANSWERS: usize>() -> (Filter, Filter) {
    let mut count = 0;
    let rename = move |kind, body: &mut Vec<u8>| {
        count += usize::from(kind == SUBSCRIBE);
        if kind == SUBSCRIBE && count > ANSWERS {
            // Replace `down` with `dOwn`, so that the filters match nothing.
            body.iter_mut().skip(2).filter(|it| **it == b'o').for_each(|it| *it = b'O');
        }
        true
    };
    (Box::new(rename), passes())
}

/// Syncs two values, and then compares them through `busy`.
fn busy_remote_causes_no_deletion(busy: fn() -> (Filter, Filter)) -> Result<()> {
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    retain(broker.port, &["down/a=1", "down/b=2"])?;
    let site = site(broker.port, json!({ "retained": "sync", "topics": ["down/a", "down/b"] }))?;
    sync_ends(&site, "complete")?;
    change_link(&site, HUB, &json!({ "server": format!("127.0.0.1:{}", relay(&broker, busy)?) }))?;
    link_becomes(&site, HUB, |link| link["retained_sync"]["state"] == "comparing")?;
    let warned = eventually(2 * SETTLE, || warns(&site, "retained_sync_unconfirmed"))?;
    assert_eq!(warned["retained_sync"]["state"], "incomplete");
    wait_for_retained(port(&site), &["down/a=1", "down/b=2"])
}

#[test]
fn retained_sync_deletes_nothing_while_the_remote_is_silent() -> Result<()> {
    busy_remote_causes_no_deletion(busy_broker::<0>)
}

#[test]
fn retained_sync_deletes_nothing_if_the_remote_stops_answering_halfway() -> Result<()> {
    busy_remote_causes_no_deletion(busy_broker::<1>)
}

#[test]
fn inbound_backlog_reaches_a_slow_subscriber_without_loss() -> Result<()> {
    const COUNT: usize = 3_000;
    let config = "max_queued_messages 0\nmax_inflight_messages 0";
    let Some(broker) = Foreign::mosquitto(config, &[])? else { return Ok(()) };
    let line = proxy(broker.port)?;
    let site = site(line.address().port(), json!({}))?;
    let mut subscriber = listener(port(&site), "down/#")?;
    subscribed(&site, 1)?;
    line.set(Fault::reset());
    is_down(&site, HUB)?;
    let mut publisher = client(broker.port)?;
    (0..COUNT).try_for_each(|it| publisher.publish("down/t", &it.to_be_bytes(), 1).map(drop))?;
    line.heal();
    for number in 0..COUNT {
        assert_eq!(next(&mut subscriber)?.payload, number.to_be_bytes());
        // Read at 1 ms per message on average. Sleep once per 50 messages, because few long sleeps
        // are more accurate on a busy machine.
        if number % 50 == 0 {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    Ok(())
}
