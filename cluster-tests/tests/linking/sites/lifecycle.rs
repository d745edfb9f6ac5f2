//! Replacing a site's hardware, the hub's certificate, or the topics that an invitation allows.

use super::rotation::as_admin;
use super::*;

#[test]
fn replacement_site_receives_queued_messages_with_a_new_token() -> Result<()> {
    let (hub, mut old, new) = (hub(1)?, site()?, site()?);
    let token = hub.invite("a --to-site down/#")?;
    accept(&old, &token)?;
    let _wanted = subscriber(&old, "down/1")?;
    routed(&hub, "down/1")?;
    assert!(listed(&hub, "connected")?["since"].is_string());
    old.nodes[0].kill();
    listed(&hub, "disconnected")?;
    publish(&hub.cluster, "down/1")?;
    assert_eq!(listed(&hub, "disconnected")?["queued"], 1);
    link(&hub.cluster, "sites", 0, "disconnected")?;
    refused(&new, &token, "--replace")?;
    let mut device = subscriber(&new, "down/1")?;
    accept(&new, &hub.invite("a --replace")?)?;
    assert_eq!(device.payload()?, b"down/1");
    old.nodes[0].start()?;
    has_reason(&old, "invitation_revoked")
}

#[test]
fn revoking_a_site_ends_its_session_although_no_node_serves_its_home() -> Result<()> {
    let (hub, mut site) = (hub(3)?, site()?);
    accept(&site, &hub.invite("a --to-site down/#")?)?;
    let _wanted = subscriber(&site, "down/1")?;
    routed(&hub, "down/1")?;
    site.nodes[0].kill();
    listed(&hub, "disconnected")?;
    let nodes = &hub.cluster.nodes;
    let session = || nodes[0].rest().get("/clients/spanmq-site:a");
    let primary = session()?.expect(200)?["node"].as_str().context("no node")?.to_owned();
    nodes.iter().try_for_each(|node| node.fail_point("homes::serve", "pause"))?;
    nodes[0].rest().post(&format!("/nodes/{primary}/drain"), &json!({}))?.expect(200)?;
    eventually(WAIT_TIMEOUT, || session()?.expect(503))?;

    link(&hub.cluster, "revoke a --yes", 0, "")?;
    session()?.expect(404)?;
    nodes.iter().try_for_each(|node| node.fail_point("homes::serve", "off"))
}

#[test]
fn narrower_invitation_revokes_the_site_subscriptions_at_the_hub() -> Result<()> {
    let (hub, site) = (hub(1)?, site()?);
    let wide = hub.invite("a --to-site kept --to-site dropped")?;
    accept(&site, &wide)?;
    link(&site, "edit hub --local-prefix hub/", 0, "")?;
    let mut device = subscriber(&site, "hub/#")?;
    routed(&hub, "dropped")?;
    // Log in with the site's credentials as a plain client which, unlike the site's link, does not
    // unsubscribe when its permissions shrink.
    let stubborn = || {
        let login = Connect::new("spanmq-site:a:x").login("spanmq-site:a", &password(&site)?);
        anyhow::Ok(Client::connect(hub.cluster.nodes[0].mqtt_port(), &login.persistent())?.0)
    };
    stubborn()?.subscribe_with(&[("kept", 1), ("dropped", 1)], &[])?;
    let narrow = hub.invite("a --replace --to-site kept")?;
    has_reason(&site, "invitation_revoked")?;
    accept(&site, &narrow)?;
    refused(&site, &wide, "later invitation")?;
    let mut stubborn = stubborn()?;
    listed(&hub, "connected")?;
    let (rest, path) = (hub.cluster.nodes[0].rest(), "/clients/spanmq-site:a/subscriptions");
    eventually(WAIT_TIMEOUT, || rest.get(path)?.expect_text(200, "kept"))?;
    publish(&hub.cluster, "dropped")?;
    publish(&hub.cluster, "kept")?;
    assert_eq!(device.payload()?, b"kept");
    assert_eq!(stubborn.payload()?, b"kept");
    Ok(())
}

#[test]
fn site_reconnects_to_a_hub_restored_from_backup_with_a_new_certificate() -> Result<()> {
    let (mut hub, site) = (hub(1)?, site()?);
    accept(&site, &hub.invite("a --topic t")?)?;
    let backup = backup(&hub.cluster)?;
    hub.renew_certificate()?;
    let node = &mut hub.cluster.nodes[0];
    node.kill();
    std::fs::remove_dir_all(node.data_dir())?;
    node.start()?;
    has_reason(&site, "invitation_of_other_cluster")?;
    let records = json!({ "version": 1, "records": backup["records"] });
    admin(&hub.cluster)?.post("/backup/import", &records)?.expect(204)?;
    listed(&hub, "connected").map(drop)
}

