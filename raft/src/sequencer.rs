//! A member has several batches on their way to the leader at once. They come into its log in the
//! order of their numbers: the state takes a lower one that comes behind a higher one for a repeat.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use spanmq_state::command::Numbered;
use tokio::sync::Notify;

use crate::types::NodeId;

/// How long a batch waits for the one before it; then its member asks again.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// What another leader has written is seen in the state only, which does not tell.
const POLL_PERIOD: Duration = Duration::from_millis(10);

/// What has gone into our log, by member. Only what went there in this term is certain to be in it.
#[derive(Debug, Default)]
pub(crate) struct Sequencer {
    written: Mutex<Written>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Written {
    term: u64,
    /// The last batch, with the incarnation of its member.
    last: HashMap<NodeId, (u64, u64)>,
}

impl Written {
    fn of(&mut self, term: u64) -> &mut HashMap<NodeId, (u64, u64)> {
        if self.term != term {
            *self = Self { term, last: HashMap::new() };
        }
        &mut self.last
    }

    /// Whether all batches before this one are in the log, or nobody waits for them any more.
    /// `applied`: the last one that the state knows.
    fn is_turn(&mut self, term: u64, of: &Numbered, applied: Option<(u64, u64)>) -> bool {
        let written = self.of(term).get(&of.node).copied();
        let last = written.max(applied).filter(|(incarnation, _)| *incarnation == of.incarnation);
        of.number <= of.awaited || last.is_some_and(|(_, last)| last + 1 >= of.number)
    }
}

impl Sequencer {
    /// Waits until it is the batch's turn. False: those before it do not come.
    pub(crate) async fn wait(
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

    /// The batch has its place in our log, or is not to get one.
    pub(crate) fn over(&self, term: u64, of: &Numbered) {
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
    fn a_batch_goes_when_the_one_before_it_is_written_or_awaited_by_nobody() {
        let sequencer = Sequencer::default();
        let is_turn = |of: &Numbered, applied| sequencer.written.lock().is_turn(3, of, applied);
        assert!(is_turn(&batch(1, 5, 5), None), "nothing before it is under way");
        assert!(!is_turn(&batch(1, 6, 5), None));
        sequencer.over(3, &batch(1, 5, 5));
        assert!(is_turn(&batch(1, 6, 5), None));
        assert!(!is_turn(&batch(1, 7, 5), None));
        assert!(!is_turn(&batch(2, 6, 5), None), "another run of that member");
        assert!(is_turn(&batch(1, 7, 5), Some((1, 6))), "another leader has written it");
        assert!(is_turn(&batch(1, 5, 5), None), "a repeat");
    }

    #[test]
    fn what_was_written_in_an_earlier_term_may_be_lost() {
        let sequencer = Sequencer::default();
        sequencer.over(3, &batch(1, 5, 5));
        assert!(!sequencer.written.lock().is_turn(4, &batch(1, 6, 5), None));
    }

    #[tokio::test]
    async fn whoever_waits_is_told() {
        let sequencer = Sequencer::default();
        let next = batch(1, 6, 5);
        let (is_turn, ()) = tokio::join!(sequencer.wait(3, &next, || None), async {
            tokio::task::yield_now().await;
            sequencer.over(3, &batch(1, 5, 5));
        });
        assert!(is_turn);
    }
}
