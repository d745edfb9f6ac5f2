//! TLS, client certificates, WebSocket and the PROXY protocol.

mod slow_lines;

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use spanmq_mqtt::CertificateFiles;
use spanmq_mqtt::config::{
    BrokerConfig, ClientCertificates, TlsConfig, TlsVersion, Transport, UsernameSource, WsConfig,
};
use spanmq_mqtt::query::ClientQuery;
use spanmq_test_client::Version::V5;
use spanmq_test_client::{Client, Packet, Received, framed};

use crate::support::{TestBroker, block_on, client, eventually, listener};

struct Authority {
    certificate: rcgen::Certificate,
    issuer: rcgen::Issuer<'static, rcgen::KeyPair>,
}

impl Authority {
    fn new() -> Self {
        let mut params = rcgen::CertificateParams::new(vec![]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        Self { certificate, issuer: rcgen::Issuer::new(params, key) }
    }

    fn issue(&self, name: &str) -> (rcgen::Certificate, rcgen::KeyPair) {
        let mut params = rcgen::CertificateParams::new(vec!["localhost".into()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        let key = rcgen::KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.issuer).unwrap(), key)
    }

    fn write(&self, dir: &Path) -> TlsConfig {
        let (certificate, key) = self.issue("broker");
        let config = TlsConfig {
            cluster: Default::default(),
            files: CertificateFiles {
                certificate: Some(dir.join("cert.pem")),
                key: Some(dir.join("key.pem")),
                password: None,
                authorities: Some(dir.join("ca.pem")),
            },
            clients: ClientCertificates::Welcome,
            versions: vec![TlsVersion::V1_3, TlsVersion::V1_2],
            handshake_timeout: Duration::from_secs(5),
            revocation: Default::default(),
        };
        std::fs::write(config.files.certificate.as_ref().unwrap(), certificate.pem()).unwrap();
        std::fs::write(config.files.key.as_ref().unwrap(), key.serialize_pem()).unwrap();
        std::fs::write(dir.join("ca.pem"), self.certificate.pem()).unwrap();
        config
    }

    /// A TLS connection, with a client certificate if a name is given.
    fn dial(
        &self,
        address: std::net::SocketAddr,
        name: Option<&str>,
    ) -> rustls::StreamOwned<rustls::ClientConnection, TcpStream> {
        dial_tls(address, self.client(name))
    }

    fn client(&self, name: Option<&str>) -> Arc<rustls::ClientConfig> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.certificate.der().clone()).unwrap();
        let provider = spanmq_tls::provider();
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match name {
            None => builder.with_no_client_auth(),
            Some(name) => {
                let (certificate, key) = self.issue(name);
                let chain: Vec<CertificateDer<'static>> = vec![certificate.der().clone()];
                let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
                builder.with_client_auth_cert(chain, key).unwrap()
            }
        };
        Arc::new(config)
    }
}

fn dial_tls(
    address: std::net::SocketAddr,
    config: Arc<rustls::ClientConfig>,
) -> rustls::StreamOwned<rustls::ClientConnection, TcpStream> {
    let server = ServerName::try_from("localhost").unwrap();
    let connection = rustls::ClientConnection::new(config, server).unwrap();
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(std::time::Duration::from_secs(5))).unwrap();
    rustls::StreamOwned::new(connection, socket)
}

#[test]
fn a_tls_session_is_resumed_after_hundreds_of_other_clients() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let tls = TlsConfig { clients: ClientCertificates::Ignored, ..authority.write(dir.path()) };
    let broker =
        TestBroker::with(|config| config.listeners = vec![listener("tls", Transport::Tls(tls))]);
    let handshake = |config| {
        let mut stream = dial_tls(broker.address_of("tls"), config);
        stream.sock.set_nodelay(true).unwrap();
        Client::over(&mut stream, V5).handshake(&client::clean("")).unwrap();
        stream.conn.handshake_kind()
    };
    let first = authority.client(None);
    handshake(first.clone());
    for _ in 0..300 {
        assert_eq!(handshake(authority.client(None)), Some(rustls::HandshakeKind::Full));
    }
    assert_eq!(handshake(first), Some(rustls::HandshakeKind::Resumed));
}

