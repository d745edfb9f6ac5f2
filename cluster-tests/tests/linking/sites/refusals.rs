//! Errors when issuing or accepting an invitation, and the limits on a site's permissions.

use super::*;

#[test]
fn refused_invitation_reports_the_reason_and_creates_no_link() -> Result<()> {
    let (hub, other, site) = (hub(1)?, Cluster::start("hub", 1)?, site()?);
    let late = hub.invite("late --topic t --valid-for 1s")?;
    listed(&hub, "expired")?;
    refused(&site, &late, "invitation_expired")?;
    refused(&hub.cluster, &late, "accept it at the invited site")?;
    link(&site, &format!("accept {}", &late[..200]), 2, "truncated or damaged")?;
    link(&hub.cluster, "revoke late --yes", 0, "revoked")?;
    refused(&site, &late, "invitation_revoked")?;
    let port = other.nodes[0].mqtt_port();
    let astray = hub.invite(&format!("a --topic t --trust plaintext --server 127.0.0.1:{port}"))?;
    refused(&site, &astray, "invitation_of_other_cluster")?;
    refused(&site, &hub.invite("b --topic t --trust system")?, "tls_untrusted")?;
    assert_eq!(site.nodes[0].rest().get("/cluster/links")?.expect(200)?, json!([]));

    // Neither a dry run nor a conflict with a local link name consumes the token.
    let token = hub.invite("c --topic t")?;
    link(&site, &format!("accept {token} --dry-run"), 0, "CA fingerprint")?;
    link(&site, &format!("add hub --server 127.0.0.1:{port} --topic x"), 0, "")?;
    refused(&site, &token, "--name")?;
    assert_eq!(hub.sites("invited")?.len(), 3);
    link(&site, &format!("accept {token} --name centre"), 0, "Link centre")?;
    refused(&site, &hub.invite("d --topic t")?, "already connects")?;
    // The cluster `other` is itself named `hub`, so its link to the hub is named `hub-hub` instead.
    link(&other, &format!("accept {}", hub.invite("e --topic t")?), 0, "Link hub-hub")
}

#[test]
fn hub_refuses_to_issue_an_unusable_invitation() -> Result<()> {
    link(&site()?, "invite a --topic t", 1, "no TLS listener")?;
    let hub = hub(1)?;
    link(&hub.cluster, "invite a --topic t --server localhost:8883", 1, "would reject the hub")?;
    link(&hub.cluster, "invite a --topic $SYS/#", 1, "belong to the hub")?;
    let moved = hub.ca_file().with_extension("moved");
    std::fs::rename(hub.ca_file(), &moved)?;
    link(&hub.cluster, "invite a --topic t", 1, "--hub-ca")?;
    let token = hub.invite(&format!("a --topic t --hub-ca {}", moved.display()))?;
    link(&hub.cluster, "invite a --topic t", 1, "--replace")?;
    accept(&site()?, &token)
}

#[test]
fn invitation_accepted_by_several_sites_at_once_works_for_only_one_until_revoked() -> Result<()> {
    let (hub, sites) = (hub(3)?, [site()?, site()?, site()?]);
    let token = &hub.invite("a --topic t")?;
    let won = std::thread::scope(|scope| {
        let racers = sites.each_ref().map(|site| scope.spawn(move || accept(site, token).is_ok()));
        racers.map(|racer| racer.join().unwrap())
    });
    assert_eq!(won.iter().filter(|won| **won).count(), 1);
    let first = won.iter().position(|won| *won).unwrap();
    refused(&sites[(first + 1) % 3], token, "invitation_used")?;
    let winner = &sites[first];
    accept(winner, token)?;
    link(winner, "rm hub --yes", 0, "")?;
    accept(winner, token)?;
    listed(&hub, "connected")?;
    link(&hub.cluster, "revoke a --yes", 0, "")?;
    has_reason(winner, "invitation_revoked")?;
    let rest = hub.cluster.nodes[1].rest();
    eventually(WAIT_TIMEOUT, || rest.get("/clients/spanmq-site:a")?.expect(404))?;

    // Messages that the site buffers while revoked are forwarded once it accepts a new invitation.
    publish(winner, "t")?;
    let mut at_hub = subscriber(&hub.cluster, "t")?;
    accept(winner, &hub.invite("a --topic t")?)?;
    assert_eq!(at_hub.payload()?, b"t");
    Ok(())
}

#[test]
fn site_login_is_limited_to_its_topics_and_client_ids_and_is_never_shown() -> Result<()> {
    // The ACL of these nodes allows everything, so only the invitation restricts the site.
    let (hub, site) = (hub(1)?, site()?);
    let token = hub.invite("a --prefix a/ --from-site up/# --to-site down/#")?;
    hub.invite("b --topic #")?;
    accept(&site, &token)?;
    let password = &password(&site)?;
    let port = hub.cluster.nodes[0].mqtt_port();
    let as_site = |id| Client::connect(port, &Connect::new(id).login("spanmq-site:a", password));
    let mut client = as_site("spanmq-site:a:second")?.0;
    let filters = ["a/down/+", "a/up/#", "#", "$SYS/#", "$share/g/#"].map(|filter| (filter, 1));
    assert_eq!(client.subscribe_with(&filters, &[])?, [1, 0x87, 0x87, 0x87, 0x87]);
    for (topic, code) in [("a/up/1", 0x10), ("a/down/1", 0x87), ("b/up/1", 0x87)] {
        assert_eq!(client.publish(topic, b"", 1)?, code, "{topic}");
    }
    assert!(as_site("spanmq-site:b").is_err() && as_site("device").is_err());
    assert!(Client::simple(port, "spanmq-site:b").is_err());
    for node in [&site.nodes[0], &hub.cluster.nodes[0]] {
        let mut shown = node.log();
        for path in ["/audit", "/sites", "/cluster/links", "/clients"] {
            shown += &node.rest().get(path)?.text;
        }
        for secret in password.split('.').skip(3).chain([&token[..60]]) {
            assert!(!shown.contains(secret), "{shown}");
        }
    }
    link(&hub.cluster, "revoke a --yes", 0, "")?;
    client.expect_close(WAIT_TIMEOUT).map(drop)
}
