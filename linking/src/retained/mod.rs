//! Retained sync (`retained = sync`). The runner (the owner of an MQTT link, or else the Raft
//! leader or its stand-in) compares retained messages with the remote when the link comes up, after
//! both sides write to a topic, and every `links.resync_interval`. Other links run `unsynced`
//! instead.

mod compare;
mod digests;
pub(crate) mod entries;
mod initial;
mod reader;
pub(crate) mod repair;
pub(crate) mod unsynced;

pub use entries::digest_entries;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use actix::{Message, Recipient};
use spanmq_link_protocol::backoff::PAUSE_MAX;
use spanmq_link_protocol::crossing::{Trail, receives, sends_synced};
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::Phase;
use spanmq_link_protocol::retained::digest::Remembered;
use spanmq_link_protocol::retained::{
    Direction, OtherBacklogs, Reading, Scope, Silences, SyncState, Trials,
};
use tokio::sync::oneshot;

use crate::context::LinkContext;
use crate::nodes::{self, Kind};
use compare::{Comparison, Interrupted};
pub(crate) use repair::send_again;

const PERIOD: Duration = Duration::from_millis(250);
/// The pause after a failed comparison. It doubles with each further failure, because every attempt
/// opens a connection.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// A message that has been queued or in transit for this long counts as part of a backlog.
const LATE_MS: u64 = 1_000;

/// Asks an MQTT link's actor to send PINGREQ to the remote. The actor signals on the enclosed
/// channel when PINGRESP arrives, and drops the channel if the connection ends first.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Ping(pub(crate) oneshot::Sender<()>);

/// The retained sync state of one link on this node.
struct Sync {
    context: Arc<LinkContext>,
    /// The comparison of local and remote retained messages that was interrupted or is about to
    /// start.
    comparison: Option<Comparison>,
    /// Whether `comparison` is a second pass over the topics whose retained messages the previous
    /// comparison corrected.
    is_check: bool,
    /// The number of simultaneous subscriptions that the remote allows.
    at_once: usize,
    /// Why the last comparison of all retained messages with the remote may have missed some of
    /// them.
    shortcoming: Option<Reason>,
    /// What the remote left unanswered in the last full comparison, and when to ask again.
    silences: Silences,
    retry_at: Option<Instant>,
    memory: digests::Memory,
}

/// Runs retained sync for one link, until the task is aborted.
pub(crate) async fn run(context: Arc<LinkContext>, mqtt: Option<Recipient<Ping>>) {
    let (mut compared_since, mut compared_at) = (None, Instant::now());
    let mut sync = Sync::new(context.clone());
    let (mut trials, mut pause) = (Trials::default(), RETRY_PAUSE);
    let mut backlogs = OtherBacklogs::default();
    context.state.doubts.lock().suspect_remote();
    loop {
        tokio::time::sleep(PERIOD).await;
        if !context.is_runner() {
            sync.resign();
        }
        let Some(since) = up_since(&context) else {
            compared_since = None;
            continue;
        };
        if trials.reading(since) == Reading::Displaces {
            suspend_sync(&context, since).await;
            continue;
        }
        let is_due =
            context.common.resync_interval.is_some_and(|every| compared_at.elapsed() >= every);
        if compared_since.replace(since) != Some(since) {
            sync.reconnected();
            backlogs = OtherBacklogs::default();
        } else if (is_due || sync.retry_at.is_some_and(|at| at <= Instant::now()))
            && !sync.is_full()
        {
            context.state.doubts.lock().suspect_all();
        }
        // Postpone the comparison during a backlog, and while the link's volume cap is reached,
        // because it may download every retained message.
        if has_backlog(&context) || context.state.used_up_volume().is_some() || !sync.has_work() {
            continue;
        }
        // The backlog of a short outage counts as one only once its messages are late.
        let is_early = since.elapsed().is_ok_and(|it| it < Duration::from_millis(LATE_MS));
        if is_early || is_postponed(&context, &mut backlogs).await {
            sync.comparison.iter().for_each(|it| it.report(SyncState::Comparing));
            continue;
        }
        let is_full = sync.is_full();
        let compared = match may_read(&context, mqtt.as_ref(), &mut trials, since).await {
            Ok(true) => sync.compare().await,
            Ok(false) => continue,
            Err(reason) => Err(Interrupted { reason, has_adapted: false }),
        };
        // Count the resync interval from the end of a comparison, which may outlast the interval.
        compared_at = if is_full { Instant::now() } else { compared_at };
        pause = match compared {
            Ok(()) => RETRY_PAUSE,
            Err(interrupted) => wait_after(&context, since, interrupted, pause).await,
        };
    }
}

/// Warns of a failed comparison, and waits until the next is due or the link has reconnected or
/// changed. Returns the pause after the next failure.
async fn wait_after(
    context: &LinkContext,
    since: SystemTime,
    Interrupted { reason, has_adapted }: Interrupted,
    pause: Duration,
) -> Duration {
    context.warn(Reason::with_detail(ReasonWord::RetainedSyncFailed, &reason.to_string()));
    let began = Instant::now();
    while began.elapsed() < if has_adapted { PERIOD } else { pause } {
        if up_since(context) != Some(since) || context.state.status.server().is_hurried(began) {
            return RETRY_PAUSE;
        }
        tokio::time::sleep(PERIOD).await;
    }
    if has_adapted { RETRY_PAUSE } else { (pause * 2).min(PAUSE_MAX) }
}

