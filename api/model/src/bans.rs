//! REST types for bans, in EMQX's format.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

/// Request body of POST `/banned`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewBan {
    /// The kind of ban: `clientid`, `username`, `peerhost`, `clientid_re`, `username_re` or
    /// `peerhost_net`.
    #[serde(rename = "as")]
    pub kind: String,
    /// The name, address, regular expression or network to ban.
    pub who: String,
    /// Author of the ban. Default: the caller.
    pub by: Option<String>,
    /// Free-text reason for the ban.
    pub reason: Option<String>,
    /// Time to record for the ban, in seconds since 1970 or RFC 3339. The ban takes effect
    /// immediately regardless of this value. Default: now.
    pub at: Option<Value>,
    /// Expiry time, in seconds since 1970, RFC 3339 or `infinity`. Default: `infinity`.
    pub until: Option<Value>,
}

/// One ban.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BanView {
    /// The kind of ban, which selects the client attribute to match, such as `clientid`.
    #[serde(rename = "as")]
    pub kind: String,
    /// The banned name, address, regular expression or network.
    pub who: String,
    /// Author of the ban.
    pub by: String,
    /// Free-text reason for the ban.
    pub reason: String,
    /// Recorded time of the ban, in RFC 3339.
    pub at: String,
    /// Expiry time in RFC 3339, or `infinity`.
    pub until: String,
    /// The cluster from which the ban is copied. A copy is read-only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_from: Option<String>,
}

/// Query parameters that filter the list of bans.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct BansQuery {
    /// Only the ban of this client ID.
    pub clientid: Option<String>,
    /// Only the ban of this user name.
    pub username: Option<String>,
    /// Only the ban of this address.
    pub peerhost: Option<String>,
    /// Only bans whose client ID or client ID pattern contains this text.
    pub like_clientid: Option<String>,
    /// Only bans whose user name or user name pattern contains this text.
    pub like_username: Option<String>,
    /// Only bans whose address contains this text.
    pub like_peerhost: Option<String>,
    /// Only bans whose network contains this text.
    pub like_peerhost_net: Option<String>,
    /// Only bans, of any kind, whose `who` field contains this text.
    pub like_who: Option<String>,
}
