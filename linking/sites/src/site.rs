//! The hub's record of a site, and the decision whether to admit the site's login.

use serde::{Deserialize, Serialize};
use spanmq_link_protocol::config::SiteTopics;
use spanmq_link_protocol::control::{FormerTopics, HubEdit};
use spanmq_state::command::AccessCommand;
use spanmq_state::{AccessKind, AccessRecord, Revision, SecretText, State};

use crate::{BadTerms, Identity, Invitation, Invitee, Password, Terms, digest};

const VERSION: u8 = 1;
/// Maximum number of earlier sets of topics in a record.
const FORMER_MAX: usize = 16;

/// A site in the replicated table of users. It holds digests, never a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    v: u8,
    pub name: String,
    pub terms: Terms,
    pub issued_ms: u64,
    /// The invitation must be accepted before this time. An accepted one does not expire.
    pub expires_ms: u64,
    pub accepted_ms: Option<u64>,
    /// When the hub last changed the topics. The site's token has the earlier ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edited_ms: Option<u64>,
    /// The topics before each edit, oldest first. A site tells its own limits from them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former: Vec<FormerTopics>,
    /// The site's ceiling, from its token or its last report. `None` if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ceiling: Option<SiteTopics>,
    /// The topics in force, while a direction of the terms awaits the approval of the site's operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) held: Option<SiteTopics>,
    /// When an approval last ended former filters that the new ones do not cover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub withdrawn_ms: Option<u64>,
    /// The revision of the operator's last edit or invitation. Logins and reports change the record,
    /// but not this. It is `None` in the record that the operator writes, which has that revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edit_revision: Option<Revision>,
    pub(crate) secret_digest: String,
    #[serde(flatten)]
    pub(crate) login: Login,
    /// Revision of the stored record that this was read from or replaces, for compare-and-set.
    #[serde(skip)]
    revision: Option<Revision>,
}

/// The state of a site's login.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Login {
    pub(crate) key_digest: Option<String>,
    /// The ID of the certificates that the site trusts. `None` for those of the terms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trust: Option<String>,
    /// The CA certificates that the site still trusts, while it lacks those of the terms.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) former_authorities: Vec<String>,
    /// Whether the CA certificates of the terms come from a rotation for all sites.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_common_trust: bool,
    /// Whether an operator has asked for a new key.
    #[serde(rename = "is_login_due", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_due: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) renewed_ms: Option<u64>,
}

/// What the hub does with a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginDecision {
    Admit(Site),
    /// The site's first login with its key. The caller stores this record, which ties the invitation to the
    /// site's key so that no other broker can use it, and then decides on the login again.
    Bind(Site),
    Refuse(Refusal),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    Expired,
    Used,
    Revoked,
    OtherCluster,
}

impl Refusal {
    /// The reason string of the refusing CONNACK. The site shows it as the reason why its link is
    /// down.
    pub fn word(self) -> &'static str {
        match self {
            Self::Expired => "invitation_expired",
            Self::Used => "invitation_used",
            Self::Revoked => "invitation_revoked",
            Self::OtherCluster => "invitation_of_other_cluster",
        }
    }
}

impl LoginDecision {
    /// Decides on a site's login. Without the right secret, the result does not reveal whether the
    /// site exists.
    pub fn of(hub: &Identity, site: Option<Site>, password: &Password<'_>, now_ms: u64) -> Self {
        // Check the secret, not the hub ID, which changes when the hub is restored from a backup.
        // The hub ID in the password only selects the reason for a refusal.
        let Some(site) = site.filter(|site| site.secret_digest == digest(password.secret)) else {
            let is_ours = password.hub_id == hub.hub_id();
            return Self::Refuse(if is_ours { Refusal::Revoked } else { Refusal::OtherCluster });
        };
        let key = password.newest_key();
        match &site.login.key_digest {
            Some(known) if *known == digest(key) => Self::Admit(site),
            Some(known) if password.keys().all(|it| *known != digest(it)) => {
                Self::Refuse(Refusal::Used)
            }
            None if now_ms >= site.expires_ms => Self::Refuse(Refusal::Expired),
            _ => Self::Bind(site.bound_to(key, now_ms)),
        }
    }
}

impl Site {
    pub fn new(invitation: &Invitation, expires_ms: u64, replaced: Option<&Self>) -> Self {
        Self {
            v: VERSION,
            name: invitation.site.clone(),
            terms: invitation.terms.clone(),
            issued_ms: invitation.issued_ms,
            expires_ms,
            accepted_ms: None,
            edited_ms: None,
            secret_digest: digest(invitation.secret.reveal()),
            former: Vec::new(),
            ceiling: invitation.terms.full_ceiling(),
            held: None,
            withdrawn_ms: None,
            edit_revision: None,
            login: Login::default(),
            revision: replaced.and_then(|site| site.revision),
        }
    }

    pub fn find(state: &State, name: &str) -> Option<Self> {
        Self::of(state, Invitee::Site, name)
    }

    /// The record of an invited site or cluster.
    pub fn of(state: &State, invitee: Invitee, name: &str) -> Option<Self> {
        Self::read(state.access().get(AccessKind::User, &record_name(invitee, name))?)
    }

