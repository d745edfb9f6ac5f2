//! The task that batches proposals, and the life of each batch until its callers have their
//! replies.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use spanmq_state::{Applied, Batch, Command, Reply, command::Numbered};
use tokio::sync::{Mutex, mpsc, oneshot};

use super::batcher::{Batcher, Rejection};
use super::gather::{ReplyPositions, keep_newest};
use super::order::{Mode, Order};
use super::{Proposal, ProposeError, Proposer};
use crate::blocking::sleep_until;
use crate::consensus::Consensus;
use crate::identity::Identity;
use crate::leader::{Leadership, Written};
use crate::options::RaftOptions;
use crate::requests::{LeaderAnswer, LeaderClient, LeaderRequest};

/// Capacity of the channel that passes proposals to the batcher task.
const PROPOSAL_CHANNEL_SIZE: usize = 16_384;
/// Maximum number of batches in flight to the leader, if that is another node. With two, the second
/// arrives while the leader syncs the first to disk, in time for the next sync.
const FORWARDED_MAX: usize = 2;

/// A submitted batch, with the reply channels of its proposals.
struct Sent {
    /// The number by which a retry of this batch is recognised as a duplicate.
    number: u64,
    batch: Batch,
    shares: Vec<(usize, oneshot::Sender<Result<Applied, ProposeError>>)>,
    /// Set if the batch lacks gathered writes that later ones have replaced.
    positions: Option<ReplyPositions>,
    /// Set if the batch has deferred proposals, so that a flush waits for it.
    deferred: Option<Arc<()>>,
    deadline: tokio::time::Instant,
    /// Whether an earlier attempt may already have written the batch to a leader's Raft log.
    maybe_written: bool,
    _timing: spanmq_clock::Timing,
}

/// Reports to the batcher task that a batch is no longer in flight.
struct Ended {
    number: u64,
    /// The batch to retry, if its leader was lost before it responded.
    lost: Option<Sent>,
}

/// Batches and submits this node's proposals.
///
/// Only tasks on the Raft runtime may hold it: callers learn that the node has stopped when the
/// receiver is dropped.
pub(crate) struct Pipeline {
    options: Arc<RaftOptions>,
    identity: Arc<Identity>,
    consensus: Arc<Consensus>,
    leadership: Arc<Leadership>,
    client: Arc<LeaderClient>,
    proposals: Mutex<mpsc::Receiver<Proposal>>,
    /// Number of batches that this process has proposed.
    proposed: AtomicU64,
    /// The lowest number among this node's batches that still await a result, or 0.
    awaited: AtomicU64,
}

impl Pipeline {
    /// Creates a pipeline and the handle that feeds it.
    pub(crate) fn new(
        options: &Arc<RaftOptions>,
        identity: &Arc<Identity>,
        consensus: &Arc<Consensus>,
        leadership: &Arc<Leadership>,
        client: &Arc<LeaderClient>,
    ) -> (Self, Proposer) {
        let (sender, receiver) = mpsc::channel(PROPOSAL_CHANNEL_SIZE);
        let proposer = Proposer {
            options: options.clone(),
            identity: identity.clone(),
            consensus: consensus.clone(),
            proposals: sender,
            deferred: Arc::default(),
        };
        let pipeline = Self {
            options: options.clone(),
            identity: identity.clone(),
            consensus: consensus.clone(),
            leadership: leadership.clone(),
            client: client.clone(),
            proposals: Mutex::new(receiver),
            proposed: AtomicU64::new(0),
            awaited: AtomicU64::new(0),
        };
        (pipeline, proposer)
    }

