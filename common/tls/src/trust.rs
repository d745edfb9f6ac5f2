//! Certificate verification. A certificate is trusted if it chains to a trusted CA, or is itself in
//! the trusted list, which is how other brokers and clients treat self-signed ones.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::public_key_to_spki;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};

use crate::certificate::{Certificate, Flaw, flaw};
use crate::pin::request_for;

/// The trusted certificates, and the chain verifiers for them. rustls takes every root for a CA, so a
/// trusted device could otherwise sign a certificate with any name.
#[derive(Debug)]
struct Trusted<V: ?Sized> {
    certificates: Vec<CertificateDer<'static>>,
    of_all: Arc<V>,
    of_cas: Option<Arc<V>>,
}

impl<V: ?Sized> Trusted<V> {
    fn new(
        certificates: Vec<CertificateDer<'static>>,
        build: impl Fn(Arc<RootCertStore>) -> Result<Arc<V>, VerifierBuilderError>,
    ) -> Result<Self, VerifierBuilderError> {
        let of_all = build(roots(&certificates))?;
        let of_cas = match Vec::from_iter(cas(&certificates)) {
            cas if cas.len() == certificates.len() => Some(Arc::clone(&of_all)),
            cas => build(roots(cas)).ok(),
        };
        Ok(Self { certificates, of_all, of_cas })
    }

    fn verifier_for(&self, shown: &CertificateDer<'_>) -> Result<&V, Error> {
        match self.certificates.contains(shown) {
            true => Ok(&self.of_all),
            false => self.of_cas.as_deref().ok_or(CertificateError::UnknownIssuer.into()),
        }
    }
}

/// Verifies a server's certificate, on the client side.
#[derive(Debug)]
pub struct ServerTrust {
    /// `None` accepts any certificate.
    trusted: Option<Trusted<WebPkiServerVerifier>>,
    depth: usize,
    any_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerTrust {
    /// Trusts certificates that chain to one of `authorities`, or are themselves one of them.
    ///
    /// # Errors
    /// `authorities` contains no usable CA certificate.
    pub fn new(
        authorities: Vec<CertificateDer<'static>>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, VerifierBuilderError> {
        let trusted = Trusted::new(authorities, |roots| {
            WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(provider)).build()
        })?;
        Ok(Self { trusted: Some(trusted), ..Self::anybody(provider) })
    }

    /// Accepts any certificate; the server must still prove that it has the private key.
    #[must_use]
    pub fn anybody(provider: &CryptoProvider) -> Self {
        let algorithms = provider.signature_verification_algorithms;
        Self { trusted: None, depth: usize::MAX, any_name: false, algorithms }
    }

    /// Limits the number of intermediate certificates between the server's and the root.
    #[must_use]
    pub fn depth(self, depth: usize) -> Self {
        Self { depth, ..self }
    }

    /// If `any_name` is true, skips the check of the server's host name against its certificate.
    #[must_use]
    pub fn any_name(self, any_name: bool) -> Self {
        Self { any_name, ..self }
    }
}

