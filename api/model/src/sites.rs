//! The sites of a hub, and their invitations.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::Secret;

/// An invitation to issue. With `replace`, absent settings are those of the former invitation.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewInvitation {
    /// Name of the site: 1 to 64 letters, digits, `-`, `_` or `.`.
    pub name: String,
    /// Topic filters that the site may receive.
    pub to_site: Option<Vec<String>>,
    /// Topic filters that the site sends.
    pub from_site: Option<Vec<String>>,
    /// Precedes the site's topics at the hub, such as `plants/17/`. Default: none.
    pub prefix: Option<String>,
    /// Whether the site keeps copies of the retained messages of `to_site`. Default: false.
    pub sync_retained: Option<bool>,
    /// Whether the site sends only the part of `from_site` that has subscribers at the hub. Default: false.
    pub on_demand: Option<bool>,
    /// Addresses that the site dials, separated by commas. Default: a listener of each member.
    pub server: Option<String>,
    /// Default: `listener`.
    pub trust: Option<SiteTrust>,
    /// PEM text of the CA certificates that the site trusts, instead of `trust`.
    pub cacert: Option<String>,
    /// Seconds within which it must be accepted, at most ten years. Default: one day.
    pub valid_s: Option<u64>,
    /// Void the site's former invitation, and keep the messages that wait for it.
    #[serde(default)]
    pub replace: bool,
}

/// How a site verifies the hub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SiteTrust {
    /// By the root CA of the hub's TLS listener.
    Listener,
    /// By the root certificates of the site's operating system.
    System,
    /// Not at all: no TLS.
    Plaintext,
}

/// A new invitation.
#[derive(Serialize, ToSchema)]
pub struct IssuedInvitation {
    /// For `spanmq link accept`. It is a secret, and is shown only once.
    pub token: String,
    /// The invited site.
    pub site: SiteView,
}

/// An invitation to accept.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AcceptInvitation {
    /// From the hub.
    #[schema(value_type = String)]
    pub token: Secret,
    /// Name of the link, if it is new. Default: the hub's cluster name.
    pub name: Option<String>,
}

/// Where a site stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SiteStatus {
    /// Its invitation is open.
    Invited,
    /// Its invitation was not accepted in time.
    Expired,
    /// Its link is connected.
    Connected,
    /// It has accepted, and no node that answers has its connection.
    Disconnected,
}

/// A site, as its hub sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct SiteView {
    /// Name of the site.
    pub name: String,
    /// Where it stands.
    pub status: SiteStatus,
    /// Since when, in RFC 3339, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// When the invitation expires; absent once it is accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// Messages that wait for it at the hub, unacknowledged ones included.
    pub queued: usize,
    /// Where it connects from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip_address: Option<String>,
    /// Its session, for `/clients/{clientid}`.
    pub clientid: String,
    /// Addresses that it dials.
    pub server: String,
    /// Whether it was told to use TLS.
    pub tls: bool,
    /// SHA-256 of the CA certificates in its invitation.
    pub ca_fingerprints: Vec<String>,
    /// Topic filters that it may receive.
    pub to_site: Vec<String>,
    /// Topic filters that it sends.
    pub from_site: Vec<String>,
    /// Precedes its topics at the hub.
    pub prefix: String,
    /// Whether it keeps copies of retained messages.
    pub sync_retained: bool,
    /// Whether it was told to send only what has subscribers at the hub.
    pub on_demand: bool,
    /// What waits at the site, by its last report. Absent if it has made none since the hub started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backlog: Option<SiteBacklogView>,
}

/// The messages that wait at a site, on all its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct SiteBacklogView {
    /// Their number.
    pub messages: u64,
    /// Their size in its buffer.
    pub bytes: u64,
    /// The age of the oldest at the time of the report.
    pub lag_ms: u64,
    /// RFC 3339.
    pub reported_at: String,
}

/// Which sites, and how many.
#[derive(Debug, Clone, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SitesQuery {
    /// Only names that contain this.
    pub like_name: Option<String>,
    /// Only sites with this status.
    #[param(inline)]
    pub status: Option<SiteStatus>,
    /// Rows per page, 1 to 10,000. Default: 100.
    pub limit: Option<usize>,
    /// From the last page's `meta.cursor`.
    pub cursor: Option<String>,
}
