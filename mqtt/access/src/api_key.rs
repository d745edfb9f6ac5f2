//! Keys of the management API (A-4).

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use strum::{Display, EnumString};

use crate::secret::{Secret, hex, same_bytes};
use crate::users::BadRecord;

/// What a caller of the management API may do.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Display, EnumString,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "snake_case", ascii_case_insensitive)]
#[strum(parse_err_ty = UnknownRole, parse_err_fn = unknown_role)]
pub enum Role {
    /// May use all endpoints.
    #[default]
    Administrator,
    /// May use GET requests only.
    Viewer,
    /// May use the publish endpoints only. Available for API keys, not for users.
    Publisher,
}

/// The string is not the name of a role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the role is unknown; use administrator, viewer or publisher")]
pub struct UnknownRole;

fn unknown_role(_: &str) -> UnknownRole {
    UnknownRole
}

/// Salted SHA-256 of an API secret.
///
/// API secrets are long and random (generated ones have 256 bits), so guessing is infeasible and a
/// slow hash would only delay every request. User-chosen passwords are hashed with
/// [`HashScheme`](crate::HashScheme) instead.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("***")]
pub struct ApiSecretHash {
    salt: String,
    hash: String,
}

impl ApiSecretHash {
    /// Hashes an API secret with `salt`, which must be random.
    pub fn new(secret: &Secret, salt: [u8; 16]) -> Self {
        let salt = hex(&salt);
        let hash = Self::digest(&salt, secret.expose());
        Self { salt, hash }
    }

    pub fn verify(&self, secret: &str) -> bool {
        same_bytes(Self::digest(&self.salt, secret).as_bytes(), self.hash.as_bytes())
    }

    fn digest(salt: &str, secret: &str) -> String {
        hex(&Sha256::new().chain_update(salt).chain_update(secret).finalize())
    }
}

/// An API key. Only [`to_record`](Self::to_record) exposes the hash of its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiKey {
    pub key: String,
    pub secret: ApiSecretHash,
    pub role: Role,
    /// The scopes that the key is limited to; `None` means all scopes of its role.
    pub scopes: Option<Vec<String>>,
}

/// The stored form of an API key. The tag `v` is the format version.
#[derive(Serialize, Deserialize)]
#[serde(tag = "v", deny_unknown_fields)]
enum ApiKeyRecord {
    #[serde(rename = "1")]
    V1 {
        key: String,
        secret: ApiSecretHash,
        role: Role,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        scopes: Option<Vec<String>>,
    },
}

impl ApiKey {
    /// Whether the key covers a scope such as `cluster_operations`.
    pub fn has_scope(&self, scope: &str) -> bool {
        self.scopes.as_ref().is_none_or(|scopes| scopes.iter().any(|own| own == scope))
    }

    /// Serializes the key, including its hash, as JSON for the replicated state.
    pub fn to_record(&self) -> String {
        let record = ApiKeyRecord::V1 {
            key: self.key.clone(),
            secret: self.secret.clone(),
            role: self.role,
            scopes: self.scopes.clone(),
        };
        serde_json::to_string(&record).expect("the record has string keys only")
    }

    /// # Errors
    /// When the text is not a key record of a known version.
    pub fn from_record(record: &str) -> Result<Self, BadRecord> {
        let ApiKeyRecord::V1 { key, secret, role, scopes } =
            serde_json::from_str(record).map_err(|error| BadRecord::new(&error))?;
        Ok(Self { key, secret, role, scopes })
    }
}

/// An error in an API key bootstrap file. Messages never quote the line, because it contains a
/// secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ApiKeyError {
    #[error(
        "line {line}: expected key:secret, key:secret:role or key:secret:role:scope,scope (content hidden)"
    )]
    BadLine { line: usize },
    #[error(
        "line {line}: the role is unknown; use administrator, viewer or publisher (content hidden)"
    )]
    BadRole { line: usize },
    #[error(
        "line {line}: a scope is empty or contains characters other than a-z, 0-9 and _ (content hidden)"
    )]
    BadScope { line: usize },
    #[error("line {line}: there are more than {keys_max} keys; remove some")]
    TooMany { line: usize, keys_max: usize },
}

