//! Stored password hashes and their verification.

use argon2::{Algorithm, Argon2, Params, Version};
use serde::{Deserialize, Serialize};

use super::digest::{DigestName, MacName, SaltPosition};
use super::scratch::Scratch;
use crate::secret::{hex, same_bytes};

/// A password hash, with the algorithm, salt and parameters needed to verify it.
///
/// The serde form is stored in the replicated state; `Debug` shows only the algorithm. Values come
/// from [`HashScheme`](super::HashScheme), which limits their cost, or from stored records.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[serde(transparent)]
#[debug("{}:***", self.algorithm())]
pub struct PasswordHash(pub(super) Form);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "algorithm", rename_all = "lowercase", deny_unknown_fields)]
pub(super) enum Form {
    /// A hash in the PHC string format.
    Argon2id { phc: String },
    /// Hash in lower-case hexadecimal.
    Digest { name: DigestName, salt_position: SaltPosition, salt: Salt, hash: String },
    /// A hash in the modular crypt format, which includes salt and cost.
    Bcrypt { crypt: String },
    /// Hash in lower-case hexadecimal.
    Pbkdf2 { mac: MacName, iterations: u32, salt: Salt, hash: String },
}

/// A password salt. Binary salts come only from user files and never reach the replicated state.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::From)]
#[serde(untagged)]
pub(super) enum Salt {
    #[from]
    Text(String),
    Binary(Vec<u8>),
}

impl Salt {
    fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Binary(bytes) => bytes,
        }
    }
}

impl PasswordHash {
    pub(super) fn with_binary_salt(mut self, bytes: Vec<u8>) -> Self {
        if let Form::Digest { salt, .. } | Form::Pbkdf2 { salt, .. } = &mut self.0 {
            *salt = Salt::Binary(bytes);
        }
        self
    }

    /// Whether `password` matches this hash. A malformed hash matches no password.
    ///
    /// Cost: see [`is_quick`](Self::is_quick).
    pub fn verify(&self, password: &[u8], scratch: &mut Scratch) -> bool {
        match &self.0 {
            Form::Argon2id { phc } => verify_argon2id(phc, password, scratch).unwrap_or(false),
            Form::Digest { name, salt_position, salt, hash } => {
                let found = hex(&name.digest(*salt_position, salt.as_bytes(), password));
                same_bytes(found.as_bytes(), hash.as_bytes())
            }
            Form::Bcrypt { crypt } => bcrypt::verify(password, crypt).unwrap_or(false),
            Form::Pbkdf2 { mac, iterations, salt, hash } => {
                let found =
                    hex(&mac.derive(password, salt.as_bytes(), *iterations, hash.len() / 2));
                !hash.is_empty() && same_bytes(found.as_bytes(), hash.as_bytes())
            }
        }
    }

    /// Whether verification takes only microseconds, so that it may run on a worker thread.
    pub fn is_quick(&self) -> bool {
        matches!(self.0, Form::Digest { .. })
    }

    /// Serializes the hash. Different hashes give different bytes.
    pub(crate) fn text(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0).expect("the hash has string keys only")
    }

    /// The name of the hash algorithm, as spelled in the configuration.
    pub fn algorithm(&self) -> &'static str {
        match &self.0 {
            Form::Argon2id { .. } => "argon2id",
            Form::Digest { name: DigestName::Md5, .. } => "md5",
            Form::Digest { name: DigestName::Sha, .. } => "sha",
            Form::Digest { name: DigestName::Sha256, .. } => "sha256",
            Form::Digest { name: DigestName::Sha512, .. } => "sha512",
            Form::Bcrypt { .. } => "bcrypt",
            Form::Pbkdf2 { .. } => "pbkdf2",
        }
    }
}

fn verify_argon2id(phc: &str, password: &[u8], scratch: &mut Scratch) -> Option<bool> {
    let stored = argon2::PasswordHash::new(phc).ok()?;
    let algorithm = Algorithm::try_from(stored.algorithm.as_str()).ok()?;
    let version = stored.version.map_or(Ok(Version::default()), Version::try_from).ok()?;
    let params = Params::try_from(&stored).ok()?;
    let (salt, expected) = (stored.salt?, stored.hash?);
    let mut found = vec![0; expected.len()];
    let blocks = scratch.blocks(params.block_count());
    let hasher = Argon2::new(algorithm, version, params);
    hasher.hash_password_into_with_memory(password, &salt, &mut found, blocks).ok()?;
    Some(same_bytes(&found, expected.as_bytes()))
}
