//! Settings shared by the HTTP and JWT authenticators and the HTTP rule source.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::{TlsVerify, TlsVersion};
use crate::Secret;
use crate::declare::{choice, settings};
use crate::error::text;
use crate::setting::{Hint, Scalar};
use crate::types::{ByteSize, OrInfinity};

choice! {
    /// The method of a request.
    pub enum HttpMethod {
        Post = "post" | "POST",
        Get = "get" | "GET",
    }
}

choice! {
    /// The CONNECT field that contains the token.
    pub enum TokenField {
        Password = "password",
        Username = "username",
    }
}

choice! {
    /// What happens to a client that sends no token.
    pub enum OnMissingJwt {
        Ignore = "ignore",
        Deny = "deny",
    }
}

choice! {
    /// How tokens are signed.
    pub enum JwtAlgorithm {
        HmacBased = "hmac-based",
        PublicKey = "public-key",
    }
}

settings! {
    /// TLS settings for an `https` URL.
    pub struct ClientTls {
        /// Set to true to refuse an `http` URL. An `https` URL always uses TLS.
        "enable" => enable: bool = false,
        /// Whether the server's certificate is verified. Use `verify_none` only for tests.
        "verify" => verify: TlsVerify = TlsVerify::VerifyPeer,
        /// Trusted CAs; defaults to the system's. Set it if the service uses a private CA.
        "cacertfile" => cacertfile: Option<PathBuf> = None,
        /// Client certificate, for a service that requires mutual TLS.
        "certfile" => certfile: Option<PathBuf> = None,
        /// The private key of `certfile`.
        "keyfile" => keyfile: Option<PathBuf> = None,
        /// Password of `keyfile` if it is encrypted.
        "password" => password: Option<Secret> = None,
        /// Server name to send and verify; defaults to the URL's host, and `disable` sends none.
        /// Set it if the certificate names a different host.
        "server_name_indication" => server_name_indication: Option<String> = None,
        /// Allowed TLS versions.
        "versions" => versions: Vec<TlsVersion> = vec![TlsVersion::V1_3, TlsVersion::V1_2],
    }
}

settings! {
    /// Settings for all authenticators.
    pub struct AuthenticationSettings {
        /// Try the next authenticator if an HTTP service fails or answers with a 4xx status, or if a
        /// token cannot be verified. Turn it off if a service must be able to block users that a
        /// later entry accepts.
        "ignore_backend_failures" => ignore_backend_failures: bool = true,
        /// Cache of HTTP responses.
        "node_cache" => node_cache: NodeCache = NodeCache::default(),
    }
}

settings! {
    /// A cache of HTTP responses per service and node.
    pub struct NodeCache {
        /// Answer identical requests to an HTTP service from a cache. Turn it on to reduce the load
        /// on the service.
        "enable" => enable: bool = false,
        /// How long a response is reused. A revoked password or permission keeps working for up to
        /// this long.
        "cache_ttl" => cache_ttl: Duration = Duration::from_secs(60),
        /// Maximum cached responses per service; the oldest is evicted first.
        "max_count" => max_count: OrInfinity<u32> = OrInfinity::Finite(1_000_000),
        /// Maximum memory of the cache per service.
        "max_memory" => max_memory: OrInfinity<ByteSize> = OrInfinity::Finite(ByteSize(100 << 20)),
    }
}

settings! {
    /// A cache of HTTP authorization decisions per connection.
    pub struct ConnectionCache {
        /// Cache the decisions of HTTP sources per connection. Turn it off if changed permissions
        /// must apply at once.
        "enable" => enable: bool = true,
        /// Maximum cached decisions per connection; the oldest is evicted first. Raise it if
        /// clients publish to more topics than this.
        "max_size" => max_size: u32 = 32,
        /// How long a decision is reused. Lower it so that changed permissions apply sooner.
        "ttl" => ttl: Duration = Duration::from_secs(60),
        /// Topic filters whose decisions are never cached. Use it for sensitive topics.
        "excludes" => excludes: Vec<String> = vec![],
    }
}

/// The fields of a request. Never printed, because fixed fields are often API keys.
#[derive(Clone, Default, PartialEq, derive_more::Debug)]
#[debug("***")]
pub struct RequestBody(pub Map<String, Value>);

impl Scalar for RequestBody {
    const SECRET: bool = true;

    fn parse(value: &Value, _: &Hint<'_, Self>) -> Result<Self, String> {
        value.as_object().cloned().map(Self).ok_or_else(|| "a section in braces".into())
    }

    fn show(&self) -> Value {
        self.0.keys().map(|name| (name, "***")).collect()
    }

    fn schema() -> Value {
        json!({ "type": "object", "additionalProperties": true })
    }

    fn blank() -> Self {
        Self::default()
    }
}

/// Names of claims with their expected values.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ExpectedClaims(pub Vec<(String, String)>);

impl Scalar for ExpectedClaims {
    fn parse(value: &Value, _: &Hint<'_, Self>) -> Result<Self, String> {
        let pair = |name: &str, value: &Value| {
            let is_scalar = value.is_string() || value.is_number() || value.is_boolean();
            is_scalar.then(|| (name.to_owned(), text(value)))
        };
        let pairs = match value {
            Value::Object(claims) => claims.iter().map(|(name, value)| pair(name, value)).collect(),
            Value::Array(claims) => {
                claims.iter().map(|claim| pair(claim["name"].as_str()?, &claim["value"])).collect()
            }
            _ => None,
        };
        pairs
            .map(Self)
            .ok_or_else(|| "{ CLAIM = VALUE } or [{ name = CLAIM, value = VALUE }]".into())
    }

    fn show(&self) -> Value {
        self.0.iter().cloned().collect()
    }

    fn schema() -> Value {
        json!({ "type": ["object", "array"] })
    }

    fn blank() -> Self {
        Self::default()
    }
}
