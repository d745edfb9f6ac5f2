//! An invitation and its token: `spanmq-link-2.BODY.CHECKSUM`, where the body is JSON in base64url.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use serde::{Deserialize, Serialize};
use spanmq_link_protocol::config::explain_errors;
use spanmq_state::SecretText;

use crate::{BadTerms, Identity, Terms, digest, old_forms};

const PREFIX: &str = "spanmq-link-";
/// Maximum number of occurrences of the token prefix that are tried in one pasted text.
const MENTIONS_MAX: usize = 16;
const VERSION: &str = "2.";
/// Maximum token size; far below the limits for command arguments and environment variables.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// Everything that a site needs to connect. The expiry time is not included, because only the hub
/// checks it, by its own clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// Cluster name of the hub.
    pub hub: String,
    pub(crate) hub_id: String,
    pub site: String,
    /// Issue time in Unix milliseconds, which determines the newest invitation of a site.
    pub(crate) issued_ms: u64,
    pub(crate) secret: SecretText,
    pub terms: Terms,
}

/// Why a text is not a valid token. No variant includes the text, which may be secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    #[error(
        "an invitation begins with {PREFIX}; create one at the hub with `spanmq link invite NAME --topic FILTER`"
    )]
    Prefix,
    #[error(
        "this token adds a node to a cluster; a site needs one from `spanmq link invite NAME --topic FILTER`"
    )]
    JoinToken,
    #[error("the invitation is from a newer version of SpanMQ; upgrade this site")]
    Version,
    #[error("the invitation is truncated or damaged; copy it again")]
    Damaged,
}

impl Invitation {
    /// Creates an invitation for `site`, with a secret derived from `random`.
    ///
    /// # Errors
    /// [`BadTerms`], also for terms from which the site could not create its link.
    pub fn issue(
        hub: &Identity,
        site: &str,
        terms: Terms,
        issued_ms: u64,
        random: [u8; 24],
    ) -> Result<Self, BadTerms> {
        let is_plain = site.chars().all(|one| one.is_ascii_alphanumeric() || "-_.".contains(one));
        if !is_plain || site.len() > 64 || !site.starts_with(char::is_alphanumeric) {
            return Err(BadTerms::Name);
        }
        let invitation = Self {
            hub: hub.name.clone(),
            hub_id: hub.hub_id(),
            site: site.to_owned(),
            issued_ms,
            secret: SecretText::new(BASE64_URL_SAFE_NO_PAD.encode(random)),
            terms: terms.checked()?,
        };
        if invitation.reveal().len() > TOKEN_BYTES_MAX {
            return Err(BadTerms::TooLong);
        }
        // The names matter only to `region`, whose `logins_from` refers to them.
        let (site, hub) =
            if invitation.terms.region.is_set() { (site, &*hub.name) } else { ("site", "hub") };
        let site = Identity { name: site.to_owned(), id: 0 };
        invitation.link(&site, hub, None).map_err(|it| BadTerms::Link(explain_errors(&it)))?;
        Ok(invitation)
    }

    /// Checks terms that replace those of an invitation.
    pub(crate) fn check(site: &str, terms: Terms) -> Result<Terms, BadTerms> {
        let hub = Identity { name: "hub".to_owned(), id: 1 };
        Ok(Self::issue(&hub, site, terms, 0, [0; 24])?.terms)
    }

    /// Encodes the invitation as a token, which must be kept secret.
    pub fn reveal(&self) -> String {
        let json = serde_json::to_vec(self).expect("an invitation has string keys only");
        let body = BASE64_URL_SAFE_NO_PAD.encode(json);
        format!("{PREFIX}{VERSION}{body}.{}", digest(&body))
    }

    /// Extracts the token from pasted text, ignoring the quotes, line breaks and other text that
    /// mail, chat or a shell may have added.
    ///
    /// # Errors
    /// [`BadToken`].
    pub fn parse(text: &str) -> Result<Self, BadToken> {
        let text: String = text
            .chars()
            .filter(|one| one.is_ascii_alphanumeric() || "-_.".contains(*one))
            .collect();
        let mut why =
            if text.contains("spanmq-join-") { BadToken::JoinToken } else { BadToken::Prefix };
        for (at, _) in text.match_indices(PREFIX).take(MENTIONS_MAX) {
            match Self::at_start_of(&text[at + PREFIX.len()..]) {
                Ok(invitation) => return Ok(invitation),
                Err(bad) => why = bad,
            }
        }
        Err(why)
    }

    fn at_start_of(text: &str) -> Result<Self, BadToken> {
        let other = if text.contains('.') { BadToken::Version } else { BadToken::Damaged };
        let rest = text.strip_prefix(VERSION).or_else(|| old_forms::token_after_version(text));
        let parts = rest.ok_or(other)?.split_once('.');
        parts
            .filter(|(body, rest)| body.len() <= TOKEN_BYTES_MAX && rest.starts_with(&digest(body)))
            .and_then(|(body, _)| BASE64_URL_SAFE_NO_PAD.decode(body).ok())
            .and_then(|json| serde_json::from_slice(&json).ok())
            .ok_or(BadToken::Damaged)
    }
}
