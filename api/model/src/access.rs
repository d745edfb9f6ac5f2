//! REST types for logins, web UI users, API keys, MQTT users and access rules.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::Secret;

/// Request body of POST `/login`.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRequest {
    /// Name of a web UI user.
    pub username: String,
    /// The user's password.
    #[schema(value_type = String, format = Password)]
    pub password: Secret,
}

/// Response to a successful login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LoginAnswer {
    /// The token to send in the `Authorization: Bearer` header.
    pub token: String,
    /// SpanMQ version of the node.
    pub version: String,
    /// Licence information, for compatibility with EMQX API clients.
    pub license: License,
    /// The user's role.
    pub role: RoleName,
    /// Always 0, because passwords do not expire in SpanMQ.
    pub password_expire_in_seconds: u64,
    /// Name of the logged-in user. It begins with `oidc:` after single sign-on.
    pub username: String,
    /// Whether the user still has a password that others may know: the one that was printed at the
    /// first start, or one from an administrator's reset.
    pub password_generated: bool,
}

/// Licence information, for compatibility with EMQX API clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct License {
    /// Always `opensource`.
    pub edition: String,
}

/// Request body of POST `/logout`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogoutRequest {
    /// The caller's own name. An administrator may name another user, to end all of its logins.
    pub username: String,
    /// With the caller's own name, also ends the caller's other logins.
    #[serde(default)]
    pub all: bool,
}

/// A current login to the web UI or the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LoginView {
    /// User name. It begins with `oidc:` after single sign-on.
    pub username: String,
    /// The role that the login has now.
    pub role: RoleName,
    /// When the user logged in, in RFC 3339.
    pub created_at: String,
    /// When the login ends unless it is used again, in RFC 3339.
    pub expires_at: String,
}

/// The role of a web UI user or an API key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RoleName {
    /// Full access.
    #[default]
    Administrator,
    /// Read-only access (GET requests).
    Viewer,
    /// Access to the publish endpoints only. Only API keys can have this role.
    Publisher,
}

/// A web UI user to create.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    /// User name: at most 64 letters, digits, `.`, `_`, `-` or `@`.
    pub username: String,
    /// The user's password, at least 8 characters long.
    #[schema(value_type = String, format = Password, min_length = 8)]
    pub password: Secret,
    /// The user's role. Default: `administrator`.
    #[serde(default)]
    pub role: RoleName,
    /// Free-text description of the user.
    #[serde(default)]
    pub description: String,
}

/// Changes to a web UI user.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeUser {
    /// The new role. Unchanged if absent.
    pub role: Option<RoleName>,
    /// The new description. Unchanged if absent.
    pub description: Option<String>,
}

/// A password change for a web UI user.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangePassword {
    /// The current password.
    #[schema(value_type = String, format = Password)]
    pub old_pwd: Secret,
    /// The new password, at least 8 characters long.
    #[schema(value_type = String, format = Password, min_length = 8)]
    pub new_pwd: Secret,
}

/// A password that an administrator sets for another web UI user.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ResetPassword {
    /// The new password, at least 8 characters long.
    #[schema(value_type = String, format = Password, min_length = 8)]
    pub new_pwd: Secret,
}

/// A web UI user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserView {
    /// User name.
    pub username: String,
    /// The user's role.
    pub role: RoleName,
    /// Free-text description of the user.
    pub description: String,
    /// Changes with each edit. A write can name it in `If-Match`.
    pub revision: u64,
}

/// An API key to create.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewApiKey {
    /// Name of the key: at most 64 letters, digits, `_` or `-`.
    pub name: String,
    /// Free-text description of the key.
    #[serde(default)]
    pub desc: String,
    /// Whether the key is enabled. Requests with a disabled key are refused.
    #[serde(default = "yes")]
    pub enable: bool,
    /// Expiry time in RFC 3339. If absent or `infinity`, the key never expires.
    #[serde(default)]
    pub expired_at: Option<String>,
    /// The key's role. Default: `administrator`.
    #[serde(default)]
    pub role: RoleName,
    /// The parts of the API that the key may use. If absent, only the role restricts the key.
    #[serde(default)]
    pub scopes: Option<Vec<String>>,
}

/// Changes to an API key. Absent fields are left unchanged.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeApiKey {
    /// Free-text description of the key.
    pub desc: Option<String>,
    /// Whether the key is enabled. Requests with a disabled key are refused.
    pub enable: Option<bool>,
    /// Expiry time in RFC 3339, or `infinity`.
    pub expired_at: Option<String>,
    /// The key's role.
    pub role: Option<RoleName>,
}

