//! `spanmq backup` and `spanmq restore` between two real clusters.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::Context as _;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Node, NodeOptions, command, on_node, on_node_with};
use serde_json::{Value, json};

pub(crate) fn start(dir: &Path, name: &str, password: &str) -> anyhow::Result<Node> {
    let config = format!(
        "authentication = [{{ mechanism = password_based, backend = built_in_database }}]\n\
         dashboard.default_password = \"{password}\"\n"
    );
    let options = NodeOptions {
        name: "n1@127.0.0.1".into(),
        cluster: name.into(),
        config: Some(config),
        flags: vec!["--init".into()],
        ..NodeOptions::default()
    };
    let mut node = Node::new(&dir.join(name), options)?;
    node.start()?;
    Ok(node)
}

pub(crate) fn as_admin(
    node: &Node,
    password: &str,
    words: &[&str],
    code: i32,
) -> anyhow::Result<(String, String)> {
    let api = format!("http://{}", node.addresses().api);
    let env = [("SPANMQ_API", &*api), ("SPANMQ_USER", "admin"), ("SPANMQ_PASSWORD", password)];
    command(words, &env, b"", code)
}

/// Parses the first JSON document of a backup, which holds everything except retained messages.
fn first(text: &str) -> anyhow::Result<Value> {
    let mut documents = serde_json::Deserializer::from_str(text).into_iter();
    documents.next().context("the backup is empty")?.context("no JSON")
}

#[test]
fn a_fresh_cluster_gets_the_links_users_and_keys_of_a_backup() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let old = start(dir.path(), "old", "old password")?;
    let body = json!({ "name": "east", "server": "127.0.0.1:1", "topics": ["t/#"],
                       "username": "u", "password": "l1nk-password", "pool_size": 1 });
    old.rest().post("/cluster/links", &body)?.expect(201)?;
    on_node(&old, &["link", "pause", "east"], 0)?;
    let add = ["users", "add", "ann", "--superuser", "--password-file", "-"];
    on_node_with(&old, &add, b"ann-password", 0)?;
    let made = as_admin(&old, "old password", &["keys", "add", "k", "-o", "json"], 0)?.0;
    let key: Value = serde_json::from_str(&made)?;

    let file = dir.path().join("cluster.backup");
    let path = file.to_string_lossy().into_owned();
    let backup = ["backup", &path];
    let (_, refused) = on_node(&old, &backup, 1)?;
    assert!(refused.contains("401"), "API keys must not export backups: {refused}");
    let (_, stderr) = as_admin(&old, "old password", &backup, 0)?;
    assert!(stderr.contains("1 links") && !stderr.contains("l1nk-password"), "{stderr}");
    as_admin(&old, "old password", &backup, 1)?;
    as_admin(&old, "old password", &["backup", &path, "--force"], 0)?;
    assert_eq!(std::fs::metadata(&file)?.permissions().mode() & 0o777, 0o600);
    let text = std::fs::read_to_string(&file)?;
    assert!(text.contains("l1nk-password") && !text.contains("ann-password"), "hashes only");
    assert!(!old.log().contains("l1nk-password"));

    let new = start(dir.path(), "new", "new password")?;
    let restore = ["restore", &path];
    let plan = as_admin(&new, "new password", &[&restore[..], &["--dry-run"]].concat(), 0)?.0;
    assert!(plan.contains("create") && plan.contains("link east"), "{plan}");
    on_node(&new, &["link", "show", "east"], 3)?;
    as_admin(&new, "new password", &restore, 2)?;
    let done = as_admin(&new, "new password", &[&restore[..], &["--yes"]].concat(), 0)?;
    assert!(!done.0.contains("keep"), "a new cluster has revoked nothing: {}", done.0);
    assert!(!format!("{}{}", done.0, done.1).contains("l1nk-password"));
    assert!(!new.log().contains("l1nk-password"));

    as_admin(&new, "new password", &["cluster", "status"], 1)?;
    let again = dir.path().join("again.backup").to_string_lossy().into_owned();
    as_admin(&new, "old password", &["backup", &again], 0)?;
    let parts = |text: &str| -> anyhow::Result<Value> {
        let mut all = first(text)?;
        all["links"][0]["ps_actor_incarnation"] = json!(0);
        Ok(json!([all["links"], all["records"]]))
    };
    assert_eq!(parts(&std::fs::read_to_string(&again)?)?, parts(&text)?);
    Client::connect(new.mqtt_port(), &Connect::new("c").login("ann", "ann-password"))?;
    let part = |field: &str| key[field].as_str().unwrap_or_default().to_owned();
    let (id, secret) = (part("api_key"), part("api_secret"));
    let api = format!("http://{}", new.addresses().api);
    let env = [("SPANMQ_API", &*api), ("SPANMQ_API_KEY", &*id), ("SPANMQ_API_SECRET", &*secret)];
    let shown = command(&["link", "show", "east", "-o", "json"], &env, b"", 0)?.0;
    let shown: Value = serde_json::from_str(&shown)?;
    assert_eq!((&shown["paused"], &shown["username"]), (&json!(true), &json!("u")));

    std::fs::write(&file, text.replacen("\"version\": 1", "\"version\": 9", 1))?;
    let (_, refused) = as_admin(&new, "old password", &[&restore[..], &["--yes"]].concat(), 1)?;
    assert!(refused.contains("version 9"), "{refused}");
    Ok(())
}

