//! The settings of the API.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::Uri;
use spanmq_access::Secret;

use crate::ports::ProviderHttp;

/// `dashboard.oidc`; the configuration reference explains each setting.
#[derive(Debug, Clone)]
pub struct OidcConfig {
    /// URL of the provider.
    pub issuer: String,
    /// Our name there.
    pub client_id: String,
    /// None for a public client.
    pub client_secret: Option<Secret>,
    /// Requested beside `openid`.
    pub scopes: Vec<String>,
    /// The claim that names the user.
    pub username_claim: String,
    /// The claim that decides the role.
    pub role_claim: String,
    /// Its values that make an administrator.
    pub administrators: Vec<String>,
    /// Its values that make a viewer.
    pub viewers: Vec<String>,
    /// For the login button.
    pub label: String,
    /// How the provider is reached.
    pub http: Arc<dyn ProviderHttp>,
}

impl OidcConfig {
    /// Whether secrets may go to `url` and its answers be believed: HTTPS, or this machine.
    #[must_use]
    pub fn is_protected(url: &str) -> bool {
        let Ok(uri) = url.parse::<Uri>() else { return false };
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_local =
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        uri.scheme_str() == Some("https") || uri.scheme_str() == Some("http") && is_local
    }
}

/// How the API is served.
#[derive(Debug, Clone)]
pub struct ApiConfig {
    /// Where plain HTTP binds, if it is on; port 0 takes a free one.
    pub bind: Option<SocketAddr>,
    /// Worker threads. Default: 2.
    pub workers: usize,
    /// `api.links_style = "emqx"`.
    pub links_style_emqx: bool,
    /// Life of a login since its last use (`dashboard.token_expired_time`). Default: 60 min.
    pub token_life: Duration,
    /// Bytes of a request body (A2). Default: 1 MiB.
    pub body_bytes_max: usize,
    /// The configuration file is the truth about links: changes are refused (409,
    /// `cluster.links_source = file`). Default: no.
    pub links_are_of_the_file: bool,
    /// HTTPS beside plain HTTP. Default: none.
    pub https: Option<HttpsConfig>,
    /// Serve the web UI from this folder, for those who develop it. Default: the embedded one.
    pub dashboard_dir: Option<PathBuf>,
    /// Files and folders that no backup gives away, whatever a link names as its certificates: this
    /// node's own keys. Default: none.
    pub own_secrets: Vec<PathBuf>,
    /// Login by OpenID Connect. Default: none.
    pub oidc: Option<OidcConfig>,
}

/// The HTTPS listener.
#[derive(Debug, Clone)]
pub struct HttpsConfig {
    /// Where it binds.
    pub bind: SocketAddr,
    /// Certificates and rules.
    pub tls: Arc<rustls::ServerConfig>,
    /// Longest time for the TLS handshake.
    pub handshake_timeout: Duration,
}

impl ApiConfig {
    /// With defaults.
    #[must_use]
    pub fn new(bind: SocketAddr) -> Self {
        let token_life = Duration::from_secs(3_600);
        Self {
            bind: Some(bind),
            workers: 2,
            links_style_emqx: false,
            token_life,
            body_bytes_max: 1 << 20,
            links_are_of_the_file: false,
            https: None,
            dashboard_dir: None,
            own_secrets: Vec::new(),
            oidc: None,
        }
    }
}
