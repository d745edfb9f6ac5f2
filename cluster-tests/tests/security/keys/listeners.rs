//! The TLS keys of the MQTT listeners, the API and the cluster port.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use cluster_tests::client::Connect;
use cluster_tests::harness::{API_KEY, API_SECRET, Node, NodeOptions, WAIT_TIMEOUT, command};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::{Case, ENCRYPTED_KEY, Section, fixed_key, run, start};

pub(super) const KINDS: [&str; 3] = ["ssl", "wss", "https"];

/// Two CAs, `ours` and `other`. Each has issued one certificate for `key`, and a list that revokes it.
/// A second certificate of each has the name `member.example`.
#[derive(Clone)]
pub(super) struct Files(Arc<tempfile::TempDir>);

impl Files {
    pub(super) fn new() -> Result<Self> {
        let (files, key) = (Self(Arc::new(tempfile::tempdir()?)), fixed_key()?);
        let write = |name: &str, text: &str| std::fs::write(files.path(name), text);
        write("key", &key.serialize_pem())?;
        write("encrypted", ENCRYPTED_KEY)?;
        for name in ["ours", "other"] {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let ca = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
            let mut params = CertificateParams::new(["127.0.0.1".to_owned()])?;
            params.serial_number = Some(1.into());
            write(name, &params.signed_by(&key, &ca)?.pem())?;
            let member = CertificateParams::new(["member.example".to_owned()])?;
            write(&format!("{name}-member"), &member.signed_by(&key, &ca)?.pem())?;
            write(&format!("{name}-ca"), &ca.pem())?;
            write(
                &format!("{name}-crl"),
                &crate::client_certificates::revocation::list(&ca, &[1], 2200)?,
            )?;
        }
        Ok(files)
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Whether the listener serves a TLS 1.2 client that shows the certificate `own` after a `pause`.
    fn serves(&self, node: &Node, kind: &str, own: Option<&str>, pause: Duration) -> Result<bool> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.path("ours-ca"))?)?;
        let builder = ClientConfig::builder_with_provider(spanmq_tls::provider())
            .with_protocol_versions(&[&rustls::version::TLS12])?;
        let builder = builder.with_root_certificates(roots);
        let config = match own {
            Some(name) => builder.with_client_auth_cert(
                vec![CertificateDer::from_pem_file(self.path(name))?],
                PrivateKeyDer::from_pem_file(self.path("key"))?,
            )?,
            None => builder.with_no_client_auth(),
        };
        let upgrade = "GET /mqtt HTTP/1.1\r\nhost: h\r\nupgrade: websocket\r\nconnection: upgrade\r\n\
            sec-websocket-version: 13\r\nsec-websocket-protocol: mqtt\r\n\
            sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
        let (request, reply) = match kind {
            "ssl" => (Connect::new("c").encode(), &b"\x20"[..]),
            "wss" => (upgrade.into(), &b"HTTP/1.1 101"[..]),
            _ => (b"GET /api/v5/livez HTTP/1.1\r\nhost: h\r\n\r\n".into(), &b"HTTP/1.1 200"[..]),
        };
        let Some(address) = address(node, kind)? else { return Ok(false) };
        let socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
        std::thread::sleep(pause);
        let connection = ClientConnection::new(Arc::new(config), "127.0.0.1".try_into()?)?;
        let (mut stream, mut first) = (StreamOwned::new(connection, socket), vec![0; reply.len()]);
        Ok(stream.write_all(&request).and_then(|()| stream.read_exact(&mut first)).is_ok()
            && first == reply)
    }

    fn config(&self, kind: &str) -> String {
        let at = if kind == "https" {
            "dashboard.listeners.https".into()
        } else {
            format!("listeners.{kind}.a")
        };
        format!(
            "allow_anonymous = true, {at} {{ bind = \"127.0.0.1:0\", ssl_options {{ HERE }} }}\n"
        )
    }

    /// Replaces each `@name` with the path of that file.
    fn with_paths(&self, text: &str) -> String {
        text.replace('@', &format!("{:?}", self.path("")))
    }
}

fn address(node: &Node, kind: &str) -> Result<Option<SocketAddr>> {
    if kind != "https" {
        return Ok(Some(node.addresses().mqtt[&format!("{kind}:a")]));
    }
    let all: serde_json::Value =
        serde_json::from_slice(&std::fs::read(node.data_dir().join("addresses.json"))?)?;
    Ok(all["api_https"].as_str().map(str::parse).transpose()?)
}

const SERVER: &str = "certfile = @ours, keyfile = @key";

