//! Holds a SUBACK until the remotes know the subscription, so that the reply to a request which follows it
//! finds its way back (decision 29).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::interest::LocalSubscription;
use spanmq_topic::{TopicFilter, intersect};
use tokio::sync::{Notify, mpsc};

/// The longest that a SUBACK is held.
pub(crate) const HOLD_MAX: Duration = Duration::from_secs(1);
/// The first pause between two questions. It doubles while nothing is confirmed.
const PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(16));
/// A pause is also this many times the length of the question, which bounds its share of a core.
const PAUSE_FACTOR: u32 = 2;

/// The subscriptions that wait for one link on this node.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    waiters: Mutex<Vec<Waiter>>,
    has_more: Notify,
    /// The link is online. Nobody waits for one that is not.
    pub(crate) is_open: AtomicBool,
}

#[derive(Debug)]
struct Waiter {
    subscription: LocalSubscription,
    /// The SUBACK leaves when all its senders are dropped, and closes the channel when it leaves earlier.
    suback: mpsc::Sender<()>,
}

/// The local filters of all links by their first level, so that a filter which no link covers costs one
/// lookup.
#[derive(Default)]
pub(crate) struct Coverage(RwLock<HashMap<String, Vec<Covered>>>);

type Covered = (TopicFilter, Arc<Waiting>);

/// Both wildcards count as one level.
fn first_level(filter: &str) -> &str {
    let level = filter.split('/').next().unwrap_or_default();
    if level == "#" { "+" } else { level }
}

impl Coverage {
    pub(crate) fn replace(&self, links: impl Iterator<Item = (Arc<LinkConfig>, Arc<Waiting>)>) {
        let mut all = HashMap::<_, Vec<_>>::new();
        // With retained sync, a link asks for all of its topics anyway.
        for (link, waiting) in links.filter(|(link, _)| link.enable && !link.syncs_retained) {
            for filter in link.prefixes.here(&link.topics) {
                all.entry(first_level(&filter).to_owned())
                    .or_default()
                    .push((filter, waiting.clone()));
            }
        }
        *self.0.write() = all;
    }

    /// Makes `subscription` wait for each link that covers `filter`. `suback` is made for the first one.
    pub(crate) fn hold(
        &self,
        filter: &str,
        subscription: impl Fn() -> LocalSubscription,
        suback: &mut Option<(mpsc::Sender<()>, mpsc::Receiver<()>)>,
    ) {
        let all = self.0.read();
        let mut hold = |covered: &Vec<Covered>| {
            for (_, waiting) in covered.iter().filter(|(topic, waiting)| {
                waiting.is_open.load(Ordering::Relaxed) && intersect(filter, topic).is_some()
            }) {
                let suback = suback.get_or_insert_with(|| mpsc::channel(1)).0.clone();
                waiting.waiters.lock().push(Waiter { subscription: subscription(), suback });
                waiting.has_more.notify_one();
            }
        };
        match first_level(filter) {
            "+" => all.values().for_each(hold),
            level => [level, "+"].into_iter().filter_map(|it| all.get(it)).for_each(&mut hold),
        }
    }
}

impl Waiting {
    /// Asks `confirm` which subscriptions the remote knows, until none waits; for as long as the link runs.
    pub(crate) async fn serve(
        &self,
        confirm: impl AsyncFn(Vec<LocalSubscription>) -> Option<Vec<bool>>,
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
