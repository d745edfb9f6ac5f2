//! Imports users from a CSV or JSON file (A-8). Any error stops the import. Errors never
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

impl ImportKind {
    /// Guesses the kind of a CSV or JSON file: `Hash` if any user has a `password_hash`.
    #[must_use]
    pub fn of(text: &str) -> Self {
        let rows = rows_of(text, Self::Hash).unwrap_or_default();
        let has_hash = |row: &Row| row.password_hash.as_ref().is_some_and(|it| !it.is_empty());
        let has_only_hashes = || !is_json(text) && csv_rows(text, Self::Plain).is_err();
        let is_hash = rows.iter().flatten().any(|(_, row)| has_hash(row))
            || !rows.is_empty() && has_only_hashes();
        if is_hash { Self::Hash } else { Self::Plain }
    }
}

/// A valid user of a file.
#[derive(Debug)]
pub struct UserEntry {
    pub place: ImportedUser,
    /// While `password` is still to be hashed, this user has a hash that matches no password.
    pub user: User,
    /// The password, in a file of [`ImportKind::Plain`].
    pub password: Option<Secret>,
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

/// Reads every user of a JSON or CSV file, or the error in its place. An unreadable file gives one
/// error. The slow hashing of plain passwords is left to the caller, so `scheme` is only for hashes.
pub fn read_users(
    text: &str,
    kind: ImportKind,
    scheme: &HashScheme,
    salts: impl FnMut() -> [u8; 16],
) -> Vec<Result<UserEntry, ImportError>> {
    let rows = rows_of(text, kind).unwrap_or_else(|error| vec![Err(error)]);
    let is_plain = kind == ImportKind::Plain;
    let mut convert = converter(kind, if is_plain { &HashScheme::Plain } else { scheme }, salts);
    let entry = |row: Result<(ImportedUser, Row), ImportError>| {
        let (place, row) = row?;
        let password = row.password.clone().filter(|_| is_plain);
        let mut user = convert(place, row)?;
        if is_plain {
            user.password = HashScheme::Plain.decoy();
        }
        Ok(UserEntry { place, user, password })
    };
    rows.into_iter().map(entry).collect()
}

fn is_json(text: &str) -> bool {
    text.trim_start().starts_with(['[', '{'])
}

fn rows_of(text: &str, kind: ImportKind) -> Result<Rows, ImportError> {
    if is_json(text) { json_rows(text) } else { csv_rows(text, kind) }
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
    salts: impl FnMut() -> [u8; 16],
) -> Result<Vec<User>, ImportError> {
    let mut convert = converter(kind, scheme, salts);
    rows.into_iter().map(|row| row.and_then(|(entry, row)| convert(entry, row))).collect()
}

/// Returns a function that makes a user of each row of one file.
fn converter(
    kind: ImportKind,
    scheme: &HashScheme,
    mut salts: impl FnMut() -> [u8; 16],
) -> impl FnMut(ImportedUser, Row) -> Result<User, ImportError> {
    let (mut seen, mut scratch) = (BTreeSet::new(), Scratch::default());
    move |entry: ImportedUser, row: Row| {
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
        Ok(User { user_id, password, is_superuser, namespace })
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_of_a_file_is_recognised_by_its_fields() {
        let table = [
            ("user_id,password\nann,p\n", ImportKind::Plain),
            ("user_id,password,password_hash\nann,p,\n", ImportKind::Plain),
            ("user_id,password_hash\nann,00\n", ImportKind::Hash),
            ("user_id,password_hash\nann,\n", ImportKind::Hash),
            (r#"[{"user_id":"ann","password":"password_hash"}]"#, ImportKind::Plain),
            (r#"[{"user_id":"ann","password_hash":"00"}]"#, ImportKind::Hash),
            ("", ImportKind::Plain),
        ];
        for (text, kind) in table {
            assert_eq!(ImportKind::of(text), kind, "{text}");
        }
    }

    #[test]
    fn reading_continues_after_an_error_and_keeps_each_password_with_its_user() {
        let text = "user_id,password\n,lost\nann,one\nann,again\nbob,two\n";
        let read = read_users(text, ImportKind::Plain, &HashScheme::Plain, || [0; 16]);
        let login = |it: &UserEntry| {
            format!("{} {}", it.user.user_id, it.password.as_ref().map_or("", Secret::expose))
        };
        assert_eq!(Vec::from_iter(read.iter().flatten().map(login)), ["ann one", "bob two"]);
        assert_eq!(read.iter().filter(|it| it.is_err()).count(), 2);
    }
}
