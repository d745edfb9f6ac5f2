//! Loads the certificate chain and private key that one side of a TLS connection presents.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{Error, InconsistentKeys};
use rustls_pki_types::CertificateDer;

use crate::certificate::Certificate;
use crate::chain;
use crate::key::private_key;
use crate::pem::certificates;
use crate::source::{BadFile, Problem, Source};

/// The sources of a certificate, its private key and its issuers.
#[derive(Debug, Clone, Copy)]
pub struct Identity<'a> {
    /// The certificate, optionally with the certificates of its issuers, in any order.
    pub certificate: Source<'a>,
    /// The certificate's private key.
    pub key: Source<'a>,
    /// The password of the key, if it is encrypted.
    pub password: Option<&'a str>,
    /// Trusted CA certificates, from which issuers missing in `certificate` are taken. Ignored if
    /// the source is unusable.
    pub authorities: Option<Source<'a>>,
}

impl Identity<'_> {
    /// Reads the certificate and key, checks that they match, and completes the chain.
    ///
    /// # Errors
    /// Names the unusable file, the problem, and how to fix it.
    pub fn load(&self, provider: &CryptoProvider) -> Result<CertifiedKey, BadFile> {
        let given = certificates(self.certificate)?;
        let key = private_key(self.key, self.password)?;
        let key = provider.key_provider.load_private_key(key).map_err(|error| {
            let why = match error {
                Error::General(why) => why,
                other => other.to_string(),
            };
            self.key.bad(Problem::UnusableKey(why))
        })?;
        let own =
            own(&given, &key).map_err(|error| match given.first().and_then(Certificate::read) {
                Some(_) => {
                    self.key.bad(Problem::OtherKey { certificate: self.certificate.to_string() })
                }
                None => self.certificate.bad(Problem::UnusableCertificate(error)),
            })?;
        let authorities = self.authorities.and_then(|source| certificates(source).ok());
        let chain = chain::complete(own, given, &authorities.unwrap_or_default());
        Ok(CertifiedKey::new(chain, key))
    }
}

/// The index of the certificate in `given` that matches `key`.
fn own(given: &[CertificateDer<'static>], key: &Arc<dyn SigningKey>) -> Result<usize, Error> {
    let is_of_the_key = |der: &CertificateDer<'_>| {
        let (certificate, public) = (Certificate::read(der), key.public_key());
        certificate.zip(public).is_some_and(|(own, public)| own.public_key() == &*public)
    };
    if let Some(own) = given.iter().position(is_of_the_key) {
        return Ok(own);
    }
    // Fall back to rustls, which may parse a certificate that our parser cannot.
    match CertifiedKey::new(given.to_vec(), Arc::clone(key)).keys_match() {
        Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => Ok(0),
        Err(error) => Err(error),
    }
}
