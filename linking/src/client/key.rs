//! A link's TLS client certificate and private key.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;
use spanmq_link_protocol::config::SslConfig;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_tls::{Identity, Source};

use super::secret;

/// The reason for an unusable certificate or key file.
pub(super) fn unusable(error: &spanmq_tls::BadFile) -> Reason {
    Reason::of_this_node(ReasonWord::LocalTlsFiles, &error.to_string())
}

/// Supplies the link's client certificate, if it has one, and records whether the server requested
/// one. If the server then closes without an alert, it has probably rejected the certificate.
#[derive(Debug)]
pub(super) struct OwnCertificate {
    key: Option<Arc<CertifiedKey>>,
    asked: Arc<AtomicBool>,
}

impl OwnCertificate {
    /// # Errors
    /// A certificate or key file is unusable. The reason names the file and the problem.
    pub(super) fn read(ssl: &SslConfig, provider: &CryptoProvider) -> Result<Self, Reason> {
        let key = match (&ssl.certfile, &ssl.keyfile) {
            (Some(certificate), Some(key)) => {
                let password = ssl.password.as_ref().map(secret::read).transpose()?;
                let identity = Identity {
                    certificate: Source::of(certificate),
                    key: Source::of(key.reveal()),
                    password: password.as_deref(),
                    authorities: ssl.cacertfile.as_deref().map(Source::of),
                };
                Some(Arc::new(identity.load(provider).map_err(|error| unusable(&error))?))
            }
            _ => None,
        };
        Ok(Self { key, asked: Arc::default() })
    }

    /// The certificate and its intermediates; empty if the link has none.
    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        self.key.as_ref().map_or(&[], |key| &key.cert)
    }

    /// Returns a flag that is set when the remote requests a client certificate.
    pub(super) fn asked(&self) -> Arc<AtomicBool> {
        self.asked.clone()
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.asked.store(true, Ordering::Release);
        self.key.clone()
    }

    fn has_certs(&self) -> bool {
        self.key.is_some()
    }
}
