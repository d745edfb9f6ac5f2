//! What setup scripts and imported files of other brokers expect.

use anyhow::Result;
use cluster_tests::client::Connect;
use cluster_tests::harness::{free_port, on_node_with};
use serde_json::{Value, json};

use super::import::Etc;
use super::provisioning::{RULES, put, rule};
use super::server::{Server, respond};
use super::{connect, jwt, reports, start, user};

const BUILT_IN: &str = "/authentication/password_based%3Abuilt_in_database";
const SOURCES: &str = "/authorization/sources";
const SETTINGS: &str = "/authorization/settings";
const SHARED_WARNING: &str = "checked as FILTER";
const DENIED: u8 = 0x87;

#[test]
fn setup_script_succeeds_only_where_its_wish_is_in_force() -> Result<()> {
    let cluster = start(1, "authorization.sources = [{ type = built_in_database }]")?;
    let (node, none) = (&cluster.nodes[0], Value::Null);
    let users = |field: &str, value: Value| json!({ "mechanism": "password_based", "backend": "built_in_database", field: value });
    let bcrypt = users("password_hash_algorithm", json!({ "name": "bcrypt", "salt_rounds": 10 }));
    let http = json!({ "mechanism": "password_based", "backend": "http", "url": "/planted" });
    let database = json!({ "type": "built_in_database", "enable": true, "max_rules": 100 });
    let off = json!({ "type": "built_in_database", "enable": false });
    let file = json!({ "type": "file", "rules": "{allow, all}." });
    let strict = json!({ "no_match": "deny", "deny_action": "ignore", "cache": { "ttl": "5m" } });
    for (method, path, body, status, part) in [
        ("GET", "/authentication", &none, 200, r#"[{"id":"password_based:built_in_database""#),
        ("GET", BUILT_IN, &none, 200, r#""enable":true"#),
        ("GET", "/authentication/jwt", &none, 404, "NOT_FOUND"),
        ("POST", "/authentication", &bcrypt, 200, "imported hashes"),
        ("PUT", BUILT_IN, &users("user_id_type", json!("username")), 204, ""),
        ("POST", "/authentication", &users("user_id_type", json!("clientid")), 400, "by username"),
        ("POST", "/authentication", &http, 400, "`authentication` in the configuration file"),
        ("GET", SOURCES, &none, 200, r#"{"sources":[{"type":"built_in_database","enable":true"#),
        ("POST", SOURCES, &database, 204, ""),
        ("PUT", "/authorization/sources/built_in_database", &off, 400, "authorization.sources"),
        ("PUT", "/authorization/sources/file", &file, 400, "/authorization/rules"),
        ("GET", "/authorization/sources/file", &none, 404, "NOT_FOUND"),
        ("DELETE", "/authorization/sources/file", &none, 204, ""),
        ("DELETE", "/authorization/sources/built_in_database", &none, 400, "configuration file"),
        ("PUT", SETTINGS, &strict, 200, r#""ttl":"1m""#),
        ("PUT", SETTINGS, &json!({ "no_match": "allow" }), 400, "authorization.no_match"),
        ("PUT", SETTINGS, &json!({ "deny_action": "disconnect" }), 400, "deny_action"),
        ("DELETE", "/authorization/cache", &none, 204, ""),
    ] {
        node.rest().call(method, path, body)?.expect_text(status, part)?;
    }
    let audit = node.rest().get("/audit")?.text;
    assert!(audit.contains(r#""backend":"http""#) && !audit.contains("planted"), "{audit}");
    Ok(())
}

#[test]
fn setup_script_sees_no_secrets_and_clears_the_caches_of_all_nodes() -> Result<()> {
    let server = Server::start(|_, out| respond(out, 200, json!({ "result": "allow" })))?;
    let Server { url, settings, .. } = &server;
    let service = format!(
        r#"url = "{url}/planted?key=planted", headers.x-key = planted, body.key = planted, {settings}"#
    );
    let config = format!(
        r#"authentication = [{{ mechanism = jwt, secret = {:?} }}, {{ backend = http, {service} }}]
        authorization.cache.ttl = 1h
        authorization.node_cache {{ enable = true, cache_ttl = 1h }}
        authorization.sources = [{{ type = http, {service}, body.topic = "${{topic}}" }}]"#,
        jwt::SECRET
    );
    let cluster = start(2, &config)?;
    let rest = cluster.nodes[0].rest();
    let (chain, sources) = (rest.get("/authentication")?, rest.get(SOURCES)?);
    let ids = [0, 1, 2].map(|index| chain.json().unwrap()[index]["id"].clone());
    assert_eq!(ids, ["password_based:built_in_database", "jwt", "password_based:http"]);
    assert_eq!(
        sources.json()?["sources"][1],
        json!({ "type": "http", "enable": true, "url": url })
    );
    assert!(!chain.text.contains("planted"), "{}", chain.text);
    rest.post("/authentication", &json!({ "mechanism": "jwt" }))?.expect(409)?;
    rest.put(SETTINGS, &json!({ "cache": { "ttl": "60m" } }))?.expect(200)?;
    rest.put(SETTINGS, &json!({ "cache": { "enable": false } }))?.expect(400)?;

    let mut ann = connect(&cluster.nodes[1], &user("ann", "secret"))?;
    for requests in [1, 2] {
        ann.publish("cached/topic", b"", 1)?;
        ann.publish("cached/topic", b"", 1)?;
        assert_eq!(server.count("cached/topic"), requests);
        rest.delete("/authorization/cache")?.expect(204)?;
    }
    Ok(())
}

#[test]
fn setup_script_rule_for_a_shared_filter_warns_and_grants_nothing() -> Result<()> {
    let cluster = start(1, "authorization.sources = [{ type = built_in_database }]")?;
    let node = &cluster.nodes[0];
    put(node, "users/ann", &[rule("allow", "$share/g/a"), rule("allow", "b")])?;
    let shown = node.rest().get(&format!("{RULES}/users/ann?warnings=true"))?;
    shown.expect_text(200, r#""topic":"$share/g/a""#)?;
    shown.expect_text(200, SHARED_WARNING)?;
    let text = br#"{allow, all, all, ["$share/+/c", "d"]}."#;
    let (_, warned) = on_node_with(node, &["acl", "set", "-"], text, 0)?;
    assert!(warned.contains(SHARED_WARNING), "{warned}");
    let filters = ["$share/g/a", "a", "$share/g/c", "$share/g/b", "$share/g/d"].map(|it| (it, 0));
    let codes = connect(node, &user("ann", ""))?.subscribe_with(&filters, &[])?;
    assert_eq!(codes, [DENIED, DENIED, DENIED, 0, 0]);
    Ok(())
}

#[test]
fn imported_rule_for_a_shared_filter_is_kept_and_reported() -> Result<()> {
    let config = "authorization { no_match = deny, sources = [{ type = file, path = acl.conf }] }";
    let rules = "{allow, all, subscribe, [\"$share/g/a\", \"b\"]}.\n";
    let etc = Etc::with(&[("emqx.conf", config), ("acl.conf", rules)])?;
    let report = etc.import("emqx.conf", None, 0)?;
    assert!(report.contains("`acl.conf:1`: a rule for $share/"), "{report}");
    let cluster = etc.start(1)?;
    reports(&cluster.nodes[0], "/authorization/rules", SHARED_WARNING)?;
    let mut client = connect(&cluster.nodes[0], &Connect::new("worker"))?;
    assert_eq!(client.subscribe_with(&[("$share/g/a", 0), ("$share/g/b", 0)], &[])?, [DENIED, 0]);
    Ok(())
}

#[test]
fn imported_mosquitto_queues_qos_0_only_if_its_file_says_so() -> Result<()> {
    for (option, first) in [("", "QoS 1"), ("queue_qos0_messages true", "QoS 0")] {
        let port = free_port()?.port();
        let config = format!("listener {port} 127.0.0.1\nallow_anonymous true\n{option}\n");
        let etc = Etc::with(&[("mosquitto.conf", &config)])?;
        etc.import("mosquitto.conf", None, 0)?;
        let cluster = etc.start(1)?;
        let (node, login) = (&cluster.nodes[0], Connect::new("switch").persistent());
        let mut switch = connect(node, &login)?;
        switch.subscribe("command", 1)?;
        switch.disconnect()?;
        reports(node, "/clients/switch", r#""connected":false"#)?;
        let mut panel = connect(node, &Connect::new("panel"))?;
        panel.publish("command", b"QoS 0", 0)?;
        panel.publish("command", b"QoS 1", 1)?;
        assert_eq!(connect(node, &login)?.payload()?, first.as_bytes());
        assert_eq!(panel.publish("command\r\n", b"", 1)?, 0x90, "mosquitto refuses this topic");
    }
    Ok(())
}
