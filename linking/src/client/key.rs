//! The certificate that a link shows, with its key.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use spanmq_link_protocol::config::SslConfig;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_tls::{Identity, Source};

use super::secret;

/// A file of the link that cannot be used.
pub(super) fn unusable(error: &spanmq_tls::BadFile) -> Reason {
    Reason::of_this_node(ReasonWord::LocalTlsFiles, &error.to_string())
}

/// Our certificate, if the link has one. It notes whether the remote has asked for any: a server
/// that then closes without a word did not like the answer.
#[derive(Debug)]
pub(super) struct OwnCertificate {
    key: Option<Arc<CertifiedKey>>,
    asked: Arc<AtomicBool>,
}

impl OwnCertificate {
    /// # Errors
    /// The file that cannot be used, and why.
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

    /// Becomes true when the remote asks for a certificate.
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
