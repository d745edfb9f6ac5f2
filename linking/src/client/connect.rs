//! Opening one connection: DNS, TCP, TLS, CONNECT, each with its own reason when it fails
//! (W-5, C-14).

use std::num::NonZeroU16;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ntex_bytes::{ByteString, Bytes};
use ntex_io::IoBoxed;
use ntex_mqtt::error::DecodeError;
use ntex_mqtt::v5::codec::{Codec, Connect, ConnectAck, Decoded, Encoded, Packet};
use ntex_util::future::Either;
use spanmq_link_protocol::config::{LinkConfig, ServerAddress};
use spanmq_link_protocol::reason::{CLOSED_EARLY, Reason, ReasonWord};

use super::breaker::{Breaker, Permit};
use super::{failure, secret, socket, tls};
use crate::incarnation::Incarnations;

/// Largest packet that a remote may send us: answers are small, but batches of EMQX may come.
const INBOUND_BYTES_MAX: u32 = 1 << 20;
/// MQTT keep-alive (W-5).
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(60);
/// One address must not use up the time of all (C-14).
const ADDRESS_LIMIT: Duration = Duration::from_secs(4);

/// Steps of an attempt, as the connection test shows them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Stage {
    /// The name of the server.
    Dns,
    /// The connection.
    Tcp,
    /// Its encryption.
    Tls,
    /// The upgrade to WebSocket.
    Websocket,
    /// The login.
    Connack,
    /// The subscription to the answers (only in a test of the link).
    Suback,
    /// The answer to a handshake (only in a test of the link).
    Handshake,
}

impl Stage {
    /// Its name in answers.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// An attempt that did not get through.
pub(crate) struct Failed {
    /// Milliseconds that each earlier step took.
    pub(crate) done: Vec<(Stage, u64)>,
    /// Where it ended, and after how many milliseconds.
    pub(crate) stage: Stage,
    pub(crate) took_ms: u64,
    pub(crate) reason: Reason,
}

/// What to connect to, and as whom.
#[derive(Clone)]
pub(crate) struct ConnectSpec {
    pub(crate) link: Arc<LinkConfig>,
    pub(crate) client_id: String,
    /// What the link's connections know of its server.
    pub(crate) breaker: Arc<Breaker>,
    /// Which server of the list the last connection was to.
    pub(crate) home: Option<usize>,
    /// Must be on disk before the remote hears one of them (W-11).
    pub(crate) incarnations: Option<Arc<Incarnations>>,
}

impl ConnectSpec {
    pub(crate) fn new(link: Arc<LinkConfig>, client_id: String, breaker: Arc<Breaker>) -> Self {
        Self { link, client_id, breaker, home: None, incarnations: None }
    }
}

/// An open connection.
pub(crate) struct Opened {
    pub(crate) io: IoBoxed,
    pub(crate) codec: Rc<Codec>,
    pub(crate) connack: Box<ConnectAck>,
    /// Position of the server in the list.
    pub(crate) server: usize,
    /// Milliseconds that each step took.
    pub(crate) stages: Vec<(Stage, u64)>,
}

/// Tries the servers of the link one after the other, within `limit` in all.
///
/// # Errors
/// The stage and reason of the last failure.
pub(crate) async fn open(spec: &ConnectSpec, limit: Duration) -> Result<Opened, Failed> {
    if let Some(incarnations) = &spec.incarnations {
        incarnations.saved().await;
    }
    let addresses = spec.link.server.addresses();
    let each = if addresses.len() > 1 { ADDRESS_LIMIT.min(limit) } else { limit };
    let mut last = Progress::new().failed(ReasonWord::NameNotFound.into());
    let end = Instant::now() + limit;
    let mut permit = match tokio::time::timeout(limit, spec.breaker.permit()).await {
        Ok(Ok(permit)) => permit,
        Ok(Err(reason)) => return Err(Progress::new().failed(reason)),
        Err(_) => return Err(Progress::new().failed(ReasonWord::ConnectTimeout.into())),
    };
    for (server, address) in spec.link.server.round(spec.home, rand::random()) {
        let left = end.saturating_duration_since(Instant::now()).min(each);
        let mut progress = Progress::new();
        match tokio::time::timeout(left, attempt(spec, address, &mut permit, &mut progress)).await {
            Ok(Ok((io, codec, connack))) => {
                return Ok(Opened { io, codec, connack, server, stages: progress.done });
            }
            Ok(Err(reason)) => last = progress.failed(reason),
            Err(_) => {
                let detail = format!("{address}: no answer within {left:?}");
                last = progress.failed(Reason::with_detail(ReasonWord::ConnectTimeout, &detail));
            }
        }
    }
    if matches!(last.stage, Stage::Dns | Stage::Tcp) {
        spec.breaker.trip();
        permit.into_iter().for_each(|permit| permit.failed(&last.reason));
    }
    Err(last)
}

pub(super) struct Progress {
    stage: Stage,
    since: Instant,
    pub(super) done: Vec<(Stage, u64)>,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self { stage: Stage::Dns, since: Instant::now(), done: Vec::new() }
    }

    pub(super) fn next(&mut self, stage: Stage) {
        self.finish();
        self.stage = stage;
    }

    pub(super) fn finish(&mut self) {
        self.done.push((self.stage, millis(self.since)));
        self.since = Instant::now();
    }

