//! The stored forms of users, logins, API keys and rules: versioned text records in the replicated
//! access tables. `spanmq-state` keys them by kind and name, and the name prefixes defined here
//! separate MQTT users, web UI users and logins.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use spanmq_access::{ApiKey, PasswordHash, Role, User};
use spanmq_state::command::AccessCommand;
use spanmq_state::{AccessKind, AccessRecord, Millis, Revision, SecretText, State};

pub(crate) use spanmq_state::RECORDS_MAX;

const MQTT: &str = "mqtt/";
const DASHBOARD: &str = "dashboard/";
const TOKEN: &str = "token/";

/// Looks up an MQTT user that was created over REST, for authentication.
#[must_use]
pub fn mqtt_user(state: &State, user_id: &str) -> Option<User> {
    let record = state.access().get(AccessKind::User, &mqtt_name(user_id))?;
    User::from_record(record.record.reveal()).ok()
}

/// Whether any MQTT users were created over REST.
#[must_use]
pub fn has_mqtt_users(state: &State) -> bool {
    mqtt_users(state, None).any(|(_, it)| User::from_record(it.record.reveal()).is_ok())
}

pub(crate) fn mqtt_name(user_id: &str) -> String {
    format!("{MQTT}{user_id}")
}

pub(crate) fn dashboard_name(username: &str) -> String {
    format!("{DASHBOARD}{username}")
}

pub(crate) fn token_name(id: &str) -> String {
    format!("{TOKEN}{id}")
}

/// A user of the web UI.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DashboardUser {
    pub(crate) username: String,
    pub(crate) password: PasswordHash,
    pub(crate) role: Role,
    pub(crate) description: String,
    /// Whether the user still has the generated password that was printed at the first start.
    pub(crate) generated: bool,
    /// Whether the user still has the password that it got with a new cluster, generated or not.
    pub(crate) initial: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "v")]
enum DashboardRecord {
    /// Version 1 of a stored web UI user. `user` holds the name and password hash, encoded by
    /// `spanmq-access`.
    #[serde(rename = "1")]
    V1 {
        user: String,
        role: Role,
        description: String,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        generated: bool,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        initial: bool,
    },
}

impl DashboardUser {
    pub(crate) fn to_record(&self) -> String {
        let user = User {
            user_id: self.username.clone(),
            password: self.password.clone(),
            is_superuser: false,
            namespace: None,
        };
        let record = DashboardRecord::V1 {
            user: user.to_record(),
            role: self.role,
            description: self.description.clone(),
            generated: self.generated,
            initial: self.initial,
        };
        serde_json::to_string(&record).expect("the record has string keys only")
    }

    pub(crate) fn from_record(text: &str) -> Option<Self> {
        let DashboardRecord::V1 { user, role, description, generated, initial } =
            serde_json::from_str(text).ok()?;
        let User { user_id, password, .. } = User::from_record(&user).ok()?;
        Some(Self { username: user_id, password, role, description, generated, initial })
    }

    pub(crate) fn find(state: &State, username: &str) -> Option<(Self, Revision)> {
        let record = state.access().get(AccessKind::User, &dashboard_name(username))?;
        Some((Self::from_record(record.record.reveal())?, record.revision))
    }

    pub(crate) fn all(state: &State) -> Vec<Self> {
        let records = with_prefix(state, AccessKind::User, DASHBOARD);
        records.filter_map(|(_, record)| Self::from_record(record.record.reveal())).collect()
    }
}

/// One login. Each login stores its own token signing key, so nodes need no shared key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Login {
    pub(crate) v: u8,
    pub(crate) username: String,
    /// The random key that signs this login's token.
    pub(crate) key: String,
    pub(crate) issued_ms: Millis,
    /// Expiry time. Each renewal extends it, up to [`Login::until_ms`].
    pub(crate) expires_ms: Millis,
    /// The latest possible expiry time, which is also the token's `exp` claim.
    pub(crate) until_ms: Millis,
    /// The role of a single sign-on user, who has no user record. `None` for other logins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) role: Option<Role>,
}

