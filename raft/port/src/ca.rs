//! The cluster's certificate authority: creates the CA, signs node certificates, checks join
//! tokens.
//!
//! Every member holds the CA key (file mode 0600). If only one node held it, no node could join or
//! renew its certificate while that node is down or lost. The key grants no extra power, because
//! every member already takes part in every decision of the cluster.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use ring::hmac;
use rustls_pki_types::{
    CertificateDer, CertificateSigningRequestDer, PrivatePkcs8KeyDer, pem::PemObject,
};
use time::OffsetDateTime;

use crate::token::CaFingerprint;
use crate::{
    error::CaError,
    secret::ClusterSecret,
    token::{JoinSecret, JoinToken},
};

/// The DNS name in every node certificate that a cluster CA signs; both ends of a connection
/// require it. It names the role, not the host, because node addresses change and the CA serves
/// only one cluster.
pub(crate) const MEMBER_NAME: &str = "member.spanmq.internal";

const CA_LIFETIME: time::Duration = time::Duration::days(20 * 365);
const NODE_LIFETIME: time::Duration = time::Duration::days(365);
/// Certificates are valid from one day before they are issued, because the clocks of new machines
/// are often wrong.
const BACKDATED: time::Duration = time::Duration::days(1);
const NAME_CHARS_MAX: usize = 64;

/// Certificate and key of the cluster CA.
#[derive(derive_more::Debug)]
#[debug("ClusterCa({}, key: ***)", self.fingerprint())]
pub struct ClusterCa {
    certificate: CertificateDer<'static>,
    certificate_pem: String,
    key_pem: String,
    issuer: Issuer<'static, KeyPair>,
    token_key: hmac::Key,
}

impl ClusterCa {
    /// Creates the CA of a new cluster.
    ///
    /// # Errors
    /// [`CaError`] for a bad name or a broken random source.
    pub fn create(cluster_name: &str, now: OffsetDateTime) -> Result<Self, CaError> {
        check_name(cluster_name)?;
        let key = KeyPair::generate()?;
        let mut params = ca_params(cluster_name);
        params.not_before = now - BACKDATED;
        params.not_after = now + CA_LIFETIME;
        let certificate = params.self_signed(&key)?;
        Self::from_pem(certificate.pem(), key.serialize_pem())
    }

    /// Derives the CA from a cluster secret. The result must be byte-identical on every node,
    /// because join tokens pin its fingerprint. Ed25519 signatures are deterministic, and the
    /// validity dates are fixed.
    ///
    /// # Errors
    /// [`CaError`] for a bad name.
    pub fn of_secret(cluster_name: &str, secret: &ClusterSecret) -> Result<Self, CaError> {
        check_name(cluster_name)?;
        let der = PrivatePkcs8KeyDer::from(secret.key_der());
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&der, &rcgen::PKCS_ED25519)?;
        let mut params = ca_params(cluster_name);
        params.not_before = rcgen::date_time_ymd(2025, 1, 1);
        params.not_after = rcgen::date_time_ymd(2125, 1, 1);
        let certificate = params.self_signed(&key)?;
        Self::from_pem(certificate.pem(), key.serialize_pem())
    }

    /// Loads the CA from its certificate and key in PEM format.
    ///
    /// # Errors
    /// [`CaError`] when they cannot be parsed or the key does not match the certificate.
    pub fn from_pem(certificate_pem: String, key_pem: String) -> Result<Self, CaError> {
        let bad = |reason: String| CaError::BadCertificate { what: "cluster CA", reason };
        let certificate = CertificateDer::from_pem_slice(certificate_pem.as_bytes())
            .map_err(|error| bad(error.to_string()))?;
        let key = KeyPair::from_pem(&key_pem)?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&certificate)
            .map_err(|error| bad(error.to_string()))?;
        if !parsed.is_ca() {
            return Err(bad("it is not a CA certificate".to_owned()));
        }
        if parsed.public_key().subject_public_key.data != key.public_key_raw() {
            return Err(bad("its key belongs to another certificate".to_owned()));
        }
        let secret = hmac::Key::new(hmac::HMAC_SHA256, key.serialized_der());
        let token_key = hmac::sign(&secret, b"spanmq join token 1");
        let token_key = hmac::Key::new(hmac::HMAC_SHA256, token_key.as_ref());
        let issuer = Issuer::from_ca_cert_der(&certificate, key)?;
        Ok(Self { certificate, certificate_pem, key_pem, issuer, token_key })
    }

    /// The fingerprint of the CA certificate, which join tokens pin.
    pub fn fingerprint(&self) -> CaFingerprint {
        CaFingerprint::of(&self.certificate)
    }

    /// The CA certificate as PEM. It is not secret.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The CA key as PEM. It is secret: only write it to files of mode 0600 or send it to enrolled
    /// members.
    pub(crate) fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Generates a key and a certificate for this node. Returns both as PEM, certificate first.
    pub(crate) fn issue(&self, node_name: &str, now: OffsetDateTime) -> Result<String, CaError> {
        let key = KeyPair::generate()?;
        let certificate = node_params(node_name, now)?.signed_by(&key, &self.issuer)?;
        Ok(format!("{}{}", certificate.pem(), key.serialize_pem()))
    }

    /// Signs a certificate request. Only its public key is used (the request proves possession of
    /// the private key); the CA sets the name, lifetime and key usage.
    pub(crate) fn sign_request(
        &self,
        request: &[u8],
        node_name: &str,
        now: OffsetDateTime,
    ) -> Result<String, CaError> {
        let request =
            CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(request))
                .map_err(|error| CaError::BadRequest { reason: error.to_string() })?;
        let certificate =
            node_params(node_name, now)?.signed_by(&request.public_key, &self.issuer)?;
        Ok(certificate.pem())
    }

    /// Creates a join token that is valid for `valid_for`, or never expires if that is `None`.
    pub fn token(&self, valid_for: Option<Duration>, now: OffsetDateTime) -> JoinToken {
        let now = u64::try_from(now.unix_timestamp()).unwrap_or_default();
        let expires_unix_s = valid_for.map_or(0, |valid| now.saturating_add(valid.as_secs()));
        self.token_with(expires_unix_s, rand::random())
    }

    /// Derives the join token with this expiry and serial number. The token's secret depends on the
    /// CA key, so only a member can have issued it.
    pub(crate) fn token_with(&self, expires_unix_s: u64, serial: u32) -> JoinToken {
        let mut message = expires_unix_s.to_be_bytes().to_vec();
        message.extend(serial.to_be_bytes());
        let tag = hmac::sign(&self.token_key, &message);
        let mut secret = [0; 16];
        for (to, from) in secret.iter_mut().zip(tag.as_ref()) {
            *to = *from;
        }
        let fingerprint = self.fingerprint();
        JoinToken { fingerprint, expires_unix_s, serial, secret: JoinSecret(secret) }
    }
}

