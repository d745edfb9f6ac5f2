//! REST types for the sites of a hub and their invitations.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{LinkWarning, Secret, SiteFilters};

/// An invitation to issue. With `replace`, absent settings are copied from the previous invitation.
#[derive(Debug, Clone, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewInvitation {
    /// Name of the site: 1 to 64 letters, digits, `-`, `_` or `.`.
    pub name: String,
    /// Topic filters that the site may receive.
    pub to_site: Option<Vec<String>>,
    /// Topic filters that the site sends.
    pub from_site: Option<Vec<String>>,
    /// Further filters that later edits may use without the approval of the site's operator. Default: none.
    pub ceiling: Option<SiteFilters>,
    /// Prefix of the site's topics at the hub, such as `plants/17/`. Default: none.
    pub prefix: Option<String>,
    /// Whether the site keeps copies of the retained messages of `to_site`. Default: false.
    pub sync_retained: Option<bool>,
    /// Whether the site sends only those topics of `from_site` that have subscribers at the hub.
    /// Default: false.
    pub on_demand: Option<bool>,
    /// Topic below `prefix` on which the hub retains `1` while the site is connected, and otherwise
    /// `0`. Default: none, as with an empty text.
    pub state_topic: Option<String>,
    /// Seconds after which a message for the site expires, unless it is retained. Default: never, as
    /// with 0.
    pub max_age_s: Option<u32>,
    /// Whether the hub and the site may continue their traces at each other. Default: false.
    pub allow_trace: Option<bool>,
    /// Hub addresses that the site connects to, separated by commas. Default: one listener of each
    /// member.
    pub server: Option<String>,
    /// How the site verifies the hub's certificate. Default: `listener`.
    pub trust: Option<SiteTrust>,
    /// PEM text of the CA certificates that the site trusts, instead of `trust`.
    pub cacert: Option<String>,
    /// Seconds within which the invitation must be accepted, at most ten years. Default: one day.
    pub valid_s: Option<u64>,
    /// Invalidates the site's previous invitation, but keeps the messages queued for the site.
    #[serde(default)]
    pub replace: bool,
}

/// Changes to a site that keep its login. Absent settings stay as they are.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SiteChange {
    /// Topic filters that the site may receive.
    pub to_site: Option<Vec<String>>,
    /// Topic filters that the site sends.
    pub from_site: Option<Vec<String>>,
    /// Seconds after which a message for the site expires, unless it is retained; 0 for never.
    pub max_age_s: Option<u32>,
    /// Whether the site may continue its traces at the hub.
    pub allow_trace: Option<bool>,
}

/// An invitation for a cluster link. With `replace`, absent settings are copied from the previous one.
#[derive(Debug, Clone, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewClusterInvitation {
    /// The `cluster.name` of the other cluster.
    pub name: String,
    /// Topic filters that this cluster wants to receive.
    pub topics: Option<Vec<String>>,
    /// Topic filters that the other cluster wants to receive. Default: `topics`.
    pub topics_back: Option<Vec<String>>,
    /// Whether both halves have `retained = sync`. Default: false.
    pub sync_retained: Option<bool>,
    /// Whether both halves have `allow_trace`. Default: false.
    pub allow_trace: Option<bool>,
    /// The `region` settings of both halves. With `replace`, an absent key is copied from the link,
    /// if that exists.
    pub region: Option<crate::RegionSettings>,
    /// This cluster's addresses, separated by commas. Default: one listener of each member.
    pub server: Option<String>,
    /// How the other cluster verifies this one's certificate. Default: `listener`.
    pub trust: Option<SiteTrust>,
    /// PEM text of the CA certificates that the other cluster trusts, instead of `trust`.
    pub cacert: Option<String>,
    /// Seconds within which the invitation must be accepted, at most ten years. Default: one day.
    pub valid_s: Option<u64>,
    /// Invalidates the previous invitation, or lets this one take over a link that exists.
    #[serde(default)]
    pub replace: bool,
}

