//! The second half of an invited cluster link (decision 59). The invited cluster issues an invitation
//! in return, and the inviting cluster accepts it by itself.

use spanmq_state::State;

use crate::{Acceptance, Invitation, Invitee, NotAcceptable, Site, Terms};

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
            ..Self::default()
        }
    }
}

impl Invitation {
    /// Builds the link to `cluster`, which has sent this invitation in return for its own. Only its
    /// address and login count; the topics are those that this cluster has set.
    ///
    /// # Errors
    /// [`NotAcceptable`].
    pub fn accept_counterpart(
        mut self,
        state: &State,
        cluster: &str,
    ) -> Result<Acceptance, NotAcceptable> {
        let invited = Site::of(state, Invitee::Cluster, cluster).map(|it| it.terms);
        let Terms { server, plaintext, authorities, server_name, .. } = self.terms;
        let is_secure = |invited: &Terms| invited.plaintext || !plaintext;
        let invited = invited.filter(|it| self.hub == cluster && is_secure(it));
        let reversed = invited.ok_or(NotAcceptable::NoCounterpart)?.reversed();
        self.terms = Terms { server, plaintext, authorities, server_name, ..reversed };
        self.accept(state, None)
    }
}