fn ca_params(cluster_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("SpanMQ cluster {cluster_name}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn node_params(node_name: &str, now: OffsetDateTime) -> Result<CertificateParams, CaError> {
    check_name(node_name)?;
    let mut params = CertificateParams::new(vec![MEMBER_NAME.to_owned()])?;
    params.not_before = now - BACKDATED;
    params.not_after = now + NODE_LIFETIME;
    params.distinguished_name = common_name(node_name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

fn check_name(name: &str) -> Result<(), CaError> {
    let fits = (1..=NAME_CHARS_MAX).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-@".contains(c));
    if fits { Ok(()) } else { Err(CaError::BadName { name: name.to_owned() }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> OffsetDateTime {
        OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap()
    }

    #[test]
    fn same_secret_derives_the_same_ca() {
        let secret = ClusterSecret::generate();
        let (one, other) =
            (ClusterCa::of_secret("east", &secret), ClusterCa::of_secret("east", &secret));
        let (one, other) = (one.unwrap(), other.unwrap());
        assert_eq!(one.fingerprint(), other.fingerprint());
        let token = one.token(None, now());
        assert_eq!(other.token_with(token.expires_unix_s, token.serial), token);
        let another = ClusterCa::of_secret("east", &ClusterSecret::generate()).unwrap();
        assert_ne!(one.fingerprint(), another.fingerprint());
    }

    #[test]
    fn join_token_verifies_only_with_the_issuing_ca() {
        let ca = ClusterCa::create("east", now()).unwrap();
        let copy =
            ClusterCa::from_pem(ca.certificate_pem().to_owned(), ca.key_pem().to_owned()).unwrap();
        let token = ca.token(Some(Duration::from_secs(60)), now());
        assert_eq!(token.expires_unix_s, 1_800_000_060);
        assert_eq!(copy.token_with(token.expires_unix_s, token.serial), token);
        assert_ne!(copy.token_with(token.expires_unix_s + 1, token.serial).secret, token.secret);
        let other = ClusterCa::create("east", now()).unwrap();
        assert_ne!(other.token_with(token.expires_unix_s, token.serial).secret, token.secret);
    }

    #[test]
    fn mismatched_ca_certificate_and_key_are_rejected() {
        let (a, b) =
            (ClusterCa::create("a", now()).unwrap(), ClusterCa::create("b", now()).unwrap());
        let mixed = ClusterCa::from_pem(a.certificate_pem().to_owned(), b.key_pem().to_owned());
        assert!(matches!(mixed, Err(CaError::BadCertificate { .. })));
    }

    #[test]
    fn request_for_a_ca_certificate_gets_only_a_node_certificate() {
        let ca = ClusterCa::create("east", now()).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut greedy = CertificateParams::new(vec!["example.org".to_owned()]).unwrap();
        greedy.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let request = greedy.serialize_request(&key).unwrap();
        let pem = ca.sign_request(request.der(), "n2", now()).unwrap();
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert!(!certificate.is_ca());
        assert_eq!(certificate.subject().to_string(), "CN=n2");
        let names = certificate.subject_alternative_name().unwrap().unwrap();
        assert_eq!(names.value.general_names.len(), 1);
    }

    #[test]
    fn certificate_request_with_bad_signature_is_refused() {
        let ca = ClusterCa::create("east", now()).unwrap();
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::default();
        let mut request = params.serialize_request(&key).unwrap().der().to_vec();
        *request.last_mut().unwrap() ^= 1;
        let refused = ca.sign_request(&request, "n2", now());
        assert!(matches!(refused, Err(CaError::BadRequest { .. })));
    }

    #[test]
    fn ca_refuses_cluster_names_that_are_empty_too_long_or_have_unsafe_characters() {
        for name in ["", "a b", "x\n", "n1,O=evil", &"n".repeat(65)] {
            assert!(matches!(ClusterCa::create(name, now()), Err(CaError::BadName { .. })));
        }
    }
}
