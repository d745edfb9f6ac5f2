//! Verification keys from a shared secret, PEM text or a JSON Web Key Set (RFC 7517).

use ring::hmac;
use ring::signature::{self as sig, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::RSAPublicKey;
use zeroize::Zeroizing;

use super::{BadToken, Token, base64url};
use crate::http::{BadResponse, Response};

/// A token without a key ID is tried against at most this many keys.
const TRIES_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "UPPERCASE")]
pub(super) enum Algorithm {
    Hs256,
    Hs384,
    Hs512,
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    #[strum(serialize = "EdDSA", serialize = "Ed25519")]
    Ed25519,
}

impl Algorithm {
    pub(super) fn is_hmac(self) -> bool {
        matches!(self, Self::Hs256 | Self::Hs384 | Self::Hs512)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadKey {
    #[error("the secret is empty")]
    Empty,
    #[error("the secret is not base64; check secret_base64_encoded")]
    NotBase64,
    #[error("the secret is a PEM key; set it as public_key, with algorithm = public-key")]
    PemAsSecret,
    #[error("this is a private key; extract the public one with `openssl pkey -in KEY -pubout`")]
    Private,
    #[error(
        "expected a PEM public key, a certificate or a JWKS, with RSA of 2048 to 8192 bits, P-256, P-384 or Ed25519"
    )]
    Unsupported,
}

enum Material {
    Secret(Zeroizing<Vec<u8>>),
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// An elliptic-curve key: the one algorithm that its curve supports, and the public point.
    Curve(Algorithm, Vec<u8>),
}

struct Key {
    id: Option<String>,
    /// The only algorithm allowed for this key, if its JWK has an `alg` field.
    only: Option<Algorithm>,
    material: Material,
}

#[derive(Default)]
pub struct KeySet(Vec<Key>);

impl KeySet {
    /// # Errors
    /// [`BadKey`].
    pub fn from_secret(secret: &str, is_base64: bool) -> Result<Self, BadKey> {
        if secret.contains("-----BEGIN") {
            return Err(BadKey::PemAsSecret);
        }
        let bytes = match is_base64 {
            true => base64url(&secret.replace(char::is_whitespace, "")).ok_or(BadKey::NotBase64)?,
            false => secret.into(),
        };
        if bytes.is_empty() {
            return Err(BadKey::Empty);
        }
        Ok(Self(vec![Key { id: None, only: None, material: Material::Secret(bytes.into()) }]))
    }

    /// Reads PEM public keys, the first of a chain of certificates, or a JWKS.
    ///
    /// # Errors
    /// [`BadKey`].
    pub fn from_public(text: &str) -> Result<Self, BadKey> {
        if text.contains("PRIVATE KEY-----") {
            return Err(BadKey::Private);
        }
        let keys = match serde_json::from_str(text) {
            Ok(json) => Self::from_jwks(&json),
            Err(_) => Self::from_pem(text),
        };
        keys.filter(|keys| !keys.0.is_empty()).ok_or(BadKey::Unsupported)
    }

    /// Reads the response of a JWKS endpoint. Keys that cannot verify signatures here are skipped.
    ///
    /// # Errors
    /// [`BadResponse`].
    pub fn from_response(response: &Response) -> Result<Self, BadResponse> {
        let keys = match response.object() {
            Err(BadResponse::NotJson) => return Err(BadResponse::NotKeySet),
            json => Self::from_jwks(&json?).ok_or(BadResponse::NotKeySet)?,
        };
        if keys.0.is_empty() { Err(BadResponse::NoUsableKey) } else { Ok(keys) }
    }

    fn from_jwks(json: &Value) -> Option<Self> {
        Some(Self(json["keys"].as_array()?.iter().filter_map(Key::from_jwk).collect()))
    }

    fn from_pem(text: &str) -> Option<Self> {
        // Trim each line, because PEM text inside a configuration file is often indented.
        let text: String = text.lines().flat_map(|line| [line.trim(), "\n"]).collect();
        let mut keys = Vec::new();
        for pem in Pem::iter_from_buffer(text.as_bytes()) {
            let pem = pem.ok()?;
            let material = match (pem.parse_x509(), SubjectPublicKeyInfo::from_der(&pem.contents)) {
                // Skip the rest of a certificate chain: the issuers' keys must not verify tokens.
                (Ok(_), _) if !keys.is_empty() => continue,
                (Ok(certificate), _) => Material::from_spki(certificate.public_key()),
                (_, Ok((_, info))) => Material::from_spki(&info),
                _ => Material::from_pkcs1(&pem.contents),
            };
            keys.push(Key { id: None, only: None, material: material? });
        }
        Some(Self(keys))
    }

