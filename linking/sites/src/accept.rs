//! Accepting an invitation at a site: creates or updates the site's link to the hub.

use serde_json::json;
use spanmq_link_protocol::config::{
    LinkConfig, ParseContext, PathBase, RetainedMode, Reveal, all_errors_text, merge, parse_create,
};
use spanmq_link_protocol::retained::initial;
use spanmq_state::{Command, Revision, State};

use crate::edit::{first_settings, put};
use crate::stored::links;
use crate::{Identity, Invitation, Invitee, Password, old_forms};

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
    /// The commands to propose ahead of a site's link. They make it forget the hub's earlier edits, and
    /// send the retained messages that it already has, unless retained sync does that.
    pub fn settings(&self) -> Vec<Command> {
        let pending = Some(initial::PENDING.to_owned());
        let initial = (!self.link.syncs_retained()).then(|| (initial::key(&self.link), pending));
        let all = first_settings(&self.link).into_iter().chain(initial);
        all.filter(|_| self.is_change && !self.link.is_cluster_link()).map(put).collect()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotAcceptable {
    #[error("this cluster is not formed yet; try again")]
    NoCluster,
    #[error("this cluster issued the invitation; accept it at the invited site or cluster")]
    Own,
    #[error(
        "link {0} already exists and was not created by an invitation from this hub; delete it, or choose another name with `spanmq link accept TOKEN --name NAME`"
    )]
    NameTaken(String),
    #[error(
        "link {link} already connects this cluster to the hub as {login}; delete it to become another site"
    )]
    OtherSite { link: String, login: String },
    #[error(
        "the invitation is for a cluster named {invited}, and this one is {own}; invite that name"
    )]
    OtherCluster { invited: String, own: String },
    #[error("link {0} exists and is no cluster link; delete it first")]
    OtherProtocol(String),
    #[error("the counterpart does not match the invitation")]
    NoCounterpart,
    #[error("the link from this invitation has been deleted; invite the cluster again")]
    Deleted,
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
        // Send the host as the server name, for proxies that route by it.
        if self.terms.is_pinned() {
            let terms = crate::Terms { server_name: None, ..self.terms.clone() };
            return Self { terms, ..self.clone() }.accept(state, name);
        }
        if self.terms.is_cluster {
            return self.accept_as_cluster(state, &site);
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
        if stored.clientid != Invitee::Site.login(&self.site) {
            return Err(NotAcceptable::OtherSite { link: stored.name, login: stored.clientid });
        }
        self.update(&site, stored, revision)
    }

    /// A cluster link is named after its remote. One that was made by hand gets the invitation's login.
    fn accept_as_cluster(
        &self,
        state: &State,
        own: &Identity,
    ) -> Result<Acceptance, NotAcceptable> {
        if self.site != own.name {
            return Err(NotAcceptable::OtherCluster {
                invited: self.site.clone(),
                own: own.name.clone(),
            });
        }
        match links(state, own).find(|(link, _)| link.name == self.hub) {
            Some((stored, revision)) if stored.is_cluster_link() => {
                self.update(own, stored, revision)
            }
            Some((stored, _)) => Err(NotAcceptable::OtherProtocol(stored.name)),
            None => {
                let link = self.link(own, &self.hub, None).map_err(NotAcceptable::Link)?;
                Ok(Acceptance { link, replaces: None, is_change: true, is_superseded: false })
            }
        }
    }

    fn update(
        &self,
        site: &Identity,
        stored: LinkConfig,
        revision: Revision,
    ) -> Result<Acceptance, NotAcceptable> {
        let (is_same, is_superseded) = password(&stored).map_or((false, false), |stored| {
            (stored.secret == self.secret.reveal(), stored.issued_ms > self.issued_ms)
        });
        let is_change = !is_same && !is_superseded;
        let link = match is_change {
            true => self.link(site, &stored.name, Some(&stored)).map_err(NotAcceptable::Link)?,
            false => stored,
        };
        Ok(Acceptance { link, replaces: Some(revision), is_change, is_superseded })
    }

    /// Finds the stored link to this hub. It matches by hub ID, which stays the same if the hub's
    /// address changes, or by address, which stays the same if the hub is set up anew.
    fn link_to_hub(&self, state: &State, site: &Identity) -> Option<(LinkConfig, Revision)> {
        links(state, site).filter(|(link, _)| !link.is_cluster_link()).find(|(link, _)| {
            let has_address = link.server.as_text() == self.terms.server;
            password(link).is_some_and(|it| it.hub_id == self.hub_id || has_address)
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
        let (login, password) =
            (self.terms.invitee().login(&self.site), Password::text(self, site));
        if stored.is_some_and(old_forms::has_fixed_server_name) {
            merge(&mut body, &json!({ "ssl": { "server_name_indication": null } }));
        }
        if self.terms.is_cluster {
            let username = Invitee::Cluster.login(&self.hub);
            let inbound = json!({ "username": username, "cert_cn": null, "clientid_prefix": null });
            merge(&mut body, &json!({ "inbound": inbound }));
        }
        merge(&mut body, &self.terms.settings());
        if stored.is_some_and(|it| it.retained == RetainedMode::Off) && !self.terms.sync_retained {
            merge(&mut body, &json!({ "retained": RetainedMode::Off }));
        }
        let own =
            json!({ "name": name, "clientid": login, "username": login, "password": password });
        merge(&mut body, &own);
        parse_create(&body, ParseContext { local_cluster: &site.name })
            .map_err(|errors| all_errors_text(&errors, PathBase::Create))
    }
}

pub(crate) fn password(link: &LinkConfig) -> Option<Password<'_>> {
    Password::parse(link.password.as_ref()?.reveal().as_bytes())
}
