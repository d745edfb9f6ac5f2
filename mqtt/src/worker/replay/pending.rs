//! One session's pending replays, and the choice of the next retained message to send to it.

mod live;
mod missed;
mod resume;
mod stored;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use spanmq_clock::Instant;
use spanmq_hash::HashMap;
use spanmq_session::{MatchedOptions, Message, Session, SubscriptionOptions};
use spanmq_state::{Payload, Revision};
use spanmq_topic::{Charset, Subscription, TopicFilter, TopicName};

pub(crate) use self::missed::deletion;
pub(crate) use self::stored::read;
use super::order::{Ahead, RecentValues, STORING_MAX, Since, Verdict};
use crate::ports::{Retained, RetainedSource};

/// Number of retained messages read from the replicated state at a time.
const PORTION: usize = 256;
/// Limit on the work per message: the maximum number of a session's replays or subscriptions whose
/// filters are matched against the message's topic.
const COMPARED_MAX: usize = 64;
/// Maximum number of topics in each of two per-session sets: topics whose retained message was sent
/// out of turn, to precede a live message, and topics whose replayed retained message may be newer
/// than live messages that are still in transit.
const REMEMBERED_MAX: usize = 100_000;
/// Maximum number of times that a replay restarts because the session's queue overflowed during it.
const RESTARTS_MAX: u8 = 2;
/// Duplicate replays are removed once a session's pending replays exceed twice its number of
/// subscriptions plus this number.
const REPEATS_MAX: usize = 1_024;
/// They are also removed once the filters of new replays exceed the subscriptions by this many bytes.
const REPEATED_BYTES_MAX: u64 = 1 << 20;
/// A disk read for one session's replay stops adding retained payloads once it has this many bytes,
/// so it exceeds the limit by at most one payload.
const READ_BYTES: usize = 64 << 10;

/// Everything that a session's replays read but do not own.
pub(crate) struct Context<'a> {
    pub(super) now: Instant,
    /// The current date, once it was needed.
    pub(super) date_ms: OnceCell<u64>,
    pub(super) session: &'a Session,
    pub(super) recent: &'a RecentValues,
    pub(super) source: &'a dyn RetainedSource,
    pub(super) charset: Charset,
}

impl Context<'_> {
    fn date_ms(&self) -> u64 {
        *self.date_ms.get_or_init(|| self.source.clock().now_ms)
    }

    fn since(&self) -> Since {
        self.recent.since(self.date_ms())
    }
}

/// What the worker must do after a replay has processed one stored retained message.
#[derive(Default)]
pub(crate) struct Actions {
    /// Set a timer that calls [`Replays::on_timer`] as soon as possible.
    pub(crate) set_timer: bool,
    /// With the subscription's filter, if the rules must still allow the message through that.
    pub(crate) deliver: Option<(Arc<Message>, MatchedOptions, Option<TopicFilter>)>,
}

/// The result of [`Replays::step`].
pub(crate) enum Next {
    /// Perform the actions, and take another step if the session has room.
    Continue(Actions),
    /// Run this disk read on a thread that may block, and pass the result to [`Replays::on_read`].
    Read(DiskRead),
    /// Pause the replay, and continue it in the next tick.
    Yield,
}

/// Payloads to read from disk, by topic.
pub(crate) struct DiskRead(Vec<(Arc<str>, Payload)>);

impl DiskRead {
    pub(crate) fn run(self) -> Vec<(Arc<str>, Bytes, Payload)> {
        self.0.into_iter().map(|(topic, it)| (topic, it.read(), it)).collect()
    }
}

/// The replay of retained messages for one filter of one SUBSCRIBE.
struct Replay {
    /// Sequence number of the SUBSCRIBE that started this replay; 0 if it was resumed or postponed.
    subscribe: u64,
    /// Whether the SUBACK has been sent, so that the replay may start.
    is_due: bool,
    filter: TopicFilter,
    terms: Terms,
    /// Retained messages that were read but not yet sent.
    waiting: BTreeMap<Arc<str>, Retained>,
    /// Topics of pages before `cursor` that were not sent, and whose values must be read again.
    stale: BTreeSet<Arc<str>>,
    /// The cursor of the next page of retained messages, or `None` after the last page.
    cursor: Option<usize>,
    /// Topics whose retained message was sent out of turn, so that it precedes a live message on
    /// the same topic, or was queued live while the client was offline. The replay skips them, unless
    /// their value was fetched from a remote after this revision.
    early: HashMap<Arc<str>, Revision>,
    restarts_left: u8,
}

