//! The settings of the API.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::Uri;
use spanmq_access::Secret;

use crate::ports::ProviderHttp;

/// Settings for single sign-on with OpenID Connect (`dashboard.oidc`).
#[derive(Debug, Clone)]
pub struct OidcConfig {
    /// URL of the provider.
    pub issuer: String,
    /// SpanMQ's client ID at the provider.
    pub client_id: String,
    /// SpanMQ's client secret at the provider. `None` for a public OAuth client.
    pub client_secret: Option<Secret>,
    /// Scopes to request in addition to `openid`.
    pub scopes: Vec<String>,
    /// The claim that names the user.
    pub username_claim: String,
    /// The claim that decides the role.
    pub role_claim: String,
    /// Values of the role claim that grant the administrator role.
    pub administrators: Vec<String>,
    /// Values of the role claim that grant the viewer role.
    pub viewers: Vec<String>,
    /// The provider's name on the login button.
    pub label: String,
    /// The HTTP client for requests to the provider.
    pub http: Arc<dyn ProviderHttp>,
}

impl OidcConfig {
    /// Whether `url` uses HTTPS or loopback HTTP, so that it is safe to send it secrets and to
    /// trust its responses.
    #[must_use]
    pub fn is_protected(url: &str) -> bool {
        let Ok(uri) = url.parse::<Uri>() else { return false };
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_local =
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        uri.scheme_str() == Some("https") || uri.scheme_str() == Some("http") && is_local
    }
}

/// Settings of the HTTP server.
#[derive(Debug, Clone)]
pub struct ApiConfig {
    /// Bind address for plain HTTP, if enabled. Port 0 picks a free port.
    pub bind: Option<SocketAddr>,
    /// Worker threads. Default: 2.
    pub workers: usize,
    /// Whether link responses use EMQX's status values by default: `api.links_style = "emqx"`
    ///
    pub links_style_emqx: bool,
    /// A login expires after this long without use (`dashboard.token_expired_time`). Default: 60
    /// min.
    pub token_lifetime: Duration,
    /// Maximum size of a request body (A2). Default: 1 MiB.
    pub body_bytes_max: usize,
    /// Maximum number of values in a request body. Default: 65,536, which suits a node with 64 MB.
    pub body_values_max: usize,
    /// Whether links are managed only in the configuration file (`cluster.links_source = file`).
    /// The API then refuses link changes with 409. Default: false.
    pub links_from_file: bool,
    /// An HTTPS listener in addition to plain HTTP. Default: none.
    pub https: Option<HttpsConfig>,
    /// Serves the web UI from this folder, for UI development. Default: the embedded files.
    pub dashboard_dir: Option<PathBuf>,
    /// Files and folders with this node's own keys. A backup never includes them, even if a link
    /// names them as its certificate files. Default: none.
    pub own_secrets: Vec<PathBuf>,
    /// Login by OpenID Connect. Default: none.
    pub oidc: Option<OidcConfig>,
}

/// The HTTPS listener.
#[derive(Debug, Clone)]
pub struct HttpsConfig {
    /// Bind address.
    pub bind: SocketAddr,
    /// Certificates and TLS settings.
    pub tls: Arc<rustls::ServerConfig>,
    /// Longest time for the TLS handshake.
    pub handshake_timeout: Duration,
}

impl ApiConfig {
    /// Creates a configuration with default settings.
    #[must_use]
    pub fn new(bind: SocketAddr) -> Self {
        let token_lifetime = Duration::from_secs(3_600);
        Self {
            bind: Some(bind),
            workers: 2,
            links_style_emqx: false,
            token_lifetime,
            body_bytes_max: 1 << 20,
            body_values_max: 1 << 16,
            links_from_file: false,
            https: None,
            dashboard_dir: None,
            own_secrets: Vec::new(),
            oidc: None,
        }
    }
}
