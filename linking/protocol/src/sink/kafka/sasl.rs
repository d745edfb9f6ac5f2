//! The client's side of SASL PLAIN (RFC 4616) and SCRAM (RFC 5802).

use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hmac::{EagerHash, Hmac, KeyInit as _, Mac as _};
use sha2::{Digest, Sha256, Sha512};

use super::codes;
use super::wire::{self, Request};
use crate::config::Sasl;
use crate::reason::{Reason, ReasonWord};

/// Fewer iterations would make the password easier to guess from the proof, and more would let a
/// broker occupy a core. Kafka itself allows 4,096 to 16,384.
const ITERATIONS: RangeInclusive<u32> = 4_096..=1_000_000;

/// One SASL exchange.
pub struct Login {
    mechanism: Sasl,
    username: String,
    password: String,
    nonce: String,
    awaited: Awaited,
}

enum Awaited {
    Handshake,
    Acceptance,
    Challenge,
    /// The message with which a SCRAM server proves that it knows the password.
    Signature(String),
}

impl Login {
    /// Returns the exchange and its first request. `nonce` is random text without a comma.
    pub fn start(
        mechanism: Sasl,
        (username, password): (String, String),
        nonce: String,
    ) -> (Self, Request) {
        let name = match mechanism {
            Sasl::Plain => "PLAIN",
            Sasl::ScramSha256 => "SCRAM-SHA-256",
            Sasl::ScramSha512 => "SCRAM-SHA-512",
        };
        let login = Self { mechanism, username, password, nonce, awaited: Awaited::Handshake };
        (login, Request::sasl_handshake(name))
    }

    /// Takes a response, and returns the next request, or `None` once logged in. With SCRAM, one
    /// call hashes the password thousands of times.
    ///
    /// # Errors
    /// The broker refuses the login, or does not know the password itself.
    pub fn next(&mut self, response: &[u8]) -> Result<Option<Request>, Reason> {
        let (awaited, message) = match &self.awaited {
            Awaited::Handshake => self.greet(response)?,
            Awaited::Challenge if self.mechanism == Sasl::ScramSha256 => {
                self.prove::<Sha256>(&message_in(response)?)?
            }
            Awaited::Challenge => self.prove::<Sha512>(&message_in(response)?)?,
            Awaited::Acceptance => return message_in(response).map(|_| None),
            Awaited::Signature(expected) => {
                let is_genuine = message_in(response)?.split(',').next() == Some(expected);
                return is_genuine.then_some(None).ok_or(refused("wrong SCRAM server signature"));
            }
        };
        self.awaited = awaited;
        Ok(Some(Request::sasl_authenticate(&message)))
    }

    fn greet(&self, response: &[u8]) -> Result<(Awaited, String), Reason> {
        match wire::read_sasl_handshake(response)? {
            (codes::NONE, _) if self.mechanism == Sasl::Plain => {
                Ok((Awaited::Acceptance, format!("\0{}\0{}", self.username, self.password)))
            }
            (codes::NONE, _) => Ok((Awaited::Challenge, format!("n,,{}", self.greeting()))),
            (_, offered) if offered.is_empty() => Err(refused("the listener does not use SASL")),
            (_, offered) => Err(refused(&format!("the listener offers {}", offered.join(", ")))),
        }
    }

    fn greeting(&self) -> String {
        format!("n={},r={}", self.username.replace('=', "=3D").replace(',', "=2C"), self.nonce)
    }

    fn prove<D: EagerHash + Digest>(&self, challenge: &str) -> Result<(Awaited, String), Reason> {
        let field = |name| challenge.split(',').find_map(|field| field.strip_prefix(name));
        let nonce = field("r=").filter(|nonce| nonce.starts_with(&self.nonce));
        let salt = field("s=").and_then(|salt| BASE64_STANDARD.decode(salt).ok());
        let count = field("i=").and_then(|it| it.parse().ok()).filter(|it| ITERATIONS.contains(it));
        let ((nonce, salt), count) =
            nonce.zip(salt).zip(count).ok_or(refused("unacceptable SCRAM challenge"))?;
        let mut salted = vec![0; <D as Digest>::output_size()];
        pbkdf2::pbkdf2_hmac::<D>(self.password.as_bytes(), &salt, count, &mut salted);
        // `biws` is the Base64 form of `n,,`, which declines channel binding.
        let answer = format!("c=biws,r={nonce}");
        let transcript = format!("{},{challenge},{answer}", self.greeting());
        let key = sign::<D>(&salted, "Client Key");
        let signature = sign::<D>(&D::digest(&key), &transcript);
        let proof: Vec<_> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let expected = sign::<D>(&sign::<D>(&salted, "Server Key"), &transcript);
        Ok((
            Awaited::Signature(format!("v={}", BASE64_STANDARD.encode(expected))),
            format!("{answer},p={}", BASE64_STANDARD.encode(proof)),
        ))
    }
}

fn sign<D: EagerHash>(key: &[u8], text: &str) -> Vec<u8> {
    let mac = Hmac::<D>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

fn message_in(response: &[u8]) -> Result<String, Reason> {
    match wire::read_sasl_authenticate(response)? {
        (codes::NONE, _, message) => Ok(String::from_utf8_lossy(message).into_owned()),
        (code, text, _) => Err(refused(format!("error {code} {text}").trim_end())),
    }
}

fn refused(detail: &str) -> Reason {
    Reason::with_detail(ReasonWord::SaslRefused, detail)
}
