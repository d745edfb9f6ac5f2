//! `retained = sync`: the runner compares retained messages with the remote when the link comes up,
//! after writes from both sides, and every `links.resync_interval`.

mod compare;
mod fetch;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use spanmq_link_protocol::crossing::{Trail, is_synced_both_ways};
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::Phase;
use spanmq_link_protocol::retained::{Direction, Scope};
use spanmq_state::command::CROSSING_LEVEL;

use crate::place::Place;

const PERIOD: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// A message that has been under way for longer is part of a backlog.
const LATE_MS: u64 = 1_000;

/// Runs until it is aborted.
pub(crate) async fn run(place: Arc<Place>) {
    let (mut compared_since, mut compared_at) = (None, Instant::now());
    loop {
        tokio::time::sleep(PERIOD).await;
        let Some(since) = up_since(&place) else {
            compared_since = None;
            continue;
        };
        let is_due =
            place.common.resync_interval.is_some_and(|every| compared_at.elapsed() >= every);
        if compared_since.replace(since) != Some(since) || is_due {
            compared_at = Instant::now();
            place.state.doubts.lock().doubt_all();
        }
        if has_backlog(&place) {
            continue;
        }
        let Some(scope) = place.state.doubts.lock().take() else { continue };
        match compare_and_check(&place, scope).await {
            Ok(()) => place.state.notices.lock().clear(ReasonWord::RetainedSyncFailed),
            Err(reason) => {
                place
                    .warn(Reason::with_detail(ReasonWord::RetainedSyncFailed, &reason.to_string()));
                compared_since = None;
                let end = Instant::now() + RETRY_PAUSE;
                while Instant::now() < end && up_since(&place) == Some(since) {
                    tokio::time::sleep(PERIOD).await;
                }
            }
        }
    }
}

/// A repair can overtake a live message, so what was repaired is compared once more.
async fn compare_and_check(place: &Arc<Place>, scope: Scope) -> Result<(), Reason> {
    let repaired = compare::compare(place, scope).await?;
    if !repaired.is_empty() {
        tracing::info!(
            link = place.link.name,
            topics = repaired.len(),
            "cluster_link_retained_synced"
        );
        tokio::time::sleep(Duration::from_millis(LATE_MS)).await;
        while has_backlog(place) {
            tokio::time::sleep(PERIOD).await;
        }
        compare::compare(place, Scope::of(repaired)).await?;
    }
    Ok(())
}

/// None while the link is down, or another node compares.
fn up_since(place: &Place) -> Option<SystemTime> {
    let (_, (standing, _)) = place.state.board.view().replication.pop_first()?;
    let has_stamps =
        || place.common.ports.cluster.get(|state| state.cluster().features() >= CROSSING_LEVEL);
    (standing.state == Phase::Online && place.is_runner() && has_stamps()).then_some(standing.since)
}

/// The remote would show values that waiting messages are about to replace.
fn has_backlog(place: &Place) -> bool {
    place.state.buffer_stats().and_then(|stats| stats.oldest_at_ms).is_some_and(is_late)
}

fn is_late(since_ms: u64) -> bool {
    spanmq_clock::wall_ms().saturating_sub(since_ms) >= LATE_MS
}

fn crossed(place: &Place, topic: &str, direction: Direction) {
    if is_synced_both_ways(&place.link, topic) {
        place.state.doubts.lock().crossed(topic.into(), direction);
    }
}

/// An MQTT link has sent this message, which has its remote topic.
pub(crate) fn sent(place: &Place, record: &MessageRecord) {
    if record.retain
        && let Some(topic) = place.link.prefixes.inward(&record.topic, None)
    {
        crossed(place, &topic, Direction::Out);
    }
}

/// An MQTT link has received this message, which has its local topic.
pub(crate) fn received(place: &Place, record: &MessageRecord) {
    if record.retain && place.link.syncs_retained {
        crossed(place, &record.topic, Direction::In);
        // A hub passes on another site's late write even where it keeps a newer value itself.
        if Trail::of(record).and_then(|trail| trail.written_ms).is_some_and(is_late) {
            place.state.doubts.lock().doubt(record.topic.clone());
        }
    }
}
