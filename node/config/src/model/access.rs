//! Who may connect and what they may do.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::services::{
    ClientTls, ConnectionCache, ExpectedClaims, HttpMethod, JwtAlgorithm, NodeCache, RequestBody,
    TokenField,
};
use crate::Secret;
use crate::declare::{choice, settings};

const TIMEOUTS: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(600);

choice! {
    /// How a client proves itself.
    pub enum Mechanism {
        PasswordBased = "password_based",
        Jwt = "jwt",
    }
}

choice! {
    /// Where users are kept.
    pub enum AuthBackend {
        BuiltInDatabase = "built_in_database",
        Http = "http",
    }
}

choice! {
    /// Which field of CONNECT names the user.
    pub enum UserIdType {
        Username = "username",
        Clientid = "clientid",
    }
}

choice! {
    /// What the bootstrap file holds.
    pub enum BootstrapType {
        Plain = "plain",
        Hash = "hash",
        Mosquitto = "mosquitto",
    }
}

choice! {
    /// How passwords are stored.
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
    /// Where the salt goes.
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
    /// One place where MQTT clients are looked up.
    pub struct Authenticator {
        /// Off = skipped.
        "enable" => enable: bool = true,
        /// password_based or jwt.
        "mechanism" => mechanism: Mechanism = Mechanism::PasswordBased,
        /// Where passwords are checked.
        "backend" => backend: AuthBackend = AuthBackend::BuiltInDatabase,
        /// The field of CONNECT that names the user, who owns the session.
        "user_id_type" => user_id_type: UserIdType = UserIdType::Username,
        /// How passwords are stored.
        "password_hash_algorithm" => password_hash_algorithm: HashAlgorithm =
            HashAlgorithm::default(),
        /// CSV or JSON file with users to add at the first start.
        "bootstrap_file" => bootstrap_file: Option<PathBuf> = None,
        /// plain or hash; mosquitto = a `password_file` of mosquitto.
        "bootstrap_type" => bootstrap_type: BootstrapType = BootstrapType::Plain,
        /// HTTP: address of the service; path and query may contain placeholders.
        "url" => url: Option<String> = None,
        /// HTTP: post sends `body` as JSON or as a form, get as a query.
        "method" => method: HttpMethod = HttpMethod::Post,
        /// HTTP: fields of the request, with placeholders.
        "body" => body: Option<RequestBody> = None,
        /// HTTP, JWKS: request headers.
        "headers" => headers: BTreeMap<String, Secret> = BTreeMap::new(),
        /// HTTP: connections per node, each with one request at a time.
        "pool_size" => pool_size: u32 = 8 => 1..=4_096,
        /// HTTP, JWKS: time limit for opening a connection.
        "connect_timeout" => connect_timeout: Duration = Duration::from_secs(5) => TIMEOUTS,
        /// HTTP, JWKS: time limit for a request, including opening a connection.
        "request_timeout" => request_timeout: Duration = Duration::from_secs(5) => TIMEOUTS,
        /// HTTP, JWKS: TLS.
        "ssl" => ssl: ClientTls = ClientTls::default(),
        /// JWT: the field of CONNECT that holds the token.
        "from" => from: TokenField = TokenField::Password,
        /// JWT: hmac-based uses `secret`, public-key uses `public_key`.
        "algorithm" => algorithm: JwtAlgorithm = JwtAlgorithm::HmacBased,
        /// JWT: the HMAC secret, or `file://PATH`.
        "secret" => secret: Option<Secret> = None,
        /// JWT: whether `secret` is base64.
        "secret_base64_encoded" => secret_base64_encoded: bool = false,
        /// JWT: PEM text, or the path of a file with public keys, a certificate or a JWKS.
        "public_key" => public_key: Option<String> = None,
        /// JWT: fetch the keys from `endpoint`.
        "use_jwks" => use_jwks: bool = false,
        /// JWKS: its URL.
        "endpoint" => endpoint: Option<String> = None,
        /// JWKS: seconds between fetches. A token with an unknown key also causes one.
        "refresh_interval" => refresh_interval_s: u32 = 300 => 1..=u32::MAX,
        /// JWT: required claims, as `{ CLAIM = VALUE }`; values may contain placeholders.
        "verify_claims" => verify_claims: Option<ExpectedClaims> = None,
        /// JWT: the claim that holds the client's ACL.
        "acl_claim_name" => acl_claim_name: String = "acl".into(),
        /// JWT: disconnect a client when its token expires.
        "disconnect_after_expire" => disconnect_after_expire: bool = true,
        /// JWT: a client that stays connected with an expired token can no longer publish or subscribe, as in EMQX.
        "deny_after_expire" => deny_after_expire: bool = false,
        /// JWT: tolerated clock skew for `exp` and `nbf`.
        "leeway" => leeway: Duration = Duration::ZERO => Duration::ZERO..=Duration::from_secs(3_600),
    }
}

