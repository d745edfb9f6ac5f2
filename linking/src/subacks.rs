//! Holds back a SUBACK until the remotes know the subscription. If the client then publishes a
//! request, the reply from the remote cluster is routed back to it (decision 29).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::interest::LocalSubscription;
use spanmq_topic::{TopicFilter, intersect};
use tokio::sync::{Notify, mpsc};

/// The longest that a SUBACK is delayed while waiting for the remotes to learn the subscription.
pub(crate) const HOLD_MAX: Duration = Duration::from_secs(1);
/// Minimum and maximum pause between checks whether the remote knows the new subscriptions. The
/// pause doubles while none is confirmed.
const PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(16));
/// The pause between checks whether the remote knows the new subscriptions is at least this
/// multiple of a check's duration.
const PAUSE_FACTOR: u32 = 2;

/// The subscriptions on this node whose SUBACK is delayed until one link's remote knows them.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    waiters: Mutex<Vec<Waiter>>,
    has_more: Notify,
    /// Whether the link is online. SUBACKs never wait for an offline link.
    pub(crate) is_open: AtomicBool,
}

#[derive(Debug)]
struct Waiter {
    subscription: LocalSubscription,
    /// Holds back the SUBACK, which is sent once all clones of this sender are dropped. A closed
    /// channel means that the wait has timed out and the SUBACK was sent anyway.
    suback: mpsc::Sender<()>,
}

/// The local topic filters of all links, indexed by first level, so that a subscription that no
/// link covers costs only a lookup.
pub(crate) struct Coverage<T = Waiting>(RwLock<HashMap<String, Vec<Covered<T>>>>);

type Covered<T> = (TopicFilter, Arc<T>);

impl<T> Default for Coverage<T> {
    fn default() -> Self {
        Self(RwLock::default())
    }
}

/// Returns a filter's first level as an index key. Both `+` and `#` map to `+`.
fn first_level(filter: &str) -> &str {
    let level = filter.split('/').next().unwrap_or_default();
    if level == "#" { "+" } else { level }
}

impl Coverage {
    pub(crate) fn replace(&self, links: impl Iterator<Item = (Arc<LinkConfig>, Arc<Waiting>)>) {
        let links = links.filter(|(link, _)| link.enable && !link.subscribes_to_all());
        self.cover(links.flat_map(|(link, waiting)| {
            link.prefixes.here(&link.topics).into_iter().map(move |it| (it, waiting.clone()))
        }));
    }

    /// Delays the SUBACK of `subscription` for each online link whose topics overlap `filter`. The
    /// `suback` channel, which closes when no link delays it any more, is created for the first
    /// such link.
    pub(crate) fn hold(
        &self,
        filter: &str,
        subscription: impl Fn() -> LocalSubscription,
        suback: &mut Option<(mpsc::Sender<()>, mpsc::Receiver<()>)>,
    ) {
        self.for_each(filter, |waiting| {
            if waiting.is_open.load(Ordering::Relaxed) {
                let suback = suback.get_or_insert_with(|| mpsc::channel(1)).0.clone();
                waiting.waiters.lock().push(Waiter { subscription: subscription(), suback });
                waiting.has_more.notify_one();
            }
        });
    }
}

impl<T> Coverage<T> {
    /// Replaces all filters.
    pub(crate) fn cover(&self, filters: impl Iterator<Item = Covered<T>>) {
        let mut all = HashMap::<_, Vec<_>>::new();
        for (filter, waiting) in filters {
            all.entry(first_level(&filter).to_owned()).or_default().push((filter, waiting));
        }
        *self.0.write() = all;
    }

    /// Visits the links whose topics overlap `filter`. A link comes again only for another first level.
    pub(crate) fn for_each(&self, filter: &str, mut visit: impl FnMut(&T)) {
        let all = self.0.read();
        let mut visit = |covered: &Vec<Covered<T>>| {
            let links = covered.chunk_by(|a, b| Arc::ptr_eq(&a.1, &b.1));
            let links = links
                .filter_map(|it| it.iter().find(|(topic, _)| intersect(filter, topic).is_some()));
            links.for_each(|(_, link)| visit(link));
        };
        match first_level(filter) {
            "+" => all.values().for_each(visit),
            level => [level, "+"].into_iter().filter_map(|it| all.get(it)).for_each(&mut visit),
        }
    }
}

impl Waiting {
    /// Polls `confirm` for the waiting subscriptions, and releases the SUBACKs of those that the
    /// remote knows. Runs until the link stops.
    pub(crate) async fn serve<F: Future<Output = Option<Vec<bool>>>>(
        &self,
        confirm: impl Fn(Vec<LocalSubscription>) -> F,
    ) {
        let (mut waiters, mut pause) = (Vec::new(), PAUSES.0);
        loop {
            waiters.append(&mut self.waiters.lock());
            waiters.retain(|waiter: &Waiter| !waiter.suback.is_closed());
            if waiters.is_empty() {
                self.has_more.notified().await;
                continue;
            }
            let (began, count) = (Instant::now(), waiters.len());
            let asking = confirm(waiters.iter().map(|it| it.subscription.clone()).collect());
            let confirmed = tokio::time::timeout(HOLD_MAX, asking).await.ok().flatten();
            let mut confirmed = confirmed.into_iter().flatten();
            waiters.retain(|_| confirmed.next() == Some(false));
            if waiters.is_empty() {
                pause = PAUSES.0;
                continue;
            }
            tokio::time::sleep(pause.max(began.elapsed() * PAUSE_FACTOR).min(HOLD_MAX / 4)).await;
            pause = if waiters.len() < count { PAUSES.0 } else { PAUSES.1.min(pause * 2) };
        }
    }
}
