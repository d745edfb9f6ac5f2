//! Renews the login of an invited site or cluster, and with it the certificates that it trusts (decision
//! 69). The site's new key names that trust, so the hub learns at the next login that both have arrived.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use serde_json::json;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::control::Renewal;
use spanmq_state::{Revision, State};

use crate::accept::password;
use crate::stored::{patched, stored_link};
use crate::terms::pem;
use crate::{SelfSigned, Site, Terms, digest};

/// Separates the ID of the trust from the random part of a key.
const SEPARATOR: char = '~';
/// How many sites an invitation looks at, among those that a rotation for all has reached.
const SAMPLE_MAX: usize = 200;

fn trust_id(authorities: &[String]) -> String {
    digest(&authorities.join(" "))
}

impl Site {
    /// The certificates that the site should trust. `own` are the hub's.
    pub fn wanted_authorities(&self, own: Option<&SelfSigned>) -> Vec<String> {
        let own = own.filter(|_| self.terms.is_pinned());
        own.map_or_else(|| self.terms.authorities.clone(), SelfSigned::authorities)
    }

    fn known_trust(&self) -> String {
        self.login.trust.clone().unwrap_or_else(|| trust_id(&self.terms.authorities))
    }

    /// Whether the site trusts other certificates than it should.
    pub fn lacks_trust(&self, own: Option<&SelfSigned>) -> bool {
        self.known_trust() != trust_id(&self.wanted_authorities(own))
    }

    /// Whether the site has yet to take new trust or a new login.
    pub fn needs_renewal(&self, own: Option<&SelfSigned>) -> bool {
        self.login.is_due || self.lacks_trust(own)
    }

    /// What to send the site, if it needs a renewal and has accepted its invitation.
    pub fn renewal(&self, own: Option<&SelfSigned>) -> Option<Renewal> {
        let key = self.login.key_digest.clone().filter(|_| self.needs_renewal(own))?;
        let wanted = self.wanted_authorities(own);
        let trust = trust_id(&wanted);
        let authorities = self.lacks_trust(own).then_some(wanted);
        let kept_trust = (self.login.is_due && authorities.is_some()).then(|| self.known_trust());
        Some(Renewal { key, trust, authorities, kept_trust })
    }

    /// The certificates for a token that replaces this invitation. A site that has not followed a change
    /// of CA may have refused it, so its present trust stays valid.
    pub fn replacing_authorities(&self, own: Option<&SelfSigned>) -> Vec<String> {
        let (mut all, mut present) =
            (self.wanted_authorities(own), self.present_terms().authorities);
        if self.terms.is_pinned() {
            return all;
        }
        // A list of certificates cannot include the system's roots.
        if present.is_empty() {
            return present;
        }
        present.retain(|it| !all.contains(it));
        all.extend(present);
        all
    }

    /// This new record, as a part of the running change of CA, if there is one. `replaced` is the record
    /// whose [`Self::replacing_authorities`] its token has.
    #[must_use]
    pub fn in_rotation(mut self, state: &State, replaced: Option<&Self>) -> Self {
        if self.terms.is_pinned() {
            return self;
        }
        let Some(replaced) = replaced else {
            let mut others = Self::with_common_trust(state, self.issued_ms).take(SAMPLE_MAX);
            self.login.has_common_trust =
                others.any(|it| it.terms.authorities == self.terms.authorities);
            return self;
        };
        self.login.has_common_trust = replaced.login.has_common_trust;
        if self.terms.authorities != replaced.terms.authorities {
            self.login.trust = Some(self.known_trust());
            self.login.former_authorities =
                std::mem::replace(&mut self.terms.authorities, replaced.terms.authorities.clone());
        }
        self
    }

    /// This site, which is to get a new login.
    #[must_use]
    pub fn rotating_login(mut self) -> Self {
        self.login.is_due = self.accepted_ms.is_some();
        self
    }

    /// This site, which is to trust these CA certificates in DER instead of its present ones.
    #[must_use]
    pub fn rotating_trust(mut self, certificates: &[impl AsRef<[u8]>], is_for_all: bool) -> Self {
        self.login.has_common_trust = is_for_all;
        self.login.former_authorities = self.present_terms().authorities;
        self.login.trust = Some(self.known_trust());
        self.terms.trust(certificates);
        self
    }

