//! Takes messages from a link buffer for sending: by priority and within the volume cap. Messages
//! that have waited long are limited to the link's `replay_rate`. The send engine admits each one.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use smallvec::SmallVec;
use spanmq_clock::expiry_clock_ms;
use spanmq_link_protocol::config::PRIORITIES;
use spanmq_link_protocol::forward::{ClassTag, Item};
use spanmq_link_protocol::message::Qos;
use spanmq_link_protocol::send::{Admission, Answer, Candidate, Hashes, Turn};
use spanmq_queue::loss::LossReason;

use super::class::Class;
use super::log::Log;
use super::record::{Buffered, Head, is_late};
use super::{LinkBuffer, Place};

/// Maximum number of bytes that a connection takes from the buffer at once. It is small because
/// these messages stay in memory for as long as the remote takes to read them.
const FETCHED_BYTES_MAX: usize = 256 * 1024;
/// The pause while a rate or another node's backlog holds messages back.
const PACED_PAUSE: Duration = Duration::from_millis(5);
/// The pause while a connection waits for others to make room in a log's window, or after a read error.
const WINDOW_PAUSE: Duration = Duration::from_millis(100);
/// The others do not wait for a connection that has not fetched for this long.
const ABSENT_AFTER: Duration = Duration::from_secs(5);

/// Hashes what a message's failure may be about, besides its publisher.
pub(crate) type Target = Arc<dyn Fn(Bytes) -> Hashes + Send + Sync>;

/// Makes the later messages of a class wait for a marked backlog.
#[derive(Debug, Clone)]
pub(crate) struct Hold {
    pub(crate) class: Arc<str>,
    pub(crate) after_ms: u64,
    /// Whether the backlog is in this buffer. It then holds back only the other logs of the class.
    pub(crate) is_own: bool,
}

/// The messages that a connection may send now.
#[derive(Debug, Default)]
pub(crate) struct Fetched {
    pub(crate) items: Vec<Item>,
    /// When to fetch again, even if no message is added or answered meanwhile.
    pub(crate) retry_at: Option<Instant>,
    /// Whether other connections may have something to send now.
    pub(crate) wakes: bool,
    /// Whether nothing is sent until all messages in flight are answered, because the pool grows.
    pub(crate) is_draining: bool,
}

/// Limits on how much a connection takes from the link's buffer in one call. The last message may
/// exceed the byte limits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FetchLimits {
    pub(crate) count: usize,
    /// Limit for the messages that the remote will answer.
    pub(crate) window: usize,
    /// Byte limit for each priority.
    pub(crate) bytes: [usize; PRIORITIES],
    /// Bytes that may still be sent under the link's volume cap. Classes with the `exempt` option
    /// ignore this limit.
    pub(crate) volume: usize,
}

impl FetchLimits {
    /// Limits that are equal for all priorities, without a volume cap.
    pub(crate) fn of(count: usize, bytes: usize) -> Self {
        Self { count, window: count, bytes: [bytes; PRIORITIES], volume: usize::MAX }
    }
}

/// The state of one fetch while it iterates over the logs.
struct Fetch {
    connection: usize,
    limits: FetchLimits,
    now: Instant,
    now_ms: u64,
    turn: Turn,
    items: Vec<Item>,
    /// The messages whose records are damaged or gone.
    lost: Vec<u64>,
    /// Whether a message was left in the buffer because of a read error.
    has_read_error: bool,
    bytes: usize,
    /// Whether a queued message was left in the buffer because of the count limit, the byte limit,
    /// the link's `replay_rate` setting or another node's backlog.
    is_waiting: bool,
    /// The highest priority of the classes that wait for another node's backlog. That backlog shares
    /// the line with this node's backlog of lower priority, so the latter waits too.
    held_priority: Option<u8>,
    /// Whether messages were read from a tail, and whether one has more.
    has_loaded: bool,
    has_tail: bool,
}

impl Fetch {
    fn is_full(&self, bytes_max: usize) -> bool {
        self.items.len() >= self.limits.count || self.bytes >= bytes_max
    }

    /// Returns false, because the log has not been read to its end.
    fn end_at_read_error(&mut self) -> bool {
        self.has_read_error = true;
        false
    }

    /// Whether a message must wait for another node's backlog, in its own class or in a higher one.
    fn is_held(&mut self, priority: u8, is_behind_mark: bool, is_backlog: bool) -> bool {
        self.held_priority = self.held_priority.max(is_behind_mark.then_some(priority));
        is_behind_mark || is_backlog && self.held_priority > Some(priority)
    }