    pub(super) fn failed(self, reason: Reason) -> Failed {
        Failed { took_ms: millis(self.since), stage: self.stage, done: self.done, reason }
    }
}

pub(crate) fn millis(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

type Established = (IoBoxed, Rc<Codec>, Box<ConnectAck>);

async fn attempt(
    spec: &ConnectSpec,
    address: &ServerAddress,
    permit: &mut Option<Permit<'_>>,
    progress: &mut Progress,
) -> Result<Established, Reason> {
    // Read at each attempt, so that a changed file counts (C-9).
    let password = spec.link.password.as_ref().map(secret::read).transpose()?;
    let targets = socket::resolve(address).await?;
    progress.next(Stage::Tcp);
    let io = socket::connect(&targets, spec.link.tcp_opts.as_ref()).await?;
    if let Some(permit) = permit.take() {
        permit.got_through();
    }
    let (io, asked) = match spec.link.ssl.enable {
        true => {
            progress.next(Stage::Tls);
            let (io, asked) = encrypt(spec.link.clone(), address, io).await?;
            (io, Some(asked))
        }
        false => (io.into(), None),
    };
    progress.next(Stage::Connack);
    let established = mqtt_connect(spec, io, password, asked.as_deref()).await?;
    progress.finish();
    Ok(established)
}

/// Yields, besides the connection, what will tell whether the remote wants a certificate of ours.
pub(super) async fn encrypt(
    link: Arc<LinkConfig>,
    address: &ServerAddress,
    io: ntex_io::Io,
) -> Result<(IoBoxed, Arc<AtomicBool>), Reason> {
    let name = tls::server_name(&link.ssl, &address.host)?;
    // Roots of the system and encrypted keys take longer than other links should wait.
    let preparing = tokio::task::spawn_blocking(move || tls::client_config(&link.ssl)).await;
    let failed = |error| Reason::with_detail(ReasonWord::TlsFailed, &format!("{error}"));
    let prepared = preparing.map_err(failed)??;

    let io = spanmq_tls::connect(io, prepared.config, name).await;
    Ok((io.map_err(|error| failure::tls(&error))?.into(), prepared.asked))
}

async fn mqtt_connect(
    spec: &ConnectSpec,
    io: IoBoxed,
    password: Option<String>,
    asked: Option<&AtomicBool>,
) -> Result<Established, Reason> {
    let codec = Rc::new(Codec::new());
    codec.set_max_inbound_size(INBOUND_BYTES_MAX);
    // Whole messages only: they are bounded above, so chunks would gain nothing.
    codec.set_min_chunk_size(INBOUND_BYTES_MAX);
    let connect = Connect {
        clean_start: true,
        keep_alive: u16::try_from(KEEP_ALIVE.as_secs()).unwrap_or(60),
        session_expiry_interval_secs: 0,
        auth_method: None,
        auth_data: None,
        request_problem_info: true,
        request_response_info: false,
        receive_max: None::<NonZeroU16>,
        topic_alias_max: 0,
        user_properties: Vec::new(),
        max_packet_size: None,
        last_will: None,
        client_id: ByteString::from(spec.client_id.as_str()),
        username: spec.link.username.as_deref().map(ByteString::from),
        password: password.map(Bytes::from),
    };
    let lost = |error: &std::io::Error| failure::broken(error);
    io.encode(Encoded::Packet(Packet::Connect(Box::new(connect))), &*codec)
        .map_err(|error| Reason::with_detail(ReasonWord::ProtocolError, &format!("{error:?}")))?;
    match io.recv(&*codec).await {
        Ok(Some(Decoded::Packet(Packet::ConnectAck(connack), _))) => {
            let code: u8 = connack.reason_code.into();
            if code != 0 {
                let text = connack.reason_string.as_deref().map(AsRef::as_ref);
                return Err(failure::connack(code, text));
            }
            if let Some(size) = connack.max_packet_size {
                codec.set_max_outbound_size(size);
            }
            Ok((io, codec, connack))
        }
        Ok(Some(_)) => {
            let detail = "something else than CONNACK came first";
            Err(Reason::with_detail(ReasonWord::PeerNotMqtt5, detail))
        }
        // With TLS 1.3 a server looks at our certificate after our half of the handshake, and many
        // close without the alert that says so.
        Ok(None) if asked.is_some_and(|asked| asked.load(Ordering::Acquire)) => {
            let detail = "it asked for one, and closed the connection before CONNACK";
            Err(Reason::with_detail(ReasonWord::TlsClientCertificate, detail))
        }
        Ok(None) => Err(Reason::with_detail(ReasonWord::ConnectionLost, CLOSED_EARLY)),
        // A TLS server may answer with an alert, whose first byte is that of no packet of a server.
        Err(Either::Left(DecodeError::UnsupportedPacketType)) => {
            Err(Reason::with_detail(ReasonWord::ConnectionLost, CLOSED_EARLY))
        }
        // A 3.1.1 server answers with a CONNACK that is no valid one of MQTT 5 (W-5).
        Err(Either::Left(error)) => {
            Err(Reason::with_detail(ReasonWord::PeerNotMqtt5, &format!("{error:?}")))
        }
        Err(Either::Right(error)) => Err(lost(&error)),
    }
}
