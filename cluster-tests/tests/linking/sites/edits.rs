//! A hub that changes a site's terms while the site keeps its login, and traces between the two.

use cluster_tests::client::Property;
use cluster_tests::harness::Fault;

use super::demand::linked;
use super::*;
use crate::trace::{EXPIRY, Trace};

fn edit(hub: &Cluster, words: &str) -> Result<()> {
    link(hub, &format!("edit-site a {words}"), 0, "receives")
}

fn edit_is_pending(hub: &Cluster, expected: bool) -> Result<()> {
    eventually(2 * WAIT_TIMEOUT, || {
        let site = hub.nodes[0].rest().get("/sites")?.expect(200)?["data"][0].take();
        anyhow::ensure!(site["edit_pending"] == expected, "{site}");
        Ok(())
    })
}

fn is_routed(hub: &Cluster, filter: &str) -> Result<()> {
    eventually(WAIT_TIMEOUT, || hub.nodes[0].rest().get("/routes")?.expect_text(200, filter))
}

#[test]
fn site_follows_edited_topics_without_a_new_token() -> Result<()> {
    let terms = "--prefix p/a/ --from-site data/# --to-site orders/# --ceiling #";
    let (hub, site, _line) = linked(2, 2, terms)?;
    let (mut service, mut device) = (subscriber(&hub, "p/a/alarms/#")?, subscriber(&site, "news")?);
    let mut old = subscriber(&hub, "p/a/data/#")?;
    edit(&hub, "--from-site alarms/# --to-site news")?;
    edit_is_pending(&hub, false)?;
    is_routed(&hub, "p/a/news")?;
    publish(&hub, "p/a/news")?;
    assert_eq!(device.payload()?, b"p/a/news");
    ["data/1", "alarms/1"].iter().try_for_each(|topic| publish(&site, topic))?;
    assert_eq!(service.payload()?, b"alarms/1");
    old.expect_silence()?;
    link(&site, "show hub", 0, "alarms/#")?;
    link(&hub, "edit-site nobody --topic t", 3, "nobody")?;
    link(&hub, "edit-site a --topic t/#/u", 1, "t/#/u")
}

#[test]
fn site_that_is_offline_during_an_edit_keeps_its_queue_and_follows_later() -> Result<()> {
    let (hub, site, line) = linked(1, 1, "--from-site data/# --to-site orders/# --ceiling #")?;
    let (mut service, mut device) = (subscriber(&hub, "data/#")?, subscriber(&site, "orders/#")?);
    is_routed(&hub, "orders/#")?;
    line.set(Fault::reset());
    link_becomes(&site, "hub", |link| link["status"] != "running")?;
    publish(&hub, "orders/1")?;
    publish(&site, "data/1")?;
    edit(&hub, "--from-site data/# --from-site alarms/#")?;
    edit_is_pending(&hub, true)?;
    line.heal();
    assert_eq!(device.payload()?, b"orders/1");
    assert_eq!(service.payload()?, b"data/1");
    edit_is_pending(&hub, false)
}

#[test]
fn narrowing_the_topics_of_an_offline_site_loses_no_message_that_stays_allowed() -> Result<()> {
    let (mut hub, site, line) = linked(1, 1, "--prefix p/a/ --to-site orders/#")?;
    let mut device = subscriber(&site, "orders/#")?;
    is_routed(&hub, "p/a/orders/#")?;
    line.set(Fault::reset());
    link_becomes(&site, "hub", |link| link["status"] != "running")?;
    hub.nodes[0].stop()?;
    hub.nodes[0].start()?;
    eventually(WAIT_TIMEOUT, || edit(&hub, "--to-site orders/urgent/#"))?;
    ["p/a/orders/1", "p/a/orders/urgent/1"].iter().try_for_each(|it| publish(&hub, it))?;
    assert_eq!(hub.nodes[0].rest().get("/sites")?.expect(200)?["data"][0]["queued"], 1);
    line.heal();
    assert_eq!(device.payload()?, b"p/a/orders/urgent/1");
    device.expect_silence()
}

