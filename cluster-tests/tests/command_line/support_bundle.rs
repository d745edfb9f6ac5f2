//! `spanmq doctor --bundle`, and the download of a trace.

use std::collections::BTreeMap;
use std::io::Read as _;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{SETTLE, Setup, create_link};
use cluster_tests::harness::receiver::{Receiver, response};
use cluster_tests::harness::{API_SECRET, Cluster, Node, command, eventually, free_port, on_node};
use serde_json::{Value, json};

/// Every secret that the test chooses begins with this word, followed by its place.
const PLANTED: &str = "planted";

const CONFIG: &str = r#"
node.cookie = planted-cookie
dashboard.default_password = planted-admin-password
dashboard.oidc { issuer = "http://MOCK/planted-issuer", client_id = c
  client_secret = planted-oidc-secret, administrators = [admins] }
authentication = [
  { mechanism = password_based, backend = built_in_database }
  { mechanism = jwt, secret = planted-jwt-secret, verify_claims { tenant = planted-claim } }
  { mechanism = jwt, use_jwks = true, endpoint = "http://MOCK/planted-jwks?key=planted-jwks-query" }
  { mechanism = password_based, backend = http, url = "http://MOCK/planted-path?key=planted-query"
    headers { x-tenant = planted-auth-header }, body { key = planted-auth-body } }
  { enable = false, mechanism = password_based, backend = http
    url = "http://ann:planted-url-password@MOCK/" }
]
cluster.links = [{ name = seeded, protocol = http, send = ["none/#"]
  server = "http://MOCK/planted-seed-path", http.headers { x-tenant = planted-seed-header } }]
"#;

/// The text of each file of a bundle, by its path below the top folder.
type Files = BTreeMap<String, String>;

/// Returns the files, and what the command has said on standard error.
fn bundle(node: &Node) -> Result<(Files, String)> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("report.tar.gz");
    let said = on_node(node, &["doctor", "--bundle", &path.to_string_lossy()], 0)?.1;
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(std::fs::File::open(path)?));
    let mut files = Files::new();
    for entry in archive.entries()? {
        let (mut entry, mut text) = (entry?, String::new());
        entry.read_to_string(&mut text)?;
        let path = entry.path()?.to_string_lossy().into_owned();
        files.insert(path.split_once('/').context("no folder")?.1.to_owned(), text);
    }
    Ok((files, said))
}

fn has(files: &Files, path: &str, part: &str) -> Result<()> {
    let text = files.get(path).with_context(|| format!("no {path} in {:?}", files.keys()))?;
    ensure!(text.contains(part), "{path} lacks {part:?}: {text}");
    Ok(())
}

/// A receiver whose responses repeat the secrets of its requests.
fn talkative_receiver() -> Result<Receiver> {
    let receiver = Receiver::start()?;
    receiver.answer(|request| {
        let target = request.line.split(' ').nth(1).unwrap_or_default();
        let body = String::from_utf8_lossy(&request.body);
        match target {
            _ if target.contains("moved") => response(&format!("302 Found\r\nlocation: {target}")),
            _ if request.line.starts_with("OPTIONS") => response("200 OK"),
            _ => Some(format!("HTTP/1.1 422 No\r\ncontent-length: {}\r\n\r\n{body}", body.len())),
        }
    });
    Ok(receiver)
}

