//! The rules of the send engine, each against every kind of link.

mod line;
mod remotes;

use std::ops::Range;

use cluster_tests::chaos::usage::size;
use cluster_tests::harness::links::{adds_up, change_link, metrics_become};
use cluster_tests::harness::{API_KEY, API_SECRET, Node, Rest, on_node};

use crate::*;
use line::Line;
use remotes::{Kind, Linked, Mood, Rig, TOO_LARGE};

/// Defines one test for each pair of a rule and a kind of link. A rule's function names its setup.
macro_rules! for_each_kind {
    ($($rule:ident: $rig:expr,)*) => {$(
        mod $rule {
            use super::*;
            for_each_kind!($rule, $rig; cluster_link Cluster, mqtt_link Mqtt, http Http, kafka Kafka);
        }
    )*};
    ($rule:ident, $rig:expr; $($name:ident $kind:ident),*) => {$(
        #[test]
        fn $name() -> Result<()> {
            Linked::start(Kind::$kind, $rig)?.map_or(Ok(()), super::$rule)
        }
    )*};
}

for_each_kind!(
    clean_restart_keeps_exactly_the_waiting_messages: Rig::narrow(),
    backlog_waits_while_everything_is_refused: Rig::narrow(),
    listed_backlog_is_delivered_once_and_in_order: Rig::with(json!({ "buffer": { "memory_max_bytes": "64KB" } })),
    refused_message_is_dropped_only_after_another_has_succeeded: Rig::narrow(),
    stuck_messages_hold_back_no_others_and_can_be_discarded: Rig::narrow(),
    message_that_outlasts_the_timeouts_on_a_slow_line_is_sent_once: Rig::impatient(),
    busy_remote_gets_everything_without_smaller_batches: Rig::narrow().batched(),
    replay_waits_for_a_slow_reader: Rig::default().batched(),
    alarm_overtakes_a_backlog: Rig::with(json!({ "classes": [{ "name": "alarms", "topics": ["up/ok/alarm"], "priority": 9 }] })),
    volume_cap_counts_the_bytes_on_the_line: Rig::with(json!({ "cap": { "volume": "100KB/month" } })),
    unbroken_long_line_repeats_nothing: Rig::distant(),
);

/// Publishes the numbers on `up/LEVEL`, each padded to about `bytes`.
fn send(linked: &Linked, to: (&str, &str), numbers: Range<usize>, bytes: usize) -> Result<()> {
    send_padded(linked, to, numbers, || "x".repeat(bytes))
}

/// Like [`send`], with a padding that compression shrinks by a quarter at most.
fn send_noise(linked: &Linked, numbers: Range<usize>, bytes: usize) -> Result<()> {
    let noise = || (0..bytes).map(|_| char::from(b'?' + rand::random::<u8>() % 64)).collect();
    send_padded(linked, ("camera", "ok"), numbers, noise)
}

fn send_padded(
    linked: &Linked,
    (client_id, level): (&str, &str),
    numbers: Range<usize>,
    padding: impl Fn() -> String,
) -> Result<()> {
    let mut client = Client::simple(port(&linked.site), client_id)?;
    for number in numbers {
        let payload = format!("{number} {}", padding());
        ensure!(client.publish(&format!("up/{level}"), payload.as_bytes(), 1)? < 0x80);
    }
    Ok(())
}

/// Waits until the link has this many messages in its buffer, and has lost this many.
fn counts(linked: &Linked, buffered: u64, failed: u64, dropped: u64) -> Result<()> {
    metrics_become(&linked.site.nodes[0], HUB, |it| {
        let forwarding = &it["forwarding"];
        it["buffer"]["messages"] == buffered
            && (&forwarding["failed"], &forwarding["dropped"]) == (&json!(failed), &json!(dropped))
            && adds_up(it)
    })
    .map(drop)
}

fn act(linked: &Linked, command: &str) -> Result<()> {
    on_node(&linked.site.nodes[0], &["link", command, HUB], 0).map(drop)
}

fn stuck(linked: &Linked, options: &[&str]) -> Result<String> {
    on_node(&linked.site.nodes[0], &[&["link", "stuck", HUB], options].concat(), 0).map(|it| it.0)
}

fn viewer_sees_no_payload(node: &Node) -> Result<()> {
    let keys = format!("{API_KEY}:{API_SECRET}\nviewer:{API_SECRET}:viewer\n");
    std::fs::write(node.data_dir().with_file_name("api-keys"), keys)?;
    node.signal(nix::sys::signal::Signal::SIGHUP)?;
    let viewer = Rest::new(node.addresses().api, "viewer", API_SECRET);
    let path = format!("/cluster/links/link/{HUB}/stuck");
    let list = eventually(SETTLE, || viewer.get(&path)?.expect(200))?;
    ensure!(list["data"][0]["messages"] == 10 && list["data"][0]["payload"] == "", "{list}");
    // Of the three lists so far, only the administrator's JSON had the payload.
    let reads = node.rest().get("/audit?reads=true")?.expect(200)?;
    ensure!(reads[0]["source"] == API_KEY && reads[1].is_null(), "{reads}");
    Ok(())
}