impl Sync {
    fn new(context: Arc<LinkContext>) -> Self {
        Self {
            at_once: context.link.mqtt.clone().unwrap_or_default().max_subscriptions as usize,
            context,
            comparison: None,
            is_check: false,
            shortcoming: None,
            silences: Silences::default(),
            retry_at: None,
            memory: Arc::default(),
        }
    }

    fn is_full(&self) -> bool {
        self.comparison.as_ref().is_some_and(Comparison::is_full)
    }

    /// Schedules a full comparison, unless an interrupted one can resume. What that one has read is
    /// obsolete if the remote has lost its data meanwhile.
    fn reconnected(&mut self) {
        self.memory.lock().values_mut().for_each(Remembered::forget_conflicts);
        let mut doubts = self.context.state.doubts.lock();
        // A clean session is new at every connection. Its comparison finishes first, or it might
        // never finish on a bad line.
        let mqtt = self.context.link.mqtt.as_ref();
        if doubts.is_remote_suspect() && mqtt.is_some_and(|it| it.session_expiry.as_ms() > 0) {
            self.comparison = None;
        }
        if doubts.is_remote_suspect() || !self.is_full() {
            doubts.suspect_all();
        }
    }

    fn resign(&mut self) {
        (self.comparison, self.shortcoming) = (None, None);
        (self.silences, self.retry_at) = Default::default();
        self.memory.lock().clear();
        let mut warnings = self.context.state.warnings.lock();
        (warnings.retained_sync, warnings.of_retained_sync) = (None, None);
    }

    fn has_work(&mut self) -> bool {
        if self.comparison.is_none()
            && let Some((scope, is_remote_new)) = self.context.state.doubts.lock().take()
        {
            let mut comparison = Comparison::new(
                self.context.clone(),
                scope,
                self.at_once,
                is_remote_new,
                self.memory.clone(),
            );
            if comparison.is_full() {
                comparison.silences = std::mem::take(&mut self.silences).next_comparison();
                self.retry_at = None;
            }
            (self.comparison, self.is_check) = (Some(comparison), false);
        }
        self.comparison.is_some()
    }

    async fn compare(&mut self) -> Result<(), Interrupted> {
        let Some(mut comparison) = self.comparison.take() else { return Ok(()) };
        let result = comparison.run().await;
        self.at_once = comparison.at_once();
        let shortcoming = match result {
            Ok(shortcoming) => shortcoming,
            Err(interrupted) => {
                // Abandon the comparison if the remote's retained messages exceed the local storage
                // limit. After any other error, keep it so that it resumes.
                let is_final = interrupted.reason.word == ReasonWord::BufferFull;
                self.comparison = (!is_final).then_some(comparison);
                self.show(
                    is_final
                        .then(|| {
                            Reason::with_detail(
                                ReasonWord::RetainedSyncFailed,
                                &interrupted.reason.to_string(),
                            )
                        })
                        .or(self.shortcoming.clone()),
                );
                return Err(interrupted);
            }
        };
        self.context.state.warnings.lock().clear(ReasonWord::RetainedSyncFailed);
        if comparison.is_full() {
            self.show(shortcoming);
            self.silences = std::mem::take(&mut comparison.silences);
            self.retry_at = self.silences.retry_at(Instant::now());
        }
        let repaired = comparison.into_repaired();
        // Compare the corrected topics once more, because a correction may have overwritten a newer
        // retained message that was published meanwhile.
        if !repaired.is_empty() && !std::mem::replace(&mut self.is_check, true) {
            let (link, topics) = (&self.context.link.name, repaired.len());
            tracing::info!(link, topics, "cluster_link_retained_synced");
            tokio::time::sleep(Duration::from_millis(LATE_MS)).await;
            self.comparison = Some(Comparison::new(
                self.context.clone(),
                Scope::of(repaired),
                self.at_once,
                false,
                self.memory.clone(),
            ));
        }
        Ok(())
    }

    fn show(&mut self, shortcoming: Option<Reason>) {
        if let Some(reason) = shortcoming.as_ref().filter(|_| self.shortcoming.is_none()) {
            self.context.log(reason);
        }
        self.context.state.warnings.lock().of_retained_sync.clone_from(&shortcoming);
        self.shortcoming = shortcoming;
    }
}

/// Checks with a trial login that a second connection does not displace an MQTT link's own
/// connection. Returns false if that connection ended during the trial.
async fn may_read(
    context: &LinkContext,
    mqtt: Option<&Recipient<Ping>>,
    trials: &mut Trials,
    since: SystemTime,
) -> Result<bool, Reason> {
    let Some(mqtt) = mqtt.filter(|_| trials.reading(since) != Reading::Safe) else {
        return Ok(true);
    };
    let has_own_session = reader::trial(context).await?;
    let (sender, pong) = oneshot::channel();
    mqtt.do_send(Ping(sender));
    let has_survived = pong.await.is_ok() && up_since(context) == Some(since);
    trials.tried(since, has_survived || has_own_session);
    Ok(has_survived)
}

