//! A link's TLS client configuration (docs/linking.md). Its files are read for each new connection,
//! so that renewed certificates apply from the next one. While they are unchanged, connections share
//! one configuration, and with it the sessions that they can resume.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls_pki_types::{CertificateDer, ServerName as DnsName};
use spanmq_link_protocol::config::{ServerName, SslConfig, TlsVersion, Verify};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_tls::{ServerTrust, Source, pin_requests};

use super::key::{OwnCertificate, unusable};

/// A resumed session does not check certificates, so a full handshake is due after this long.
const RESUMED_FOR: Duration = Duration::from_secs(6 * 3_600);

/// Checks that the TLS files are usable, before a link is stored (C-10).
///
/// # Errors
/// As [`client_config`].
pub(crate) fn check(ssl: &SslConfig) -> Result<(), Reason> {
    if ssl.enable { client_config(ssl, None).map(|_| ()) } else { Ok(()) }
}

/// A TLS configuration, and a flag that shows after a handshake whether the remote has requested a
/// client certificate.
#[derive(Debug, Clone)]
pub(super) struct Prepared {
    pub(super) config: Arc<ClientConfig>,
    /// Set when the remote requests a client certificate.
    pub(super) asked: Arc<AtomicBool>,
    /// A hash of the trusted certificates and the client certificate.
    certificates: u64,
    built_at: Instant,
}

/// The configuration that a link's connections share. rustls resumes a session only under the
/// configuration that created it.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    shared: Mutex<Option<Prepared>>,
    /// Whether the last handshake has failed because the remote's certificate is not trusted.
    pub(super) is_distrusting: AtomicBool,
    /// Whether a CONNACK has shown that the link's `ssl.enable` matches the listener.
    pub(super) matches_listener: AtomicBool,
}

impl Sessions {
    /// Returns the shared configuration, which `fresh` replaces if that is outdated.
    pub(super) fn share(&self, fresh: Prepared) -> Prepared {
        let mut shared = self.shared.lock();
        shared.take_if(|it| {
            it.certificates != fresh.certificates || it.built_at.elapsed() >= RESUMED_FOR
        });
        shared.get_or_insert(fresh).clone()
    }

    /// Makes the next handshake a full one.
    pub(super) fn forget(&self) {
        *self.shared.lock() = None;
    }
}

/// Builds the configuration of one connection. Reads files and may take a while. See
/// [`pin_requests`] for `login`.
///
/// # Errors
/// [`ReasonWord::LocalTlsFiles`] with the file that cannot be read.
pub(super) fn client_config(ssl: &SslConfig, login: Option<&str>) -> Result<Prepared, Reason> {
    let provider = spanmq_tls::provider();
    let versions: Vec<&'static rustls::SupportedProtocolVersion> = ssl
        .versions
        .iter()
        .map(|version| match version {
            TlsVersion::V1_2 => &rustls::version::TLS12,
            TlsVersion::V1_3 => &rustls::version::TLS13,
        })
        .collect();
    let failed =
        |error: rustls::Error| Reason::with_detail(ReasonWord::TlsFailed, &error.to_string());
    let mut certificates = DefaultHasher::new();
    let authorities = authorities(ssl)?;
    authorities.iter().for_each(|it| it[..].hash(&mut certificates));
    let pins = pin_requests(&authorities, login);
    let trust = trust(ssl, authorities, &provider)?;
    let own = OwnCertificate::read(ssl, &provider)?;
    own.chain().iter().for_each(|it| it[..].hash(&mut certificates));
    let asked = own.asked();
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .map_err(failed)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(trust));
    let mut config = builder.with_client_cert_resolver(Arc::new(own));
    config.alpn_protocols =
        ssl.alpn.iter().map(|name| name.as_bytes().to_vec()).chain(pins).collect();
    config.enable_sni = ssl.server_name_indication != ServerName::Disable;
    let (certificates, built_at) = (certificates.finish(), Instant::now());
    Ok(Prepared { config: Arc::new(config), asked, certificates, built_at })
}

/// The server name to send in SNI and to verify in the certificate.
///
/// # Errors
/// The name is neither a valid DNS name nor an IP address.
pub(super) fn server_name(ssl: &SslConfig, host: &str) -> Result<DnsName<'static>, Reason> {
    let name = match &ssl.server_name_indication {
        ServerName::Name(name) => name.clone(),
        ServerName::FromServer | ServerName::Disable => host.to_owned(),
    };
    DnsName::try_from(name)
        .map_err(|error| Reason::with_detail(ReasonWord::TlsNameMismatch, &error.to_string()))
}

/// The certificates that the link trusts.
fn authorities(ssl: &SslConfig) -> Result<Vec<CertificateDer<'static>>, Reason> {
    match &ssl.cacertfile {
        _ if ssl.verify == Verify::None => Ok(Vec::new()),
        Some(setting) => {
            spanmq_tls::certificates(Source::of(setting)).map_err(|error| unusable(&error))
        }
        None => Ok(rustls_native_certs::load_native_certs().certs),
    }
}

/// Builds the server certificate verifier. With `server_name_indication = disable` it checks the
/// certificate chain but not the name.
fn trust(
    ssl: &SslConfig,
    authorities: Vec<CertificateDer<'static>>,
    provider: &Arc<CryptoProvider>,
) -> Result<ServerTrust, Reason> {
    if ssl.verify == Verify::None {
        return Ok(ServerTrust::anybody(provider));
    }
    let trust = ServerTrust::new(authorities, provider)
        .map_err(|error| Reason::with_detail(ReasonWord::TlsUntrusted, &error.to_string()))?;
    let depth = usize::try_from(ssl.depth).unwrap_or(usize::MAX);
    Ok(trust.depth(depth).any_name(ssl.server_name_indication == ServerName::Disable))
}
