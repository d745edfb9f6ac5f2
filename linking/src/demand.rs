//! Computes the topic filters that the whole cluster needs from a remote, whenever they
//! change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{Stream, stream};
use spanmq_host::spawn_blocking;
use spanmq_link_protocol::config::{ParseContext, parse_stored};
use spanmq_link_protocol::crossing::TransitDemand;
use spanmq_link_protocol::interest::{LocalSubscription, Source};
use spanmq_state::State;
use spanmq_supervisor::ticker;
use spanmq_topic::{TopicFilter, union};

use crate::context::LinkContext;
use crate::subscriptions::{Changed, Follower};

const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Maximum time that the streams stay silent while the replicated state is unchanged.
const IDLE: Duration = Duration::from_millis(200);
/// The pause after an update is this multiple of its duration, which bounds its CPU use.
const PAUSE_FACTOR: u32 = 10;

/// The filters that the link requests from its remote even without a local subscriber: to copy
/// retained messages (`retained = sync`), or to pass messages on to other remotes.
fn unsubscribed(context: &LinkContext, state: &State) -> Vec<LocalSubscription> {
    let (link, local_cluster) = (&context.link, &*context.common.local_cluster);
    let synced = link.prefixes.here(&link.topics).into_iter().filter(|_| link.syncs_retained());
    let synced =
        synced.map(|it| LocalSubscription { filter: it.to_string(), source: Source::Retained });
    let mut demand = TransitDemand::new(local_cluster, &link.name);
    for other in state.links().list().filter(|other| link.transit && other.enable) {
        // Reuse the link's already parsed configuration if it has the replicated revision;
        // otherwise parse the replicated one.
        let known = context.common.registry.get(&other.name).map(|it| it.entry.read().clone());
        let config =
            known.filter(|it| it.revision == other.revision).map(|it| it.config).or_else(|| {
                let stored = serde_json::from_str(other.config.reveal()).ok()?;
                parse_stored(&stored, ParseContext { local_cluster }).ok().map(Arc::new)
            });
        let Some(config) = config else { continue };
        demand.sent(&config);
        let peer = state.remotes().peer(&other.name).filter(|_| config.is_cluster_link());
        for route in peer.map(|peer| peer.page("", 0, usize::MAX)).unwrap_or_default() {
            demand.learnt(&config, &route.filter, &route.id);
        }
    }
    synced.chain(demand.finish()).collect()
}

/// The inputs of a link's filters.
struct Inputs {
    context: Arc<LinkContext>,
    /// Present for an MQTT link whose filters depend on the cluster's subscriptions.
    follower: Option<Follower>,
    unsubscribed: Vec<LocalSubscription>,
    /// The digests of the links and remotes when `unsubscribed` was computed, if it has been.
    version: Option<Option<[u64; 2]>>,
}

impl Inputs {
    /// Brings the inputs up to date, and returns whether the filters may have changed.
    async fn catch_up(mut self) -> Option<(Self, bool)> {
        let mut has_changed = false;
        if let Some(follower) = self.follower.take() {
            let (follower, changed) = follower.catch_up().await?;
            (self.follower, has_changed) =
                (Some(follower), !matches!(changed, Changed::Filters(_, false)));
        }
        let context = self.context.clone();
        let version = |state: &State| {
            context.link.transit.then(|| {
                let [_, _, _, links, remotes, ..] = state.digest().areas;
                [links, remotes]
            })
        };
        let changed = |state: &State| (self.version != Some(version(state))).then(|| state.clone());
        if let Some(state) = context.common.ports.cluster.get(changed) {
            self.version = Some(version(&state));
            self.unsubscribed =
                spawn_blocking(move || unsubscribed(&context, &state)).await.ok()?;
            has_changed = true;
        }
        Some((self, has_changed))
    }

    /// All filters that an MQTT link subscribes to, in the remote's topic namespace.
    fn filters(&self) -> Vec<TopicFilter> {
        let link = &self.context.link;
        let mut all = link.prefixes.there(&link.topics);
        if let Some(follower) = &self.follower {
            let local = follower.subscribers.filters().map(|it| &**it);
            let local = local.chain(self.unsubscribed.iter().map(|it| it.filter.as_str()));
            let wanted = local.flat_map(|it| link.prefixes.requested_filters(&link.topics, it));
            let wanted = Vec::from_iter(BTreeSet::from_iter(wanted));
            // Merge overlapping filters into wider ones only if there are many, because the remote may
            // refuse a wider filter.
            all = if wanted.len() > 1_000 { union(&wanted).effective } else { wanted };
        }
        all.extend(spanmq_link_protocol::hub::demand_filter(link));
        all
    }
}

/// Follows the filters that an MQTT link subscribes to. See [`follow`].
pub(crate) fn of_mqtt_link(
    context: Arc<LinkContext>,
) -> impl Stream<Item = (Instant, Option<Vec<TopicFilter>>)> {
    let link = context.link.clone();
    let follower = (!link.subscribes_to_all() && !link.topics.is_empty()).then(|| {
        let is_relevant =
            move |it: &str| !link.prefixes.requested_filters(&link.topics, it).is_empty();
        Follower::new(context.common.ports.cluster.clone(), Arc::new(is_relevant))
    });
    follow(Inputs { context, follower, unsubscribed: Vec::new(), version: None }, Inputs::filters)
}

/// Follows the filters that a cluster link requests without a local subscriber. See [`follow`].
pub(crate) fn of_cluster_link(
    context: Arc<LinkContext>,
) -> impl Stream<Item = (Instant, Option<Vec<LocalSubscription>>)> {
    let inputs = Inputs { context, follower: None, unsubscribed: Vec::new(), version: None };
    follow(inputs, |inputs| inputs.unsubscribed.clone())
}

/// Runs `compute` whenever its inputs change. Yields `Some` for the first result and each changed one,
/// and `None` in between. Every item carries the time as of which the latest result is valid.
fn follow<T: Clone + PartialEq + Send + 'static>(
    inputs: Inputs,
    compute: fn(&Inputs) -> T,
) -> impl Stream<Item = (Instant, Option<T>)> {
    let wakers = (inputs.context.common.ports.cluster.applied(), ticker(IDLE));
    stream::unfold(
        (inputs, wakers, None, Instant::now()),
        move |(inputs, mut wakers, last, not_before)| async move {
            tokio::select! {
                _ = wakers.1.tick() => {}
                changed = wakers.0.changed() => changed.ok()?,
            }
            if Instant::now() < not_before {
                tokio::time::sleep_until(not_before.into()).await;
            }
            wakers.0.mark_unchanged();
            let as_of = Instant::now();
            let (inputs, has_changed) = inputs.catch_up().await?;
            if !has_changed {
                return Some(((as_of, None), (inputs, wakers, last, as_of + PAUSE_MIN)));
            }
            let (found, inputs) = spawn_blocking(move || (compute(&inputs), inputs)).await.ok()?;
            let update = (last.as_ref() != Some(&found)).then(|| found.clone());
            // The first update reads all subscriptions, which says nothing about the cost of the next.
            let took = if last.is_some() { as_of.elapsed() } else { Duration::ZERO };
            let not_before = Instant::now() + PAUSE_MIN.max(took * PAUSE_FACTOR);
            Some(((as_of, update), (inputs, wakers, Some(found), not_before)))
        },
    )
}
