//! `retained = follow`: fetches the retained messages of new subscriptions from the remote (decision 101).
//!
//! Each node has one task for each link. It asks about many filters at once, and stores the answers
//! without routing them, so that only replays deliver them.

mod answer;
mod copies;
pub(crate) mod relayed;
pub(crate) mod room;

pub use answer::{Asker, FetchQuery};

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use spanmq_host::spawn_blocking;
use spanmq_link_protocol::interest::LocalSubscription;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::retained::fetch::{
    ANSWER_HEAD_BYTES, ASKS_MAX, Answer, Fetch, PAGE_BYTES, QUERY_BYTES_MAX, Query, Queue,
};
use spanmq_topic::{Subscription, TopicFilter};
use tokio::sync::mpsc;

use crate::context::LinkContext;
use crate::fetch_state::{Request, Unanswered, Want};
use crate::mqtt_link::runner_requests;
use crate::ports::BoxFuture;
use crate::registry::{LinkState, Registry};
use crate::replicator;
use crate::subacks::HOLD_MAX;
use copies::Copies;

/// How often a link that is down is looked at, and the first pause after a failed query.
const IDLE: Duration = Duration::from_millis(200);
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The limits of the pause before a filter is read again whose values were held back. Between them it is a
/// quarter of the time that the subscription has waited.
const REPEAT_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// The subscriptions whose routes are looked up at once.
const CONFIRMED_MAX: usize = 2_000;
/// The pages grow while they arrive within this time, and shrink otherwise.
const PAGE_TIME: Duration = Duration::from_millis(500);

/// The fetches for one SUBSCRIBE.
pub struct Fetching {
    /// Yields true once no link that is online has one left, or false after a second.
    pub awaited: BoxFuture<bool>,
    /// Closes when all are complete. Dropping it cancels them.
    pub pending: mpsc::Receiver<()>,
}

impl crate::Linking {
    /// Starts to fetch the retained messages of new subscriptions, unless no link follows any of them.
    /// `session` is the client ID if they belong to a persistent session.
    pub fn fetch<'a>(
        &self,
        session: Option<&str>,
        filters: impl Iterator<Item = &'a TopicFilter>,
    ) -> Option<Fetching> {
        let local =
            |filter: &TopicFilter| replicator::local(&Subscription::Plain(filter.clone()), session);
        start(&self.registry, filters.map(|it| (it, move || local(it))), Arc::default, |_| true)
    }

    /// Whether the retained messages that arrive over a link are stored, because it can fetch them again.
    #[must_use]
    pub fn follows(&self, link: &str) -> bool {
        self.registry
            .get(link)
            .is_some_and(|it| it.may_fetch() && it.status.server().answers_fetches.lock().is_some())
    }
}

/// Queues a fetch on each link that `is_asked` and that follows any of these subscriptions.
fn start<'a>(
    registry: &Registry,
    subscriptions: impl Iterator<Item = (&'a TopicFilter, impl Fn() -> LocalSubscription)>,
    via: impl Fn() -> Arc<[String]>,
    is_asked: impl Fn(&LinkState) -> bool,
) -> Option<Fetching> {
    let mut channels = None;
    for (filter, subscription) in subscriptions {
        registry.followed.for_each(filter, |link| {
            if !link.may_fetch() || !is_asked(link) {
                return;
            }
            let [(hold, _), (pending, _)] =
                channels.get_or_insert_with(|| [(); 2].map(|()| mpsc::channel(1)));
            let is_working = link.status.subacks.is_open.load(Ordering::Relaxed)
                && !link.fetches.is_failing.load(Ordering::Relaxed);
            let (hold, pending) = (is_working.then(|| hold.clone()), pending.clone());
            let (subscription, since) = (subscription(), Instant::now());
            link.fetches.add([Want { subscription, since, via: via(), hold, pending }]);
        });
    }
    let [(_, mut released), (_, pending)] = channels?;
    let awaited =
        Box::pin(async move { tokio::time::timeout(HOLD_MAX, released.recv()).await.is_ok() });
    Some(Fetching { awaited, pending })
}

/// A fetch that has begun.
struct Running {
    fetch: Fetch<Want>,
    /// `None` until its first query.
    copies: Option<Copies>,
}

struct Fetcher {
    context: Arc<LinkContext>,
    /// The subscriptions whose routes the remote may not have yet.
    unconfirmed: VecDeque<Want>,
    queue: Queue<Want>,
    running: VecDeque<Running>,
    /// The fetches to repeat, in the order of their times.
    repeats: VecDeque<(Instant, Fetch<Want>)>,
    page_bytes: usize,
    /// The remote's packet size, once a query has exceeded it.
    remote_bytes_max: usize,
}

