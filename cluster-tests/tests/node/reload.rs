//! Reloading on SIGHUP. Removing a rule also revokes the access that it granted (A7).

use std::time::Duration;

use anyhow::Context;
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::{
    API_KEY, API_SECRET, Cluster, Node, NodeOptions, Rest, command, eventually,
};
use nix::sys::signal::Signal;

const ALL: &str = "{allow, all, all, [\"#\"]}.\n";
const LESS: &str = "{deny, all, all, [\"secret/#\"]}.\n{allow, all, all, [\"#\"]}.\n";

// Rules A7 and A8 of docs/dev/rules.md.
#[test]
fn acl_reload_revokes_subscriptions_and_ignores_an_invalid_file() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let rules = dir.path().join("acl.conf");
    std::fs::write(&rules, ALL)?;
    let config =
        format!("authorization.sources = [{{type = file, path = \"{}\"}}]\n", rules.display());
    let options = NodeOptions { config: Some(config), ..NodeOptions::default() };
    let cluster = Cluster::start_with("one", 1, &options)?;
    let node = &cluster.nodes[0];
    let mut client = Client::simple(node.mqtt_port(), "c")?;
    client.subscribe("secret/1", 1)?;
    assert_eq!(client.publish("secret/1", b"x", 1)?, 0);
    client.payload()?;

    std::fs::write(&rules, "")?;
    node.signal(Signal::SIGHUP)?;
    eventually(Duration::from_secs(10), || {
        node.log()
            .contains("the previous rules stay in effect")
            .then_some(())
            .context("not refused yet")
    })?;
    assert_eq!(client.publish("secret/1", b"y", 1)?, 0, "the old rules still apply");
    client.payload()?;

    std::fs::write(&rules, LESS)?;
    node.signal(Signal::SIGHUP)?;
    eventually(Duration::from_secs(10), || {
        let code = client.publish("secret/1", b"z", 1)?;
        anyhow::ensure!(code == 0x87, "PUBACK 0x{code:02x}");
        Ok(())
    })?;
    // The REST API shows the rules that are in effect.
    let shown = node.rest().get("/authorization/rules")?.expect(200)?;
    assert_eq!(shown[0]["files"][0]["text"], LESS, "{shown}");
    let mut other = Client::simple(node.mqtt_port(), "other")?;
    assert_eq!(other.subscribe_with(&[("secret/1", 1)], &[])?, [0x87]);
    // The forbidden subscription is suspended, and the client stays connected.
    let left = client.payloads_until_silence()?;
    assert!(left.iter().all(|payload| payload == b"z"), "{left:?}");
    other.subscribe("open", 0)?;
    assert!(matches!(other.publish("open", b"x", 0), Ok(0)));
    assert!(matches!(other.message()?, Packet::Publish { .. }));
    Ok(())
}

/// Writes a new `localhost` certificate and key over the old files, and returns the certificate's
/// PEM.
fn renew(dir: &std::path::Path) -> anyhow::Result<String> {
    let key = rcgen::KeyPair::generate()?;
    let certificate = rcgen::CertificateParams::new(vec!["localhost".into()])?.self_signed(&key)?;
    std::fs::write(dir.join("cert.pem"), certificate.pem())?;
    std::fs::write(dir.join("key.pem"), key.serialize_pem())?;
    Ok(certificate.pem())
}

