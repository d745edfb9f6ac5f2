//! Which certificates a client of the command line trusts: those of `--cacert`, else those of the
//! system. There is no way to trust everybody.

use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::crypto::ring::default_provider;
use rustls_pki_types::CertificateDer;
use spanmq_tls::{ServerTrust, Source};

use crate::Exit;
use crate::terminal::failure::Failure;

/// The certificates of a PEM file.
///
/// # Errors
/// When it cannot be read or holds none.
pub(crate) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    spanmq_tls::certificates(Source::File(path))
        .map_err(|error| Failure::new(Exit::Failed, error.to_string()))
}

fn roots(cacert: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, Failure> {
    match cacert {
        Some(path) => read_certificates(path),
        None => Ok(rustls_native_certs::load_native_certs().certs),
    }
}

/// What a TLS client of the command line is made with.
///
/// # Errors
/// When the file of `--cacert` is of no use.
pub(crate) fn client_config(cacert: Option<&Path>) -> Result<ClientConfig, Failure> {
    let failed =
        |error: &dyn std::fmt::Display| Failure::new(Exit::Failed, format!("TLS: {error}"));
    let provider = Arc::new(default_provider());
    let trust = ServerTrust::new(roots(cacert)?, &provider).map_err(|error| failed(&error))?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| failed(&error))?;
    let verified = builder.dangerous().with_custom_certificate_verifier(Arc::new(trust));
    Ok(verified.with_no_client_auth())
}
