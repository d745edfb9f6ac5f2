//! The proposal pipeline: proposals are batched here, written by the leader, and resolved once this
//! node has applied them.
//!
//! Batches whose leader is lost are proposed again. The state deduplicates them by batch number, so
//! each is applied once. `order` keeps their order.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use spanmq_state::{Applied, Batch, Command, Reply, command::Numbered};
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::batcher::{Batcher, Rejection, Weight};
use crate::blocking::sleep_until;
use crate::codec;
use crate::core::Core;
use crate::leader::{self, LeaderAnswer, LeaderError, LeaderRequest};
use crate::order::{Mode, Order};
use crate::write_queue::Written;

/// Capacity of the channel that passes proposals to the batcher task.
pub(crate) const PROPOSAL_CHANNEL_SIZE: usize = 16_384;

/// Maximum number of batches in flight to a remote leader. With two, the second batch arrives while
/// the leader syncs the first, in time for the next sync.
const FORWARDED_MAX: usize = 2;

/// Why a proposal failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader with a quorum was reachable. The proposal was not applied.
    #[error("no leader with a quorum of voters could be reached; nothing was changed")]
    NoQuorum,
    /// The outcome is unknown: the proposal may or may not be applied.
    #[error("the leader was lost before it answered; the change may or may not have been made")]
    Unknown,
    #[error("the proposal has {bytes} bytes, more than the {limit} that one entry may have")]
    TooLarge { bytes: usize, limit: usize },
    /// The leader's disk is full. The proposal was not applied; reads still work.
    #[error("the leader's disk is full; nothing was changed")]
    DiskFull,
    #[error("too many proposals are waiting for the leader; try again later")]
    Busy,
    /// The change is committed, but this node or an awaited member did not apply it in time.
    #[error("the change was made, but is not yet visible on all required nodes")]
    NotVisible,
    #[error("this node is stopping")]
    Stopping,
    #[error("this node belongs to no cluster yet")]
    NotAMember,
    /// A command needs a higher feature level than the cluster has, as during a rolling upgrade.
    /// The proposal was not applied.
    #[error(
        "this needs feature level {needed}, and the cluster has {level}: upgrade the members that are older"
    )]
    TooNew { needed: u32, level: u32 },
}

impl From<LeaderError> for ProposeError {
    fn from(error: LeaderError) -> Self {
        match error {
            LeaderError::NoLeader | LeaderError::Refused(_) => Self::NoQuorum,
            LeaderError::Unknown => Self::Unknown,
            LeaderError::DiskFull => Self::DiskFull,
        }
    }
}

/// One caller's commands.
pub(crate) struct Proposal {
    pub(crate) commands: Vec<Command>,
    pub(crate) reply: oneshot::Sender<Result<Applied, ProposeError>>,
}

impl Proposal {
    pub(crate) fn weight(&self) -> Weight {
        Weight { ops: self.commands.len(), bytes: codec::encoded_bytes(&self.commands) }
    }
}

/// A submitted batch, with the reply channels of its proposals.
struct Sent {
    /// The batch number. `None` while some member does not support numbered batches; such a batch
    /// is never retried.
    number: Option<u64>,
    batch: Batch,
    shares: Vec<(usize, oneshot::Sender<Result<Applied, ProposeError>>)>,
    deadline: tokio::time::Instant,
    /// Whether an earlier attempt may already have written the batch to a log.
    maybe_written: bool,
}

/// Reports to the batcher task that a batch is no longer in flight.
struct Ended {
    number: Option<u64>,
    /// The batch to retry, if its leader was lost before it responded.
    lost: Option<Sent>,
}

/// Task that batches proposals and submits them, until all node handles are dropped.
pub(crate) async fn gather(core: Arc<Core>, proposals: Arc<Mutex<mpsc::Receiver<Proposal>>>) {
    // A panic of this task releases the lock for the restart. Callers whose proposals it held see
    // their reply channel close.
    let mut proposals = proposals.lock().await;
    let mut batcher = Batcher::new(core.options.batch.clone(), Instant::now());
    let (done, mut finished) = mpsc::unbounded_channel();
    let mut order = Order::new();
    loop {
        let mode = order.mode(core.takes_changes(), batcher.is_idle());
        if let Some(mode) = mode {
            let is_retrying = order.has_retries();
            batcher.set_in_flight_limit(match mode {
                Mode::Direct => core.options.batch.in_flight,
                Mode::Forwarded if core.numbers_batches() && !is_retrying => FORWARDED_MAX,
                Mode::Forwarded => 1,
            });
            if let Some(sent) = order.next_retry() {
                batcher.started();
                tokio::spawn(ask(core.clone(), sent, done.clone()));
            }
            while let Some(batch) = batcher.take(Instant::now()) {
                let sent = number(&core, batch, &mut order);
                send(&core, sent, mode, &done);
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
                if let Some(number) = number {
                    order.ended(number, lost);
                    core.awaited.store(order.awaited(), Ordering::Relaxed);
                }
            }
            () = sleep_until(due) => {}
        }
    }
}