    pub(super) fn verify(&self, token: &Token<'_>) -> Result<(), BadToken> {
        let candidates = self.0.iter().filter(|key| {
            (key.id.is_none() || token.key_id.is_none() || key.id == token.key_id)
                && key.only.is_none_or(|only| only == token.algorithm)
        });
        let mut error = BadToken::UnknownKey;
        for is_valid in candidates.filter_map(|key| key.material.verify(token)).take(TRIES_MAX) {
            if is_valid {
                return Ok(());
            }
            error = BadToken::Signature;
        }
        Err(error)
    }
}

impl Key {
    fn from_jwk(jwk: &Value) -> Option<Self> {
        if jwk["use"].as_str().is_some_and(|usage| usage != "sig") {
            return None;
        }
        let bytes = |name: &str| base64url(jwk[name].as_str()?);
        let point = |size: usize| {
            // Normalize the coordinate length: issuers may drop leading zeros or add a sign byte.
            let coordinate = |name| {
                let digits = unsigned(&bytes(name)?);
                Some([vec![0; size.checked_sub(digits.len())?], digits].concat())
            };
            Some([vec![4], coordinate("x")?, coordinate("y")?].concat())
        };
        let material = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
            ("RSA", _) => Material::rsa(&bytes("n")?, &bytes("e")?)?,
            ("EC", Some("P-256")) => Material::Curve(Algorithm::Es256, point(32)?),
            ("EC", Some("P-384")) => Material::Curve(Algorithm::Es384, point(48)?),
            ("OKP", Some("Ed25519")) => Material::Curve(Algorithm::Ed25519, bytes("x")?),
            _ => return None,
        };
        let only = match jwk["alg"].as_str() {
            Some(name) => Some(name.parse().ok()?),
            None => None,
        };
        Some(Self { id: jwk["kid"].as_str().map(str::to_owned), only, material })
    }
}

impl Material {
    fn rsa(modulus: &[u8], exponent: &[u8]) -> Option<Self> {
        let (n, e) = (unsigned(modulus), unsigned(exponent));
        (256..=1024).contains(&n.len()).then_some(Self::Rsa(RsaPublicKeyComponents { n, e }))
    }

    fn from_pkcs1(der: &[u8]) -> Option<Self> {
        let (_, key) = RSAPublicKey::from_der(der).ok()?;
        Self::rsa(key.modulus, key.exponent)
    }

    fn from_spki(info: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let curve = info.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
        let key = &info.subject_public_key.data;
        let algorithm =
            match curve.as_ref().unwrap_or(&info.algorithm.algorithm).to_id_string().as_str() {
                "1.2.840.10045.3.1.7" => Algorithm::Es256,
                "1.3.132.0.34" => Algorithm::Es384,
                "1.3.101.112" => Algorithm::Ed25519,
                _ => return Self::from_pkcs1(key),
            };
        Some(Self::Curve(algorithm, key.to_vec()))
    }

    /// Returns whether the signature is valid, or `None` if the token's algorithm does not suit
    /// this key type.
    fn verify(&self, token: &Token<'_>) -> Option<bool> {
        let (message, signature) = (token.signed.as_bytes(), token.signature.as_slice());
        let verified = match self {
            Self::Secret(secret) => {
                let algorithm = match token.algorithm {
                    Algorithm::Hs256 => hmac::HMAC_SHA256,
                    Algorithm::Hs384 => hmac::HMAC_SHA384,
                    Algorithm::Hs512 => hmac::HMAC_SHA512,
                    _ => return None,
                };
                hmac::verify(&hmac::Key::new(algorithm, secret), message, signature)
            }
            Self::Rsa(key) => {
                let algorithm = match token.algorithm {
                    Algorithm::Rs256 => &sig::RSA_PKCS1_2048_8192_SHA256,
                    Algorithm::Rs384 => &sig::RSA_PKCS1_2048_8192_SHA384,
                    Algorithm::Rs512 => &sig::RSA_PKCS1_2048_8192_SHA512,
                    Algorithm::Ps256 => &sig::RSA_PSS_2048_8192_SHA256,
                    Algorithm::Ps384 => &sig::RSA_PSS_2048_8192_SHA384,
                    Algorithm::Ps512 => &sig::RSA_PSS_2048_8192_SHA512,
                    _ => return None,
                };
                key.verify(algorithm, message, signature)
            }
            Self::Curve(own, point) => {
                let algorithm: &dyn sig::VerificationAlgorithm = match own {
                    _ if *own != token.algorithm => return None,
                    Algorithm::Es256 => &sig::ECDSA_P256_SHA256_FIXED,
                    Algorithm::Es384 => &sig::ECDSA_P384_SHA384_FIXED,
                    _ => &sig::ED25519,
                };
                UnparsedPublicKey::new(algorithm, point).verify(message, signature)
            }
        };
        Some(verified.is_ok())
    }
}

fn unsigned(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().copied().skip_while(|byte| *byte == 0).collect()
}
