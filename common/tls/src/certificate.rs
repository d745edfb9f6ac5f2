//! What a certificate says of itself, as far as it decides whether it can be used.

use rustls::{CertificateError, Error};
use rustls_pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer as _, ParsedExtension, X509Certificate, X509Version};

/// What makes a certificate useless for others although nothing in it is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// `openssl x509 -req` makes these when it is given no extensions.
    #[error(
        "its certificate is of X.509 version 1, which cannot be verified; make it again with extensions: `openssl x509 -req … -extfile FILE`, where FILE says `subjectAltName=DNS:name.of.host`"
    )]
    Version1,
    /// The common name alone counts no more.
    #[error(
        "its certificate has no subjectAltName, so it is good for no host; make it again with `-addext subjectAltName=DNS:name.of.host`"
    )]
    NoNames,
}

/// The text of an error of the library, with the flaw of a certificate in words.
#[must_use]
pub fn explain(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::Other(flaw)) => flaw.to_string(),
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "no authority that is trusted here has signed the certificate".to_owned()
        }
        other => other.to_string(),
    }
}

/// The flaw of a certificate, if it has one. Clients need no name of a host.
#[must_use]
pub fn flaw(certificate: &CertificateDer<'_>, of_a_server: bool) -> Option<Flaw> {
    let parsed = Certificate::read(certificate)?;
    if parsed.is_of_version_1() {
        Some(Flaw::Version1)
    } else if of_a_server && !matches!(parsed.0.subject_alternative_name(), Ok(Some(_))) {
        Some(Flaw::NoNames)
    } else {
        None
    }
}

/// A certificate that could be read.
#[derive(Debug)]
pub struct Certificate<'a>(X509Certificate<'a>);

impl<'a> Certificate<'a> {
    /// `None` when it is none.
    #[must_use]
    pub fn read(der: &'a CertificateDer<'_>) -> Option<Self> {
        X509Certificate::from_der(der).ok().map(|(_, parsed)| Self(parsed))
    }

    /// Bytes of the certificate at the beginning of `der`; 0 when there is none.
    pub(crate) fn length(der: &CertificateDer<'_>) -> usize {
        X509Certificate::from_der(der).map_or(0, |(rest, _)| der.len() - rest.len())
    }

    /// Whether it counts at this time.
    #[must_use]
    pub fn is_valid_at(&self, now: UnixTime) -> bool {
        let validity = self.0.validity();
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        validity.not_before.timestamp() <= now && now <= validity.not_after.timestamp()
    }

    pub(crate) fn not_after(&self) -> i64 {
        self.0.validity().not_after.timestamp()
    }

    pub(crate) fn is_its_own_issuer(&self) -> bool {
        self.0.subject().as_raw() == self.0.issuer().as_raw()
    }

    pub(crate) fn is_of_version_1(&self) -> bool {
        self.0.version() == X509Version::V1
    }

    /// `SubjectPublicKeyInfo`.
    pub(crate) fn public_key(&self) -> &[u8] {
        self.0.public_key().raw
    }

    /// The key in it alone.
    pub(crate) fn public_key_bits(&self) -> &[u8] {
        &self.0.public_key().subject_public_key.data
    }

    /// By names and, where both tell one, by the identifier of the key.
    pub(crate) fn is_issued_by(&self, other: &Self) -> bool {
        let ids_fit = match (self.issuer_key_id(), other.key_id()) {
            (Some(wanted), Some(id)) => wanted == id,
            _ => true,
        };
        self.0.issuer().as_raw() == other.0.subject().as_raw() && ids_fit
    }

    fn key_id(&self) -> Option<&[u8]> {
        self.0.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
            _ => None,
        })
    }

    fn issuer_key_id(&self) -> Option<&[u8]> {
        self.0.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(id) => {
                id.key_identifier.as_ref().map(|id| id.0)
            }
            _ => None,
        })
    }
}