    /// Task that batches proposals and submits them, until all node handles are dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        // If this task panics, the lock is released and the restarted task takes over the receiver.
        // Callers whose proposals were already dequeued see their reply channel close.
        let mut proposals = self.proposals.lock().await;
        let mut batcher = Batcher::new(self.options.batch.clone(), Instant::now());
        let (done, mut finished) = mpsc::unbounded_channel();
        let (mut order, mut topology) = (Order::new(), self.consensus.watch_topology());
        loop {
            let mode = order.mode(self.leadership.takes_changes(), batcher.is_idle());
            if let Some(mode) = mode {
                let is_retrying = order.has_retries();
                batcher.set_in_flight_limit(match mode {
                    Mode::Direct => self.options.batch.in_flight,
                    Mode::Forwarded if !is_retrying => FORWARDED_MAX,
                    Mode::Forwarded => 1,
                });
                if let Some(sent) = order.next_retry() {
                    batcher.started();
                    tokio::spawn(self.clone().forward(sent, done.clone()));
                }
                while let Some(batch) = batcher.take(Instant::now()) {
                    let sent = self.number(batch, &mut order);
                    self.send(sent, mode, &done);
                }
            }
            let due = batcher.due_at().filter(|_| mode.is_some());
            tokio::select! {
                proposal = proposals.recv() => match proposal {
                    Some(proposal) => {
                        #[cfg(feature = "testing")]
                        fail::fail_point!("raft::propose");
                        take(&mut batcher, proposal);
                    }
                    None => return,
                },
                Some(Ended { number, lost }) = finished.recv() => {
                    batcher.finished();
                    order.ended(number, lost);
                    self.awaited.store(order.awaited(), Ordering::Relaxed);
                }
                Ok(()) = topology.changed(), if batcher.is_deferring() => batcher.hurry(),
                () = sleep_until(due) => {}
            }
        }
    }

    /// Combines proposals into one batch with a sequence number, so that a retry is not applied twice.
    fn number(&self, proposals: Vec<Proposal>, order: &mut Order<Sent>) -> Sent {
        // Allocate the exact capacity, because the log cache keeps this vector.
        let count = 1 + proposals.iter().map(|it| it.commands.len()).sum::<usize>();
        let (mut commands, mut shares) =
            (Vec::with_capacity(count), Vec::with_capacity(proposals.len()));
        let (node, incarnation) = (self.consensus.me(), self.identity.incarnation());
        let number = self.proposed.fetch_add(1, Ordering::Relaxed) + 1;
        let awaited = order.begin(number);
        commands.push(Command::Numbered(Numbered { node, incarnation, number, awaited }));
        let deferred = proposals.iter().find_map(|it| Some(it.deferred.as_ref()?.1.clone()));
        for proposal in proposals {
            shares.push((proposal.commands.len(), proposal.reply));
            commands.extend(proposal.commands);
        }
        let positions = deferred.as_ref().and_then(|_| keep_newest(&mut commands));
        let deadline = tokio::time::Instant::now() + self.options.propose_timeout;
        let (batch, _timing) = (Batch::new(commands), self.consensus.proposals().start());
        Sent { number, batch, shares, positions, deferred, deadline, maybe_written: false, _timing }
    }

    fn send(self: &Arc<Self>, sent: Sent, mode: Mode, done: &mpsc::UnboundedSender<Ended>) {
        if mode == Mode::Direct {
            if self.consensus.log().disk_full() {
                let _ = done.send(Ended { number: sent.number, lost: None });
                return resolve(sent.shares, Err(ProposeError::DiskFull));
            }
            // Queue the batch before spawning the task, because queueing determines the log order.
            let written = self.leadership.enqueue(sent.batch.clone());
            tokio::spawn(self.clone().await_local(sent, written, done.clone()));
        } else {
            tokio::spawn(self.clone().forward(sent, done.clone()));
        }
    }

    async fn await_local(
        self: Arc<Self>,
        mut sent: Sent,
        written: Written,
        done: mpsc::UnboundedSender<Ended>,
    ) {
        let result = match tokio::time::timeout_at(sent.deadline, written).await {
            Ok(Ok(Ok(applied))) => Ok(applied),
            // Leadership was lost, but another leader may still commit the entry. Retry the batch,
            // because its sequence number prevents it from being applied twice.
            Ok(Ok(Err(_))) => {
                sent.maybe_written = true;
                let _ = done.send(Ended { number: sent.number, lost: Some(sent) });
                return;
            }
            Err(_) => Err(ProposeError::Unknown),
            Ok(Err(_)) => Err(ProposeError::Stopping),
        };
        self.end(sent, result, &done).await;
    }

    async fn forward(self: Arc<Self>, sent: Sent, done: mpsc::UnboundedSender<Ended>) {
        let limit = sent.deadline.saturating_duration_since(tokio::time::Instant::now());
        let request = LeaderRequest::Propose(sent.batch.clone());
        let refresh = |request: &mut LeaderRequest| self.refresh_awaited(request);
        let result = match self.client.ask_refreshing(request, limit, refresh).await {
            Ok(LeaderAnswer::Applied(applied)) => Ok(applied),
            Ok(LeaderAnswer::Index(_) | LeaderAnswer::Done) => Err(ProposeError::Unknown),
            Err(_) if sent.maybe_written => Err(ProposeError::Unknown),
            Err(error) => Err(error.into()),
        };
        self.end(sent, result, &done).await;
    }

    /// Before a retry, updates the field in the batch's header that names the oldest batch whose
    /// result this node still awaits. An earlier batch may have been abandoned since the last
    /// attempt.
    fn refresh_awaited(&self, request: &mut LeaderRequest) {
        let awaited = self.awaited.load(Ordering::Relaxed);
        if let LeaderRequest::Propose(batch) = request
            && matches!(batch.commands.first(), Some(Command::Numbered(of)) if of.awaited < awaited)
            && let Some(Command::Numbered(of)) = Arc::make_mut(&mut batch.commands).first_mut()
        {
            of.awaited = awaited;
        }
    }

    /// Reports the result of a batch to the batcher task and to the callers of its proposals.
    async fn end(
        &self,
        sent: Sent,
        mut result: Result<Applied, ProposeError>,
        done: &mpsc::UnboundedSender<Ended>,
    ) {
        // Report the batch as done now, so that the next need not wait until it is applied here.
        let _ = done.send(Ended { number: sent.number, lost: None });
        if let (Ok(applied), Some(positions)) = (&mut result, &sent.positions) {
            applied.replies = positions.expand(&applied.replies);
        }
        let result = match result.and_then(answered) {
            Ok(applied) => self.applied_here(applied).await,
            Err(error) => Err(error),
        };
        drop(sent.deferred);
        resolve(sent.shares, result);
    }

    /// Waits until this node has applied a batch that the leader has applied. Times out if
    /// replication does not reach this node.
    async fn applied_here(&self, applied: Applied) -> Result<Applied, ProposeError> {
        let limit = self.options.propose_timeout;
        match tokio::time::timeout(limit, self.consensus.applied(applied.index)).await {
            Ok(true) => Ok(applied),
            Ok(false) => Err(ProposeError::Stopping),
            Err(_) => Err(ProposeError::NotVisible),
        }
    }
}