/// A rotation to begin. Without `new_key` and `cacert`, it replaces only logins.
#[derive(Debug, Clone, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewRotation {
    /// The invited sites and clusters. Default: all.
    pub names: Vec<String>,
    /// Replaces the key of the cluster's self-signed certificate, for all that have pinned it.
    pub new_key: bool,
    /// PEM text of the CA certificates to trust, for those named, or else for all that trust a CA of their invitation.
    pub cacert: Option<String>,
}

/// How to finish the rotation of the self-signed certificate.
#[derive(Debug, Clone, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FinishRotation {
    /// Withdraws the old certificate even if that locks somebody out.
    pub force: bool,
}

/// The progress of a rotation.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct RotationView {
    /// SHA-256 fingerprints of the cluster's self-signed certificates, oldest first.
    pub certificates: Vec<String>,
    /// The invited sites and clusters that have yet to take new certificates or a new login.
    pub pending: Vec<PendingRotation>,
}

/// An invited site or cluster that a rotation has not reached.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct PendingRotation {
    /// Its name.
    pub name: String,
    /// `site` or `cluster`.
    pub kind: String,
    /// `trust`, which comes with a new login, or `login`.
    pub lacks: String,
    /// False if it has not used its invitation yet.
    pub accepted: bool,
}

/// A new invitation for a cluster link.
#[derive(Serialize, ToSchema)]
pub struct IssuedClusterInvitation {
    /// The token for `spanmq link accept`. It is a secret and is shown only once.
    pub token: String,
    /// The time until which it can be accepted, in RFC 3339.
    pub expires_at: String,
}

/// How a site verifies the hub's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SiteTrust {
    /// Verify it against the root CA of the hub's TLS listener.
    Listener,
    /// Verify it against the root certificates of the site's operating system.
    System,
    /// Connect without TLS.
    Plaintext,
}

/// A new invitation.
#[derive(Serialize, ToSchema)]
pub struct IssuedInvitation {
    /// The token for `spanmq link accept`. It is a secret and is shown only once.
    pub token: String,
    /// The invited site.
    pub site: SiteView,
}

/// An invitation to accept.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AcceptInvitation {
    /// The invitation token that the hub issued.
    #[schema(value_type = String)]
    pub token: Secret,
    /// Name of a site's link, if a new one is created. Default: the hub's cluster name.
    pub name: Option<String>,
    /// For a cluster link: this cluster's addresses, separated by commas. Default: one listener of
    /// each member.
    pub server: Option<String>,
    /// For a cluster link: how the other cluster verifies this one. Default: `listener`, or
    /// `plaintext` if the invitation has no TLS.
    pub trust: Option<SiteTrust>,
    /// For a cluster link: PEM text of the CA certificates that the other cluster trusts.
    pub cacert: Option<String>,
}

/// An invitation to inspect.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct InspectInvitation {
    /// The invitation token.
    #[schema(value_type = String)]
    pub token: Secret,
}

/// What a cluster grants by accepting an invitation.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct InvitationView {
    /// Name of the cluster that has issued it.
    pub hub: String,
    /// The addresses that the link connects to.
    pub server: String,
    /// Whether the link uses TLS.
    pub tls: bool,
    /// Topic filters that this cluster receives.
    pub to_site: Vec<String>,
    /// Topic filters that this cluster sends.
    pub from_site: Vec<String>,
    /// The filters up to which the hub can change those without approval. Absent for a cluster link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ceiling: Option<SiteFilters>,
    /// Whether the other side may continue its traces here.
    pub allow_trace: bool,
}

/// The status of a site at its hub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SiteStatus {
    /// The invitation is valid and has not been accepted yet.
    Invited,
    /// The invitation was not accepted in time.
    Expired,
    /// The site's link is connected.
    Connected,
    /// The site has accepted the invitation, but is not connected to any responding node.
    Disconnected,
}

