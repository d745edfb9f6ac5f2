//! Usernames that a token does not prove, audiences that are not configured, and the clusters that
//! keep accepting both after an upgrade or an import.

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::links::{
    Setup, change_link, create_link, link_becomes, link_body, running,
};
use cluster_tests::harness::{
    Cluster, Node, NodeOptions, WAIT_TIMEOUT, command, eventually, tools,
};
use serde_json::{Value, json};

use super::import::Etc;
use super::jwt::{SECRET, hs256};
use super::server::{Server, respond};
use super::{connack, connect, refused, reload, reports, start};

const ALARM: &str = "logins_lenient";
const DENIED: u8 = 0x87;

/// A JWT authenticator with further settings.
fn tokens(settings: &str) -> String {
    format!("authentication = [{{ mechanism = jwt, secret = {SECRET}\n{settings} }}]\n")
}

fn login(client_id: &str, username: &str, claims: &Value) -> Connect {
    Connect::new(client_id).login(username, &hs256(claims))
}

/// The token of `truck-1`, with this username.
fn truck_1_as(username: &str) -> Connect {
    login(username, username, &json!({ "sub": "truck-1" }))
}

fn set_rules(node: &Node, text: &str) -> Result<()> {
    node.rest().put("/authorization/rules", &json!({ "text": text }))?.expect(200).map(drop)
}

fn may_publish(client: &mut Client, topic: &str) -> Result<bool> {
    Ok(client.publish(topic, b"", 1)? < 0x80)
}

#[test]
fn unverified_username_matches_no_allow_but_each_deny() -> Result<()> {
    let service = Server::start(|body, out| {
        let is_own = body["topic"] == "http" && body["username"] == "truck-2";
        respond(out, 200, json!({ "result": if is_own { "allow" } else { "deny" } }))
    })?;
    let Server { url, settings, .. } = &service;
    let sources = format!(
        r#"authorization.sources = [{{ type = http, url = "{url}", {settings}
           body {{ username = "${{username}}", topic = "${{topic}}" }} }}]"#
    );
    let cluster = start(2, &(tokens("") + &sources))?;
    let (home, node) = (&cluster.nodes[0], &cluster.nodes[1]);
    set_rules(
        home,
        r#"{deny, {username, "truck-2"}, all, ["open/named"]}. {deny, all, all, ["open/${username}"]}.
           {allow, {username, "truck-2"}, all, ["named"]}. {allow, {username, {re, "^truck"}}, all, ["like"]}.
           {allow, all, all, ["fleet/${username}", "short/%u", "open/#"]}."#,
    )?;
    let rule =
        |permission, topic| json!({ "permission": permission, "action": "all", "topic": topic });
    let set = json!({ "rules": [rule("allow", "set"), rule("deny", "open/set")] });
    home.rest().put(&format!("{}/users/truck-2", super::provisioning::RULES), &set)?.expect(204)?;
    for (sub, is_verified) in [("truck-2", true), ("truck-1", false)] {
        let claims = json!({ "sub": sub, "acl": [rule("allow", "token/${username}")] });
        // The second connection is relayed to the node that has the session.
        let login = login(sub, "truck-2", &claims).persistent();
        connect(home, &login)?.disconnect()?;
        let mut client = connect(node, &login)?;
        let topics =
            ["named", "like", "fleet/truck-2", "short/truck-2", "set", "token/truck-2", "http"];
        for topic in topics {
            assert_eq!(may_publish(&mut client, topic)?, is_verified, "{sub} {topic}");
        }
        for topic in ["open/named", "open/truck-2", "open/set"] {
            assert!(!may_publish(&mut client, topic)?, "{sub} {topic}");
        }
        assert!(may_publish(&mut client, "open/other")?);
        let codes = client.subscribe_with(&topics.map(|it| (it, 0)), &[])?;
        assert_eq!(codes, [if is_verified { 0 } else { DENIED }; 7], "{sub}");
        let check = format!("/authorization/check?clientid={sub}&action=publish&topic=named");
        assert_eq!(node.rest().get(&check)?.expect(200)?["result"] == "allow", is_verified);
    }
    eventually(WAIT_TIMEOUT, || {
        let log = node.log();
        let lines = Vec::from_iter(log.lines().filter(|it| it.contains("username is unverified")));
        ensure!(lines.len() == 1 && lines[0].contains("truck-1"), "{log}");
        Ok(())
    })?;
    let token = hs256(&json!({ "sub": "truck-1" }));
    connect(node, &Connect::new("both").login(&token, &token))?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(node.log().matches("username is unverified").count() == 2, "{}", node.log());
        Ok(())
    })?;
    assert!(!node.log().contains("eyJ"), "{}", node.log());
    Ok(())
}

