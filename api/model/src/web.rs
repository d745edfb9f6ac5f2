//! Single sign-on, the console, history for charts, certificates, and facts about the build.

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

/// POST `/login/oidc/start`.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcStart {
    /// `login/callback` below the web UI's address as the browser sees it.
    pub redirect_uri: String,
}

/// What the browser keeps while it visits the provider.
#[derive(Clone, Serialize, ToSchema)]
pub struct OidcStarted {
    /// Where to send the browser.
    pub url: String,
    /// The provider must send this back; the browser compares it.
    pub state: String,
    /// The PKCE secret, for POST `/login/oidc`.
    pub code_verifier: String,
}

/// POST `/login/oidc`.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcFinish {
    /// The `code` that the provider sent back.
    #[schema(value_type = String, format = Password)]
    pub authorization_code: Secret,
    /// From the start of this login.
    #[schema(value_type = String, format = Password)]
    pub code_verifier: Secret,
    /// The same as at the start.
    pub redirect_uri: String,
}

/// POST `/console/subscribe`.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConsoleSubscribe {
    /// A topic filter. Of those that begin with `$`, only `$SYS/…`.
    pub topic: String,
}

/// Which history.
#[derive(Debug, Clone, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct HistoryQuery {
    /// How far back, 1 to 360. Up to 15 there is a point every 5 s, beyond that every minute. Default: 15.
    pub minutes: Option<u64>,
    /// The numbers of this link instead of the totals.
    pub link: Option<String>,
    /// Only this node's numbers.
    pub node: Option<String>,
}

/// Numbers over time, of all nodes that answered.
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
pub struct HistoryView {
    /// Milliseconds between two points.
    pub step_ms: u64,
    /// Unix milliseconds, oldest first.
    pub times: Vec<u64>,
    /// One value per time; null where nothing was measured. Totals: `published`, `sent`, `received`
    /// (per second) and `clients`. A link: `sent`, `received`, `buffered`, `lag_ms`, `p50_us`, `p95_us`,
    /// `p99_us`; lag and latency are those of the slowest node. Unless they were always zero, a link also
    /// has `line_bytes_per_s`, `uncompressed_bytes_per_s`, `dropped_per_s` and `drain_s` (0 if unknown),
    /// and each traffic class has these, `buffered` and `lag_ms` behind `class/NAME/`.
    pub series: BTreeMap<String, Vec<Option<f32>>>,
    /// Nodes that did not answer: their share is missing from every point.
    pub unreachable: Vec<String>,
}

/// A certificate that a node presents or trusts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CertificateView {
    /// The node.
    pub node: String,
    /// `listener`, `client_ca`, `https`, `cluster`, `cluster_ca`, `link` or `link_ca`.
    pub usage: String,
    /// Its file, or the name of its link.
    pub source: String,
    /// Distinguished name. Of a chain or bundle, that of the certificate that expires first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// Why it cannot be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The build and the listeners of the node that answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct About {
    /// Version of the program.
    pub version: String,
    /// SPDX name of its licence.
    pub license: String,
    /// Bound address of each MQTT listener, by name.
    pub listeners: BTreeMap<String, String>,
}
