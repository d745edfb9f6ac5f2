//! Computes the topic filters that the whole cluster needs from a remote, whenever the replicated
//! state changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{Stream, stream};
use spanmq_link_protocol::config::{ParseContext, parse_stored};
use spanmq_link_protocol::crossing::TransitDemand;
use spanmq_link_protocol::interest::{LocalSubscription, Source};
use spanmq_state::State;
use spanmq_topic::{Subscription, TopicFilter, union};

use crate::context::LinkContext;

const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Maximum time that the `follow` stream stays silent while the replicated state is unchanged.
const IDLE: Duration = Duration::from_millis(250);
/// The pause after a state scan is this multiple of the scan's duration, which bounds its CPU use.
const PAUSE_FACTOR: u32 = 10;

/// The filters that the link requests from its remote even without a local subscriber: to copy
/// retained messages (`retained = sync`), or to pass messages on to other remotes.
pub(crate) fn unsubscribed(context: &LinkContext, state: &State) -> Vec<LocalSubscription> {
    let (link, local_cluster) = (&context.link, &*context.common.local_cluster);
    if link.syncs_retained {
        let all = link.prefixes.here(&link.topics).into_iter();
        return all
            .map(|filter| LocalSubscription {
                filter: filter.to_string(),
                source: Source::Retained,
            })
            .collect();
    }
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
        for route in peer.map(|peer| peer.page(None, peer.routes() as usize)).unwrap_or_default() {
            demand.learnt(&config, &route.filter, &route.id);
        }
    }
    demand.finish().collect()
}

/// All filters that an MQTT link subscribes to, in the remote's topic namespace.
pub(crate) fn all(context: &LinkContext, state: &State) -> Vec<TopicFilter> {
    let mut all = of_topics(context, state);
    all.extend(spanmq_link_protocol::hub::demand_filter(&context.link));
    all
}

fn of_topics(context: &LinkContext, state: &State) -> Vec<TopicFilter> {
    let (link, mut wanted) = (&context.link, BTreeSet::new());
    if link.syncs_retained || link.topics.is_empty() {
        return link.prefixes.there(&link.topics);
    }
    let mut want =
        |filter: &str| wanted.extend(link.prefixes.requested_filters(&link.topics, filter));
    unsubscribed(context, state).iter().for_each(|one| want(&one.filter));
    state.routes().iter().for_each(|(filter, _)| want(filter));
    // Routes disappear with their node, so also read persistent subscriptions from the directory.
    for (_, session) in state.sessions().page(None, usize::MAX) {
        let stored = session.subscriptions().iter();
        stored
            .filter_map(|it| Subscription::parse(&it.filter).ok())
            .for_each(|it| want(it.filter()));
    }
    let wanted: Vec<_> = wanted.into_iter().collect();
    // Merge overlapping filters into wider ones only if there are many, because the remote may
    // refuse a wider filter.
    if wanted.len() > 1_000 { union(&wanted).effective } else { wanted }
}

/// Runs `scan` on the replicated state whenever that changes. Yields `Some` for the first result
/// and each changed one, and `None` in between. Every item carries the time as of which the latest
/// result is valid.
pub(crate) fn follow<T: Clone + PartialEq + Send + 'static>(
    context: Arc<LinkContext>,
    scan: fn(&LinkContext, &State) -> T,
) -> impl Stream<Item = (Instant, Option<T>)> {
    let applied = context.common.ports.cluster.applied();
    stream::unfold(
        (context, applied, None, None, Duration::ZERO),
        move |(context, mut applied, seen, last, pause)| async move {
            tokio::time::sleep(pause).await;
            let (cluster, as_of) = (&context.common.ports.cluster, Instant::now());
            let changed =
                |state: &State| (seen != Some(version(&context, state))).then(|| state.clone());
            let Some(state) = cluster.get(changed) else {
                tokio::time::timeout(IDLE, applied.changed()).await.unwrap_or(Ok(())).ok()?;
                return Some(((as_of, None), (context, applied, seen, last, PAUSE_MIN)));
            };
            let (seen, cloned) = (Some(version(&context, &state)), context.clone());
            let timed = move || {
                let began = Instant::now();
                (scan(&cloned, &state), began.elapsed())
            };
            let (found, took) = tokio::task::spawn_blocking(timed).await.ok()?;
            let update = (last.as_ref() != Some(&found)).then(|| found.clone());
            let pause = PAUSE_MIN.max(took * PAUSE_FACTOR);
            Some(((as_of, update), (context, applied, seen, Some(found), pause)))
        },
    )
}

/// Digests of the parts of the replicated state on which this link's filters depend.
fn version(context: &LinkContext, state: &State) -> [Option<[u64; 2]>; 2] {
    let [_, routes, sessions, links, remotes, ..] = state.digest().areas;
    [
        context.link.mqtt.is_some().then_some([routes, sessions]),
        context.link.transit.then_some([links, remotes]),
    ]
}
