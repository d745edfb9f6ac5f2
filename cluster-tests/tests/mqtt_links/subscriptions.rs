//! An MQTT link subscribes at the remote only to the topics that local clients need.

use cluster_tests::harness::Fault;
use cluster_tests::harness::links::{change_link, metrics_become};

use crate::brokers::{Foreign, Remote};
use crate::*;

#[test]
fn link_subscribes_at_the_remote_only_while_local_subscribers_exist() -> Result<()> {
    let hub = single(HUB)?;
    let site = site(port(&hub), json!({}))?;
    has_filters(&hub, "site", &[])?;
    let mut narrow = listener(port(&site), "$share/g/+/alarm")?;
    has_filters(&hub, "site", &["down/alarm"])?;
    publish(port(&hub), "down/noise", "1")?;
    publish(port(&hub), "down/alarm", "2")?;
    expect_messages(&mut narrow, &["down/alarm=2"])?;
    metrics_become(&site.nodes[0], HUB, |it| it["inbound"]["received"] == 1)?;
    let wide = listener(port(&site), "#")?;
    has_filters(&hub, "site", &["down/#"])?;
    drop(wide);
    has_filters(&hub, "site", &["down/alarm"])?;
    drop(narrow);
    has_filters(&hub, "site", &[])
}

#[test]
fn first_link_of_a_single_node_subscribes_to_filters_that_clients_already_have() -> Result<()> {
    let (hub, site) = (single(HUB)?, single("site")?);
    let mut early = listener(port(&site), "down/early")?;
    link(&site, port(&hub), json!({}))?;
    has_filters(&hub, "site", &["down/early"])?;
    publish(port(&hub), "down/early", "1")?;
    expect_messages(&mut early, &["down/early=1"])?;
    drop(early);
    has_filters(&hub, "site", &[])
}

#[test]
fn remote_session_drops_filters_removed_while_offline_and_ends_with_the_link() -> Result<()> {
    let hub = single(HUB)?;
    let line = proxy(port(&hub))?;
    let mut site = site(line.address().port(), json!({ "topics": ["old/#", "/kept/#"] }))?;
    keeper(port(&site))?.subscribe("#", 1)?;
    has_filters(&hub, "site", &["/kept/#", "old/#"])?;
    line.set(Fault::reset());
    is_down(&site, HUB)?;
    change_link(&site, HUB, &json!({ "topics": ["/kept/#"] }))?;
    site.stop()?;
    publish(port(&hub), "old/x", "1")?;
    client(port(&hub))?.publish("/kept/x", b"2", 2)?;
    line.heal();
    Remote::start(&mut site)?;
    has_filters(&hub, "site", &["/kept/#"])?;
    expect_messages(&mut keeper(port(&site))?, &["/kept/x=2"])?;
    site.nodes[0].rest().delete("/cluster/links/link/hub")?.expect(204)?;
    eventually(SETTLE, || hub.nodes[0].rest().get("/clients/site")?.expect(404)).map(drop)
}

#[test]
fn link_resubscribes_after_session_loss_and_overlapping_filters_deliver_once() -> Result<()> {
    let Some(mut broker) = Foreign::mosquitto("", &[])? else { return Ok(()) };
    let site = single("site")?;
    let mut listeners = [listener(port(&site), "down/+/b")?, listener(port(&site), "down/a/+")?];
    link(&site, broker.port, json!({}))?;
    broker.stop()?;
    broker.start()?;
    warns(&site, "session_lost")?;
    subscribed(&site, 1)?;
    publish(broker.port, "down/a/b", "1")?;
    publish(broker.port, "down/a/b", "2")?;
    listeners.iter_mut().try_for_each(|it| expect_messages(it, &["down/a/b=1", "down/a/b=2"]))
}

#[test]
fn link_uses_a_wildcard_when_it_exceeds_the_remote_subscription_limit() -> Result<()> {
    let hub = Setup::default()
        .config("mqtt.max_subscriptions = 4\nlimits.session_expiry = 2h")
        .start(HUB, 1)?;
    let site = site(port(&hub), json!({}))?;
    let mut many = client(port(&site))?;
    (0..12).try_for_each(|n| many.subscribe(&format!("down/{n}"), 1))?;
    has_filters(&hub, "site", &["down/#"])?;
    warns(&site, "subscriptions_widened")?;
    assert_eq!(warns(&site, "session_shortened")?["session"]["session_expiry_s"], 7_200);
    publish(port(&hub), "down/11", "x")?;
    expect_messages(&mut many, &["down/11=x"])
}

#[test]
fn topics_denied_by_the_remote_cause_warnings_and_others_are_forwarded() -> Result<()> {
    let rules = r#"{allow, all, all, ["down/open", "up/open"]}."#;
    let hub = Setup::default().file("acl.conf", rules).start(HUB, 1)?;
    let site = site(port(&hub), json!({}))?;
    let _both = [listener(port(&site), "down/#")?, listener(port(&site), "down/open")?];
    assert!(warns(&site, "subscription_denied")?["warnings"].to_string().contains("down/#"));
    has_filters(&hub, "site", &["down/open"])?;
    let mut there = listener(port(&hub), "up/open")?;
    publish(port(&site), "up/closed", "1")?;
    publish(port(&site), "up/open", "2")?;
    expect_messages(&mut there, &["up/open=2"])?;
    assert!(warns(&site, "publish_refused")?["warnings"].to_string().contains("up/closed"));
    Ok(())
}
