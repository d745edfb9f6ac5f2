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
        /// The listeners of the API and web UI.
        "listeners" => listeners: DashboardListeners = DashboardListeners::default(),
        /// Idle time after which a login expires. Every login also ends after 24 hours. Lower it
        /// for shared workstations.
        "token_expired_time" => token_expired_time: Duration = Duration::from_secs(3_600),
        /// Name of the first administrator, who is created if the cluster has no web UI users.
        "default_username" => default_username: String = "admin".into(),
        /// Password of the first administrator, literal or `file://PATH`. If unset, a random one is
        /// printed once. Set it for automated installations.
        "default_password" => default_password: Option<Secret> = None,
        /// Maximum size of a request body. Raise it to send larger messages or lists through the API.
        /// Requests that import a backup or configure a link may always have 20 MiB.
        "max_body_size" => max_body_size: ByteSize = ByteSize(1 << 20),
        /// Login with OpenID Connect, in addition to passwords. Use the same settings on every
        /// node.
        "oidc" => oidc: Option<OidcSettings> = None,
    }
}

settings! {
    /// Login with OpenID Connect.
    pub struct OidcSettings {
        /// Issuer URL of the provider. Must use HTTPS unless the provider is on this machine.
        /// Required.
        "issuer" => issuer: String = String::new(),
        /// The client ID registered with the provider. Required.
        "client_id" => client_id: String = String::new(),
        /// Client secret, literal or `file://PATH`. Leave it unset for a public client.
        "client_secret" => client_secret: Option<Secret> = None,
        /// Scopes to request in addition to `openid`. Add one if your provider needs it to include
        /// `role_claim`.
        "scopes" => scopes: Vec<String> = vec!["profile".into()],
        /// The claim that identifies the user in the audit log. If a token lacks it, `sub` is used.
        "username_claim" => username_claim: String = "preferred_username".into(),
        /// The claim that determines the user's role. Use dots for nested claims. Change it if your
        /// provider does not put groups or roles in `groups`.
        "role_claim" => role_claim: String = "groups".into(),
        /// Values of `role_claim` that make a user an administrator.
        "administrators" => administrators: Vec<String> = Vec::new(),
        /// Values of `role_claim` that make a user a viewer. Users who match neither list are
        /// refused.
        "viewers" => viewers: Vec<String> = Vec::new(),
        /// Name of the provider on the login button.
        "label" => label: Option<String> = None,
        /// CAs trusted for the provider's certificate; defaults to the system's. Set it if the
        /// provider uses a private CA.
        "cacertfile" => cacertfile: Option<PathBuf> = None,
    }
}

settings! {
    /// The listeners of the API and web UI.
    pub struct DashboardListeners {
        /// Plain HTTP.
        "http" => http: HttpListener = HttpListener::default(),
        /// HTTPS, enabled when its `bind` is set.
        "https" => https: Option<HttpsListener> = None,
    }
}

settings! {
    /// Plain HTTP, restricted to loopback unless `insecure` is set.
    pub struct HttpListener {
        /// Set to false to disable this listener, for example to serve only HTTPS.
        "enable" => enable: bool = true,
        /// Address to listen on. A port alone listens on loopback, and 0 disables the listener.
        /// A non-loopback address needs `insecure`.
        "bind" => bind: BindAddr = bind([127, 0, 0, 1], 18_083),
    }
}

settings! {
    /// HTTPS.
    pub struct HttpsListener {
        /// Set to false to disable this listener.
        "enable" => enable: bool = true,
        /// Address to listen on. A port alone listens on all addresses; if unset or 0, the listener
        /// is disabled. Set it to reach the API and web UI from other machines.
        "bind" => bind: Option<BindAddr> = None,
        /// Certificates and TLS settings.
        "ssl_options" => ssl_options: ServerTls = ServerTls::default(),
    }
}
