//! A link's TLS client configuration (docs/linking.md). Its files are read for each new connection,
//! so that renewed certificates apply from the next one.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls_pki_types::ServerName as DnsName;
use spanmq_link_protocol::config::{ServerName, SslConfig, TlsVersion, Verify};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_tls::{ServerTrust, Source};

use super::key::{OwnCertificate, unusable};

/// Checks that the TLS files are usable, before a link is stored (C-10).
///
/// # Errors
/// As [`client_config`].
pub(crate) fn check(ssl: &SslConfig) -> Result<(), Reason> {
    if ssl.enable { client_config(ssl).map(|_| ()) } else { Ok(()) }
}

/// The TLS configuration for one connection, and a flag that shows after the handshake whether the
/// remote requested a client certificate.
pub(super) struct Prepared {
    pub(super) config: Arc<ClientConfig>,
    /// Set when the remote requests a client certificate.
    pub(super) asked: Arc<AtomicBool>,
}

/// Builds the configuration of one connection. Reads files and may take a while.
///
/// # Errors
/// [`ReasonWord::LocalTlsFiles`] with the file that cannot be read.
pub(super) fn client_config(ssl: &SslConfig) -> Result<Prepared, Reason> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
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
    let trust = trust(ssl, &provider)?;
    let own = OwnCertificate::read(ssl, &provider)?;
    let asked = own.asked();
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .map_err(failed)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(trust));
    let mut config = builder.with_client_cert_resolver(Arc::new(own));
    config.alpn_protocols = ssl.alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
    config.enable_sni = ssl.server_name_indication != ServerName::Disable;
    Ok(Prepared { config: Arc::new(config), asked })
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

/// Builds the server certificate verifier. With `server_name_indication = disable` it checks the
/// certificate chain but not the name.
fn trust(ssl: &SslConfig, provider: &Arc<CryptoProvider>) -> Result<ServerTrust, Reason> {
    if ssl.verify == Verify::None {
        return Ok(ServerTrust::anybody(provider));
    }
    let authorities = match &ssl.cacertfile {
        Some(setting) => {
            spanmq_tls::certificates(Source::of(setting)).map_err(|error| unusable(&error))?
        }
        None => rustls_native_certs::load_native_certs().certs,
    };
    let trust = ServerTrust::new(authorities, provider)
        .map_err(|error| Reason::with_detail(ReasonWord::TlsUntrusted, &error.to_string()))?;
    let depth = usize::try_from(ssl.depth).unwrap_or(usize::MAX);
    Ok(trust.depth(depth).any_name(ssl.server_name_indication == ServerName::Disable))
}