/// An API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApiKeyView {
    /// Name of the key.
    pub name: String,
    /// The user name for HTTP Basic authentication.
    pub api_key: String,
    /// The password for HTTP Basic authentication. Returned only when the key is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_secret: Option<String>,
    /// Free-text description of the key.
    pub desc: String,
    /// Whether the key is enabled. Requests with a disabled key are refused.
    pub enable: bool,
    /// Whether the key has expired.
    pub expired: bool,
    /// Expiry time in RFC 3339, or `infinity`.
    pub expired_at: String,
    /// Creation time in RFC 3339. Absent for keys from the bootstrap file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_at: Option<String>,
    /// The key's role.
    pub role: RoleName,
    /// The parts of the API that the key may use. If absent, only the role restricts the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<String>>,
    /// Changes with each edit. A write can name it in `If-Match`.
    pub revision: u64,
}

/// An MQTT user to create.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMqttUser {
    /// User name or client ID, depending on how the authenticator is configured.
    pub user_id: String,
    /// The user's password.
    #[schema(value_type = String, format = Password)]
    pub password: Secret,
    /// Whether the user is exempt from the ACL.
    #[serde(default)]
    pub is_superuser: bool,
}

/// Changes to an MQTT user. Absent fields are left unchanged.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeMqttUser {
    /// A new password.
    #[schema(value_type = Option<String>, format = Password)]
    pub password: Option<Secret>,
    /// Whether the user is exempt from the ACL.
    pub is_superuser: Option<bool>,
}

/// An MQTT user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MqttUser {
    /// User name or client ID.
    pub user_id: String,
    /// Whether the user is exempt from the ACL.
    pub is_superuser: bool,
    /// The cluster from which the user is copied. A copy is read-only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_from: Option<String>,
    /// Changes with each edit. A write can name it in `If-Match`.
    pub revision: u64,
}

/// Query parameters that filter the list of MQTT users.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct MqttUsersQuery {
    /// Only user IDs that contain this text.
    pub like_user_id: Option<String>,
    /// True: only superusers. False: only other users.
    pub is_superuser: Option<bool>,
}

/// The client and action to check against the access rules.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct AccessCheckQuery {
    /// Client ID. If this client is connected, its connection supplies the details that are left
    /// out, unless `username` names another user.
    pub clientid: String,
    /// User name.
    pub username: Option<String>,
    /// The action to check: `publish` or `subscribe`.
    pub action: String,
    /// Topic name or filter.
    pub topic: String,
    /// QoS of the action: 0, 1 or 2. Default: 0.
    pub qos: Option<u8>,
    /// The retain flag of the publish. Default: false.
    pub retain: Option<bool>,
    /// Address of the client. Default: 127.0.0.1.
    pub ip_address: Option<String>,
    /// Common name of the client's certificate.
    pub cert_common_name: Option<String>,
    /// Name of the listener.
    pub listener: Option<String>,
}

/// The decision of the access rules for one client and action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccessDecision {
    /// The decision: `allow` or `deny`.
    pub result: String,
    /// The basis of the decision: `rule`, `superuser`, `reserved`, `no_match` or `malformed`.
    pub cause: String,
    /// The file that contains the matching rule, or its rule set, such as
    /// `built_in_database/users/ann`. Absent if no rule decided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// The line on which the matching rule begins, or its number in its rule set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<u32>,
    /// For an allowed subscription, the first rule that denies some of its messages. Absent if it
    /// gets all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub narrowed_by: Option<NarrowingRule>,
    /// The connection that supplied the client's details. Absent if none was used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection: Option<CheckedConnection>,
}

/// A deny rule that keeps some messages from a subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NarrowingRule {
    /// The file that contains the rule, or its rule set.
    pub file: String,
    /// The line on which the rule begins, or its number in its rule set.
    pub line: u32,
}

/// The connection that an access check was made for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckedConnection {
    /// The node that has the session, and whose rules decided.
    pub node: String,
    /// The client's user name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
}

fn yes() -> bool {
    true
}

/// The access rules in force on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccessRules {
    /// Name of the node.
    pub node: String,
    /// The decision when no rule matches: `allow` or `deny`.
    pub no_match: String,
    /// Revision of the cluster-wide rules that this node applies. Absent if the cluster has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_revision: Option<u64>,
    /// The cluster from which the cluster-wide rules are copied. A copy is read-only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_from: Option<String>,
    /// The rule files in evaluation order. The first matching rule decides.
    pub files: Vec<RuleFile>,
    /// The rules per user and client. Absent if this node does not apply them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub built_in_database: Option<crate::RuleDatabase>,
    /// Likely mistakes in `files`, each with its file and line.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// New cluster-wide access rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeRules {
    /// Rules in `acl.conf` syntax, such as `{allow, {user, "ann"}, all, ["fleet/#"]}.`
    pub text: String,
}

/// A rule file as loaded at startup or at the last SIGHUP. The cluster-wide rules appear as a file
/// named `cluster`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RuleFile {
    /// Path of the file on its node.
    pub file: String,
    /// Rules in `acl.conf` syntax.
    pub text: String,
}
