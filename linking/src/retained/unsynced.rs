//! The retained messages of a link without `retained = sync`. A new site sends them once. Any other
//! link says in its status that they are not synced.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::retained::initial;
use spanmq_link_protocol::topics::site_of;

use super::entries::matching;
use crate::context::LinkContext;

const PERIOD: Duration = Duration::from_secs(1);
/// The pause between two searches for unsynced values, as a multiple of a search's duration.
const PAUSE_FACTOR: u32 = 1_000;
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Runs until the task is aborted.
pub(crate) async fn run(context: Arc<LinkContext>) {
    let (LinkContext { link, common, state, .. }, mut search_at) = (&*context, Instant::now());
    let key = site_of(&link.clientid).map(|_| initial::key(link));
    // By now the link runs on every node, so later writes cross as live messages.
    tokio::time::sleep(PERIOD).await;
    let started = *common.ports.cluster.applied().borrow();
    loop {
        let progress = key.as_ref().and_then(|key| {
            common.ports.cluster.get(|state| Some(state.cluster().setting(key)?.value.clone()))
        });
        let is_due =
            progress.as_deref() == Some(initial::PENDING) && super::up_since(&context).is_some();
        if is_due && state.status.server().takes_initial_values.load(Ordering::Relaxed) {
            state.warnings.lock().of_retained_sync = None;
            super::initial::send(&context, started).await;
        } else if !context.is_runner() || (progress.is_some() && !is_due) {
            state.warnings.lock().of_retained_sync = None;
        } else if Instant::now() >= search_at {
            let own = context.clone();
            let search = move || {
                let began = Instant::now();
                (unsynced(&own), began.elapsed())
            };
            let (found, took) = spanmq_host::spawn_blocking(search).await.unwrap_or_default();
            state.warnings.lock().of_retained_sync = found;
            search_at = Instant::now() + (took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// Looks for a local value on a topic that the link receives but does not fetch, or on a topic that it sends if the
/// value is older than the link's settings. A later one has crossed with its retain flag.
fn unsynced(context: &LinkContext) -> Option<Reason> {
    let (link, now_ms) = (&context.link, spanmq_clock::expiry_clock_ms());
    let (retained, configured) = context.common.ports.cluster.get(|state| {
        (state.retained().clone(), state.links().get(&link.name).map_or(0, |it| it.revision))
    });
    let received =
        link.prefixes.here(&link.topics).into_iter().filter(|_| !context.state.may_fetch());
    let received = received.map(|filter| (filter, u64::MAX));
    let sent = initial::filters(link).into_iter().map(|filter| (filter, configured));
    let (filter, _) = received.chain(sent).find(|(filter, before)| {
        matching(&retained, filter, now_ms).any(|(_, stored)| stored.revision < *before)
    })?;
    Some(Reason::with_detail(ReasonWord::RetainedNotSynced, &filter))
}