pub(super) fn cases(files: &Files, kind: &'static str) -> Vec<Case> {
    let (mut all, is_api) = (Vec::new(), kind == "https");
    let at =
        if is_api { "dashboard.listeners.https".into() } else { format!("listeners.{kind}.NAME") };
    let (prefix, template) = (format!("{at}.ssl_options."), files.config(kind));
    let mut section = Section { all: &mut all, prefix: &prefix, template };
    let mutual = format!("{SERVER}, cacertfile = @ours-ca, verify = verify_peer");
    let of_clients = [
        ("certfile = @other, keyfile = @key", "certfile = @ours", None, true),
        ("certfile = @ours", "keyfile = @key", None, true),
        ("certfile = @ours, keyfile = @encrypted", "password = planted", None, true),
        (&format!("{SERVER}, cacertfile = @ours-ca"), "verify = verify_peer", Some("other"), false),
        (&mutual, "cacertfile = @other-ca", Some("ours"), false),
        (&mutual, "fail_if_no_peer_cert = true", None, false),
        (&mutual, "crlfile = @ours-crl", Some("ours"), false),
        (&mutual, "enable_crl_check = true", Some("ours"), false),
        (SERVER, "versions = [tlsv1.3]", None, false),
        (SERVER, "handshake_timeout = 100ms", None, false),
    ];
    for (base, setting, own, expected) in of_clients {
        let pause = Duration::from_secs(setting.starts_with("handshake").into());
        let (texts, files) = ([base, setting].map(|it| files.with_paths(it)), files.clone());
        if is_api && setting.starts_with("enable_crl_check") {
            section.add((&texts[0], setting), true, is_warned);
        } else {
            section.add((&texts[0], &texts[1]), expected, move |it| {
                files.serves(it, kind, own, pause)
            });
        }
    }
    if !is_api {
        section.add(("", "self_signed = true"), true, |_| Ok(true));
        return all;
    }
    let (server, files) = (files.with_paths(SERVER), files.clone());
    section.add((&server, "self_signed = true"), true, is_warned);
    let template =
        files.config(kind).replace("HERE", &server) + "dashboard.listeners.https { HERE }";
    let serves = move |it: &Node| files.serves(it, kind, None, Duration::ZERO);
    Section { all: &mut all, prefix: &format!("{at}."), template }.add(
        ("", "enable = false"),
        false,
        serves,
    );
    all
}

#[expect(clippy::unnecessary_wraps, reason = "it is a probe")]
fn is_warned(node: &Node) -> Result<bool> {
    Ok(node.log().contains("has no effect on the API"))
}

fn run_kind(kind: &'static str) -> Result<()> {
    let files = Files::new()?;
    run(&files.config(kind).replace("HERE", &files.with_paths(SERVER)), cases(&files, kind))
}

#[test]
fn each_tls_key_of_an_mqtt_listener_has_an_effect() -> Result<()> {
    run_kind("ssl").and_then(|()| run_kind("wss"))
}

#[test]
fn each_tls_key_of_the_api_has_an_effect_or_a_warning() -> Result<()> {
    run_kind("https")
}

#[test]
fn command_line_shows_its_client_certificate_and_an_unusable_ca_is_an_error() -> Result<()> {
    let files = Files::new()?;
    let mutual = |ca: &str| {
        let options = format!(
            "{SERVER}, cacertfile = @{ca}, verify = verify_peer, fail_if_no_peer_cert = true"
        );
        files.config("https").replace("HERE", &files.with_paths(&options))
    };
    let cluster = start(&mutual("ours-ca"))?;
    let api = format!("https://{}", address(&cluster.nodes[0], "https")?.context("no HTTPS")?);
    let [ca, own, key] = ["ours-ca", "ours", "key"].map(|name| files.path(name));
    let words = [
        "link",
        "ls",
        "--api",
        &api,
        "--cacert",
        &ca,
        "--api-key",
        API_KEY,
        "--api-secret",
        API_SECRET,
    ];
    assert!(command(&words, &[], b"", 4)?.1.contains("--client-cert"));
    command(&[&words[..], &["--client-cert", &own, "--client-key", &key]].concat(), &[], b"", 0)?;

    let config = files.path("spanmq.conf");
    std::fs::write(&config, mutual("key"))?;
    let (_, errors) = command(&["config", "check", &config], &[], b"", 1)?;
    assert!(errors.contains("ssl_options.cacertfile"), "{errors}");
    Ok(())
}

#[test]
fn node_joins_only_with_a_certificate_of_the_clusters_own_ca() -> Result<()> {
    only_members_join("", ["ours", "other"], "UnknownCA")
}

#[test]
fn node_joins_only_with_a_certificate_that_has_the_member_name() -> Result<()> {
    only_members_join("member_name = member.example", ["ours-member", "ours"], "BadCertificate")
}

fn only_members_join(setting: &str, [good, bad]: [&str; 2], refusal: &str) -> Result<()> {
    let (files, dir) = (Files::new()?, tempfile::tempdir()?);
    let node = |name: &str, certificate: &str, flags: &[&str]| {
        let ssl = format!(
            "cluster.ssl {{ cacertfile = @ours-ca, certfile = @{certificate}, keyfile = @key, {setting} }}"
        );
        let options = NodeOptions {
            name: format!("{name}@127.0.0.1"),
            cluster: "own-ca".into(),
            flags: flags.iter().map(ToString::to_string).collect(),
            config: Some(files.with_paths(&ssl)),
            ..NodeOptions::default()
        };
        Node::new(&dir.path().join(name), options)
    };
    let mut first = node("n1", good, &["--init"])?;
    first.start()?;
    let join = ["--join", &first.addresses().cluster.to_string()];
    let (mut stranger, mut second) = (node("n3", bad, &join)?, node("n2", good, &join)?);
    stranger.spawn()?;
    second.start()?;
    cluster_tests::harness::eventually(WAIT_TIMEOUT, || {
        anyhow::ensure!(stranger.log().contains(refusal), "{}", stranger.log());
        Ok(())
    })?;
    assert_eq!(
        first.rest().get("/cluster")?.expect(200)?["nodes"].as_array().map(Vec::len),
        Some(2)
    );
    Ok(())
}
