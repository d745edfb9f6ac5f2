//! Management API and web UI.

use std::path::PathBuf;
use std::time::Duration;

use crate::declare::settings;
use crate::scalars::bind;
use crate::types::{BindAddr, ByteSize};
use spanmq_link_protocol::config::Secret;

use super::ServerTls;

settings! {
    /// Management API and web UI.
    pub struct DashboardConfig {
        /// Where they listen.
        "listeners" => listeners: DashboardListeners = DashboardListeners::default(),
        /// Life of a login since its last use.
        "token_expired_time" => token_expired_time: Duration = Duration::from_secs(3_600),
        /// Name of the first user.
        "default_username" => default_username: String = "admin".into(),
        /// Password of the first user, literal or `file://PATH`; absent = a random one, printed once.
        "default_password" => default_password: Option<Secret> = None,
        /// Largest request body.
        "max_body_size" => max_body_size: ByteSize = ByteSize(1 << 20),
        /// Login by OpenID Connect, beside passwords; the same on every node.
        "oidc" => oidc: Option<OidcSettings> = None,
    }
}

settings! {
    /// Login by OpenID Connect.
    pub struct OidcSettings {
        /// Issuer URL of the provider; HTTPS unless it is on this machine. Required.
        "issuer" => issuer: String = String::new(),
        /// Client ID at the provider. Required.
        "client_id" => client_id: String = String::new(),
        /// Client secret, literal or `file://PATH`; absent for a public client.
        "client_secret" => client_secret: Option<Secret> = None,
        /// Scopes requested beside `openid`.
        "scopes" => scopes: Vec<String> = vec!["profile".into()],
        /// The claim that names the user in the audit; `sub` is used when it is missing.
        "username_claim" => username_claim: String = "preferred_username".into(),
        /// The claim that decides the role; dots lead into nested claims.
        "role_claim" => role_claim: String = "groups".into(),
        /// Values of that claim that make a user an administrator.
        "administrators" => administrators: Vec<String> = Vec::new(),
        /// Values of that claim that make a user a viewer. Users with neither are refused.
        "viewers" => viewers: Vec<String> = Vec::new(),
        /// Name of the provider on the login button.
        "label" => label: Option<String> = None,
        /// Authorities trusted for the provider's certificate; absent = those of the system.
        "cacertfile" => cacertfile: Option<PathBuf> = None,
    }
}

settings! {
    /// Where API and web UI listen.
    pub struct DashboardListeners {
        /// Plain HTTP.
        "http" => http: HttpListener = HttpListener::default(),
        /// HTTPS; opened when its `bind` is set.
        "https" => https: Option<HttpsListener> = None,
    }
}

settings! {
    /// Plain HTTP; on loopback, unless `insecure` is set.
    pub struct HttpListener {
        /// Off = not opened.
        "enable" => enable: bool = true,
        /// Address to listen on; a bare port listens on loopback, 0 = closed.
        "bind" => bind: BindAddr = bind([127, 0, 0, 1], 18_083),
    }
}

settings! {
    /// HTTPS.
    pub struct HttpsListener {
        /// Off = not opened.
        "enable" => enable: bool = true,
        /// Address to listen on; a bare port listens on all addresses. Absent or 0 = closed.
        "bind" => bind: Option<BindAddr> = None,
        /// Certificates and TLS rules.
        "ssl_options" => ssl_options: ServerTls = ServerTls::default(),
    }
}
