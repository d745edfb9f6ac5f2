//! The join token: one line of text with which a new node authenticates the cluster and is admitted
//! to it.
//!
//! The format is `spanmq-join-` followed by the base64url of: version, SHA-256 of the CA
//! certificate, expiry, serial, secret, checksum. The secret is derived from the CA key, the expiry
//! and the serial, so every member can verify a token issued by any other member without keeping a
//! list.
#![cfg_attr(
    not(test),
    deny(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

use data_encoding::BASE64URL_NOPAD;
use ring::digest::{SHA256, digest};
use rustls_pki_types::CertificateDer;

const PREFIX: &str = "spanmq-join-";
pub(crate) const VERSION: u8 = 1;
const SECRET_BYTES: usize = 16;
pub(crate) const CHECKSUM_BYTES: usize = 4;
const TOKEN_BYTES: usize = 1 + 32 + 8 + 4 + SECRET_BYTES + CHECKSUM_BYTES;

/// The secret part of a token. Only [`JoinToken::reveal`] exposes its value.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("***")]
pub(crate) struct JoinSecret(pub(crate) [u8; SECRET_BYTES]);

/// The token that `spanmq cluster token` prints and a joining node presents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The fingerprint of the only CA that the joining node trusts.
    pub fingerprint: CaFingerprint,
    /// Seconds since 1970; 0 means it does not expire.
    pub expires_unix_s: u64,
    /// Identifies the token. It is not secret.
    pub serial: u32,
    pub(crate) secret: JoinSecret,
}

/// Why a text is not a join token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error(
        "a join token begins with \"spanmq-join-\"; print one with `spanmq cluster token`, or with `spanmq cluster secret` for a cluster that does not exist yet"
    )]
    Prefix,
    #[error(
        "the join token has an invalid character at position {position}; copy it again as one line"
    )]
    Character { position: usize },
    #[error(
        "the join token is {found} characters long and not {expected}; copy it again as one line"
    )]
    Length { found: usize, expected: usize },
    #[error(
        "the join token has version {found}, this build reads version {VERSION}; use the version of SpanMQ that printed it"
    )]
    Version { found: u8 },
    #[error("the join token is damaged (its checksum is wrong); copy it again")]
    Checksum,
}

impl JoinToken {
    /// Encodes the token as one line of text, which must be kept secret.
    pub fn reveal(&self) -> String {
        let mut bytes = vec![VERSION];
        bytes.extend(self.fingerprint.0);
        bytes.extend(self.expires_unix_s.to_be_bytes());
        bytes.extend(self.serial.to_be_bytes());
        bytes.extend(self.secret.0);
        seal(PREFIX, bytes)
    }

    /// Parses the output of [`JoinToken::reveal`].
    ///
    /// # Errors
    /// [`TokenError`] says what is wrong, without repeating the token.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        unseal(text, PREFIX, TOKEN_BYTES, Self::read)
    }

    fn read(content: &[u8]) -> Option<Self> {
        let (_version, rest) = content.split_first()?;
        let (fingerprint, rest) = rest.split_first_chunk()?;
        let (expires, rest) = rest.split_first_chunk()?;
        let (serial, rest) = rest.split_first_chunk()?;
        let secret = rest.first_chunk()?;
        Some(Self {
            fingerprint: CaFingerprint(*fingerprint),
            expires_unix_s: u64::from_be_bytes(*expires),
            serial: u32::from_be_bytes(*serial),
            secret: JoinSecret(*secret),
        })
    }
}

/// Cleans up a pasted token: removes the whitespace and surrounding quotes that emails, terminals
/// and environment files add.
pub(crate) fn pasted(text: &str) -> String {
    let text: String = text.split_whitespace().collect();
    text.trim_matches(['"', '\'']).to_owned()
}

/// Encodes a token or cluster secret as text: `prefix`, then the base64url of `bytes` (which start
/// with [`VERSION`]) and a checksum.
pub(crate) fn seal(prefix: &str, mut bytes: Vec<u8>) -> String {
    bytes.extend(checksum(&bytes));
    format!("{prefix}{}", BASE64URL_NOPAD.encode(&bytes))
}

