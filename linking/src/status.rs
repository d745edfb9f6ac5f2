//! The status of one link on this node, written by its actors and read by the REST API.

mod latencies;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use spanmq_link_protocol::forward::{ConnectionState, ForwardCounters};
use spanmq_link_protocol::health_check::AckCounts;
use spanmq_link_protocol::line::{BacklogFinding, LineReport};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::{Phase, ReplicationCounters};
use spanmq_link_protocol::status::LineMetrics;
use spanmq_reason_code::ReasonCode;

pub use latencies::LatencyView;

use crate::buffer::BufferStats;
use crate::client::Server;
use crate::events::{Event, Events};
use crate::inbound_counters::InboundCounters;
use crate::latency::RecentLatency;
use crate::rates::Rates;
use crate::subacks::Waiting;
use crate::timed_state::{TimedState, follow};

#[derive(Debug)]
struct Inner {
    replication: BTreeMap<String, (TimedState<Phase>, ReplicationCounters)>,
    connections: BTreeMap<u32, (TimedState<ConnectionState>, ForwardCounters, usize)>,
    /// Forwarding counters since start or reset, summed over current and former connections.
    forwarded: ForwardCounters,
    failed_reasons: BTreeMap<&'static str, u64>,
    /// The summed statistics of this link's earlier buffers, which have been closed.
    dropped: BufferStats,
    events: Events,
    latency: Histogram<u64>,
    /// Sum of all latencies, in microseconds.
    latency_sum: u64,
    recent_latency: RecentLatency,
    rates: Rates,
    /// The reason why the buffer is unusable, if it is.
    trouble: Option<Reason>,
    /// A fault that the health check has found although the remote accepts the link.
    fault: Option<TimedState<Phase>>,
    /// The number of messages lost or refused by buffer overflow, and when it last increased.
    overflow: (u64, Option<Instant>),
    /// For each connection, the QoS 0 messages written but not yet acknowledged by TCP.
    departing: BTreeMap<u32, usize>,
    /// For each connection, the messages whose 0x10 is not final yet (W-37).
    unconfirmed: BTreeMap<u32, usize>,
    /// For an MQTT link whose connection is on another node, the statistics of the network path
    /// that this other node last reported.
    relayed_line: LineReport,
    backlog: BacklogFinding,
}

/// A snapshot of a link's status, for one REST response.
#[derive(Debug, Clone)]
pub struct StatusView {
    /// Route replication state and counters, by actor name.
    pub replication: BTreeMap<String, (TimedState<Phase>, ReplicationCounters)>,
    /// State, counters and in-flight messages of each pool connection, numbered from 1.
    pub connections: BTreeMap<u32, (TimedState<ConnectionState>, ForwardCounters, usize)>,
    /// Forwarding counters since start or reset, summed over current and former connections.
    pub forwarded: ForwardCounters,
    /// Counts of the remote's acknowledgements by reason code, since start or reset.
    pub answers: AckCounts,
    /// The number of messages that failed to be forwarded, by reason code.
    pub failed_reasons: BTreeMap<&'static str, u64>,
    /// A fault that the health check has found although the remote accepts the link.
    pub fault: Option<TimedState<Phase>>,
    /// Messages queued for the link since start or reset.
    pub matched: u64,
    /// Messages per second: over the last 10 s, over the last five minutes, and the maximum.
    pub rates: [f64; 3],
    /// The reason why the buffer is unusable, if it is.
    pub trouble: Option<Reason>,
    /// QoS 0 messages written to a connection but not yet acknowledged by TCP.
    pub departing: usize,
    /// Whether the link's buffered messages are stuck, or their number is not shrinking.
    pub backlog: BacklogFinding,
}

/// How long the buffer-full warning is shown after the last overflow.
const OVERFLOW_SHOWN: Duration = Duration::from_secs(60);

/// The status of one link.
#[derive(Debug)]
pub struct Status {
    inner: Mutex<Inner>,
    /// The number of messages queued for the link.
    pub matched: AtomicU64,
    /// Counters of the messages received over the link.
    pub inbound: InboundCounters,
    /// What the link's connections jointly know about the remote server and the path to it, such as
    /// the round-trip time and byte counts.
    server: Mutex<Arc<Server>>,
    /// Local subscriptions whose SUBACK is delayed until this link has announced their routes to
    /// the remote.
    pub(crate) subacks: Arc<Waiting>,
    answers: Mutex<AckCounts>,
    /// Whether the remote accepts the compact message format. If so, the buffer stores that format.
    pub(crate) reads_compact: AtomicBool,
    /// The number of parallel connections that the link wants for its network path. Used if
    /// `pool_size` is not configured.
    pub(crate) connections_wanted: AtomicU32,
}

