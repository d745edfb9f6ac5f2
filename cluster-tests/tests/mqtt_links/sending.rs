//! The rules of the send engine, each against every kind of link.

mod remotes;

use std::ops::Range;

use cluster_tests::chaos::usage::size;
use cluster_tests::harness::links::{adds_up, metrics_become};
use cluster_tests::harness::on_node;

use crate::*;
use remotes::{Kind, Linked, Mood, TOO_LARGE};

/// Defines one test for each pair of a rule and a kind of link.
macro_rules! for_each_kind {
    ($($rule:ident),*) => {$(
        mod $rule {
            for_each_kind!($rule: cluster_link Cluster, mqtt_link Mqtt, http Http, kafka Kafka);
        }
    )*};
    ($rule:ident: $($name:ident $kind:ident),*) => {$(
        #[test]
        fn $name() -> anyhow::Result<()> {
            super::Linked::start(super::Kind::$kind)?.map_or(Ok(()), super::$rule)
        }
    )*};
}

for_each_kind!(
    backlog_waits_while_everything_is_refused,
    refused_message_is_dropped_only_after_another_has_succeeded,
    stuck_messages_hold_back_no_others_and_can_be_discarded,
    clean_restart_keeps_exactly_the_waiting_messages
);

/// Publishes the numbers on `up/LEVEL`, each padded to about `bytes`.
fn send(
    linked: &Linked,
    (client_id, level): (&str, &str),
    numbers: Range<usize>,
    bytes: usize,
) -> Result<()> {
    let mut client = Client::simple(port(&linked.site), client_id)?;
    for number in numbers {
        let payload = format!("{number} {}", "x".repeat(bytes));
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

fn refused_message_is_dropped_only_after_another_has_succeeded(linked: Linked) -> Result<()> {
    send(&linked, ("camera", "ok"), 0..1, TOO_LARGE)?;
    warns(&linked.site, "messages_stuck")?;
    counts(&linked, 1, 0, 0)?;
    send(&linked, ("camera", "ok"), 1..4, 0)?;
    linked.expect("ok", 1..4)?;
    counts(&linked, 0, 1, 0)?;
    running(&linked.site, HUB)
}

fn stuck_messages_hold_back_no_others_and_can_be_discarded(mut linked: Linked) -> Result<()> {
    linked.set(Mood::OneTopicWaits)?;
    send(&linked, ("gateway", "stuck"), 0..10, 0)?;
    send(&linked, ("meter", "ok"), 0..5, 0)?;
    linked.expect("ok", 0..5)?;
    send(&linked, ("gateway", "ok"), 5..10, 0)?;
    linked.expect("ok", 0..10)?;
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