/// The delivery options for the messages of a replay.
#[derive(Clone)]
struct Terms {
    /// The filter of the subscription.
    filter: TopicFilter,
    options: MatchedOptions,
    since: Since,
    no_local: bool,
    /// Whether the subscription is new, rather than a replacement for the same filter.
    is_new: bool,
    /// Whether the replay is for one topic, whose write the subscription may have missed.
    is_missed: bool,
    /// The revision at the SUBACK. A value that is fetched after it also counts as missed.
    applied: Revision,
}

impl Replay {
    fn new(subscribe: u64, filter: TopicFilter, terms: Terms) -> Self {
        let (waiting, early, restarts_left) = (BTreeMap::new(), HashMap::default(), RESTARTS_MAX);
        Self {
            subscribe,
            is_due: false,
            filter,
            terms,
            waiting,
            stale: BTreeSet::new(),
            cursor: Some(0),
            early,
            restarts_left,
        }
    }

    /// Makes the replay skip `topic`. Returns whether that adds an entry to `early`.
    fn skip(&mut self, topic: &TopicName) -> bool {
        self.early.insert(topic.clone().into(), Revision::MAX).is_none()
    }

    /// Returns a disk read for those of the next retained messages to send whose payloads are on
    /// disk.
    fn next_on_disk(&self) -> DiskRead {
        let mut bytes = 0;
        let next = self.waiting.values().take_while(|retained| {
            let fits = bytes < READ_BYTES;
            bytes += retained.message.len();
            fits
        });
        let on_disk = next.filter(|retained| retained.message.is_on_disk());
        DiskRead(on_disk.map(|it| (it.topic.clone(), it.message.clone())).collect())
    }
}

/// How a session's replays get payloads that are on disk.
#[derive(Default, PartialEq)]
enum DiskReads {
    /// Payloads are read from disk on another thread.
    #[default]
    Background,
    /// A background disk read is in progress, and the replays wait for it.
    Pending,
    /// The worker thread reads the payloads itself, within its time budget. Used while the client
    /// is disconnecting.
    Blocking,
}

/// The pending retained replays of a session. Allocated only while it is not empty.
#[derive(Default)]
pub(crate) struct Replays {
    /// The replays, ordered by the sequence number of their SUBSCRIBE.
    queue: VecDeque<Replay>,
    /// Topics whose retained message could not be sent yet, and is read again when the replay timer
    /// fires.
    postponed: HashMap<TopicName, Terms>,
    ahead: HashMap<TopicName, (Ahead, Instant)>,
    has_timer: bool,
    /// Total number of entries in the `early` sets of all replays in `queue`.
    early_count: usize,
    /// Whether the session's queue has overflowed during the replay at the front of `queue`.
    has_lost: bool,
    disk_reads: DiskReads,
    /// Whether the client's rights may have changed since a replay was added.
    is_doubted: bool,
    /// The length of the filters that were queued since duplicates were last removed.
    added_bytes: u64,
}

