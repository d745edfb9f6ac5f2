//! The MQTT password of a site: `site1.HUB.ISSUED.SECRET.KEY`.

use crate::{Identity, Invitation, digest};

const VERSION: &str = "site1";

/// A site's parsed MQTT password. `secret` proves possession of the invitation, and `key`
/// identifies the cluster that accepted it.
pub struct Password<'a> {
    pub(crate) hub_id: &'a str,
    pub(crate) issued_ms: u64,
    pub(crate) secret: &'a str,
    pub(crate) key: &'a str,
}

impl<'a> Password<'a> {
    /// Builds the password. The key is derived rather than random, so that every node of the site
    /// and every retry computes the same one.
    pub(crate) fn text(invitation: &Invitation, site: &Identity) -> String {
        let Invitation { hub_id, issued_ms, secret, .. } = invitation;
        let key = digest(&format!("key {} {}", site.id, secret.reveal()));
        format!("{VERSION}.{hub_id}.{issued_ms}.{}.{key}", secret.reveal())
    }

    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let parts: Vec<_> = str::from_utf8(bytes).ok()?.splitn(5, '.').collect();
        let [VERSION, hub_id, issued_ms, secret, key] = parts[..] else { return None };
        Some(Self { hub_id, issued_ms: issued_ms.parse().ok()?, secret, key })
    }
}