/// A site, as its hub sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct SiteView {
    /// Name of the site.
    pub name: String,
    /// Changes with each edit or new token. A write can name it in `If-Match`.
    pub revision: u64,
    /// The site's current status.
    pub status: SiteStatus,
    /// When the site entered its current status, in RFC 3339, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// When the invitation expires; absent once it is accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// Number of messages queued for the site at the hub, including unacknowledged ones.
    pub queued: usize,
    /// The IP address that the site connects from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip_address: Option<String>,
    /// Client ID of the site's session, for `/clients/{clientid}`.
    pub clientid: String,
    /// Hub addresses that the site connects to.
    pub server: String,
    /// Whether the invitation requires TLS.
    pub tls: bool,
    /// SHA-256 fingerprints of the CA certificates that the site is to trust.
    pub ca_fingerprints: Vec<String>,
    /// Topic filters that the site may receive.
    pub to_site: Vec<String>,
    /// Topic filters that the site sends.
    pub from_site: Vec<String>,
    /// Prefix of the site's topics at the hub.
    pub prefix: String,
    /// Whether the site keeps copies of retained messages.
    pub sync_retained: bool,
    /// Whether the invitation limits the site to sending topics that have subscribers at the hub.
    pub on_demand: bool,
    /// Topic below `prefix` that shows whether the site is connected. Empty if there is none.
    pub state_topic: String,
    /// Seconds after which a message for the site expires, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age_s: Option<u32>,
    /// Whether the site may continue its traces at the hub.
    pub allow_trace: bool,
    /// Whether the site has not reported that it uses the present topics.
    pub edit_pending: bool,
    /// The filters up to which an edit needs no approval at the site. Absent if it has no ceiling.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ceiling: Option<SiteFilters>,
    /// The directions, `to_site` or `from_site`, that await the approval of the site's operator.
    pub awaits_approval: Vec<String>,
    /// The filters that are in force meanwhile. Absent if they are `to_site` and `from_site`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_force: Option<SiteFilters>,
    /// A warning `edit_needs_approval` for each of those directions.
    pub warnings: Vec<LinkWarning>,
    /// Whether the site has yet to take new certificates or a new login.
    pub rotation_pending: bool,
    /// The backlog that the site last reported. Absent if it has not reported since the hub
    /// started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backlog: Option<SiteBacklogView>,
    /// The rest of the site's last report. Absent like `backlog`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<SiteHealthView>,
}

/// What a site has reported about itself, at the `reported_at` of its backlog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct SiteHealthView {
    /// The version of the node that runs the site's link.
    pub version: String,
    /// The kinds of alarms that are active at the site, such as `disk_filling`.
    pub alarms: Vec<String>,
    /// Messages for the hub that have expired, overflowed the buffer, been refused or been discarded,
    /// since the site's nodes started.
    pub dropped: u64,
    /// Bytes of the link's volume cap that are used. Absent without a cap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_used: Option<u64>,
    /// The link's volume cap in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_limit: Option<u64>,
}

/// The messages buffered at a site, summed over all its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct SiteBacklogView {
    /// Number of buffered messages.
    pub messages: u64,
    /// Total size of the buffered messages.
    pub bytes: u64,
    /// Age of the oldest buffered message at the time of the report.
    pub lag_ms: u64,
    /// Time of the report, in RFC 3339.
    pub reported_at: String,
}

/// Query parameters that filter and paginate the list of sites.
#[derive(Debug, Clone, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SitesQuery {
    /// Only sites whose name contains this text.
    pub like_name: Option<String>,
    /// Only sites with this status.
    #[param(inline)]
    pub status: Option<SiteStatus>,
    /// Rows per page, 1 to 10,000. Default: 100.
    pub limit: Option<usize>,
    /// The `meta.cursor` of the previous page.
    pub cursor: Option<String>,
}