impl Login {
    pub(crate) const VERSION: u8 = 1;

    pub(crate) fn to_record(&self) -> String {
        serde_json::to_string(self).expect("the record has string keys only")
    }

    pub(crate) fn from_record(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok().filter(|login: &Self| login.v == Self::VERSION)
    }

    pub(crate) fn find(state: &State, id: &str) -> Option<(Self, Revision)> {
        let record = state.access().get(AccessKind::User, &token_name(id))?;
        Some((Self::from_record(record.record.reveal())?, record.revision))
    }

    /// The logins for which `wanted` returns true, with their IDs, oldest first.
    pub(crate) fn matching(state: &State, wanted: impl Fn(&Self) -> bool) -> Vec<(String, Self)> {
        let mut found: Vec<(String, Self)> = with_prefix(state, AccessKind::User, TOKEN)
            .filter_map(|(id, record)| Some((id, Self::from_record(record.record.reveal())?)))
            .filter(|(_, login)| wanted(login))
            .collect();
        found.sort_by_key(|(_, login)| login.issued_ms);
        found
    }
}

/// An API key with its REST metadata. Keys from the bootstrap file are stored without that
/// metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredKey {
    pub(crate) name: String,
    pub(crate) desc: String,
    pub(crate) enable: bool,
    pub(crate) expires_ms: Option<Millis>,
    pub(crate) created_ms: Option<Millis>,
    pub(crate) key: ApiKey,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "named", deny_unknown_fields)]
enum KeyRecord {
    #[serde(rename = "1")]
    V1 {
        name: String,
        desc: String,
        enable: bool,
        expires_ms: Option<Millis>,
        created_ms: Option<Millis>,
        /// The key itself, as a `spanmq-access` record.
        key: String,
    },
}

impl StoredKey {
    pub(crate) fn to_record(&self) -> String {
        let record = KeyRecord::V1 {
            name: self.name.clone(),
            desc: self.desc.clone(),
            enable: self.enable,
            expires_ms: self.expires_ms,
            created_ms: self.created_ms,
            key: self.key.to_record(),
        };
        serde_json::to_string(&record).expect("the record has string keys only")
    }

    pub(crate) fn from_record(text: &str) -> Option<Self> {
        if let Ok(KeyRecord::V1 { name, desc, enable, expires_ms, created_ms, key }) =
            serde_json::from_str(text)
        {
            let key = ApiKey::from_record(&key).ok()?;
            return Some(Self { name, desc, enable, expires_ms, created_ms, key });
        }
        let key = ApiKey::from_record(text).ok()?;
        Some(Self {
            name: key.key.clone(),
            desc: String::new(),
            enable: true,
            expires_ms: None,
            created_ms: None,
            key,
        })
    }

    pub(crate) fn find(state: &State, key: &str) -> Option<Self> {
        let record = state.access().get(AccessKind::ApiKey, key)?;
        Self::from_record(record.record.reveal())
    }

    pub(crate) fn all(state: &State) -> Vec<(Self, Revision)> {
        let read = |(_, record): (String, &AccessRecord)| {
            Some((Self::from_record(record.record.reveal())?, record.revision))
        };
        with_prefix(state, AccessKind::ApiKey, "").filter_map(read).collect()
    }
}

/// The cluster-wide access rules, which every node evaluates before its own rule files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterRules {
    /// Raft index of the last change.
    pub revision: Revision,
    /// The rules in `acl.conf` syntax.
    pub text: Arc<str>,
    /// Whether the rules were copied from another region.
    pub is_copy: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "v")]
enum RulesRecord {
    #[serde(rename = "1")]
    V1 { text: String },
}

impl ClusterRules {
    /// The pseudo file name under which these rules appear in decisions and errors.
    pub const FILE: &str = "cluster";
    /// The name of the single record that stores these rules.
    pub(crate) const NAME: &str = "rules";