impl Replays {
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.postponed.is_empty() && self.ahead.is_empty()
    }

    /// Whether the next replay may run, and the session has room for its messages.
    pub(crate) fn can_continue(&self, session: &Session) -> bool {
        let due = self.queue.front().filter(|it| it.is_due && !self.is_reading());
        due.is_some_and(|replay| session.has_replay_room(replay.terms.options.qos))
    }

    /// Queues the replay for one filter of SUBSCRIBE number `subscribe`, to start at
    /// [`Self::release`]. `local` are matching values that are not in the replicated state.
    pub(crate) fn add(
        &mut self,
        context: &Context<'_>,
        subscribe: u64,
        (filter, options): (&TopicFilter, SubscriptionOptions),
        is_new: bool,
        local: impl IntoIterator<Item = Retained>,
    ) {
        let Some(matched) = options.matched(false) else { return };
        let (since, no_local) = (context.since(), options.no_local);
        let terms = Terms {
            filter: filter.clone(),
            options: matched.for_retained(),
            since,
            no_local,
            is_new,
            is_missed: false,
            applied: Revision::MAX,
        };
        let mut replay = Replay::new(subscribe, filter.clone(), terms);
        replay.waiting.extend(local.into_iter().map(|it| (it.topic.clone(), it)));
        self.remove_resumed(filter);
        self.queue.push_back(replay);
        self.added_bytes += filter.len() as u64;
        self.merge(context.session);
    }

    /// Removes the replays of a SUBSCRIBE that was rolled back.
    pub(crate) fn cancel(&mut self, subscribe: u64) {
        self.queue.retain(|replay| replay.subscribe != subscribe);
    }

    /// Removes the replays of subscriptions that are no longer allowed.
    pub(crate) fn revoke(&mut self, revoked: &[Subscription]) {
        self.queue.retain(|replay| !revoked.iter().any(|it| *it.filter() == replay.filter));
        self.postponed.retain(|topic, _| !revoked.iter().any(|it| it.filter().matches(topic)));
    }

    /// Has the rules decide on each remaining message, because a replay outlasts its subscription.
    pub(crate) fn doubt(&mut self) {
        self.is_doubted = true;
    }

    /// Notes that the session's queue has overflowed, which may have dropped replayed messages.
    pub(crate) fn note_overflow(&mut self) {
        self.has_lost |= !self.queue.is_empty();
    }

    /// Whether payloads are being read from disk on another thread.
    pub(crate) fn is_reading(&self) -> bool {
        self.disk_reads == DiskReads::Pending
    }

    /// Makes [`Self::step`] read payloads from disk on this thread, as the client is disconnecting.
    pub(crate) fn read_inline(&mut self) {
        self.disk_reads = DiskReads::Blocking;
    }

    /// Puts bytes that were read from disk in place of their handles. The front replay may have
    /// changed meanwhile; bytes that it does not need are dropped.
    pub(crate) fn on_read(&mut self, read: Vec<(Arc<str>, Bytes, Payload)>) {
        self.disk_reads = DiskReads::Background;
        let Some(replay) = self.queue.front_mut() else { return };
        for (topic, bytes, handle) in read {
            if let Some(next) = replay.waiting.get_mut(&topic).filter(|it| it.message.is(&handle)) {
                next.message = bytes.into();
            }
        }
    }

    /// The filters that the SUBSCRIBE with sequence number `subscribe` replays.
    pub(crate) fn filters(&self, subscribe: u64) -> impl Iterator<Item = &TopicFilter> {
        let first = self.queue.partition_point(|replay| replay.subscribe < subscribe);
        self.queue
            .range(first..)
            .take_while(move |it| it.subscribe == subscribe)
            .map(|it| &it.filter)
    }

    /// Allows the replays of the SUBSCRIBE with sequence number `subscribe` to start. Returns their
    /// filters, each with the time of its subscription.
    pub(super) fn release(
        &mut self,
        subscribe: u64,
        applied: Revision,
    ) -> impl Iterator<Item = (TopicFilter, Since)> {
        let first = self.queue.partition_point(|replay| replay.subscribe < subscribe);
        let own =
            self.queue.range_mut(first..).take_while(move |replay| replay.subscribe == subscribe);
        own.map(move |replay| {
            (replay.is_due, replay.terms.applied) = (true, applied);
            (replay.filter.clone(), replay.terms.since)
        })
    }

    /// Removes duplicate and unsubscribed replays if there are too many. This bounds the queue of a
    /// client that keeps subscribing without reading.
    fn merge(&mut self, session: &Session) {
        if self.queue.len() <= 2 * session.subscription_count() + REPEATS_MAX
            && self.added_bytes <= session.subscription_bytes() + REPEATED_BYTES_MAX
        {
            return;
        }
        self.added_bytes = 0;
        let is_wanted = |filter: &TopicFilter| {
            session.subscription(&Subscription::Plain(filter.clone())).is_some()
        };
        let last: HashMap<_, _> =
            self.queue.iter().map(|replay| (replay.filter.clone(), replay.subscribe)).collect();
        self.queue
            .retain(|it| last.get(&it.filter) == Some(&it.subscribe) && is_wanted(&it.filter));
    }

    /// Removes the finished replay at the front, or restarts it if messages may have been dropped.
    fn end_first(&mut self, now: Since) {
        let Some(ended) = self.queue.pop_front() else { return };
        self.early_count = self.early_count.saturating_sub(ended.early.len());
        if ended.restarts_left > 0 && std::mem::take(&mut self.has_lost) {
            let terms = Terms { since: now, is_new: false, ..ended.terms };
            let again = Replay::new(ended.subscribe, ended.filter, terms);
            self.queue.push_front(Replay {
                is_due: true,
                restarts_left: ended.restarts_left - 1,
                ..again
            });
        }
    }

    /// Queues a replay of each postponed topic before all other replays. Also forgets expired
    /// entries of `ahead`, the topics whose replayed message may be newer than live messages in
    /// transit. Returns whether the timer must be set again.
    pub(crate) fn on_timer(&mut self, now: Instant) -> bool {
        self.ahead.retain(|_, (_, until)| now < *until);
        for (topic, terms) in self.postponed.drain() {
            let Ok(filter) = TopicFilter::new(topic.as_str()) else { continue };
            self.queue.push_front(Replay {
                is_due: true,
                restarts_left: 0,
                ..Replay::new(0, filter, terms)
            });
        }
        self.has_timer = !self.ahead.is_empty();
        self.has_timer
    }

    /// Advances the replays by one step: processes one retained message, reads one page of them, or
    /// ends a replay. Slow work is not started after `until`.
    pub(crate) fn step(&mut self, context: &Context<'_>, until: Instant) -> Next {
        let Some(replay) = self.queue.front_mut() else { return Next::Yield };
        if replay.waiting.first_key_value().is_some_and(|(_, next)| next.message.is_on_disk()) {
            if self.disk_reads != DiskReads::Blocking {
                self.disk_reads = DiskReads::Pending;
                return Next::Read(replay.next_on_disk());
            } else if Instant::now() >= until {
                return Next::Yield;
            }
        }
        if !context.session.accepts_qos0() && replay.is_next_qos0(context.now) {
            return Next::Yield;
        }
        if let Some((topic, retained)) = replay.waiting.pop_first() {
            if replay.early.get(&topic).is_none_or(|sent| *sent < retained.fetched_at) {
                let terms = replay.terms.clone();
                return Next::Continue(self.decide(context, &retained, terms, true));
            }
        } else if !replay.stale.is_empty() {
            if Instant::now() >= until || replay.read_stale(context).is_none() {
                return Next::Yield;
            }
        } else if let Some(cursor) = replay.cursor {
            let (client_id, source) = (context.session.client_id(), context.source);
            if Instant::now() >= until {
                return Next::Yield;
            }
            let Some((page, next)) = source.page_for(client_id, &replay.filter, cursor, PORTION)
            else {
                return Next::Yield;
            };
            let deletion = page.is_empty().then(|| replay.missed_deletion(context)).flatten();
            replay
                .waiting
                .extend(page.into_iter().chain(deletion).map(|it| (it.topic.clone(), it)));
            replay.cursor = next;
        } else {
            self.end_first(context.since());
        }
        Next::Continue(Actions::default())
    }

    /// Decides whether a retained message is sent to the session now, skipped, or read again later.
    fn decide(
        &mut self,
        context: &Context<'_>,
        retained: &Retained,
        terms: Terms,
        may_wait: bool,
    ) -> Actions {
        let Context { now, session, recent, charset, .. } = *context;
        let Some(mut message) = read(retained, now) else { return Actions::default() };
        // The value may come from a backup, or from the time before `mqtt.refuse_control_characters`.
        if charset == Charset::Strict && message.conform(charset).is_err() {
            return Actions::default();
        }
        let gets_live = !(terms.no_local && message.from == *session.client_id());
        let is_sent = || self.ahead.get(&message.topic).is_some_and(|(it, _)| it.covers(&message));
        let verdict = match terms.is_missed {
            true if !gets_live || is_sent() => Verdict::Skip,
            // Other deletions are replayed only to links that sync retained messages, and those restore
            // the order by date.
            false if message.payload.is_empty() => Verdict::Send,
            _ => recent.judge(context.date_ms(), &message, terms.since, gets_live),
        };
        let is_also_missed = verdict == Verdict::Send && retained.fetched_at > terms.applied;
        let verdict = if is_also_missed { Verdict::SendAhead } else { verdict };
        match verdict {
            Verdict::Send => {}
            Verdict::Skip => return Actions::default(),
            Verdict::Wait if !may_wait => return Actions::default(),
            Verdict::Wait => drop(self.postponed.insert(message.topic.clone(), terms.clone())),
            Verdict::SendAhead if self.ahead.len() >= REMEMBERED_MAX => {}
            Verdict::SendAhead => {
                let matching =
                    session.subscriptions().filter(|(it, _)| it.filter().matches(&message.topic));
                let is_only = terms.is_new
                    && session.subscription_count() <= COMPARED_MAX
                    && matching.count() == 1;
                let ahead = Ahead::new(&message, terms.since, is_only);
                self.ahead.insert(message.topic.clone(), (ahead, now + STORING_MAX));
            }
        }
        Actions {
            set_timer: verdict != Verdict::Send && !std::mem::replace(&mut self.has_timer, true),
            deliver: (verdict != Verdict::Wait).then(|| {
                (Arc::new(message), terms.options, self.is_doubted.then_some(terms.filter))
            }),
        }
    }
}