/// Decodes and verifies the output of [`seal`], which must be `length` bytes long. `read` parses
/// the content without the checksum.
pub(crate) fn unseal<T>(
    text: &str,
    prefix: &str,
    length: usize,
    read: fn(&[u8]) -> Option<T>,
) -> Result<T, TokenError> {
    let text = pasted(text);
    let encoded = text.strip_prefix(prefix).ok_or(TokenError::Prefix)?;
    let expected = prefix.len() + BASE64URL_NOPAD.encode_len(length);
    let wrong_length = || TokenError::Length { found: text.len(), expected };
    let bytes = BASE64URL_NOPAD.decode(encoded.as_bytes()).map_err(|error| match error.kind {
        data_encoding::DecodeKind::Length => wrong_length(),
        _ => TokenError::Character { position: prefix.len() + error.position + 1 },
    })?;
    let (&version, _) = bytes.split_first().ok_or_else(wrong_length)?;
    if version != VERSION {
        return Err(TokenError::Version { found: version });
    }
    let (content, sum) = bytes
        .split_last_chunk::<CHECKSUM_BYTES>()
        .filter(|_| bytes.len() == length)
        .ok_or_else(wrong_length)?;
    if *sum != checksum(content) {
        return Err(TokenError::Checksum);
    }
    read(content).ok_or_else(wrong_length)
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let digest = digest(&SHA256, content);
    let mut sum = [0; CHECKSUM_BYTES];
    for (to, from) in sum.iter_mut().zip(digest.as_ref()) {
        *to = *from;
    }
    sum
}

/// SHA-256 of the CA certificate (DER).
#[derive(Clone, Copy, PartialEq, Eq, derive_more::Display, derive_more::Debug)]
#[display("{}", data_encoding::HEXLOWER.encode(_0))]
#[debug("{self}")]
pub struct CaFingerprint(pub [u8; 32]);

impl CaFingerprint {
    /// The fingerprint of `certificate`.
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        let mut bytes = [0; 32];
        for (to, from) in bytes.iter_mut().zip(digest(&SHA256, certificate).as_ref()) {
            *to = *from;
        }
        Self(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            fingerprint: CaFingerprint([7; 32]),
            expires_unix_s: 1_700_000_000,
            serial: 0x0102_0304,
            secret: JoinSecret([9; 16]),
        }
    }

    #[test]
    fn token_round_trips_despite_whitespace_and_quotes() {
        let line = token().reveal();
        assert!(line.starts_with("spanmq-join-AQcHBw"));
        assert_eq!(line.len(), 99);
        let (one, other) = line.split_at(76);
        for copied in [format!(" {line}\n"), format!("{one}\r\n  {other}"), format!("\"{line}\"")] {
            assert_eq!(JoinToken::parse(&copied), Ok(token()), "{copied}");
        }
    }

    #[test]
    fn token_secret_is_redacted_in_debug_output() {
        let debug = format!("{:?}", token());
        assert!(debug.contains("secret: ***"), "{debug}");
    }

    #[test]
    fn malformed_token_gives_a_specific_error() {
        let line = token().reveal();
        assert_eq!(JoinToken::parse("hello"), Err(TokenError::Prefix));
        let cut = JoinToken::parse(&line[..line.len() - 4]);
        assert_eq!(cut, Err(TokenError::Length { found: 95, expected: 99 }));
        let odd = line.replacen("AQcH", "AQ?H", 1);
        assert_eq!(JoinToken::parse(&odd), Err(TokenError::Character { position: 15 }));
        let newer = line.replacen("join-AQ", "join-Ag", 1);
        assert_eq!(JoinToken::parse(&newer), Err(TokenError::Version { found: 2 }));
        let typo = line.replacen("BwcH", "BwcI", 1);
        assert_eq!(JoinToken::parse(&typo), Err(TokenError::Checksum));
        let cut = TokenError::Length { found: PREFIX.len(), expected: line.len() };
        assert_eq!(JoinToken::parse(PREFIX), Err(cut));
    }
}