fn settings(more: &str) -> String {
    format!(
        "authentication = [{{ mechanism = password_based, backend = built_in_database
           bootstrap_file = \"users.csv\", bootstrap_type = plain }}]
         listeners.ssl.default {{ bind = \"127.0.0.1:0\"
           ssl_options {{ certfile = \"cert.pem\", keyfile = \"key.pem\" }} }}
         authorization.no_match = allow\n{more}\n"
    )
}

fn write_user(dir: &std::path::Path, user: &str) -> std::io::Result<()> {
    std::fs::write(dir.join("users.csv"), format!("user_id,password,is_superuser\n{user},false\n"))
}

/// Starts a node that requires authentication, with one user and a TLS listener.
fn closed_node(dir: &std::path::Path) -> anyhow::Result<Node> {
    write_user(dir, "ann,first")?;
    renew(dir)?;
    let options = NodeOptions {
        name: "n1@127.0.0.1".into(),
        cluster: "followed".into(),
        config: Some(settings("")),
        flags: vec!["--init".into()],
        ..NodeOptions::default()
    };
    let mut node = Node::new(dir, options)?;
    node.start()?;
    Ok(node)
}

#[test]
fn reload_applies_reloadable_settings_and_logs_those_that_need_a_restart() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let node = closed_node(dir.path())?;
    let login = |user: &str, password: &str| {
        Client::connect(node.mqtt_port(), &Connect::new(user).login(user, password)).map(drop)
    };
    login("ann", "first")?;
    assert!(login("bob", "second").is_err());

    write_user(dir.path(), "bob,second")?;
    let certificate = dir.path().join("new.pem");
    std::fs::write(&certificate, renew(dir.path())?)?;
    let changed = settings("log.console.level = warn\nmqtt.max_inflight = 7");
    std::fs::write(dir.path().join("spanmq.conf"), changed)?;
    node.signal(Signal::SIGHUP)?;
    eventually(Duration::from_secs(20), || login("bob", "second"))?;
    assert!(login("ann", "first").is_err());
    let port = node.addresses().mqtt.get("ssl:default").context("a TLS listener")?.port();
    let (port, certificate) = (port.to_string(), certificate.to_string_lossy().into_owned());
    let publish = ["pub", "-t", "t", "-m", "x", "-q", "1", "-u", "bob", "-P", "second"];
    let place = ["--host", "localhost", "--port", &port, "--cafile", &certificate];
    eventually(Duration::from_secs(20), || {
        command(&[&publish[..], &place].concat(), &[], b"", 0).map(drop)
    })?;
    let count = |text: &str| node.log().matches(text).count();
    let named = |times: usize| {
        eventually(Duration::from_secs(20), || {
            let found = count("only after a restart keys=\"mqtt.max_inflight\"");
            anyhow::ensure!(found == times, "{found} of {times} times: {}", node.log());
            Ok(())
        })
    };
    named(1)?;
    assert_eq!(count("users reloaded"), 1);
    node.signal(Signal::SIGHUP)?;
    named(2)?;
    assert_eq!(count("users reloaded"), 1, "info lines are no longer logged");

    // A configuration file with a syntax error changes nothing.
    std::fs::write(dir.path().join("spanmq.conf"), "mqtt { max_inflight = }")?;
    node.signal(Signal::SIGHUP)?;
    eventually(Duration::from_secs(20), || {
        node.log().contains("nothing was reloaded").then_some(()).context("not refused yet")
    })?;
    login("bob", "second")
}

#[test]
fn api_key_is_revoked_when_removed_from_the_bootstrap_file() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let options = NodeOptions {
        name: "n1@127.0.0.1".into(),
        cluster: "keys".into(),
        flags: vec!["--init".into()],
        ..NodeOptions::default()
    };
    let mut node = Node::new(dir.path(), options)?;
    let write = |lines: &str| {
        std::fs::write(dir.path().join("api-keys"), format!("{API_KEY}:{API_SECRET}\n{lines}"))
    };
    let status = |node: &Node, key: &str| {
        let rest = Rest::new(node.addresses().api, key, "hush-hush");
        anyhow::Ok(rest.get("/nodes")?.status)
    };
    write("#ops:hush-hush\nold:hush-hush:viewer\nnew:hush-hush\n")?;
    node.start()?;
    assert_eq!(
        [status(&node, "#ops")?, status(&node, "old")?, status(&node, "new")?],
        [401, 200, 200]
    );

    write("#old:hush-hush:viewer\nnew:hush-hush\n")?;
    node.stop()?;
    node.start()?;
    assert_eq!(
        [status(&node, "old")?, status(&node, "#old")?, status(&node, "new")?],
        [401, 401, 200]
    );
    assert!(node.log().contains("keys=\"old\""), "{}", node.log());

    write("")?;
    node.signal(Signal::SIGHUP)?;
    eventually(Duration::from_secs(20), || {
        anyhow::ensure!(status(&node, "new")? == 401);
        Ok(())
    })?;
    assert!(!node.log().contains("hush-hush"));
    Ok(())
}

#[test]
fn offline_session_keeps_username_and_permissions_after_a_restart() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut node = closed_node(dir.path())?;
    let ann = Connect::new("c").persistent().login("ann", "first");
    let mut client = Client::connect(node.mqtt_port(), &ann)?.0;
    client.subscribe("secret/1", 1)?;
    drop(client);
    std::fs::write(
        dir.path().join("acl.conf"),
        format!("{{allow, {{user, \"ann\"}}, all, [\"#\"]}}.\n{LESS}"),
    )?;
    node.write_config(&settings("authorization.sources = [{type = file, path = \"acl.conf\"}]"))?;
    node.stop()?;
    node.start()?;
    assert_eq!(node.rest().get("/clients/c")?.expect(200)?["username"], "ann");

    node.signal(Signal::SIGHUP)?;
    eventually(Duration::from_secs(20), || {
        node.log().contains("users reloaded").then_some(()).context("not yet")
    })?;
    let subscriptions = node.rest().get("/clients/c/subscriptions")?.expect(200)?;
    assert_eq!(subscriptions[0]["topic"], "secret/1", "{subscriptions}");
    Ok(())
}
