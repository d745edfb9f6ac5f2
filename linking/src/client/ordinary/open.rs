//! Opening a connection, and finding out which MQTT the remote speaks.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use spanmq_link_protocol::config::{LinkConfig, ServerAddress};
use spanmq_link_protocol::forward::CONNECT_LIMIT;
use spanmq_link_protocol::mqtt::{Remote, Variant};
use spanmq_link_protocol::reason::{CLOSED_EARLY, Reason, ReasonWord};

use super::decode::Packets;
use super::websocket::Frames;
use super::{Connection, Packet, encode};
use crate::client::connect::{Progress, encrypt};
use crate::client::{Failed, Stage, secret, socket};

/// Short, because the system's own retries back off, and the network may return at any moment.
const TCP_LIMIT: std::time::Duration = std::time::Duration::from_secs(5);

/// As whom to connect.
pub(crate) struct Login {
    pub(super) link: Arc<LinkConfig>,
    pub(super) client_id: String,
    pub(super) keepalive_s: u16,
    /// 0 asks for a clean session.
    pub(super) session_expiry_s: u32,
    variants: Vec<Variant>,
    packet_bytes_max: usize,
}

impl Login {
    /// The link's own, persistent session.
    pub(crate) fn of(link: &Arc<LinkConfig>, packet_bytes_max: usize) -> Self {
        let options = link.mqtt.clone().unwrap_or_default();
        Self {
            link: link.clone(),
            client_id: link.clientid.clone(),
            keepalive_s: u16::try_from(options.keepalive.as_ms() / 1_000).unwrap_or(u16::MAX),
            session_expiry_s: u32::try_from(options.session_expiry.as_ms() / 1_000)
                .unwrap_or(u32::MAX),
            variants: options.variants(),
            packet_bytes_max,
        }
    }

    /// A remote that derives the client id from the login ignores the suffix, and hands over the link's
    /// own session.
    pub(crate) fn with_suffix(self, suffix: &str) -> Self {
        Self { client_id: self.client_id + suffix, ..self }
    }

    /// Ends the session that it finds.
    pub(crate) fn clean(self) -> Self {
        Self { session_expiry_s: 0, ..self }
    }

    pub(crate) fn without_bridge_bit(mut self) -> Self {
        self.variants.retain(|variant| *variant != Variant::Bridge);
        self
    }
}

/// The client id under which the remote's messages are published here.
pub(crate) fn publisher_id(link: &LinkConfig) -> Arc<str> {
    format!("$link/{}", link.name).into()
}

pub(crate) struct Opened {
    pub(crate) connection: Connection,
    pub(crate) remote: Remote,
    /// Milliseconds that each step took.
    pub(crate) stages: Vec<(Stage, u64)>,
}

/// Tries each server of the link once.
///
/// # Errors
/// The failure that got furthest.
pub(crate) async fn open(login: &Login) -> Result<Opened, Failed> {
    let mut furthest = Progress::new().failed(ReasonWord::NameNotFound.into());
    for (_, address) in login.link.server.round(None, rand::random()) {
        match negotiate(login, address).await {
            Ok(opened) => return Ok(opened),
            Err(failed) if failed.done.len() >= furthest.done.len() => furthest = failed,
            Err(_) => {}
        }
    }
    Err(furthest)
}

/// Starts with the best variant each time: the remote may have been upgraded.
async fn negotiate(login: &Login, address: &ServerAddress) -> Result<Opened, Failed> {
    let mut last = Progress::new().failed(ReasonWord::NotMqtt.into());
    let mut unanswered = Vec::new();
    for &variant in &login.variants {
        last = match attempt(login, address, variant).await {
            Err(failed) => failed,
            Ok(opened) => {
                // An old broker hangs up on what it does not know, but so does one that is starting.
                for better in unanswered {
                    if let Ok(mut better) = attempt(login, address, better).await {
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

async fn attempt(
    login: &Login,
    address: &ServerAddress,
    variant: Variant,
) -> Result<Opened, Failed> {
    let mut progress = Progress::new();
    let steps =
        tokio::time::timeout(CONNECT_LIMIT, steps(login, address, variant, &mut progress)).await;
    match steps.unwrap_or_else(|_| Err(silent(address))) {
        Ok((connection, remote)) => Ok(Opened { connection, remote, stages: progress.done }),
        Err(reason) => Err(progress.failed(reason)),
    }
}

fn silent(address: &ServerAddress) -> Reason {
    Reason::with_detail(ReasonWord::ConnectTimeout, &address.to_string())
}

async fn steps(
    login: &Login,
    address: &ServerAddress,
    variant: Variant,
    progress: &mut Progress,
) -> Result<(Connection, Remote), Reason> {
    let link = &login.link;
    let password = link.password.as_ref().map(secret::read).transpose()?;
    let targets = socket::resolve(address).await?;
    progress.next(Stage::Tcp);
    let io =
        tokio::time::timeout(TCP_LIMIT, socket::connect(&targets, link.tcp_opts.as_ref())).await;
    let io = io.map_err(|_| silent(address))??;
    let (io, asked) = match link.ssl.enable {
        true => {
            progress.next(Stage::Tls);
            encrypt(link.clone(), address, io).await?
        }
        false => (io.into(), Arc::default()),
    };
    let mut frames = None;
    if let Some(path) = link.mqtt.as_ref().and_then(|mqtt| mqtt.websocket_path.as_ref()) {
        progress.next(Stage::Websocket);
        let host = address.to_string();
        let host = host.strip_suffix(if link.ssl.enable { ":443" } else { ":80" }).unwrap_or(&host);
        frames = Some(RefCell::new(Frames::upgrade(&io, host, path).await?));
    }
    progress.next(Stage::Connack);
    let packets = RefCell::new(Packets::new(variant, publisher_id(link), login.packet_bytes_max));
    let connection = Connection { io, variant, frames, packets };
    connection.send(encode::connect(variant, login, password));
    loop {
        connection.fill().await.map_err(|reason| match reason.word {
            ReasonWord::ConnectionLost
                if asked.load(Ordering::Acquire)
                    && link.ssl.certfile.is_none()
                    && Some(&variant) == login.variants.last() =>
            {
                ReasonWord::TlsClientCertificate.into()
            }
            ReasonWord::ConnectionLost => Reason::with_detail(reason.word, CLOSED_EARLY),
            _ => reason,
        })?;
        let first = connection.packets.borrow_mut().next()?;
        if let Some(Packet::ConnAck(remote)) = first {
            progress.finish();
            return Ok((connection, remote));
        }
    }
}