fn backlog_waits_while_everything_is_refused(mut linked: Linked) -> Result<()> {
    linked.set(Mood::RefusesAll)?;
    send(&linked, ("meter", "ok"), 0..100, 0)?;
    link_becomes(&linked.site, HUB, |link| link["status"] != "running")?;
    eventually(SETTLE, || {
        linked.site.nodes[0].rest().get("/alarms?activated=true")?.expect_text(200, ":hub")
    })?;
    counts(&linked, 100, 0, 0)?;
    // Pause the link, so that no later message is being tried at the moment of the repair.
    act(&linked, "pause")?;
    linked.set(Mood::Healthy)?;
    act(&linked, "resume")?;
    linked.expect("ok", 0..100)?;
    counts(&linked, 0, 0, 0)?;
    running(&linked.site, HUB)
}

/// Most of the backlog is only on disk.
fn listed_backlog_is_delivered_once_and_in_order(linked: Linked) -> Result<()> {
    let buffer = |options: &[&str]| {
        let words = [&["link", "buffer", HUB], options].concat();
        on_node(&linked.site.nodes[0], &words, 0).map(|it| it.0)
    };
    act(&linked, "pause")?;
    send(&linked, ("meter", "ok"), 0..150, 0)?;
    let list: Value = serde_json::from_str(&buffer(&["--all", "--payloads", "-o", "json"])?)?;
    let payloads = list["data"].as_array().into_iter().flatten().map(|it| it["payload"].clone());
    ensure!(payloads.eq((0..150).map(|number| json!(format!("{number} ")))), "{list}");
    ensure!(list["data"][149]["from_clientid"] == "meter" && list["meta"]["count"] == 150);
    let summary = buffer(&["--topics"])?;
    ensure!(summary.contains("up/ok") && summary.contains(" 150 "), "{summary}");
    act(&linked, "resume")?;
    linked.expect("ok", 0..150)?;
    counts(&linked, 0, 0, 0)?;
    ensure!(buffer(&[])?.starts_with("No messages"));
    Ok(())
}

fn refused_message_is_dropped_only_after_another_has_succeeded(linked: Linked) -> Result<()> {
    send(&linked, ("camera", "ok"), 0..1, TOO_LARGE)?;
    warns(&linked.site, "messages_stuck")?;
    counts(&linked, 1, 0, 0)?;
    send(&linked, ("camera", "ok"), 1..4, 0)?;
    linked.expect("ok", 1..4)?;
    counts(&linked, 0, 1, 0)?;
    running(&linked.site, HUB)?;
    let (shown, _) = on_node(&linked.site.nodes[0], &["link", "show", HUB], 0)?;
    let row = shown.lines().find(|it| it.contains(" default ")).unwrap_or_default();
    ensure!(
        Vec::from_iter(row.split_whitespace()).windows(2).any(|it| it == ["3", "1"]),
        "{shown}"
    );
    Ok(())
}

fn stuck_messages_hold_back_no_others_and_can_be_discarded(mut linked: Linked) -> Result<()> {
    linked.set(Mood::OneTopicWaits)?;
    send(&linked, ("gateway", "stuck"), 0..10, 0)?;
    send(&linked, ("meter", "ok"), 0..5, 0)?;
    linked.expect("ok", 0..5)?;
    send(&linked, ("gateway", "ok"), 5..10, 0)?;
    // Two publishers have no common order.
    linked.expect_in_any_order("ok", 0..10)?;
    let link = warns(&linked.site, "messages_stuck")?;
    ensure!(
        link["status"] == "running" && link.to_string().contains("gateway on up/stuck"),
        "{link}"
    );
    ensure!(stuck(&linked, &[])?.contains("up/stuck"));
    act(&linked, "pause")?;
    metrics_become(&linked.site.nodes[0], HUB, |it| it["forwarding"]["inflight"] == 0)?;
    let list: Value = serde_json::from_str(&stuck(&linked, &["-o", "json"])?)?;
    let entry = &list["data"][0];
    ensure!(list["total"] == 1 && entry["messages"] == 10 && entry["payload"] == "0 ", "{list}");
    viewer_sees_no_payload(&linked.site.nodes[0])?;
    stuck(&linked, &["--discard", entry["id"].as_str().unwrap_or_default(), "--yes"])?;
    counts(&linked, 9, 0, 1)?;
    linked.set(Mood::Healthy)?;
    act(&linked, "resume")?;
    linked.expect("stuck", 1..10)?;
    counts(&linked, 0, 0, 1)?;
    ensure!(stuck(&linked, &[])?.starts_with("No messages"));
    Ok(())
}