#[test]
fn large_and_small_packets_arrive_whole_and_in_order_over_tcp() {
    let broker =
        TestBroker::with(|config| config.listeners = vec![listener("tcp", Transport::Tcp)]);
    let [mut from, mut to] = ["from", "to"].map(|id| {
        let socket = TcpStream::connect(broker.address_of("tcp")).unwrap();
        socket.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
        let mut client = Client::over(socket, V5);
        client.handshake(&client::clean(id)).unwrap();
        client
    });
    to.try_subscribe("t", 0).unwrap();
    let sizes = [16_377, 3, 65_536, 4_096, 131_072, 0, 500_000, 20_000, 1];
    let payloads = sizes.map(|size| (0..size).map(|at| (at % 251) as u8).collect::<Vec<_>>());
    for _ in 0..10 {
        for payload in &payloads {
            from.publish_raw(0, "t", 0, payload).unwrap();
        }
        assert!(payloads.iter().all(|payload| to.read_publish().unwrap().payload == *payload));
    }
}

#[test]
fn mqtt_works_over_tls_with_the_username_from_the_certificate() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let tls = authority.write(dir.path());
    let broker = TestBroker::with(|config| {
        let mut named = listener("named", Transport::Tls(tls.clone()));
        named.username_from = UsernameSource::CertificateCn;
        config.listeners = vec![listener("tls", Transport::Tls(tls)), named];
    });
    let mut client = Client::over(authority.dial(broker.address_of("tls"), None), V5);
    client.handshake(&client::clean("plain")).unwrap();
    client.try_subscribe("t", 0).unwrap();
    client.publish_raw(0, "t", 0, &[7; 100_000]).unwrap();
    assert_eq!(client.read_publish().unwrap().payload.len(), 100_000);
    let mut client = Client::over(authority.dial(broker.address_of("named"), Some("sensor")), V5);
    client.handshake(&client::clean("named").user("ignored")).unwrap();
    let query = ClientQuery { client_id: Some("named".into()), ..Default::default() };
    let found = block_on(broker.handle.clients(query));
    assert_eq!(found[0].username.as_deref(), Some("sensor"));
}

#[test]
fn message_sent_together_with_the_end_of_the_tls_handshake_and_a_close_arrives() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let tls = authority.write(dir.path());
    let broker =
        TestBroker::with(|config| config.listeners = vec![listener("tls", Transport::Tls(tls))]);
    let mut subscriber = Client::over(authority.dial(broker.address_of("tls"), None), V5);
    subscriber.handshake(&client::clean("subscriber")).unwrap();
    subscriber.try_subscribe("t", 0).unwrap();

    let (mut device, mut socket) = authority.dial(broker.address_of("tls"), None).into_parts();
    device.write_tls(&mut socket).unwrap();
    while device.is_handshaking() {
        assert_ne!(device.read_tls(&mut socket).unwrap(), 0);
        device.process_new_packets().unwrap();
    }
    let packets = [client::clean("device").encode(), framed(0x30, b"\x00\x01t\x00early")];
    device.writer().write_all(&packets.concat()).unwrap();
    device.send_close_notify();
    let mut records = Vec::new();
    while device.wants_write() {
        device.write_tls(&mut records).unwrap();
    }
    socket.write_all(&records).unwrap();
    assert_eq!(subscriber.read_publish().unwrap().payload, b"early");
}

#[test]
fn plaintext_or_stalled_client_on_a_tls_port_is_closed() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let tls = authority.write(dir.path());
    let broker = TestBroker::with(|config| {
        let mut hasty = listener("hasty", Transport::Tls(tls.clone()));
        hasty.connect_timeout = std::time::Duration::from_millis(300);
        config.listeners = vec![hasty, listener("tls", Transport::Tls(tls))];
    });
    let mut plain = client::dial(broker.address(), V5);
    plain.send(b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01c").unwrap();
    plain.read_until_closed().unwrap();
    let mut stalled = client::dial(broker.address(), V5);
    stalled.send(&[0x16, 3, 1]).unwrap();
    stalled.read_until_closed().unwrap();
    let mut client = Client::over(authority.dial(broker.address_of("tls"), None), V5);
    client.handshake(&client::clean("good")).unwrap();
    client.expect_idle().unwrap();
}

/// A WebSocket client that sends one frame per write.
struct WebSocket {
    stream: TcpStream,
    payload: VecDeque<u8>,
}

impl WebSocket {
    fn dial(address: std::net::SocketAddr) -> Self {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(std::time::Duration::from_secs(5))).unwrap();
        let request = "GET /mqtt HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\n\
             Connection: Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            response.push(byte[0]);
        }
        assert!(response.starts_with(b"HTTP/1.1 101"));
        Self { stream, payload: VecDeque::new() }
    }
}

