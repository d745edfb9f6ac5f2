//! What may leave over a cluster link: its `send`, and the rule for `$` topics.

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{
    SETTLE, Setup, change_link, create_link, link_becomes, link_body, routes_learnt, running,
};
use cluster_tests::harness::{Cluster, eventually};
use serde_json::{Value, json};

use crate::invitations::{accept, beside_the_release, invite, link, production, user};

pub(crate) fn warns(at: &Cluster, name: &str, code: &str) -> Result<Value> {
    link_becomes(at, name, |link| {
        link["warnings"].as_array().is_some_and(|all| all.iter().any(|it| it["code"] == code))
    })
}

fn retained(at: &Cluster) -> Result<String> {
    Ok(at.nodes[0].rest().get("/retainer/messages")?.expect(200)?["data"].to_string())
}

#[test]
fn invited_cluster_that_widens_its_half_reads_only_the_invited_topics() -> Result<()> {
    let (us, eu) = (production("us", 1)?, production("eu", 1)?);
    let (mut erp, mut app) = (user(&us, 0)?, user(&eu, 0)?);
    erp.publish_retained("payroll/old", b"secret", 1)?;
    erp.publish_retained("orders/old", b"old", 1)?;
    let flags = "--topic fleet/# --topic-back orders/# --sync-retained";
    accept(&eu, &invite(&us, &format!("eu --cluster {flags}"))?)?;
    assert_eq!(link_becomes(&eu, "us", |_| true)?["send"], json!(["fleet/#"]));
    assert!(link(&us, "show eu", 0)?.0.contains("send      orders/#"));
    let is_copied = |topic: &str| {
        eventually(SETTLE, || {
            ensure!(retained(&eu)?.contains(topic), "{topic} is not copied");
            Ok(())
        })
    };
    is_copied("orders/old")?;

    link(&eu, "edit us --topic #", 0)?;
    app.subscribe("$share/g/#", 1)?;
    warns(&us, "eu", "remote_asks_for_more")?;
    warns(&eu, "us", "retained_sync_failed")?;
    // Both come from one publisher, so they would arrive in this order.
    erp.publish("payroll/new", b"secret", 1)?;
    erp.publish("orders/new", b"new", 1)?;
    assert_eq!(app.payload()?, b"new");
    assert!(!retained(&eu)?.contains("payroll"));
    let explained = link(&us, "explain payroll/new", 0)?.0;
    assert!(explained.contains("not forwarded: the remote asked for it, but"), "{explained}");

    change_link(&us, "eu", &json!({ "send": null }))?;
    assert!(warns(&us, "eu", "send_unlimited")?["warnings"].to_string().contains("orders/#"));
    link(&eu, "edit us --topic payroll/#", 0)?;
    is_copied("payroll/old")
}

#[test]
fn invitation_limits_this_half_if_the_other_cluster_runs_the_release() -> Result<()> {
    beside_the_release(["us", "eu"], |us, eu| {
        accept(eu, &invite(us, "eu --cluster --topic t/#")?)?;
        running(us, "eu")?;
        running(eu, "us")?;
        let sends = [link_becomes(us, "eu", |_| true)?, link_becomes(eu, "us", |_| true)?];
        assert_eq!(sends.iter().filter(|it| it["send"] == json!(["t/#"])).count(), 1);
        Ok(())
    })
}