impl Status {
    pub(crate) fn new() -> Arc<Self> {
        let latency = Histogram::new_with_bounds(1, 3_600_000_000, 2);
        Arc::new(Self {
            inner: Mutex::new(Inner {
                replication: BTreeMap::new(),
                connections: BTreeMap::new(),
                forwarded: ForwardCounters::default(),
                failed_reasons: BTreeMap::new(),
                dropped: BufferStats::default(),
                events: Events::default(),
                latency: latency.expect("constant bounds are valid"),
                latency_sum: 0,
                recent_latency: RecentLatency::default(),
                rates: Rates::new(0),
                trouble: None,
                fault: None,
                overflow: (0, None),
                departing: BTreeMap::new(),
                unconfirmed: BTreeMap::new(),
                relayed_line: LineReport::default(),
                backlog: BacklogFinding::default(),
            }),
            matched: AtomicU64::new(0),
            inbound: InboundCounters::default(),
            server: Mutex::default(),
            subacks: Arc::default(),
            answers: Mutex::default(),
            reads_compact: AtomicBool::new(false),
            connections_wanted: AtomicU32::new(0),
        })
    }

    /// Updates the phase and counters of an actor that announces routes to the remote. `shown`
    /// holds its counters at the previous call. Only the increase is added to the link's totals, so
    /// a restarted actor never reduces them.
    pub(crate) fn replication(
        &self,
        actor: &str,
        phase: Phase,
        reason: Option<Reason>,
        counters: ReplicationCounters,
        shown: &mut ReplicationCounters,
    ) {
        self.subacks.is_open.store(phase == Phase::Online, Ordering::Relaxed);
        let mut inner = self.inner.lock();
        let old = inner.replication.get(actor).cloned();
        let mut total = old.as_ref().map(|(_, counters)| *counters).unwrap_or_default();
        add_replication(&mut total, &counters, shown);
        *shown = counters;
        let timed = follow(old.map(|(timed, _)| timed), phase, reason.clone());
        if timed.1 {
            inner.note("replication", actor.to_owned(), phase.as_str(), reason);
        }
        inner.replication.insert(actor.to_owned(), (timed.0, total));
    }

    /// Shows `actor` as starting, instead of what its predecessor has found at another server.
    pub(crate) fn restart_replication(&self, actor: &str) {
        let (reason, mut none) = (ReasonWord::Starting.into(), ReplicationCounters::default());
        self.replication(actor, Phase::Connecting, Some(reason), none, &mut none);
    }

    /// Updates the state of one of the link's forwarding connections, and records an event if the
    /// state changed.
    pub(crate) fn connection(
        &self,
        number: u32,
        state: ConnectionState,
        reason: Option<Reason>,
        inflight: usize,
    ) {
        let mut inner = self.inner.lock();
        let old = inner.connections.get(&number).cloned();
        let counters = old.as_ref().map(|(_, counters, _)| *counters).unwrap_or_default();
        let old = old.map(|(timed, ..)| timed);
        let timed = follow(old, state, reason.clone());
        if timed.1 {
            inner.note("forwarding", number.to_string(), state.into(), reason);
        }
        inner.connections.insert(number, (timed.0, counters, inflight));
    }

    /// Sets the state of all connections of a sink, which share one receiver. Returns whether it has
    /// changed.
    pub(crate) fn all_connections(&self, state: ConnectionState, reason: Option<&Reason>) -> bool {
        let (mut inner, mut has_changed) = (self.inner.lock(), false);
        for (timed, ..) in inner.connections.values_mut() {
            if (timed.state, timed.reason.as_ref()) != (state, reason) {
                let followed = follow(Some(timed.clone()), state, reason.cloned());
                (*timed, has_changed) = (followed.0, has_changed | followed.1);
            }
        }
        if has_changed {
            inner.note("forwarding", "1".to_owned(), state.into(), reason.cloned());
        }
        has_changed
    }

    pub(crate) fn inflight(&self, number: u32, count: usize) {
        self.inner.lock().connections.entry(number).and_modify(|it| it.2 = count);
    }

    /// Adds the growth of a connection's counters since the previous call to the link's totals.
    /// `shown` holds the counters at that call, and is set to `now`.
    pub(crate) fn counted(&self, number: u32, now: &ForwardCounters, shown: &mut ForwardCounters) {
        if now == shown {
            return;
        }
        let mut inner = self.inner.lock();
        add_forwarded(&mut inner.forwarded, now, shown);
        if let Some((_, counters, _)) = inner.connections.get_mut(&number) {
            add_forwarded(counters, now, shown);
        }
        *shown = *now;
    }

    pub(crate) fn failed(&self, word: &'static str, count: u64) {
        if count > 0 {
            *self.inner.lock().failed_reasons.entry(word).or_default() += count;
        }
    }

