//! mosquitto's `password_file`: a `name:hash` line per user, where each hash names its algorithm.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use super::{
    BadHash, DigestName, HashScheme, ImportError, ImportedUser, MacName, PasswordHash,
    SaltPosition, User,
};
use crate::secret::hex;

const NOT_A_HASH: BadHash = BadHash::Mosquitto;

/// Reads the users of a password file.
///
/// # Errors
/// [`ImportError`] for the first bad line.
pub fn import_mosquitto(text: &str) -> Result<Vec<User>, ImportError> {
    let (mut seen, mut users) = (BTreeSet::new(), Vec::new());
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let entry = ImportedUser::Line(number);
        let (name, stored) = line.split_once(':').unwrap_or_default();
        let password =
            hash(stored.trim()).map_err(|source| ImportError::BadHash { entry, source })?;
        if !seen.insert(name.trim()) {
            return Err(ImportError::Duplicate { entry });
        }
        users.push(User {
            user_id: name.trim().to_owned(),
            password,
            is_superuser: false,
            namespace: None,
        });
    }
    Ok(users)
}

fn hash(text: &str) -> Result<PasswordHash, BadHash> {
    let (scheme, salt, hash) = match text.split('$').collect::<Vec<_>>()[..] {
        ["", "argon2id", ..] => return HashScheme::Argon2id.adopt(text, ""),
        ["", "6", salt, hash] => (
            HashScheme::Digest { name: DigestName::Sha512, salt_position: SaltPosition::Suffix },
            salt,
            hash,
        ),
        ["", "7", iterations, salt, hash] => {
            let iterations = iterations.parse().map_err(|_| NOT_A_HASH)?;
            (HashScheme::Pbkdf2 { mac: MacName::Sha512, iterations, dk_length: None }, salt, hash)
        }
        _ => return Err(NOT_A_HASH),
    };
    let decode = |text| BASE64_STANDARD.decode(text).map_err(|_| NOT_A_HASH);
    let hash = scheme.adopt(&hex(&decode(hash)?), "").map_err(|_| NOT_A_HASH)?;
    Ok(hash.with_binary_salt(decode(salt)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Scratch;

    /// Written by mosquitto_passwd 2.0.11, with and without `-H sha512`.
    const FILE: &str = "# staff\r\n\
        ann:$7$101$kEn0dwQMSmYif+mt$8RdwKMWz4jL4Ltb/Or+a2IgqXMy0LX6rJWvsGEqi3Uqd/f1vZrM04W2VfGIqvYHuhYJsiygYGxmxkwaFO7cymg==\r\n\
        bob:$6$vLfHcAw3YcbNhWTx$bIWoVV9VRs31zrgwbdNG5IwQUjw3dvF6v49A9easZYCINYtksgjXWnNeBK+DCTXh/ak3M+oCf0yjZfR6ZX8anA==\n";

    #[test]
    fn file_may_mix_mosquitto_1_and_2_hashes() {
        let users = import_mosquitto(FILE).unwrap();
        let fits = |password: &[u8]| -> Vec<bool> {
            users
                .iter()
                .map(|user| user.password.verify(password, &mut Scratch::default()))
                .collect()
        };
        assert_eq!([fits(b"her-secret"), fits(b"his-secret")], [[true, false], [false, true]]);
    }

    #[test]
    fn unhashed_password_is_rejected_with_its_line_number() {
        let error = import_mosquitto(&format!("{FILE}eve:plain")).unwrap_err();
        assert_eq!(
            error,
            ImportError::BadHash { entry: ImportedUser::Line(4), source: NOT_A_HASH }
        );
    }
}
