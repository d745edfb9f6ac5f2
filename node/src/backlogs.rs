//! Announces the node's backlogs and losses (decision 95): surveys the sessions, spools and links, and
//! keeps the ledger of lost messages. Metrics and alarms only read the results, so a scrape costs the same
//! with any number of sessions.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_api::ports::BacklogsView;
use spanmq_linking::Linking;
use spanmq_mqtt::BrokerHandle;
use spanmq_queue::backlog::{Crowding, End, Survey};
use spanmq_queue::loss::{Ledger, Loss};
use spanmq_segment::DiskSpace;
use spanmq_supervisor::{Supervisor, next_tick};
use spanmq_transport::PeerPort;

const LOSSES_PERIOD: Duration = Duration::from_secs(1);
/// The pause between two surveys. It grows by a second for each [`SESSIONS_PER_SECOND`].
const SURVEY_PERIOD: Duration = Duration::from_secs(5);
const SESSIONS_PER_SECOND: u64 = 40_000;
/// A backlog that ends within this time raises the alarm.
const HORIZON: Duration = Duration::from_hours(6);
/// The same while the alarm is active, so that it does not flap.
const HORIZON_WHILE_ACTIVE: Duration = Duration::from_hours(8);

#[derive(Default)]
pub(crate) struct Backlogs {
    survey: Mutex<Arc<Survey>>,
    /// The details of the alarm `backlog_ending`.
    ending: Mutex<Vec<String>>,
    ledger: Mutex<Ledger>,
}

impl Backlogs {
    /// Starts the tasks that run until the node stops.
    pub(crate) fn watch(
        self: &Arc<Self>,
        (broker, linking, peers): (&BrokerHandle, &Arc<Linking>, &Arc<PeerPort>),
        space: DiskSpace,
        supervisor: &Supervisor,
    ) {
        let parts = (self.clone(), broker.clone(), linking.clone(), peers.clone());
        supervisor.spawn("survey of backlogs", move || {
            let (backlogs, broker, linking, peers) = parts.clone();
            let space = space.clone();
            async move { backlogs.keep_surveying((&broker, &linking, &peers), &space).await }
        });
        // A task of its own, because a survey waits for the workers.
        let parts = (self.clone(), broker.clone(), linking.clone());
        supervisor.spawn("ledger of losses", move || {
            let (backlogs, broker, linking) = parts.clone();
            async move {
                loop {
                    next_tick(LOSSES_PERIOD).await;
                    backlogs.collect_losses(&broker, &linking);
                }
            }
        });
    }

    async fn keep_surveying(
        &self,
        (broker, linking, peers): (&BrokerHandle, &Linking, &PeerPort),
        space: &DiskSpace,
    ) {
        let mut crowding = Crowding::default();
        loop {
            let mut survey = broker.survey_backlogs().await;
            linking.backlogs().into_iter().chain(peers.backlogs()).for_each(|it| survey.add(it));
            let mut outlook = space.outlook();
            if !space.ledger().may_be_largest(survey.largest_bytes()) {
                outlook.disk.room = u64::MAX;
            }
            if let Some(end) = crowding.end(now_ms(), outlook) {
                survey.end_room(end);
            }
            self.publish(survey);
            let sessions = u64::try_from(broker.metrics().sessions.get()).unwrap_or(0);
            next_tick(SURVEY_PERIOD + Duration::from_secs(sessions / SESSIONS_PER_SECOND)).await;
        }
    }

    fn publish(&self, survey: Survey) {
        let mut ending = self.ending.lock();
        let horizon = if ending.is_empty() { HORIZON } else { HORIZON_WHILE_ACTIVE };
        let describe = |(holder, end)| format!("{holder} {}", rounded(end));
        *ending = survey.ending_within(horizon).map(describe).collect();
        ending.sort();
        *self.survey.lock() = Arc::new(survey);
    }

    /// Enters the latest losses into the ledger, and logs those that are due.
    fn collect_losses(&self, broker: &BrokerHandle, linking: &Linking) {
        let mut tallies = broker.take_losses();
        tallies.push(linking.take_losses());
        let lines = {
            let (mut ledger, now_ms) = (self.ledger.lock(), now_ms());
            tallies.into_iter().for_each(|tally| ledger.add(now_ms, tally));
            ledger.take_lines(now_ms)
        };
        lines.iter().for_each(log);
    }

    /// Logs all remaining losses, because the counters and the alarm end with the node.
    pub(crate) fn log_last_losses(&self, broker: &BrokerHandle, linking: &Linking) {
        self.collect_losses(broker, linking);
        let lines = self.ledger.lock().take_last_lines();
        lines.iter().for_each(log);
    }

    pub(crate) fn view(&self) -> BacklogsView {
        let survey = self.survey.lock().clone();
        BacklogsView { survey, lost: self.ledger.lock().totals() }
    }

    /// The details of the alarm `backlog_ending`.
    pub(crate) fn ending(&self) -> Vec<String> {
        self.ending.lock().clone()
    }

    /// The details of the alarm `messages_lost`. They have no counts, because each change of the text is a
    /// write to Raft.
    pub(crate) fn lost(&self) -> Vec<String> {
        let (shown, has_more) = self.ledger.lock().shown(now_ms());
        let shown = shown.iter().map(|it| format!("{}: {}", holder_of(it), it.reason.text()));
        shown.chain(has_more.then(|| "and others".to_owned())).collect()
    }
}

fn now_ms() -> u64 {
    spanmq_clock::Instant::now().since_boot_ms()
}

fn holder_of(loss: &Loss) -> String {
    loss.holder.as_ref().map_or_else(|| "too many others to name".to_owned(), ToString::to_string)
}

fn log(loss: &Loss) {
    let (holder, text) = (holder_of(loss), loss.reason.text());
    let (messages, reason) = (loss.messages, <&str>::from(loss.reason));
    if loss.reason.is_alarming() {
        tracing::warn!(messages, reason, "acknowledged messages of {holder} are lost: {text}");
    } else {
        tracing::info!(messages, reason, "acknowledged messages of {holder} are discarded: {text}");
    }
}

/// Rounds up to hours, because each change of the alarm's text is a write to Raft.
fn rounded(End { after, limit }: End) -> String {
    match after.as_secs().div_ceil(3_600) {
        0 => format!("has reached {}", limit.text()),
        hours => format!("reaches {} within {hours} h", limit.text()),
    }
}

#[cfg(test)]
mod tests {
    use spanmq_queue::HolderKind;
    use spanmq_queue::backlog::{Backlog, Limit, Size};

    use super::*;

    #[test]
    fn alarm_is_raised_six_hours_before_the_end_and_does_not_flap() {
        let backlogs = Backlogs::default();
        let ending_in = |minutes| {
            let mut survey = Survey::default();
            survey.add(Backlog {
                holder: HolderKind::Link.named("eu"),
                size: Size { messages: 1, bytes: 1 },
                memory_bytes: 0,
                age: None,
                end: Some(End { after: Duration::from_mins(minutes), limit: Limit::Bytes }),
            });
            backlogs.publish(survey);
            backlogs.ending().concat()
        };
        assert_eq!(ending_in(361), "");
        assert_eq!(ending_in(359), r#"link "eu" reaches its limit on bytes within 6 h"#);
        assert_ne!(ending_in(361), "");
        assert_eq!(ending_in(0), r#"link "eu" has reached its limit on bytes"#);
        assert_eq!(ending_in(481), "");
    }
}