    /// When to fetch the messages that were left in the buffer.
    fn retry_at(&self) -> Option<Instant> {
        // Lost messages have used up the limits, and no answer for them will cause the next fetch.
        let pause = if self.has_tail && self.has_loaded || !self.lost.is_empty() {
            Duration::ZERO
        } else if self.is_waiting {
            PACED_PAUSE
        } else {
            (self.has_tail || self.has_read_error).then_some(WINDOW_PAUSE)?
        };
        Some(self.now + pause)
    }

    /// Converts a wall-clock time to an instant. A time in the past becomes the present.
    fn instant_of(&self, at_ms: u64) -> Instant {
        self.now + Duration::from_millis(at_ms.saturating_sub(self.now_ms))
    }
}

/// Each log has lanes of its own.
fn candidate(seq: u64, head: Head, log: &Log) -> Candidate {
    let lane = head.lane.wrapping_add(log.id.into());
    Candidate { seq, lane, is_qos0: head.qos == Qos::AtMostOnce }
}

impl LinkBuffer {
    pub(crate) fn holding(&mut self, holds: Vec<Hold>) -> &mut Self {
        self.holds = holds;
        self
    }

    /// The classes that keep their order and have unacknowledged messages.
    pub(crate) fn waiting_classes(&self) -> impl Iterator<Item = Arc<str>> {
        let is_pending = |log: &Log| !log.is_empty() || !log.dropped_in_flight.is_empty();
        let waits = move |it: &&Class| !it.is_live_first() && it.logs.iter().any(is_pending);
        self.classes.iter().filter(waits).map(|class| class.name.clone())
    }

    /// When the first unacknowledged message of a class was appended, and a number that changes when
    /// its backlog moves, or while a class that is sent before it moves or waits for another node.
    pub(crate) fn front(&self, name: &str) -> (Option<u64>, u64) {
        let Some(class) = self.classes.iter().find(|it| *it.name == *name) else {
            return (None, 0);
        };
        let now_ms = expiry_clock_ms();
        let has_backlog =
            |it: &Class| it.stats().oldest_at_ms.is_some_and(|at| is_late(at, now_ms));
        let is_ahead = |it: &&Class| it.tag().priority > class.tag().priority && has_backlog(it);
        // What a full buffer drops from a held log is no progress.
        let logs = self.classes.iter().filter(is_ahead).chain([class]);
        let logs = logs.flat_map(|it| self.unheld_logs(it));
        let progress =
            logs.filter_map(|log| Some(log.first_pending()?.0)).fold(0, u64::wrapping_add);
        let is_held =
            |it: &Class| self.holds.iter().any(|hold| !hold.is_own && hold.class == it.name);
        let is_behind_hold = self.classes.iter().filter(is_ahead).any(is_held);
        let first = class.logs.iter().filter_map(Log::first_pending);
        let oldest_ms = first.map(|(_, head)| spanmq_clock::corrected_ms(head.at_ms)).min();
        (oldest_ms, if is_behind_hold { now_ms } else { progress })
    }

    /// Whether a class has unacknowledged messages that a mark with this time covers.
    pub(crate) fn has_until(&self, class: &str, until_ms: u64) -> bool {
        let logs = self.classes.iter().filter(|it| *it.name == *class).flat_map(|it| &it.logs);
        logs.filter_map(Log::front).any(|(order_ms, ..)| order_ms <= until_ms)
    }

    /// Returns the next messages for `connection` to send, each of which needs [`Self::settle`]. There
    /// are none if the caller's `generation` is not the buffer's current one.
    pub(crate) fn fetch(
        &mut self,
        (generation, connection): (u64, usize),
        limits: FetchLimits,
        now: Instant,
    ) -> Fetched {
        if generation != self.generation {
            return Fetched::default();
        }
        let has_grown = self.grows_to.is_some();
        match self.grows_to {
            Some(connections) if self.engine.is_idle() => self.spread_lanes(connections),
            Some(_) => {
                let retry_at = Some(now + PACED_PAUSE);
                return Fetched { retry_at, is_draining: true, ..Fetched::default() };
            }
            None => {}
        }
        self.fetched_at.get_mut(connection).into_iter().for_each(|at| *at = now);
        let released = self.engine.release(now, targets(&self.classes, self.target.as_ref()));
        self.put_back(&released);
        let mut fetch = Fetch {
            connection,
            limits,
            now,
            now_ms: expiry_clock_ms(),
            turn: self.engine.begin(now, connection, limits.window),
            items: Vec::new(),
            lost: Vec::new(),
            has_read_error: false,
            bytes: 0,
            is_waiting: false,
            held_priority: None,
            has_loaded: false,
            has_tail: false,
        };
        let mut order: SmallVec<usize, 8> = (0..self.classes.len()).collect();
        order.sort_by_key(|at| (Reverse(self.classes[*at].tag().priority), self.classes[*at].turn));
        for class in order {
            let (before, logs) = (fetch.items.len(), self.classes[class].logs.len());
            let is_newest_first = self.classes[class].is_live_first();
            for log in (0..logs).map(|log| if is_newest_first { logs - 1 - log } else { log }) {
                if !self.fetch_from((class, log), &mut fetch) {
                    break;
                }
            }
            if fetch.items.len() > before {
                self.turn += 1;
                self.classes[class].turn = self.turn;
            }
        }
        if !fetch.lost.is_empty() {
            self.drop_lost(&fetch);
        }
        let retry_at = self.engine.next_turn(&fetch.turn).into_iter().chain(fetch.retry_at()).min();
        let wakes = has_grown || released.wakes || fetch.has_loaded;
        Fetched { items: fetch.items, retry_at, wakes, is_draining: false }
    }

