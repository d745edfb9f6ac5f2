//! What the record of a site in a backup would bring back (decision 84).

use spanmq_state::State;

use crate::Site;

/// What the hub has withdrawn from a site since a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Withdrawn {
    /// A later invitation has replaced it.
    Invitation,
    /// The site has another key, or has used up the invitation.
    Login,
    Topics,
}

impl Site {
    /// What this record from a backup has, and the cluster has since withdrawn.
    #[must_use]
    pub fn withdrawn_in(&self, state: &State) -> Option<Withdrawn> {
        let live = Self::of(state, self.terms.invitee(), &self.name)?;
        if live.secret_digest != self.secret_digest {
            return (live.issued_ms > self.issued_ms).then_some(Withdrawn::Invitation);
        }
        let login = |it: &Self| (it.renewed_ms(), it.accepted_ms.is_some());
        if login(&live) > login(self) {
            return Some(Withdrawn::Login);
        }
        let has_more =
            |saved: &[String], live: &[String]| saved.iter().any(|it| !live.contains(it));
        let has_more = has_more(&self.terms.to_site, &live.terms.to_site)
            || has_more(&self.terms.from_site, &live.terms.from_site);
        (has_more && live.edited_ms > self.edited_ms).then_some(Withdrawn::Topics)
    }

    /// Like [`Self::restored_into`], but with the invitation and the key of the backup. A change of CA
    /// stays, because the old one would lock the site out.
    #[must_use]
    pub fn forced_into(self, state: &State) -> Self {
        let mut merged = self.clone().restored_into(state);
        if merged.secret_digest != self.secret_digest {
            return self;
        }
        merged.accepted_ms = self.accepted_ms;
        (merged.login.key_digest, merged.login.renewed_ms) =
            (self.login.key_digest, self.login.renewed_ms);
        merged
    }
}
