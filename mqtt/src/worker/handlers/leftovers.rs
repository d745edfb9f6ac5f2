//! Collects the undelivered shared-group messages of an ended session, so that other members get them.
//!
//! *Invariant*: a message that the journal had for the session stays there until another member holds it,
//! or its loss is reported (decision 100).

use std::sync::Arc;

use spanmq_hash::HashMap;
use spanmq_queue::loss::LossReason;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{DropReason, Message, MessageId, Overflow, Redispatch};
use spanmq_topic::SharedFilter;
use spanmq_trace::{Cause, Kind};

use crate::ports::Outcome;
use crate::session_store::{LeftoverQueue, new_owner};
use crate::worker::context::{HomeCx, SlotCx, WorkerCx};
use crate::worker::groups::{Fate, Origin, Passed};
use crate::worker::mail::Mail;
use crate::worker::{losses, trace};

/// Call it before the session is removed.
pub(crate) fn keep(cx: &mut SlotCx<'_>) {
    keep_redeliveries(cx);
    let (mut in_memory, spilled) = (Vec::new(), cx.slot.session.spilled_shared());
    cx.slot.session.reclaim_shared(|_, _, _| true, &mut in_memory);
    in_memory
        .iter()
        .for_each(|it| trace::not_sent(&it.message, &cx.slot.client, Cause::Reassigned));
    pass_on(cx, in_memory.into_iter().map(|it| (it.filter, it.message)).collect(), spilled);
}

/// Keeps the messages that were on their way to other members already, until they have arrived.
fn keep_redeliveries(cx: &mut SlotCx<'_>) {
    let groups = &mut cx.home.groups;
    if !groups.redeliveries.has_pending(cx.key) || !cx.home.store.is_enabled() {
        return;
    }
    let mut queues = HashMap::default();
    groups.redeliveries.set_origins(cx.key, |Redispatch { filter, message, op, .. }| {
        op.as_ref()?;
        let new = || (new_owner(), LeftoverQueue::new(filter.clone()));
        let (owner, queue) = queues.entry(filter.clone()).or_insert_with(new);
        let seq = queue.push(message.id, message.weight() as u32);
        Some(Origin { owner: owner.clone(), seq })
    });
    for (owner, queue) in queues.into_values() {
        let count = queue.entries.len();
        cx.home.store.journal_leftovers(owner.clone(), &queue, &[]);
        groups.leftovers.push_stored(owner, queue, cx.home.shared.leftovers.clone());
        groups.leftovers.skip_newest(count);
    }
}

/// Handles the outcome of a message that [`keep_redeliveries`] has kept.
pub(crate) fn on_redelivered(
    worker: &WorkerCx,
    home: &mut HomeCx,
    (back, origin): (Redispatch, Origin),
    is_taken: bool,
) {
    if is_taken {
        return end(home, &origin);
    }
    on_loaded(worker, home, (&back.filter, origin), Some(back.message));
    worker.flusher.arm();
}

/// Takes over messages that leave the session. Call it before the journal learns that they have.
pub(super) fn pass_on(
    cx: &mut SlotCx<'_>,
    in_memory: Vec<(Arc<SharedFilter>, Arc<Message>)>,
    stored: Vec<(Arc<SharedFilter>, MessageId, u32)>,
) {
    if in_memory.is_empty() && stored.is_empty() {
        return;
    }
    let (is_journaled, mut bodies) = (cx.home.store.is_enabled() && cx.slot.journaled, Vec::new());
    let mut older = Vec::new();
    for (filter, message) in in_memory {
        if is_journaled && message.qos.is_acknowledged() {
            older.push((filter, message.id, message.weight() as u32));
            bodies.push(message);
        } else {
            keep_in_memory(cx.worker, cx.home, filter, message);
        }
    }
    let stored = stored.into_iter().filter(|_| cx.home.store.is_enabled());
    let mut queues = HashMap::default();
    for (filter, id, size) in older.into_iter().chain(stored) {
        queues.entry(filter.clone()).or_insert_with(|| LeftoverQueue::new(filter)).push(id, size);
    }
    for queue in queues.into_values() {
        let (owner, count) = (new_owner(), cx.home.shared.leftovers.clone());
        cx.home.store.journal_leftovers(owner.clone(), &queue, &std::mem::take(&mut bodies));
        cx.home.groups.leftovers.push_stored(owner, queue, count);
    }
}

