//! The built-in user database: user IDs and their password hashes.

mod digest;
mod hash;
mod import;
mod mosquitto;
mod scheme;
mod scratch;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use digest::{DigestName, MacName, SaltPosition};
pub use hash::PasswordHash;
pub use import::{
    ImportError, ImportKind, ImportedUser, UserEntry, import_csv, import_json, read_users,
    user_file_warning,
};
pub use mosquitto::import_mosquitto;
pub use scheme::{BadHash, HashScheme};
pub use scratch::Scratch;

/// The CONNECT field that identifies the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UserIdType {
    Username,
    ClientId,
}

/// A built-in user. Does not implement serde, so that the hash cannot leak into an API response;
/// use [`to_record`](Self::to_record) to store it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    pub user_id: String,
    pub password: PasswordHash,
    pub is_superuser: bool,
    pub namespace: Option<String>,
}

/// The stored form of a user. The tag `v` is the format version.
#[derive(Serialize, Deserialize)]
#[serde(tag = "v", deny_unknown_fields)]
enum UserRecord {
    #[serde(rename = "1")]
    V1 {
        user_id: String,
        password: PasswordHash,
        is_superuser: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        namespace: Option<String>,
        /// The marker of a record that was copied from another region.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        copy: bool,
    },
}

impl User {
    /// Serializes the user, including the password hash, as JSON for the replicated state.
    pub fn to_record(&self) -> String {
        let record = UserRecord::V1 {
            user_id: self.user_id.clone(),
            password: self.password.clone(),
            is_superuser: self.is_superuser,
            namespace: self.namespace.clone(),
            copy: false,
        };
        serde_json::to_string(&record).expect("the record has string keys only")
    }

    /// # Errors
    /// When the text is not a user record of a known version. The error holds no secret.
    pub fn from_record(record: &str) -> Result<Self, BadRecord> {
        let UserRecord::V1 { user_id, password, is_superuser, namespace, copy: _ } =
            serde_json::from_str(record).map_err(|error| BadRecord::new(&error))?;
        Ok(Self { user_id, password, is_superuser, namespace })
    }

    /// Reads only the superuser flag of a record, without allocating, for a search of all users.
    /// `None` if the text is not a record of a known version.
    pub fn is_superuser_in(record: &str) -> Option<bool> {
        #[derive(Deserialize)]
        struct Flag<'a> {
            v: &'a str,
            is_superuser: bool,
        }
        let Flag { v, is_superuser } = serde_json::from_str(record).ok()?;
        (v == "1").then_some(is_superuser)
    }
}

/// A stored record cannot be parsed. Only the position is reported, because a JSON error may quote
/// secrets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the stored record cannot be read (line {line}, column {column}); restore it from a backup or add it again"
)]
pub struct BadRecord {
    line: usize,
    column: usize,
}

impl BadRecord {
    pub(crate) fn new(error: &serde_json::Error) -> Self {
        Self { line: error.line(), column: error.column() }
    }
}

/// All users of one authenticator.
#[derive(Debug, Clone)]
pub struct UserStore {
    user_id_type: UserIdType,
    users: BTreeMap<String, User>,
}

impl UserStore {
    /// An empty store.
    pub fn new(user_id_type: UserIdType) -> Self {
        Self { user_id_type, users: BTreeMap::new() }
    }

    pub fn get(&self, user_id: &str) -> Option<&User> {
        self.users.get(user_id)
    }

    /// Iterates over all users, ordered by ID.
    pub fn iter(&self) -> impl Iterator<Item = &User> {
        self.users.values()
    }

    /// Adds or replaces a user, and returns the replaced one.
    #[cfg(test)]
    pub fn insert(&mut self, user: User) -> Option<User> {
        self.users.insert(user.user_id.clone(), user)
    }

    /// Adds the users that do not exist yet, and returns how many were added.
    pub fn bootstrap(&mut self, users: impl IntoIterator<Item = User>) -> usize {
        let before = self.users.len();
        for user in users {
            self.users.entry(user.user_id.clone()).or_insert(user);
        }
        self.users.len() - before
    }

    /// Finds the user for a CONNECT, by username or client ID as configured.
    pub fn find(&self, client_id: &str, username: Option<&str>) -> Option<&User> {
        self.users.get(match self.user_id_type {
            UserIdType::Username => username?,
            UserIdType::ClientId => client_id,
        })
    }
}

#[cfg(test)]
mod tests;
