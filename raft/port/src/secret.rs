//! The cluster secret: one line of text from which every node derives the same CA.
//!
//! A join token must be issued by an existing member. If all nodes start at once with the same
//! flags, there is no member yet, so the operator creates this secret beforehand (`spanmq cluster
//! secret`). It grants the same access as the CA key and never expires; every member holds that key
//! anyway (`ca.rs`).
#![cfg_attr(
    not(test),
    deny(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

use crate::token::{CHECKSUM_BYTES, TokenError, VERSION, pasted, seal, unseal};

const PREFIX: &str = "spanmq-secret-";
const SEED_BYTES: usize = 32;
const SECRET_BYTES: usize = 1 + SEED_BYTES + CHECKSUM_BYTES;

/// The secret that `spanmq cluster secret` prints. Only [`ClusterSecret::reveal`] exposes its
/// value.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("ClusterSecret(***)")]
pub struct ClusterSecret([u8; SEED_BYTES]);

impl ClusterSecret {
    /// Generates a random secret.
    pub fn generate() -> Self {
        Self(rand::random())
    }

    /// Whether `text` has the prefix of a cluster secret, as opposed to a join token.
    pub fn is_meant(text: &str) -> bool {
        pasted(text).starts_with(PREFIX)
    }

    /// Encodes the secret as one line of text.
    pub fn reveal(&self) -> String {
        seal(PREFIX, [&[VERSION][..], &self.0].concat())
    }

    /// Parses the output of [`ClusterSecret::reveal`].
    ///
    /// # Errors
    /// [`TokenError`] says what is wrong, without repeating the secret.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        unseal(text, PREFIX, SECRET_BYTES, |content| content.last_chunk().copied().map(Self))
    }

    /// The CA's private key: the seed wrapped in the PKCS #8 structure for Ed25519 (RFC 8410).
    pub(crate) fn key_der(&self) -> Vec<u8> {
        const FRAME: [u8; 16] =
            [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
        [&FRAME[..], &self.0].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_round_trips_and_is_redacted_in_debug_output() {
        let secret = ClusterSecret::generate();
        let line = secret.reveal();
        assert!(ClusterSecret::is_meant(&line) && !line.contains(char::is_whitespace));
        assert_eq!(ClusterSecret::parse(&format!("{line}\n")), Ok(secret.clone()));
        assert_eq!(format!("{secret:?}"), "ClusterSecret(***)");
    }

    #[test]
    fn malformed_secret_gives_a_specific_error() {
        let line = ClusterSecret([7; 32]).reveal();
        assert_eq!(ClusterSecret::parse("spanmq-join-x"), Err(TokenError::Prefix));
        let cut = ClusterSecret::parse(&line[..line.len() - 2]);
        assert!(matches!(cut, Err(TokenError::Length { .. })), "{cut:?}");
        let typo = line.replacen("BwcH", "BwcI", 1);
        assert_eq!(ClusterSecret::parse(&typo), Err(TokenError::Checksum));
    }
}