/// Two linked nodes, and a client at `b` that reads all that `a` sends. `b` logs in as `link-b`.
fn pair() -> Result<(Cluster, Cluster, Client)> {
    let acl =
        r##"{allow, {clientid, {re, "^clink-"}}, all, ["$LINK/#"]}. {allow, all, all, ["#"]}."##;
    let setup = Setup::default()
        .file("acl.conf", acl)
        .file("users.csv", "user_id,password\nlink-b,correct horse\napp,correct horse\n");
    let login =
        r#"authentication = [{ bootstrap_file = "DIR/users.csv", bootstrap_type = plain }]"#;
    let (a, b) = (setup.clone().config(login).start("a", 1)?, setup.start("b", 1)?);
    create_link(&a, &link_body("a", &b, &[]))?;
    let mut back = link_body("b", &a, &["#"]);
    (back["username"], back["password"]) = (json!("link-b"), json!("correct horse"));
    create_link(&b, &back)?;
    let mut reader = Client::simple(b.nodes[0].mqtt_port(), "reader")?;
    reader.subscribe("#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    Ok((a, b, reader))
}

fn client(at: &Cluster, connect: Connect, username: &str) -> Result<Client> {
    Ok(Client::connect(at.nodes[0].mqtt_port(), &connect.login(username, "correct horse"))?.0)
}

#[test]
fn narrowed_send_holds_for_the_backlog_wills_and_the_remotes_subscriptions() -> Result<()> {
    let (a, _b, mut reader) = pair()?;
    let mut remote = client(&a, Connect::new("any"), "link-b")?;
    remote.subscribe("secret/#", 1)?;
    let mut writer = client(&a, Connect::new("writer"), "app")?;
    link(&a, "pause b", 0)?;
    writer.publish("secret/1", b"buffered", 1)?;
    writer.publish("open/1", b"first", 1)?;
    assert_eq!(remote.payload()?, b"buffered");
    assert!(link(&a, "edit b --send open/#", 1)?.1.contains("inbound"));
    link(&a, "edit b --send open/# --inbound username=link-b", 0)?;
    link(&a, "resume b", 0)?;
    assert_eq!(reader.payload()?, b"first");
    warns(&a, "b", "send_narrowed")?;

    eventually(SETTLE, || {
        ensure!(remote.try_subscribe("secret/2", 1)? == 0x87, "not refused yet");
        Ok(())
    })?;
    remote.subscribe("open/#", 1)?;
    let mut watcher = client(&a, Connect::new("watcher"), "app")?;
    watcher.subscribe("secret/will", 1)?;
    drop(client(&a, Connect::new("writer").will("secret/will", b"will", 1, false), "app")?);
    assert_eq!(watcher.payload()?, b"will");
    client(&a, Connect::new("writer"), "app")?.publish("open/2", b"last", 1)?;
    assert_eq!([reader.payload()?, remote.payload()?], [b"last"; 2]);
    Ok(())
}

#[test]
fn dollar_topic_stays_although_a_remote_on_the_release_asks_for_it() -> Result<()> {
    let Some(release) = cluster_tests::harness::tools::released("0.5.0")? else { return Ok(()) };
    let acl = r##"{allow, all, all, ["$LINK/#", "$app/#", "#"]}."##;
    let setup = Setup::default().file("acl.conf", acl);
    let (a, b) = (setup.start("a", 1)?, Setup { program: Some(release), ..setup }.start("b", 1)?);
    let refused = a.nodes[0].rest().post("/cluster/links", &link_body("a", &b, &["$app/#"]))?;
    refused.expect_text(400, "reserved_topic")?;
    create_link(&a, &link_body("a", &b, &[]))?;
    create_link(&b, &link_body("b", &a, &["$app/#"]))?;
    let mut reader = Client::simple(b.nodes[0].mqtt_port(), "reader")?;
    reader.subscribe("$app/#", 1)?;
    warns(&a, "b", "remote_asks_for_more")?;
    // The reason code says that neither a subscriber nor a link has taken the message.
    assert_eq!(Client::simple(a.nodes[0].mqtt_port(), "writer")?.publish("$app/1", b"x", 1)?, 0x10);
    assert!(link(&a, "explain $app/1", 0)?.0.contains("not forwarded"));
    Ok(())
}

#[test]
fn trace_of_the_remote_shows_only_topics_that_may_cross() -> Result<()> {
    let (a, b, _reader) = pair()?;
    link(&a, "edit b --send open/# --inbound username=link-b --allow-trace", 0)?;
    let rest = b.nodes[0].rest();
    let started = rest.post("/traces", &json!({ "topic": "#" }))?.expect(201)?;
    let path = format!("/traces/{}", started["trace"]["id"].as_str().unwrap_or_default());
    let mut writer = client(&a, Connect::new("writer"), "app")?;
    let events = eventually(SETTLE, || {
        writer.publish("secret/1", b"x", 1)?;
        writer.publish("open/1", b"x", 1)?;
        let events = rest.get(&path)?.expect(200)?.to_string();
        ensure!(events.contains(r#""buffered""#), "no event of the remote in {events}");
        Ok(events)
    })?;
    assert!(!events.contains("secret/"), "{events}");
    Ok(())
}
