//! A remote that uses the username as client ID, so that any second connection with the link's
//! login takes over the link's session.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster_tests::harness::Fault;

use crate::brokers::Foreign;
use crate::*;

/// Starts mosquitto with `use_username_as_clientid`, and connects a publisher to it.
fn remote() -> Result<Option<(Foreign, Client)>> {
    let config = "use_username_as_clientid true\nmax_queued_messages 0";
    let Some(broker) = Foreign::mosquitto(config, &[])? else { return Ok(None) };
    let (publisher, _) = Client::connect(broker.port, &Connect::new("p").login("p", ""))?;
    Ok(Some((broker, publisher)))
}

#[test]
fn link_test_preserves_the_remote_session_and_its_queued_messages() -> Result<()> {
    for version in ["5.0", "3.1.1"] {
        let Some((broker, mut there)) = remote()? else { return Ok(()) };
        let (line, more) =
            (proxy(broker.port)?, json!({ "username": "site", "mqtt": { "version": version } }));
        let site = site(line.address().port(), more.clone())?;
        let mut here = listener(port(&site), "down/x")?;
        subscribed(&site, 1)?;
        line.set(Fault::reset());
        is_down(&site, HUB)?;
        there.publish("down/x", b"waits", 1)?;
        let tested = site.nodes[0]
            .rest()
            .post("/cluster/links/test", &body(broker.port, more))?
            .expect(200)?;
        line.heal();
        expect_messages(&mut here, &["down/x=waits"])?;
        assert!(
            tested["ok"] == true && tested["warnings"][0]["code"] == "clientid_shared",
            "{tested}"
        );
    }
    Ok(())
}

#[test]
fn testing_a_link_leaves_no_session_at_a_remote_that_accepts_any_client_id() -> Result<()> {
    let (hub, site) = (single(HUB)?, single("site")?);
    for version in ["5.0", "3.1.1", "5.0"] {
        let body = body(port(&hub), json!({ "mqtt": { "version": version } }));
        let tested = site.nodes[0].rest().post("/cluster/links/test", &body)?.expect(200)?;
        assert!(tested["ok"] == true && tested["reached"] == "suback", "{tested}");
    }
    eventually(SETTLE, || hub.nodes[0].rest().get("/clients/site:probe")?.expect(404)).map(drop)
}

#[test]
fn retained_sync_stops_without_loss_if_the_remote_forces_one_client_id() -> Result<()> {
    let Some((broker, mut there)) = remote()? else { return Ok(()) };
    let site = single("site")?;
    let mut here = listener(port(&site), "down/#")?;
    link(&site, broker.port, json!({ "username": "site", "retained": "sync" }))?;
    let has_stopped = AtomicBool::new(false);
    let sent = std::thread::scope(|scope| {
        let publisher = scope.spawn(|| -> Result<usize> {
            let mut sent = 0;
            while !has_stopped.load(Ordering::Relaxed) {
                there.publish("down/x", sent.to_string().as_bytes(), 1)?;
                sent += 1;
                std::thread::sleep(std::time::Duration::from_millis(50));
            }
            Ok(sent)
        });
        let warned = warns(&site, "clientid_shared");
        has_stopped.store(true, Ordering::Relaxed);
        warned.and(publisher.join().expect("the publisher does not panic"))
    })?;
    let mut heard = BTreeSet::new();
    while heard.len() < sent {
        heard.insert(next(&mut here)?.payload);
    }
    let link = warns(&site, "clientid_shared")?;
    assert!(link["status"] == "running" && !link.to_string().contains("session_lost"), "{link}");
    Ok(())
}

#[test]
fn link_that_breaks_at_each_trial_login_still_compares_with_a_spanmq_remote() -> Result<()> {
    let hub = single(HUB)?;
    let line = proxy(port(&hub))?;
    // The delay leaves time to end the link's connection between the trial's login and the answer to its ping.
    let slow = Fault { delay: std::time::Duration::from_millis(500), ..Fault::default() };
    line.set(slow);
    let site = site(line.address().port(), json!({ "retained": "sync" }))?;
    let rest = hub.nodes[0].rest();
    for _ in 0..2 {
        for is_connected in [true, false] {
            eventually(3 * SETTLE, || {
                let reader = rest.get("/clients/site:retained")?.expect(200).unwrap_or_default();
                ensure!((reader["connected"] == true) == is_connected, "{reader}");
                Ok(())
            })?;
        }
        line.set(Fault::reset());
        is_down(&site, HUB)?;
        line.set(slow);
    }
    let link = link_becomes(&site, HUB, |it| it["retained_sync"]["state"] == "complete")?;
    assert!(!link["warnings"].to_string().contains("clientid_shared"), "{link}");
    Ok(())
}
