//! A new site sends the retained messages that it already has.

use super::*;

fn retain(at: &Cluster, values: &[(&str, &str)]) -> Result<()> {
    let mut client = Client::simple(at.nodes[0].mqtt_port(), "")?;
    for (topic, payload) in values {
        anyhow::ensure!(client.publish_retained(topic, payload.as_bytes(), 1)? < 0x80);
    }
    Ok(())
}

/// The next message as `topic=payload`.
fn next(client: &mut Client) -> Result<String> {
    let message = client.received()?;
    client.ack(4, message.id)?;
    anyhow::ensure!(!format!("{message:?}").contains("spanmq-initial"), "{message:?}");
    Ok(format!("{}={}", message.topic, String::from_utf8_lossy(&message.payload)))
}

#[test]
fn new_site_sends_once_what_its_hub_lacks_and_replaces_nothing() -> Result<()> {
    let (hub, site) = (hub(1)?, site()?);
    let token = hub.invite("plant --from-site up/# --prefix p/")?;
    // The hub's value is older than the site's, and its deletion is newer.
    retain(&hub.cluster, &[("p/up/both", "hub")])?;
    retain(&site, &[("up/both", "site"), ("up/deleted", "1"), ("up/new", "1"), ("private", "1")])?;
    std::thread::sleep(Duration::from_millis(2));
    retain(&hub.cluster, &[("p/up/deleted", "")])?;
    let mut live = subscriber(&hub.cluster, "p/#")?;
    assert_eq!(next(&mut live)?, "p/up/both=hub");

    accept(&site, &token)?;
    assert_eq!(next(&mut live)?, "p/up/new=1");
    eventually(WAIT_TIMEOUT, || {
        let mut later = subscriber(&hub.cluster, "p/#")?;
        let mut payloads = later.payloads_until_silence()?;
        payloads.sort();
        anyhow::ensure!(payloads == [&b"1"[..], b"hub"], "{payloads:?}");
        Ok(())
    })?;

    // A restarted link neither sends the values again, nor warns of them.
    link(&site, "disable hub", 0, "")?;
    link(&site, "enable hub", 0, "")?;
    let before = link_becomes(&site, "hub", |link| link["status"] == "running")?;
    let matched = || -> Result<Value> {
        let metrics = site.nodes[0].rest().get("/cluster/links/hub/metrics")?.expect(200)?;
        Ok(metrics["metrics"]["forwarding"]["matched"].clone())
    };
    let matched_before = matched()?;
    std::thread::sleep(Duration::from_secs(3));
    assert!(matched_before.is_u64() && matched()? == matched_before);
    assert_eq!(link_becomes(&site, "hub", |_| true)?["warnings"], before["warnings"]);
    Ok(())
}

#[test]
fn new_site_sends_more_values_than_it_buffers_at_once() -> Result<()> {
    let (hub, site) = (hub(1)?, site()?);
    let mut device = Client::simple(site.nodes[0].mqtt_port(), "")?;
    for n in (0..1_500).rev() {
        device.publish_retained(&format!("up/{n}"), b"1", u8::from(n % 100 == 0))?;
    }
    accept(&site, &hub.invite("plant --topic up/#")?)?;
    eventually(WAIT_TIMEOUT, || {
        let found = hub.cluster.nodes[0].rest().get("/retainer/messages?limit=10000")?;
        let found = found.expect(200)?["data"].as_array().map_or(0, Vec::len);
        anyhow::ensure!(found == 1_500, "{found} values");
        Ok(())
    })
}