    /// The terms with the CA certificates that the site trusts now, which lag during a rotation.
    pub fn present_terms(&self) -> Terms {
        let mut terms = self.terms.clone();
        if self.login.trust == Some(trust_id(&self.login.former_authorities)) {
            terms.authorities.clone_from(&self.login.former_authorities);
        }
        terms
    }

    /// This site after its first login with `key`.
    pub(crate) fn bound_to(mut self, key: &str, now_ms: u64) -> Self {
        let login = &mut self.login;
        login.trust = key.split_once(SEPARATOR).map(|(id, _)| id.into()).or(login.trust.take());
        login.renewed_ms = login.key_digest.replace(digest(key)).map(|_| now_ms);
        login.is_due = false;
        if login.trust != Some(trust_id(&login.former_authorities)) {
            login.former_authorities.clear();
        }
        self.accepted_ms.get_or_insert(now_ms);
        self
    }

    /// When the site first logged in with its present key, if it has had another.
    pub fn renewed_ms(&self) -> Option<u64> {
        self.login.renewed_ms
    }

    /// What the cluster keeps when this record is restored from a backup. A later invitation, a later
    /// login and a running rotation stay.
    #[must_use]
    pub fn restored_into(mut self, state: &State) -> Self {
        let Some(live) = Self::of(state, self.terms.invitee(), &self.name) else { return self };
        if live.secret_digest != self.secret_digest {
            return if live.issued_ms > self.issued_ms { live } else { self };
        }
        let progress = |it: &Self| (it.renewed_ms(), it.needs_renewal(None));
        if progress(&live) > progress(&self) {
            (self.login, self.accepted_ms) = (live.login, live.accepted_ms);
            self.terms.authorities = live.terms.authorities;
        }
        self
    }
}

impl Terms {
    /// Adds the CAs that a rotation has sent to other sites beside these, because the listener will
    /// change to one of them.
    pub fn join_rotation(&mut self, state: &State, now_ms: u64) {
        if self.authorities.is_empty() || self.is_pinned() {
            return;
        }
        let is_wider =
            |site: &Site| self.authorities.iter().all(|it| site.terms.authorities.contains(it));
        if let Some(site) = Site::with_common_trust(state, now_ms).take(SAMPLE_MAX).find(is_wider) {
            self.authorities = site.terms.authorities;
        }
    }
}

/// The stored link `name` after a renewal, and the revision that it replaces. `None` if the renewal is
/// not for the link's present key. `installed` are the certificates in DER of the link's `cacertfile`.
///
/// # Errors
/// The reason why the link cannot take the renewal.
pub fn renewed_link(
    state: &State,
    name: &str,
    renewal: &Renewal,
    installed: &[impl AsRef<[u8]>],
    random: [u8; 18],
) -> Result<Option<(LinkConfig, Revision)>, String> {
    let Some((own, link, revision)) = stored_link(state, name) else { return Ok(None) };
    let Some(old) = password(&link).filter(|it| digest(it.newest_key()) == renewal.key) else {
        return Ok(None);
    };
    if renewal.trust.len() > 64 || BASE64_URL_SAFE_NO_PAD.decode(&renewal.trust).is_err() {
        return Err("the request is malformed".to_owned());
    }
    let key = format!("{}{SEPARATOR}{}", renewal.trust, BASE64_URL_SAFE_NO_PAD.encode(random));
    let mut patch = json!({ "password": old.renewed(&key) });
    if let Some(authorities) = &renewal.authorities {
        let mut file = Terms::default();
        file.trust(installed);
        if link.ssl.cacertfile.as_ref().is_none_or(|it| it.contains("-----BEGIN")) {
            patch["ssl"] = json!({ "cacertfile": pem(authorities) });
        } else if state.cluster().members().len() > 1 {
            return Err("the link's cacertfile is a file, which may differ between the nodes; set it to the PEM text instead".to_owned());
        } else if BTreeSet::from_iter(&file.authorities) != BTreeSet::from_iter(authorities) {
            return Err("the link's cacertfile is a file, which only you can change".to_owned());
        }
    }
    Ok(Some((patched(&link, &patch, &own)?, revision)))
}
