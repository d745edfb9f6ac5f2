//! Opens a connection: DNS, TCP, TLS, WebSocket, then CONNECT with the best MQTT version that the
//! remote supports.

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustls::ClientConnection;
use spanmq_link_protocol::config::ServerAddress;
use spanmq_link_protocol::mqtt::{Remote, Variant};
use spanmq_link_protocol::reason::{NO_CONNACK, Reason, ReasonWord};
use spanmq_link_protocol::skew::RemoteTime;
use tokio::time::timeout;

use super::breaker::Permit;
use super::connection::Connection;
use super::decode::{Offers, Packet, Packets};
use super::login::Login;
use super::stages::{Failed, Stage, Steps};
use super::stream::Stream;
use super::{encode, failure, secret, socket, tls, upgrade};

/// How long each step of connecting (such as TLS or CONNECT) may go without receiving data. Every
/// timeout in this file is extended by a few round-trip times.
const STEP_LIMIT: Duration = Duration::from_secs(10);
/// Timeout of each step of connecting, for a link protocol connection with several server
/// addresses, so that one unresponsive node does not delay trying the next for long (C-14).
const ADDRESS_LIMIT: Duration = Duration::from_secs(4);
/// TCP connect timeout of an MQTT link. It is short because the kernel's SYN retries back off, and
/// the network may recover at any moment.
const TCP_LIMIT: Duration = Duration::from_secs(5);
/// Maximum number of consecutive timeout periods that one step of connecting may last while bytes
/// keep arriving.
const TRICKLES_MAX: u32 = 12;

pub(crate) struct Opened {
    pub(crate) connection: Connection,
    pub(crate) remote: Remote,
    pub(crate) offers: Offers,
    /// The time from CONNECT to CONNACK.
    pub(crate) round_trip: Duration,
    /// The remote's time, if it has told it.
    pub(crate) time: Option<RemoteTime>,
    /// The milliseconds that each step of connecting took.
    pub(crate) stages: Vec<(Stage, u64)>,
}

/// Opens an MQTT connection, trying each of the link's addresses once.
///
/// # Errors
/// All addresses failed. Returns the failure of the attempt that completed the most steps.
pub(crate) async fn open(login: &Login) -> Result<Opened, Failed> {
    let breaker = &login.server.breaker;
    let mut permit = breaker.permit().await.map_err(|reason| Steps::new().failed(reason))?;
    let mut furthest = Steps::new().failed(ReasonWord::NameNotFound.into());
    let addresses = login.link.server.round(login.preferred, rand::random());
    for (position, address) in addresses.take(login.peer.map_or(usize::MAX, |_| 1)) {
        match (Attempt { login, address, position }).connect(&mut permit).await {
            Ok(opened) => return Ok(opened),
            Err(failed) if failed.done.len() >= furthest.done.len() => furthest = failed,
            Err(_) => {}
        }
    }
    if matches!(furthest.stage, Stage::Dns | Stage::Tcp) && login.peer.is_none() {
        breaker.trip();
        permit.into_iter().for_each(|permit| permit.failed(&furthest.reason));
    }
    if login.is_link_protocol && furthest.reason.word == ReasonWord::NotMqtt {
        furthest.reason.word = ReasonWord::PeerNotMqtt5;
    }
    Err(furthest)
}

/// Connects to the first reachable address over TCP, with TLS if the link enables it. Also returns
/// the duration of each step.
///
/// # Errors
/// All addresses failed. Returns the failure of the attempt that completed the most steps.
pub(crate) async fn dial(login: &Login) -> Result<(Stream, Vec<(Stage, u64)>), Failed> {
    let mut furthest = Steps::new().failed(ReasonWord::NameNotFound.into());
    for (_, address) in login.link.server.round(None, rand::random()) {
        match dial_address(login, address).await {
            Err(failed) if failed.done.len() >= furthest.done.len() => furthest = failed,
            Err(_) => {}
            dialled => return dialled,
        }
    }
    Err(furthest)
}

/// Like [`dial`], for one address, which need not be in the link's `server` setting.
///
/// # Errors
/// DNS, TCP or TLS failed.
pub(crate) async fn dial_address(
    login: &Login,
    address: &ServerAddress,
) -> Result<(Stream, Vec<(Stage, u64)>), Failed> {
    let (attempt, mut steps) = (Attempt { login, address, position: 0 }, Steps::new());
    let opening = async {
        let stream = attempt.dial(&mut steps).await?;
        if login.link.ssl.enable {
            steps.next(Stage::Tls);
            attempt.encrypt(&stream).await?;
        }
        steps.finish();
        Ok(stream)
    };
    match opening.await {
        Ok(stream) => Ok((stream, steps.done)),
        Err(reason) => Err(steps.failed(reason)),
    }
}

/// The connection attempts to one server address.
struct Attempt<'a> {
    login: &'a Login,
    address: &'a ServerAddress,
    position: usize,
}

