//! Tells the workers what came of their route changes, in order.
//!
//! A change is first applied on this node, then visible on the others. The second question is asked
//! for all that are applied meanwhile at once: in a storm of subscribers each would else have one.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use parking_lot::Mutex;
use spanmq_state::Reply;
use spanmq_state::command::RouteReply;
use tokio::sync::{mpsc, oneshot};

use crate::config::Visibility;
use crate::mailbox::Recipient;
use crate::ports::{BoxFuture, Propose, ProposeError};

/// Questions under way. With a second one, a change need not wait for the answer to one that was
/// asked a moment before it was applied.
const QUESTIONS_MAX: usize = 2;

pub(crate) type Replies = BoxFuture<Result<Vec<Reply>, ProposeError>>;

/// Travels with a proposal, and is dropped when its subscribers have their answer.
pub(crate) type Turn = oneshot::Sender<()>;

/// A batch of a worker, by its number there.
type Batch = (u16, u64);

/// Who is to be told, in order, when a proposal has ended.
pub(crate) struct InFlight {
    /// None where the cluster knows the routes already.
    pub(crate) replies: Option<Replies>,
    pub(crate) waiting: Vec<Batch>,
    /// How many announcements of the full set had succeeded before it.
    pub(crate) announced: u64,
    pub(crate) turn: Option<Turn>,
}

/// A proposal that has ended.
struct Ended {
    outcome: RouteOutcome,
    /// Whether the others have to apply something.
    changes: bool,
    waiting: Vec<Batch>,
    announced: u64,
    turn: Option<Turn>,
}

/// Only the first subscriber of a filter causes a change, and later ones count on it. So when a proposal
/// fails, all behind it fail too, until the full set has been announced again.
#[derive(Default)]
struct Failure {
    /// [`InFlight::announced`] of the proposal that failed last.
    announced: Option<u64>,
}

impl Failure {
    /// Takes the proposals in their order.
    fn judge(&mut self, ended: &mut Ended) {
        if ended.outcome == RouteOutcome::Failed || self.announced == Some(ended.announced) {
            (self.announced, ended.outcome) = (Some(ended.announced), RouteOutcome::Failed);
        } else if self.announced.take().is_some() {
            // The others have to apply the announcement.
            ended.changes = true;
        }
    }
}

/// Which batches have been applied on this node, whoever else knows them.
#[derive(Default)]
pub(crate) struct Proposed(Mutex<Marks>);

#[derive(Default)]
struct Marks {
    /// By worker: up to this batch.
    applied: Vec<u64>,
    waiting: Vec<(Batch, oneshot::Sender<()>)>,
}

impl Marks {
    fn is_applied(&self, (worker, batch): Batch) -> bool {
        self.applied.get(usize::from(worker)).is_some_and(|applied| *applied >= batch)
    }
}

impl Proposed {
    /// Told when the cluster has applied a batch; dropped when it has not.
    pub(crate) fn applied(&self, worker: u16, batch: u64) -> oneshot::Receiver<()> {
        let (tell, told) = oneshot::channel();
        let mut marks = self.0.lock();
        if marks.is_applied((worker, batch)) {
            let _ = tell.send(());
        } else {
            marks.waiting.push(((worker, batch), tell));
        }
        told
    }

    fn ended(&self, Ended { outcome, waiting, .. }: &Ended) {
        let mut marks = self.0.lock();
        for (worker, batch) in waiting {
            let worker = usize::from(*worker);
            if marks.applied.len() <= worker {
                marks.applied.resize(worker + 1, 0);
            }
            marks.applied[worker] = marks.applied[worker].max(*batch);
        }
        let mut all = std::mem::take(&mut marks.waiting);
        for (_, tell) in all.extract_if(.., |(batch, _)| marks.is_applied(*batch)) {
            if *outcome == RouteOutcome::Visible {
                let _ = tell.send(());
            }
        }
        marks.waiting = all;
    }
}

pub(crate) struct Answering {
    pub(crate) proposed: Arc<Proposed>,
    pub(crate) propose: Arc<dyn Propose>,
    pub(crate) visibility: Visibility,
    pub(crate) workers: Vec<Recipient<(u64, RouteOutcome)>>,
    /// The full set is to be announced again.
    pub(crate) failed: mpsc::Sender<()>,
    /// The same, and the sender is told when the cluster has it; dropped when that has failed.
    pub(crate) forgotten: mpsc::UnboundedSender<oneshot::Sender<()>>,
}

