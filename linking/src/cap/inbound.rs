//! Charges the connections that the remote of a cluster link opens to this cluster to that link's cap
//! (decision 57).

use std::sync::{Arc, Weak};
use std::time::Instant;

use spanmq_link_protocol::binding::{ClientIdentity, Principal, may_act_as};
use spanmq_link_protocol::ids::base_of;

use crate::Linking;
use crate::registry::LinkState;

/// The cap of the link to which a connection from its remote belongs.
pub struct InboundMeter(Weak<LinkState>);

impl InboundMeter {
    /// Adds bytes of the connection. Returns false if the link has been deleted.
    #[must_use]
    pub fn count(&self, sent: u64, received: u64) -> bool {
        self.0.upgrade().map(|it| it.status.server().meter.count_inbound(sent, received)).is_some()
    }

    /// The bytes that this node may send now; `None` if the link has no cap.
    #[must_use]
    pub fn allowance(&self) -> Option<usize> {
        let state = self.0.upgrade().filter(|it| it.entry.read().config.cap.is_set())?;
        let meter = &state.status.server().meter;
        Some(meter.rate_left(Instant::now()).min(meter.volume_left()))
    }

    /// Whether the link's volume for this day or month is used up.
    #[must_use]
    pub fn is_used_up(&self) -> bool {
        self.0.upgrade().is_some_and(|it| it.used_up_volume().is_some())
    }
}

/// What shows that a client belongs to a link's remote, from the weakest to the strongest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// Several remotes may share a login.
    Login,
    ClientId,
}

impl Linking {
    /// Finds the cluster link whose remote has opened this client's connection.
    #[must_use]
    pub fn meter_of(&self, client: &ClientIdentity) -> Option<InboundMeter> {
        let base = base_of(&client.client_id)?;
        let named = self.registry.get(base).filter(|it| self.evidence(it, client, base).is_some());
        let state = named.or_else(|| {
            let ranked = |it: Arc<LinkState>| Some((self.evidence(&it, client, base)?, it));
            let candidates = self.registry.all().into_iter().filter_map(ranked);
            candidates.max_by(|a, b| a.0.cmp(&b.0)).map(|(_, state)| state)
        })?;
        Some(InboundMeter(Arc::downgrade(&state)))
    }

    /// Only a client that may act as the remote can use up the link's cap.
    fn evidence(&self, state: &LinkState, client: &ClientIdentity, base: &str) -> Option<Evidence> {
        let link = Some(state.entry.read().config.clone());
        let link = link.filter(|it| it.enable && it.is_cluster_link())?;
        let speaker = state.speakers.lock().holder().cloned();
        // Do not wait for the replicated state, because this runs on a worker's thread.
        let stored = self.common.ports.leader.holder_now(&link.name).flatten();
        let holder = stored.and_then(|text| Principal::from_text(&text));
        let holder = holder.or_else(|| speaker.as_ref().map(|it| it.principal.clone()));
        if !may_act_as(client, &link.inbound, holder.as_ref()) {
            return None;
        }
        let has_id = link.name == base
            || link.inbound.clientid_prefix.is_some()
            || speaker.as_ref().is_some_and(|it| &*it.prefix == base);
        let has_login =
            !link.inbound.is_empty() || holder.is_some_and(|it| it != Principal::Anonymous);
        match has_id {
            true => Some(Evidence::ClientId),
            // The remote's connections to this node have another client ID than this client.
            false if speaker.is_some() => None,
            false => has_login.then_some(Evidence::Login),
        }
    }
}
