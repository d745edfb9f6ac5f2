//! The fetches that a node makes for other clusters, and that have outlasted the wait of their queries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spanmq_topic::TopicFilter;
use tokio::sync::mpsc;

/// The asker keeps coming back meanwhile, so a link that is down is not awaited for good.
const AGE_MAX: Duration = Duration::from_secs(600);
/// The fetches of further filters are cancelled.
const FILTERS_MAX: usize = 10_000;

/// When a fetch was added, and the channel that closes at its end.
type Pending = (Instant, Arc<mpsc::Receiver<()>>);

#[derive(Debug, Default)]
pub(crate) struct Relayed(Mutex<BTreeMap<TopicFilter, Pending>>);

impl Relayed {
    pub(super) fn add(
        &self,
        filters: Vec<&TopicFilter>,
        pending: mpsc::Receiver<()>,
        now: Instant,
    ) {
        if pending.is_closed() {
            return;
        }
        let (mut all, pending) = (self.0.lock(), Arc::new(pending));
        all.retain(|_, it| is_running(it, now));
        let filters = filters.into_iter().take(FILTERS_MAX - all.len());
        all.extend(filters.map(|filter| (filter.clone(), (now, pending.clone()))));
    }

    pub(super) fn is_pending(&self, filter: &TopicFilter, now: Instant) -> bool {
        let mut all = self.0.lock();
        let is_pending = all.get(filter).is_some_and(|it| is_running(it, now));
        if !is_pending {
            all.remove(filter);
        }
        is_pending
    }
}

fn is_running((since, pending): &Pending, now: Instant) -> bool {
    !pending.is_closed() && now.saturating_duration_since(*since) < AGE_MAX
}