#[test]
fn unverified_username_gives_no_mountpoint_or_will() -> Result<()> {
    let mounted =
        r#"listeners.tcp.mounted { bind = "127.0.0.1:0", mountpoint = "of/${username}/" }"#;
    let cluster = start(1, &(tokens("") + mounted))?;
    let node = &cluster.nodes[0];
    let port = node.addresses().mqtt["tcp:mounted"].port();
    Client::connect(port, &truck_1_as("truck-1"))?;
    let (_, answer) = Client::try_connect(port, &truck_1_as("truck-2"))?;
    assert!(matches!(answer, Packet::ConnAck { code: DENIED, .. }), "{answer:?}");

    set_rules(
        node,
        r##"{allow, all, all, ["state/${username}", "$SYS/#"]}. {allow, all, subscribe, ["#"]}."##,
    )?;
    let mut watch = Client::simple(node.mqtt_port(), "watch")?;
    watch.subscribe("state/#", 1)?;
    for name in ["truck-2", "truck-1"] {
        let will = truck_1_as(name).will(&format!("state/{name}"), name.as_bytes(), 1, false);
        drop(Client::try_connect(node.mqtt_port(), &will)?);
    }
    assert_eq!(watch.payload()?, b"truck-1");
    watch.expect_silence()?;

    watch.subscribe("$SYS/brokers/+/clients/+/connected", 1)?;
    let _client = connect(node, &truck_1_as("truck-2"))?;
    let event: Value = serde_json::from_slice(&watch.payload()?)?;
    assert!(event["username"] == "truck-2" && event["username_verified"] == false, "{event}");
    Ok(())
}

