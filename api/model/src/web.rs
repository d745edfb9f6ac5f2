//! REST types for single sign-on, the console, chart history, certificates and build information.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::Secret;

/// Whether this node offers OpenID Connect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct OidcOffer {
    /// Whether `dashboard.oidc` is set.
    pub enabled: bool,
    /// Name of the provider for the login button; may be empty.
    pub label: String,
}

/// Request body of POST `/login/oidc/start`.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcStart {
    /// The web UI's URL as the browser sees it, followed by `login/callback`.
    pub redirect_uri: String,
}

/// The values that the browser stores while the user logs in at the OpenID provider.
#[derive(Clone, Serialize, ToSchema)]
pub struct OidcStarted {
    /// The provider's login URL, to which the browser is redirected.
    pub url: String,
    /// The OAuth `state`. The browser checks that the provider returns the same value.
    pub state: String,
    /// The PKCE secret, for POST `/login/oidc`.
    pub code_verifier: String,
}

/// Request body of POST `/login/oidc`.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcFinish {
    /// The `code` that the provider sent back.
    #[schema(value_type = String, format = Password)]
    pub authorization_code: Secret,
    /// The `code_verifier` that POST `/login/oidc/start` returned.
    #[schema(value_type = String, format = Password)]
    pub code_verifier: Secret,
    /// The same `redirect_uri` as in POST `/login/oidc/start`.
    pub redirect_uri: String,
}

/// Request body of POST `/console/subscribe`.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConsoleSubscribe {
    /// A topic filter. Filters that begin with `$` are refused, except `$SYS/…`.
    pub topic: String,
}

/// Query parameters of GET `/metrics/history`.
#[derive(Debug, Clone, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct HistoryQuery {
    /// Length of the history in minutes, 1 to 360. Points are 5 s apart for up to 15 minutes, and
    /// one minute apart otherwise. Default: 15.
    pub minutes: Option<u64>,
    /// Returns the metrics of this link instead of the totals.
    pub link: Option<String>,
    /// Only this node's metrics.
    pub node: Option<String>,
}

/// Time series of metrics, combined from all nodes that responded.
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
pub struct HistoryView {
    /// Milliseconds between two points.
    pub step_ms: u64,
    /// The time of each point in Unix milliseconds, oldest first.
    pub times: Vec<u64>,
    /// The series by name, each with one value per entry of `times`; null where nothing was
    /// measured.
    ///
    /// The totals are `published`, `sent`, `received` (per second) and `clients`.
    ///
    /// A link has `sent`, `received`, `buffered`, `lag_ms`, `p50_us`, `p95_us` and `p99_us`; lag
    /// and latency are those of the slowest node. Unless they were always zero, a link also has
    /// `line_bytes_per_s`, `uncompressed_bytes_per_s`, `dropped_per_s` and `drain_s` (0 if
    /// unknown). Each traffic class has those four, `buffered` and `lag_ms`, with the prefix
    /// `class/NAME/`.
    pub series: BTreeMap<String, Vec<Option<f32>>>,
    /// The times whose values are null because a node that was running then has no sample: it is
    /// down, or has restarted since. The other nodes' values remain available with `node`.
    pub incomplete: Vec<u64>,
    /// Nodes that did not respond.
    pub unreachable: Vec<String>,
}

/// A certificate that a node presents or trusts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CertificateView {
    /// The node that uses the certificate.
    pub node: String,
    /// What the certificate is used for: `listener`, `client_ca`, `https`, `cluster`, `cluster_ca`,
    /// `link`, `link_ca`, or `service` and `service_ca` for authentication and authorization services.
    pub usage: String,
    /// The certificate's file, or the name of the link that uses it.
    pub source: String,
    /// Distinguished name. For a chain or bundle, it is that of the certificate that expires first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Expiry time in RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// Why the certificate cannot be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// Build information and MQTT listeners of the responding node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct About {
    /// Version of the program.
    pub version: String,
    /// SPDX identifier of the program's licence.
    pub license: String,
    /// Bound address of each MQTT listener, by name.
    pub listeners: BTreeMap<String, String>,
}
