//! Authentication, authorization and ban settings.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::services::{
    ClientTls, ConnectionCache, ExpectedClaims, HttpMethod, JwtAlgorithm, NodeCache, OnMissingJwt,
    RequestBody, TokenField,
};
use crate::Secret;
use crate::declare::{choice, settings};

const TIMEOUTS: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(600);

choice! {
    /// How a client authenticates.
    pub enum Mechanism {
        PasswordBased = "password_based",
        Jwt = "jwt",
    }
}

choice! {
    /// Where passwords are checked.
    pub enum AuthBackend {
        BuiltInDatabase = "built_in_database",
        Http = "http",
    }
}

choice! {
    /// The CONNECT field that identifies the user.
    pub enum UserIdType {
        Username = "username",
        Clientid = "clientid",
    }
}

choice! {
    /// The format of the user file.
    pub enum BootstrapType {
        Plain = "plain",
        Hash = "hash",
        Mosquitto = "mosquitto",
    }
}

choice! {
    /// The password hash algorithm.
    pub enum HashName {
        Argon2id = "argon2id",
        Pbkdf2 = "pbkdf2",
        Bcrypt = "bcrypt",
        Sha512 = "sha512",
        Sha256 = "sha256",
        Sha = "sha",
        Md5 = "md5",
        Plain = "plain",
    }
}

choice! {
    /// Whether the salt is hashed before or after the password, or not at all.
    pub enum SaltPosition {
        Prefix = "prefix",
        Suffix = "suffix",
        Disable = "disable",
    }
}

choice! {
    /// The digest of PBKDF2.
    pub enum MacFun {
        Sha256 = "sha256",
        Sha512 = "sha512",
        Sha384 = "sha384",
        Sha224 = "sha224",
        Sha = "sha",
        Md5 = "md5",
    }
}

settings! {
    /// One entry of the authentication chain for MQTT clients.
    pub struct Authenticator {
        /// Set to false to skip this entry.
        "enable" => enable: bool = true,
        /// Whether clients log in with a password or with a JSON Web Token.
        "mechanism" => mechanism: Mechanism = Mechanism::PasswordBased,
        /// Where passwords are checked: against the built-in users, or by your HTTP service.
        "backend" => backend: AuthBackend = AuthBackend::BuiltInDatabase,
        /// The CONNECT field that identifies the user, who owns the session. Use `clientid` if
        /// users are stored by client ID, or if usernames change between connections.
        "user_id_type" => user_id_type: UserIdType = UserIdType::Username,
        /// How new passwords are hashed, and how the hashes were made that `import_users` receives
        /// and that are in `bootstrap_file` with `bootstrap_type = hash`.
        "password_hash_algorithm" => password_hash_algorithm: HashAlgorithm =
            HashAlgorithm::default(),
        /// CSV or JSON file with users, read at each start and reload.
        "bootstrap_file" => bootstrap_file: Option<PathBuf> = None,
        /// Whether `bootstrap_file` has plain passwords (`plain`) or hashes (`hash`), or is a
        /// mosquitto `password_file` (`mosquitto`).
        "bootstrap_type" => bootstrap_type: BootstrapType = BootstrapType::Plain,
        /// HTTP: URL of the service. Its path and query may contain placeholders.
        "url" => url: Option<String> = None,
        /// HTTP: `post` sends `body` as JSON or as a form, and `get` sends it as the query.
        "method" => method: HttpMethod = HttpMethod::Post,
        /// HTTP: fields of the request. They may contain placeholders such as `${username}`.
        "body" => body: Option<RequestBody> = None,
        /// HTTP, JWKS: request headers, for example to authenticate the node to the service.
        "headers" => headers: BTreeMap<String, Secret> = BTreeMap::new(),
        /// HTTP: connections per node, each with one request at a time. Raise it if a slow service
        /// limits the login rate.
        "pool_size" => pool_size: u32 = 8 => 1..=4_096,
        /// HTTP, JWKS: time limit for opening a connection.
        "connect_timeout" => connect_timeout: Duration = Duration::from_secs(5) => TIMEOUTS,
        /// HTTP, JWKS: time limit for a request, including opening a connection.
        "request_timeout" => request_timeout: Duration = Duration::from_secs(5) => TIMEOUTS,
        /// HTTP, JWKS: TLS settings for an `https` URL.
        "ssl" => ssl: ClientTls = ClientTls::default(),
        /// JWT: the CONNECT field that contains the token.
        "from" => from: TokenField = TokenField::Password,
        /// JWT: if the CONNECT lacks that field, `ignore` tries the next authenticator, and `deny`
        /// refuses the client.
        "on_missing_jwt" => on_missing_jwt: OnMissingJwt = OnMissingJwt::Ignore,
        /// JWT: `hmac-based` verifies tokens with `secret`, and `public-key` with `public_key`.
        "algorithm" => algorithm: JwtAlgorithm = JwtAlgorithm::HmacBased,
        /// JWT: the HMAC secret, or `file://PATH`.
        "secret" => secret: Option<Secret> = None,
        /// JWT: set to true if `secret` is base64-encoded.
        "secret_base64_encoded" => secret_base64_encoded: bool = false,
        /// JWT: PEM text, or the path of a file with public keys, a certificate or a JWKS.
        "public_key" => public_key: Option<String> = None,
        /// JWT: fetch the keys from `endpoint`. Use it if your identity provider rotates its keys.
        "use_jwks" => use_jwks: bool = false,
        /// JWKS: URL of the key set.
        "endpoint" => endpoint: Option<String> = None,
        /// JWKS: seconds between fetches. A token with an unknown key also triggers a fetch. Lower
        /// it so that removed keys stop working sooner.
        "refresh_interval" => refresh_interval_s: u32 = 300 => 1..=u32::MAX,
        /// JWT: required claims, as `{ CLAIM = VALUE }`; values may contain placeholders. Use it to
        /// name the audience (`aud`), and to tie a token to the client ID, or to a username that is
        /// not its `sub`.
        "verify_claims" => verify_claims: Option<ExpectedClaims> = None,
        /// JWT: give a username rights only if it is the token's `sub` or tied by `verify_claims`, and
        /// refuse a token with an `aud` unless `verify_claims` has one. User file by client ID: give a
        /// username rights only if it is that ID. If it is not set, it is true, except in a cluster that
        /// was upgraded with such logins. Turn it off to match EMQX.
        "strict_claims" => strict_claims: Option<bool> = None,
        /// JWT: the claim that holds the client's ACL.
        "acl_claim_name" => acl_claim_name: String = "acl".into(),
        /// JWT: disconnect a client when its token expires. Turn it off if the token should be
        /// checked only at login.
        "disconnect_after_expire" => disconnect_after_expire: bool = true,
        /// JWT: with `disconnect_after_expire = false`, deny publishes and subscriptions once the
        /// token has expired. Turn it on to match EMQX.
        "deny_after_expire" => deny_after_expire: bool = false,
        /// JWT: tolerated clock skew for `exp` and `nbf`. Raise it if new tokens are refused
        /// because the issuer's clock differs.
        "leeway" => leeway: Duration = Duration::ZERO => Duration::ZERO..=Duration::from_secs(3_600),
    }
}