impl Write for WebSocket {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(60_000)];
        let mut frame = vec![0x82, 0x80 | 126];
        frame.extend((bytes.len() as u16).to_be_bytes());
        frame.extend([1, 2, 3, 4]);
        frame.extend(bytes.iter().zip([1, 2, 3, 4].iter().cycle()).map(|(byte, mask)| byte ^ mask));
        self.stream.write_all(&frame)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Read for WebSocket {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        while self.payload.is_empty() {
            let mut head = [0; 2];
            self.stream.read_exact(&mut head)?;
            assert_eq!(head[0], 0x82, "a whole binary frame");
            let len = match head[1] {
                126 => {
                    let mut len = [0; 2];
                    self.stream.read_exact(&mut len)?;
                    usize::from(u16::from_be_bytes(len))
                }
                127 => {
                    let mut len = [0; 8];
                    self.stream.read_exact(&mut len)?;
                    u64::from_be_bytes(len) as usize
                }
                len => usize::from(len),
            };
            self.payload.resize(len, 0);
            self.stream.read_exact(self.payload.make_contiguous())?;
        }
        self.payload.read(into)
    }
}

// [MQTT-6.0.0-1] [MQTT-6.0.0-2]
#[test]
fn mqtt_works_over_websocket() {
    let broker = TestBroker::with(|config| {
        config.listeners.push(listener("ws", Transport::Ws(WsConfig::default())));
    });
    let mut client = Client::over(WebSocket::dial(broker.address_of("ws")), V5);
    client.handshake(&client::clean("ws")).unwrap();
    client.try_subscribe("t", 1).unwrap();
    let payload = vec![9; 200_000];
    client.publish_raw(2, "t", 1, &payload).unwrap();
    let (first, second) = (client.read().unwrap(), client.read().unwrap());
    let publish = if matches!(first, Packet::Publish { .. }) { first } else { second };
    assert_eq!(Received::try_from(publish).unwrap().payload, payload);
}

/// Sends a protocol error followed by far more data than the broker reads before it closes. Only
/// then reads, and expects the DISCONNECT.
fn assert_disconnect<S: Read + Write>(mut client: Client<S>) {
    client.handshake(&client::clean("verbose")).unwrap();
    let mut bytes = framed(0x10, b"\x00\x04MQTT\x05\x02\x00\x00\x00\x00\x01c");
    for _ in 0..40 {
        bytes.extend(framed(0x30, &[0; 50_000]));
    }
    client.send(&bytes).unwrap();
    client.stream().flush().unwrap();
    // All data is sent. Allow time for a TCP reset to arrive, if the broker causes one.
    std::thread::sleep(std::time::Duration::from_millis(100));
    let disconnect = client.read().unwrap();
    assert!(matches!(disconnect, Packet::Disconnect { code: 0x82, .. }), "{disconnect:?}");
}

#[test]
fn disconnect_reason_arrives_despite_unread_input_over_tcp() {
    let broker = TestBroker::start();
    assert_disconnect(client::dial(broker.address(), V5));
    assert_eq!(broker.handle.metrics().closed_unread.get(), 0);
}

#[test]
fn disconnect_reason_arrives_despite_unread_input_over_tls_and_websocket() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let tls = authority.write(dir.path());
    let broker = TestBroker::with(|config| {
        let ws = listener("ws", Transport::Ws(WsConfig::default()));
        config.listeners = vec![listener("tls", Transport::Tls(tls)), ws];
    });
    assert_disconnect(Client::over(authority.dial(broker.address_of("tls"), None), V5));
    assert_disconnect(Client::over(WebSocket::dial(broker.address_of("ws")), V5));
}

#[test]
fn refused_connect_gets_its_connack_despite_pipelined_packets() {
    let broker = TestBroker::start();
    // A CONNECT with the unknown protocol level 9, followed by packets without waiting for CONNACK.
    let mut client = client::dial(broker.address(), V5);
    let mut bytes = framed(0x10, b"\x00\x04MQTT\x09\x02\x00\x00\x00\x00\x01c");
    for _ in 0..40 {
        bytes.extend(framed(0x30, &[0; 50_000]));
    }
    client.send(&bytes).unwrap();
    std::thread::sleep(std::time::Duration::from_millis(100));
    let connack = client.read_frame().unwrap().unwrap();
    assert_eq!((connack.first, connack.body[1]), (0x20, 0x84), "unsupported protocol version");
    assert_eq!(client.read_frame().unwrap(), None, "a clean close, not a reset");
}

