//! Bans, in EMQX's form.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

/// POST `/banned`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewBan {
    /// `clientid`, `username`, `peerhost`, `clientid_re`, `username_re` or `peerhost_net`.
    #[serde(rename = "as")]
    pub kind: String,
    /// The name, address, regular expression or network.
    pub who: String,
    /// Who makes the ban. Default: the caller.
    pub by: Option<String>,
    /// Why.
    pub reason: Option<String>,
    /// For the record, in seconds since 1970 or RFC 3339; the ban holds at once. Default: now.
    pub at: Option<Value>,
    /// Its end, in the same forms or `infinity`. Default: `infinity`.
    pub until: Option<Value>,
}

/// One ban.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BanView {
    /// What is compared.
    #[serde(rename = "as")]
    pub kind: String,
    /// With what.
    pub who: String,
    /// Who has made it.
    pub by: String,
    /// Why.
    pub reason: String,
    /// RFC 3339.
    pub at: String,
    /// RFC 3339, or `infinity`.
    pub until: String,
}

/// Which bans.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct BansQuery {
    /// Only the ban of this client id.
    pub clientid: Option<String>,
    /// Only the ban of this user name.
    pub username: Option<String>,
    /// Only the ban of this address.
    pub peerhost: Option<String>,
    /// Only client ids and their patterns that contain this.
    pub like_clientid: Option<String>,
    /// Only user names and their patterns that contain this.
    pub like_username: Option<String>,
    /// Only addresses that contain this.
    pub like_peerhost: Option<String>,
    /// Only networks that contain this text.
    pub like_peerhost_net: Option<String>,
    /// Only bans of any kind whose `who` contains this.
    pub like_who: Option<String>,
}
