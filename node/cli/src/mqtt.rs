//! The MQTT 5.0 client of `spanmq pub`, `spanmq sub` and the demo: one connection, without retries.
//! It uses only rumqttc's packet codec, because rumqttc's event loop reconnects forever.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use rumqttc::v5::mqttbytes::v5::{
    ConnAck, Connect, ConnectProperties, ConnectReturnCode, Disconnect, DisconnectReasonCode,
    LastWill, Login, Packet, PingReq,
};
use rumqttc::v5::mqttbytes::{Error as PacketError, QoS};
use rustls::{ClientConnection, StreamOwned};
use rustls_pki_types::ServerName;

use crate::terminal::advice::command;
use crate::terminal::failure::Failure;
use crate::terminal::out::printable;
use crate::terminal::prompt::{SecretArg, secret_file};
use crate::{Exit, trust};

/// Default keep-alive interval in seconds.
const KEEP_ALIVE: u16 = 30;
/// How long to wait for the broker to close the connection after DISCONNECT.
const CLOSE_LIMIT: Duration = Duration::from_secs(2);
/// The largest packet size that MQTT can encode.
const PACKET_BYTES_MAX: u32 = 268_435_460;
const READ_BYTES: usize = 16 * 1_024;

/// The broker to connect to, and the credentials to use.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Broker")]
pub(crate) struct BrokerArgs {
    /// Host of an MQTT listener
    #[arg(long, value_name = "HOST", default_value = "127.0.0.1")]
    pub host: String,
    /// Port of the listener [default: 1883; 8883 with TLS]
    #[arg(short, long, value_name = "PORT")]
    pub port: Option<u16>,
    /// User name
    #[arg(short, long, value_name = "NAME", env = "SPANMQ_MQTT_USER")]
    pub user: Option<String>,
    /// Password; prefer SPANMQ_MQTT_PASSWORD or a password file
    #[arg(
        short = 'P',
        long,
        value_name = "PASSWORD",
        env = "SPANMQ_MQTT_PASSWORD",
        hide_env_values = true,
        requires = "user"
    )]
    pub password: Option<SecretArg>,
    /// File with the password
    #[arg(long, value_name = "FILE", conflicts_with = "password", requires = "user")]
    pub password_file: Option<PathBuf>,
    /// Client ID [default: a random one for each run]
    #[arg(short, long, value_name = "CLIENT_ID")]
    pub id: Option<String>,
    /// Use TLS and trust the system's CAs
    #[arg(long)]
    pub tls: bool,
    /// Use TLS and trust this CA (PEM)
    #[arg(long, value_name = "FILE")]
    pub cafile: Option<PathBuf>,
    /// Keep-alive interval; the broker closes the connection after 1.5 times this long without a
    /// packet, so an idle client sends pings
    #[arg(
        short,
        long,
        value_name = "SECONDS",
        default_value_t = KEEP_ALIVE,
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub keep_alive: u16,
    /// How long to try to connect
    #[arg(
        long,
        value_name = "TIME",
        default_value = "10s",
        value_parser = humantime::parse_duration
    )]
    pub connect_timeout: Duration,
}

/// Converts a QoS level from the command line.
pub(crate) fn qos(level: u8) -> QoS {
    match level {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}

enum Stream {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Stream {
    fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(tls) => &tls.sock,
        }
    }

    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(into),
            Self::Tls(tls) => tls.read(into),
        }
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.write_all(bytes),
            Self::Tls(tls) => tls.write_all(bytes).and_then(|()| tls.flush()),
        }
    }
}

/// A connection that the broker has accepted.
pub struct Connection {
    stream: Stream,
    inbox: BytesMut,
    outbox: BytesMut,
    keep_alive: Duration,
    last_sent: Instant,
    ping_since: Option<Instant>,
    next_id: u16,
    /// The broker's Receive Maximum: how many QoS 1 and 2 publishes may be unacknowledged.
    pub receive_max: u16,
    /// Whether the broker had an existing session for this client.
    pub session_present: bool,
    packet_bytes_max: Option<u32>,
    place: String,
    client_id: String,
    username: Option<String>,
}

fn lost(place: &str, error: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Unreachable, format!("{place}: {error}"))
}

fn dial(args: &BrokerArgs, place: &str, port: u16) -> Result<Stream, Failure> {
    let unreachable = |error: io::Error| lost(place, error);
    let addresses = (args.host.as_str(), port).to_socket_addrs().map_err(unreachable)?;
    let mut last =
        io::Error::new(ErrorKind::NotFound, "the host name does not resolve to an address");
    for address in addresses {
        match TcpStream::connect_timeout(&address, args.connect_timeout) {
            Ok(socket) => {
                socket.set_nodelay(true).map_err(unreachable)?;
                socket.set_read_timeout(Some(args.connect_timeout)).map_err(unreachable)?;
                let keep_alive = Duration::from_secs(args.keep_alive.into());
                socket.set_write_timeout(Some(keep_alive)).map_err(unreachable)?;
                return secure(args, socket);
            }
            Err(error) => last = error,
        }
    }
    Err(lost(place, format!("{last}; is a broker listening there?")))
}

