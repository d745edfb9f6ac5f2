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
    /// The field of CONNECT that holds the token.
    pub enum TokenField {
        Password = "password",
        Username = "username",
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
    /// TLS towards an `https` URL.
    pub struct ClientTls {
        /// true = refuse an `http` URL. An `https` URL always uses TLS.
        "enable" => enable: bool = false,
        /// Whether the certificate of the server is verified.
        "verify" => verify: TlsVerify = TlsVerify::VerifyPeer,
        /// Trusted CAs; absent = those of the system.
        "cacertfile" => cacertfile: Option<PathBuf> = None,
        /// Client certificate.
        "certfile" => certfile: Option<PathBuf> = None,
        /// Key of the client certificate.
        "keyfile" => keyfile: Option<PathBuf> = None,
        /// Password of an encrypted key.
        "password" => password: Option<Secret> = None,
        /// Server name to send and verify; absent = the host of the URL, `disable` = send none.
        "server_name_indication" => server_name_indication: Option<String> = None,
        /// Protocol versions.
        "versions" => versions: Vec<TlsVersion> = vec![TlsVersion::V1_3, TlsVersion::V1_2],
    }
}

settings! {
    /// Settings for all authenticators.
    pub struct AuthenticationSettings {
        /// Cache of HTTP responses.
        "node_cache" => node_cache: NodeCache = NodeCache::default(),
    }
}

settings! {
    /// A cache of HTTP responses per service and node.
    pub struct NodeCache {
        /// Whether identical requests to an HTTP service are answered from a cache.
        "enable" => enable: bool = false,
        /// How long a response is reused.
        "cache_ttl" => cache_ttl: Duration = Duration::from_secs(60),
        /// Most responses per service; the oldest is evicted.
        "max_count" => max_count: OrInfinity<u32> = OrInfinity::Finite(1_000_000),
        /// Most memory per service.
        "max_memory" => max_memory: OrInfinity<ByteSize> = OrInfinity::Finite(ByteSize(100 << 20)),
    }
}

settings! {
    /// A cache of HTTP authorization decisions per connection.
    pub struct ConnectionCache {
        /// Whether a connection caches the decisions of HTTP sources.
        "enable" => enable: bool = true,
        /// Most decisions per connection; the oldest is evicted.
        "max_size" => max_size: u32 = 32,
        /// How long a decision is reused.
        "ttl" => ttl: Duration = Duration::from_secs(60),
        /// Topic filters whose decisions are never cached.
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
