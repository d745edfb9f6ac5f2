//! Reports a worker's queues beyond their base size to the node's ledger, and carries out its verdicts
//! (decision 94).

use spanmq_queue::room::{Backlog, Owner, PerTier, Report, Verdict, Yields};
use spanmq_session::Session;

use super::Partitions;
use crate::worker::context::{SlotCx, WorkerCx};
use crate::worker::handlers::surplus;
use crate::worker::mail::SlotKey;

/// The most messages that a worker evicts in one tick, so that its clients do not wait for a large cut.
const SHED_PER_TICK: u64 = 16_384;

/// What is left to do after [`Partitions::settle_surplus`].
#[derive(Default)]
pub(crate) struct Settled {
    /// The clean sessions that must be disconnected.
    pub(crate) ended: Vec<SlotKey>,
    /// Whether this worker's queues have grown past the end of the room, so that the others must look.
    pub(crate) concerns_others: bool,
}

impl Partitions {
    /// Finds the sessions that have brought a surplus from a journal or another worker, and the clean ones
    /// that are far behind. Call it once a second.
    pub(crate) fn find_surplus(&mut self, worker: &mut WorkerCx) {
        for key in self.keys(|it| !it.memory.has_surplus && is_reported(&it.session)) {
            self.handle(worker, key, surplus::list);
        }
        worker.surplus.note_memory(worker.shared.config.store.space.outlook().memory);
    }

    /// Reports the listed sessions, and holds back or cuts those that the ledger names.
    pub(crate) fn settle_surplus(&mut self, worker: &mut WorkerCx) -> Settled {
        let listed = std::mem::take(&mut worker.surplus.listed).into_iter();
        let listed = listed.filter_map(|key| Some((key, self.handle(worker, key, backlog_of)??)));
        let (keys, (backlogs, homes)): (Vec<_>, (Vec<_>, Vec<_>)) = listed.unzip();
        let state = &mut worker.surplus;
        state.leaving.retain(|(home, batch, _)| {
            self.get(*home).is_some_and(|it| !it.cx.store.has_answered(*batch))
        });
        let report = Report {
            backlogs: backlogs.clone(),
            file_bytes: 0,
            leaving_bytes: state.leaving.iter().map(|(.., bytes)| bytes).sum(),
            homes,
        };
        (state.is_due, state.is_reported) = (false, report != Report::default());
        state.listed.clone_from(&keys);
        let space = &worker.shared.config.store.space;
        let (verdicts, outlook) = space.settle(Owner::Worker(worker.id), report);
        state.note_memory(outlook.memory);
        let has_grown = state.renew_credit(outlook, worker.shared.workers.len());
        let is_over = [outlook.disk, outlook.memory].iter().any(|it| it.used > it.room);
        let mut settled = Settled { concerns_others: has_grown && is_over, ended: Vec::new() };
        let mut budget = SHED_PER_TICK;
        for ((key, backlog), verdict) in keys.into_iter().zip(backlogs).zip(verdicts) {
            if self.handle(worker, key, |cx| follow(cx, &backlog, verdict, &mut budget))
                == Some(true)
            {
                settled.ended.push(key);
            }
        }
        // Other workers must not cut their queues for what has left these.
        if budget < SHED_PER_TICK || !settled.ended.is_empty() {
            worker.surplus.is_due = true;
            worker.flusher.arm();
        }
        settled
    }
}

fn is_reported(session: &Session) -> bool {
    session.has_surplus() || session.is_far_behind()
}

/// The session's backlog and home, or `None` if it needs no further verdicts.
fn backlog_of(cx: &mut SlotCx<'_>) -> Option<(Backlog, u64)> {
    let (copies, session) = (surplus::copies(cx), &mut cx.slot.session);
    let stays = is_reported(session) || session.is_held_back() && !session.is_half_empty();
    if !stays || !cx.home.is_running {
        session.hold_back(false);
        (cx.slot.memory.has_surplus, cx.slot.memory.counted_bytes) = (false, 0);
        return None;
    }
    let mut backlog = session.backlog(copies);
    if let Some(conn) = cx.slot.conn.as_ref().filter(|_| backlog.yields == Yields::Whole) {
        backlog.taken.memory.bytes += conn.socket.unsent_bytes();
        cx.slot.memory.counted_bytes = session.held_bytes();
    }
    Some((backlog, cx.home.shared.ports.id))
}

/// Carries out a verdict within a `budget` of messages. Returns whether the session must end instead.
fn follow(cx: &mut SlotCx<'_>, backlog: &Backlog, verdict: Verdict, budget: &mut u64) -> bool {
    cx.slot.session.hold_back(verdict.is_held);
    if verdict.cut == PerTier::default() {
        return false;
    }
    if backlog.yields == Yields::Whole && cx.slot.conn.is_some() {
        return true;
    }
    let part = cx.slot.session.part_to_shed(backlog, verdict);
    *budget -= surplus::shed(cx, part, *budget);
    false
}