settings! {
    /// How the passwords of built-in users are hashed.
    pub struct HashAlgorithm {
        /// The algorithm of imported hashes, which is sha256 if this is not set. New passwords use
        /// it if it is salted sha256 or sha512, pbkdf2 or bcrypt, and otherwise argon2id. Set sha256
        /// for fast logins if the passwords are long and random.
        "name" => name: Option<HashName> = None,
        /// For sha512, sha256, sha and md5: whether the salt comes before or after the password, or
        /// is not used.
        "salt_position" => salt_position: SaltPosition = SaltPosition::Prefix,
        /// For bcrypt: the cost factor.
        "salt_rounds" => salt_rounds: u32 = 10 => 5..=10,
        /// For pbkdf2: the digest.
        "mac_fun" => mac_fun: MacFun = MacFun::Sha256,
        /// For pbkdf2: the number of iterations.
        "iterations" => iterations: u32 = 4_096 => 1..=10_000_000,
        /// For pbkdf2: the length of the derived key in bytes. Defaults to the length of the
        /// digest.
        "dk_length" => dk_length_bytes: Option<u32> = None,
    }
}

impl HashAlgorithm {
    /// The algorithm of imported hashes.
    #[must_use]
    pub fn imported(&self) -> HashName {
        self.name.unwrap_or(HashName::Sha256)
    }
}

choice! {
    /// The decision when no rule matches.
    pub enum NoMatch {
        Deny = "deny",
        Allow = "allow",
    }
}

choice! {
    /// The response to a denied publish.
    pub enum DenyAction {
        Ignore = "ignore",
        Disconnect = "disconnect",
    }
}

choice! {
    /// The type of a rule source.
    pub enum AclSourceType {
        File = "file",
        BuiltInDatabase = "built_in_database",
        Http = "http",
    }
}

