//! Sites that send only topics with subscribers at the hub, and the hub's view of site status.

use cluster_tests::harness::links::{Setup, change_link, create_link, metrics_become};
use cluster_tests::harness::{Fault, FaultProxy};

use super::*;

/// Starts a hub, and a site that connects to the hub's first node through a fault proxy.
pub(super) fn linked(
    hub_nodes: usize,
    site_nodes: usize,
    terms: &str,
) -> Result<(Cluster, Cluster, FaultProxy)> {
    // The hub's rules must not apply to the site's will.
    let rules = r##"{deny, all, publish, ["p/a/online"]}. {allow, all, all, ["#", "$LINK/#"]}."##;
    let hub = Setup::default().file("acl.conf", rules);
    let hub = hub.config("links.site_absent_after = 2s").start("hub", hub_nodes)?;
    let site = Setup::default().start("plant", site_nodes)?;
    let line = FaultProxy::start(([127, 0, 0, 1], hub.nodes[0].mqtt_port()).into())?;
    let words = format!("link invite a --trust plaintext --server {} {terms}", line.address());
    let invite = || on_node(&hub.nodes[0], &Vec::from_iter(words.split(' ')), 0);
    let (token, _) = eventually(WAIT_TIMEOUT, invite)?;
    eventually(WAIT_TIMEOUT, || accept(&site, token.trim()))?;
    Ok((hub, site, line))
}

/// Waits until `link explain` at the site says that `topic` is forwarded, or not, as `expected`.
fn is_sent(site: &Cluster, topic: &str, expected: bool) -> Result<()> {
    let verdict = if expected { "hub: forwarded" } else { "the hub has no subscriber" };
    eventually(WAIT_TIMEOUT, || link(site, &format!("explain {topic}"), 0, verdict))?;
    // Wait for the link to catch up: `explain` reads the replicated state directly, but the link
    // applies that state only every 100 ms.
    std::thread::sleep(Duration::from_millis(500));
    Ok(())
}

#[test]
fn on_demand_site_sends_only_topics_subscribed_at_the_hub_even_after_an_outage() -> Result<()> {
    let (hub, mut site, line) = linked(3, 1, "--on-demand --prefix p/a/ --topic data/#")?;
    // A subscriber at the site makes the site subscribe at the hub. That subscription must not
    // count as the hub's demand for these topics.
    let _device = subscriber(&site, "data/#")?;
    eventually(WAIT_TIMEOUT, || {
        hub.nodes[0].rest().get("/routes")?.expect_text(200, "p/a/data/#")
    })?;
    is_sent(&site, "data/1", false)?;
    let mut service = Client::simple(hub.nodes[2].mqtt_port(), "")?;
    service.subscribe("$share/g/p/+/data/1", 1)?;
    is_sent(&site, "data/1", true)?;

    line.set(Fault::reset());
    site.nodes[0].kill();
    site.nodes[0].start()?;
    ["data/2", "data/1"].iter().try_for_each(|topic| publish(&site, topic))?;
    Client::simple(site.nodes[0].mqtt_port(), "")?.publish_retained("data/state", b"on", 1)?;
    metrics_become(&site.nodes[0], "hub", |it| it["forwarding"]["matched"] == 2)?;
    line.heal();
    assert_eq!(service.payload()?, b"data/1");
    eventually(WAIT_TIMEOUT, || {
        hub.nodes[0].rest().get("/retainer/messages")?.expect_text(200, "p/a/data/state")
    })?;
    service.disconnect()?;
    is_sent(&site, "data/1", false)
}

#[test]
fn on_demand_site_sends_topics_wanted_by_hub_clients_or_links_not_only_by_itself() -> Result<()> {
    let (hub, site, _line) = linked(1, 1, "--on-demand --topic data/#")?;
    let _device = subscriber(&site, "data/1")?;
    eventually(WAIT_TIMEOUT, || hub.nodes[0].rest().get("/routes")?.expect_text(200, "data/1"))?;
    is_sent(&site, "data/1", false)?;
    let _same_filter = subscriber(&hub, "data/1")?;
    is_sent(&site, "data/1", true)?;
    is_sent(&site, "data/cloud/1", false)?;
    let cloud = FaultProxy::without_target()?;
    let server = cloud.address().to_string();
    let body = json!({ "name": "cloud", "protocol": "mqtt", "server": server, "topics": [], "send": ["data/cloud/#"] });
    create_link(&hub, &body)?;
    is_sent(&site, "data/cloud/1", true)
}