    pub(crate) fn departing(&self, number: u32, count: usize) {
        self.inner.lock().departing.insert(number, count);
    }

    pub(crate) fn unconfirmed(&self, number: u32, count: usize) {
        self.inner.lock().unconfirmed.insert(number, count);
    }

    pub(crate) fn unconfirmed_total(&self) -> u64 {
        self.inner.lock().unconfirmed.values().sum::<usize>() as u64
    }

    pub(crate) fn forget_connections_above(&self, count: u32) {
        let mut inner = self.inner.lock();
        inner.connections.retain(|number, _| *number <= count);
        inner.departing.retain(|number, _| *number <= count);
        inner.unconfirmed.retain(|number, _| *number <= count);
    }

    pub(crate) fn relayed_line(&self, line: LineReport) {
        self.inner.lock().relayed_line = line;
    }

    pub(crate) fn line(&self, is_relayed: bool) -> LineReport {
        match is_relayed {
            true => self.inner.lock().relayed_line,
            false => self.server().line_report(),
        }
    }

    /// Returns whether any connection is up, and the number of messages sent or failed so far.
    pub(crate) fn sending(&self) -> (bool, u64) {
        let inner = self.inner.lock();
        let is_up =
            inner.connections.values().any(|(it, ..)| it.state == ConnectionState::Connected);
        (is_up, inner.forwarded.success + inner.forwarded.failed)
    }

    pub(crate) fn given_up(&self) -> u64 {
        self.inner.lock().forwarded.failed
    }

    pub(crate) fn backlog(&self, finding: BacklogFinding) {
        let mut inner = self.inner.lock();
        if inner.backlog.stalled.is_some() != finding.stalled.is_some() {
            let state = if finding.stalled.is_some() { "stalled" } else { "connected" };
            inner.note("forwarding", "buffer".to_owned(), state, finding.stalled.clone());
        }
        inner.backlog = finding;
    }

    /// Sets the reason why the buffer is unusable, or clears it with `None`.
    pub(crate) fn buffer_trouble(&self, trouble: Option<Reason>) {
        let mut inner = self.inner.lock();
        let changed = inner.trouble.as_ref().map(|t| t.word) != trouble.as_ref().map(|t| t.word);
        if changed {
            let state = if trouble.is_some() { "disconnected" } else { "connecting" };
            inner.note("forwarding", "buffer".to_owned(), state, trouble.clone());
        }
        inner.trouble = trouble;
    }

    /// Records the total number of messages that overflowed the buffer since it was opened.
    pub(crate) fn overflowed(&self, total: u64) {
        let mut inner = self.inner.lock();
        let grown = total > inner.overflow.0;
        inner.overflow.0 = total;
        if grown {
            inner.overflow.1 = Some(Instant::now());
        }
    }

    /// Preserves the counters of a buffer that was closed.
    pub(crate) fn buffer_closed(&self, counted: &BufferStats) {
        self.inner.lock().dropped.add(counted);
    }

    /// The summed statistics of this link's earlier buffers, which have been closed.
    pub(crate) fn dropped(&self) -> BufferStats {
        self.inner.lock().dropped
    }

    /// Sets or clears the fault that the health check has found on a link that the remote accepts.
    /// Returns whether the fault changed.
    pub(crate) fn fault(&self, remote: &str, fault: Option<(Phase, Reason)>) -> bool {
        let mut inner = self.inner.lock();
        let before = inner.fault.take();
        let (state, reason) = match fault {
            Some((phase, reason)) => (phase, Some(reason)),
            None if before.is_none() => return false,
            None => (Phase::Online, None),
        };
        let (timed, changed) = follow(before, state, reason.clone());
        if changed {
            inner.note("replication", remote.to_owned(), state.as_str(), reason.clone());
        }
        inner.fault = reason.is_some().then_some(timed);
        changed
    }

    /// Whether route replication is online: this node is connected, and the remote has accepted it.
    pub(crate) fn is_online(&self) -> bool {
        let inner = self.inner.lock();
        inner.replication.values().any(|(timed, _)| timed.state == Phase::Online)
    }

    /// The reason of the first sending connection that has one.
    pub(crate) fn why_down(&self) -> Option<Reason> {
        self.inner.lock().connections.values().find_map(|it| it.0.reason.clone())
    }

    /// Whether any sending connection is up.
    pub(crate) fn can_send(&self) -> bool {
        let inner = self.inner.lock();
        inner.connections.values().any(|it| it.0.state == ConnectionState::Connected)
    }