    fn drop_lost(&mut self, fetch: &Fetch) {
        let answers = fetch.lost.iter().map(|seq| (*seq, Answer::Expired)).collect();
        let changes =
            self.engine.answered(fetch.now, fetch.connection, answers, |_| Hashes::default());
        self.put_back(&changes);
        fetch.lost.iter().for_each(|seq| self.discard(*seq, LossReason::Damaged));
    }

    /// Whether a read for sending has failed lately.
    pub(crate) fn is_unreadable(&self) -> bool {
        self.logs().any(Log::is_unreadable)
    }

    /// Whether there are messages, and each waits for a marked backlog.
    pub(crate) fn is_held(&self) -> bool {
        self.logs().any(|log| !log.is_empty())
            && self.classes.iter().all(|class| self.unheld_logs(class).next().is_none())
    }

    /// The logs of a class whose first message does not wait for a marked backlog.
    pub(super) fn unheld_logs<'a>(&'a self, class: &'a Class) -> impl Iterator<Item = &'a Log> {
        let logs = class.logs.iter().enumerate();
        logs.filter_map(|(at, log)| (log.front()?.0 < self.held_from_ms(class, at)).then_some(log))
    }

    /// The time from which the messages of one of a class's logs wait for a marked backlog.
    fn held_from_ms(&self, class: &Class, log: usize) -> u64 {
        let (log, has_recovered) = (&class.logs[log], class.logs[0].is_recovered());
        let others = class.logs.iter().filter(|other| other.id != log.id && has_recovered);
        let oldest = others.filter_map(Log::front).min();
        let from_ms = |hold: &Hold| match oldest {
            _ if !hold.is_own => Some(hold.after_ms + 1),
            Some((order_ms, ..)) if order_ms > hold.after_ms => None,
            // It can continue another log, for example one that has lost its end.
            Some(_) if log.is_recovered() && oldest < log.front() => Some(0),
            oldest => oldest.map(|_| hold.after_ms + 1),
        };
        let holds = self.holds.iter().filter(|hold| hold.class == class.name);
        holds.filter_map(from_ms).min().unwrap_or(u64::MAX)
    }

    /// Adds the next messages of one log to `fetch`, and reads its tail once if necessary. Returns true
    /// if the log has no more that this connection may send, or false if a limit was reached first.
    fn fetch_from(&mut self, (class, log): Place, fetch: &mut Fetch) -> bool {
        let held_from_ms = self.held_from_ms(&self.classes[class], log);
        if !self.classes[class].logs[log].has_tail() {
            return self.fetch_queued((class, log), held_from_ms, fetch);
        }
        let priority = self.classes[class].tag().priority;
        let is_working = |at: &usize| {
            let is_present = fetch.now < self.fetched_at[*at] + ABSENT_AFTER;
            // While everything fails, no connection can pass another.
            is_present && !self.engine.is_down(*at) || self.engine.trouble().is_some()
        };
        let working: SmallVec<usize, 8> = (0..self.fetched_at.len()).filter(is_working).collect();
        let found = self.sized_log((class, log));
        let last = found.queue.iter_from(0).next_back().map(|it| found.order_ms(it.head));
        let is_held = last.is_some_and(|order_ms| order_ms >= held_from_ms);
        let is_low = found.queue.unsent(fetch.connection) < fetch.limits.count;
        fetch.has_loaded |=
            !is_held && is_low && found.has_room(working.into_iter()) && found.load();
        let is_done = self.fetch_queued((class, log), held_from_ms, fetch);
        if is_done && is_held {
            fetch.is_waiting = true;
            return fetch.is_held(priority, true, false);
        }
        // Later logs must not overtake the tail.
        let is_behind = is_done && self.classes[class].logs[log].has_tail();
        fetch.has_tail |= is_behind;
        is_done && !is_behind
    }

