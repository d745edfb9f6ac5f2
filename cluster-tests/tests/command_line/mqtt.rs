//! `spanmq pub` and `spanmq sub` as MQTT clients of a real node.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::Context as _;
use cluster_tests::client::Client;
use cluster_tests::harness::{
    NodeOptions, SharedNode, binary, command, eventually, on_node, run_command,
};
use serde_json::{Value, json};

const SETTLE: Duration = Duration::from_secs(20);

static NODE: LazyLock<SharedNode> = LazyLock::new(|| {
    let config =
        "authorization { sources = [{ type = file, path = \"acl.conf\" }], no_match = allow }
         listeners.ssl.default { bind = \"127.0.0.1:0\"
           ssl_options { certfile = \"cert.pem\", keyfile = \"key.pem\" } }";
    let options = NodeOptions {
        config: Some(config.to_owned()),
        flags: vec!["--allow-anonymous".to_owned()],
        ..NodeOptions::default()
    };
    let acl = "{deny, all, all, [\"secret/#\"]}.\n";
    let (certificate, key) = &*CERTIFICATE;
    let files = [("acl.conf", acl), ("cert.pem", certificate), ("key.pem", key)];
    SharedNode::start(env!("CARGO_TARGET_TMPDIR"), "mqtt-client", options, &files)
});

/// A self-signed certificate for `localhost` and its key, in PEM format.
static CERTIFICATE: LazyLock<(String, String)> = LazyLock::new(|| {
    let key = rcgen::KeyPair::generate().expect("the generator works");
    let params = rcgen::CertificateParams::new(vec!["localhost".into()]).expect("a good name");
    let certificate = params.self_signed(&key).expect("the key can sign");
    (certificate.pem(), key.serialize_pem())
});

fn mqtt(words: &[&str], input: &[u8], code: i32) -> anyhow::Result<(String, String)> {
    let port = NODE.lease().mqtt_port().to_string();
    command(&[words, &["--port", &port]].concat(), &[], input, code)
}

#[test]
fn lines_are_published_with_every_qos_and_arrive_in_order() -> anyhow::Result<()> {
    for qos in ["0", "1", "2"] {
        let mut subscriber = Client::simple(NODE.lease().mqtt_port(), &format!("lines-{qos}"))?;
        let topic = format!("lines/{qos}");
        subscriber.subscribe(&topic, 2)?;
        let lines: Vec<String> = (0..200).map(|n| format!("line {n}")).collect();
        let words = ["pub", "-t", &topic, "-q", qos, "-l", "-o", "json"];
        let (out, _) = mqtt(&words, lines.join("\n").as_bytes(), 0)?;
        let printed: Value = serde_json::from_str(&out)?;
        assert_eq!(printed, json!({ "sent": 200, "refused": 0 }));
        for line in &lines {
            assert_eq!(subscriber.payload()?, line.as_bytes());
        }
    }
    Ok(())
}

/// Reads the next packet and returns its type and body. The body must be shorter than 128 bytes.
fn next_packet(stream: &mut TcpStream) -> anyhow::Result<(u8, Vec<u8>)> {
    let mut head = [0; 2];
    stream.read_exact(&mut head)?;
    anyhow::ensure!(head[1] < 0x80, "a long packet");
    let mut body = vec![0; head[1].into()];
    stream.read_exact(&mut body)?;
    Ok((head[0] >> 4, body))
}

// The test acts as the broker, because a real broker's keep-alive timeout depends on machine load.
#[test]
fn pub_in_line_mode_sends_pings_while_stdin_is_idle() -> anyhow::Result<()> {
    let broker = TcpListener::bind("127.0.0.1:0")?;
    let port = broker.local_addr()?.port().to_string();
    let mut command = Command::new(binary()?);
    let words = ["pub", "-t", "t", "-l", "-q", "1", "-k", "6", "-p", &port];
    let mut publisher = command.args(words).env_clear().stdin(Stdio::piped()).spawn()?;
    let mut input = publisher.stdin.take().context("stdin is piped")?;
    let (mut stream, _) = broker.accept()?;
    assert_eq!(next_packet(&mut stream)?.0, 1, "CONNECT");
    stream.write_all(&[0x20, 3, 0, 0, 0])?;
    for line in ["before", "after"] {
        writeln!(input, "{line}")?;
        let (kind, body) = next_packet(&mut stream)?;
        assert!(kind == 3 && body.ends_with(line.as_bytes()), "{kind}: {body:?}");
        // Send a PUBACK. The packet ID follows the topic, which takes three bytes with its length.
        stream.write_all(&[0x40, 2, body[3], body[4]])?;
        if line == "before" {
            assert_eq!(next_packet(&mut stream)?.0, 12, "PINGREQ");
            stream.write_all(&[0xd0, 0])?;
        }
    }
    drop(input);
    while next_packet(&mut stream)?.0 != 14 {}
    drop(stream);
    assert!(publisher.wait()?.success());
    Ok(())
}

#[test]
fn retained_binary_payload_round_trips_and_can_be_deleted() -> anyhow::Result<()> {
    let payload = b"\x00\xff\nbinary";
    mqtt(&["pub", "-t", "file/a", "-q", "1", "-r", "-f", "-"], payload, 0)?;
    let port = NODE.lease().mqtt_port().to_string();
    let words = ["sub", "-t", "file/a", "-C", "1", "--port", &port];
    let got = run_command(&words, &[], b"")?;
    assert_eq!((got.status.code(), got.stdout.as_slice()), (Some(0), &b"\x00\xff\nbinary\n"[..]));
    let (line, _) = mqtt(&["sub", "-t", "file/+", "-C", "1", "-o", "json", "-q", "1"], b"", 0)?;
    let printed: Value = serde_json::from_str(&line)?;
    assert_eq!(printed["payload_base64"], "AP8KYmluYXJ5");
    assert_eq!((&printed["topic"], &printed["retain"]), (&json!("file/a"), &json!(true)));
    mqtt(&["pub", "-t", "file/a", "-q", "1", "-r", "-n"], b"", 0)?;
    let (_, said) = mqtt(&["sub", "-t", "file/a", "-C", "1", "-W", "300ms"], b"", 5)?;
    assert!(said.contains("0 of 1 messages"), "{said}");
    Ok(())
}

#[test]
fn sub_prints_live_messages_at_every_qos() -> anyhow::Result<()> {
    let node = NODE.lease();
    let port = node.mqtt_port().to_string();
    for qos in ["0", "1", "2"] {
        let (id, topic) = (format!("listens-{qos}"), format!("live/{qos}"));
        let words = ["sub", "-t", &topic, "-C", "2", "-v", "-i", &id, "-q", qos, "-p", &port];
        let mut command = Command::new(binary()?);
        let listener = command.args(words).env_clear().stdout(Stdio::piped()).spawn()?;
        eventually(SETTLE, || {
            on_node(&node, &["clients", "show", &id], 0).and_then(|(shown, _)| {
                anyhow::ensure!(shown.contains(&topic), "{shown}");
                Ok(())
            })
        })?;
        for text in ["one", "two"] {
            mqtt(&["pub", "-t", &topic, "-m", text, "-q", qos], b"", 0)?;
        }
        let output = listener.wait_with_output()?;
        let got = String::from_utf8(output.stdout).context("text")?;
        assert_eq!(got, format!("{topic} one\n{topic} two\n"));
        assert_eq!(output.status.code(), Some(0));
    }
    Ok(())
}

#[test]
fn idle_sub_exits_when_its_stdout_is_closed() -> anyhow::Result<()> {
    let node = NODE.lease();
    let port = node.mqtt_port().to_string();
    let mut command = Command::new(binary()?);
    command.args(["sub", "-t", "never", "-i", "unread", "-p", &port]).env_clear();
    let mut listener = command.stdout(Stdio::piped()).spawn()?;
    let shown = || on_node(&node, &["clients", "show", "unread"], 0).map(drop);
    let listens = eventually(SETTLE, shown);
    drop(listener.stdout.take());
    let ended = eventually(SETTLE, || listener.try_wait()?.context("the command is still running"));
    listener.kill()?;
    listens?;
    assert_eq!(ended?.code(), Some(0));
    Ok(())
}

#[test]
fn pub_and_sub_failures_have_specific_exit_codes() -> anyhow::Result<()> {
    let (_, refused) = mqtt(&["pub", "-t", "secret/a", "-m", "x", "-q", "1"], b"", 1)?;
    assert!(refused.contains("NotAuthorized"), "{refused}");
    let (_, refused) = mqtt(&["sub", "-t", "secret/#", "-C", "1", "-W", "20s"], b"", 1)?;
    assert!(refused.contains("NotAuthorized"), "{refused}");
    mqtt(&["pub", "-t", "a/#", "-m", "x"], b"", 2)?;
    mqtt(&["sub", "-t", "a/#/b"], b"", 2)?;
    mqtt(&["pub", "-t", "a"], b"", 2)?;
    let (_, nobody) = command(&["pub", "-t", "a", "-m", "x", "--port", "1"], &[], b"", 4)?;
    assert!(nobody.contains("127.0.0.1:1"), "{nobody}");
    Ok(())
}

#[test]
fn tls_connects_only_to_a_broker_with_a_trusted_certificate() -> anyhow::Result<()> {
    let node = NODE.lease();
    let port = node.addresses().mqtt.get("ssl:default").context("a TLS listener")?;
    let port = port.port().to_string();
    let dir = tempfile::tempdir()?;
    let ca = dir.path().join("ca.pem");
    std::fs::write(&ca, &CERTIFICATE.0)?;
    let ca = ca.to_string_lossy();
    let place = |host| ["--host", host, "--port", &*port];
    let publish = ["pub", "-t", "tls/a", "-m", "over TLS", "-q", "2", "-r"];
    let (_, printed) =
        command(&[&publish[..], &place("localhost"), &["--tls"]].concat(), &[], b"", 4)?;
    assert!(printed.to_lowercase().contains("certificate"), "{printed}");
    let trusting = ["--cafile", &*ca];
    let (_, printed) =
        command(&[&publish[..], &place("127.0.0.1"), &trusting].concat(), &[], b"", 4)?;
    assert!(printed.to_lowercase().contains("certificate"), "wrong host name: {printed}");
    command(&[&publish[..], &place("localhost"), &trusting].concat(), &[], b"", 0)?;
    let listen = ["sub", "-t", "tls/+", "-C", "1", "-q", "2"];
    let (got, _) = command(&[&listen[..], &place("localhost"), &trusting].concat(), &[], b"", 0)?;
    assert_eq!(got, "over TLS");
    // TLS against the plain TCP port fails.
    let plain = node.mqtt_port().to_string();
    let wrong =
        ["--host", "localhost", "--port", &plain, "--cafile", &ca, "--connect-timeout", "3s"];
    command(&[&publish[..], &wrong].concat(), &[], b"", 4)?;
    Ok(())
}
