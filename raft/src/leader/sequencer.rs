//! Orders each member's batches of proposed commands on the leader. A member has several numbered
//! batches in flight, and they must enter the log in number order, because the replicated state
//! treats a lower number after a higher one as a duplicate.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use spanmq_state::command::Numbered;
use tokio::sync::Notify;

use crate::types::NodeId;

/// How long a batch waits for the same member's previous batch before it is refused and retried.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// How often a waiting batch checks the replicated state for its predecessor. An earlier leader may
/// have written the predecessor, and applying it sends no notification.
const POLL_PERIOD: Duration = Duration::from_millis(10);

/// Tracks each member's last batch of proposals that this leader has written to the Raft log. Only
/// batches written in the current term are certain to be in the log.
#[derive(Debug, Default)]
pub(super) struct Sequencer {
    written: Mutex<Written>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Written {
    term: u64,
    /// Incarnation and number of each member's last written batch.
    last: HashMap<NodeId, (u64, u64)>,
}

impl Written {
    fn of(&mut self, term: u64) -> &mut HashMap<NodeId, (u64, u64)> {
        if self.term != term {
            *self = Self { term, last: HashMap::new() };
        }
        &mut self.last
    }

    /// Whether the proposal batch `of` may be written: the member's earlier batches are in the log,
    /// or it no longer waits for them. `applied` is the incarnation and number of the member's last
    /// batch in the replicated state.
    fn is_turn(&mut self, term: u64, of: &Numbered, applied: Option<(u64, u64)>) -> bool {
        let written = self.of(term).get(&of.node).copied();
        let last = written.max(applied).filter(|(incarnation, _)| *incarnation == of.incarnation);
        of.number <= of.awaited || last.is_some_and(|(_, last)| last + 1 >= of.number)
    }
}

impl Sequencer {
    /// Waits until batch `of` may be written. Returns false if its predecessors do not arrive in
    /// time.
    pub(super) async fn wait(
        &self,
        term: u64,
        of: &Numbered,
        applied: impl Fn() -> Option<(u64, u64)>,
    ) -> bool {
        let turn = async {
            loop {
                let changed = self.changed.notified();
                if self.written.lock().is_turn(term, of, applied()) {
                    return;
                }
                let _ = tokio::time::timeout(POLL_PERIOD, changed).await;
            }
        };
        tokio::time::timeout(WAIT_MAX, turn).await.is_ok()
    }

    /// Records that batch `of` was queued for the log or refused, which unblocks its successor.
    pub(super) fn mark_done(&self, term: u64, of: &Numbered) {
        let mut written = self.written.lock();
        let last = written.of(term).entry(of.node).or_default();
        *last = (*last).max((of.incarnation, of.number));
        drop(written);
        self.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(incarnation: u64, number: u64, awaited: u64) -> Numbered {
        Numbered { node: 7, incarnation, number, awaited }
    }

    #[test]
    fn batch_proceeds_once_its_predecessor_is_written_or_abandoned() {
        let sequencer = Sequencer::default();
        let is_turn = |of: &Numbered, applied| sequencer.written.lock().is_turn(3, of, applied);
        assert!(is_turn(&batch(1, 5, 5), None), "no earlier batch is in flight");
        assert!(!is_turn(&batch(1, 6, 5), None));
        sequencer.mark_done(3, &batch(1, 5, 5));
        assert!(is_turn(&batch(1, 6, 5), None));
        assert!(!is_turn(&batch(1, 7, 5), None));
        assert!(!is_turn(&batch(2, 6, 5), None), "another run of that member");
        assert!(is_turn(&batch(1, 7, 5), Some((1, 6))), "another leader has written it");
        assert!(is_turn(&batch(1, 5, 5), None), "a duplicate");
    }

    #[test]
    fn batch_still_waits_if_its_predecessor_was_written_in_an_earlier_term() {
        let sequencer = Sequencer::default();
        sequencer.mark_done(3, &batch(1, 5, 5));
        assert!(!sequencer.written.lock().is_turn(4, &batch(1, 6, 5), None));
    }

    #[tokio::test]
    async fn waiting_batch_is_woken_when_its_predecessor_is_written() {
        let sequencer = Sequencer::default();
        let next = batch(1, 6, 5);
        let (is_turn, ()) = tokio::join!(sequencer.wait(3, &next, || None), async {
            tokio::task::yield_now().await;
            sequencer.mark_done(3, &batch(1, 5, 5));
        });
        assert!(is_turn);
    }
}
