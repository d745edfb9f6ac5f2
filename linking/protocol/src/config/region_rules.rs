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

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::config::{LinkConfig, ParseContext, check_list, parse_create};

    /// Parses a link from `us` to `eu` with these changes, or explains why it is refused.
    fn parse(changes: &Value) -> Result<LinkConfig, String> {
        let mut link = json!({
            "name": "eu", "server": "eu.example:8883", "topics": ["fleet/#"],
            "ssl": { "enable": true }, "inbound": { "username": "eu" },
            "region": { "clients": ["truck-"], "logins_from": "eu" },
        });
        changes.as_object().unwrap().iter().for_each(|(key, value)| link[key] = value.clone());
        let parsed = parse_create(&link, ParseContext { local_cluster: "us" });
        parsed.map_err(|errors| errors.iter().map(|it| it.explain()).collect())
    }

    #[test]
    fn region_is_refused_with_settings_that_make_it_wrong_or_unsafe() {
        for (changes, advice) in [
            (json!({ "transit": true }), "Remove local_prefix"),
            (json!({ "local_prefix": "eu/" }), "Remove local_prefix"),
            (json!({ "inbound": {} }), "Set inbound.username"),
            (json!({ "ssl": { "enable": false } }), "Set ssl.enable"),
            (
                json!({ "ssl": { "enable": false }, "region": { "logins_from": "us" } }),
                "Set ssl.enable",
            ),
            (json!({ "region": { "clients": ["truck-*"] } }), "without a wildcard"),
        ] {
            let refusal = parse(&changes).unwrap_err();
            assert!(refusal.contains(advice), "{changes}: {refusal}");
        }
    }

    #[test]
    fn tls_is_needed_only_for_logins_that_leave_the_machine() {
        parse(&json!({ "ssl": { "enable": false }, "server": "127.0.0.1:1883" })).unwrap();
        parse(&json!({ "ssl": { "enable": false }, "region": { "clients": [""] } })).unwrap();
    }

    #[test]
    fn only_one_link_of_a_cluster_may_copy_logins() {
        let asia = |source: &str| {
            let region = json!({ "logins_from": source });
            parse(&json!({ "name": "asia", "server": "asia.example", "region": region })).unwrap()
        };
        let errors = |source| check_list(&[parse(&json!({})).unwrap(), asia(source)]).len();
        assert_eq!([errors("eu"), errors("asia")], [0, 1]);
    }
}