settings! {
    /// Access rules for the publishes and subscriptions of MQTT clients.
    pub struct AuthorizationConfig {
        /// Rule files, HTTP services and the built-in database, tried in this order. The database
        /// comes before all other rules unless it is listed here.
        "sources" => sources: Vec<AclSource> = vec![],
        /// The decision when no rule matches. Use `allow` if your rules list only what is
        /// forbidden; it never allows `$SYS/#` or `$LINK/#`.
        "no_match" => no_match: NoMatch = NoMatch::Deny,
        /// The response to a denied publish: `ignore` drops the message, with reason code 0x87 for
        /// QoS 1 and 2, and `disconnect` closes the connection with 0x87. Use `disconnect` to make
        /// denials visible to QoS 0 and MQTT 3.1.1 clients.
        "deny_action" => deny_action: DenyAction = DenyAction::Ignore,
        /// The response to a CONNECT whose will is denied: `refuse` rejects the client, and `drop`
        /// admits it without the will. Use `drop` to match mosquitto and EMQX.
        "denied_will" => denied_will: DeniedWill = DeniedWill::Refuse,
        /// Whether rules and services see topics with the listener's `mountpoint` prefix. Turn it
        /// on if your rules are written for the full topics.
        "include_mountpoint" => include_mountpoint: bool = false,
        /// Accept a subscription even if no rule allows its whole filter, and apply the subscribe
        /// rules to each message instead. Turn it on for rules from mosquitto. It costs a rule check
        /// per delivery. A deny rule narrows a wider subscription without it.
        "check_on_delivery" => check_on_delivery: bool = false,
        /// Cache of HTTP decisions per connection.
        "cache" => cache: ConnectionCache = ConnectionCache::default(),
        /// Cache of HTTP responses per node.
        "node_cache" => node_cache: NodeCache = NodeCache::default(),
    }
}

settings! {
    /// A source of rules.
    pub struct AclSource {
        /// Whether the rules come from a file, from the rules per user and client that the cluster
        /// stores, or from an HTTP service.
        "type" => kind: AclSourceType = AclSourceType::File,
        /// Set to false to skip this source.
        "enable" => enable: bool = true,
        /// File: path of the rule file, in the format of EMQX's `acl.conf`.
        "path" => path: Option<PathBuf> = None,
        /// Built-in database: the most rules that the API accepts for one user, one client ID or
        /// all clients. A client's rules are tried one by one, so long lists slow its publishes.
        "max_rules" => max_rules: u32 = 100 => 1..=u32::MAX,
        /// Built-in database: JSON file with rule sets, whose edits apply at each start and reload. Use
        /// it to import existing rules.
        "bootstrap_file" => bootstrap_file: Option<PathBuf> = None,
        /// HTTP: URL of the service. Its path and query may contain placeholders.
        "url" => url: Option<String> = None,
        /// HTTP: `post` sends `body` as JSON or as a form, and `get` sends it as the query.
        "method" => method: HttpMethod = HttpMethod::Post,
        /// HTTP: fields of the request. They may contain placeholders such as `${topic}`.
        "body" => body: Option<RequestBody> = None,
        /// HTTP: request headers, for example to authenticate the node to the service.
        "headers" => headers: BTreeMap<String, Secret> = BTreeMap::new(),
        /// HTTP: connections per node, each with one request at a time. Raise it if a slow service
        /// delays publishes and subscriptions.
        "pool_size" => pool_size: u32 = 8 => 1..=4_096,
        /// HTTP: time limit for opening a connection.
        "connect_timeout" => connect_timeout: Duration = Duration::from_secs(5) => TIMEOUTS,
        /// HTTP: time limit for a request, including opening a connection.
        "request_timeout" => request_timeout: Duration = Duration::from_secs(5) => TIMEOUTS,
        /// HTTP: TLS settings for an `https` URL.
        "ssl" => ssl: ClientTls = ClientTls::default(),
    }
}

settings! {
    /// Keys of the management API.
    pub struct ApiKeyConfig {
        /// File with `key:secret[:role]` lines, read at each start and reload. Use it to provision
        /// API keys for scripts and monitoring.
        "bootstrap_file" => bootstrap_file: Option<PathBuf> = None,
    }
}

settings! {
    /// Bans, which keep clients from connecting.
    pub struct BannedConfig {
        /// CSV file with the columns `as`, `who`, `by`, `reason`, `at` and `until`. Its bans are
        /// added at the first start or reload after each change of the file. Use it to import an
        /// existing ban list.
        "bootstrap_file" => bootstrap_file: Option<PathBuf> = None,
    }
}

settings! {
    /// Bans clients that connect too often. Each node counts connects separately, and a ban applies
    /// to all nodes.
    pub struct FlappingDetect {
        /// Turn it on to temporarily ban clients that are stuck in a reconnect loop.
        "enable" => enable: bool = false,
        /// The period in which the logins of a client ID are counted.
        "window_time" => window_time: Duration = Duration::from_secs(60)
            => Duration::from_millis(100)..=Duration::from_secs(365 * 86_400),
        /// Number of successful logins within `window_time` that triggers a ban. Raise it if
        /// healthy devices on unstable networks get banned.
        "max_count" => max_count: u32 = 15 => 1..=u32::MAX,
        /// Duration of the ban.
        "ban_time" => ban_time: Duration = Duration::from_secs(300)
            => Duration::ZERO..=Duration::from_secs(3_650 * 86_400),
    }
}

choice! {
    /// The response to a CONNECT whose will is denied.
    pub enum DeniedWill {
        Refuse = "refuse",
        Drop = "drop",
    }
}
