//! Authentication through an HTTP service, and its place in the chain of authenticators.

use std::io::{self, Write};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, RwLock};

use anyhow::Result;
use cluster_tests::client::{Client, Connect, Version};
use cluster_tests::harness::{Cluster, NodeOptions, WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use super::server::{Server, respond};
use super::{connack, connect, refused, reload, reports, start, user};

const PASSWORD: &str = "planted \"&%é";

/// A mock authentication service. The username selects its response.
fn service(body: &Value, out: &mut dyn Write) -> io::Result<()> {
    let acl =
        json!([{ "permission": "allow", "action": "all", "topic": "${client_attrs.site}/#" }]);
    match body["user"].as_str().unwrap_or_default() {
        "ann" if body["pass"] == PASSWORD => respond(out, 200, json!({ "result": "allow", "client_attrs": { "site": "oslo" }, "acl": acl })),
        "ann" | "banned" => respond(out, 200, json!({ "result": "deny" })),
        "root" => respond(out, 200, json!({ "result": "allow", "is_superuser": true })),
        "late" => respond(out, 200, json!({ "result": "allow", "expire_at": 1 })),
        "empty" => out.write_all(b"HTTP/1.1 204 No Content\r\n\r\n"),
        "closing" => respond(out, 204, "").and(Err(io::ErrorKind::Other.into())),
        "chunked" => out.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\na\r\n{\"result\":\r\n8\r\n\"allow\"}\r\n0\r\n\r\n"),
        "old" => out.write_all(b"HTTP/1.0 200 OK\r\n\r\n{\"result\":\"allow\"}").and(Err(io::ErrorKind::Other.into())),
        "twice" => out.write_all(&b"HTTP/1.1 204 No Content\r\n\r\n".repeat(2)),
        "html" => respond(out, 200, format!("<p>{body}</p>")),
        "rubbish" => out.write_all(format!("{body}\r\n\r\n").as_bytes()),
        "broken" => respond(out, 500, json!({ "result": "allow" })),
        "moved" => out.write_all(b"HTTP/1.1 307 X\r\nLocation: /elsewhere\r\nContent-Length: 0\r\n\r\n"),
        "huge" => {
            out.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1073741824\r\n\r\n")?;
            (0..1 << 16).try_for_each(|_| out.write_all(&[b' '; 1 << 14]))
        }
        "silent" => Ok(()),
        _ => respond(out, 404, ""),
    }
}

/// Configures a chain of three authenticators: built-in users, the HTTP service, built-in users.
fn config(server: &Server, more: &str) -> Result<String> {
    let first = server.file("first.csv", "user_id,password\nfirst,1\n")?;
    let last = server.file("last.csv", "user_id,password\nlast,2\nbanned,3\n")?;
    let rules = server.file("acl.conf", "{allow, all, all, [\"open\"]}.")?;
    let Server { url, settings, .. } = server;
    Ok(format!(
        r#"authorization.sources = [{{ path = {rules} }}]
        authentication = [{{ bootstrap_file = {first} }}, {{
          mechanism = password_based, backend = http, method = post, enable_pipelining = 100
          url = "{url}/login/${{clientid}}?key=planted", {settings}
          headers {{ "X-Peer" = "${{peerhost}}", authorization = planted, connection = keep-alive }}
          body {{ user = "${{username}}", pass = "${{password}}" }}
          {more}
        }}, {{ bootstrap_file = {last} }}]
        "#
    ))
}

#[test]
fn the_first_authenticator_that_knows_the_user_decides() -> Result<()> {
    let server = Server::start(service)?;
    let cluster = start(
        1,
        &(config(&server, "")?
            + "authentication_settings.node_cache { enable = true, cache_ttl = 1h }"),
    )?;
    let node = &cluster.nodes[0];
    for _ in 0..2 {
        let mut ann = connect(node, &user("ann", PASSWORD))?;
        assert_eq!(
            ann.subscribe_with(&[("oslo/#", 1), ("open", 1), ("rome/#", 1)], &[])?,
            [1, 1, 0x87]
        );
    }
    assert_eq!((server.count("POST /login/ann?key"), server.count("x-peer: 127.0.0.1")), (1, 1));
    refused(node, &user("ann", "wrong"), 0x87, "denied the client")?;
    refused(node, &user("late", ""), 0x87, "`expire_at` is in the past")?;
    refused(node, &user("nobody", "x"), 0x86, "does not know the client (status 404)")?;
    connect(node, &user("root", ""))?.subscribe("rome/#", 0)?;
    for (name, password, code) in
        [("first", "1", 0), ("first", "x", 0x86), ("last", "2", 0), ("banned", "3", 0x87)]
    {
        assert_eq!(connack(node, &user(name, password))?, code, "{name}");
    }
    assert_eq!(server.count("first"), 0);
    // Without a password, a client can use a username only if the HTTP service allows it, although
    // anonymous clients are admitted.
    for (name, code) in [("empty", 0), ("first", 0x86), ("nobody", 0x86)] {
        assert_eq!(connack(node, &Connect { password: None, ..user(name, "") })?, code, "{name}");
    }
    assert!(server.state.connections.load(SeqCst) < server.count(""), "connections are reused");
    for name in ["closing", "chunked", "old", "twice"] {
        assert_eq!(connack(node, &user(name, ""))?, 0, "{name}");
    }
    assert_eq!(connack(node, &user("stranger", "x"))?, 0x86, "an extra response is ignored");
    Ok(())
}

// A3, A9: authentication fails closed, and the log has no secrets even at trace level.
#[test]
fn hardened_profile_stops_the_chain_at_a_failure_or_a_missing_token() -> Result<()> {
    let server = Server::start(service)?;
    let last = server.file("users.csv", "user_id,password\nlast,2\nbroken,2\n")?;
    let Server { url, settings, .. } = &server;
    let http = format!(r#"backend = http, url = "{url}", body.user = "${{username}}", {settings}"#);
    let chain = |first: &str, more: &str| {
        format!(
            "allow_anonymous = true\n{more}\n\
             authentication = [{{ {first} }}, {{ bootstrap_file = {last} }}]"
        )
    };
    let env = vec![("EMQX_SECURITY_PROFILE".into(), "hardened".into())];
    let options = NodeOptions { config: Some(chain(&http, "")), env, ..NodeOptions::default() };
    let mut cluster = Cluster::start_with("hardened", 1, &options)?;
    let node = &mut cluster.nodes[0];
    assert_eq!(
        [connack(node, &user("last", "2"))?, connack(node, &user("broken", "2"))?],
        [0x87, 0x88]
    );
    let lenient = "authentication_settings.ignore_backend_failures = true";
    for (more, codes) in [("", [0x86, 0x86]), (lenient, [0, 0x86])] {
        node.write_config(&chain("mechanism = jwt, secret = planted-hmac-secret", more))?;
        reload(node)?;
        assert_eq!([connack(node, &user("last", "2"))?, connack(node, &Connect::new("c"))?], codes);
    }
    Ok(())
}

#[test]
fn failing_auth_service_refuses_logins_and_logs_the_cause_without_secrets() -> Result<()> {
    let server = Server::start(service)?;
    let mut cluster = start(1, &(config(&server, "")? + "log.console.level = trace"))?;
    let node = &mut cluster.nodes[0];
    for (name, cause) in [
        ("html", "not a JSON object"),
        ("rubbish", "not valid HTTP"),
        ("broken", "unexpected status 500"),
        ("moved", "redirects are not followed"),
        ("huge", "larger than 1 MiB"),
    ] {
        refused(node, &user(name, PASSWORD), 0x88, cause)?;
    }
    assert_eq!(server.count("/elsewhere"), 0);
    server.set_down(true);
    refused(node, &user("ann", PASSWORD), 0x88, "an auth service is down")?;
    assert_eq!(connack(node, &Connect::new("anonymous"))?, 0x88);
    assert_eq!((connack(node, &user("last", "2"))?, connack(node, &user("last", "x"))?), (0, 0x86));
    reports(node, "/alarms", "auth_service_failing")?;
    server.set_down(false);
    eventually(WAIT_TIMEOUT, || connect(node, &user("ann", PASSWORD)))?;
    for (setting, cause) in [
        ("request_timeout = 50ms", "(request_timeout)"),
        ("ssl.server_name_indication = other", "TLS: "),
    ] {
        node.write_config(&config(&server, setting)?)?;
        reload(node)?;
        refused(node, &user("silent", PASSWORD), 0x88, cause)?;
    }
    assert_eq!(node.log().lines().find(|line| line.contains("planted")), None);
    Ok(())
}

#[test]
fn logins_waiting_for_a_stalled_auth_service_do_not_block_built_in_users() -> Result<()> {
    let gate = Arc::new(RwLock::new(()));
    let (closed, waiting) = (gate.write().unwrap(), gate.clone());
    let server = Server::start(move |body, out| {
        drop(waiting.read());
        service(body, out)
    })?;
    let cluster =
        start(1, &(config(&server, "pool_size = 1")? + "limits.pending_connections = 2"))?;
    let (node, mut clients) = (&cluster.nodes[0], Vec::new());
    for (ahead, name) in ["root", "empty", "chunked", "last"].into_iter().enumerate() {
        let mut client = Client::open(node.mqtt_port(), Version::V5)?;
        client.send(&user(name, "2").encode())?;
        clients.push(client);
        reports(
            node,
            "/prometheus/stats",
            &format!("auth_requests_waiting{{kind=\"authentication\"}} {ahead}"),
        )?;
    }
    connect(node, &user("first", "1"))?.subscribe("open", 1)?;
    drop(closed);
    for client in &mut clients {
        client.subscribe("open", 1)?;
    }
    assert!(
        server.state.requests.lock().unwrap()[1].contains("last"),
        "a built-in user skips the queue"
    );
    assert_eq!(server.state.connections.load(SeqCst), 1);
    Ok(())
}

#[test]
fn login_burst_above_the_pending_connection_limit_is_delayed_not_refused() -> Result<()> {
    let gate = Arc::new(RwLock::new(()));
    let (closed, waiting) = (gate.write().unwrap(), gate.clone());
    let server = Server::start(move |body, out| {
        drop(waiting.read());
        service(body, out)
    })?;
    let cluster = start(1, &(config(&server, "")? + "limits.pending_connections = 8"))?;
    let node = &cluster.nodes[0];
    // Open all sockets before the first CONNECT, as when many devices reconnect at once.
    let open = || Client::open(node.mqtt_port(), Version::V5);
    let mut fleet = (0..40).map(|_| open()).collect::<Result<Vec<_>>>()?;
    let mut other = open()?;
    other.send(&user("first", "1").encode())?;
    reports(node, "/prometheus/stats", "accepts_delayed_total 1")?;
    for (number, client) in fleet.iter_mut().enumerate() {
        client.send(&Connect::new(&format!("c{number}")).login("empty", "").encode())?;
    }
    other.subscribe("open", 1)?;
    drop(closed);
    fleet.iter_mut().try_for_each(|client| client.subscribe("open", 1))
}
