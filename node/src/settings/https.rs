//! Builds the API's HTTPS listener settings from the configured certificate files.

use std::sync::Arc;

use anyhow::Context;
use rustls::{ServerConfig, SupportedProtocolVersion};
use spanmq_api::HttpsConfig;
use spanmq_config::{Config, TlsVersion};
use spanmq_mqtt::ServerCertificate;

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
        "the API asks for no client certificates; `crlfile` belongs to an MQTT listener"
    );
    let files = certificate_files(&https.ssl_options).context("dashboard.listeners.https")?;
    ServerCertificate::load(files).map(Some).context("dashboard.listeners.https")
}

/// Builds the HTTPS listener's settings. Returns `None` if there is no certificate or bind address.
///
/// # Errors
/// The configured TLS versions cannot be used.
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
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)?
        .with_no_client_auth()
        .with_cert_resolver(certificate);
    let handshake_timeout = options.handshake_timeout;
    Ok(Some(HttpsConfig { bind: bind.0, tls: Arc::new(tls), handshake_timeout }))
}

fn version(version: &TlsVersion) -> &'static SupportedProtocolVersion {
    match version {
        TlsVersion::V1_2 => &rustls::version::TLS12,
        TlsVersion::V1_3 => &rustls::version::TLS13,
    }
}