impl Answering {
    /// Each proposal is made when it comes, also if the one before it has no answer yet.
    pub(crate) async fn run(self, mut proposals: mpsc::UnboundedReceiver<InFlight>) {
        let (mut under_way, mut questions) = (FuturesOrdered::new(), FuturesOrdered::new());
        let mut applied = Vec::new();
        let (mut not_applied, mut not_visible) = (Failure::default(), Failure::default());
        loop {
            if questions.len() < QUESTIONS_MAX && !applied.is_empty() {
                questions.push_back(self.ask(std::mem::take(&mut applied)));
            }
            tokio::select! {
                // First, as it is the first poll that makes a proposal, and all are made in order.
                biased;
                Some(proposal) = proposals.recv() => {
                    under_way.push_back(ended(proposal, self.forgotten.clone()));
                }
                Some(mut ended) = under_way.next() => {
                    not_applied.judge(&mut ended);
                    self.proposed.ended(&ended);
                    applied.push(ended);
                }
                Some(mut answered) = questions.next() => {
                    answered.iter_mut().for_each(|ended| not_visible.judge(ended));
                    self.answer(answered);
                }
                else => return,
            }
        }
    }

    /// Waits until the others have applied what this node has.
    fn ask(&self, mut all: Vec<Ended>) -> impl Future<Output = Vec<Ended>> + use<> {
        let changes = all.iter().any(|ended| ended.changes);
        let visible = (changes && self.visibility == Visibility::Cluster)
            .then(|| self.propose.routes_visible());
        async move {
            if let Some(visible) = visible
                && visible.await.is_err()
            {
                let changed = all.iter_mut().filter(|ended| ended.changes);
                changed.for_each(|ended| ended.outcome = RouteOutcome::Failed);
            }
            all
        }
    }

    fn answer(&self, all: Vec<Ended>) {
        for Ended { outcome, waiting, turn, .. } in all {
            if outcome == RouteOutcome::Failed {
                // Full means that an announcement is due already.
                let _ = self.failed.try_send(());
            }
            for (worker, batch) in waiting {
                if let Some(worker) = self.workers.get(usize::from(worker)) {
                    worker((batch, outcome));
                }
            }
            drop(turn);
        }
    }
}

async fn ended(
    InFlight { replies, waiting, announced, turn }: InFlight,
    forgotten: mpsc::UnboundedSender<oneshot::Sender<()>>,
) -> Ended {
    let Some(replies) = replies else {
        return Ended { outcome: RouteOutcome::Visible, changes: false, waiting, announced, turn };
    };
    let is_applied = match replies.await {
        Ok(replies) if replies.iter().all(is_done) => true,
        // The node was taken for dead. These changes are in the node's view, so the announcement
        // that follows has them.
        Ok(replies) if replies.contains(&Reply::Route(RouteReply::NeedReplace)) => {
            let (tell, told) = oneshot::channel();
            forgotten.send(tell).is_ok() && told.await.is_ok()
        }
        Ok(_) | Err(_) => false,
    };
    let outcome = if is_applied { RouteOutcome::Visible } else { RouteOutcome::Failed };
    Ended { outcome, changes: is_applied, waiting, announced, turn }
}

/// What became of a batch of route changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteOutcome {
    Visible,
    /// No quorum: subscriptions made with it are refused (SUBACK 0x80).
    Failed,
}

pub(crate) fn is_done(reply: &Reply) -> bool {
    matches!(reply, Reply::Route(RouteReply::Done { .. }))
}

#[cfg(test)]
mod tests {
    use super::RouteOutcome::{Failed, Visible};
    use super::*;

    #[test]
    fn a_failure_lasts_until_the_next_announcement_which_the_others_must_see() {
        let mut failure = Failure::default();
        let mut judge = |outcome, announced| {
            let mut ended =
                Ended { outcome, changes: false, waiting: Vec::new(), announced, turn: None };
            failure.judge(&mut ended);
            (ended.outcome, ended.changes)
        };
        assert_eq!(judge(Visible, 1), (Visible, false));
        assert_eq!(judge(Failed, 1), (Failed, false));
        assert_eq!([judge(Visible, 1), judge(Visible, 1)], [(Failed, false); 2]);
        assert_eq!(judge(Visible, 2), (Visible, true));
        assert_eq!(judge(Visible, 2), (Visible, false));
    }
}
