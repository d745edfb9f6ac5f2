//! Remote brokers with limited features. No limit may stall the link or cause a reconnect loop.

use cluster_tests::client::Property;
use cluster_tests::harness::links::{adds_up, change_link, metrics_become};

use crate::brokers::Foreign;
use crate::*;

#[test]
fn remote_without_qos_1_or_retain_support_receives_downgraded_messages() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("max_qos 0\nretain_available false", &[])? else {
        return Ok(());
    };
    let site = site(broker.port, json!({}))?;
    let mut there = client(broker.port)?;
    there.subscribe("up/#", 0)?;
    client(port(&site))?.publish_retained("up/x", b"1", 2)?;
    expect_messages(&mut there, &["up/x=1"])?;
    warns(&site, "qos_downgraded")?;
    warns(&site, "retain_unavailable")?;
    // Wait until the link counts the QoS 0 message as sent, which takes a TCP acknowledgement.
    // Otherwise the reconnect below would resend it.
    metrics_become(&site.nodes[0], HUB, |it| it["forwarding"]["success"] == 1)?;
    // A 3.1.1 broker cannot announce that it lacks retain, so set `retain: false` on the link.
    change_link(
        &site,
        HUB,
        &json!({ "mqtt": { "version": "3.1.1", "bridge": false, "retain": false } }),
    )?;
    link_becomes(&site, HUB, |link| link["session"]["version"] == "3.1.1")?;
    client(port(&site))?.publish_retained("up/x", b"2", 0)?;
    expect_messages(&mut there, &["up/x=2"])
}

#[test]
fn oversized_outbound_message_does_not_block_the_next() -> Result<()> {
    for (limit, version, word) in [
        ("max_packet_size 500", "5.0", "packet_too_large"),
        ("message_size_limit 500", "5.0", "packet_too_large"),
        ("max_packet_size 500", "3.1.1", "publish_refused"),
    ] {
        let Some(broker) = Foreign::mosquitto(limit, &[])? else { return Ok(()) };
        let site = site(broker.port, json!({ "mqtt": { "version": version } }))?;
        let mut there = listener(broker.port, "up/#")?;
        publish(port(&site), "up/large", &"x".repeat(600))?;
        publish(port(&site), "up/small", "1")?;
        expect_messages(&mut there, &["up/small=1"])?;
        assert!(warns(&site, word)?["warnings"].to_string().contains("up/large"));
        metrics_become(&site.nodes[0], HUB, |it| {
            adds_up(it) && it["forwarding"]["failed_reasons"][word] == 1
        })?;
    }
    Ok(())
}

#[test]
fn oversized_inbound_message_does_not_block_the_next() -> Result<()> {
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let site = site(broker.port, json!({}))?;
    let mut here = listener(port(&site), "down/#")?;
    subscribed(&site, 1)?;
    publish(broker.port, "down/large", &"x".repeat(2 << 20))?;
    publish(broker.port, "down/small", "1")?;
    expect_messages(&mut here, &["down/small=1"])?;
    warns(&site, "inbound_unusable").map(drop)
}

#[test]
fn link_sends_buffered_messages_within_the_receive_maximum_and_skips_expired_ones() -> Result<()> {
    let hub = Setup::default().config("mqtt.max_inflight = 2").start(HUB, 1)?;
    let site = site(port(&hub), json!({}))?;
    let (mut there, mut here, rest) =
        (listener(port(&hub), "up/#")?, client(port(&site))?, site.nodes[0].rest());
    rest.post("/cluster/links/link/hub/pause", &json!({}))?.expect(200)?;
    let id = here.send_publish("up/x", b"stale", 1, false, &[Property::Four(2, 1)])?;
    here.finish_publish(id, 1)?;
    (0..300).try_for_each(|n| here.publish("up/x", n.to_string().as_bytes(), 1).map(drop))?;
    metrics_become(&site.nodes[0], HUB, |it| it["buffer"]["lag_ms"].as_u64() > Some(1_000))?;
    rest.post("/cluster/links/link/hub/resume", &json!({}))?.expect(200)?;
    (0..300).try_for_each(|n| expect_messages(&mut there, &[&format!("up/x={n}")]))?;
    let metrics = metrics_become(&site.nodes[0], HUB, |it| it["forwarding"]["success"] == 300)?;
    assert_eq!(
        [&metrics["forwarding"]["retried"], &metrics["forwarding"]["dropped_expired"]],
        [0, 1]
    );
    Ok(())
}

#[test]
fn link_resumes_a_remote_session_in_which_another_client_left_qos_2_flows_unfinished() -> Result<()>
{
    let Some(broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let (mut former, _) = Client::connect(broker.port, &Connect::new("site").persistent())?;
    former.subscribe("down/#", 2)?;
    let id = former.send_publish("up/x", b"unfinished", 2, false, &[])?;
    former.ack_code(5, id)?;
    drop(former);
    client(broker.port)?.publish("down/x", b"1", 2)?;
    let site = single("site")?;
    let mut here = listener(port(&site), "down/#")?;
    link(&site, broker.port, json!({}))?;
    publish(broker.port, "down/x", "2")?;
    expect_messages(&mut here, &["down/x=1", "down/x=2"])?;
    let mut there = listener(broker.port, "up/y")?;
    publish(port(&site), "up/y", "3")?;
    expect_messages(&mut there, &["up/y=3"])
}

#[test]
fn refused_control_characters_of_links_rest_and_backups_reach_no_subscriber() -> Result<()> {
    let login = "dashboard.default_password = \"correct horse\"";
    let hub = Setup::default()
        .config(&format!("{login}\nmqtt.refuse_control_characters = false"))
        .start(HUB, 1)?;
    let site = Setup::default().config(login).start("site", 1)?;
    let admin =
        |at: &Cluster| eventually(SETTLE, || at.nodes[0].rest().login("admin", "correct horse"));
    let (there, here) = (admin(&hub)?, admin(&site)?);
    here.post("/publish", &json!({ "topic": "down/imei\r\n", "payload": "1" }))?.expect(400)?;

    link(&site, port(&hub), json!({}))?;
    let mut live = listener(port(&site), "down/#")?;
    subscribed(&site, 1)?;
    publish(port(&hub), "down/imei\r\n", "1")?;
    publish(port(&hub), "down/good", "1")?;
    expect_messages(&mut live, &["down/good=1"])?;
    warns(&site, "inbound_unusable")?;

    for topic in ["old/a\r\n", "old/b"] {
        client(port(&hub))?.publish_retained(topic, b"1", 1)?;
    }
    let retained = there.post("/backup/retained", &json!({}))?.expect(200)?["retained"].clone();
    here.post("/backup/import", &json!({ "version": 1, "retained": retained }))?.expect(204)?;
    let mut late = listener(port(&site), "old/#")?;
    expect_messages(&mut late, &["old/b=1"])?;
    late.expect_silence()
}
