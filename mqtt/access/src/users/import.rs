//! Imports users from a CSV or JSON file. The first error stops the import. Errors never
//! quote the file, because a misaligned column could expose a password.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;

use super::{BadHash, HashScheme, PasswordHash, Scratch, User};
use crate::secret::Secret;
use crate::table::{BadLine, Table};

/// The columns that are read. `username` is another name for `user_id`.
const COLUMNS: [&str; 8] = [
    "user_id",
    "username",
    "password",
    "password_hash",
    "salt",
    "salt_base64",
    "is_superuser",
    "namespace",
];

/// Whether the file contains plain passwords or hashes (`bootstrap_type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportKind {
    /// `user_id,password,is_superuser`; the passwords are hashed with the configured scheme.
    Plain,
    /// `user_id,password_hash,salt,is_superuser`; the hashes must use the configured scheme.
    Hash,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    #[error(
        "the file has no header line with the column {column:?}; add it, or check bootstrap_type"
    )]
    MissingColumn { column: &'static str },
    #[error("{}", BadLine(*line))]
    BadLine { line: u64 },
    #[error(
        "line {line}, column {column}: the file is not a JSON array of objects with text values"
    )]
    BadJson { line: u64, column: u64 },
    #[error("{entry}: {field} is missing or empty; fill it in, or check bootstrap_type")]
    MissingValue { entry: ImportedUser, field: &'static str },
    #[error("{entry}: is_superuser is neither true nor false")]
    BadFlag { entry: ImportedUser },
    #[error("{entry}: duplicate user; remove one of the two entries")]
    Duplicate { entry: ImportedUser },
    #[error("{entry}: the password cannot be used")]
    BadHash {
        entry: ImportedUser,
        #[source]
        source: BadHash,
    },
}

/// The position of a user in the file: a CSV line, or a JSON array element counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum ImportedUser {
    #[display("line {_0}")]
    Line(u64),
    #[display("user {_0} of the array")]
    Element(u64),
}

/// The raw fields of one user in the file.
#[derive(Deserialize)]
struct Row {
    user_id: Option<String>,
    password: Option<Secret>,
    password_hash: Option<Secret>,
    salt: Option<Secret>,
    /// An alternative to `salt` for binary salts.
    salt_base64: Option<Secret>,
    #[serde(default)]
    is_superuser: Flag,
    namespace: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(untagged)]
enum Flag {
    Bool(bool),
    Number(u8),
    Text(String),
    #[default]
    Absent,
}

/// Reads users from CSV. Columns may be in any order, and unknown ones are ignored. Lines that
/// start with `#` are comments. A name that starts with `#`, or a value with surrounding spaces,
/// must be quoted. The delimiter may be a comma, semicolon, tab or `|`.
///
/// `salts` gives a random salt for each password. Cost: one hash per user with [`ImportKind::Plain`].
///
/// # Errors
/// [`ImportError`] for the first invalid line.
pub fn import_csv(
    text: &str,
    kind: ImportKind,
    scheme: &HashScheme,
    salts: impl FnMut() -> [u8; 16],
) -> Result<Vec<User>, ImportError> {
    collect(csv_rows(text, kind)?, kind, scheme, salts)
}

/// The users of a file with their positions, or the errors in their lines.
type Rows = Vec<Result<(ImportedUser, Row), ImportError>>;

fn csv_rows(text: &str, kind: ImportKind) -> Result<Rows, ImportError> {
    let table = Table::new(text, &COLUMNS);
    let has = |column| table.find(column).is_some();
    let id_column = if has("user_id") || !has("username") { "user_id" } else { "username" };
    let password_column = match kind {
        ImportKind::Plain => "password",
        ImportKind::Hash => "password_hash",
    };
    if let Some(column) = [id_column, password_column].into_iter().find(|column| !has(column)) {
        return Err(ImportError::MissingColumn { column });
    }
    let rows = table.rows().map(|row| {
        let row = row.map_err(|BadLine(line)| ImportError::BadLine { line })?;
        let line = row.line;
        // Two stray quotes absorb the lines between them. Only ignored columns may span lines.
        let spans_lines = COLUMNS.iter().filter_map(|it| row.get(it)).any(|it| it.contains('\n'));
        if spans_lines || !row.is_complete() {
            return Err(ImportError::BadLine { line });
        }
        let value = |column: &str| row.get(column).map(str::to_owned);
        let row = Row {
            user_id: value(id_column),
            password: value("password").map(Secret::new),
            password_hash: value("password_hash").map(Secret::new),
            salt: value("salt").map(Secret::new),
            salt_base64: value("salt_base64").map(Secret::new),
            is_superuser: value("is_superuser").map_or(Flag::Absent, Flag::Text),
            namespace: value("namespace"),
        };
        Ok((ImportedUser::Line(line), row))
    });
    Ok(rows.collect())
}