    /// The cluster-wide rules in `state`. An unreadable record yields an empty rule text, which
    /// grants nothing.
    #[must_use]
    pub fn find(state: &State) -> Option<Self> {
        let record = state.access().get(AccessKind::Acl, Self::NAME)?;
        let text = Self::from_record(record.record.reveal()).unwrap_or_default();
        Some(Self { revision: record.revision, text: text.into(), is_copy: record.is_copy() })
    }

    pub(crate) fn from_record(record: &str) -> Option<String> {
        let RulesRecord::V1 { text } = serde_json::from_str(record).ok()?;
        Some(text)
    }

    pub(crate) fn to_record(text: &str) -> String {
        let record = RulesRecord::V1 { text: text.to_owned() };
        serde_json::to_string(&record).expect("the record has string keys only")
    }
}

/// The IDs and records of the MQTT users whose ID sorts after `after`, in ID order.
pub(crate) fn mqtt_users<'a>(
    state: &'a State,
    after: Option<&str>,
) -> impl Iterator<Item = (&'a str, &'a AccessRecord)> + use<'a> {
    state.access().below(AccessKind::User, MQTT, &after.map(mqtt_name).unwrap_or_default())
}

/// The number of MQTT users, from a counter.
pub(crate) fn mqtt_user_count(state: &State) -> Option<usize> {
    state.access().count(AccessKind::User, MQTT)
}

/// The records of `kind` whose name begins with `prefix`, each with the rest of its name.
fn with_prefix<'a>(
    state: &'a State,
    kind: AccessKind,
    prefix: &'a str,
) -> impl Iterator<Item = (String, &'a AccessRecord)> + 'a {
    state.access().below(kind, prefix, "").map(|(rest, record)| (rest.to_owned(), record))
}

pub(crate) fn put_command(
    kind: AccessKind,
    name: String,
    record: String,
    create_only: bool,
    expected: Option<Revision>,
) -> AccessCommand {
    let record = SecretText::new(record);
    AccessCommand::Put { kind, name: name.into(), record, create_only, expected }
}

#[cfg(test)]
mod tests {
    use spanmq_access::{ApiSecretHash, HashScheme, RuleOwner};

    use super::*;

    fn hash() -> PasswordHash {
        HashScheme::Plain.decoy()
    }

    #[test]
    fn stored_records_decode_unchanged_unless_their_version_is_newer() {
        let user = DashboardUser {
            username: "ann".into(),
            password: hash(),
            role: Role::Viewer,
            description: "x".into(),
            generated: true,
            initial: true,
        };
        assert_eq!(DashboardUser::from_record(&user.to_record()), Some(user.clone()));
        let newer = user.to_record().replacen("\"v\":\"1\"", "\"v\":\"2\"", 1);
        assert_eq!(DashboardUser::from_record(&newer), None);
        let login = Login {
            v: 2,
            username: "ann".into(),
            key: "00".into(),
            issued_ms: 1,
            expires_ms: 2,
            until_ms: 3,
            role: None,
        };
        assert!(Login::from_record(&login.to_record()).is_none());
    }

    #[test]
    fn state_counts_the_prefixes_of_users_and_rule_sets() {
        let state = State::default();
        assert_eq!(mqtt_user_count(&state), Some(0));
        for owner in [RuleOwner::User(""), RuleOwner::Client("")] {
            assert_eq!(state.access().count(AccessKind::Acl, &owner.to_string()), Some(0));
        }
    }

    #[test]
    fn api_key_from_the_bootstrap_file_gets_a_default_name_and_no_expiry() {
        let key = ApiKey {
            key: "k".into(),
            secret: ApiSecretHash::new(&"s".into(), [0; 16]),
            role: Role::Viewer,
            scopes: None,
        };
        let stored = StoredKey::from_record(&key.to_record()).unwrap();
        assert_eq!((stored.name.as_str(), stored.enable, stored.expires_ms), ("k", true, None));
        let named = StoredKey { name: "n".into(), expires_ms: Some(7), ..stored };
        assert_eq!(StoredKey::from_record(&named.to_record()), Some(named));
    }
}
