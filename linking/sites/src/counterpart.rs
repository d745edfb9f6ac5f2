//! The second half of an invited cluster link (decision 59). The invited cluster issues an invitation
//! in return, and the inviting cluster accepts it by itself.

use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, State};

use crate::stored::links;
use crate::{Acceptance, Identity, Invitation, Invitee, NotAcceptable, Site, Terms};

impl Terms {
    /// The terms for the other direction, without an address.
    #[must_use]
    pub fn reversed(&self) -> Self {
        Self {
            is_cluster: true,
            to_site: self.from_site.clone(),
            from_site: self.to_site.clone(),
            sync_retained: self.sync_retained,
            allow_trace: self.allow_trace,
            region: self.region.clone(),
            ..Self::default()
        }
    }
}

impl Invitation {
    /// Builds the link to `cluster`, which has sent this invitation in return for its own. Only its
    /// address and login count; the rest is what this cluster has set, in its invitation or in later
    /// edits of the link. Propose the command once the link is stored.
    ///
    /// # Errors
    /// [`NotAcceptable`].
    pub fn accept_counterpart(
        mut self,
        state: &State,
        cluster: &str,
    ) -> Result<(Acceptance, Command), NotAcceptable> {
        let Terms { server, plaintext, authorities, server_name, .. } = self.terms;
        let invited = Site::of(state, Invitee::Cluster, cluster)
            .filter(|it| self.hub == cluster && (it.terms.plaintext || !plaintext))
            .ok_or(NotAcceptable::NoCounterpart)?;
        let reversed = invited.terms.reversed();
        self.terms = Terms { server, plaintext, authorities, server_name, ..reversed };
        let (key, issued) = (format!("links.invited/{cluster}"), invited.issued_ms.to_string());
        let mut edited_send = None;
        if state.cluster().setting(&key).is_some_and(|it| *it.value == issued) {
            let own = Identity::of(state).ok_or(NotAcceptable::NoCluster)?;
            let stored = links(state, &own).find(|(link, _)| link.name == cluster);
            let (link, _) = stored.ok_or(NotAcceptable::Deleted)?;
            self.terms.to_site = link.topics.iter().map(ToString::to_string).collect();
            (self.terms.sync_retained, self.terms.allow_trace) =
                (link.syncs_retained(), link.allow_trace);
            edited_send = Some(link.send_limit);
            self.terms.region = link.region;
        }
        let used = ClusterCommand::PutSetting { key: key.into(), value: Some(issued.into()) };
        let mut acceptance = self.accept(state, None)?;
        if let Some(send) = edited_send {
            acceptance.link.send_limit = send;
        }
        Ok((acceptance, Command::Cluster(used)))
    }
}