/// The client's address as the broker reports it.
fn peer_of(broker: &TestBroker, id: &str) -> String {
    let query = ClientQuery { client_id: Some(id.into()), ..Default::default() };
    block_on(broker.handle.clients(query))[0].peer.map(|peer| peer.to_string()).unwrap_or_default()
}

fn behind_proxy(config: &mut BrokerConfig) {
    let mut tcp = listener("proxied", Transport::Tcp);
    tcp.proxy_timeout = Some(Duration::from_secs(3));
    config.listeners.push(tcp);
    config.connections.per_address_max = 2;
}

const FROM_7: &[u8] = b"PROXY TCP4 203.0.113.7 192.0.2.1 40000 1883\r\n";

#[test]
fn proxy_header_sets_the_client_address_for_per_address_limits() {
    let broker = TestBroker::with(behind_proxy);
    let dial = |header: &[u8]| {
        let mut client = client::dial(broker.address_of("proxied"), V5);
        client.send(header).unwrap();
        client
    };
    let mut clients = Vec::new();
    for id in ["a", "b"] {
        let mut client = dial(FROM_7);
        client.handshake(&client::clean(id)).unwrap();
        assert_eq!(peer_of(&broker, id), "203.0.113.7:40000");
        clients.push(client);
    }
    assert_eq!(dial(FROM_7).read_until_closed().unwrap(), None, "the third from one address");
    let mut client = dial(b"PROXY TCP4 203.0.113.8 192.0.2.1 40000 1883\r\n");
    client.handshake(&client::clean("elsewhere")).unwrap();
    clients.pop();
    eventually("a free connection slot", || {
        let mut client = dial(FROM_7);
        client.send(&framed(0x10, b"\x00\x04MQTT\x05\x02\x00\x00\x00\x00\x01b")).unwrap();
        matches!(client.read_frame(), Ok(Some(connack)) if connack.first == 0x20)
    });
}

#[test]
fn connection_without_a_complete_proxy_header_is_closed() {
    let broker = TestBroker::with(behind_proxy);
    let mut past = client::dial(broker.address_of("proxied"), V5);
    past.send(&framed(0x10, b"\x00\x04MQTT\x05\x02\x00\x00\x00\x00\x01c")).unwrap();
    assert_eq!(past.read_until_closed().unwrap(), None);
    let mut silent = client::dial(broker.address_of("proxied"), V5);
    silent.send(&FROM_7[..10]).unwrap();
    assert_eq!(silent.read_until_closed().unwrap(), None);
    client::v5(broker.address(), "direct").expect_idle().unwrap();
}

#[test]
fn only_configured_tls_versions_are_negotiated() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let tls = authority.write(dir.path());
    let broker = TestBroker::with(|config| {
        let only = |version| TlsConfig { versions: vec![version], ..tls.clone() };
        config.listeners = vec![
            listener("old", Transport::Tls(only(TlsVersion::V1_2))),
            listener("new", Transport::Tls(only(TlsVersion::V1_3))),
        ];
    });
    for (name, version) in
        [("old", rustls::ProtocolVersion::TLSv1_2), ("new", rustls::ProtocolVersion::TLSv1_3)]
    {
        let mut client = Client::over(authority.dial(broker.address_of(name), None), V5);
        client.handshake(&client::clean(name)).unwrap();
        assert_eq!(client.stream().conn.protocol_version(), Some(version));
    }
}

#[test]
fn connections_above_the_accept_rate_are_delayed_but_served() {
    let broker = TestBroker::with(|config| config.connections.accept_per_second = 50);
    // Repeat until throttling occurs, because a loaded machine may stay below the rate limit.
    while broker.handle.metrics().accepts_delayed.get() == 0 {
        let mut clients: Vec<_> = (0..60).map(|_| client::dial(broker.address(), V5)).collect();
        for (number, client) in clients.iter_mut().enumerate() {
            client.handshake(&client::clean(&format!("c{number}"))).unwrap();
            client.expect_idle().unwrap();
        }
    }
}

#[test]
fn tls_handshake_has_its_own_timeout() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let tls =
        TlsConfig { handshake_timeout: Duration::from_millis(200), ..authority.write(dir.path()) };
    let broker = TestBroker::with(|config| {
        config.listeners = vec![listener("tls", Transport::Tls(tls))];
        // Make the CONNECT timeout so long that only the TLS handshake timeout can close the
        // connection.
        config.listeners[0].connect_timeout = Duration::from_secs(60);
    });
    let mut stalled = client::dial(broker.address(), V5);
    stalled.send(&[0x16, 3, 1]).unwrap();
    assert_eq!(stalled.read_until_closed().unwrap(), None);
}
