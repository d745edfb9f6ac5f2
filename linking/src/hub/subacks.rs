//! Holds back a SUBACK at a hub until the new demand is queued for the on-demand sites that it
//! concerns. A request that the client then publishes reaches the site after the demand, so the
//! site sends the response.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use spanmq_link_protocol::hub::{coarse_filters, is_requested};
use spanmq_link_protocol::interest::{LocalSubscription, Source};
use spanmq_link_protocol::topics::site_of;
use spanmq_sites::Site;
use spanmq_state::State;
use spanmq_topic::TopicFilter;

use super::{Hub, PAUSE_FACTOR, PAUSE_MIN, Reporter};
use crate::context::Common;
use crate::nodes::{self, Kind};
use crate::subacks::Waiting;

/// A SUBACK does not wait for the sites of a node that takes longer than this to answer.
const ASK_LIMIT: Duration = Duration::from_millis(500);

/// A subscribed filter, and the subscriber's name if it is a site.
type Asked = (String, Option<String>);

impl Hub {
    /// Runs until the node stops.
    pub(super) async fn hold_subacks(self: Arc<Self>, common: Common) {
        let waiting = Arc::<Waiting>::default();
        waiting.is_open.store(true, Ordering::Relaxed);
        let parts = (self.clone(), common.clone());
        let confirm = move |all| parts.0.clone().confirm(parts.1.clone(), all);
        tokio::join!(waiting.serve(confirm), self.follow_sites(&common, &waiting));
    }

    /// Keeps [`Self::coverage`] up to date with the invitations.
    async fn follow_sites(&self, common: &Common, waiting: &Arc<Waiting>) {
        let (cluster, mut seen) = (&common.ports.cluster, None);
        let mut configured = cluster.configured();
        loop {
            let [.., access, _] = cluster.get(|state| state.digest().areas);
            let began = tokio::time::Instant::now();
            if seen.replace(access) != Some(access) {
                let state = cluster.get(State::clone);
                let filters = spanmq_host::spawn_blocking(move || offered(&state)).await;
                let filters = filters.unwrap_or_default().into_iter();
                self.coverage.cover(filters.map(|filter| (filter, waiting.clone())));
            }
            tokio::time::sleep(PAUSE_MIN.max(began.elapsed() * PAUSE_FACTOR)).await;
            if configured.changed().await.is_err() {
                return;
            }
        }
    }

    /// For each subscription, whether the sites on all nodes have been told about it.
    async fn confirm(
        self: Arc<Self>,
        common: Common,
        all: Vec<LocalSubscription>,
    ) -> Option<Vec<bool>> {
        let asked: Vec<Asked> = all.into_iter().map(asked).collect();
        let request = nodes::request(Kind::ConfirmDemand, "", [&*nodes::json(&asked)]);
        let ask = |node| common.ports.cluster.ask(node, request.clone(), ASK_LIMIT);
        let answers = join_all(nodes::others(&common).into_iter().map(ask)).await;
        let mut confirmed = self.confirm_here(&asked);
        for answer in answers.iter().flatten().filter_map(|it| nodes::parse::<Vec<bool>>(it)) {
            confirmed.iter_mut().zip(answer).for_each(|(all, one)| *all &= one);
        }
        Some(confirmed)
    }

    /// For each subscription, whether the sites connected to this node have been told about it.
    pub(crate) fn confirm_here(&self, asked: &[Asked]) -> Vec<bool> {
        let sites = self.sites.lock();
        let is_updating = self.is_updating.load(Ordering::SeqCst);
        let is_told = |site: &Reporter, filter: &str| match &site.last_sent {
            _ if !site.wants_demand() => true,
            // An update that read the subscriptions earlier may be about to withdraw the filter.
            Some((sent, _)) if is_updating => is_requested(filter, &sent.offered, &[]),
            Some((sent, _)) => is_requested(filter, &sent.offered, &sent.wanted),
            None => false,
        };
        let is_confirmed = |(filter, own): &Asked| {
            sites.iter().all(|(name, site)| own.as_ref() == Some(name) || is_told(site, filter))
        };
        asked.iter().map(is_confirmed).collect()
    }
}

fn asked(LocalSubscription { filter, source }: LocalSubscription) -> Asked {
    match source {
        Source::Durable { session } => (filter, site_of(&session).map(str::to_owned)),
        _ => (filter, None),
    }
}

/// A few filters that cover all topics that on-demand sites may send.
fn offered(state: &State) -> Vec<TopicFilter> {
    let sites = Site::names(state).filter_map(|name| Site::find(state, name));
    let on_demand = sites.filter(|site| site.terms.on_demand);
    coarse_filters(on_demand.flat_map(|site| site.admitted().sent_at_hub()))
}
