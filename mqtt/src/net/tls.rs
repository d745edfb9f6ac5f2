//! TLS for listeners: server configuration, client certificate checks, and explanations of failed
//! handshakes.

use std::io;
use std::sync::Arc;

use rustls::{AlertDescription, CertificateError, Error, ServerConfig, SupportedProtocolVersion};
use spanmq_tls::{BadFile, ClientTrust, RevocationList, Revocations, Source};

use super::certificate::ServerCertificate;
use super::revocation::Revocation;
use crate::config::{ClientCertificates, RevocationConfig, TlsConfig, TlsVersion};

/// Why a listener's certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A certificate, key or revocation list file cannot be used.
    #[error(transparent)]
    File(#[from] BadFile),
    /// The authorities for client certificates cannot be used.
    #[error("{file} holds no usable certificate authority")]
    ClientCa {
        /// The path of the CA file; empty if none is configured.
        file: std::path::PathBuf,
    },
    /// rustls rejected the combination of settings.
    #[error("these TLS settings cannot be used")]
    Settings(#[source] Error),
}

/// The TLS configuration, certificate and revocation state of one listener.
#[derive(Debug, Clone)]
pub(crate) struct Acceptor {
    config: Arc<ServerConfig>,
    certificate: Arc<ServerCertificate>,
    pub(crate) revocation: Option<Arc<Revocation>>,
}

impl Acceptor {
    /// Loads the certificate files and builds the TLS configuration.
    ///
    /// # Errors
    /// [`TlsError`] naming the file.
    pub(crate) fn load(config: &TlsConfig) -> Result<Self, TlsError> {
        let certificate = ServerCertificate::load(config.files.clone())?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions(config))
            .map_err(TlsError::Settings)?;
        let mut revocation = None;
        let builder = match config.clients {
            ClientCertificates::Ignored => builder.with_no_client_auth(),
            ClientCertificates::Welcome | ClientCertificates::Required => {
                let file = config.files.authorities.clone().unwrap_or_default();
                let authorities = spanmq_tls::certificates(Source::File(&file))?;
                let required = config.clients == ClientCertificates::Required;
                let trust = ClientTrust::new(authorities.clone(), required, &provider);
                let mut trust = trust.map_err(|_| TlsError::ClientCa { file })?;
                if config.revocation != RevocationConfig::default() {
                    let mut lists = Revocations::default();
                    if let Some(file) = &config.revocation.file {
                        lists.from_file = RevocationList::read(file)?;
                    }
                    let state =
                        Arc::new(Revocation::new(config.revocation.clone(), lists, authorities));
                    revocation = Some(state.clone());
                    trust = trust.refusing(move |shown| state.is_revoked(shown));
                }
                builder.with_client_cert_verifier(Arc::new(trust))
            }
        };
        let mut server = builder.with_cert_resolver(certificate.clone());
        // Session tickets let any number of clients resume, whereas the rustls cache holds 256
        // sessions. Listeners with client certificates issue none, as resumption skips the validity
        // check.
        if config.clients == ClientCertificates::Ignored {
            server.ticketer = rustls::crypto::ring::Ticketer::new().map_err(TlsError::Settings)?;
        }
        if revocation.is_some() {
            server.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        }
        Ok(Self { config: Arc::new(server), certificate, revocation })
    }

    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        self.config.clone()
    }

    pub(crate) fn certificate(&self) -> &Arc<ServerCertificate> {
        &self.certificate
    }
}

impl TlsConfig {
    /// Whether a listener could be opened with these files.
    ///
    /// # Errors
    /// [`TlsError`] naming the file.
    pub fn check(&self) -> Result<(), TlsError> {
        Acceptor::load(self).map(drop)
    }
}

fn versions(config: &TlsConfig) -> Vec<&'static SupportedProtocolVersion> {
    let version = |version: &TlsVersion| match version {
        TlsVersion::V1_2 => &rustls::version::TLS12,
        TlsVersion::V1_3 => &rustls::version::TLS13,
    };
    config.versions.iter().map(version).collect()
}

/// Whether a handshake failed because the client's certificate is revoked.
pub(crate) fn is_revoked(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
    matches!(error, Some(Error::InvalidCertificate(CertificateError::Revoked)))
}

/// Explains a failed TLS handshake for the log.
pub(crate) fn why(error: &io::Error) -> Option<String> {
    use CertificateError as Bad;
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    let text = match error {
        Error::InvalidMessage(_) => {
            "the client does not speak TLS; clients without it need another listener"
        }
        Error::NoCertificatesPresented => {
            "the client shows no certificate, and this listener wants one (fail_if_no_peer_cert)"
        }
        Error::InvalidCertificate(Bad::Other(flaw)) => {
            return Some(format!("the client is refused: {flaw}"));
        }
        Error::InvalidCertificate(Bad::Expired | Bad::ExpiredContext { .. }) => {
            "the certificate of the client has expired"
        }
        Error::InvalidCertificate(Bad::NotValidYet | Bad::NotValidYetContext { .. }) => {
            "the certificate of the client is not valid yet; compare the clocks"
        }
        Error::InvalidCertificate(Bad::Revoked) => "the certificate of the client is revoked",
        Error::InvalidCertificate(Bad::UnknownIssuer) => {
            "no authority in cacertfile has signed the certificate of the client"
        }
        Error::InvalidCertificate(Bad::BadSignature) => {
            "the authority that signed the certificate of the client has the name, but not the key, of one in cacertfile"
        }
        Error::AlertReceived(
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateExpired
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::DecryptError,
        ) => return Some(format!("the client refuses the certificate of this listener ({error})")),
        _ => return Some(error.to_string()),
    };
    Some(text.to_owned())
}
