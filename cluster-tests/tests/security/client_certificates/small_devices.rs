//! TLS for devices with little memory or a slow modem.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::Setup;
use cluster_tests::harness::{Cluster, tools};

use super::{Authority, LIMIT, connect, expect_logged};

/// Authentication and the type of the content, at most.
const RECORD_OVERHEAD: usize = 24;

fn start(authority: &Authority, config: &str) -> Result<Cluster> {
    let (certificate, key) = authority.issue("broker")?;
    let setup = Setup::default().file("own.pem", &(certificate.pem() + &key.serialize_pem()));
    let options = r#"ssl_options { certfile = "DIR/own.pem", keyfile = "DIR/own.pem" }"#;
    let listener = format!("listeners.ssl.a {{ bind = \"127.0.0.1:0\", {options} }}");
    setup.config(&listener).config(config).start("small", 1)
}

/// Passes one connection on to `server`, and yields the length of each record that it sends.
fn tap(mut server: TcpStream) -> Result<(String, mpsc::Receiver<usize>)> {
    let (listener, (sender, lengths)) = (TcpListener::bind("127.0.0.1:0")?, mpsc::channel());
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || -> Result<()> {
        let (mut client, _) = listener.accept()?;
        let (mut from, mut to) = (client.try_clone()?, server.try_clone()?);
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        loop {
            let mut head = [0; 5];
            server.read_exact(&mut head)?;
            let mut body = vec![0; usize::from(u16::from_be_bytes([head[3], head[4]]))];
            server.read_exact(&mut body)?;
            client.write_all(&[&head[..], &body].concat())?;
            sender.send(body.len())?;
        }
    });
    Ok((address, lengths))
}

#[test]
fn records_keep_within_the_fragment_length_that_a_client_asks_for() -> Result<()> {
    if tools::program("openssl").is_none() {
        tools::missing("openssl", "install it");
        return Ok(());
    }
    let cluster = start(&Authority::new()?, "")?;
    let node = &cluster.nodes[0];
    Client::simple(node.mqtt_port(), "")?.publish_retained("t", &[b'v'; 20_000], 1)?;
    for version in ["-tls1_2", "-tls1_3"] {
        let (address, lengths) = tap(TcpStream::connect(node.addresses().mqtt["ssl:a"])?)?;
        let mut device = Command::new("openssl")
            .args([
                "s_client",
                "-quiet",
                "-no_ign_eof",
                version,
                "-maxfraglen",
                "512",
                "-connect",
                &address,
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let packets = [&Connect::new("plug").encode()[..], b"\x82\x07\0\x01\0\0\x01t\0"].concat();
        device.stdin.as_mut().context("no input")?.write_all(&packets)?;
        let mut received = 0;
        while received < 20_000 {
            let length = lengths.recv_timeout(LIMIT)?;
            assert!(length <= 512 + RECORD_OVERHEAD, "{version}: a record of {length} bytes");
            received += length;
        }
        device.wait()?;
    }
    Ok(())
}

#[test]
fn slow_handshake_does_not_use_up_the_time_for_connect_and_its_timeout_is_logged() -> Result<()> {
    let authority = Authority::new()?;
    let limits = "mqtt.idle_timeout = 1s, listeners.ssl.a.ssl_options.handshake_timeout = 4s";
    let cluster = start(&authority, limits)?;
    let (node, address) = (&cluster.nodes[0], cluster.nodes[0].addresses().mqtt["ssl:a"]);
    let (mut modem, silent) = (authority.dial_with(address, None)?, TcpStream::connect(address)?);
    std::thread::sleep(Duration::from_millis(1_500));
    assert_eq!(connect(&mut modem, &Connect::new("modem"))?, 0);
    expect_logged(node, silent.local_addr()?, "timed out after 4s (handshake_timeout)")
}
