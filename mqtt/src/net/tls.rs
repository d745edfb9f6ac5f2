//! TLS for listeners: server configuration, client certificate checks, and explanations of failed
//! handshakes.

use std::io;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError, Error, ServerConfig, SupportedProtocolVersion};
use spanmq_tls::{BadFile, ClientChain, ClientTrust, RevocationList, Revocations, Source};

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
    policy: Arc<ClientPolicy>,
    pub(crate) revocation: Option<Arc<Revocation>>,
}

/// The settings that decide which client certificates a listener accepts.
#[derive(Debug)]
struct ClientPolicy {
    clients: ClientCertificates,
    authorities: Vec<CertificateDer<'static>>,
    revocation: RevocationConfig,
}

impl ClientPolicy {
    fn load(config: &TlsConfig) -> Result<Self, TlsError> {
        let file = config.files.authorities.clone().unwrap_or_default();
        let (authorities, revocation) = match config.clients {
            ClientCertificates::Ignored => Default::default(),
            _ => (spanmq_tls::certificates(Source::File(&file))?, config.revocation.clone()),
        };
        Ok(Self { clients: config.clients, authorities, revocation })
    }

    /// Whether this policy equals `old`, apart from additional CAs.
    fn extends(&self, old: &Self) -> bool {
        self.clients == old.clients
            && self.revocation == old.revocation
            && old.authorities.iter().all(|it| self.authorities.contains(it))
    }

    fn chain(&self, shown: &[CertificateDer<'_>]) -> ClientChain {
        ClientChain::new(shown, &self.authorities, self.revocation.fetches)
    }

    fn load_lists(&self) -> Result<Option<Arc<Revocation>>, TlsError> {
        let mut lists = Revocations::default();
        if let Some(file) = &self.revocation.file {
            lists.from_file = RevocationList::read(file)?;
        }
        let is_on = self.revocation != RevocationConfig::default();
        Ok(is_on.then(|| Arc::new(Revocation::new(self.revocation.clone(), lists))))
    }
}

impl Acceptor {
    /// Loads the certificate files and builds the TLS configuration. It shares the revocation lists
    /// and resumable sessions of `previous`, if it trusts all clients that `previous` did.
    ///
    /// # Errors
    /// [`TlsError`] naming the file.
    pub(crate) fn load(config: &TlsConfig, previous: Option<&Self>) -> Result<Self, TlsError> {
        let certificate = ServerCertificate::load(config.files.clone(), config.cluster.clone())?;
        let policy = Arc::new(ClientPolicy::load(config)?);
        let previous = previous.filter(|old| policy.extends(&old.policy));
        let revocation = match previous {
            Some(previous) => previous.revocation.clone(),
            None => policy.load_lists()?,
        };
        let provider = spanmq_tls::provider();
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions(config))
            .map_err(TlsError::Settings)?;
        let builder = match config.clients {
            ClientCertificates::Ignored => builder.with_no_client_auth(),
            ClientCertificates::Welcome | ClientCertificates::Required => {
                let file = config.files.authorities.clone().unwrap_or_default();
                let required = config.clients == ClientCertificates::Required;
                let trust = ClientTrust::new(policy.authorities.clone(), required, &provider);
                let mut trust = trust.map_err(|_| TlsError::ClientCa { file })?;
                if let Some(state) = revocation.clone() {
                    let policy = policy.clone();
                    trust = trust.refusing(move |shown| {
                        let chain = policy.chain(shown);
                        state.lists.borrow().is_revoked(&chain)
                    });
                }
                builder.with_client_cert_verifier(Arc::new(trust))
            }
        };
        let mut server = builder.with_cert_resolver(certificate.clone());
        if let Some(previous) = previous {
            server.ticketer = previous.config.ticketer.clone();
            server.session_storage = previous.config.session_storage.clone();
        } else if config.clients == ClientCertificates::Ignored {
            // Session tickets let any number of clients resume, whereas the rustls cache holds 256
            // sessions. Listeners with client certificates issue none, as a ticket could outlast
            // the certificate.
            server.ticketer = rustls::crypto::ring::Ticketer::new().map_err(TlsError::Settings)?;
        } else if revocation.is_some() {
            server.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        } else {
            server.session_storage = spanmq_tls::sessions_until_expiry();
        }
        Ok(Self { config: Arc::new(server), certificate, policy, revocation })
    }

    pub(crate) fn trusts_clients_of(&self, old: &Self) -> bool {
        self.policy.extends(&old.policy)
    }

    /// Prepares the certificates that a client has shown for a revocation check.
    pub(crate) fn chain(&self, shown: &[CertificateDer<'_>]) -> ClientChain {
        self.policy.chain(shown)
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
        Acceptor::load(self, None).map(drop)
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
            "no authority in cacertfile has signed the certificate of the client; one with CA:FALSE \
             is no authority"
        }
        Error::InvalidCertificate(Bad::BadSignature) => {
            "the authority that signed the certificate of the client has the name, but not the key, of one in cacertfile, or an RSA key of less than 2048 bits"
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