/// Maximum number of keys in a bootstrap file (A-4).
const KEYS_MAX: usize = 100;

/// One parsed line of an API key bootstrap file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiKeyLine {
    pub key: String,
    pub secret: Secret,
    pub role: Role,
    /// The scopes that the key is limited to; `None` means all scopes of its role.
    pub scopes: Option<Vec<String>>,
}

impl ApiKeyLine {
    /// Converts the line to an `ApiKey` by hashing its secret. `salt` must be random.
    pub fn hashed(&self, salt: [u8; 16]) -> ApiKey {
        ApiKey {
            key: self.key.clone(),
            secret: ApiSecretHash::new(&self.secret, salt),
            role: self.role,
            scopes: self.scopes.clone(),
        }
    }

    /// Whether `stored` has the same key, role, scopes and secret as this line.
    pub fn is(&self, stored: &ApiKey) -> bool {
        stored.key == self.key
            && stored.role == self.role
            && stored.scopes == self.scopes
            && stored.secret.verify(self.secret.expose())
    }
}

/// The character that starts a comment line.
pub const COMMENT: char = '#';

/// Parses an API key bootstrap file with one `key:secret[:role[:scope,scope…]]` per line. Blank
/// lines and lines that start with `#` are skipped. If a key occurs twice, its last line wins.
///
/// # Errors
/// [`ApiKeyError`] for the first invalid line. In that case no key of the file is returned.
pub fn parse_api_keys(text: &str) -> Result<Vec<ApiKeyLine>, ApiKeyError> {
    let mut keys: Vec<ApiKeyLine> = Vec::new();
    for (line, content) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let content = content.trim();
        if content.is_empty() || content.starts_with(COMMENT) {
            continue;
        }
        let key = parse_line(line, content)?;
        keys.retain(|other| other.key != key.key);
        keys.push(key);
        if keys.len() > KEYS_MAX {
            return Err(ApiKeyError::TooMany { line, keys_max: KEYS_MAX });
        }
    }
    Ok(keys)
}

/// Returns warnings about lines that are valid but probably mistaken. They never quote the line.
pub fn api_key_file_warnings(text: &str) -> Vec<String> {
    let warning = |(number, line): (usize, &str)| {
        let is_quote = |c: char| "\"'\u{2018}\u{2019}\u{201c}\u{201d}".contains(c);
        let parts = || line.split(':').map(str::trim);
        let advice = match () {
            () if line.starts_with(COMMENT) => return None,
            () if line.contains(" #") || line.contains("\t#") => {
                "the text from # on is part of the secret; put a comment on a line of its own"
            }
            () if parts().any(|it| it.starts_with(is_quote))
                && parts().any(|it| it.ends_with(is_quote)) =>
            {
                "the quotes are part of the key or the secret; remove them"
            }
            () => return None,
        };
        Some(format!("line {number}: {advice}"))
    };
    (1..).zip(text.lines().map(str::trim)).filter_map(warning).collect()
}