/// Returns a warning if an ignored column or key looks like a misspelling of `is_superuser`.
pub fn user_file_warning(text: &str) -> Option<String> {
    let resembles_superuser = |name: &str| {
        let letters: String = name.chars().filter(char::is_ascii_alphabetic).collect();
        ["superuser", "issuperuser", "admin", "isadmin"].contains(&&*letters.to_lowercase())
            && !name.trim().trim_matches('"').eq_ignore_ascii_case("is_superuser")
    };
    let advice = "is ignored and grants no superuser rights; call it is_superuser";
    if let Ok(rows) = serde_json::from_str::<Vec<serde_json::Map<String, serde_json::Value>>>(text)
    {
        let (number, name) = (1..).zip(&rows).find_map(|(number, row)| {
            Some((number, row.keys().find(|it| resembles_superuser(it))?))
        })?;
        return Some(format!("{}: the key {name:?} {advice}", ImportedUser::Element(number)));
    }
    let table = Table::new(text, &COLUMNS);
    let name = table.columns().find(|name| resembles_superuser(name))?;
    Some(format!("line {}: the column {name:?} {advice}", table.header_line()))
}

/// Reads users from a JSON array of objects with the keys of the CSV columns.
///
/// # Errors
/// As [`import_csv`].
pub fn import_json(
    text: &str,
    kind: ImportKind,
    scheme: &HashScheme,
    salts: impl FnMut() -> [u8; 16],
) -> Result<Vec<User>, ImportError> {
    collect(json_rows(text)?, kind, scheme, salts)
}

/// Reads users with plain passwords from JSON or CSV, and leaves the slow hashing to the caller.
/// Each user comes with its password, and with a hash that matches no password.
///
/// # Errors
/// As [`import_csv`].
pub fn import_passwords(text: &str, is_json: bool) -> Result<Vec<(User, Secret)>, ImportError> {
    let rows = if is_json { json_rows(text) } else { csv_rows(text, ImportKind::Plain) }?;
    let passwords =
        Vec::from_iter(rows.iter().flatten().filter_map(|(_, row)| row.password.clone()));
    let users = collect(rows, ImportKind::Plain, &HashScheme::Plain, || [0; 16])?;
    let locked = users.into_iter().map(|user| User { password: HashScheme::Plain.decoy(), ..user });
    Ok(locked.zip(passwords).collect())
}

fn json_rows(text: &str) -> Result<Rows, ImportError> {
    let rows: Vec<Row> =
        serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| {
            ImportError::BadJson { line: error.line() as u64, column: error.column() as u64 }
        })?;
    let rows = (1..).zip(rows).map(|(index, row)| Ok((ImportedUser::Element(index), row)));
    Ok(rows.collect())
}

fn collect(
    rows: Rows,
    kind: ImportKind,
    scheme: &HashScheme,
    mut salts: impl FnMut() -> [u8; 16],
) -> Result<Vec<User>, ImportError> {
    let (mut seen, mut users) = (BTreeSet::new(), Vec::new());
    let mut scratch = Scratch::default();
    for row in rows {
        let (entry, row) = row?;
        let missing = |field| ImportError::MissingValue { entry, field };
        let user_id = row.user_id.filter(|id| !id.is_empty()).ok_or_else(|| missing("user_id"))?;
        let password = match kind {
            ImportKind::Plain => {
                let password = row
                    .password
                    .filter(|secret| !secret.is_empty())
                    .ok_or_else(|| missing("password"))?;
                scheme.hash(&password, salts(), &mut scratch)
            }
            ImportKind::Hash => {
                let hash = row
                    .password_hash
                    .filter(|hash| !hash.is_empty())
                    .ok_or_else(|| missing("password_hash"))?;
                match scheme {
                    // With the `plain` scheme, the hash column contains the password itself.
                    HashScheme::Plain => scheme.hash(&hash, salts(), &mut scratch),
                    _ => adopt(scheme, &hash, row.salt, row.salt_base64),
                }
            }
        };
        let password = password.map_err(|source| ImportError::BadHash { entry, source })?;
        let is_superuser = flag(&row.is_superuser).ok_or(ImportError::BadFlag { entry })?;
        if !seen.insert(user_id.clone()) {
            return Err(ImportError::Duplicate { entry });
        }
        let namespace = row.namespace.filter(|namespace| !namespace.is_empty());
        users.push(User { user_id, password, is_superuser, namespace });
    }
    Ok(users)
}

fn adopt(
    scheme: &HashScheme,
    hash: &Secret,
    salt: Option<Secret>,
    salt_base64: Option<Secret>,
) -> Result<PasswordHash, BadHash> {
    let hash = scheme.adopt(hash.expose(), salt.unwrap_or_default().expose())?;
    let Some(salt) = salt_base64.filter(|salt| !salt.is_empty()) else { return Ok(hash) };
    Ok(hash.with_binary_salt(BASE64_STANDARD.decode(salt.expose()).map_err(|_| BadHash::Salt)?))
}

/// Parses `is_superuser`. A missing or empty value means false, and an invalid one gives `None`.
fn flag(flag: &Flag) -> Option<bool> {
    match flag {
        Flag::Absent => Some(false),
        Flag::Bool(flag) => Some(*flag),
        Flag::Number(0) => Some(false),
        Flag::Number(1) => Some(true),
        Flag::Number(_) => None,
        Flag::Text(text) => match text.trim().to_ascii_lowercase().as_str() {
            "true" | "yes" | "1" => Some(true),
            "false" | "no" | "0" | "" => Some(false),
            _ => None,
        },
    }
}