#[test]
fn request_right_after_the_suback_gets_its_response_from_an_on_demand_site() -> Result<()> {
    let terms = "--on-demand --to-site request --from-site reply/#";
    let (hub, site, _line) = linked(2, 2, terms)?;
    let mut service = Client::simple(site.nodes[0].mqtt_port(), "")?;
    service.subscribe("request", 0)?;
    let mut other = Client::simple(site.nodes[1].mqtt_port(), "")?;
    is_sent(&site, "reply/0", false)?;
    eventually(WAIT_TIMEOUT, || hub.nodes[1].rest().get("/routes")?.expect_text(200, "request"))?;
    for number in 0..20 {
        let topic = format!("reply/{number}");
        let mut asker = Client::simple(hub.nodes[number % 2].mqtt_port(), "")?;
        asker.subscribe(&topic, 0)?;
        asker.publish("request", topic.as_bytes(), 1)?;
        assert_eq!(service.payload()?, topic.as_bytes());
        let responder = if number < 10 { &mut service } else { &mut other };
        responder.publish(&topic, b"done", 1)?;
        assert_eq!(asker.payload().with_context(|| topic.clone())?, b"done");
    }
    Ok(())
}

#[test]
fn hub_with_many_subscriptions_announces_each_new_one_before_its_suback() -> Result<()> {
    let (hub, site, _line) = linked(1, 1, "--on-demand --to-site request --from-site reply/#")?;
    let port = hub.nodes[0].mqtt_port();
    for device in 0..100 {
        let filters = Vec::from_iter((0..300).map(|it| format!("fleet/{device}/{it}")));
        let (mut client, _) =
            Client::connect(port, &Connect::new(&format!("d{device}")).persistent())?;
        client.subscribe_with(&Vec::from_iter(filters.iter().map(|it| (it.as_str(), 1))), &[])?;
    }
    is_sent(&site, "reply/0", false)?;
    let mut service = Client::simple(site.nodes[0].mqtt_port(), "")?;
    service.subscribe("request", 0)?;
    eventually(WAIT_TIMEOUT, || {
        hub.nodes[0].rest().get("/routes?topic=request")?.expect_text(200, "request")
    })?;
    for topic in (0..8).map(|number| format!("reply/{number}")) {
        let mut asker = Client::simple(port, "")?;
        asker.subscribe(&topic, 0)?;
        asker.publish("request", b"?", 1)?;
        service.payload()?;
        service.publish(&topic, b"done", 1)?;
        assert_eq!(asker.payload().with_context(|| topic.clone())?, b"done");
    }
    Ok(())
}

#[test]
fn hub_shows_the_site_backlog_and_raises_an_alarm_while_the_site_is_offline() -> Result<()> {
    let (hub, site, line) = linked(2, 3, "--from-site data/#")?;
    let backlog_is = |count: u64| {
        eventually(2 * WAIT_TIMEOUT, || {
            let sites = hub.nodes[1].rest().get("/sites")?.expect(200)?;
            anyhow::ensure!(sites["data"][0]["backlog"]["messages"] == count, "{sites}");
            Ok(())
        })
    };
    let has_alarm = |expected: bool| {
        eventually(WAIT_TIMEOUT, || {
            let alarms =
                hub.nodes[1].rest().get("/alarms?activated=true")?.expect(200)?.to_string();
            anyhow::ensure!(alarms.contains("cluster_link_site_absent:a") == expected, "{alarms}");
            Ok(())
        })
    };
    backlog_is(0)?;
    link(&site, "pause hub", 0, "paused")?;
    line.set(Fault::reset());
    for node in &site.nodes {
        Client::simple(node.mqtt_port(), "")?.publish("data/1", b"waits", 1)?;
    }
    has_alarm(true)?;
    line.heal();
    has_alarm(false)?;
    backlog_is(3)?;
    link(&hub, "sites", 0, "WAITING AT SITE")?;
    link(&site, "resume hub", 0, "")?;
    backlog_is(0)
}