/// Returns a self-signed certificate and its key in PEM format.
fn certificate() -> anyhow::Result<(String, String)> {
    let key = rcgen::KeyPair::generate()?;
    let certificate = rcgen::CertificateParams::new(vec!["remote".into()])?.self_signed(&key)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

#[test]
fn restore_includes_acl_retained_messages_certificates_and_cluster_description()
-> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let old = start(dir.path(), "old", "old password")?;
    let (pem, key) = certificate()?;
    let (pem_path, key_path) = (dir.path().join("ca.pem"), dir.path().join("key.pem"));
    std::fs::write(&pem_path, &pem)?;
    std::fs::write(&key_path, &key)?;
    let ssl = json!({ "enable": true, "cacertfile": pem_path, "certfile": pem_path,
                      "keyfile": key_path });
    let link = json!({ "name": "east", "server": "127.0.0.1:1", "topics": [], "ssl": ssl,
                       "resource_opts": { "start_timeout": "1ms" } });
    old.rest().post("/cluster/links", &link)?.expect(201)?;
    old.rest().put("/cluster", &json!({ "description": "the first" }))?.expect(200)?;
    let ann = ["users", "add", "ann", "--password-file", "-"];
    on_node_with(&old, &ann, b"ann-password", 0)?;
    on_node_with(&old, &["acl", "set", "-"], b"{allow, all, all, [\"kept/#\"]}.", 0)?;
    for n in 0..300 {
        let message = json!({ "topic": format!("kept/{n}"), "payload": format!("p{n}"), "qos": 1,
                              "retain": true, "properties": { "content_type": "text/x" } });
        old.rest().post("/publish", &message)?.expect(202)?;
    }
    let file = dir.path().join("b").to_string_lossy().into_owned();
    let (_, stderr) = as_admin(&old, "old password", &["backup", &file], 0)?;
    assert!(stderr.contains("300 retained messages") && !stderr.contains("warning"), "{stderr}");
    // Restore without access to the old node or its certificate files.
    drop(old);
    std::fs::remove_file(&pem_path)?;
    std::fs::remove_file(&key_path)?;

    let new = start(dir.path(), "new", "new password")?;
    let (plan, _) = as_admin(&new, "new password", &["restore", &file, "--dry-run"], 0)?;
    assert!(plan.contains("300 retained messages") && plan.contains("acl rules"), "{plan}");
    as_admin(&new, "new password", &["restore", &file, "--yes"], 0)?;
    let cluster = new.rest().get("/cluster")?.expect(200)?;
    assert_eq!(cluster["description"], "the first");
    let (rules, _) = on_node(&new, &["acl", "ls"], 0)?;
    assert!(rules.contains("kept/#"), "{rules}");
    let login = Connect::new("reader").login("ann", "ann-password");
    let mut client = Client::connect(new.mqtt_port(), &login)?.0;
    client.subscribe("kept/299", 1)?;
    assert_eq!(client.payload()?, b"p299");
    let link = new.rest().get("/cluster/links/link/east")?.expect(200)?;
    let file_of_node = link["ssl"]["cacertfile"].as_str().unwrap_or_default();
    assert_eq!(std::fs::read_to_string(new.data_dir().join(file_of_node))?, pem, "{link}");

    // A truncated backup file is refused.
    let text = std::fs::read_to_string(&file)?;
    std::fs::write(&file, &text[..text.len() - 9])?;
    let (_, refused) = as_admin(&new, "old password", &["restore", &file, "--yes"], 1)?;
    assert!(refused.contains("cut off"), "{refused}");
    Ok(())
}

#[test]
fn rule_sets_that_exceed_one_request_are_restored_and_enforced() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let old = start(dir.path(), "old", "old password")?;
    let allow = |topic: String| json!({ "permission": "allow", "action": "all", "topic": topic });
    let rules = json!({ "rules": ([60_000, 60_000, 60_000, 1].map(|n| allow("t".repeat(n)))) });
    for id in 1..=7 {
        let path = format!("/authorization/sources/built_in_database/rules/clients/c{id}");
        old.rest().put(&path, &rules)?.expect(204)?;
    }
    on_node_with(&old, &["users", "add", "ann", "--password-file", "-"], b"ann-password", 0)?;
    let path = dir.path().join("cluster.backup").display().to_string();
    as_admin(&old, "old password", &["backup", &path], 0)?;
    let new = start(dir.path(), "new", "new password")?;
    as_admin(&new, "new password", &["restore", &path, "--yes"], 0)?;
    let login = Connect::new("c7").login("ann", "ann-password");
    let mut client = Client::connect(new.mqtt_port(), &login)?.0;
    assert_eq!(client.publish("t", b"", 1)?, 0x10, "allowed by the last rule set");
    assert_eq!(client.publish("other", b"", 1)?, 0x87);
    Ok(())
}