    /// Counts the reason codes with which the remote has acknowledged forwarded messages.
    pub(crate) fn answered(&self, codes: impl Iterator<Item = ReasonCode>) {
        let mut answers = self.answers.lock();
        for code in codes {
            match code {
                ReasonCode::SUCCESS => answers.taken += 1,
                ReasonCode::NO_MATCHING_SUBSCRIBERS => answers.unwanted += 1,
                ReasonCode::NOT_AUTHORIZED => answers.forbidden += 1,
                _ => {}
            }
        }
    }

    pub(crate) fn answers(&self) -> AckCounts {
        *self.answers.lock()
    }

    /// What the link's connections jointly know about the remote server and the path to it.
    pub(crate) fn server(&self) -> Arc<Server> {
        self.server.lock().clone()
    }

    /// Discards the state about the remote server, since the link may now point to another one.
    pub(crate) fn forget_server(&self) {
        let mut server = self.server.lock();
        *server = Arc::new(server.renewed());
        self.connections_wanted.store(0, Ordering::Relaxed);
    }

    /// Resets the link's counters and rates. The `matched` counter restarts at `waiting`, the
    /// number of messages still in the buffer, instead of at zero.
    pub(crate) fn reset(&self, waiting: u64) {
        let mut inner = self.inner.lock();
        self.matched.store(waiting, Ordering::Relaxed);
        self.inbound.reset();
        self.server().meter.reset_metrics();
        *self.answers.lock() = AckCounts::default();
        inner.forwarded = ForwardCounters::default();
        inner.failed_reasons.clear();
        inner.dropped = BufferStats::default();
        inner.connections.values_mut().for_each(|(_, counters, _)| *counters = Default::default());
        inner.replication.values_mut().for_each(|(_, counters)| *counters = Default::default());
        inner.latency.reset();
        inner.latency_sum = 0;
        inner.recent_latency = RecentLatency::default();
        inner.rates = Rates::new(waiting);
    }

    /// Samples the message rate and the recent latencies. Called every 10 s.
    pub(crate) fn sample(&self) {
        let matched = self.matched.load(Ordering::Relaxed);
        let mut inner = self.inner.lock();
        inner.recent_latency.sample();
        inner.rates.sample(matched);
    }

    /// Byte counts of the network traffic on the connections that this node has opened for the
    /// link.
    #[must_use]
    pub fn line_metrics(&self) -> LineMetrics {
        self.server().meter.metrics()
    }

    /// The last state changes, oldest first.
    #[must_use]
    pub fn events(&self) -> Vec<Event> {
        self.inner.lock().events.all()
    }

    /// Returns a snapshot of the status.
    #[must_use]
    pub fn view(&self) -> StatusView {
        let inner = self.inner.lock();
        StatusView {
            replication: inner.replication.clone(),
            fault: inner.fault.clone(),
            connections: inner.connections.clone(),
            forwarded: inner.forwarded,
            answers: self.answers(),
            failed_reasons: inner.failed_reasons.clone(),
            matched: self.matched.load(Ordering::Relaxed),
            rates: inner.rates.view(),
            trouble: inner.trouble.clone(),
            departing: inner.departing.values().sum(),
            backlog: inner.backlog.clone(),
        }
    }

    /// Whether the buffer has overflowed within the last minute.
    pub(crate) fn overflows(&self) -> bool {
        let at = self.inner.lock().overflow.1;
        at.is_some_and(|at| at.elapsed() < OVERFLOW_SHOWN)
    }

    /// Whether the link has finished starting: all `size` forwarding connections have connected or
    /// failed, or the buffer is unusable.
    pub(crate) fn is_settled(&self, size: usize) -> bool {
        let inner = self.inner.lock();
        let mut states = inner.connections.values().map(|(timed, ..)| timed.state);
        let known = states.all(|state| state != ConnectionState::Connecting);
        inner.trouble.is_some() || (inner.connections.len() == size && known)
    }
}

impl Inner {
    fn note(
        &mut self,
        part: &'static str,
        who: String,
        state: &'static str,
        reason: Option<Reason>,
    ) {
        self.events.note(Event { at: SystemTime::now(), part, who, state, reason });
    }
}

macro_rules! add_growth {
    ($total:ident, $now:ident, $before:ident: $($field:ident),*) => {
        $($total.$field += $now.$field.saturating_sub($before.$field);)*
    };
}

fn add_forwarded(total: &mut ForwardCounters, now: &ForwardCounters, before: &ForwardCounters) {
    add_growth!(total, now, before: success, failed, expired, retried, late_reply, bytes, reconnects);
}

fn add_replication(
    total: &mut ReplicationCounters,
    now: &ReplicationCounters,
    before: &ReplicationCounters,
) {
    add_growth!(total, now, before: sent_adds, sent_deletes, batches, bootstraps);
    (total.last_bootstrap_ms, total.pending) = (now.last_bootstrap_ms, now.pending);
}