#[test]
fn hub_shows_the_drops_alarms_and_volume_of_a_site_with_several_nodes() -> Result<()> {
    let (hub, site, _line) = linked(2, 2, "--from-site data/#")?;
    change_link(&site, "hub", &json!({ "buffer": { "max_age": "1s" } }))?;
    link(&site, "pause hub", 0, "paused")?;
    for node in &site.nodes {
        Client::simple(node.mqtt_port(), "")?.publish("data/1", b"expires", 1)?;
    }
    metrics_become(&site.nodes[0], "hub", |it| it["buffer"]["lag_ms"].as_u64() > Some(2_000))?;
    link(&site, "resume hub", 0, "")?;
    metrics_become(&site.nodes[0], "hub", |it| it["forwarding"]["dropped"] == 2)?;
    link(&site, "edit hub --cap-volume 3KB/month", 0, "")?;
    let noise: Vec<u8> = (0..5_000).map(|_| rand::random()).collect();
    Client::simple(site.nodes[0].mqtt_port(), "")?.publish("data/1", &noise, 1)?;
    eventually(2 * WAIT_TIMEOUT, || {
        let sites = hub.nodes[1].rest().get("/sites")?.expect(200)?;
        let health = &sites["data"][0]["health"];
        anyhow::ensure!(health["dropped"].as_u64() >= Some(2), "{sites}");
        anyhow::ensure!(
            health["alarms"].to_string().contains("\"cluster_link_volume\""),
            "{sites}"
        );
        anyhow::ensure!(
            health["volume_used"].as_u64() >= health["volume_limit"].as_u64(),
            "{sites}"
        );
        anyhow::ensure!(health["version"] == env!("CARGO_PKG_VERSION"), "{sites}");
        Ok(())
    })?;
    link(&hub, "sites", 0, "cluster_link_volume")?;
    let exported = hub
        .nodes
        .iter()
        .filter_map(|it| it.metric(r#"spanmq_site_dropped_messages{site="a"}"#).ok());
    assert_eq!(exported.filter(|count| *count >= 2.0).count(), 1);
    Ok(())
}

#[test]
fn explain_and_clients_show_name_the_side_that_excludes_a_topic() -> Result<()> {
    let (hub, site, _line) = linked(1, 1, "--prefix p/a/ --from-site data/# --to-site orders/#")?;
    let says = |at: &Cluster, topic: &str, text: &str| {
        eventually(WAIT_TIMEOUT, || link(at, &format!("explain {topic}"), 0, text))
    };
    says(&hub, "p/a/orders/1", "site a: not forwarded: no client at the site subscribes")?;
    says(&site, "orders/1", "not received from it: it matches the link's topics, but no client")?;
    let _subscribers = (subscriber(&site, "#")?, subscriber(&hub, "p/#")?);
    says(&hub, "p/a/orders/1", "site a: forwarded: the site asked for it")?;
    says(&site, "orders/1", "    received from it")?;
    says(&site, "news", "a subscriber here, but the link's topics exclude it")?;
    says(&hub, "p/a/news", "a subscriber here, but the site's from_site excludes it")?;
    says(&hub, "p/a/data/1", "    received from it")?;
    says(&hub, "p/b/data/1", "no links")?;

    let mut device = Client::simple(hub.nodes[0].mqtt_port(), "device")?;
    assert_eq!(device.publish("p/a/online", b"1", 1)?, 0x87);
    let (shown, _) = on_node(&hub.nodes[0], &["clients", "show", "device"], 0)?;
    assert!(["DENIED", "p/a/online", "dropped"].iter().all(|it| shown.contains(it)), "{shown}");
    Ok(())
}

#[test]
fn hub_rejects_a_site_status_report_from_a_client_that_is_not_the_site() -> Result<()> {
    let (hub, _site, _line) = linked(1, 1, "--from-site data/#")?;
    // The hub's rules allow `$LINK/#`, so the publish can be refused only because the client is not
    // the site.
    let mut stranger = Client::simple(hub.nodes[0].mqtt_port(), "clink-stranger")?;
    stranger.send_publish("$LINK/cluster/site/a", br#"{"messages":777}"#, 0, false, &[])?;
    stranger.expect_close(WAIT_TIMEOUT)?;
    let sites = hub.nodes[0].rest().get("/sites")?.expect(200)?;
    assert_ne!(sites["data"][0]["backlog"]["messages"], 777);
    Ok(())
}

#[test]
fn hub_retains_the_state_of_a_site_until_it_is_revoked() -> Result<()> {
    let (mut hub, _site, line) = linked(1, 1, "--prefix p/a/ --topic data/# --state-topic online")?;
    let state_is = |hub: &Cluster, state: &[u8]| {
        eventually(Duration::from_secs(60), || {
            let retained = subscriber(hub, "p/a/online")?.payloads_until_silence()?;
            anyhow::ensure!(retained == [state], "{retained:?} instead of {state:?}");
            Ok(())
        })
    };
    state_is(&hub, b"1")?;
    for is_hub_killed in [false, true] {
        if is_hub_killed {
            hub.nodes[0].kill();
        }
        line.set(Fault::reset());
        if is_hub_killed {
            hub.nodes[0].start()?;
        }
        state_is(&hub, b"0")?;
        line.heal();
        state_is(&hub, b"1")?;
    }
    link(&hub, "revoke a --yes", 0, "")?;
    state_is(&hub, b"0")
}
