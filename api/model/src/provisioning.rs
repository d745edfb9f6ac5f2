//! REST types for the rules per user and client, and for the import of users, in EMQX's formats.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::Secret;

/// A boolean, or a word in its place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged, expecting = "expected true, false or a string")]
pub enum BoolOrWord {
    /// A JSON boolean.
    Bool(bool),
    /// A word such as `true`.
    Word(String),
}

/// One access rule. It matches if all of its conditions hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseRule {
    /// `allow` or `deny`.
    #[schema(example = "allow")]
    pub permission: String,
    /// `publish`, `subscribe` or `all`.
    #[schema(example = "publish")]
    pub action: String,
    /// A topic filter, which may have placeholders. `eq FILTER` matches only that text.
    #[schema(example = "fleet/${username}/#")]
    pub topic: String,
    /// The QoS levels that the rule applies to. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qos: Option<Vec<u32>>,
    /// The retain flag of a publish: `true`, `false` or `all` (the default).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retain: Option<BoolOrWord>,
    /// A regular expression for the client ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clientid_re: Option<String>,
    /// A regular expression for the user name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username_re: Option<String>,
    /// The client's address or network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipaddr: Option<String>,
    /// Name of the listener, such as `tcp:default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listener: Option<String>,
    /// A regular expression for the name of the listener.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listener_re: Option<String>,
    /// Zone of the listener.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// A regular expression for the zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone_re: Option<String>,
}

/// The rules of one user, of one client ID, or of all clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OwnedRules {
    /// The user name. Only below `/users`, where POST requires it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    /// The client ID. Only below `/clients`, where POST requires it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clientid: Option<String>,
    /// The rules in order. The first matching rule decides.
    pub rules: Vec<DatabaseRule>,
    /// Likely mistakes, if `?warnings=true` asks for them. Ignored in a request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The cluster from which the rules are copied. A copy is read-only. Ignored in a request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_from: Option<String>,
    /// Changes with each edit; 0 if there is no such set. A write can name it in `If-Match`. Ignored
    /// in a request.
    #[serde(default)]
    pub revision: u64,
}

/// The rules for all clients. EMQX's documentation shows both forms.
#[derive(Debug, Serialize, ToSchema)]
#[serde(untagged)]
pub enum RulesForAll {
    /// The rules.
    Object(OwnedRules),
    /// The same, as the only element of a list.
    List(Vec<OwnedRules>),
}

/// Query parameters that filter the users with rules.
#[derive(Debug, Clone, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct UserRulesQuery {
    /// Only user names that contain this text.
    pub like_username: Option<String>,
}

/// Query parameters that filter the client IDs with rules.
#[derive(Debug, Clone, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ClientRulesQuery {
    /// Only client IDs that contain this text.
    pub like_clientid: Option<String>,
}

/// Query parameters for reading one rule set.
#[derive(Debug, Clone, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct OwnedRulesQuery {
    /// Whether to report likely mistakes in the rules. Default: false.
    pub warnings: Option<bool>,
}

/// The rules per user and client, as one node applies them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RuleDatabase {
    /// The number of entries of `files` that are checked before these rules.
    pub position: usize,
    /// The number of rule sets.
    pub rule_sets: usize,
    /// The maximum number of rules in a set.
    pub max_rules: u32,
}

/// Query parameters of a user import.
#[derive(Debug, Clone, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ImportUsersQuery {
    /// `hash` (the default) if the users have a `password_hash`, or `plain` if they have a `password`.
    /// `auto` finds that out from the body.
    #[serde(rename = "type")]
    pub kind: Option<String>,
}

/// Selects the users to store, for a file that takes too long for one request. The whole file must
/// be valid.
#[derive(Debug, Clone, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ImportPortion {
    /// The number of users to leave out at the beginning. Default: 0.
    pub skip: Option<usize>,
    /// The number of users to store. Default: all.
    pub limit: Option<usize>,
}

/// What a user import would do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImportPreview {
    /// How the file was read: `hash` or `plain`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The number of valid users.
    pub total: usize,
    /// How many of them are new.
    pub added: usize,
    /// How many would replace an existing user.
    #[serde(rename = "override")]
    pub replaced: usize,
    /// How many would be left unchanged, because they are copies from another cluster.
    pub skipped: usize,
    /// How many of the added and replaced users are superusers.
    pub superusers: usize,
    /// The number of errors. With any, the import stores nothing.
    pub failed: usize,
    /// The first 100 errors, each with its place in the file.
    pub errors: Vec<String>,
    /// Likely mistakes that do not stop the import.
    pub warnings: Vec<String>,
    /// The recommended `limit` for each request of the import.
    pub portion: usize,
    /// The `If-Match` for each of those requests, which then fails if one of its users has changed.
    pub revisions: Vec<u64>,
}

/// An MQTT user to import.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserToImport {
    /// User name.
    pub user_id: String,
    /// With `type=plain`: the password.
    #[schema(value_type = Option<String>, format = Password)]
    pub password: Option<Secret>,
    /// With `type=hash`: the hash, made with the authenticator's `password_hash_algorithm`.
    #[schema(value_type = Option<String>, format = Password)]
    pub password_hash: Option<Secret>,
    /// The salt of the hash.
    #[schema(value_type = Option<String>, format = Password)]
    pub salt: Option<Secret>,
    /// A binary salt in Base64, in place of `salt`.
    #[schema(value_type = Option<String>, format = Password)]
    pub salt_base64: Option<Secret>,
    /// Whether the user is exempt from the ACL. Default: false.
    pub is_superuser: Option<BoolOrWord>,
}

/// The result of a user import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImportedUsers {
    /// The number of users in the request.
    pub total: usize,
    /// The number of users that were stored.
    pub success: usize,
    /// How many of them replaced an existing user.
    #[serde(rename = "override")]
    pub replaced: usize,
    /// The number of users that were left unchanged, because they are copies from another cluster.
    pub skipped: usize,
    /// Always 0, because one invalid user fails the whole request.
    pub failed: usize,
}

/// An estimate of the password checks after all nodes were stopped at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ColdStart {
    /// The users with an argon2id, bcrypt or PBKDF2 hash, in the cluster and in this node's files.
    pub slow_passwords: u64,
    /// The members of the cluster.
    pub nodes: usize,
    /// The checks that this node runs at once.
    pub threads: usize,
    /// The time until each of these users has logged in once, if the clients spread evenly and all
    /// members are like this node.
    pub duration_ms: u64,
}
