//! The MQTT password of a site: `site1.HUB.ISSUED.SECRET.KEY`. A renewal puts a new key before the old
//! ones, which stay so that a hub that is restored from a backup recognises the site.

use crate::{Identity, Invitation, digest};

const VERSION: &str = "site1";
/// Maximum number of keys in a password.
const KEYS_MAX: usize = 16;

/// A site's parsed MQTT password. `secret` proves possession of the invitation, and the keys
/// identify the cluster that accepted it.
pub struct Password<'a> {
    pub(crate) hub_id: &'a str,
    pub(crate) issued_ms: u64,
    pub(crate) secret: &'a str,
    keys: &'a str,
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
        let [VERSION, hub_id, issued_ms, secret, keys] = parts[..] else { return None };
        Some(Self { hub_id, issued_ms: issued_ms.parse().ok()?, secret, keys })
    }

    /// The keys, newest first.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &'a str> {
        self.keys.split('.').take(KEYS_MAX)
    }

    pub(crate) fn newest_key(&self) -> &'a str {
        self.keys().next().unwrap_or_default()
    }

    /// Whether this password has replaced `earlier` in a rotation.
    pub fn is_renewal_of(&self, earlier: &Self) -> bool {
        self.secret == earlier.secret && self.keys().skip(1).any(|it| it == earlier.newest_key())
    }

    /// This password with one more key.
    pub(crate) fn renewed(&self, key: &str) -> String {
        let Self { hub_id, issued_ms, secret, .. } = self;
        let earlier = Vec::from_iter(self.keys().take(KEYS_MAX - 1)).join(".");
        format!("{VERSION}.{hub_id}.{issued_ms}.{secret}.{key}.{earlier}")
    }
}
