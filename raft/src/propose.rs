//! Proposals on their way into the log: gathered here, written by the leader, resolved when this
//! node has applied them.
//!
//! Batches whose leader is lost are proposed again; the state knows them by their numbers, so each
//! counts once. Their order is kept by `order`.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use spanmq_state::{Applied, Batch, Command, Reply, command::Numbered};
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::batcher::{Batcher, NotTaken, Weight};
use crate::blocking::sleep_until;
use crate::codec;
use crate::core::Core;
use crate::leader::{self, LeaderAnswer, LeaderError, LeaderRequest};
use crate::order::{Mode, Order};
use crate::write_queue::Written;

/// Proposals that were handed over but not yet weighed into the batcher.
pub(crate) const HANDED_OVER_MAX: usize = 16_384;

/// Batches on their way to another leader: while one is synced there, the next one gathers, and a
/// second one is there in time for the next sync.
const ASKED_MAX: usize = 2;

/// Why a proposal has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was changed.
    #[error("no leader with a quorum of voters could be reached; nothing was changed")]
    NoQuorum,
    /// The change may come about, or not.
    #[error("the leader was lost before it answered; whether the change was made is open")]
    Unknown,
    #[error("the proposal has {bytes} bytes, more than the {limit} that one entry may have")]
    TooLarge { bytes: usize, limit: usize },
    /// Nothing was changed; reads go on.
    #[error("the leader's disk is full; nothing was changed")]
    DiskFull,
    #[error("too many proposals wait for the leader; try again later")]
    Busy,
    /// Made, but not seen in time: by this node, or by another that was waited for.
    #[error("the change was made, but is not yet seen everywhere it should be")]
    NotVisible,
    #[error("this node is stopping")]
    Stopping,
    #[error("this node belongs to no cluster yet")]
    NotAMember,
    /// Nothing was changed. Happens while two releases run together.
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

/// A batch, and who waits for what it leads to.
struct Sent {
    /// None while a member does not know numbers: such a batch is never proposed twice.
    number: Option<u64>,
    batch: Batch,
    shares: Vec<(usize, oneshot::Sender<Result<Applied, ProposeError>>)>,
    deadline: tokio::time::Instant,
    /// It may be in a log already.
    open: bool,
}

/// A batch is no longer under way.
struct Ended {
    number: Option<u64>,
    /// Its leader was lost before it answered.
    lost: Option<Sent>,
}

/// Gathers proposals and sends them on, until the handles are gone.
pub(crate) async fn gather(core: Arc<Core>, proposals: Arc<Mutex<mpsc::Receiver<Proposal>>>) {
    // Free again when an earlier run has panicked; who waited for what that one held is told.
    let mut proposals = proposals.lock().await;
    let mut batcher = Batcher::new(core.options.batch.clone(), Instant::now());
    let (done, mut finished) = mpsc::unbounded_channel();
    let mut order = Order::new();
    loop {
        let mode = order.mode(core.takes_changes(), batcher.is_idle());
        if let Some(mode) = mode {
            let again = order.is_repeating();
            batcher.set_in_flight_limit(match mode {
                Mode::Direct => core.options.batch.in_flight,
                Mode::Asked if core.numbers_batches() && !again => ASKED_MAX,
                Mode::Asked => 1,
            });
            if let Some(sent) = order.again() {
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
            NotTaken::TooLarge { bytes, limit } => ProposeError::TooLarge { bytes, limit },
            NotTaken::Full => ProposeError::Busy,
        };
        // The caller may have gone.
        let _ = proposal.reply.send(Err(error));
    }
}

/// Makes one entry of proposals, with a number once all members know such.
fn number(core: &Core, proposals: Vec<Proposal>, order: &mut Order<Sent>) -> Sent {
    // Exactly, as the log keeps it.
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
    Sent { number, batch: Batch::new(commands), shares, deadline, open: false }
}

fn send(core: &Arc<Core>, sent: Sent, mode: Mode, done: &mpsc::UnboundedSender<Ended>) {
    if mode == Mode::Direct {
        if core.log.disk_full() {
            let _ = done.send(Ended { number: sent.number, lost: None });
            return resolve(sent.shares, Err(ProposeError::DiskFull));
        }
        // Handing over is what fixes the order, so it happens before the task begins.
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
        // We led when we asked: the entry may be in our log and yet be committed by another.
        Ok(Ok(Err(_))) if sent.number.is_some() => {
            sent.open = true;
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
        Err(_) if sent.open => Err(ProposeError::Unknown),
        Err(error) => Err(error.into()),
    };
    end(&core, sent, result, &done).await;
}

/// Tells everybody what came of a batch.
async fn end(
    core: &Core,
    sent: Sent,
    result: Result<Applied, ProposeError>,
    done: &mpsc::UnboundedSender<Ended>,
) {
    // The next batch may go before this one is applied here.
    let _ = done.send(Ended { number: sent.number, lost: None });
    let result = match result.and_then(|applied| answered(sent.number, applied)) {
        Ok(applied) => applied_here(core, applied).await,
        Err(error) => Err(error),
    };
    resolve(sent.shares, result);
}

/// The replies to the proposals, with the index at which they first came about.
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

/// The leader has applied it; we follow, unless nobody reaches us.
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
        // The caller may have gone.
        let _ = reply.send(mine);
    }
}
