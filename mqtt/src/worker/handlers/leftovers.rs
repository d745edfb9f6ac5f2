//! Collects the undelivered shared-group messages of an ended session, so that other members get them.

use std::sync::Arc;

use spanmq_queue::loss::LossReason;
use spanmq_session::Message;
use spanmq_topic::SharedFilter;
use spanmq_trace::{Cause, Kind};

use crate::worker::context::{HomeCx, SlotCx, WorkerCx};
use crate::worker::mail::Mail;
use crate::worker::{losses, trace};

/// Call it before the session is removed.
pub(crate) fn keep(cx: &mut SlotCx<'_>) {
    let (mut in_memory, spilled) = (Vec::new(), cx.slot.session.spilled_shared());
    cx.slot.session.reclaim_shared(|_, _, _| true, &mut in_memory);
    in_memory
        .iter()
        .for_each(|it| trace::not_sent(&it.message, &cx.slot.client, Cause::Reassigned));
    in_memory.into_iter().for_each(|it| add(cx.worker, cx.home, it.filter, Some(it.message)));
    if !spilled.is_empty()
        && let Some(store) = cx.home.store.in_order()
    {
        store.keep(spilled.iter().map(|(_, id, _)| *id).collect());
        cx.home.groups.leftovers.push_stored(spilled);
        cx.worker.flusher.arm();
    }
}

/// Reads the next portion of the leftovers on disk, once most of the earlier ones have reached
/// other members.
#[inline]
pub(crate) fn load_next(worker: &WorkerCx, cx: &mut HomeCx) {
    if !cx.groups.leftovers.has_waiting() {
        return;
    }
    let portion = cx.groups.leftovers.begin_load(worker.memory().read_bytes());
    if portion.is_empty() {
        return;
    }
    let (filters, ids): (Vec<_>, Vec<_>) = portion.into_iter().unzip();
    let (mailbox, home) = (worker.mailbox().clone(), cx.key);
    let Some(store) = cx.store.in_order() else { return cx.groups.leftovers.end_load() };
    store.take(ids, move |messages| {
        mailbox.send(Mail::Task(Box::new(move |worker| {
            let Some(home) = worker.homes.cx(home) else { return };
            home.groups.leftovers.end_load();
            worker.cx.flusher.arm();
            for (filter, (_, message)) in filters.into_iter().zip(messages) {
                add(&worker.cx, home, filter, message);
            }
        })));
    });
}

pub(super) fn add(
    worker: &WorkerCx,
    home: &mut HomeCx,
    filter: Arc<SharedFilter>,
    message: Option<Arc<Message>>,
) {
    match home.groups.leftovers.push(filter.clone(), message.clone()) {
        Ok(()) => worker.flusher.arm(),
        Err(reason) => {
            worker.shared.metrics.count_drop(reason);
            match &message {
                Some(it) => losses::of_group_message(worker, (it, &filter), LossReason::QueueFull),
                None => losses::of_group(worker, &filter, LossReason::Damaged),
            }
            message.inspect(|it| trace::message(it, Kind::Dropped, Some(Cause::SomeQueueFull)));
        }
    }
}
