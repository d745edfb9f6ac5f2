//! A hub invites a site with a token, and the site turns the token into an MQTT link
//! (`docs/decisions/0017-invitations.md`). A cluster is invited in the same way, and the types call it a
//! site too. This crate has no I/O: its callers supply the time and
//! the randomness of logins, and propose to Raft.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod accept;
mod approval;
#[cfg(test)]
mod ceiling_tests;
mod counterpart;
mod edit;
mod filters;
mod invitation;
mod invitee;
mod old_forms;
mod password;
#[cfg(test)]
mod region_tests;
mod renewal;
#[cfg(test)]
mod renewal_tests;
mod restore;
mod self_signed;
mod site;
mod stored;
mod terms;
#[cfg(test)]
mod tests;

pub use accept::{Acceptance, NotAcceptable};
pub use edit::{Followed, NotApproved, PendingEdit, approve_edit, ceiling_here, follow_edit};
pub use invitation::{BadToken, Invitation};
pub use invitee::Invitee;
pub use password::Password;
pub use renewal::renewed_link;
pub use restore::Withdrawn;
pub use self_signed::SelfSigned;
pub use site::{LoginDecision, Refusal, Site};
pub use spanmq_link_protocol::topics::{LOGIN_PREFIX, site_of};
pub use terms::{BadTerms, Terms};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use sha2::{Digest as _, Sha256};
use spanmq_state::State;

/// The username and client ID of a site.
pub fn login_name(site: &str) -> String {
    Invitee::Site.login(site)
}

/// Lists the first names for a message, and counts the others.
pub fn some_names<'a>(mut names: impl Iterator<Item = &'a str>) -> String {
    let first = Vec::from_iter(names.by_ref().take(50)).join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// The cluster that issues or accepts an invitation.
#[derive(Clone)]
pub struct Identity {
    name: String,
    id: u128,
}

impl Identity {
    /// This cluster's identity; `None` until the cluster is bootstrapped.
    pub fn of(state: &State) -> Option<Self> {
        let identity = state.cluster().identity()?;
        Some(Self { name: identity.name.to_string(), id: identity.cluster_id })
    }

    /// A public ID for this cluster as a hub. It is a hash, because the cluster ID must stay
    /// secret: when the cluster is a site, it derives its keys from that ID.
    fn hub_id(&self) -> String {
        digest(&format!("hub {}", self.id))
    }
}

/// The first 144 bits of SHA-256, in base64url. Secret inputs are random, so they need neither a
/// salt nor a slow hash, and the timing of a digest comparison reveals nothing about them.
fn digest(text: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(text)[..18])
}
