//! What the `region` section means for the rest of a link's settings.

use std::net::IpAddr;

use super::fields::Fields;
use super::{LinkConfig, ValidationError};

impl LinkConfig {
    /// Whether this cluster copies the logins of the link's remote.
    pub fn copies_logins(&self) -> bool {
        self.region.logins_from.as_ref() == Some(&self.name)
    }

    /// Whether the link's remote copies the logins of this cluster, which has the name `own`.
    pub fn sends_logins(&self, own: &str) -> bool {
        self.region.logins_from.as_deref() == Some(own)
    }
}

/// Refuses the settings with which `region` would be wrong or unsafe.
pub(super) fn check(fields: &mut Fields<'_, '_>, link: &LinkConfig, own: &str) {
    let is_loopback =
        |host: &str| host == "localhost" || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback());
    let is_private =
        link.ssl.enable || link.server.addresses().iter().all(|it| is_loopback(&it.host));
    let (reason, advice) = if !link.region.is_set() {
        return;
    } else if !link.is_cluster_link() {
        ("requires_other_protocol", "Remove region: it is only for cluster links.")
    } else if !link.prefixes.is_empty() || link.transit {
        (
            "conflicting_settings",
            "Remove local_prefix, remote_prefix and transit: a device needs the same topics in each region, and each pair of regions needs its own link.",
        )
    } else if link.inbound.username.is_none() && link.inbound.cert_cn.is_none() {
        (
            "requires_inbound",
            "Set inbound.username or inbound.cert_cn to the login of the other cluster's link, because that may close clients or create users here.",
        )
    } else if (link.copies_logins() || link.sends_logins(own)) && !is_private {
        ("requires_tls", "Set ssl.enable = true, because logins_from sends password hashes.")
    } else {
        return;
    };
    fields.fail("region", ValidationError::advised(reason, advice));
}
