//! TLS client certificates: their use as usernames, and the reporting of handshake failures.

mod expiry;
pub(crate) mod revocation;
mod small_devices;

use anyhow::Context as _;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_tests::client::{Client, Connect, Packet, Version};
use cluster_tests::harness::{Cluster, Node, NodeOptions, eventually, tools, users};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::{PrivateKeyDer, ServerName};

const LIMIT: Duration = Duration::from_secs(20);

struct Authority {
    certificate: rcgen::Certificate,
    issuer: Issuer<'static, KeyPair>,
}

type Stream = rustls::StreamOwned<rustls::ClientConnection, TcpStream>;

impl Authority {
    fn new() -> anyhow::Result<Self> {
        Self::named("test CA")
    }

    fn named(name: &str) -> anyhow::Result<Self> {
        let mut params = CertificateParams::new(vec![])?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate()?;
        let certificate = params.self_signed(&key)?;
        Ok(Self { certificate, issuer: Issuer::new(params, key) })
    }

    fn issue(&self, name: &str) -> anyhow::Result<(rcgen::Certificate, KeyPair)> {
        self.issue_to("Works", name)
    }

    fn issue_to(&self, company: &str, name: &str) -> anyhow::Result<(rcgen::Certificate, KeyPair)> {
        let mut params = CertificateParams::new(vec!["localhost".into()])?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, company);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate()?;
        Ok((params.signed_by(&key, &self.issuer)?, key))
    }

    /// Starts a node whose TLS listener requires client certificates. Only the user `allowed` may
    /// use the topic `t`.
    fn node(&self, dir: &Path, name_from: &str, allowed: &str) -> anyhow::Result<Cluster> {
        Cluster::start_with("certificates", 1, &self.options(dir, name_from, allowed)?)
    }

    fn options(&self, dir: &Path, name_from: &str, allowed: &str) -> anyhow::Result<NodeOptions> {
        let (certificate, key) = self.issue("broker")?;
        let file = |name: &str| dir.join(name).display().to_string();
        std::fs::write(file("cert.pem"), certificate.pem())?;
        std::fs::write(file("key.pem"), key.serialize_pem())?;
        std::fs::write(file("ca.pem"), self.certificate.pem())?;
        let rules = format!(
            "{{allow, {{user, \"{allowed}\"}}, all, [\"t\"]}}.\n{{deny, all, all, [\"t\"]}}.\n"
        );
        std::fs::write(file("acl.conf"), rules)?;
        let config = format!(
            "mqtt.peer_cert_as_username = {name_from}
             authorization.sources = [{{ type = file, path = \"{}\" }}]
             listeners.ssl.certified {{ bind = \"127.0.0.1:0\", ssl_options {{
               certfile = \"{}\", keyfile = \"{}\", cacertfile = \"{}\"
               verify = verify_peer, fail_if_no_peer_cert = true }} }}\n",
            file("acl.conf"),
            file("cert.pem"),
            file("key.pem"),
            file("ca.pem")
        );
        Ok(NodeOptions { config: Some(config), ..NodeOptions::default() })
    }

    fn dial(&self, address: SocketAddr, name: &str) -> anyhow::Result<Stream> {
        self.dial_with(address, Some(self.issue(name)?))
    }

    fn dial_with(
        &self,
        address: SocketAddr,
        own: Option<(rcgen::Certificate, KeyPair)>,
    ) -> anyhow::Result<Stream> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.certificate.der().clone())?;
        let provider = spanmq_tls::provider();
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let config = match own {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let key =
                    PrivateKeyDer::try_from(key.serialize_der()).map_err(anyhow::Error::msg)?;
                builder.with_client_auth_cert(vec![certificate.der().clone()], key)?
            }
        };
        let server = ServerName::try_from("localhost")?;
        let connection = rustls::ClientConnection::new(Arc::new(config), server)?;
        let socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(LIMIT))?;
        Ok(rustls::StreamOwned::new(connection, socket))
    }
}

/// Reads the next MQTT packet, whose body must be shorter than 128 bytes.
fn read(stream: &mut Stream) -> anyhow::Result<Packet> {
    let mut head = [0; 2];
    stream.read_exact(&mut head)?;
    anyhow::ensure!(head[1] < 0x80, "a short packet was expected");
    let mut body = vec![0; usize::from(head[1])];
    stream.read_exact(&mut body)?;
    Packet::read(head[0], &body, Version::V5)
}