settings! {
    /// How passwords are stored.
    pub struct HashAlgorithm {
        /// argon2id, pbkdf2, bcrypt, sha512, sha256, sha, md5 or plain.
        "name" => name: HashName = HashName::Sha256,
        /// prefix, suffix or disable; for sha…, md5 and plain.
        "salt_position" => salt_position: SaltPosition = SaltPosition::Prefix,
        /// Cost of bcrypt.
        "salt_rounds" => salt_rounds: u32 = 10 => 5..=10,
        /// Digest of pbkdf2.
        "mac_fun" => mac_fun: MacFun = MacFun::Sha256,
        /// Rounds of pbkdf2.
        "iterations" => iterations: u32 = 4_096 => 1..=10_000_000,
        /// Bytes that pbkdf2 derives; absent = length of the digest.
        "dk_length" => dk_length_bytes: Option<u32> = None,
    }
}

choice! {
    /// The answer when no rule matches.
    pub enum NoMatch {
        Deny = "deny",
        Allow = "allow",
    }
}

choice! {
    /// What a client notices of a refused QoS 0 publish.
    pub enum DenyAction {
        Ignore = "ignore",
        Disconnect = "disconnect",
    }
}

choice! {
    /// Kind of a rule source.
    pub enum AclSourceType {
        File = "file",
        Http = "http",
    }
}

settings! {
    /// What MQTT clients may do.
    pub struct AuthorizationConfig {
        /// Rule files and HTTP services, asked in this order.
        "sources" => sources: Vec<AclSource> = vec![],
        /// The answer when no rule matches.
        "no_match" => no_match: NoMatch = NoMatch::Deny,
        /// ignore = silence, disconnect = DISCONNECT 0x87.
        "deny_action" => deny_action: DenyAction = DenyAction::Ignore,
        /// A client whose will is denied: refuse it, or drop the will and let it connect, as mosquitto and EMQX do.
        "denied_will" => denied_will: DeniedWill = DeniedWill::Refuse,
        /// Whether rules and services see topics with the `mountpoint` of the listener.
        "include_mountpoint" => include_mountpoint: bool = false,
        /// As in mosquitto: accept any subscription, and apply the subscribe rules to each message.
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
        /// file or http.
        "type" => kind: AclSourceType = AclSourceType::File,
        /// Off = skipped.
        "enable" => enable: bool = true,
        /// The rule file.
        "path" => path: Option<PathBuf> = None,
        /// HTTP: address of the service; path and query may contain placeholders.
        "url" => url: Option<String> = None,
        /// HTTP: post sends `body` as JSON or as a form, get as a query.
        "method" => method: HttpMethod = HttpMethod::Post,
        /// HTTP: fields of the request, with placeholders.
        "body" => body: Option<RequestBody> = None,
        /// HTTP: request headers.
        "headers" => headers: BTreeMap<String, Secret> = BTreeMap::new(),
        /// HTTP: connections per node, each with one request at a time.
        "pool_size" => pool_size: u32 = 8 => 1..=4_096,
        /// HTTP: time limit for opening a connection.
        "connect_timeout" => connect_timeout: Duration = Duration::from_secs(5) => TIMEOUTS,
        /// HTTP: time limit for a request, including opening a connection.
        "request_timeout" => request_timeout: Duration = Duration::from_secs(5) => TIMEOUTS,
        /// HTTP: TLS.
        "ssl" => ssl: ClientTls = ClientTls::default(),
    }
}

settings! {
    /// Keys of the management API.
    pub struct ApiKeyConfig {
        /// File with `key:secret[:role]` lines, read at each start and reload.
        "bootstrap_file" => bootstrap_file: Option<PathBuf> = None,
    }
}

settings! {
    /// Clients that may not connect.
    pub struct BannedConfig {
        /// CSV with the columns `as`, `who`, `by`, `reason`, `at` and `until`. Its bans are added at the first
        /// start after each change of the file.
        "bootstrap_file" => bootstrap_file: Option<PathBuf> = None,
    }
}

settings! {
    /// Bans clients that connect too often. Each node counts for itself, and the ban holds on all.
    pub struct FlappingDetect {
        /// Whether connects are counted.
        "enable" => enable: bool = false,
        /// How long the connects of a client ID add up.
        "window_time" => window_time: Duration = Duration::from_secs(60)
            => Duration::from_millis(100)..=Duration::from_secs(365 * 86_400),
        /// Successful logins within that time that lead to a ban.
        "max_count" => max_count: u32 = 15 => 1..=u32::MAX,
        /// How long the ban holds.
        "ban_time" => ban_time: Duration = Duration::from_secs(300)
            => Duration::ZERO..=Duration::from_secs(3_650 * 86_400),
    }
}

choice! {
    /// What becomes of a CONNECT whose will is denied.
    pub enum DeniedWill {
        Refuse = "refuse",
        Drop = "drop",
    }
}