    /// Like [`Self::fetch_from`], for the messages in the log's queue.
    fn fetch_queued(&mut self, (class, log): Place, held_from_ms: u64, fetch: &mut Fetch) -> bool {
        let (has_classes, now_ms) = (self.classes.len() > 1, fetch.now_ms);
        let (class, rate) = (&mut self.classes[class], self.config.replay_rate);
        let (tag, max_age) = (class.tag(), class.max_age(&self.config.max_age));
        let bytes_max = fetch.limits.bytes[usize::from(tag.priority)].min(FETCHED_BYTES_MAX);
        let volume = if class.is_exempt() { usize::MAX } else { fetch.limits.volume };
        let (is_live_first, log) = (class.is_live_first(), &mut class.logs[log]);
        while let Some(seq) = log.next_unsent(fetch.connection) {
            let Some(entry) = log.queue.get(seq).filter(|_| fetch.bytes < volume) else {
                return false;
            };
            // Expired messages are never sent, so they must not use up `replay_rate`.
            let (head, order_ms) = (entry.head, log.order_ms(entry.head));
            let is_paced = head.is_late(now_ms) && !head.is_expired(max_age, now_ms);
            let is_held = fetch.is_held(tag.priority, order_ms >= held_from_ms, is_paced);
            let is_over = is_held || fetch.is_full(bytes_max);
            if is_over || (is_paced && !self.pace.try_take_token(fetch.now, rate)) {
                fetch.is_waiting = true;
                return is_held;
            }
            // An earlier run may have sent this message, and successors that the log has lost.
            let is_inherited = entry.record.is_some_and(|it| it < log.inherited);
            // Read before the engine admits the message, because that cannot be undone.
            let Ok(payload) = log.read_to_send(seq) else {
                is_paced.then(|| self.pace.refund());
                return fetch.end_at_read_error();
            };
            let target = || target_of(payload.clone(), self.target.as_ref());
            let admission = self.engine.admit(&mut fetch.turn, candidate(seq, head, log), target);
            let Admission::Send { has_failed } = admission else {
                is_paced.then(|| self.pace.refund());
                if admission == Admission::Stop {
                    return false;
                }
                log.queue.mark_sent(fetch.connection);
                log.park(seq);
                continue;
            };
            log.queue.mark_sent(fetch.connection);
            let Some(payload) = payload else {
                fetch.lost.push(seq);
                continue;
            };
            let is_from_outage = head.at_ms <= self.reordered_ms.max(self.adopted_ms);
            let has_waited = head.is_late(now_ms) || is_from_outage || is_inherited;
            let is_reordered = has_failed || head.at_ms <= self.adopted_ms || log.is_recovered();
            fetch.bytes += payload.len();
            fetch.items.push(Item {
                expires_at: head.ends_ms(max_age).map(|it| fetch.instant_of(it)),
                class: ClassTag { is_deferred: is_live_first && is_from_outage, ..tag },
                may_be_overtaken: is_reordered || is_inherited || has_classes && has_waited,
                is_retained: head.is_retained,
                has_waited,
                order_ms,
                buffered_ms: head.at_ms,
                ..Item::new(seq, head.qos, payload)
            });
        }
        true
    }

    /// The encoded message with this sequence number.
    pub(crate) fn message(&self, sequence: u64) -> Option<Bytes> {
        let (log, entry) = entry(&self.classes, sequence)?;
        log.payload(entry)
    }
}

pub(super) fn entry(classes: &[Class], sequence: u64) -> Option<(&Log, &Buffered)> {
    let mut logs = classes.iter().flat_map(|class| &class.logs);
    let log = logs.find(|log| log.has_numbered(sequence))?;
    Some((log, log.queue.get(sequence)?))
}

fn target_of(payload: Option<Bytes>, target: Option<&Target>) -> Hashes {
    target.zip(payload).map(|(target, payload)| target(payload)).unwrap_or_default()
}

/// Maps the sequence number of a message to its [`Target`].
pub(super) fn targets(classes: &[Class], target: Option<&Target>) -> impl Fn(u64) -> Hashes {
    move |seq| {
        let found = target.and_then(|_| entry(classes, seq));
        target_of(found.and_then(|(log, entry)| log.payload(entry)), target)
    }
}