#[test]
fn token_still_works_after_the_hub_has_withdrawn_its_topics() -> Result<()> {
    let hub = cluster_tests::harness::links::Setup::default().start("hub", 1)?;
    let site = cluster_tests::harness::links::Setup::default().start("plant", 1)?;
    let words = "link invite a --trust plaintext --topic old/# --ceiling new/#";
    let words = Vec::from_iter(words.split(' '));
    let (token, _) = eventually(WAIT_TIMEOUT, || on_node(&hub.nodes[0], &words, 0))?;
    edit(&hub, "--topic new/#")?;
    let mut service = subscriber(&hub, "new/#")?;
    // The second time, the site has followed the edit before, and has deleted its link since.
    for topic in ["new/1", "new/2"] {
        eventually(WAIT_TIMEOUT, || accept(&site, token.trim()))?;
        link_becomes(&site, "hub", |it| it["send"][0] == "new/#" && it["status"] == "running")?;
        // The stored link is ahead of the running one for a moment.
        eventually(WAIT_TIMEOUT, || {
            publish(&site, topic)?;
            anyhow::ensure!(service.payloads_until_silence()?.contains(&topic.into()));
            Ok(())
        })?;
        link(&site, "rm hub --yes", 0, "deleted")?;
    }
    Ok(())
}

#[test]
fn site_that_does_not_follow_its_hub_keeps_its_topics() -> Result<()> {
    let (hub, site, _line) = linked(1, 1, "--from-site data/# --ceiling #")?;
    let mut mqtt = site.nodes[0].rest().get("/cluster/links/hub")?.expect(200)?["mqtt"].take();
    mqtt["follow_hub"] = json!(false);
    cluster_tests::harness::links::change_link(&site, "hub", &json!({ "mqtt": mqtt }))?;
    let mut service = subscriber(&hub, "#")?;
    edit(&hub, "--from-site #")?;
    edit_is_pending(&hub, true)?;
    ["recipes/1", "data/1"].iter().try_for_each(|topic| publish(&site, topic))?;
    assert_eq!(service.payload()?, b"data/1");
    assert_eq!(
        site.nodes[0].rest().get("/cluster/links/hub")?.expect(200)?["send"],
        json!(["data/#"])
    );
    Ok(())
}

#[test]
fn edits_of_the_hub_keep_the_limits_that_the_site_has_set_itself() -> Result<()> {
    let (hub, site, _line) = linked(1, 1, "--from-site plant/# --to-site orders/# --ceiling #")?;
    link(&site, "edit hub --send plant/public/#", 0, "")?;
    for (words, sent, received) in [
        ("--to-site orders/# --to-site news", "plant/public/#", "news orders/#"),
        ("--from-site alarms/#", "alarms/#", "news orders/#"),
        ("--from-site alarms/# --from-site plant/#", "alarms/# plant/public/#", "news orders/#"),
    ] {
        edit(&hub, words)?;
        let list = |text: &str| json!(Vec::from_iter(text.split(' ')));
        link_becomes(&site, "hub", |it| {
            it["send"] == list(sent) && it["topics"] == list(received)
        })?;
        edit_is_pending(&hub, false)?;
    }
    Ok(())
}

#[test]
fn commands_older_than_the_maximum_age_do_not_reach_a_site_even_after_a_hub_restart() -> Result<()>
{
    let (mut hub, site, line) = linked(1, 1, "--to-site orders/# --max-age 5s")?;
    let mut device = subscriber(&site, "orders/#")?;
    is_routed(&hub, "orders/#")?;
    line.set(Fault::reset());
    link_becomes(&site, "hub", |link| link["status"] != "running")?;
    publish(&hub, "orders/old")?;
    let mut planner = Client::simple(hub.nodes[0].mqtt_port(), "")?;
    planner.publish_retained("orders/mode", b"state", 1)?;
    hub.nodes[0].stop()?;
    hub.nodes[0].start()?;
    std::thread::sleep(Duration::from_secs(6));
    line.heal();
    assert_eq!(device.payload()?, b"state");
    publish(&hub, "orders/new")?;
    let new = device.received()?;
    assert_eq!(new.payload, b"orders/new");
    // The rest of the age limits the wait for a device at the site too.
    assert!(new.properties.iter().any(|it| matches!(it, Property::Four(EXPIRY, ..=5))), "{new:?}");
    Ok(())
}

