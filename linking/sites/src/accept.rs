//! Accepting an invitation at a site: creates or updates the site's link to the hub.

use serde_json::json;
use spanmq_link_protocol::config::{
    LinkConfig, ParseContext, PathBase, Reveal, all_errors_text, merge, parse_create, parse_stored,
};
use spanmq_link_protocol::retained::initial;
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, Revision, State};

use crate::{Identity, Invitation, Password, login_name};

/// The link that a site has once it has accepted an invitation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acceptance {
    pub link: LinkConfig,
    /// Revision of the stored link that this one replaces; the link keeps its buffer.
    pub replaces: Option<Revision>,
    /// Whether the link must be stored. False if it already uses this invitation or a newer one.
    pub is_change: bool,
    /// The stored link was created from a newer invitation than this one.
    pub is_superseded: bool,
}

impl Acceptance {
    /// The command that makes the site send the retained messages that it already has. Propose it
    /// ahead of the link. `None` for a known invitation, or if retained sync sends them.
    pub fn initial_values(&self) -> Option<Command> {
        let (key, value) = (initial::key(&self.link).into(), Some(initial::PENDING.into()));
        let is_due = self.is_change && !self.link.syncs_retained;
        is_due.then_some(Command::Cluster(ClusterCommand::PutSetting { key, value }))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotAcceptable {
    #[error("this cluster is not formed yet; try again")]
    NoCluster,
    #[error("this cluster issued the invitation; accept it at the site")]
    Own,
    #[error(
        "link {0} already exists and was not created by an invitation from this hub; delete it, or choose another name with `spanmq link accept TOKEN --name NAME`"
    )]
    NameTaken(String),
    #[error(
        "link {link} already connects this cluster to the hub as {login}; delete it to become another site"
    )]
    OtherSite { link: String, login: String },
    #[error("the link cannot be created: {0}")]
    Link(String),
}

impl Invitation {
    /// Builds the site's link from this invitation. `name` applies only to a new link, and defaults
    /// to the hub's cluster name.
    ///
    /// # Errors
    /// [`NotAcceptable`].
    pub fn accept(&self, state: &State, name: Option<&str>) -> Result<Acceptance, NotAcceptable> {
        let site = Identity::of(state).ok_or(NotAcceptable::NoCluster)?;
        if site.hub_id() == self.hub_id {
            return Err(NotAcceptable::Own);
        }
        let Some((stored, revision)) = self.link_to_hub(state, &site) else {
            // Name the link after the hub, but add a suffix if the site has the same cluster name,
            // because a link must not be named like its own cluster.
            let suffix = if self.hub == site.name { "-hub" } else { "" };
            let name = name.map_or_else(|| format!("{}{suffix}", self.hub), str::to_owned);
            if state.links().list().any(|link| *link.name == name) {
                return Err(NotAcceptable::NameTaken(name));
            }
            let link = self.link(&site, &name, None).map_err(NotAcceptable::Link)?;
            return Ok(Acceptance { link, replaces: None, is_change: true, is_superseded: false });
        };
        let (is_same, is_superseded) = password(&stored).map_or((false, false), |stored| {
            (stored.secret == self.secret.reveal(), stored.issued_ms > self.issued_ms)
        });
        let is_change = !is_same && !is_superseded;
        if stored.clientid != login_name(&self.site) {
            return Err(NotAcceptable::OtherSite { link: stored.name, login: stored.clientid });
        }
        let link = match is_change {
            true => self.link(&site, &stored.name, Some(&stored)).map_err(NotAcceptable::Link)?,
            false => stored,
        };
        Ok(Acceptance { link, replaces: Some(revision), is_change, is_superseded })
    }

    /// Finds the stored link to this hub. It matches by hub ID, which stays the same if the hub's
    /// address changes, or by address, which stays the same if the hub is set up anew.
    fn link_to_hub(&self, state: &State, site: &Identity) -> Option<(LinkConfig, Revision)> {
        state.links().list().find_map(|stored| {
            let json = serde_json::from_str(stored.config.reveal()).ok()?;
            let mut link = parse_stored(&json, ParseContext { local_cluster: &site.name }).ok()?;
            link.enable = stored.enable;
            let is_hub = password(&link)?.hub_id == self.hub_id
                || link.server.as_text() == self.terms.server;
            is_hub.then_some((link, stored.revision))
        })
    }

    /// Builds the link's configuration, keeping the settings of `stored` that the invitation does
    /// not set.
    pub(crate) fn link(
        &self,
        site: &Identity,
        name: &str,
        stored: Option<&LinkConfig>,
    ) -> Result<LinkConfig, String> {
        let mut body = stored.map(|link| link.to_json(Reveal::Stored)).unwrap_or_default();
        let (login, password) = (login_name(&self.site), Password::text(self, site));
        merge(&mut body, &self.terms.settings());
        let own =
            json!({ "name": name, "clientid": login, "username": login, "password": password });
        merge(&mut body, &own);
        parse_create(&body, ParseContext { local_cluster: &site.name })
            .map_err(|errors| all_errors_text(&errors, PathBase::Create))
    }
}

fn password(link: &LinkConfig) -> Option<Password<'_>> {
    Password::parse(link.password.as_ref()?.reveal().as_bytes())
}
