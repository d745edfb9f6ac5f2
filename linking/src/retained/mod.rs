//! `retained = sync`: the runner compares retained messages with the remote when the link comes up,
//! after writes from both sides, and every `links.resync_interval`.

mod compare;
mod fetch;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use actix::{Message, Recipient};
use spanmq_link_protocol::crossing::{Trail, is_synced_both_ways};
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::Phase;
use spanmq_link_protocol::retained::{Direction, Reading, Scope, Trials};
use spanmq_state::command::CROSSING_LEVEL;
use tokio::sync::oneshot;

use crate::context::LinkContext;

const PERIOD: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// A message that has been under way for longer is part of a backlog.
const LATE_MS: u64 = 1_000;

/// Tells when the remote has answered a ping on the connection of an MQTT link; dropped if that ends first.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Ping(pub(crate) oneshot::Sender<()>);

/// Runs until it is aborted.
pub(crate) async fn run(context: Arc<LinkContext>, mqtt: Option<Recipient<Ping>>) {
    let (mut compared_since, mut compared_at) = (None, Instant::now());
    let mut trials = Trials::default();
    loop {
        tokio::time::sleep(PERIOD).await;
        let Some(since) = up_since(&context) else {
            compared_since = None;
            continue;
        };
        if trials.reading(since) == Reading::Displaces {
            refrain(&context, since).await;
            continue;
        }
        let is_due =
            context.common.resync_interval.is_some_and(|every| compared_at.elapsed() >= every);
        if compared_since.replace(since) != Some(since) || is_due {
            compared_at = Instant::now();
            context.state.doubts.lock().doubt_all();
        }
        if has_backlog(&context) {
            continue;
        }
        let Some(scope) = context.state.doubts.lock().take() else { continue };
        let compared = match may_read(&context, mqtt.as_ref(), &mut trials, since).await {
            Ok(true) => compare_and_check(&context, scope).await,
            Ok(false) => continue,
            Err(reason) => Err(reason),
        };
        match compared {
            Ok(()) => context.state.warnings.lock().clear(ReasonWord::RetainedSyncFailed),
            Err(reason) => {
                context
                    .warn(Reason::with_detail(ReasonWord::RetainedSyncFailed, &reason.to_string()));
                compared_since = None;
                let end = Instant::now() + RETRY_PAUSE;
                while Instant::now() < end && up_since(&context) == Some(since) {
                    tokio::time::sleep(PERIOD).await;
                }
            }
        }
    }
}

/// False when the link's connection has ended in the trial.
async fn may_read(
    context: &LinkContext,
    mqtt: Option<&Recipient<Ping>>,
    trials: &mut Trials,
    since: SystemTime,
) -> Result<bool, Reason> {
    let Some(mqtt) = mqtt.filter(|_| trials.reading(since) != Reading::Safe) else {
        return Ok(true);
    };
    fetch::trial(context).await?;
    let (tell, told) = oneshot::channel();
    mqtt.do_send(Ping(tell));
    let has_survived = told.await.is_ok() && up_since(context) == Some(since);
    trials.tried(since, has_survived);
    Ok(has_survived)
}

/// Says why nothing is compared, for as long as this connection lasts.
async fn refrain(context: &LinkContext, since: SystemTime) {
    let reason =
        Reason::with_detail(ReasonWord::ClientIdShared, "retained messages are not compared");
    context.warn(reason.clone());
    while up_since(context) == Some(since) {
        context.state.warnings.lock().add(reason.clone());
        tokio::time::sleep(PERIOD).await;
    }
    context.state.warnings.lock().clear(reason.word);
}

/// A repair can overtake a live message, so what was repaired is compared once more.
async fn compare_and_check(context: &Arc<LinkContext>, scope: Scope) -> Result<(), Reason> {
    let repaired = compare::compare(context, scope).await?;
    if !repaired.is_empty() {
        tracing::info!(
            link = context.link.name,
            topics = repaired.len(),
            "cluster_link_retained_synced"
        );
        tokio::time::sleep(Duration::from_millis(LATE_MS)).await;
        while has_backlog(context) {
            tokio::time::sleep(PERIOD).await;
        }
        compare::compare(context, Scope::of(repaired)).await?;
    }
    Ok(())
}

/// None while the link is down, or another node compares.
fn up_since(context: &LinkContext) -> Option<SystemTime> {
    let (_, (standing, _)) = context.state.status.view().replication.pop_first()?;
    let has_stamps =
        || context.common.ports.cluster.get(|state| state.cluster().features() >= CROSSING_LEVEL);
    (standing.state == Phase::Online && context.is_runner() && has_stamps())
        .then_some(standing.since)
}

/// The remote would show values that waiting messages are about to replace.
fn has_backlog(context: &LinkContext) -> bool {
    context.state.buffer_stats().and_then(|stats| stats.oldest_at_ms).is_some_and(is_late)
}

fn is_late(since_ms: u64) -> bool {
    spanmq_clock::wall_ms().saturating_sub(since_ms) >= LATE_MS
}

fn crossed(context: &LinkContext, topic: &str, direction: Direction) {
    if is_synced_both_ways(&context.link, topic) {
        context.state.doubts.lock().crossed(topic.into(), direction);
    }
}

/// An MQTT link has sent this message, which has its remote topic.
pub(crate) fn sent(context: &LinkContext, record: &MessageRecord) {
    if record.retain
        && let Some(topic) = context.link.prefixes.inward(&record.topic, None)
    {
        crossed(context, &topic, Direction::Out);
    }
}

/// An MQTT link has received this message, which has its local topic.
pub(crate) fn received(context: &LinkContext, record: &MessageRecord) {
    if record.retain && context.link.syncs_retained {
        crossed(context, &record.topic, Direction::In);
        // A hub passes on another site's late write even where it keeps a newer value itself.
        if Trail::of(record).and_then(|trail| trail.written_ms).is_some_and(is_late) {
            context.state.doubts.lock().doubt(record.topic.clone());
        }
    }
}
