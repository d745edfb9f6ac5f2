//! The backlogs of the node's sessions, and their losses (decision 95).

use spanmq_queue::Holder;
use spanmq_queue::backlog::Survey;
use spanmq_queue::loss::{LossCounts, Tally};

use super::BrokerHandle;
use crate::worker::handlers::backlog;
use crate::worker::mail::HomeKey;
use crate::worker::{Worker, ask};

/// How much one survey may read from the store for one page of sessions, to date their queues.
const READ_BYTES_PER_PAGE: u64 = 64 << 10;

impl BrokerHandle {
    /// Measures the backlogs of all sessions. The workers serve their clients between two pages of them.
    pub async fn survey_backlogs(&self) -> Survey {
        let mut all = Survey::default();
        for home in self.served() {
            for mailbox in &home.shared.workers {
                for page in 0.. {
                    let key = home.key;
                    let survey = ask(mailbox, move |worker| survey_page(worker, key, page)).await;
                    let Some(survey) = survey.flatten() else { break };
                    all.join(&survey);
                }
            }
        }
        all
    }

    /// Reports acknowledged messages that were lost outside the broker's sessions.
    pub fn report_loss(&self, holder: Holder, lost: &LossCounts) {
        self.shared().losses.add(0, holder, lost);
    }

    /// Returns the losses since the last call.
    #[must_use]
    pub fn take_losses(&self) -> Vec<Tally> {
        self.shared().losses.take()
    }
}

/// `None` past the last page.
fn survey_page(worker: &mut Worker, home: HomeKey, page: usize) -> Option<Survey> {
    let slots = worker.homes.get(home)?.slots.page(page)?;
    let slots =
        slots.filter(|(_, it)| it.has_queue() || it.session.has_parked() || it.backlog.is_some());
    let keys = Vec::from_iter(slots.map(|(key, _)| key));
    let (mut survey, mut read_bytes) = (Survey::default(), READ_BYTES_PER_PAGE);
    for key in keys {
        if let Some(Some(backlog)) = worker.handle(key, |cx| backlog::measure(cx, &mut read_bytes))
        {
            survey.add(backlog);
        }
    }
    Some(survey)
}
