//! Reads the tokens and link settings that only earlier releases have written.
//!
//! Site records need no conversion, because each release has only added optional fields.

use spanmq_link_protocol::config::{LinkConfig, ServerName};
use spanmq_tls::CLUSTER_NAME;

/// The rest of a token of version 1, whose body is like that of version 2. Releases 0.2.0 to 0.5.0
/// issued it to sites that pin no self-signed certificate.
pub(crate) fn token_after_version(text: &str) -> Option<&str> {
    text.strip_prefix("1.")
}

/// Whether an invitation has stored the name of the pinned certificate as the link's server name.
/// 0.4.0 did so, and 0.5.0 beside members of 0.4.0. The name works, but must not outlast that invitation.
pub(crate) fn has_fixed_server_name(link: &LinkConfig) -> bool {
    matches!(&link.ssl.server_name_indication, ServerName::Name(name) if name == CLUSTER_NAME)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::stored::patched;
    use crate::{Identity, Invitation, Site, Terms};

    /// Issued by 0.4.0.
    const TOKEN: &str = "spanmq-link-1.eyJodWIiOiJvbGRjIiwiaHViX2lkIjoiTkFhbm9jdkZDNXRNbDNOTTVNV1dCUTRCIiwic2l0ZSI6InAyIiwiaXNzdWVkX21zIjoxNzk5NTI4NTkxNzgyLCJzZWNyZXQiOiIteDlHZU9IS1RuMUV6TjBrb1RyQmp3UHRkWnJzLUdaaSIsInRlcm1zIjp7InNlcnZlciI6Imh1YjoxODgzIiwicGxhaW50ZXh0IjpmYWxzZSwiYXV0aG9yaXRpZXMiOltdLCJ0b19zaXRlIjpbImEvIyJdLCJmcm9tX3NpdGUiOltdLCJwcmVmaXgiOiIiLCJzeW5jX3JldGFpbmVkIjpmYWxzZX19.NOK_8gYMtDg1qbc93mgH_f1j";

    #[test]
    fn token_of_version_1_is_read() {
        let invitation = Invitation::parse(TOKEN).unwrap();
        let terms =
            Terms { server: "hub:1883".into(), to_site: vec!["a/#".into()], ..Terms::default() };
        assert_eq!((&*invitation.hub, &*invitation.site), ("oldc", "p2"));
        assert_eq!(invitation.terms, terms);
        assert_eq!(invitation.reveal(), TOKEN.replacen("-1.", "-2.", 1));
    }

    #[test]
    fn new_invitation_removes_the_fixed_server_name_and_no_other() {
        let (invitation, site) =
            (Invitation::parse(TOKEN).unwrap(), Identity { name: "plant".into(), id: 1 });
        let link = invitation.link(&site, "hub", None).unwrap();
        for (stored, kept) in
            [(CLUSTER_NAME, ServerName::FromServer), ("proxy", ServerName::Name("proxy".into()))]
        {
            let patch = json!({ "ssl": { "server_name_indication": stored } });
            let stored = patched(&link, &patch, &site).unwrap();
            let new = invitation.link(&site, "hub", Some(&stored)).unwrap();
            assert_eq!(new.ssl.server_name_indication, kept);
        }
    }

    #[test]
    fn edit_that_0_4_0_has_stored_is_sent_without_the_former_topics() {
        let record = r#"{"v":1,"name":"p2","terms":{"server":"hub:1883","plaintext":false,
            "authorities":[],"to_site":["b/#"],"from_site":[],"prefix":"","sync_retained":false},
            "issued_ms":1,"expires_ms":9,"accepted_ms":2,"edited_ms":3,
            "secret_digest":"s","key_digest":"k"}"#;
        let site = Site::from_record(record).unwrap();
        let edit = site.edit_after(None).unwrap();
        assert_eq!((edit.edited_ms, edit.to_site, edit.former), (3, vec!["b/#".into()], None));
        assert_eq!(site.edit_after(Some(3)), None);
    }
}