fn take(batcher: &mut Batcher<Proposal>, proposal: Proposal) {
    let weight = proposal.weight();
    let queued = match proposal.deferred {
        Some((deferral, _)) => batcher.defer(proposal, weight, Instant::now() + deferral),
        None => batcher.push(proposal, weight),
    };
    if let Err((proposal, why)) = queued {
        let error = match why {
            Rejection::TooLarge { bytes, limit } => ProposeError::TooLarge { bytes, limit },
            Rejection::Full => ProposeError::Busy,
        };
        // Ignore a send error: the proposer may have stopped waiting for the reply.
        let _ = proposal.reply.send(Err(error));
    }
}

/// Removes the first reply, which answers the header and not a caller's command. Also sets the log
/// index to the one at which the batch was first applied, because this attempt may be a retry.
fn answered(mut applied: Applied) -> Result<Applied, ProposeError> {
    let Some(Reply::Numbered { index: index @ 1.. }) = applied.replies.first() else {
        return Err(ProposeError::Unknown);
    };
    applied.index = *index;
    applied.replies.remove(0);
    Ok(applied)
}

fn resolve(
    shares: Vec<(usize, oneshot::Sender<Result<Applied, ProposeError>>)>,
    result: Result<Applied, ProposeError>,
) {
    let mut result = result.map(|applied| (applied.index, applied.replies.into_iter()));
    for (count, reply) in shares {
        let mine = match &mut result {
            Ok((index, replies)) => {
                Ok(Applied { index: *index, replies: replies.take(count).collect() })
            }
            Err(error) => Err(error.clone()),
        };
        // Ignore a send error: the proposer may have stopped waiting for the reply.
        let _ = reply.send(mine);
    }
}