#[test]
fn unverified_username_is_not_the_login_of_a_link() -> Result<()> {
    let setup = Setup::default()
        .config(&tokens(""))
        .file("acl.conf", r##"{allow, all, all, ["$LINK/#", "#"]}."##);
    let (a, b) = (setup.start("a", 1)?, setup.start("b", 1)?);
    let (mut ours, mut theirs) = (link_body("a", &b, &["t"]), link_body("b", &a, &["t"]));
    theirs["inbound"] = json!({ "username": "link" });
    ours["username"] = "link".into();
    ours["password"] = hs256(&json!({ "sub": "truck-1" })).into();
    create_link(&b, &theirs)?;
    create_link(&a, &ours)?;
    link_becomes(&b, "a", |link| link.to_string().contains("identity_mismatch"))?;
    change_link(&a, "b", &json!({ "password": hs256(&json!({ "sub": "link" })) }))?;
    running(&a, "b")
}

#[test]
fn unverified_username_owns_no_session_of_that_user() -> Result<()> {
    let tie = r#"verify_claims.name = "${username}""#;
    let mut cluster = start(1, &tokens(""))?;
    let node = &mut cluster.nodes[0];
    let ann = |client_id| login(client_id, "ann", &json!({ "name": "ann" })).persistent();
    connect(node, &ann("early"))?.disconnect()?;
    node.write_config(&tokens(tie))?;
    reload(node)?;
    assert!(Client::connect(node.mqtt_port(), &ann("early"))?.1, "a later tie keeps the session");
    set_rules(node, r#"{allow, all, all, ["${username}"]}."#)?;
    assert!(may_publish(&mut connect(node, &ann("own"))?, "ann")?);
    node.write_config(&tokens(""))?;
    reload(node)?;
    assert_eq!(connack(node, &login("own", "ann", &json!({ "name": "eve" })))?, DENIED);
    Ok(())
}

#[test]
fn offline_session_of_an_unverified_username_gains_no_rights_by_a_restart() -> Result<()> {
    let mut cluster = start(1, &tokens(""))?;
    let node = &mut cluster.nodes[0];
    let logins = [("a", json!({})), ("b", json!({ "sub": "truck-1" }))];
    let logins = logins.map(|(id, claims)| login(id, "truck-2", &claims).persistent());
    let root = login("root", "root", &json!({ "sub": "root", "is_superuser": true }));
    for crashes in [false, true] {
        set_rules(node, "{allow, all}.")?;
        for login in &logins {
            let mut client = connect(node, login)?;
            client.subscribe_with(&[("fleet/truck-2", 1), ("open", 1)], &[])?;
            client.disconnect()?;
        }
        set_rules(node, r#"{allow, all, all, ["open"]}. {deny, all}."#)?;
        if crashes {
            node.kill()
        } else {
            node.stop()?
        }
        node.start()?;
        set_rules(node, r#"{allow, all, all, ["open", "fleet/${username}"]}. {deny, all}."#)?;
        let mut root = connect(node, &root)?;
        root.publish("fleet/truck-2", b"private", 1)?;
        root.publish("open", b"public", 1)?;
        for login in &logins {
            let mut client = connect(node, login)?;
            assert_eq!(client.payload()?, b"public", "crashes: {crashes}");
            client.expect_silence()?;
            client.disconnect()?;
        }
    }
    Ok(())
}

#[test]
fn token_for_an_audience_that_is_not_configured_is_refused() -> Result<()> {
    let mut cluster = start(1, &tokens(""))?;
    let node = &mut cluster.nodes[0];
    let logins =
        [json!("web"), json!(["shop", "web"])].map(|it| login("c", "c", &json!({ "aud": it })));
    logins.iter().try_for_each(|it| refused(node, it, 0x86, "set `verify_claims.aud`"))?;
    for setting in ["verify_claims.aud = web", "strict_claims = false"] {
        node.write_config(&tokens(setting))?;
        reload(node)?;
        logins.iter().try_for_each(|it| connect(node, it).map(drop))?;
    }
    Ok(())
}

/// Checks whether the node trusts any username and audience, and whether it raises the alarm.
fn expect(node: &Node, is_lenient: bool, has_alarm: bool) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let nodes = node.rest().nodes_with_alarm(ALARM)?;
        ensure!(nodes.contains(&node.options.name) == has_alarm, "{nodes:?}");
        Ok(())
    })?;
    let claims = json!({ "sub": "truck-1", "acl": { "all": ["${username}"] } });
    let mut client = eventually(WAIT_TIMEOUT, || connect(node, &login("", "truck-2", &claims)))?;
    assert_eq!(may_publish(&mut client, "truck-2")?, is_lenient, "{}", node.log());
    assert_eq!(connack(node, &login("", "c", &json!({ "aud": "web" })))? == 0, is_lenient);
    Ok(())
}

fn of_release(size: usize, config: String) -> Result<Option<Cluster>> {
    let Some(release) = tools::released("0.5.0")? else { return Ok(None) };
    let options =
        NodeOptions { config: Some(config), program: Some(release), ..NodeOptions::default() };
    Cluster::start_with("logins", size, &options).map(Some)
}

fn upgrade(cluster: &mut Cluster) -> Result<()> {
    cluster.nodes.iter_mut().try_for_each(Node::stop)?;
    cluster.nodes.iter_mut().for_each(|node| node.options.program = None);
    cluster.nodes.iter_mut().try_for_each(Node::spawn)?;
    cluster.nodes.iter_mut().try_for_each(Node::wait_ready)
}

#[test]
fn cluster_that_is_upgraded_with_tokens_keeps_its_behaviour_until_the_setting_is_written()
-> Result<()> {
    let Some(mut cluster) = of_release(2, tokens(""))? else { return Ok(()) };
    let device = login("device", "truck-2", &json!({})).persistent();
    connect(&cluster.nodes[0], &device)?.disconnect()?;
    upgrade(&mut cluster)?;
    cluster.nodes.iter().try_for_each(|node| expect(node, true, true))?;
    reports(&cluster.nodes[0], "/alarms", "authentication.1.strict_claims")?;
    assert!(Client::connect(cluster.nodes[0].mqtt_port(), &device)?.1, "it keeps its session");
    cluster.nodes[1].kill();
    cluster.nodes[1].start()?;
    cluster.add(&NodeOptions { config: Some(tokens("")), ..NodeOptions::default() })?;
    for (node, is_strict) in cluster.nodes.iter_mut().zip([true, false, true]) {
        expect(node, true, true)?;
        node.write_config(&tokens(&format!("strict_claims = {is_strict}")))?;
        reload(node)?;
        expect(node, !is_strict, false)?;
    }
    Ok(())
}

#[test]
fn tokens_that_are_first_configured_after_the_upgrade_are_checked() -> Result<()> {
    let Some(mut cluster) = of_release(1, String::new())? else { return Ok(()) };
    upgrade(&mut cluster)?;
    let node = &mut cluster.nodes[0];
    node.kill();
    node.write_config(&tokens(""))?;
    node.start()?;
    expect(node, false, false)
}

#[test]
fn new_cluster_checks_tokens_also_after_the_restore_of_an_old_backup() -> Result<()> {
    let config = tokens("") + r#"dashboard.default_password = "correct horse""#;
    let Some(old) = of_release(1, config.clone())? else { return Ok(()) };
    let (new, etc) = (start(1, &config)?, Etc::with(&[])?);
    let file = etc.path("backup").display().to_string();
    set_rules(&old.nodes[0], r#"{deny, all, all, ["restored"]}."#)?;
    for (cluster, words) in [(&old, &["backup", &file][..]), (&new, &["restore", &file, "--yes"])] {
        let api = format!("http://{}", cluster.nodes[0].addresses().api);
        let env =
            [("SPANMQ_API", &*api), ("SPANMQ_USER", "admin"), ("SPANMQ_PASSWORD", "correct horse")];
        command(words, &env, b"", 0)?;
    }
    reports(&new.nodes[0], "/authorization/rules", "restored")?;
    expect(&new.nodes[0], false, false)
}

#[test]
fn user_by_client_id_gets_no_rights_by_its_username_unless_the_cluster_was_upgraded() -> Result<()>
{
    let etc = Etc::with(&[("users.csv", "user_id,password\ntruck-1,secret\n")])?;
    let path = etc.path("users.csv");
    let config =
        format!("authentication = [{{ user_id_type = clientid, bootstrap_file = {path:?} }}]");
    let rights = |node: &Node| {
        set_rules(
            node,
            r#"{allow, all, all, ["of/${username}", "id/${clientid}"]}. {deny, all}."#,
        )?;
        let mut truck = connect(node, &Connect::new("truck-1").login("office", "secret"))?;
        anyhow::Ok([may_publish(&mut truck, "of/office")?, may_publish(&mut truck, "id/truck-1")?])
    };
    assert_eq!(rights(&start(1, &config)?.nodes[0])?, [false, true]);
    let Some(mut cluster) = of_release(1, config)? else { return Ok(()) };
    upgrade(&mut cluster)?;
    assert_eq!(rights(&cluster.nodes[0])?, [true, true]);
    reports(&cluster.nodes[0], "/alarms", "authentication.1.strict_claims")
}

#[test]
fn import_from_emqx_still_asks_a_certificate_for_its_password() -> Result<()> {
    let config = tokens("") + "mqtt.peer_cert_as_username = cn";
    let etc = Etc::with(&[("emqx.conf", &config), ("acl.conf", "{allow, all}.")])?;
    etc.import("emqx.conf", None, 0)?;
    etc.assert_settings(&["peer_cert_as_login = false"])
}

#[test]
fn import_from_emqx_writes_the_setting_and_reports_it() -> Result<()> {
    let etc = Etc::with(&[("emqx.conf", &tokens("")), ("acl.conf", "{allow, all}.")])?;
    let report = etc.import("emqx.conf", None, 0)?;
    assert!(report.contains("`strict_claims = false`"), "{report}");
    expect(&etc.start(1)?.nodes[0], true, false)
}
