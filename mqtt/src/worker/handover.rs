//! Saves the session state that is only in memory before a planned move or stop, and restores it on
//! the next primary (decision 42).

use std::time::Duration;

use spanmq_session::DropReason;
use spanmq_trace::{Cause, Kind, Step, tracer};

use super::home::Home;
use super::partition::Partition;
use super::{Worker, ask};
use crate::session_store::handover::{Volatile, Writer};

/// How long a hand-over waits for sessions that are moving between workers.
const TAKEOVERS_LIMIT: Duration = Duration::from_millis(500);

/// Gives the store the hand-over of a home whose clients are disconnected.
pub(crate) async fn save(home: &Home) {
    let (store, key) = (&home.store, home.key);
    if !store.takes_handover() {
        return;
    }
    let takeovers = async {
        for mailbox in &home.shared.workers {
            while home.ask_partition(mailbox, |it| it.has_takeovers()).await == Some(true) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        }
    };
    let _ = tokio::time::timeout(TAKEOVERS_LIMIT, takeovers).await;
    let mut writer = Writer::default();
    for mailbox in &home.shared.workers {
        for page in 0.. {
            let save = move |worker: &mut Worker| {
                let Some(partition) = worker.homes.get_mut(key) else { return (false, writer) };
                if page == 0 {
                    partition.correct_before_move(&mut worker.cx);
                }
                (partition.save_page(page, &mut writer), writer)
            };
            let Some((exists, returned)) = ask(mailbox, save).await else { return };
            writer = returned;
            if !exists {
                break;
            }
        }
    }
    store.set_handover(writer);
}

impl Partition {
    fn has_takeovers(&self) -> bool {
        self.slots.iter().any(|(_, it)| it.residence.is_frozen() || it.residence.is_expected())
    }

    /// Adds one page of sessions to the hand-over. Returns false past the last page.
    fn save_page(&mut self, page: usize, writer: &mut Writer) -> bool {
        // The position of a replay is right only if the journal has what it has queued.
        self.cx.store.send_now();
        let Some(slots) = self.slots.page(page).filter(|_| self.cx.store.is_enabled()) else {
            return false;
        };
        for (_, slot) in slots.filter(|(_, it)| it.session.is_persistent() && it.conn.is_none()) {
            let (qos0, messages) = slot.session.qos0_queue();
            let volatile = Volatile {
                client: slot.client.clone(),
                qos0,
                replays: slot.replays.as_ref().map(|it| it.save()).unwrap_or_default(),
                dropped: slot.dropped,
                is_full: slot.full.is_some(),
                denied: slot.denied.0.clone(),
            };
            let lost = writer.add(volatile, &messages);
            for _ in 0..lost {
                self.cx.shared.shared.metrics.count_drop(DropReason::Moved);
            }
            if spanmq_trace::is_on() {
                let step = Step::new(Kind::Dropped).cause(Cause::Moved);
                tracer().lost(super::trace::who(&slot.client), (lost, &[]), step);
            }
        }
        true
    }
}