/// Sends CONNECT and returns the CONNACK code.
fn connect(stream: &mut Stream, connect: &Connect) -> anyhow::Result<u8> {
    stream.write_all(&connect.encode())?;
    match read(stream)? {
        Packet::ConnAck { code, .. } => Ok(code),
        other => anyhow::bail!("{other:?}"),
    }
}

/// Subscribes to `t` and returns the SUBACK code.
fn subscribe(stream: &mut Stream) -> anyhow::Result<u8> {
    stream.write_all(b"\x82\x07\0\x01\0\0\x01t\0")?;
    match read(stream)? {
        Packet::SubAck { codes, .. } => Ok(codes[0]),
        other => anyhow::bail!("{other:?}"),
    }
}

#[test]
fn certificate_cn_or_dn_can_serve_as_the_username() -> anyhow::Result<()> {
    let authority = Authority::new()?;
    for (from, name) in [
        ("cn", "sensor-7"),
        ("dn", "O=Works, CN=sensor-7"),
        ("dn, mqtt.cert_subject_format = mosquitto", "CN=sensor-7,O=Works"),
    ] {
        let dir = tempfile::tempdir()?;
        let cluster = authority.node(dir.path(), from, name)?;
        let node = &cluster.nodes[0];
        let address = node.addresses().mqtt["ssl:certified"];
        let mut stream = authority.dial(address, "sensor-7")?;
        // The name in the certificate overrides the username in CONNECT.
        let liar = Connect { username: Some("admin".into()), ..Connect::new("c") };
        assert_eq!(connect(&mut stream, &liar)?, 0);
        assert_eq!(node.rest().get("/clients/c")?.expect(200)?["username"], name);
        assert_eq!(subscribe(&mut stream)?, 0);
        let mut other = authority.dial(address, "sensor-8")?;
        assert_eq!(connect(&mut other, &Connect::new("d"))?, 0);
        assert_eq!(subscribe(&mut other)?, 0x87);
    }
    Ok(())
}

#[test]
fn certificate_replaces_the_password_of_its_namesake_only_in_an_upgraded_cluster()
-> anyhow::Result<()> {
    let (authority, dir) = (Authority::new()?, tempfile::tempdir()?);
    let options = authority.options(dir.path(), "disabled", "sensor-7")?;
    let without_password = Connect::new("c").user("sensor-7");
    let code = |node: &Node, login: &Connect| {
        connect(&mut authority.dial(node.addresses().mqtt["ssl:certified"], "sensor-7")?, login)
    };
    let new = Cluster::start_with("certificates", 1, &options)?;
    users::import(&new.nodes[0].rest(), &["sensor-7"])?;
    assert_eq!(code(&new.nodes[0], &without_password)?, 0x86);
    assert_eq!(code(&new.nodes[0], &Connect::new("c").login("sensor-7", users::PASSWORD))?, 0);

    let Some(release) = tools::released("0.5.0")? else { return Ok(()) };
    let mut old =
        Cluster::start_with("upgraded", 1, &NodeOptions { program: Some(release), ..options })?;
    let node = &mut old.nodes[0];
    node.stop()?;
    node.options.program = None;
    node.start()?;
    users::import(&node.rest(), &["sensor-7"])?;
    assert_eq!(code(node, &without_password)?, 0);
    eventually(LIMIT, || node.rest().get("/alarms")?.expect_text(200, "mqtt.peer_cert_as_login"))?;
    let config = node.options.config.clone().unwrap_or_default();
    node.write_config(&(config + "mqtt.peer_cert_as_login = false"))?;
    assert!(node.reload()?);
    assert_eq!(code(node, &without_password)?, 0x86);
    Ok(())
}

#[test]
fn anonymous_client_gets_no_rights_by_the_name_of_a_certificate() -> anyhow::Result<()> {
    let (authority, dir) = (Authority::new()?, tempfile::tempdir()?);
    let cluster = authority.node(dir.path(), "cn", "sensor-7")?;
    let login = Connect::new("c").user("sensor-7");
    let (mut client, _) = Client::connect(cluster.nodes[0].mqtt_port(), &login)?;
    assert_eq!(client.publish("t", b"", 1)?, 0x87);
    Ok(())
}

