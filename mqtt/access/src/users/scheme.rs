//! Hashes passwords, and validates hashes imported from other systems.

use argon2::password_hash::phc::{Output, ParamsString, Salt};
use argon2::{Algorithm, Argon2, Params, Version};

use super::digest::{DigestName, MacName, SaltPosition};
use super::hash::{Form, PasswordHash};
use super::scratch::Scratch;
use crate::secret::{Secret, hex};

/// The password hashing of one authenticator (`password_hash_algorithm` in A-8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HashScheme {
    /// The recommended scheme: 19 MiB, two passes and a parallelism of 1, or about 20 ms on one
    /// core.
    Argon2id,
    /// Hexadecimal digest of salt and password.
    Digest {
        name: DigestName,
        salt_position: SaltPosition,
    },
    /// The file or configuration contains the plain password. It is converted to salted SHA-256, so
    /// that the password itself is never stored.
    Plain,
    Bcrypt {
        salt_rounds: u32,
    },
    /// PBKDF2. `dk_length` is the key length in bytes, and defaults to the length of the digest.
    Pbkdf2 {
        mac: MacName,
        iterations: u32,
        dk_length: Option<u32>,
    },
}

/// Why a hash or the parameters of a scheme were rejected. Never contains the hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadHash {
    #[error(
        "the hash does not have the format of the configured algorithm ({expected}); check password_hash_algorithm"
    )]
    Form { expected: &'static str },
    #[error(
        "the hash is too expensive to verify ({limit}); hash the password again with a lower cost"
    )]
    TooCostly { limit: &'static str },
    #[error("the parameters of the password hashing are out of range ({limit})")]
    Parameters { limit: &'static str },
    #[error("expected NAME:HASH as written by mosquitto_passwd; set the password again with it")]
    Mosquitto,
    #[error("salt_base64 is not base64")]
    Salt,
}

const ARGON2_MEMORY_KIB: u32 = 19 * 1024;
const ARGON2_PASSES: u32 = 2;
const BCRYPT_COST_MAX: u32 = 15;
const PBKDF2_ITERATIONS_MAX: u32 = 10_000_000;
const PBKDF2_BYTES_MAX: usize = 1024;
/// With a shorter key, wrong passwords match too easily.
const PBKDF2_NEW_BYTES_MIN: usize = 16;
/// bcrypt ignores the rest of a longer password.
const BCRYPT_PASSWORD_BYTES_MAX: usize = 72;

impl HashScheme {
    /// The scheme for new passwords if the configuration names this one: itself if it is salted
    /// SHA-2, PBKDF2 or bcrypt, and otherwise argon2id.
    #[must_use]
    pub fn for_new_passwords(self) -> Self {
        let is_fit = match self {
            Self::Argon2id | Self::Bcrypt { .. } => true,
            Self::Plain => false,
            Self::Digest { name, salt_position } => {
                matches!(name, DigestName::Sha256 | DigestName::Sha512)
                    && salt_position != SaltPosition::Disable
            }
            Self::Pbkdf2 { mac, iterations, dk_length } => {
                let bytes = pbkdf2_bytes(mac, iterations, dk_length);
                mac != MacName::Md5 && bytes.is_ok_and(|bytes| bytes >= PBKDF2_NEW_BYTES_MIN)
            }
        };
        if is_fit { self } else { Self::Argon2id }
    }

    /// This scheme, or argon2id if this one would ignore a part of `password`.
    #[must_use]
    pub fn covering(self, password: &Secret) -> Self {
        let is_long = password.expose().len() > BCRYPT_PASSWORD_BYTES_MAX;
        if is_long && matches!(self, Self::Bcrypt { .. }) { Self::Argon2id } else { self }
    }

    /// Hashes a new password. `salt` must be random. Schemes with a text salt use its 32
    /// hexadecimal digits.
    ///
    /// Cost: see [`PasswordHash::verify`].
    ///
    /// # Errors
    /// [`BadHash::Parameters`].
    pub fn hash(
        &self,
        password: &Secret,
        salt: [u8; 16],
        scratch: &mut Scratch,
    ) -> Result<PasswordHash, BadHash> {
        let password = password.expose().as_bytes();
        let form = match *self {
            Self::Argon2id => Form::Argon2id { phc: argon2id(password, &salt, scratch)? },
            Self::Digest { name, salt_position } => {
                digest_form(name, salt_position, hex(&salt), password)
            }
            Self::Plain => {
                digest_form(DigestName::Sha256, SaltPosition::Prefix, hex(&salt), password)
            }
            Self::Bcrypt { salt_rounds } => {
                let limit = "salt_rounds must be 4 to 15";
                if salt_rounds > BCRYPT_COST_MAX {
                    return Err(BadHash::Parameters { limit });
                }
                let parts = bcrypt::hash_with_salt(password, salt_rounds, salt);
                Form::Bcrypt {
                    crypt: parts.map_err(|_| BadHash::Parameters { limit })?.to_string(),
                }
            }
            Self::Pbkdf2 { mac, iterations, dk_length } => {
                let bytes = pbkdf2_bytes(mac, iterations, dk_length)?;
                let salt = hex(&salt);
                let hash = hex(&mac.derive(password, salt.as_bytes(), iterations, bytes));
                Form::Pbkdf2 { mac, iterations, salt: salt.into(), hash }
            }
        };
        Ok(PasswordHash(form))
    }

    /// Returns a dummy hash that matches no password but takes as long to verify as a real one, so
    /// that response times do not reveal which users exist.
    pub fn decoy(&self) -> PasswordHash {
        let zeros = |bytes| "00".repeat(bytes);
        PasswordHash(match *self {
            Self::Argon2id => {
                let (salt, hash) = ("A".repeat(22), "A".repeat(43));
                let cost = format!("m={ARGON2_MEMORY_KIB},t={ARGON2_PASSES},p=1");
                Form::Argon2id { phc: format!("$argon2id$v=19${cost}${salt}${hash}") }
            }
            Self::Bcrypt { salt_rounds } => {
                Form::Bcrypt { crypt: format!("$2b${salt_rounds:02}${}", ".".repeat(53)) }
            }
            Self::Pbkdf2 { mac, iterations, dk_length } => {
                let bytes = pbkdf2_bytes(mac, iterations, dk_length).unwrap_or(mac.bytes());
                Form::Pbkdf2 { mac, iterations, salt: zeros(16).into(), hash: zeros(bytes) }
            }
            Self::Plain | Self::Digest { .. } => {
                let (name, salt_position) = match *self {
                    Self::Digest { name, salt_position } => (name, salt_position),
                    _ => (DigestName::Sha256, SaltPosition::Prefix),
                };
                let hash = zeros(name.bytes());
                Form::Digest { name, salt_position, salt: zeros(16).into(), hash }
            }
        })
    }

    /// Imports a hash made by another system. `salt` is empty if the hash format includes the salt.
    ///
    /// # Errors
    /// [`BadHash`] if the hash does not have this scheme's format, or is too expensive to verify.
    pub fn adopt(&self, hash: &str, salt: &str) -> Result<PasswordHash, BadHash> {
        let form = match *self {
            Self::Argon2id => adopt_argon2id(hash)?,
            Self::Digest { name, salt_position } => {
                let hash = hex_text(hash).filter(|hash| hash.len() == name.bytes() * 2);
                let hash = hash.ok_or(BadHash::Form {
                    expected: "hexadecimal digits, two per byte of the digest",
                })?;
                Form::Digest { name, salt_position, salt: salt.to_owned().into(), hash }
            }
            // With this scheme, `hash` is the plain password, so hash it here.
            Self::Plain => digest_form(
                DigestName::Sha256,
                SaltPosition::Prefix,
                salt.to_owned(),
                hash.as_bytes(),
            ),
            Self::Bcrypt { .. } => {
                let parts: bcrypt::HashParts = hash
                    .parse()
                    .map_err(|_| BadHash::Form { expected: "$2b$<cost>$ and 53 characters" })?;
                if parts.get_cost() > BCRYPT_COST_MAX {
                    return Err(BadHash::TooCostly { limit: "bcrypt cost at most 15" });
                }
                Form::Bcrypt { crypt: hash.to_owned() }
            }
            Self::Pbkdf2 { mac, iterations, dk_length } => {
                let bytes = pbkdf2_bytes(mac, iterations, dk_length)?;
                let hash = hex_text(hash).filter(|hash| hash.len() == bytes * 2);
                let hash = hash.ok_or(BadHash::Form {
                    expected: "hexadecimal digits, two per byte of dk_length",
                })?;
                Form::Pbkdf2 { mac, iterations, salt: salt.to_owned().into(), hash }
            }
        };
        Ok(PasswordHash(form))
    }
}

fn digest_form(
    name: DigestName,
    salt_position: SaltPosition,
    salt: String,
    password: &[u8],
) -> Form {
    let hash = hex(&name.digest(salt_position, salt.as_bytes(), password));
    let salt = if salt_position == SaltPosition::Disable { String::new() } else { salt };
    Form::Digest { name, salt_position, salt: salt.into(), hash }
}

/// Validates hexadecimal text and converts it to lower case, because A-8 compares hashes
/// case-insensitively.
fn hex_text(text: &str) -> Option<String> {
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hex.then(|| text.to_ascii_lowercase())
}

fn pbkdf2_bytes(mac: MacName, iterations: u32, dk_length: Option<u32>) -> Result<usize, BadHash> {
    let bytes = dk_length.map_or(mac.bytes(), |bytes| bytes as usize);
    if iterations == 0 || iterations > PBKDF2_ITERATIONS_MAX {
        return Err(BadHash::Parameters { limit: "iterations must be 1 to 10000000" });
    }
    if bytes == 0 || bytes > PBKDF2_BYTES_MAX {
        return Err(BadHash::Parameters { limit: "dk_length must be 1 to 1024" });
    }
    Ok(bytes)
}

fn argon2id(password: &[u8], salt: &[u8; 16], scratch: &mut Scratch) -> Result<String, BadHash> {
    let limit = BadHash::Parameters { limit: "the password must be shorter than 4 GiB" };
    let params = Params::new(ARGON2_MEMORY_KIB, ARGON2_PASSES, 1, None)
        .expect("the constants are in argon2's range");
    let encoded_params =
        ParamsString::try_from(&params).expect("the constant parameters can be encoded");
    let blocks = scratch.blocks(params.block_count());
    let mut hash = [0; Params::DEFAULT_OUTPUT_LEN];
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into_with_memory(password, salt, &mut hash, blocks)
        .map_err(|_| limit)?;
    let hash = argon2::PasswordHash {
        algorithm: Algorithm::Argon2id.ident(),
        version: Some(Version::V0x13.into()),
        params: encoded_params,
        salt: Some(Salt::new(salt).expect("16 bytes is a valid salt length")),
        hash: Some(Output::new(&hash).expect("32 bytes is a valid hash length")),
    };
    Ok(hash.to_string())
}

fn adopt_argon2id(hash: &str) -> Result<Form, BadHash> {
    const WRONG: BadHash = BadHash::Form { expected: "$argon2id$v=19$m=…,t=…,p=…$salt$hash" };
    let parsed = argon2::PasswordHash::new(hash).map_err(|_| WRONG)?;
    let params = Params::try_from(&parsed).map_err(|_| WRONG)?;
    if parsed.algorithm.as_str() != "argon2id" || parsed.salt.is_none() || parsed.hash.is_none() {
        return Err(WRONG);
    }
    // Reject expensive argon2 parameters, because every connection attempt verifies the hash.
    if params.m_cost() > 256 * 1024 || params.t_cost() > 16 || params.p_cost() > 16 {
        return Err(BadHash::TooCostly { limit: "argon2id with at most m=262144, t=16, p=16" });
    }
    Ok(Form::Argon2id { phc: hash.to_owned() })
}