/// Runs until the task is aborted. `confirm` tells for each subscription whether the remote has its routes,
/// so that any later write crosses as a live message.
pub(crate) async fn run(
    context: Arc<LinkContext>,
    confirm: impl AsyncFn(Vec<LocalSubscription>) -> Option<Vec<bool>>,
) {
    let (state, mut pause, mut failure_pause) = (context.state.clone(), Duration::ZERO, IDLE);
    let mut fetcher = Fetcher::new(context);
    loop {
        fetcher.unconfirmed.extend(state.fetches.take());
        if fetcher.is_idle() {
            state.fetches.is_failing.store(false, Ordering::Relaxed);
            state.fetches.has_more.notified().await;
            pause = Duration::ZERO;
        } else if !state.status.is_online() {
            fetcher.stop_holding();
            tokio::time::sleep(IDLE).await;
        } else if !fetcher.begin(&confirm).await {
            pause = (pause * 5 / 4 + Duration::from_millis(1)).min(IDLE);
            let has_more = tokio::time::timeout(pause, state.fetches.has_more.notified()).await;
            pause = if has_more.is_ok() { Duration::ZERO } else { pause };
        } else if fetcher.read_page().await.is_some() {
            state.fetches.is_failing.store(false, Ordering::Relaxed);
            (pause, failure_pause) = (Duration::ZERO, IDLE);
        } else {
            state.fetches.is_failing.store(true, Ordering::Relaxed);
            fetcher.stop_holding();
            tokio::time::sleep(failure_pause).await;
            failure_pause = (failure_pause * 2).min(FAILURE_PAUSE_MAX);
        }
    }
}

impl Fetcher {
    fn new(context: Arc<LinkContext>) -> Self {
        let (unconfirmed, queue, running, repeats) = Default::default();
        let (page_bytes, remote_bytes_max) = (*PAGE_BYTES.start(), usize::MAX);
        Self { context, unconfirmed, queue, running, repeats, page_bytes, remote_bytes_max }
    }

    fn is_idle(&self) -> bool {
        self.unconfirmed.is_empty()
            && self.running.is_empty()
            && self.repeats.is_empty()
            && self.queue.is_empty()
    }

    /// Lets all replays go on with the last known values, and forgets the subscriptions that have ended.
    fn stop_holding(&mut self) {
        self.unconfirmed.extend(self.context.state.fetches.take());
        let keeps = |want: &mut Want| {
            want.hold = None;
            !want.pending.is_closed()
        };
        self.unconfirmed.retain_mut(keeps);
        self.running.iter_mut().for_each(|it| it.fetch.wants.retain_mut(keeps));
        self.queue.retain(keeps);
    }

    /// Begins the fetches that can. Returns whether any is running.
    async fn begin(
        &mut self,
        confirm: &impl AsyncFn(Vec<LocalSubscription>) -> Option<Vec<bool>>,
    ) -> bool {
        let count = self.unconfirmed.len().min(CONFIRMED_MAX);
        let local = self.unconfirmed.iter().take(count).filter(|it| it.via.is_empty());
        let local = Vec::from_iter(local.map(|it| it.subscription.clone()));
        let confirmed = if local.is_empty() { None } else { confirm(local).await };
        let (mut confirmed, link) = (confirmed.into_iter().flatten(), &self.context.link);
        for want in Vec::from_iter(self.unconfirmed.drain(..count)) {
            let is_confirmed = !want.via.is_empty() || confirmed.next() == Some(true);
            match (want.pending.is_closed(), is_confirmed) {
                (true, _) => {}
                (false, false) => self.unconfirmed.push_back(want),
                (false, true) => {
                    for filter in
                        link.prefixes.requested_filters(&link.topics, &want.subscription.filter)
                    {
                        self.queue.add(Fetch { filter, wants: vec![want.clone()], revision: None });
                    }
                }
            }
        }
        let now = Instant::now();
        while let Some((_, fetch)) = self.repeats.pop_front_if(|(at, _)| *at <= now) {
            self.queue.add(fetch);
        }
        while self.running.len() < ASKS_MAX
            && let Some(fetch) = self.queue.begin()
        {
            self.running.push_back(Running { fetch, copies: None });
        }
        !self.running.is_empty()
    }

    /// Asks about the first running fetches, and stores the answer. `None` after a failure.
    async fn read_page(&mut self) -> Option<()> {
        self.context.state.used_up_volume().is_none().then_some(())?;
        let (request, asked) = self.request().await?;
        let began = Instant::now();
        let bytes = match runner_requests::fetch(&self.context, request).await {
            Ok(bytes) => bytes,
            Err(why) => return self.unanswered(why),
        };
        let is_fast = began.elapsed() < PAGE_TIME;
        let page_bytes = match bytes.len() >= self.page_bytes / 2 {
            true if is_fast => self.page_bytes * 2,
            true => self.page_bytes / 2,
            false => self.page_bytes,
        };
        self.page_bytes = page_bytes.clamp(*PAGE_BYTES.start(), *PAGE_BYTES.end());
        let mut answer =
            Answer::parse(&bytes).filter(|it| (1..=asked).contains(&it.parts.len()))?;
        let parts = std::mem::take(&mut answer.parts);
        let copies =
            Vec::from_iter(self.running.iter_mut().take(parts.len()).map(|it| it.copies.take()));
        let (context, now_ms) = (self.context.clone(), answer.now_ms);
        let comparing = spawn_blocking(move || {
            let mut taken = Vec::new();
            let copies = copies.into_iter().zip(parts).map(|(copies, part)| {
                let (mut copies, part) = copies.zip(part)?;
                copies.compare(&context, part, now_ms, &mut taken);
                Some(copies)
            });
            (Vec::from_iter(copies), taken)
        });
        let (copies, taken) = comparing.await.ok()?;
        // If this fails, the fetches begin again, because their `copies` are gone.
        copies::store(&self.context, taken).await?;
        self.advance(copies, answer.revision);
        Some(())
    }