fn secure(args: &BrokerArgs, socket: TcpStream) -> Result<Stream, Failure> {
    if !args.tls && args.cafile.is_none() {
        return Ok(Stream::Plain(socket));
    }
    let failed = |error: String| Failure::new(Exit::Failed, format!("TLS: {error}"));
    let config = trust::client_config(args.cafile.as_deref(), None)?;
    let name = ServerName::try_from(args.host.clone()).map_err(|e| failed(e.to_string()))?;
    let tls = ClientConnection::new(Arc::new(config), name).map_err(|e| failed(e.to_string()))?;
    Ok(Stream::Tls(Box::new(StreamOwned::new(tls, socket))))
}

impl Connection {
    /// # Errors
    /// If the broker is unreachable or refuses the connection.
    pub(crate) fn open(args: &BrokerArgs) -> Result<Self, Failure> {
        let tls = args.tls || args.cafile.is_some();
        let port = args.port.unwrap_or(if tls { 8_883 } else { 1_883 });
        let place = format!("{}:{port}", args.host);
        let login = login(args)?;
        let stream = dial(args, &place, port)?;
        let id = || format!("spanmq-cli-{:08x}", rand::random::<u32>());
        let connect = Connect {
            keep_alive: args.keep_alive,
            client_id: args.id.clone().unwrap_or_else(id),
            clean_start: true,
            properties: Some(ConnectProperties::new()),
        };
        Self::begin(stream, place, connect, None, login, args.connect_timeout)
    }

    /// Connects to a broker on loopback, with a persistent session that expires after `expiry`
    /// seconds.
    ///
    /// # Errors
    /// As `Connection::open`.
    pub fn resume(
        port: u16,
        client_id: &str,
        expiry: u32,
        will: Option<LastWill>,
        login: Option<Login>,
    ) -> Result<Self, Failure> {
        let place = format!("127.0.0.1:{port}");
        let unreachable = |error: io::Error| lost(&place, error);
        let socket = TcpStream::connect(("127.0.0.1", port)).map_err(unreachable)?;
        socket.set_nodelay(true).map_err(unreachable)?;
        socket.set_write_timeout(Some(CLOSE_LIMIT)).map_err(unreachable)?;
        let lasting =
            ConnectProperties { session_expiry_interval: Some(expiry), ..ConnectProperties::new() };
        let connect = Connect {
            keep_alive: KEEP_ALIVE,
            client_id: client_id.to_owned(),
            clean_start: false,
            properties: Some(lasting),
        };
        Self::begin(Stream::Plain(socket), place, connect, will, login, CLOSE_LIMIT)
    }

    /// Sends CONNECT and waits for CONNACK.
    fn begin(
        stream: Stream,
        place: String,
        connect: Connect,
        will: Option<LastWill>,
        login: Option<Login>,
        limit: Duration,
    ) -> Result<Self, Failure> {
        let mut connection = Self {
            stream,
            inbox: BytesMut::new(),
            outbox: BytesMut::new(),
            keep_alive: Duration::from_secs(connect.keep_alive.into()),
            last_sent: Instant::now(),
            ping_since: None,
            next_id: 0,
            receive_max: u16::MAX,
            session_present: false,
            packet_bytes_max: None,
            place,
            client_id: connect.client_id.clone(),
            username: login.as_ref().map(|login| login.username.clone()),
        };
        connection.send(&Packet::Connect(connect, will, login))?;
        match connection.receive(Some(Instant::now() + limit))? {
            Some(Packet::ConnAck(ack)) => connection.accepted(ack),
            Some(_) => Err(connection.broken("the first packet is not a CONNACK")),
            None => Err(lost(&connection.place, "timed out waiting for CONNACK")),
        }
    }

    fn accepted(mut self, ack: ConnAck) -> Result<Self, Failure> {
        let properties = ack.properties.as_ref();
        if ack.code != ConnectReturnCode::Success {
            let why = properties.and_then(|properties| properties.reason_string.as_ref());
            let why = why.map(|why| format!(": {}", printable(why))).unwrap_or_default();
            let advice = match ack.code {
                ConnectReturnCode::BadUserNamePassword | ConnectReturnCode::NotAuthorized => {
                    "; give --user with the right password. `spanmq users add NAME` creates a user"
                }
                ConnectReturnCode::ServerUnavailable => "; `spanmq cluster status` may show why",
                _ => "",
            };
            let what = format!(
                "{}: the broker refused the connection: {:?}{why}{advice}",
                self.place, ack.code
            );
            return Err(Failure::new(Exit::Failed, what));
        }
        let receive_max = properties.and_then(|properties| properties.receive_max);
        self.receive_max = receive_max.unwrap_or(u16::MAX).max(1);
        self.session_present = ack.session_present;
        self.packet_bytes_max = properties.and_then(|properties| properties.max_packet_size);
        Ok(self)
    }