fn take(batcher: &mut Batcher<Proposal>, proposal: Proposal) {
    let weight = proposal.weight();
    if let Err((proposal, why)) = batcher.push(proposal, weight) {
        let error = match why {
            Rejection::TooLarge { bytes, limit } => ProposeError::TooLarge { bytes, limit },
            Rejection::Full => ProposeError::Busy,
        };
        // The caller may have stopped waiting.
        let _ = proposal.reply.send(Err(error));
    }
}

/// Combines proposals into one batch, which is numbered if all members support that.
fn number(core: &Core, proposals: Vec<Proposal>, order: &mut Order<Sent>) -> Sent {
    // Allocate the exact capacity, because the log cache keeps this vector.
    let count = 1 + proposals.iter().map(|it| it.commands.len()).sum::<usize>();
    let (mut commands, mut shares) =
        (Vec::with_capacity(count), Vec::with_capacity(proposals.len()));
    let (node, incarnation) = (core.me, core.identity.lock().incarnation);
    let number = core.proposed.fetch_add(1, Ordering::Relaxed) + 1;
    let mut head = Numbered { node, incarnation, number, awaited: number };
    let number = core.numbers_batches().then_some(number);
    if let Some(number) = number {
        head.awaited = order.begin(number);
        commands.push(Command::Numbered(head));
    }
    for proposal in proposals {
        shares.push((proposal.commands.len(), proposal.reply));
        commands.extend(proposal.commands);
    }
    let deadline = tokio::time::Instant::now() + core.options.propose_timeout;
    Sent { number, batch: Batch::new(commands), shares, deadline, maybe_written: false }
}

fn send(core: &Arc<Core>, sent: Sent, mode: Mode, done: &mpsc::UnboundedSender<Ended>) {
    if mode == Mode::Direct {
        if core.log.disk_full() {
            let _ = done.send(Ended { number: sent.number, lost: None });
            return resolve(sent.shares, Err(ProposeError::DiskFull));
        }
        // Queue the batch before spawning the task, because queueing determines the log order.
        let written = core.write(sent.batch.clone());
        tokio::spawn(await_local(core.clone(), sent, written, done.clone()));
    } else {
        tokio::spawn(ask(core.clone(), sent, done.clone()));
    }
}

async fn await_local(
    core: Arc<Core>,
    mut sent: Sent,
    written: Written,
    done: mpsc::UnboundedSender<Ended>,
) {
    let result = match tokio::time::timeout_at(sent.deadline, written).await {
        Ok(Ok(Ok(applied))) => Ok(applied),
        // Leadership was lost, but another leader may still commit the entry. A numbered batch is
        // safe to retry.
        Ok(Ok(Err(_))) if sent.number.is_some() => {
            sent.maybe_written = true;
            let _ = done.send(Ended { number: sent.number, lost: Some(sent) });
            return;
        }
        Ok(Ok(Err(_))) | Err(_) => Err(ProposeError::Unknown),
        Ok(Err(_)) => Err(ProposeError::Stopping),
    };
    end(&core, sent, result, &done).await;
}

async fn ask(core: Arc<Core>, sent: Sent, done: mpsc::UnboundedSender<Ended>) {
    let limit = sent.deadline.saturating_duration_since(tokio::time::Instant::now());
    let request = LeaderRequest::Propose(sent.batch.clone());
    let result = match leader::ask(&core, request, limit).await {
        Ok(LeaderAnswer::Applied(applied)) => Ok(applied),
        Ok(LeaderAnswer::Index(_) | LeaderAnswer::Done) => Err(ProposeError::Unknown),
        Err(_) if sent.maybe_written => Err(ProposeError::Unknown),
        Err(error) => Err(error.into()),
    };
    end(&core, sent, result, &done).await;
}

/// Reports the result of a batch to the batcher task and to the callers of its proposals.
async fn end(
    core: &Core,
    sent: Sent,
    result: Result<Applied, ProposeError>,
    done: &mpsc::UnboundedSender<Ended>,
) {
    // Let the next batch be sent before this one is applied locally.
    let _ = done.send(Ended { number: sent.number, lost: None });
    let result = match result.and_then(|applied| answered(sent.number, applied)) {
        Ok(applied) => applied_here(core, applied).await,
        Err(error) => Err(error),
    };
    resolve(sent.shares, result);
}

/// Strips the reply to the batch number from `applied`, and sets the index to the one at which the
/// batch was first applied.
fn answered(number: Option<u64>, mut applied: Applied) -> Result<Applied, ProposeError> {
    if number.is_none() {
        return Ok(applied);
    }
    let Some(Reply::Numbered { index: index @ 1.. }) = applied.replies.first() else {
        return Err(ProposeError::Unknown);
    };
    applied.index = *index;
    applied.replies.remove(0);
    Ok(applied)
}

/// Waits until this node has applied a batch that the leader has applied. Times out if replication
/// does not reach this node.
async fn applied_here(core: &Core, applied: Applied) -> Result<Applied, ProposeError> {
    match tokio::time::timeout(core.options.propose_timeout, core.applied(applied.index)).await {
        Ok(true) => Ok(applied),
        Ok(false) => Err(ProposeError::Stopping),
        Err(_) => Err(ProposeError::NotVisible),
    }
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
        // The caller may have stopped waiting.
        let _ = reply.send(mine);
    }
}
