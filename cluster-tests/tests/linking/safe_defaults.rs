//! The TLS default of a link, the masking of its URL, and links from the latest release.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use anyhow::Result;
use cluster_tests::client::Client;
use cluster_tests::harness::links::{Setup, change_link, create_link, link_becomes, running};
use cluster_tests::harness::{Cluster, WAIT_TIMEOUT, command, eventually, tools};
use serde_json::json;

use crate::invitations::link;
use crate::send::warns;

#[test]
fn port_8883_turns_tls_on_for_a_new_link_unless_it_is_turned_off() -> Result<()> {
    // The links are disabled, so nothing connects to that port.
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("disabled.json");
    std::fs::write(&file, r#"{"enable": false, "username": "u", "password": "p"}"#)?;
    let seeded =
        r#"cluster.links = [{ name = a, enable = false, server = "127.0.0.1:8883", topics = [] }]"#;
    let node = Setup::default().config(seeded).start("here", 1)?;
    let flags = format!("--server 127.0.0.1:8883 --topic t -f {}", file.display());
    link(&node, &format!("add b --clientid b {flags}"), 0)?;
    link(&node, &format!("add c --clientid c --tls=false {flags}"), 0)?;
    link(&node, "edit c --topic u", 0)?;
    for (name, enable) in [("a", true), ("b", true), ("c", false)] {
        assert_eq!(link_becomes(&node, name, |_| true)?["ssl"]["enable"], enable, "{name}");
    }
    warns(&node, "c", "password_in_clear_text").map(drop)
}

#[test]
fn link_of_the_release_keeps_its_behaviour_through_a_restart_and_a_restore() -> Result<()> {
    let Some(release) = tools::released("0.5.0")? else { return Ok(()) };
    let seeded = r#"cluster.links_source = file
        cluster.links = [{ name = eu, enable = false, server = "127.0.0.1:8883", username = u,
                           password = p, topics = ["$app/#", "t/#"] }]"#;
    let setup = Setup::default().config(r#"dashboard.default_password = "correct horse""#);
    let as_admin = |at: &Cluster, words: &[&str]| {
        let api = format!("http://{}", at.nodes[0].addresses().api);
        let login = [("SPANMQ_USER", "admin"), ("SPANMQ_PASSWORD", "correct horse")];
        command(words, &[("SPANMQ_API", &*api), login[0], login[1]], b"", 0)
    };
    let mut old =
        Setup { program: Some(release), ..setup.clone() }.config(seeded).start("us", 1)?;
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup").display().to_string();
    as_admin(&old, &["backup", &backup])?;
    old.nodes[0].stop()?;
    old.nodes[0].options.program = None;
    old.nodes[0].start()?;
    warns(&old, "eu", "reserved_topic")?;
    let stored = warns(&old, "eu", "password_in_clear_text")?;
    assert!(stored["ssl"]["enable"] == false && !stored.to_string().contains("file_differs"));

    let new = setup.start("us", 1)?;
    let (_, notices) = as_admin(&new, &["restore", &backup, "--yes"])?;
    assert!(notices.contains("$app/#"), "{notices}");
    let restored = link_becomes(&new, "eu", |_| true)?;
    assert_eq!((&restored["topics"], &restored["ssl"]["enable"]), (&json!(["t/#"]), &json!(false)));
    Ok(())
}

#[test]
fn viewer_sees_neither_the_path_nor_the_body_nor_the_headers_of_a_webhook() -> Result<()> {
    const PASSWORD: &str = "correct horse";
    let setup = Setup::default().config(&format!("dashboard.default_password = {PASSWORD:?}"));
    let node = setup.start("here", 1)?;
    let http = json!({ "headers": { "x-tenant": "planted" }, "body": r#"{"token":"planted"}"# });
    let server = "http://127.0.0.1:1/hooks/planted";
    let hook = json!({ "name": "hook", "protocol": "http", "server": server, "send": ["t"], "http": http });
    assert_eq!(create_link(&node, &hook)?.to_string().matches("planted").count(), 3);
    link_becomes(&node, "hook", |it| it["reason"]["code"] == "connection_refused")?;
    let rest = node.nodes[0].rest();
    let ann = json!({ "username": "ann", "password": PASSWORD, "role": "viewer" });
    eventually(WAIT_TIMEOUT, || rest.login("admin", PASSWORD))?.post("/users", &ann)?;
    let viewer = rest.login("ann", PASSWORD)?;
    for path in ["/cluster/links", "/cluster/links/hook", "/cluster/links/link/hook", "/audit"] {
        let shown = viewer.get(path)?.expect(200)?.to_string();
        assert!(shown.contains("127.0.0.1:1/******") && !shown.contains("planted"), "{shown}");
    }
    Ok(())
}

#[test]
fn query_of_a_url_is_masked_everywhere_and_survives_an_edit() -> Result<()> {
    let node = Setup::default().start("here", 1)?;
    let (rest, receiver) = (node.nodes[0].rest(), TcpListener::bind("127.0.0.1:0")?);
    let (address, other) = (receiver.local_addr()?, TcpListener::bind("127.0.0.1:0")?);
    let hook = |server: String| json!({ "name": "hook", "protocol": "http", "server": server, "send": ["t"] });
    let with_login = hook(format!("http://ann:planted@{address}/in"));
    let mut shown = rest.post("/cluster/links", &with_login)?.expect(400)?.to_string();
    shown += &create_link(&node, &hook(format!("http://{address}/in?key=planted")))?.to_string();
    shown += &link(&node, "edit hook --send u", 0)?.0;
    let moved = json!({ "server": format!("http://{}/in?key=******", other.local_addr()?) });
    let refusal = format!("{:#}", change_link(&node, "hook", &moved).unwrap_err());
    assert!(refusal.contains("masked_url"), "{refusal}");

    running(&node, "hook")?;
    Client::simple(node.nodes[0].mqtt_port(), "writer")?.publish("u", b"x", 1)?;
    // The link's checks of the receiver send nothing.
    let mut request = String::new();
    while request.is_empty() {
        let (stream, _) = receiver.accept()?;
        if BufReader::new(&stream).read_line(&mut request)? > 0 {
            (&stream).write_all(b"HTTP/1.1 503 Busy\r\ncontent-length: 0\r\n\r\n")?;
        }
    }
    assert!(request.starts_with("POST /in?key=planted "), "{request}");
    drop(receiver);
    link(&node, "resume hook", 0)?;
    shown += &link_becomes(&node, "hook", |it| it["reason"]["code"] == "connection_refused")?
        .to_string();
    shown += &link(&node, "test hook -o json", 5)?.0;
    let audit = rest.get("/audit")?.expect(200)?.to_string();
    assert!(audit.contains("key=******") && shown.contains("key=******"), "{audit} {shown}");
    for text in [shown, audit, rest.get("/alarms")?.expect(200)?.to_string(), node.nodes[0].log()] {
        assert!(!text.contains("planted"), "{text}");
    }
    Ok(())
}