#[test]
fn restored_hub_keeps_the_backlog_of_a_site_for_a_consumer_that_returns_later() -> Result<()> {
    let (mut hub, site) = (hub(1)?, site()?);
    accept(&site, &hub.invite("a --from-site up/#")?)?;
    let consumer = |hub: &Hub| {
        let connect = Connect::new("consumer").persistent();
        let (mut client, is_present) = Client::connect(hub.cluster.nodes[0].mqtt_port(), &connect)?;
        assert!(!is_present);
        client.subscribe("up/#", 1).map(|()| client)
    };
    let mut first = consumer(&hub)?;
    publish(&site, "up/0")?;
    assert_eq!(first.payload()?, b"up/0");
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("hub.backup");
    as_admin(&hub.cluster, &["backup"], &file)?;
    let node = &mut hub.cluster.nodes[0];
    node.kill();
    std::fs::remove_dir_all(node.data_dir())?;
    publish(&site, "up/1")?;
    node.start()?;
    as_admin(&hub.cluster, &["restore", "--yes"], &file)?;
    let rest = hub.cluster.nodes[0].rest();
    eventually(WAIT_TIMEOUT, || {
        rest.get("/clients/consumer/mqueue_messages")?.expect_text(200, "up/1")
    })?;
    let mut second = consumer(&hub)?;
    // The site may not have got the acknowledgement of the first message.
    while second.payload()? != b"up/1" {}
    Ok(())
}

#[test]
fn restore_keeps_what_the_hub_has_withdrawn_from_its_sites() -> Result<()> {
    let (hub, revoked, accepted) = (hub(1)?, site()?, site()?);
    accept(&revoked, &hub.invite("revoked --topic t")?)?;
    let token = hub.invite("accepted --topic t")?;
    for words in ["replaced --topic t", "narrowed --topic t --topic u", "eu --cluster --topic t"] {
        hub.invite(words)?;
    }
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("hub.backup");
    as_admin(&hub.cluster, &["backup"], &file)?;
    let saved = backup(&hub.cluster)?;
    accept(&accepted, &token)?;
    hub.invite("replaced --topic t --replace")?;
    let admin = admin(&hub.cluster)?;
    admin.put("/sites/narrowed", &json!({ "to_site": ["t"] }))?.expect(200)?;
    link(&hub.cluster, "revoke revoked --yes", 0, "")?;
    link(&hub.cluster, "rm eu --yes", 0, "")?;
    has_reason(&revoked, "invitation_revoked")?;

    as_admin(&hub.cluster, &["restore", "--yes"], &file)?;
    admin.get("/cluster/links/link/eu")?.expect(404)?;
    let body = json!({ "version": 1, "records": saved["records"] });
    let kept = [
        ("link/eu", "deleted"),
        ("site/accepted", "login_replaced"),
        ("site/narrowed", "rights_reduced"),
        ("site/replaced", "invitation_replaced"),
        ("site/revoked", "deleted"),
    ];
    let kept = kept.map(|(name, reason)| json!({ "kind": "user", "name": name, "reason": reason }));
    assert_eq!(admin.post("/backup/import", &body)?.expect(200)?["revocations"], json!(kept));
    let login = Connect::new("spanmq-site:revoked:x");
    let login = login.login("spanmq-site:revoked", &password(&revoked)?);
    let log_in = || Client::connect(hub.cluster.nodes[0].mqtt_port(), &login);
    assert!(log_in().is_err());

    as_admin(&hub.cluster, &["restore", "--yes", "--undo-revocations"], &file)?;
    log_in().map(drop)
}

#[test]
fn sites_with_the_same_cluster_name_exchange_live_and_retained_messages() -> Result<()> {
    let (hub, one, other) = (hub(1)?, site()?, site()?);
    accept(&one, &hub.invite("a --topic all/#")?)?;
    Client::simple(one.nodes[0].mqtt_port(), "")?.publish_retained("all/state", b"on", 1)?;
    subscriber(&hub.cluster, "all/state")?.payload()?;
    accept(&other, &hub.invite("b --topic all/# --sync-retained")?)?;
    let rest = other.nodes[0].rest();
    eventually(WAIT_TIMEOUT, || rest.get("/retainer/messages")?.expect_text(200, "all/state"))?;
    let mut device = subscriber(&other, "all/news")?;
    routed(&hub, "all/#")?;
    publish(&one, "all/news")?;
    assert_eq!(device.payload()?, b"all/news");
    Ok(())
}
