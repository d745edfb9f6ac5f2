//! What a link costs on a metered line: the remote's connections, refusals and TLS handshakes.

use std::net::Ipv4Addr;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use cluster_tests::harness::links::{change_link, link_body, metrics_become};
use cluster_tests::harness::on_node;
use cluster_tests::sites::Hub;

use crate::retained::wait_for_retained_count;
use crate::*;

const VALUES: usize = 100;
const VALUE_BYTES: usize = 5_000;

/// Starts a plant with retained messages and a cap, and a hub that syncs them over the returned line.
fn synced_plant(cap: &Value) -> Result<(Cluster, Cluster, FaultProxy)> {
    let (plant, hub) = (single("site")?, single(HUB)?);
    let mut machine = client(port(&plant))?;
    for number in 0..VALUES {
        let noise: Vec<u8> = (0..VALUE_BYTES).map(|_| rand::random()).collect();
        machine.publish_retained(&format!("state/{number}"), &noise, 1)?;
    }
    let (mut to_hub, mut to_plant) =
        (link_body("site", &hub, &[]), link_body(HUB, &plant, &["state/#"]));
    let line = proxy(port(&plant))?;
    to_hub["cap"] = cap.clone();
    (to_plant["server"], to_plant["retained"]) = (line.address().to_string().into(), "sync".into());
    create_link(&plant, &to_hub)?;
    create_link(&hub, &to_plant)?;
    Ok((plant, hub, line))
}

#[test]
fn remotes_retained_sync_stops_at_the_volume_cap_and_completes_when_it_is_raised() -> Result<()> {
    let (plant, hub, line) = synced_plant(&json!({ "volume": "100KB/month" }))?;
    warns(&plant, "volume_used_up")?;
    link_becomes(&hub, "site", |link| {
        link["warnings"].to_string().contains("retained_sync_failed")
    })?;
    let bytes = line.effects.bytes.load(Relaxed);
    ensure!(bytes < 150_000, "{bytes} bytes have crossed");
    change_link(&plant, HUB, &json!({ "cap": { "volume": "10MB/month" } }))?;
    on_node(&hub.nodes[0], &["link", "resume", "site"], 0)?;
    wait_for_retained_count(&hub, VALUES)?;
    let all = (VALUES * VALUE_BYTES) as u64;
    metrics_become(&plant.nodes[0], HUB, |it| it["volume"]["used"].as_u64() > Some(all))?;
    wait_for_retained_count(&plant, VALUES)
}

/// Checks only a lower bound on the duration, which a slow machine cannot violate.
#[test]
fn remotes_retained_sync_keeps_to_the_rate_cap() -> Result<()> {
    let (plant, hub, line) = synced_plant(&json!({ "rate": "50KB/s" }))?;
    let (began, before) = (Instant::now(), line.effects.bytes.load(Relaxed));
    wait_for_retained_count(&hub, VALUES)?;
    let bytes = (line.effects.bytes.load(Relaxed) - before) as f64;
    let allowed = 60_000.0 * (began.elapsed().as_secs_f64() + 1.0);
    ensure!(bytes < allowed, "{bytes} bytes in {:?}", began.elapsed());
    wait_for_retained_count(&plant, VALUES)
}

#[test]
fn refused_link_tries_less_and_less_often_until_it_is_resumed() -> Result<()> {
    let (plant, hub) = (single("site")?, single(HUB)?);
    let line = proxy(port(&hub))?;
    let attempts = || line.effects.connections.load(Relaxed);
    let attempt = |number| {
        eventually(SETTLE, || {
            ensure!(attempts() >= number);
            Ok(Instant::now())
        })
    };
    // The hub has no link to the plant, so it refuses the handshake of the routes' connection.
    let mut to_hub = link_body("site", &hub, &[]);
    (to_hub["server"], to_hub["pool_size"]) = (line.address().to_string().into(), 1.into());
    let began = Instant::now();
    create_link(&plant, &to_hub)?;
    // One forwarding connection, and five attempts, for which a fixed interval would need 20 s.
    attempt(4)?;
    ensure!(attempt(6)? > began + Duration::from_secs(24));
    link_becomes(&plant, HUB, |link| link["reason"]["code"] == "unknown_cluster")?;
    // Without the resume, three more attempts would take over 90 s.
    on_node(&plant.nodes[0], &["link", "resume", HUB], 0)?;
    attempt(9).map(drop)
}

#[test]
fn repeated_tls_handshake_resumes_the_session() -> Result<()> {
    let (hub, plant) = (Hub::start(1, Ipv4Addr::LOCALHOST)?, single("site")?);
    let line = FaultProxy::start(hub.listeners()[0])?;
    let received = || line.effects.bytes.load(Relaxed) - line.effects.request_bytes.load(Relaxed);
    link(
        &plant,
        line.address().port(),
        json!({ "ssl": { "enable": true, "cacertfile": hub.ca_file() } }),
    )?;
    let full = received();
    hub.cluster.nodes[0].rest().delete("/clients/site")?.expect(204)?;
    eventually(SETTLE, || {
        ensure!(line.effects.connections.load(Relaxed) == 2);
        running(&plant, HUB)
    })?;
    // The two certificates and the signature alone have more than 600 bytes.
    let resumed = received() - full;
    ensure!(resumed + 600 < full, "{resumed} bytes, and {full} the first time");
    Ok(())
}