/// Creates links of each kind, none of which works. Returns a line of their private key.
fn plant_in_links(cluster: &Cluster, mock: &Receiver) -> Result<String> {
    let made = rcgen::generate_simple_self_signed(["link".into()])?;
    let (key, closed, mock) = (made.signing_key.serialize_pem(), free_port()?, mock.address);
    let ssl = json!({ "enable": true, "certfile": made.cert.pem(), "keyfile": key });
    let http = json!({
        "headers": { "authorization": "planted-bearer", "x-tenant": "planted-link-header" },
        "body": r#"{"planted-template": ${payload}}"#, "hmac_secret": "planted-hmac",
    });
    for mut link in [
        json!({ "name": "eu", "server": closed.to_string(), "topics": ["t/#"], "ssl": ssl }),
        json!({ "name": "ws", "protocol": "mqtt", "topics": [], "send": ["t/#"],
                "server": mock.to_string(), "mqtt": { "websocket_path": "/planted-ws?token=planted-ws" } }),
        json!({ "name": "down", "protocol": "http", "send": ["t/#"],
                "server": format!("http://{closed}/planted-in-advice") }),
        json!({ "name": "refusing", "protocol": "http", "send": ["t/#"], "http": http,
                "server": format!("http://{mock}/planted-hook?token=planted-hook-token") }),
        json!({ "name": "moved", "protocol": "http", "send": ["t/#"],
                "server": format!("http://{mock}/moved/planted-redirect") }),
        json!({ "name": "kafka", "protocol": "kafka", "send": ["t/#"], "server": closed.to_string(),
                "kafka": { "topic": "t", "value": r#"{"planted-record": ${payload}}"# } }),
    ] {
        let name = link["name"].as_str().unwrap_or_default().to_owned();
        link["username"] = format!("planted-{name}-username").into();
        link["password"] = format!("planted-{name}-password").into();
        create_link(cluster, &link)?;
    }
    Ok(key.lines().nth(1).context("no key")?.to_owned())
}

/// Creates users, keys and invitations. Returns the secrets that the cluster has chosen.
fn plant_in_logins(node: &Node) -> Result<Vec<String>> {
    let (rest, server) = (node.rest(), format!("127.0.0.1:{}", node.mqtt_port()));
    let admin = rest.login("admin", "planted-admin-password")?;
    let user = json!({ "username": "bob", "password": "planted-user-password", "role": "viewer" });
    admin.post("/users", &user)?.expect(200)?;
    let device =
        json!({ "user_id": "planted-device-username", "password": "planted-device-password" });
    rest.post("/authentication/password_based:built_in_database/users", &device)?.expect(201)?;
    let site = json!({ "name": "a", "server": server, "trust": "plaintext", "from_site": ["t/#"] });
    let chosen = [
        admin.post("/api_key", &json!({ "name": "script" }))?.json()?["api_secret"].take(),
        rest.post("/sites", &site)?.json()?["token"].take(),
        rest.post("/cluster/join_token", &json!({}))?.json()?["token"].take(),
    ];
    chosen
        .iter()
        .map(|it| Ok(it.as_str().with_context(|| format!("{chosen:?}"))?.to_owned()))
        .collect()
}

/// Sends passwords and payloads, some of which cause warnings. `token` is misused as a client ID.
fn plant_in_traffic(node: &Node, token: &str) -> Result<()> {
    node.rest().post("/traces", &json!({ "topic": "#", "payloads": true }))?.expect(201)?;
    let login =
        |id: &str| Connect::new(id).login("planted-device-username", "planted-device-password");
    let connect = login("device").persistent().will("t/will", b"planted-will", 1, true);
    let (mut device, _) = Client::connect(node.mqtt_port(), &connect)?;
    device.subscribe("queued", 1)?;
    device.publish_retained("t/retained", b"planted-retained", 1)?;
    device.publish("$SYS/denied", b"planted-denied", 1)?;
    device.send_packet(0x30, b"\xff\xffplanted-malformed")?;
    device.expect_close(SETTLE)?;
    let queued = json!({ "topic": "queued", "payload": "planted-queued", "qos": 1 });
    node.rest().post("/publish", &queued)?.expect(200)?;
    let wrong = Connect::new(token).login("planted-wrong-username", "planted-wrong-password");
    ensure!(Client::connect(node.mqtt_port(), &wrong).is_err());
    Ok(())
}

#[test]
fn support_bundle_has_no_secret_and_no_payload() -> Result<()> {
    let (mock, cluster_secret) =
        (talkative_receiver()?, command(&["cluster", "secret"], &[], b"", 0)?.0);
    let setup =
        Setup { flags: vec!["--join-token".into(), cluster_secret.clone()], ..Setup::default() };
    let mut cluster =
        setup.config(&CONFIG.replace("MOCK", &mock.address.to_string())).start("hub", 2)?;
    let mut secrets = plant_in_logins(&cluster.nodes[1])?;
    plant_in_traffic(&cluster.nodes[1], &secrets[1])?;
    secrets.extend([plant_in_links(&cluster, &mock)?, cluster_secret, API_SECRET.to_owned()]);
    let refused = json!({ "topic": "t/refused", "payload": "planted-refused", "qos": 1 });
    cluster.nodes[1].write_config("authentication { headers = planted-in-a-broken-file }")?;
    ensure!(!cluster.nodes[1].reload()?);
    let files = eventually(SETTLE, || {
        cluster.nodes[1].rest().post("/publish", &refused)?;
        let (files, _) = bundle(&cluster.nodes[0])?;
        for warning in
            ["nothing was reloaded", "CONNECT refused", "$SYS/denied", "t/refused", "JWKS"]
        {
            has(&files, "nodes/n2@127.0.0.1/warnings.json", warning)?;
        }
        has(&files, "cluster/links.json", "status 302")?;
        has(&files, "cluster/links.json", "is running and listens on")?;
        has(&files, "cluster/alarms.json", "cluster_link:moved")?;
        Ok(files)
    })?;
    has(&files, "nodes/n2@127.0.0.1/settings.json", &format!("http://{}/******", mock.address))?;
    has(&files, "cluster/sites.json", "invited")?;
    // The base64 of a text depends on its offset, so take the part that is the same at each one.
    let shifted = ["", "x", "xx"].map(|it| BASE64_STANDARD.encode(format!("{it}{PLANTED}-")));
    secrets.extend(shifted.iter().map(|it| it[3..10].to_owned()).chain([PLANTED.to_owned()]));
    for (path, text) in &files {
        let leaks =
            Vec::from_iter(text.lines().filter(|line| secrets.iter().any(|it| line.contains(it))));
        ensure!(leaks.is_empty(), "{path}: {leaks:#?}");
    }
    Ok(())
}

#[test]
fn support_bundle_names_a_silent_node_and_needs_no_quorum() -> Result<()> {
    let mut cluster = Setup::default().config("log.console.level = error").start("pair", 2)?;
    let config = cluster.nodes[0].options.config.clone().unwrap_or_default();
    cluster.nodes[0].write_config(&(config + "mqtt.max_mqueue_len = 77\nmqtt.max_inflight = 7"))?;
    ensure!(cluster.nodes[0].reload()?);
    cluster.nodes[1].kill();
    let node = &cluster.nodes[0];
    let (files, said) = bundle(node)?;
    ensure!(said.contains("n2@127.0.0.1 does not answer"), "{said}");
    let summary: Value = serde_json::from_str(&files["summary.json"])?;
    assert_eq!(summary["unreachable"], json!(["n2@127.0.0.1"]));
    has(&files, "cluster/nodes.json", "n2@127.0.0.1")?;
    has(&files, "nodes/n1@127.0.0.1/version.json", env!("CARGO_PKG_VERSION"))?;
    has(&files, "nodes/n1@127.0.0.1/metrics.json", "\"reloads_applied\": 1")?;
    let settings: Value = serde_json::from_str(&files["nodes/n1@127.0.0.1/settings.json"])?;
    assert_eq!(settings["set"]["mqtt.max_mqueue_len"], 77);
    assert_eq!(settings["waiting_for_restart"], json!(["mqtt.max_inflight"]));
    // Warnings are kept whatever the log level.
    let warning = "take effect only after a restart";
    eventually(SETTLE, || has(&bundle(node)?.0, "nodes/n1@127.0.0.1/warnings.json", warning))?;
    ensure!(!node.log().contains(warning));
    node.rest().get("/audit")?.expect_text(200, "/api/v5/support_bundle")?;
    let existing = node.log_path();
    let refusal = on_node(node, &["doctor", "--bundle", &existing.to_string_lossy()], 1)?.1;
    ensure!(refusal.contains("it exists"), "{refusal}");
    Ok(())
}

#[test]
fn trace_download_has_the_events_of_all_pages() -> Result<()> {
    let (cluster, dir) = (Setup::default().start("traced", 1)?, tempfile::tempdir()?);
    let node = &cluster.nodes[0];
    let started = node.rest().post("/traces", &json!({ "topic": "t" }))?.expect(201)?;
    let id = started["trace"]["id"].as_str().context("no ID")?;
    let mut client = Client::simple(node.mqtt_port(), "meter")?;
    // Each message has two events, and a page has 1,000.
    (0..600).try_for_each(|_| client.publish("t", b"", 1).map(drop))?;
    let read = |name: &str, words: &[&str]| -> Result<Value> {
        let path = dir.path().join(name).to_string_lossy().into_owned();
        on_node(node, &[&["trace", "--save", &path], words].concat(), 0)?;
        Ok(serde_json::from_str(&std::fs::read_to_string(path)?)?)
    };
    let saved = read("running.json", &["--download", id])?;
    let events = saved["data"].as_array().context("no events")?;
    assert_eq!(events.iter().filter(|it| it["event"] == "received").count(), 600);
    ensure!(events.len() > 1_000 && saved["more"] == false);
    node.rest().get("/audit")?.expect_text(200, &format!("{id}/download"))?;
    let ended = read("ended.json", &["--client", "nobody", "--duration", "1s"])?;
    assert_eq!(ended["trace"]["clientid"], "nobody");
    Ok(())
}
