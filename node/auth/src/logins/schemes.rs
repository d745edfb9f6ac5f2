//! The hash schemes that the settings of an authenticator stand for.

use spanmq_access::{DigestName, HashScheme, MacName, PasswordHash, SaltPosition};
use spanmq_config::{Authenticator, BootstrapType, HashAlgorithm, HashName};

/// Returns the hash scheme for a user file. A plaintext file already reveals its passwords, so a
/// fast in-memory scheme loses nothing, and avoids computing thousands of slow hashes at startup.
pub(super) fn scheme(authenticator: &Authenticator) -> HashScheme {
    match authenticator.bootstrap_type {
        BootstrapType::Plain => HashScheme::Plain,
        _ => scheme_of(&authenticator.password_hash_algorithm),
    }
}

/// Returns the scheme for new passwords. The default name describes only imported hashes.
pub(super) fn new_scheme(algorithm: &HashAlgorithm) -> HashScheme {
    algorithm.name.map_or(HashScheme::Argon2id, |_| scheme_of(algorithm).for_new_passwords())
}

/// Returns a slow dummy hash. It costs as much as a new password's hash if that is slow, so that an
/// unknown user is refused as late as a wrong password.
pub(super) fn slow_decoy(algorithm: &HashAlgorithm) -> PasswordHash {
    let decoy = new_scheme(algorithm).decoy();
    if decoy.is_quick() { HashScheme::Argon2id.decoy() } else { decoy }
}

pub(super) fn scheme_of(algorithm: &HashAlgorithm) -> HashScheme {
    let salt_position = match algorithm.salt_position {
        spanmq_config::SaltPosition::Prefix => SaltPosition::Prefix,
        spanmq_config::SaltPosition::Suffix => SaltPosition::Suffix,
        spanmq_config::SaltPosition::Disable => SaltPosition::Disable,
    };
    let digest = |name| HashScheme::Digest { name, salt_position };
    match algorithm.imported() {
        HashName::Argon2id => HashScheme::Argon2id,
        HashName::Plain => HashScheme::Plain,
        HashName::Md5 => digest(DigestName::Md5),
        HashName::Sha => digest(DigestName::Sha),
        HashName::Sha256 => digest(DigestName::Sha256),
        HashName::Sha512 => digest(DigestName::Sha512),
        HashName::Bcrypt => HashScheme::Bcrypt { salt_rounds: algorithm.salt_rounds },
        HashName::Pbkdf2 => HashScheme::Pbkdf2 {
            mac: match algorithm.mac_fun {
                spanmq_config::MacFun::Md5 => MacName::Md5,
                spanmq_config::MacFun::Sha => MacName::Sha,
                spanmq_config::MacFun::Sha224 => MacName::Sha224,
                spanmq_config::MacFun::Sha256 => MacName::Sha256,
                spanmq_config::MacFun::Sha384 => MacName::Sha384,
                spanmq_config::MacFun::Sha512 => MacName::Sha512,
            },
            iterations: algorithm.iterations,
            dk_length: algorithm.dk_length_bytes,
        },
    }
}