impl Attempt<'_> {
    /// Connects with the best will that the remote supports. It announces its limits only after it
    /// has accepted one.
    async fn connect(&self, permit: &mut Option<Permit<'_>>) -> Result<Opened, Failed> {
        let mut login = Cow::Borrowed(self.login);
        loop {
            let attempt = Attempt { login: &login, address: self.address, position: self.position };
            let failed = match attempt.negotiate(permit).await {
                Ok(opened) => return Ok(opened),
                Err(failed) => failed,
            };
            login = Cow::Owned(login.with_simpler_will(&failed.reason).ok_or(failed)?);
        }
    }

    /// Tries each MQTT protocol variant until one connects. Always starts with the most capable,
    /// since the remote may have been upgraded.
    async fn negotiate(&self, permit: &mut Option<Permit<'_>>) -> Result<Opened, Failed> {
        let mut last = Steps::new().failed(ReasonWord::NotMqtt.into());
        let mut unanswered = Vec::new();
        for &variant in &self.login.variants {
            last = match self.once(variant, permit).await {
                Err(failed) => failed,
                Ok(opened) => {
                    // Retry the more capable MQTT variants that got no CONNACK. The broker may have
                    // closed those attempts because it was still starting, not because it lacks
                    // their version.
                    for better in unanswered {
                        if let Ok(mut better) = self.once(better, permit).await {
                            better.remote.session_present &= opened.remote.session_present;
                            return Ok(better);
                        }
                    }
                    return Ok(opened);
                }
            };
            match (last.stage, last.reason.word) {
                (Stage::Connack, ReasonWord::ConnectionLost) => unanswered.push(variant),
                (Stage::Connack, ReasonWord::NotMqtt) => {}
                _ => break,
            }
        }
        Err(last)
    }

    async fn once(
        &self,
        variant: Variant,
        permit: &mut Option<Permit<'_>>,
    ) -> Result<Opened, Failed> {
        let mut steps = Steps::new();
        match self.steps(variant, permit, &mut steps).await {
            Ok(opened) => Ok(Opened { stages: steps.done, ..opened }),
            Err(reason) => Err(steps.failed(reason)),
        }
    }

    async fn steps(
        &self,
        variant: Variant,
        permit: &mut Option<Permit<'_>>,
        steps: &mut Steps,
    ) -> Result<Opened, Reason> {
        let Login { link, server, .. } = self.login;
        // Read the password on every attempt, so that a changed secret file takes effect (C-9).
        let password = link.password.as_ref().map(secret::read).transpose()?;
        let stream = self.dial(steps).await?;
        permit.take().into_iter().for_each(Permit::succeeded);
        let mut asked = Arc::default();
        if link.ssl.enable {
            steps.next(Stage::Tls);
            asked = self.encrypt(&stream).await?;
        }
        if let Some(path) = link.mqtt.as_ref().and_then(|mqtt| mqtt.websocket_path.as_ref()) {
            steps.next(Stage::Websocket);
            let host = self.address.to_string();
            let host =
                host.strip_suffix(if link.ssl.enable { ":443" } else { ":80" }).unwrap_or(&host);
            self.while_moving(&stream, upgrade::upgrade(&stream, host, path)).await?;
        }
        steps.next(Stage::Connack);
        let began = Instant::now();
        let connect = encode::connect(variant, self.login, password);
        let unusable =
            |error| Reason::with_detail(ReasonWord::ProtocolError, &format!("{error:?}"));
        stream.write(&[&connect.map_err(unusable)?]);
        let mut packets =
            Packets::new(variant, Login::publisher_id(link), self.login.packet_bytes_max);
        let answer = self.while_moving(&stream, connack(&stream, &mut packets)).await;
        let (remote, offers) = answer.map_err(|reason| self.explain(reason, variant, &asked))?;
        steps.finish();
        server.tls.matches_listener.store(true, Ordering::Relaxed);
        server.nodes.lock().met(offers.node);
        let time = offers.time_ms.map(|ms| server.told_time(ms, began.elapsed()));
        server.takes_initial_values.store(offers.takes_initial_values, Ordering::Relaxed);
        let (peer, round_trip) = ((self.position, stream.peer()?), began.elapsed());
        let connection =
            Connection::new(self.login, (stream, peer), packets, (&remote, &offers), round_trip);
        Ok(Opened { connection, remote, offers, round_trip, time, stages: Vec::new() })
    }

    async fn dial(&self, steps: &mut Steps) -> Result<Stream, Reason> {
        let Login { link, server, is_link_protocol, .. } = self.login;
        let targets = match self.login.peer {
            Some(peer) => vec![peer],
            None => self.within(self.limit(), socket::resolve(self.address)).await?,
        };
        let is_balanced = targets.windows(2).any(|pair| pair[0].is_ipv4() == pair[1].is_ipv4());
        server.nodes.lock().has_alternatives |= is_balanced;
        steps.next(Stage::Tcp);
        let limit = if *is_link_protocol { self.limit() } else { TCP_LIMIT + self.grace() };
        let connecting = socket::connect(&targets, link.tcp_opts.as_ref(), self.grace());
        let (tcp, round_trip) = self.within(limit, connecting).await?;
        socket::remember(self.address, &tcp);
        *server.round_trip.lock() = round_trip;
        Ok(Stream::new(tcp, server.meter.clone()))
    }

    /// Performs the TLS handshake. Returns a flag that is set if the remote requests a client
    /// certificate.
    async fn encrypt(&self, stream: &Stream) -> Result<Arc<AtomicBool>, Reason> {
        let link = self.login.link.clone();
        let name = tls::server_name(&link.ssl, &self.address.host)?;
        let failed = |error: String| Reason::with_detail(ReasonWord::TlsFailed, &error);
        let sessions = &self.login.server.tls;
        let is_named = sessions.is_distrusting.load(Ordering::Relaxed);
        // Build the TLS configuration on a blocking thread: loading system roots and decrypting
        // keys is slow, and must not block the other links.
        let prepare = move || tls::client_config(&link.ssl, is_named.then_some(&link.clientid));
        let preparing = spanmq_host::spawn_blocking(prepare).await;
        let fresh = preparing.map_err(|error| failed(error.to_string()))??;
        let prepared = if is_named { fresh } else { sessions.share(fresh) };
        let tls = ClientConnection::new(prepared.config, name);
        let handshake = stream.encrypt(tls.map_err(|error| failed(error.to_string()))?);
        let result = self.while_moving(stream, handshake).await;
        let is_distrusting = result.as_ref().is_err_and(|it| it.word == ReasonWord::TlsUntrusted);
        sessions.is_distrusting.store(is_distrusting, Ordering::Relaxed);
        // Some servers abort a handshake that offers a session, instead of ignoring the offer.
        result.inspect_err(|_| sessions.forget())?;
        Ok(prepared.asked)
    }

    /// Refines the reason for a connection that ended before CONNACK.
    fn explain(&self, reason: Reason, variant: Variant, asked: &AtomicBool) -> Reason {
        let Login { link, server, variants, is_link_protocol, .. } = self.login;
        // Blame the client certificate if the server asked for one: a TLS 1.3 server checks it
        // after the client has finished the handshake, and many close without an alert. On an MQTT
        // link the MQTT version may be the cause instead, so do this only if no certificate is
        // configured and no other version is left to try.
        let is_certificate = asked.load(Ordering::Acquire)
            && (*is_link_protocol
                || (link.ssl.certfile.is_none() && variants.last() == Some(&variant)));
        match reason.word {
            ReasonWord::ConnectionLost if is_certificate => Reason::with_detail(
                ReasonWord::TlsClientCertificate,
                "the remote requested a certificate and closed the connection before CONNACK",
            ),
            ReasonWord::ConnectionLost => {
                let has_worked = server.tls.matches_listener.load(Ordering::Relaxed);
                failure::closed_early(&reason, link.ssl.enable || has_worked)
            }
            ReasonWord::ConnectTimeout => {
                let mut detail = format!("{} {NO_CONNACK}", self.address);
                // Trying the next version instead would downgrade the link to a remote that is only slow.
                if variants.len() > 1 && variant == Variant::V5 {
                    detail += ". Some brokers without MQTT 5 do that; for those, set mqtt.version = 3.1.1";
                }
                Reason::with_detail(reason.word, &detail)
            }
            _ => reason,
        }
    }

    fn grace(&self) -> Duration {
        (*self.login.server.round_trip.lock() * 3).min(STEP_LIMIT)
    }

    fn limit(&self) -> Duration {
        let Login { link, is_link_protocol, peer, .. } = self.login;
        let has_others = *is_link_protocol && peer.is_none() && link.server.addresses().len() > 1;
        self.grace() + if has_others { ADDRESS_LIMIT } else { STEP_LIMIT }
    }

    async fn within<T>(
        &self,
        limit: Duration,
        step: impl Future<Output = Result<T, Reason>>,
    ) -> Result<T, Reason> {
        let limit = limit.min(self.login.time_left());
        timeout(limit, step).await.unwrap_or_else(|_| {
            let detail = format!("{}: no answer within {limit:.0?}", self.address);
            Err(Reason::with_detail(ReasonWord::ConnectTimeout, &detail))
        })
    }

    /// Runs one step of connecting, and extends its timeout by another period as long as bytes keep
    /// arriving, up to `TRICKLES_MAX` periods.
    async fn while_moving<T>(
        &self,
        stream: &Stream,
        step: impl Future<Output = Result<T, Reason>>,
    ) -> Result<T, Reason> {
        let (mut step, mut trickles) = (pin!(step), 0);
        loop {
            let before = stream.received();
            let result = self.within(self.limit(), &mut step).await;
            let is_late = result.as_ref().is_err_and(|it| it.word == ReasonWord::ConnectTimeout);
            trickles += 1;
            if !is_late || stream.received() == before || trickles == TRICKLES_MAX {
                return result;
            }
        }
    }
}

async fn connack(stream: &Stream, packets: &mut Packets) -> Result<(Remote, Offers), Reason> {
    loop {
        stream.read(&mut packets.bytes).await?;
        if let Some(Packet::ConnAck(remote, offers)) = packets.next()? {
            return Ok((remote, offers));
        }
    }
}