fn parse_line(line: usize, content: &str) -> Result<ApiKeyLine, ApiKeyError> {
    let mut parts = content.split(':').map(str::trim);
    let mut named =
        || parts.next().filter(|part| !part.is_empty()).ok_or(ApiKeyError::BadLine { line });
    let (key, secret) = (named()?.to_owned(), Secret::new(named()?));
    let role = match parts.next() {
        Some(role) => role.parse().map_err(|UnknownRole| ApiKeyError::BadRole { line })?,
        None => Role::default(),
    };
    let scopes = parts.next().map(|scopes| {
        let is_scope = |scope: &str| {
            let plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
            !scope.is_empty() && scope.bytes().all(plain)
        };
        let scopes: Vec<String> = scopes.split(',').map(|scope| scope.trim().to_owned()).collect();
        if scopes.iter().all(|scope| is_scope(scope)) {
            Ok(scopes)
        } else {
            Err(ApiKeyError::BadScope { line })
        }
    });
    match parts.next() {
        None => Ok(ApiKeyLine { key, secret, role, scopes: scopes.transpose()? }),
        Some(_) => Err(ApiKeyError::BadLine { line }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<ApiKey>, ApiKeyError> {
        Ok(parse_api_keys(text)?.iter().map(|line| line.hashed([7; 16])).collect())
    }

    #[test]
    fn comment_lines_are_skipped() {
        let text =
            "\u{feff}# keys of the site\n#ops:secret\n  # old:secret:viewer\r\nme:sec#ret\n#\n";
        let keys = parse(text).unwrap();
        assert_eq!(keys.len(), 1);
        assert!(keys[0].key == "me" && keys[0].secret.verify("sec#ret"));
    }

    #[test]
    fn key_file_line_matches_a_stored_key_only_with_equal_secret_role_and_scopes() {
        let lines = parse_api_keys("k:s:viewer\nk2:s:viewer").unwrap();
        let stored = lines[0].hashed([3; 16]);
        assert!(lines[0].is(&stored) && !lines[1].is(&stored));
        for changed in ["k:other:viewer", "k:s", "k:s:viewer:audit"] {
            assert!(!parse_api_keys(changed).unwrap()[0].is(&stored), "{changed}");
        }
    }

    #[test]
    fn key_file_lines_with_optional_role_and_scopes_are_parsed_a4() {
        let text = "k1: s1\n\n  k2 :s2 : viewer \r\nk3:s3:publisher:publish\nk4:s4:administrator:cluster_operations,audit\n";
        let keys = parse(text).unwrap();
        let roles: Vec<_> = keys.iter().map(|key| (key.key.as_str(), key.role)).collect();
        let expected = [
            ("k1", Role::Administrator),
            ("k2", Role::Viewer),
            ("k3", Role::Publisher),
            ("k4", Role::Administrator),
        ];
        assert_eq!(roles, expected);
        assert!(keys[1].secret.verify("s2") && !keys[1].secret.verify("s1"));
        assert!(keys[0].has_scope("cluster_operations") && keys[3].has_scope("audit"));
        assert!(!keys[2].has_scope("cluster_operations"));
    }

    #[test]
    fn key_file_errors_report_the_line_number_but_do_not_quote_the_line_a4() {
        let table = [
            ("a:b\nsecret", ApiKeyError::BadLine { line: 2 }),
            (":secret", ApiKeyError::BadLine { line: 1 }),
            ("\n\nkey:", ApiKeyError::BadLine { line: 3 }),
            ("k:s:viewer:x:secret", ApiKeyError::BadLine { line: 1 }),
            ("k:s:secret", ApiKeyError::BadRole { line: 1 }),
            ("k:s:", ApiKeyError::BadRole { line: 1 }),
            ("k:s:viewer:", ApiKeyError::BadScope { line: 1 }),
            ("k:s:viewer:a,,secret", ApiKeyError::BadScope { line: 1 }),
        ];
        for (text, error) in table {
            assert_eq!(parse(text).unwrap_err(), error, "{text:?}");
            assert!(!error.to_string().contains("secret\n"));
        }
    }

    #[test]
    fn key_file_keeps_the_last_duplicate_and_rejects_over_100_keys_a4() {
        let keys = parse("k:old\nk:new:viewer").unwrap();
        assert_eq!(keys.len(), 1);
        assert!(keys[0].secret.verify("new"));
        let many: String = (0..101).map(|i| format!("k{i}:s\n")).collect();
        assert_eq!(parse(&many).unwrap_err(), ApiKeyError::TooMany { line: 101, keys_max: 100 });
    }

    #[test]
    fn key_hash_is_kept_in_the_stored_record_but_hidden_in_debug_output_a9() {
        let key = parse("k:s:viewer:audit").unwrap().remove(0);
        let record = key.to_record();
        assert!(record.starts_with(r#"{"v":"1","key":"k""#), "{record}");
        assert_eq!(ApiKey::from_record(&record).unwrap(), key);
        assert!(ApiKey::from_record(&record.replace(r#""v":"1""#, r#""v":"2""#)).is_err());
        assert!(!format!("{key:?}").contains(&key.secret.hash));
    }
}