    /// Advice to append when the broker rejects a topic, or an empty string. `action` is `publish`
    /// or `subscribe`.
    pub(crate) fn advice(&self, reason: &str, action: &str, topic: &str) -> String {
        match reason {
            "NotAuthorized" => {
                let mut words = vec!["acl", "check", action, topic, "--client", &self.client_id];
                if let Some(username) = &self.username {
                    words.extend(["--username", username]);
                }
                format!("; no access rule allows it: `{}` shows why", command(&words))
            }
            "QuotaExceeded" => {
                "; a broker limit was reached: see the alarms in `spanmq cluster status`".into()
            }
            "ImplementationSpecificError" | "UnspecifiedError" if action == "publish" => {
                "; some subscribers may have received it nevertheless".into()
            }
            _ => String::new(),
        }
    }

    fn broken(&self, what: &str) -> Failure {
        Failure::new(Exit::Failed, format!("{}: {what}", self.place))
    }

    /// The next packet ID. IDs wrap around from 65535 to 1.
    pub fn new_id(&mut self) -> u16 {
        self.next_id = if self.next_id == u16::MAX { 1 } else { self.next_id + 1 };
        self.next_id
    }

    /// # Errors
    /// If the packet exceeds the broker's maximum size, or the connection is lost.
    pub fn send(&mut self, packet: &Packet) -> Result<(), Failure> {
        self.outbox.clear();
        let written = packet.write(&mut self.outbox, self.packet_bytes_max);
        written.map_err(|error| self.broken(&error.to_string()))?;
        self.last_sent = Instant::now();
        self.stream.write_all(&self.outbox).map_err(|error| lost(&self.place, error))
    }

    /// Returns the next packet, or `None` once `until` has passed. Sends pings while the connection
    /// is idle.
    ///
    /// # Errors
    /// When the connection is lost or the broker ends it.
    pub fn receive(&mut self, until: Option<Instant>) -> Result<Option<Packet>, Failure> {
        loop {
            match Packet::read(&mut self.inbox, Some(PACKET_BYTES_MAX)) {
                Ok(Packet::PingResp(_)) => self.ping_since = None,
                Ok(Packet::Disconnect(end)) => return Err(self.ended(&end)),
                Ok(packet) => return Ok(Some(packet)),
                Err(PacketError::InsufficientBytes(_)) => {
                    self.ping()?;
                    if until.is_some_and(|until| Instant::now() >= until) {
                        return Ok(None);
                    }
                    self.fill(until)?;
                }
                Err(error) => return Err(self.broken(&format!("not MQTT 5.0: {error}"))),
            }
        }
    }

    fn ping(&mut self) -> Result<(), Failure> {
        if self.ping_since.is_some_and(|since| since.elapsed() >= self.keep_alive) {
            return Err(lost(&self.place, "the broker has stopped responding"));
        }
        if self.ping_since.is_none() && self.last_sent.elapsed() >= self.keep_alive / 2 {
            self.send(&Packet::PingReq(PingReq))?;
            self.ping_since = Some(Instant::now());
        }
        Ok(())
    }

    /// Reads available bytes, waiting at most until `until` or until a ping is due.
    fn fill(&mut self, until: Option<Instant>) -> Result<(), Failure> {
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        // Wait at least 1 ms, because zero is not a valid read timeout.
        let wait = left.unwrap_or(self.keep_alive);
        let wait = wait.clamp(Duration::from_millis(1), self.keep_alive / 2);
        let set = self.stream.socket().set_read_timeout(Some(wait));
        set.map_err(|error| lost(&self.place, error))?;
        let mut bytes = [0; READ_BYTES];
        match self.stream.read(&mut bytes) {
            Ok(0) => Err(lost(&self.place, "the broker closed the connection")),
            Ok(count) => {
                self.inbox.extend_from_slice(&bytes[..count]);
                Ok(())
            }
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted => Ok(()),
                _ => Err(lost(&self.place, error)),
            },
        }
    }

    fn ended(&self, end: &Disconnect) -> Failure {
        let why = end.properties.as_ref().and_then(|properties| properties.reason_string.clone());
        let why = why.map(|why| format!(": {}", printable(&why))).unwrap_or_default();
        self.broken(&format!("the broker sent DISCONNECT: {:?}{why}", end.reason_code))
    }

    /// Sends DISCONNECT and waits until the broker closes the connection, so that it has read
    /// everything.
    ///
    /// # Errors
    /// If the connection is lost before DISCONNECT is sent.
    pub fn close(mut self) -> Result<(), Failure> {
        let end = Disconnect::new(DisconnectReasonCode::NormalDisconnection);
        self.send(&Packet::Disconnect(end))?;
        // Discard any further packets and wait for the end of the stream.
        let _ = self.stream.socket().shutdown(Shutdown::Write);
        let until = Instant::now() + CLOSE_LIMIT;
        while Instant::now() < until && self.fill(Some(until)).is_ok() {
            self.inbox.clear();
        }
        Ok(())
    }
}

fn login(args: &BrokerArgs) -> Result<Option<Login>, Failure> {
    let Some(user) = &args.user else { return Ok(None) };
    let password = match (&args.password, &args.password_file) {
        (Some(password), _) => password.0.reveal().to_owned(),
        (None, Some(file)) => secret_file(file)?.reveal().to_owned(),
        (None, None) => String::new(),
    };
    Ok(Some(Login::new(user, password)))
}