impl ServerCertVerifier for ServerTrust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else { return Ok(ServerCertVerified::assertion()) };
        // A cluster's own certificate is pinned, and valid under any name.
        if request_for(end_entity).is_some() {
            return match trusted.certificates.contains(end_entity) {
                true => Ok(ServerCertVerified::assertion()),
                false => Err(CertificateError::UnknownIssuer.into()),
            };
        }
        let intermediates = intermediates.get(..self.depth).unwrap_or(intermediates);
        let chain = trusted.verifier_for(end_entity)?;
        let verified = chain.verify_server_cert(end_entity, intermediates, name, ocsp, now);
        let verified = match verified {
            Err(error) if is_itself_trusted(&trusted.certificates, end_entity, now, &error) => {
                let named = || verify_server_name(&ParsedCertificate::try_from(end_entity)?, name);
                if self.any_name { Ok(()) } else { named() }
            }
            other => other.map(|_| ()),
        };
        match verified {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if self.any_name => Ok(ServerCertVerified::assertion()),
            Err(error) => Err(explained(error, end_entity, true)),
            Ok(()) => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// The most that a handshake spends on the subjects of the trusted certificates. Clients limit a handshake
/// message to 16 kB or more, and the protocol limits this list to 64 kB.
const HINT_BYTES_MAX: usize = 15_000;

type IsRevoked = dyn Fn(&[CertificateDer<'_>]) -> bool + Send + Sync;

/// Verifies client certificates, on the server side.
#[derive(derive_more::Debug)]
pub struct ClientTrust {
    #[debug(skip)]
    is_revoked: Option<Box<IsRevoked>>,
    trusted: Trusted<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientTrust {
    /// Trusts certificates that chain to one of `authorities`, or are themselves one of them. With
    /// `required`, a client without a certificate is refused.
    ///
    /// # Errors
    /// `authorities` contains no usable CA certificate.
    pub fn new(
        authorities: Vec<CertificateDer<'static>>,
        required: bool,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, VerifierBuilderError> {
        let trusted = Trusted::new(authorities, |roots| {
            let chain = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider));
            if required { chain } else { chain.allow_unauthenticated() }.build()
        })?;
        Ok(Self {
            is_revoked: None,
            trusted,
            algorithms: provider.signature_verification_algorithms,
        })
    }

    /// Also refuses otherwise trusted chains for which `is_revoked` returns true.
    #[must_use]
    pub fn refusing(
        self,
        is_revoked: impl Fn(&[CertificateDer<'_>]) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { is_revoked: Some(Box::new(is_revoked)), ..self }
    }
}

impl ClientCertVerifier for ClientTrust {
    fn client_auth_mandatory(&self) -> bool {
        self.trusted.of_all.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // An empty list means "any". With a part of it, some clients would send no certificate.
        let all = self.trusted.of_all.root_hint_subjects();
        let bytes: usize = all.iter().map(|it| 2 + it.as_ref().len()).sum();
        if bytes <= HINT_BYTES_MAX { all } else { &[] }
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let chain = self.trusted.verifier_for(end_entity)?;
        let verified = match chain.verify_client_cert(end_entity, intermediates, now) {
            Err(error)
                if is_itself_trusted(&self.trusted.certificates, end_entity, now, &error) =>
            {
                ClientCertVerified::assertion()
            }
            result => result.map_err(|error| explained(error, end_entity, false))?,
        };
        let shown = || [std::slice::from_ref(end_entity), intermediates].concat();
        match self.is_revoked.as_ref().is_some_and(|is_revoked| is_revoked(&shown())) {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(verified),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12(message, certificate, signature, &self.algorithms).map_err(of_own_key)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, certificate, signature, &self.algorithms).map_err(of_own_key)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[derive(Debug, thiserror::Error)]
#[error("its own key is an RSA key of less than 2048 bits, or does not belong to its certificate")]
struct BadOwnKey;

/// Tells a client's bad handshake signature from a bad signature of its CA. rustls has one error for
/// both.
fn of_own_key(error: Error) -> Error {
    match error {
        Error::InvalidCertificate(CertificateError::BadSignature) => {
            CertificateError::Other(OtherError(Arc::new(BadOwnKey))).into()
        }
        other => other,
    }
}

/// Those of `trusted` that may sign other certificates.
pub(crate) fn cas<'a, 'der>(
    trusted: &'a [CertificateDer<'der>],
) -> impl Iterator<Item = &'a CertificateDer<'der>> {
    trusted.iter().filter(|it| Certificate::read(it).is_none_or(|it| it.is_ca()))
}

fn roots<'a>(all: impl IntoIterator<Item = &'a CertificateDer<'static>>) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(all.into_iter().cloned());
    Arc::new(roots)
}

/// Whether a certificate that failed chain verification (unknown issuer, or unfit as a leaf) is
/// byte for byte one of the trusted certificates, and within its validity period.
fn is_itself_trusted(
    trusted: &[CertificateDer<'static>],
    shown: &CertificateDer<'_>,
    now: UnixTime,
    error: &Error,
) -> bool {
    use CertificateError::{BadEncoding, Other, UnknownIssuer};
    matches!(error, Error::InvalidCertificate(UnknownIssuer | Other(_) | BadEncoding))
        && trusted.contains(shown)
        && Certificate::read(shown).is_some_and(|certificate| certificate.is_valid_at(now))
}

/// Replaces a vague rustls error with the certificate's specific flaw, if it has one. Other errors
/// keep their kind, which selects the TLS alert for the other side.
fn explained(error: Error, certificate: &CertificateDer<'_>, of_a_server: bool) -> Error {
    use CertificateError::{BadEncoding, NotValidForName, NotValidForNameContext, Other};
    let is_its_own = || Certificate::read(certificate).is_some_and(|own| own.is_its_own_issuer());
    let found = match &error {
        Error::InvalidCertificate(BadEncoding | Other(_)) => match flaw(certificate, false) {
            // Report an untrusted self-signed CA certificate that is presented as the leaf as
            // having an unknown issuer.
            None if is_its_own() => return CertificateError::UnknownIssuer.into(),
            found => found,
        },
        Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            flaw(certificate, of_a_server)
        }
        _ => None,
    };
    let wrapped = |flaw: Flaw| Error::InvalidCertificate(Other(OtherError(Arc::new(flaw))));
    found.map_or(error, wrapped)
}

fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(own) = of_version_1(certificate) else {
        return verify_tls12_signature(message, certificate, signature, algorithms);
    };
    let candidates = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
    let valid = candidates.flat_map(|(_, algorithms)| algorithms.iter()).any(|algorithm| {
        let key = own.public_key_bits();
        *public_key_to_spki(&algorithm.public_key_alg_id(), key) == *own.public_key()
            && algorithm.verify_signature(key, message, signature.signature()).is_ok()
    });
    if valid {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(own) = of_version_1(certificate) else {
        return verify_tls13_signature(message, certificate, signature, algorithms);
    };
    let key = SubjectPublicKeyInfoDer::from(own.public_key());
    verify_tls13_signature_with_raw_key(message, &key, signature, algorithms)
}

/// Parses the certificate if it is X.509 version 1, from which rustls cannot even read the key.
fn of_version_1<'a>(certificate: &'a CertificateDer<'_>) -> Option<Certificate<'a>> {
    Certificate::read(certificate).filter(Certificate::is_of_version_1)
}
