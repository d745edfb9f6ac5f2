//! The secret of a cluster that does not exist yet: one line from which every node makes the same CA.
//!
//! A join token needs a member that printed it. Where all nodes are started at once with the same
//! flags there is none, so the operator makes this secret beforehand (`spanmq cluster secret`). It
//! opens what the CA's key opens, without end: every member holds that key anyway (`ca.rs`).
#![cfg_attr(
    not(test),
    deny(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

use crate::token::{CHECKSUM_BYTES, TokenError, VERSION, pasted, seal, unseal};

const PREFIX: &str = "spanmq-secret-";
const SEED_BYTES: usize = 32;
const SECRET_BYTES: usize = 1 + SEED_BYTES + CHECKSUM_BYTES;

/// What `spanmq cluster secret` prints. Never shown but by [`ClusterSecret::reveal`].
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("ClusterSecret(***)")]
pub struct ClusterSecret([u8; SEED_BYTES]);

impl ClusterSecret {
    /// A new one.
    pub fn generate() -> Self {
        Self(rand::random())
    }

    /// Whether `text` is meant to be one, and not a join token.
    pub fn is_meant(text: &str) -> bool {
        pasted(text).starts_with(PREFIX)
    }

    /// The secret as its one line.
    pub fn reveal(&self) -> String {
        seal(PREFIX, [&[VERSION][..], &self.0].concat())
    }

    /// Reads the line that [`ClusterSecret::reveal`] made.
    ///
    /// # Errors
    /// [`TokenError`] says what is wrong, without repeating the secret.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        unseal(text, PREFIX, SECRET_BYTES, |content| content.last_chunk().copied().map(Self))
    }

    /// The CA's private key: the seed in the frame of RFC 8410 (PKCS #8, Ed25519).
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
    fn a_secret_is_one_line_that_reads_back_and_is_not_shown_by_accident() {
        let secret = ClusterSecret::generate();
        let line = secret.reveal();
        assert!(ClusterSecret::is_meant(&line) && !line.contains(char::is_whitespace));
        assert_eq!(ClusterSecret::parse(&format!("{line}\n")), Ok(secret.clone()));
        assert_eq!(format!("{secret:?}"), "ClusterSecret(***)");
    }

    #[test]
    fn mistakes_are_named() {
        let line = ClusterSecret([7; 32]).reveal();
        assert_eq!(ClusterSecret::parse("spanmq-join-x"), Err(TokenError::Prefix));
        let cut = ClusterSecret::parse(&line[..line.len() - 2]);
        assert!(matches!(cut, Err(TokenError::Length { .. })), "{cut:?}");
        let typo = line.replacen("BwcH", "BwcI", 1);
        assert_eq!(ClusterSecret::parse(&typo), Err(TokenError::Checksum));
    }
}