#[test]
fn trace_continues_from_a_hub_to_its_site_and_back() -> Result<()> {
    let terms = "--prefix p/a/ --from-site data/# --to-site orders/# --allow-trace";
    let (hub, site, _line) = linked(2, 2, terms)?;
    let mut device = Client::simple(site.nodes[1].mqtt_port(), "device")?;
    let mut service = Client::simple(hub.nodes[1].mqtt_port(), "service")?;
    device.subscribe("orders/#", 1)?;
    service.subscribe("p/a/data/#", 1)?;
    is_routed(&hub, "p/a/orders/#")?;

    let down = Trace::start(&hub.nodes[1], &json!({ "topic": "p/a/orders/#" }), "tracing")?;
    down.reaches_all_of(&site)?;
    service.publish("p/a/orders/1", b"stop", 1)?;
    assert_eq!(device.payload()?, b"stop");
    let published = down.step("hub", "received from service")?;
    let arrived = down.step("a", "acknowledged by device")?;
    assert_eq!(arrived["message_id"], published["message_id"]);
    assert_eq!(arrived["topic"], "orders/1");

    let up = Trace::start(&site.nodes[0], &json!({ "clientid": "device" }), "tracing")?;
    up.reaches_all_of(&hub)?;
    device.publish("data/1", b"7", 1)?;
    let received = service.received()?;
    assert!(!format!("{received:?}").contains("spanmq-trace"), "{received:?}");
    assert_eq!(up.step("hub", "delivered to service")?["topic"], "p/a/data/1");
    std::thread::sleep(Duration::from_secs(1));
    assert!(!up.becomes(|_| true)?.to_string().contains("not_requested"));

    // A site sees only its own topics at the hub.
    let all = Trace::start(&site.nodes[0], &json!({ "clientid": "service" }), "tracing")?;
    all.reaches_all_of(&hub)?;
    ["p/b/orders/1", "p/a/orders/2"]
        .iter()
        .try_for_each(|it| service.publish(it, b"", 1).map(drop))?;
    all.step("hub", "received from service")?;
    assert!(!all.becomes(|_| true)?.to_string().contains("p/b/"));

    edit(&hub, "--allow-trace=false")?;
    Trace::start(&site.nodes[0], &json!({ "topic": "data/#" }), "not_allowed").map(drop)
}

#[test]
fn traced_message_from_one_site_reaches_another_unchanged() -> Result<()> {
    let (hub, first, _line) = linked(1, 1, "--topic news --allow-trace")?;
    let second = cluster_tests::harness::links::Setup::default().start("shop", 1)?;
    let words = ["link", "invite", "b", "--trust", "plaintext", "--topic", "news", "--allow-trace"];
    accept(&second, &on_node(&hub.nodes[0], &words, 0)?.0)?;
    let mut reader = Client::simple(second.nodes[0].mqtt_port(), "reader")?;
    reader.subscribe("news", 1)?;
    is_routed(&hub, "news")?;
    let trace = Trace::start(&hub.nodes[0], &json!({ "topic": "news" }), "tracing")?;
    trace.becomes(|page| page["remotes"][1]["status"] == "tracing")?;
    Client::simple(first.nodes[0].mqtt_port(), "writer")?.publish("news", b"x", 1)?;
    assert!(!format!("{:?}", reader.received()?).contains("spanmq-trace"));
    let published = trace.step("a", "received from writer")?;
    assert_eq!(trace.step("b", "delivered to reader")?["message_id"], published["message_id"]);
    Ok(())
}
