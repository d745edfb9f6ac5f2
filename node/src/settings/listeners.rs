//! Builds the settings of the MQTT listeners from a node's configuration.

use anyhow::Context;
use spanmq_config::{
    CertSubjectFormat, Config, Listener, ListenerKind, PeerCertAsUsername, ServerTls, TlsVerify,
    TlsVersion as ConfigTlsVersion, WebsocketOptions,
};
use spanmq_mqtt::CertificateFiles;
use spanmq_mqtt::config::{
    ClientCertificates, ListenerConfig, RevocationConfig, SubjectFormat, TlsConfig, TlsVersion,
    Transport, UsernameSource, WsConfig,
};
use spanmq_mqtt::rate::{Rate, RateLimit, Rates};
use spanmq_state::SecretText;

use super::secret::read_secret;
use crate::watch::memory_limit;

/// One socket may hold one part in this many of the node's memory unsent, but at least these bytes.
const SOCKETS_SHARE: u64 = 8_192;
const UNSENT_BYTES_MIN: u32 = 16 << 10;

pub(crate) fn listener(config: &Config, listener: &Listener<'_>) -> anyhow::Result<ListenerConfig> {
    let name = format!("{}:{}", listener.kind.as_str(), listener.name);
    let tls = || {
        let tls = listener.tls.with_context(|| format!("listener {name}: no ssl_options"))?;
        server_tls(tls).with_context(|| format!("listener {name}"))
    };
    let ws = || listener.websocket.map_or_else(WsConfig::default, |it| websocket(it, config.dev));
    let transport = match listener.kind {
        ListenerKind::Tcp => Transport::Tcp,
        ListenerKind::Ssl => Transport::Tls(tls()?),
        ListenerKind::Ws => Transport::Ws(ws()),
        ListenerKind::Wss => Transport::Wss(tls()?, ws()),
    };
    let mqtt = &config.mqtt;
    let mut settings = ListenerConfig::new(&name, listener.bind.0, transport);
    settings.packet_bytes_max = u32::try_from(mqtt.max_packet_size.0).unwrap_or(u32::MAX);
    settings.connect_timeout = mqtt.idle_timeout;
    settings.keep_alive_max_s = mqtt.server_keepalive_s.enabled().unwrap_or(0);
    settings.idle_timeout = config.limits.idle_connection;
    settings.connections_max = listener.max_connections.finite().unwrap_or(0) as usize;
    settings.backlog = listener.tcp_options.backlog;
    settings.nodelay = listener.tcp_options.nodelay;
    settings.send_buffer_bytes = listener.tcp_options.sndbuf.map(|size| size.0 as usize);
    let unsent_bytes = u32::try_from(memory_limit(config) / SOCKETS_SHARE).unwrap_or(u32::MAX);
    settings.unsent_bytes_max = unsent_bytes.clamp(UNSENT_BYTES_MIN, settings.unsent_bytes_max);
    settings.proxy_timeout = listener.proxy_protocol;
    settings.rates = Rates {
        connections: rate_limit([listener.max_conn_rate, listener.max_conn_burst]),
        messages: rate_limit([listener.messages_rate, listener.messages_burst]),
        bytes: rate_limit([listener.bytes_rate, listener.bytes_burst]),
        limit_links: listener.limit_links,
    };
    settings.mountpoint = listener.mountpoint.into();
    settings.subject_format = match mqtt.cert_subject_format {
        CertSubjectFormat::Spanmq => SubjectFormat::Spanmq,
        CertSubjectFormat::Mosquitto => SubjectFormat::Mosquitto,
        CertSubjectFormat::Emqx => SubjectFormat::Emqx,
    };
    let verifies_clients = listener.tls.is_some_and(|tls| tls.verify == TlsVerify::VerifyPeer);
    settings.username_from = match mqtt.peer_cert_as_username {
        PeerCertAsUsername::Cn if verifies_clients => UsernameSource::CertificateCn,
        PeerCertAsUsername::Dn if verifies_clients => UsernameSource::CertificateDn,
        _ => UsernameSource::Connect,
    };
    Ok(settings)
}

fn rate_limit(rate_and_burst: [spanmq_config::Rate; 2]) -> RateLimit {
    let [rate, burst] = rate_and_burst.map(|it| it.0.map(|(count, period)| Rate { count, period }));
    RateLimit { rate, burst }
}

fn server_tls(tls: &ServerTls) -> anyhow::Result<TlsConfig> {
    let clients = match tls.verify {
        TlsVerify::VerifyNone => ClientCertificates::Ignored,
        TlsVerify::VerifyPeer if tls.fail_if_no_peer_cert => ClientCertificates::Required,
        TlsVerify::VerifyPeer => ClientCertificates::Welcome,
    };
    let version = |version: &ConfigTlsVersion| match version {
        ConfigTlsVersion::V1_2 => TlsVersion::V1_2,
        ConfigTlsVersion::V1_3 => TlsVersion::V1_3,
    };
    Ok(TlsConfig {
        files: certificate_files(tls)?,
        cluster: crate::self_signed::SERVED.clone(),
        clients,
        versions: tls.versions.iter().map(version).collect(),
        handshake_timeout: tls.handshake_timeout,
        revocation: RevocationConfig { file: tls.crlfile.clone(), fetches: tls.enable_crl_check },
    })
}

/// Returns the certificate, key and CA files of a TLS listener.
///
/// # Errors
/// The password file cannot be read.
pub(crate) fn certificate_files(tls: &ServerTls) -> anyhow::Result<CertificateFiles> {
    let password = tls.password.as_ref().map(read_secret).transpose();
    Ok(CertificateFiles {
        certificate: tls.certfile.clone(),
        key: tls.keyfile.clone(),
        password: password.context("ssl_options.password")?.map(SecretText::new),
        authorities: tls.cacertfile.clone(),
    })
}

fn websocket(options: &WebsocketOptions, is_dev: bool) -> WsConfig {
    WsConfig {
        path: options.mqtt_path.clone(),
        allowed_origins: options.allowed_origins.clone(),
        only_local_origins: is_dev,
        needs_subprotocol: options.fail_if_no_subprotocol,
        frame_bytes_max: options.max_frame_size.finite().map(|bytes| bytes.0),
    }
}