/// Shows a warning that retained messages are not compared, until the current connection ends.
async fn suspend_sync(context: &LinkContext, since: SystemTime) {
    let reason =
        Reason::with_detail(ReasonWord::ClientIdShared, "retained messages are not compared");
    context.warn(reason.clone());
    while up_since(context) == Some(since) {
        context.state.warnings.lock().add(reason.clone());
        tokio::time::sleep(PERIOD).await;
    }
    context.state.warnings.lock().clear(reason.word);
}

/// When the link came online. `None` if it is down, or this node is not the runner.
fn up_since(context: &LinkContext) -> Option<SystemTime> {
    let (_, (timed, _)) = context.state.status.view().replication.pop_first()?;
    (timed.state == Phase::Online && context.is_runner()).then_some(timed.since)
}

/// Whether the link's buffer has messages that have waited for a while. They may still change the
/// remote's retained messages once they are sent.
fn has_backlog(context: &LinkContext) -> bool {
    context.state.buffer_stats().and_then(|stats| stats.oldest_at_ms).is_some_and(is_late)
}

/// The part of a node's answer to [`Kind::Backlog`] that concerns a comparison.
#[derive(serde::Deserialize)]
struct Unsent {
    messages: u64,
    owes_repeat: bool,
    is_cut_off: bool,
}

/// Whether a comparison must wait for the backlog of another node, or for a repeat of any node.
async fn is_postponed(context: &LinkContext, backlogs: &mut OtherBacklogs) -> bool {
    let LinkContext { common, link, state, .. } = context;
    let answers: Vec<Option<Unsent>> =
        nodes::ask_others(common, Kind::Backlog, &link.name, PERIOD * 2).await;
    // The backlog of a node that does not reach the remote may wait for long, so it counts as silent.
    // A comparison over a cluster link sends nothing that could overtake it.
    let is_stuck = |it: &Unsent| it.messages > 0 && it.is_cut_off && link.is_cluster_link();
    let has_backlog =
        |it: &Option<Unsent>| Some(it.as_ref().filter(|it| !is_stuck(it))?.messages > 0);
    let has_backlog = Vec::from_iter(answers.iter().map(has_backlog));
    let is_owed = || state.owes_repeat() || answers.iter().flatten().any(|it| it.owes_repeat);
    backlogs.postpone(Instant::now(), &has_backlog) || backlogs.postpone_for_repeats(is_owed())
}

fn is_late(since_ms: u64) -> bool {
    spanmq_clock::expiry_clock_ms().saturating_sub(since_ms) >= LATE_MS
}

fn crossed(context: &LinkContext, topic: &str, direction: Direction) {
    if sends_synced(&context.link, topic) && receives(&context.link, topic) {
        context.state.doubts.lock().crossed(topic.into(), direction);
    }
}

impl crate::Linking {
    /// Compares these topics with the remotes that sync them. Call it after writes that may be outdated.
    /// After a backdated one, a remote may have repeated the former value, and comparisons ignore equal
    /// values.
    pub fn compare_retained(&self, topics: &[Arc<str>]) {
        for state in self.common.registry.all() {
            let link = state.entry.read().config.clone();
            let is_runner = || self.common.ports.cluster.runner(&link) == Some(self.common.node_id);
            if link.syncs_retained() && is_runner() {
                let received = topics.iter().filter(|topic| receives(&link, topic));
                received.for_each(|topic| state.doubts.lock().suspect_topic(topic.clone()));
            }
        }
    }
}

/// Notes for retained sync that an MQTT link has sent `record`, if it is retained. Its topic is as
/// the remote sees it, with the link's prefixes applied.
pub(crate) fn sent(context: &LinkContext, record: &MessageRecord) {
    if record.retain
        && let Some(topic) = context.link.prefixes.inward(&record.topic, None)
    {
        crossed(context, &topic, Direction::Out);
    }
}

/// Notes for retained sync that an MQTT link has received `record`, if it is retained. Its topic
/// has already been mapped to the local one.
pub(crate) fn received(context: &LinkContext, record: &mut MessageRecord) {
    if record.retain && context.link.syncs_retained() {
        crossed(context, &record.topic, Direction::In);
        // If the retained message arrived late, schedule its topic for comparison with the remote.
        // It may be stale, because a hub forwards it even if the hub has a newer one.
        let written_ms = Trail::of(record).and_then(|trail| trail.written_ms);
        if written_ms.is_some_and(is_late) {
            context.state.doubts.lock().suspect_topic(record.topic.clone());
        }
        // On a topic that both sides write, the later write wins and not the later arrival.
        if let Some(written_ms) = written_ms.filter(|_| sends_synced(&context.link, &record.topic))
        {
            repair::redate(record, written_ms.min(record.timestamp_ms.cast_unsigned()));
        }
    }
}