    /// This site with other terms and the same login.
    ///
    /// # Errors
    /// [`BadTerms`].
    pub fn edited(mut self, terms: Terms, now_ms: u64) -> Result<Self, BadTerms> {
        let terms = Invitation::check(&self.name, terms)?;
        let is_same =
            (&terms.to_site, &terms.from_site) == (&self.terms.to_site, &self.terms.from_site);
        if !is_same {
            if self.former.len() == FORMER_MAX {
                self.former.remove(1);
            }
            self.former.push(self.topics());
            self.held = self.held_after(&terms.topics());
            self.edited_ms = Some(self.edited_ms.map_or(now_ms, |before| now_ms.max(before + 1)));
        }
        Ok(Self { terms, edit_revision: None, ..self })
    }

    fn topics(&self) -> FormerTopics {
        let (to_site, from_site) = (self.terms.to_site.clone(), self.terms.from_site.clone());
        FormerTopics { edited_ms: self.edited_ms, to_site, from_site }
    }

    /// The edit to send to a site that has applied the one of `applied_ms`, if there is another.
    pub fn edit_after(&self, applied_ms: Option<u64>) -> Option<HubEdit> {
        let edited_ms = self.edited_ms.filter(|_| self.edited_ms != applied_ms)?;
        Some(self.edit(edited_ms, applied_ms))
    }

    pub(crate) fn edit(&self, edited_ms: u64, applied_ms: Option<u64>) -> HubEdit {
        // After a restore, the site may have applied an edit that this record does not know.
        let known = self.former.iter().cloned().chain([self.topics()]);
        let former = known.rev().find(|it| it.edited_ms <= applied_ms);
        let former = former.map(|it| FormerTopics { edited_ms: applied_ms, ..it });
        let FormerTopics { to_site, from_site, .. } = self.topics();
        HubEdit { edited_ms, to_site, from_site, former, in_force: self.held.clone() }
    }

    /// All invited sites and clusters.
    pub fn all(state: &State) -> impl Iterator<Item = Self> {
        let of_kind =
            move |kind| Self::names_of(state, kind).filter_map(move |it| Self::of(state, kind, it));
        Invitee::ALL.into_iter().flat_map(of_kind)
    }

    /// The sites and clusters that have [`Login::has_common_trust`]. It parses no other records. It skips
    /// lapsed invitations, which a rotation by name leaves with a retired root.
    pub(crate) fn with_common_trust(state: &State, now_ms: u64) -> impl Iterator<Item = Self> {
        let of_kind =
            move |kind: Invitee| state.access().below(AccessKind::User, kind.record_prefix(), "");
        let records = Invitee::ALL.into_iter().flat_map(of_kind).map(|(_, record)| record);
        let records = records.filter(|it| it.record.reveal().contains("has_common_trust"));
        records
            .filter_map(Self::read)
            .filter(move |it| it.login.has_common_trust && !it.has_lapsed(now_ms))
    }

    /// Whether the invitation has expired without being accepted.
    pub fn has_lapsed(&self, now_ms: u64) -> bool {
        self.accepted_ms.is_none() && now_ms >= self.expires_ms
    }

    /// The name of this record in the replicated table of users.
    pub fn record_name(&self) -> String {
        record_name(self.terms.invitee(), &self.name)
    }

    /// The names of all sites, in alphabetical order.
    pub fn names(state: &State) -> impl Iterator<Item = &str> {
        Self::names_of(state, Invitee::Site)
    }

    /// The names of the sites that sort after `after`, in alphabetical order.
    pub fn names_after<'a>(
        state: &'a State,
        after: &str,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let (prefix, after) = (Invitee::Site.record_prefix(), record_name(Invitee::Site, after));
        state.access().below(AccessKind::User, prefix, &after).map(|(name, _)| name)
    }

    pub fn names_of(state: &State, invitee: Invitee) -> impl Iterator<Item = &str> {
        state.access().below(AccessKind::User, invitee.record_prefix(), "").map(|(name, _)| name)
    }

    pub fn from_record(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok().filter(|site: &Self| site.v == VERSION)
    }

    pub fn to_record(&self) -> String {
        serde_json::to_string(self).expect("a site has string keys only")
    }

    fn read(stored: &AccessRecord) -> Option<Self> {
        let (site, revision) = (Self::from_record(stored.record.reveal())?, Some(stored.revision));
        Some(Self { revision, edit_revision: site.edit_revision.or(revision), ..site })
    }

    /// The command that stores this site, unless its record has changed since it was read.
    pub fn put(&self) -> AccessCommand {
        AccessCommand::Put {
            kind: AccessKind::User,
            name: self.record_name().into(),
            record: SecretText::new(self.to_record()),
            create_only: self.revision.is_none(),
            expected: self.revision,
        }
    }

    /// The revision of the stored record that this was read from.
    pub fn revision(&self) -> Option<Revision> {
        self.revision
    }

    pub fn delete(&self) -> AccessCommand {
        let name = self.record_name().into();
        AccessCommand::Delete { kind: AccessKind::User, name, expected: None }
    }
}

fn record_name(invitee: Invitee, name: &str) -> String {
    format!("{}{name}", invitee.record_prefix())
}
