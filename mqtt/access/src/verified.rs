//! Caches recently verified passwords, so that their next check takes microseconds.
//!
//! An entry is an HMAC of user ID, stored hash and password, under a per-process key. It reveals
//! nothing without the key, and stops matching when the stored hash changes.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use crate::lru::Recent;
use crate::secret::same_bytes;
use crate::users::PasswordHash;

/// Minimum number of users cached. Up to twice as many are kept, at about 60 bytes each.
const HALF: usize = 100_000;

/// A cache of successfully verified passwords.
pub struct Verified {
    key: [u8; 32],
    passwords: Recent<[u8; 16], [u8; 16]>,
}

impl Verified {
    /// Creates an empty cache. `key` is its HMAC key, and must be random and kept secret.
    pub fn new(key: [u8; 32]) -> Self {
        Self { key, passwords: Recent::new(HALF) }
    }

    /// Whether this password was already verified against the user's current hash.
    pub fn knows(&mut self, user_id: &str, hash: &PasswordHash, password: &[u8]) -> bool {
        let stored = hash.text();
        let Some(known) = self.passwords.get(self.digest(&[user_id.as_bytes(), &stored])) else {
            return false;
        };
        let known = *known;
        same_bytes(&known, &self.digest(&[user_id.as_bytes(), &stored, password]))
    }

    /// Records that `password` was verified against `hash`.
    pub fn remember(&mut self, user_id: &str, hash: &PasswordHash, password: &[u8]) {
        let stored = hash.text();
        let user_key = self.digest(&[user_id.as_bytes(), &stored]);
        self.passwords.insert(user_key, self.digest(&[user_id.as_bytes(), &stored, password]));
    }

    fn digest(&self, parts: &[&[u8]]) -> [u8; 16] {
        let mut mac =
            Hmac::<Sha256>::new_from_slice(&self.key).expect("HMAC accepts keys of any length");
        for part in parts {
            // Prefix each part with its length, so that part boundaries are unambiguous.
            mac.update(&part.len().to_le_bytes());
            mac.update(part);
        }
        let mut digest = [0; 16];
        digest.copy_from_slice(&mac.finalize().into_bytes()[..16]);
        digest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::{HashScheme, Scratch};

    fn hash(password: &str, salt: u8) -> PasswordHash {
        let scheme = HashScheme::Bcrypt { salt_rounds: 4 };
        scheme.hash(&password.into(), [salt; 16], &mut Scratch::default()).unwrap()
    }

    #[test]
    fn password_stays_cached_until_its_stored_hash_changes() {
        let (mut verified, stored) = (Verified::new([7; 32]), hash("secret", 1));
        assert!(!verified.knows("ann", &stored, b"secret"));
        verified.remember("ann", &stored, b"secret");
        assert!(verified.knows("ann", &stored, b"secret"));
        for (user, password) in
            [("ann", "Secret"), ("ann", ""), ("bob", "secret"), ("an", "nsecret")]
        {
            assert!(!verified.knows(user, &stored, password.as_bytes()), "{user} {password}");
        }
        assert!(!verified.knows("ann", &hash("secret", 2), b"secret"), "same password, new salt");
        assert!(!verified.knows("ann", &hash("other", 3), b"secret"));
    }
}