fn keep_in_memory(
    worker: &WorkerCx,
    home: &mut HomeCx,
    filter: Arc<SharedFilter>,
    message: Arc<Message>,
) {
    if worker.surplus.is_memory_short && home.groups.leftovers.is_large() {
        worker.shared.metrics.count_drop(DropReason::QueueFull);
        losses::of_group_message(worker, (&message, &filter), LossReason::QueueFull);
        return trace::message(&message, Kind::Dropped, Some(Cause::SomeQueueFull));
    }
    home.groups.leftovers.push(Passed { filter, message, origin: None });
    worker.flusher.arm();
}

/// Continues with the messages that an earlier primary, or an earlier run, has not passed on.
pub(crate) fn restore(
    worker: &WorkerCx,
    home: &mut HomeCx,
    owner: Arc<str>,
    mut queue: LeftoverQueue,
) {
    let (filter, loaded) = (queue.filter.clone(), std::mem::take(&mut queue.loaded));
    let leftovers = &mut home.groups.leftovers;
    leftovers.expect_members(spanmq_clock::Instant::now());
    let origins = Vec::from_iter(
        queue
            .entries
            .iter()
            .take(loaded.len())
            .map(|it| Origin { owner: owner.clone(), seq: it.seq }),
    );
    leftovers.push_stored(owner, queue, home.shared.leftovers.clone());
    leftovers.skip_newest(origins.len());
    for (origin, message) in origins.into_iter().zip(loaded) {
        on_loaded(worker, home, (&filter, origin), message);
    }
}

/// Queues the messages whose pause is over, and reads the next portion from disk once most of the earlier
/// ones have reached other members. While the home stops or moves, they are left to its next primary.
pub(crate) fn prepare_next(worker: &WorkerCx, cx: &mut HomeCx) {
    if cx.groups.stranded.is_paused(worker.now) || cx.shared.fence.is_raised() {
        return;
    }
    #[cfg(feature = "testing")]
    fail::fail_point!("leftovers::load", |_| ());
    cx.groups.leftovers.retry_due(worker.now);
    let portion = cx.groups.leftovers.begin_load(worker.memory().read_bytes());
    let Some((owner, filter, entries)) = portion else { return };
    let (mailbox, home) = (worker.mailbox().clone(), cx.key);
    cx.store.load(entries.iter().map(|it| it.message).collect(), move |messages| {
        mailbox.send(Mail::Task(Box::new(move |worker| {
            let Some(home) = worker.homes.cx(home) else { return };
            home.groups.leftovers.end_load();
            worker.cx.flusher.arm();
            for (entry, (_, message)) in entries.into_iter().zip(messages) {
                let origin = Origin { owner: owner.clone(), seq: entry.seq };
                on_loaded(&worker.cx, home, (&filter, origin), message);
            }
        })));
    });
}

fn on_loaded(
    worker: &WorkerCx,
    home: &mut HomeCx,
    (filter, origin): (&Arc<SharedFilter>, Origin),
    message: Option<Arc<Message>>,
) {
    let Some(message) = message else {
        worker.shared.metrics.count_drop(DropReason::Lost);
        losses::of_group(worker, filter, LossReason::Damaged);
        return end(home, &origin);
    };
    home.groups.leftovers.push(Passed { filter: filter.clone(), message, origin: Some(origin) });
}

/// Handles the outcome of the message that was routed as `index`.
pub(crate) fn on_routed(worker: &WorkerCx, home: &mut HomeCx, index: u32, outcome: Outcome) {
    let leftovers = &mut home.groups.leftovers;
    if !worker.routes.has_lease() || home.shared.forced_close(false).is_some() {
        leftovers.expect_members(worker.now);
    }
    let Some(Fate::Ended(passed)) = leftovers.on_outcome(worker.now, index, outcome) else {
        return;
    };
    let dropped = (&*passed.message, &*passed.filter);
    match outcome {
        Outcome::Held => {}
        Outcome::Refused(ReasonCode::QUOTA_EXCEEDED) => {
            // The full group has counted the drop, but took it for a refusal to the publisher.
            if worker.limits.overflow == Overflow::DropNewest {
                losses::of_group_message(worker, dropped, LossReason::QueueFull);
            }
        }
        _ => {
            worker.shared.metrics.count_drop(DropReason::Offline);
            losses::of_group_message(worker, dropped, LossReason::NoMember);
            trace::message(&passed.message, Kind::Dropped, Some(Cause::NoMember));
        }
    }
    passed.origin.iter().for_each(|it| end(home, it));
    if home.groups.leftovers.has_waiting() {
        worker.flusher.arm();
    }
}

fn end(home: &mut HomeCx, Origin { owner, seq }: &Origin) {
    let is_last = home.groups.leftovers.end_stored(owner);
    home.store.end_leftover(owner, *seq, is_last);
}
