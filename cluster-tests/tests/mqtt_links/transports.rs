//! MQTT links over TLS (with client certificates and ALPN) and over WebSocket.

use std::net::TcpListener;

use cluster_tests::harness::free_port;
use cluster_tests::harness::links::change_link;

use crate::brokers::Foreign;
use crate::*;

/// A self-signed certificate for `localhost` and its key.
fn identity() -> Result<(String, String)> {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    Ok((made.cert.pem(), made.signing_key.serialize_pem()))
}

/// Checks that a message large enough to span many WebSocket frames or TLS records crosses the link
/// in each direction.
fn crosses(site: &Cluster, remote: u16) -> Result<()> {
    let (mut here, mut there) = (listener(port(site), "down/#")?, listener(remote, "up/#")?);
    subscribed(site, 1)?;
    let large = "x".repeat(300_000);
    publish(port(site), "up/x", &large)?;
    publish(remote, "down/x", &large)?;
    expect_messages(&mut there, &[&format!("up/x={large}")])?;
    expect_messages(&mut here, &[&format!("down/x={large}")])
}

#[test]
fn link_connects_to_mosquitto_over_mutual_tls_and_over_websocket() -> Result<()> {
    let (server, own, tls, ws) =
        (identity()?, identity()?, free_port()?.port(), free_port()?.port());
    let config = format!(
        "listener {tls} 127.0.0.1\ncertfile cert\nkeyfile key\ncafile clients\nrequire_certificate true\n\
         listener {ws} 127.0.0.1\nprotocol websockets\nsocket_domain ipv4"
    );
    let files = [("cert", &*server.0), ("key", &*server.1), ("clients", &*own.0)];
    let Some(broker) = Foreign::mosquitto(&config, &files)? else { return Ok(()) };
    crosses(
        &site(ws, json!({ "clientid": "ws", "mqtt": { "websocket_path": "/" } }))?,
        broker.port,
    )?;

    let site = single("site")?;
    let mut ssl =
        json!({ "enable": true, "cacertfile": server.0, "server_name_indication": "localhost" });
    create_link(&site, &body(tls, json!({ "ssl": ssl })))?;
    link_becomes(&site, HUB, |link| link["reason"]["code"] == "tls_client_certificate")?;
    (ssl["certfile"], ssl["keyfile"]) = (json!(own.0), json!(own.1));
    change_link(&site, HUB, &json!({ "ssl": ssl }))?;
    crosses(&site, broker.port)
}

#[test]
fn link_runs_over_secure_websocket_and_reports_a_wrong_path() -> Result<()> {
    let (cert, key) = identity()?;
    let config = r#"listeners.wss.default { bind = "127.0.0.1:0", ssl_options { certfile = "DIR/cert", keyfile = "DIR/key" } }"#;
    let hub =
        Setup::default().config(config).file("cert", &cert).file("key", &key).start(HUB, 1)?;
    let (site, wss) = (single("site")?, hub.nodes[0].addresses().mqtt["wss:default"].port());
    let ssl = json!({ "enable": true, "cacertfile": cert, "server_name_indication": "localhost" });
    create_link(&site, &body(wss, json!({ "ssl": ssl, "mqtt": { "websocket_path": "/wrong" } })))?;
    link_becomes(&site, HUB, |link| link["reason"]["code"] == "websocket_refused")?;
    change_link(&site, HUB, &json!({ "mqtt": { "websocket_path": "/mqtt" } }))?;
    crosses(&site, port(&hub))
}

#[test]
fn the_tls_handshake_offers_the_alpn_names() -> Result<()> {
    let (site, cloud) = (single("site")?, TcpListener::bind("127.0.0.1:0")?);
    let ssl = json!({ "enable": true, "cacertfile": identity()?.0, "alpn": ["x-amzn-mqtt-ca"] });
    create_link(
        &site,
        &body(
            cloud.local_addr()?.port(),
            json!({ "ssl": ssl, "resource_opts": { "start_timeout": "1ms" } }),
        ),
    )?;
    cloud.set_nonblocking(true)?;
    let (mut socket, _) = eventually(SETTLE, || Ok(cloud.accept()?))?;
    let mut acceptor = rustls::server::Acceptor::default();
    let hello = eventually(SETTLE, || {
        acceptor.read_tls(&mut socket)?;
        acceptor.accept().ok().flatten().ok_or_else(|| anyhow::anyhow!("no ClientHello"))
    })?;
    assert!(hello.client_hello().alpn().into_iter().flatten().eq([b"x-amzn-mqtt-ca"]));
    Ok(())
}