fn clean_restart_keeps_exactly_the_waiting_messages(mut linked: Linked) -> Result<()> {
    linked.set(Mood::OneTopicWaits)?;
    send(&linked, ("meter", "stuck"), 0..5, 0)?;
    // Four times the buffer's limit passes the stuck messages.
    for first in (0..160).step_by(10) {
        send(&linked, ("camera", "ok"), first..first + 10, 100_000)?;
        counts(&linked, 5, 0, 0)?;
    }
    eventually(SETTLE, || {
        let bytes = size(&linked.site.nodes[0].data_dir().join("links"));
        ensure!(bytes < 8 << 20, "{bytes} bytes");
        Ok(())
    })?;
    act(&linked, "pause")?;
    let mut camera = Client::simple(port(&linked.site), "camera")?;
    camera.publish("up/ok", b"160", 0)?;
    camera.publish("up/ok", b"161", 1)?;
    counts(&linked, 7, 0, 0)?;
    linked.site.nodes[0].stop()?;
    linked.site.nodes[0].start()?;
    act(&linked, "resume")?;
    linked.expect("ok", 0..162)?;
    linked.set(Mood::Healthy)?;
    act(&linked, "resume")?;
    linked.expect("stuck", 0..5)?;
    counts(&linked, 0, 0, 0)
}

fn message_that_outlasts_the_timeouts_on_a_slow_line_is_sent_once(
    mut linked: Linked,
) -> Result<()> {
    linked.line(Line::Slow(16_000))?;
    let before = linked.bytes_on_the_line()?;
    send_noise(&linked, 0..1, 150_000)?;
    send_noise(&linked, 1..20, 100)?;
    counts(&linked, 0, 0, 0)?;
    let bytes = linked.bytes_on_the_line()? - before;
    ensure!((110_000..200_000).contains(&bytes), "{bytes} bytes have crossed");
    linked.line(Line::Clear)?;
    linked.expect("ok", 0..20)
}

fn busy_remote_gets_everything_without_smaller_batches(mut linked: Linked) -> Result<()> {
    act(&linked, "pause")?;
    linked.set(Mood::Busy)?;
    send(&linked, ("meter", "stuck"), 0..200, 0)?;
    act(&linked, "resume")?;
    metrics_become(&linked.site.nodes[0], HUB, |it| {
        it["forwarding"]["retried"].as_u64() > Some(2)
    })?;
    counts(&linked, 200, 0, 0)?;
    let before = linked.requests()?;
    linked.set(Mood::Healthy)?;
    counts(&linked, 0, 0, 0)?;
    // MQTT has no batches.
    let requests = linked.requests()?.zip(before).map(|(now, before)| now - before);
    ensure!(requests.is_none_or(|count| count < 20), "{requests:?} requests");
    linked.expect_in_any_order("stuck", 0..200)
}

fn replay_waits_for_a_slow_reader(mut linked: Linked) -> Result<()> {
    linked.set(Mood::Slow)?;
    linked.line(Line::Cut)?;
    // This is twice the queue of a session at a hub.
    send(&linked, ("meter", "ok"), 0..2_000, 0)?;
    linked.line(Line::Clear)?;
    linked.expect("ok", 0..2_000)?;
    counts(&linked, 0, 0, 0)
}

fn alarm_overtakes_a_backlog(mut linked: Linked) -> Result<()> {
    act(&linked, "pause")?;
    send_noise(&linked, 0..200, 1_000)?;
    linked.line(Line::Slow(16_000))?;
    act(&linked, "resume")?;
    metrics_become(&linked.site.nodes[0], HUB, |it| {
        it["forwarding"]["success"].as_u64() > Some(0)
    })?;
    send(&linked, ("camera", "ok/alarm"), 200..201, 0)?;
    metrics_become(&linked.site.nodes[0], HUB, |it| it["classes"][0]["sent"] == 1)?;
    linked.line(Line::Clear)?;
    linked.expect_in_any_order("ok", 0..201)?;
    let place = linked.arrived("ok")?.iter().position(|it| it == "200");
    ensure!(place < Some(180), "the alarm came after {place:?} messages");
    Ok(())
}

fn volume_cap_counts_the_bytes_on_the_line(mut linked: Linked) -> Result<()> {
    send_noise(&linked, 0..300, 1_000)?;
    warns(&linked.site, "volume_used_up")?;
    metrics_become(&linked.site.nodes[0], HUB, |it| it["forwarding"]["inflight"] == 0)?;
    let bytes = linked.bytes_on_the_line()?;
    ensure!((80_000..130_000).contains(&bytes), "{bytes} bytes have crossed");
    change_link(&linked.site, HUB, &json!({ "cap": { "volume": "10MB/month" } }))?;
    linked.expect("ok", 0..300)
}

fn unbroken_long_line_repeats_nothing(mut linked: Linked) -> Result<()> {
    linked.line(Line::Long)?;
    let count = linked.if_pool_adapts(2_000, 320);
    act(&linked, "pause")?;
    for first in (0..count).step_by(20) {
        send(&linked, (&format!("meter-{first}"), "ok"), first..first + 20, 0)?;
    }
    act(&linked, "resume")?;
    counts(&linked, 0, 0, 0)?;
    let connections = linked.connections();
    ensure!(connections >= linked.if_pool_adapts(10, 0), "{connections} connections");
    metrics_become(&linked.site.nodes[0], HUB, |it| it["forwarding"]["retried"] == 0)?;
    linked.expect_in_any_order("ok", 0..count)
}
