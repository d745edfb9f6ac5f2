//! REST types for listing and renewing the invitations of other clusters.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How far an invited cluster has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClusterInvitationStatus {
    /// The token is valid and has not been used yet.
    Invited,
    /// The token was not used in time.
    Expired,
    /// The other cluster has logged in with the token, but this cluster has no link to it.
    Incomplete,
    /// The invitation is the other cluster's login for a link that exists.
    Accepted,
}

/// An invitation that this cluster has issued to another, without its token.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ClusterInvitationView {
    /// The `cluster.name` of the other cluster.
    pub name: String,
    /// Changes with each new token. A write can name it in `If-Match`.
    pub revision: u64,
    /// Whether it has been used.
    pub status: ClusterInvitationStatus,
    /// When the token was issued, in RFC 3339.
    pub issued_at: String,
    /// The time until which the token can be accepted, in RFC 3339. Absent once it is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// This cluster's addresses in the token.
    pub server: String,
    /// Whether the invitation requires TLS.
    pub tls: bool,
    /// Topic filters that this cluster receives, by the invitation. The link may have been edited since.
    pub topics: Vec<String>,
    /// Topic filters that the other cluster receives, by the invitation.
    pub topics_back: Vec<String>,
}

/// A request for a new token with the settings of the old one.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RenewInvitation {
    /// Seconds within which the new token must be accepted, at most ten years. Default: one day.
    pub valid_s: Option<u64>,
}
