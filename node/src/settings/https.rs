//! Builds the API's HTTPS listener settings from the configured certificate files.

use std::sync::Arc;

use anyhow::Context;
use rustls::crypto::CryptoProvider;
use rustls::{ServerConfig, SupportedProtocolVersion};
use spanmq_api::HttpsConfig;
use spanmq_config::{Config, ServerTls, TlsVerify, TlsVersion};
use spanmq_mqtt::ServerCertificate;
use spanmq_tls::{ClientTrust, Source};

use super::listeners::certificate_files;

/// Loads the certificate of `dashboard.listeners.https`, if that listener is enabled.
///
/// # Errors
/// A file is missing or cannot be used.
pub(crate) fn certificate(config: &Config) -> anyhow::Result<Option<Arc<ServerCertificate>>> {
    let Some(https) = config.dashboard.listeners.https.as_ref().filter(|https| https.enable) else {
        return Ok(None);
    };
    anyhow::ensure!(
        https.ssl_options.crlfile.is_none(),
        "the API checks no revocation lists; `crlfile` belongs to an MQTT listener"
    );
    let files = certificate_files(&https.ssl_options).context("dashboard.listeners.https")?;
    ServerCertificate::load(files, Arc::default()).map(Some).context("dashboard.listeners.https")
}

/// Builds the HTTPS listener's settings. Returns `None` if there is no certificate or bind address.
///
/// # Errors
/// The configured TLS versions or CA certificates cannot be used.
pub(crate) fn config(
    config: &Config,
    certificate: Option<Arc<ServerCertificate>>,
) -> anyhow::Result<Option<HttpsConfig>> {
    let https = config.dashboard.listeners.https.as_ref();
    let bind = https.and_then(|https| https.bind);
    let Some(((https, bind), certificate)) = https.zip(bind).zip(certificate) else {
        return Ok(None);
    };
    let options = &https.ssl_options;
    let versions: Vec<_> = options.versions.iter().map(version).collect();
    let provider = spanmq_tls::provider();
    let builder =
        ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(&versions)?;
    let builder = match options.verify {
        TlsVerify::VerifyNone => builder.with_no_client_auth(),
        TlsVerify::VerifyPeer => {
            let trust = client_trust(options, &provider)
                .context("dashboard.listeners.https.ssl_options.cacertfile")?;
            builder.with_client_cert_verifier(Arc::new(trust))
        }
    };
    let mut tls = builder.with_cert_resolver(certificate);
    tls.session_storage = spanmq_tls::sessions_until_expiry();
    let handshake_timeout = options.handshake_timeout;
    Ok(Some(HttpsConfig { bind: bind.0, tls: Arc::new(tls), handshake_timeout }))
}

fn client_trust(
    options: &ServerTls,
    provider: &Arc<CryptoProvider>,
) -> anyhow::Result<ClientTrust> {
    let file = options.cacertfile.as_deref().context("it is not set")?;
    let authorities = spanmq_tls::certificates(Source::File(file))?;
    Ok(ClientTrust::new(authorities, options.fail_if_no_peer_cert, provider)?)
}

fn version(version: &TlsVersion) -> &'static SupportedProtocolVersion {
    match version {
        TlsVersion::V1_2 => &rustls::version::TLS12,
        TlsVersion::V1_3 => &rustls::version::TLS13,
    }
}