    /// The query for as many running fetches as fit, and their number.
    async fn request(&mut self) -> Option<(Request, usize)> {
        let (context, bytes_max) =
            (self.context.clone(), QUERY_BYTES_MAX.min(self.remote_bytes_max / 2));
        let running = self.running.iter_mut();
        let mut running = Vec::from_iter(
            running.map(|it| (it.fetch.filter.clone(), it.fetch.revision, it.copies.take())),
        );
        let listing = spawn_blocking(move || {
            let (mut asks, mut bytes) = (Vec::new(), 0);
            for (filter, revision, copies) in &mut running {
                let ask = copies
                    .get_or_insert_with(|| {
                        Copies::of(&context, filter, bytes_max * 3 / 4, *revision)
                    })
                    .ask();
                bytes += filter.len() + ask.bytes();
                if bytes > bytes_max && !asks.is_empty() {
                    break;
                }
                asks.push(ask.clone());
            }
            (asks, running)
        });
        let (asks, listed) = listing.await.ok()?;
        self.running.iter_mut().zip(listed).for_each(|(it, (.., copies))| it.copies = copies);
        let (common, count) = (&self.context.common, asks.len());
        let asked = || self.running.iter().take(count).map(|it| &it.fetch);
        let mut via = BTreeSet::from_iter(
            asked().flat_map(|it| &it.wants).flat_map(|it| it.via.iter().cloned()),
        );
        via.insert(common.registry.signature.to_string());
        let packet_bytes_max = common.packet_bytes_max.load(Ordering::Relaxed);
        let query = Query {
            id: rand::random(),
            page_bytes: self.page_bytes.min(packet_bytes_max / 2),
            value_bytes_max: packet_bytes_max.saturating_sub(ANSWER_HEAD_BYTES),
            via: via.into_iter().collect(),
            asks,
        };
        let filters = asked().map(|it| it.filter.to_string()).collect();
        Some((Request { id: query.id, filters, text: query.text() }, count))
    }

    fn unanswered(&mut self, why: Unanswered) -> Option<()> {
        match why {
            Unanswered::Down => return None,
            Unanswered::NotOffered => drop(self.take_all()),
            Unanswered::TooLarge(bytes) if bytes == self.remote_bytes_max => {
                self.advance(vec![None], 0)
            }
            Unanswered::TooLarge(bytes) => {
                self.remote_bytes_max = bytes;
                self.running.iter_mut().for_each(|it| it.copies = None);
            }
        }
        Some(())
    }

    /// Continues or ends the first running fetches. One without `Copies` was refused.
    fn advance(&mut self, answered: Vec<Option<Copies>>, revision: u64) {
        let running = Vec::from_iter(self.running.drain(..answered.len()));
        for (Running { mut fetch, .. }, copies) in running.into_iter().zip(answered) {
            let Some(copies) = copies else {
                let detail = format!("the remote refuses {}", fetch.filter);
                self.context.warn(Reason::with_detail(ReasonWord::RetainedFetchFailed, &detail));
                self.queue.end(&fetch.filter);
                continue;
            };
            fetch.wants.retain(|it| !it.pending.is_closed());
            if !copies.is_complete() && !fetch.wants.is_empty() {
                // A large value needs a page of its own.
                let at = if copies.has_advanced { self.running.len() } else { 0 };
                self.running.insert(at, Running { fetch, copies: Some(copies) });
                continue;
            }
            self.queue.end(&fetch.filter);
            fetch.wants.iter_mut().for_each(|it| it.hold = None);
            let waited = fetch.wants.iter().map(|it| it.since.elapsed()).min();
            if let Some(waited) = waited.filter(|_| copies.is_partial()) {
                fetch.revision.get_or_insert(revision);
                let due = Instant::now() + (waited / 4).clamp(REPEAT_PAUSES.0, REPEAT_PAUSES.1);
                self.repeats
                    .insert(self.repeats.partition_point(|(at, _)| *at <= due), (due, fetch));
            }
        }
    }

    fn take_all(&mut self) -> Vec<Want> {
        let fetches = self.running.drain(..).map(|it| it.fetch);
        let fetches = fetches.chain(self.repeats.drain(..).map(|it| it.1));
        let fetches = fetches.chain(std::mem::take(&mut self.queue).into_waiting());
        fetches.flat_map(|it| it.wants).chain(self.unconfirmed.drain(..)).collect()
    }
}

/// An edit of the link replaces the task, and the next one takes over.
impl Drop for Fetcher {
    fn drop(&mut self) {
        let wants = self.take_all().into_iter().map(|want| Want { hold: None, ..want });
        self.context.state.fetches.add(wants);
    }
}