#[test]
fn largest_retained_messages_and_dollar_topics_are_restored() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let start_with = |name: &str, limits: &str| -> anyhow::Result<Node> {
        let config = format!("{limits}\ndashboard.default_password = \"{name} password\"");
        let (cluster, flags) = (name.into(), vec!["--dev".into(), "--init".into()]);
        let options = NodeOptions { cluster, flags, config: Some(config), ..Default::default() };
        let options = NodeOptions { name: "n1@127.0.0.1".into(), ..options };
        let mut node = Node::new(&dir.path().join(name), options)?;
        node.start()?;
        Ok(node)
    };
    let limits = "mqtt.max_packet_size = 9MB\nretainer.max_payload_size = 9MB";
    let old = start_with("old", limits)?;
    let values = [("usual", 1_040_000), ("largest", (8 << 20) - 1_024), ("$vendor/state", 10)];
    let mut writer = Client::simple(old.mqtt_port(), "writer")?;
    for (topic, size) in values {
        assert!(writer.publish_retained(topic, &vec![7; size], 1)? < 0x80, "{topic}");
    }
    let path = dir.path().join("cluster.backup").display().to_string();
    as_admin(&old, "old password", &["backup", &path, "--timeout", "120s"], 0)?;
    let expect = |node: &Node, (topic, size): (&str, usize)| -> anyhow::Result<()> {
        let mut reader = Client::simple(node.mqtt_port(), "reader")?;
        reader.subscribe(topic, 0)?;
        anyhow::ensure!(reader.payload()? == vec![7; size], "{topic}");
        Ok(())
    };
    let restore = ["restore", &path, "--yes", "--timeout", "120s"];
    let new = start_with("new", limits)?;
    as_admin(&new, "new password", &restore, 0)?;
    values.into_iter().try_for_each(|value| expect(&new, value))?;

    // A cluster with lower limits takes the rest, including the users, and names the settings.
    let small = start_with("small", "")?;
    let (_, refused) = as_admin(&small, "small password", &restore, 1)?;
    assert!(refused.contains("max_payload_size"), "{refused}");
    as_admin(&small, "old password", &["cluster", "status"], 0)?;
    expect(&small, values[0])
}

#[test]
fn more_web_ui_users_than_one_request_takes_are_restored() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let old = start(dir.path(), "old", "old password")?;
    let path = dir.path().join("cluster.backup").display().to_string();
    as_admin(&old, "old password", &["backup", &path], 0)?;
    let mut document = first(&std::fs::read_to_string(&path)?)?;
    let records = document["records"].as_array_mut().context("no records")?;
    let admin = records.iter().find(|it| it["name"] == "dashboard/admin").context("no admin")?;
    let admin = admin["secret_record"].as_str().unwrap_or_default().to_owned();
    for number in 0..501 {
        let text = admin.replace(r#"\"admin\""#, &format!(r#"\"u{number}\""#));
        let name = format!("dashboard/u{number}");
        records.push(json!({ "kind": "user", "name": name, "secret_record": text }));
    }
    std::fs::write(&path, format!("{document}\n{}", json!({ "end": 0 })))?;
    let new = start(dir.path(), "new", "new password")?;
    as_admin(&new, "new password", &["restore", &path, "--yes"], 0)?;
    ["admin", "u500"].iter().try_for_each(|name| new.rest().login(name, "old password").map(drop))
}

#[test]
fn restore_keeps_later_retained_writes_unless_it_is_told_to_overwrite_them() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let node = start(dir.path(), "hub", "a password")?;
    let admin = |words: &[&str]| as_admin(&node, "a password", words, 0).map(|it| it.0);
    let retain = |values: &[(&str, &str)]| {
        values.iter().try_for_each(|(topic, payload)| {
            let body = json!({ "topic": topic, "payload": payload, "qos": 1, "retain": true });
            node.rest().post("/publish", &body).map(drop)
        })
    };
    let stored = || {
        ["changed", "deleted", "same", "removed"].map(|topic| {
            let found = node.rest().get(&format!("/mqtt/retainer/message/{topic}"));
            found.and_then(|it| it.expect(200)).ok().map(|it| it["payload"].clone())
        })
    };
    retain(&[("changed", "old"), ("deleted", "old"), ("same", "old"), ("removed", "old")])?;
    let path = dir.path().join("night.backup").to_string_lossy().into_owned();
    admin(&["backup", &path])?;
    let [old, ..] = stored();
    retain(&[("changed", "new"), ("deleted", "")])?;
    node.rest().delete("/mqtt/retainer/message/removed")?.expect(204)?;
    let [new, ..] = stored();
    assert!(old.is_some() && old != new);

    for flag in ["--dry-run", "--yes"] {
        let report = admin(&["restore", &path, flag])?;
        assert!(report.contains("2 retained topics with a later write"), "{report}");
    }
    assert_eq!(stored(), [new, None, old.clone(), old.clone()]);
    admin(&["restore", &path, "--yes", "--overwrite-retained"])?;
    assert!(stored().iter().all(|it| *it == old), "{:?}", stored());
    retain(&[("changed", "newer")])?;
    assert_ne!(stored()[0], old);
    Ok(())
}