#[test]
fn other_subject_with_the_same_common_name_cannot_take_a_session_a6() -> anyhow::Result<()> {
    let (authority, dir) = (Authority::new()?, tempfile::tempdir()?);
    let cluster = authority.node(dir.path(), "dn", "nobody")?;
    let address = cluster.nodes[0].addresses().mqtt["ssl:certified"];
    let mut open = Vec::new();
    for (company, code) in [("Acme", 0), ("Bolt", 0x87), ("Acme", 0)] {
        let own = authority.issue_to(company, "gateway")?;
        let mut stream = authority.dial_with(address, Some(own))?;
        assert_eq!(connect(&mut stream, &Connect::new("gateway"))?, code, "{company}");
        open.push(stream);
    }
    Ok(())
}

#[test]
fn username_that_differs_from_the_certificate_is_refused() -> anyhow::Result<()> {
    let (authority, dir) = (Authority::new()?, tempfile::tempdir()?);
    let cluster =
        authority.node(dir.path(), "disabled, mqtt.peer_cert_as_login = true", "admin")?;
    let address = cluster.nodes[0].addresses().mqtt["ssl:certified"];
    let as_user = |name: Option<&str>| -> anyhow::Result<u8> {
        let mut stream = authority.dial(address, "sensor-7")?;
        let asked = Connect { username: name.map(Into::into), ..Connect::new("c") };
        connect(&mut stream, &asked)
    };
    assert_eq!(as_user(Some("admin"))?, 0x86);
    assert_eq!(as_user(Some("sensor-7"))?, 0);
    assert_eq!(as_user(None)?, 0);
    Ok(())
}

/// Waits until the node has logged `reason` for the refused connection from `peer`.
fn expect_logged(node: &Node, peer: SocketAddr, reason: &str) -> anyhow::Result<()> {
    eventually(LIMIT, || {
        let log = node.log();
        let line = log.lines().find(|line| line.contains(&format!("peer={peer} ")));
        let line = line.ok_or_else(|| anyhow::anyhow!("nothing about {peer} in {log}"))?;
        anyhow::ensure!(line.contains(reason), "{reason:?} is not in {line}");
        Ok(())
    })
}

#[test]
fn failed_tls_handshake_sends_an_alert_and_logs_the_reason() -> anyhow::Result<()> {
    let (authority, stranger) = (Authority::new()?, Authority::new()?);
    let dir = tempfile::tempdir()?;
    let cluster = authority.node(dir.path(), "disabled", "admin")?;
    let node = &cluster.nodes[0];
    let (tls, plain) =
        (node.addresses().mqtt["ssl:certified"], node.addresses().mqtt["tcp:default"]);
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(vec!["localhost".into()])?;
    params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let expired = (params.signed_by(&key, &authority.issuer)?, key);
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(vec![])?;
    params.distinguished_name.push(DnType::CommonName, "sensor-7");
    let own = (params.self_signed(&key)?, key);
    for (address, own, alert, reason) in [
        (tls, None, "CertificateRequired", "shows no certificate"),
        (tls, Some(own), "UnknownCA", "CA:FALSE is no authority"),
        // Signed by another CA that has the same name as the trusted one.
        (tls, Some(stranger.issue("sensor-7")?), "DecryptError", "but not the key"),
        (tls, Some(expired), "CertificateExpired", "has expired"),
        (plain, Some(authority.issue("sensor-7")?), "UnexpectedMessage", "speaks TLS, and"),
    ] {
        let mut stream = authority.dial_with(address, own)?;
        let peer = stream.sock.local_addr()?;
        let failure =
            connect(&mut stream, &Connect::new("c")).err().context("expected a refusal")?;
        assert!(format!("{failure:#}").contains(alert), "{alert}: {failure:#}");
        expect_logged(node, peer, reason)?;
    }
    // The node also logs when a client rejects the listener's certificate.
    let mut stream = stranger.dial(tls, "sensor-7")?;
    let peer = stream.sock.local_addr()?;
    assert!(connect(&mut stream, &Connect::new("c")).is_err());
    expect_logged(node, peer, "refuses the certificate of this listener")?;
    let mut socket = TcpStream::connect(tls)?;
    socket.write_all(&Connect::new("c").encode())?;
    expect_logged(node, socket.local_addr()?, "does not speak TLS")
}
